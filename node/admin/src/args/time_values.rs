//! Durations and times on the command line.

use jiff::Timestamp;

const DURATION_MS_MAX: u64 = 36_500 * 86_400_000;

/// Parses a duration such as `90s` into milliseconds.
pub(super) fn duration_ms(text: &str) -> Result<u64, String> {
    let units = [("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let parse = |(unit, ms)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(ms);
    let ms = if text == "0" { Some(0) } else { units.into_iter().find_map(parse) };
    ms.filter(|ms| *ms <= DURATION_MS_MAX)
        .ok_or_else(|| "give a duration such as 30s, 5m, 6h or 7d".into())
}

/// Parses a time into Unix milliseconds. A time zone is never assumed.
pub(super) fn time_ms(text: &str, now_ms: u64) -> Result<u64, String> {
    if let Some(duration) = text.strip_suffix("ago") {
        return Ok(now_ms.saturating_sub(duration_ms(duration.trim())?));
    }
    let time = match text.parse::<f64>() {
        Ok(seconds) => Timestamp::from_microsecond((seconds * 1e6).round() as i64),
        Err(_) => text.replace(" UTC", "Z").parse(),
    };
    let ms = time.ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.filter(|ms| *ms > 0).ok_or_else(|| {
        "give a time with its zone, as in 2026-01-31T04:00:00Z or ...+01:00, Unix seconds, or \
         '5m ago'"
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_one_meaning_or_are_refused() {
        for text in [
            "2026-12-31T23:59:59.250Z",
            "2027-01-01 00:59:59.25+01:00",
            "2026-12-31 23:59:59.250 UTC",
            "1798761599.250",
            "2m ago",
        ] {
            assert_eq!(time_ms(text, 1_798_761_719_250), Ok(1_798_761_599_250), "{text}");
        }
        for text in [
            "",
            "2026-12-31 23:59:59",
            "1798761599250",
            "-1",
            "NaN",
            "inf",
            "5 ago",
            "99999999999999999d ago",
        ] {
            assert!(time_ms(text, 1).is_err(), "{text}");
        }
    }
}
