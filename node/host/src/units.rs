//! Human-readable sizes and timestamps.

use jiff::Timestamp;

/// Formats a size like INFO's `_human` fields: `1.50G`.
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [(u64, &str); 4] =
        [(1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    for (scale, unit) in UNITS {
        if bytes >= scale {
            return format!("{:.2}{unit}", bytes as f64 / scale as f64);
        }
    }
    format!("{bytes}B")
}

/// Formats Unix milliseconds as `2026-12-21 00:54:11 UTC`.
pub fn utc_text(ms: u64) -> String {
    timestamp(ms).strftime("%F %T UTC").to_string()
}

/// Formats Unix milliseconds as `20261221T005411Z`, for use in a name.
pub fn utc_name(ms: u64) -> String {
    timestamp(ms).strftime("%Y%m%dT%H%M%SZ").to_string()
}

/// Formats Unix milliseconds as `2026-12-21T00:54:11.250Z`.
pub fn rfc3339(ms: u64) -> String {
    format!("{:.3}", timestamp(ms))
}

/// Converts Unix milliseconds, saturating in the year 9999.
fn timestamp(ms: u64) -> Timestamp {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_utc_timestamps() {
        for (seconds, text) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (951_868_800, "2000-03-01 00:00:00 UTC"),
            (1_798_761_599, "2026-12-31 23:59:59 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(utc_text(seconds * 1000 + 999), text);
        }
        assert_eq!(utc_name(951_782_399_999), "20000228T235959Z");
        assert!(utc_text(u64::MAX).starts_with("9999-"));
    }

    #[test]
    fn prints_amounts_as_info_does() {
        assert_eq!(human_bytes(900), "900B");
        assert_eq!(human_bytes(1024), "1.00K");
        assert_eq!(human_bytes(3 << 29), "1.50G");
    }
}
