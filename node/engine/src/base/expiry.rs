//! Expiry times: parsing and checking.

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_store::{Record, View};

use crate::base::failure::Outcome;

/// The format of an expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpiryFormat {
    pub(crate) unit: TimeUnit,
    pub(crate) from: TimeOrigin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Seconds,
    Milliseconds,
}

/// Whether an expiry argument is relative to the current time or to the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeOrigin {
    Now,
    Epoch,
}

impl ExpiryFormat {
    /// `EX`, `EXPIRE`
    pub(crate) const SECONDS: ExpiryFormat =
        ExpiryFormat { unit: TimeUnit::Seconds, from: TimeOrigin::Now };
    /// `PX`, `PEXPIRE`
    pub(crate) const MILLISECONDS: ExpiryFormat =
        ExpiryFormat { unit: TimeUnit::Milliseconds, from: TimeOrigin::Now };
    /// `EXAT`, `EXPIREAT`
    pub(crate) const UNIX_SECONDS: ExpiryFormat =
        ExpiryFormat { unit: TimeUnit::Seconds, from: TimeOrigin::Epoch };
    /// `PXAT`, `PEXPIREAT`
    pub(crate) const UNIX_MILLISECONDS: ExpiryFormat =
        ExpiryFormat { unit: TimeUnit::Milliseconds, from: TimeOrigin::Epoch };

    /// Parses a `SET`-style expiry, which must be positive, into Unix milliseconds. Errors name
    /// `command`.
    pub(crate) fn parse_positive(
        self,
        text: &[u8],
        now_ms: u64,
        command: &'static str,
    ) -> Outcome<u64> {
        let value = parse_i64(text).ok_or(WireError::NotInteger)?;
        let deadline = match value {
            ..=0 => None,
            _ => self.to_unix_ms(value, now_ms),
        };
        Ok(deadline.ok_or(WireError::InvalidExpire(command))?.unsigned_abs())
    }

    /// Parses an `EXPIRE`-style expiry, which may be in the past, into Unix milliseconds (negative
    /// before the epoch). Errors name `command`.
    pub(crate) fn parse_signed(
        self,
        text: &[u8],
        now_ms: u64,
        command: &'static str,
    ) -> Outcome<i64> {
        let value = parse_i64(text).ok_or(WireError::NotInteger)?;
        Ok(self.to_unix_ms(value, now_ms).ok_or(WireError::InvalidExpire(command))?)
    }

    fn to_unix_ms(self, value: i64, now_ms: u64) -> Option<i64> {
        let value = match self.unit {
            TimeUnit::Seconds => value.checked_mul(1000)?,
            TimeUnit::Milliseconds => value,
        };
        match self.from {
            TimeOrigin::Now => value.checked_add(i64::try_from(now_ms).ok()?),
            TimeOrigin::Epoch => Some(value),
        }
    }
}

/// Whether an expiry time has passed. The bound is inclusive, so that reclaiming up to `now_ms` and
/// hiding at `now_ms` cover the same keys.
#[inline]
pub fn has_passed(deadline_ms: Option<u64>, now_ms: u64) -> bool {
    deadline_ms.is_some_and(|deadline| deadline <= now_ms)
}

/// Whether a record is live at `now_ms`: it has not expired, nor is it a hash whose fields have all
/// expired.
///
/// # Errors
/// The store is corrupt.
#[inline]
pub fn exists_at(view: &View<'_>, record: &Record<'_>, now_ms: u64) -> cairn_store::Result<bool> {
    Ok(!has_passed(record.deadline_ms(), now_ms) && !view.at(now_ms).all_fields_expired(record)?)
}

/// Rounds milliseconds to the nearest second, as TTL and EXPIRETIME do.
pub(crate) fn to_seconds(ms: u64) -> u64 {
    ms.saturating_add(500) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::failure::Failure;

    const NOW_MS: u64 = 1_700_000_000_000;

    fn text(outcome: Outcome<impl Into<i128>>) -> Result<i128, String> {
        outcome.map(Into::into).map_err(|failure| match failure {
            Failure::Reply(error) => error.text().into_owned(),
            Failure::Store(error) => error.to_string(),
            Failure::Deferred => "deferred".to_owned(),
        })
    }

    #[test]
    fn parses_positive_expiry() {
        let invalid = Err("ERR invalid expire time in 'set' command".to_owned());
        let not_integer = Err("ERR value is not an integer or out of range".to_owned());
        let now = i128::from(NOW_MS);
        let rows: &[(ExpiryFormat, &str, Result<i128, String>)] = &[
            (ExpiryFormat::SECONDS, "1", Ok(now + 1000)),
            (ExpiryFormat::SECONDS, "0", invalid.clone()),
            (ExpiryFormat::SECONDS, "-1", invalid.clone()),
            (ExpiryFormat::SECONDS, "x", not_integer.clone()),
            (ExpiryFormat::SECONDS, "9223372036854775", invalid.clone()),
            (ExpiryFormat::SECONDS, "9223372036854776", invalid.clone()),
            (ExpiryFormat::SECONDS, "9223372036854775807", invalid.clone()),
            (ExpiryFormat::SECONDS, "9223372036854775808", not_integer),
            (ExpiryFormat::MILLISECONDS, "1", Ok(now + 1)),
            (ExpiryFormat::MILLISECONDS, "9223372036854775807", invalid.clone()),
            (ExpiryFormat::UNIX_SECONDS, "1", Ok(1000)),
            (ExpiryFormat::UNIX_SECONDS, "9223372036854775", Ok(9223372036854775000)),
            (ExpiryFormat::UNIX_MILLISECONDS, "9223372036854775807", Ok(i64::MAX.into())),
            (ExpiryFormat::UNIX_MILLISECONDS, "-1", invalid),
        ];
        for (time, given, wanted) in rows {
            let got = text(time.parse_positive(given.as_bytes(), NOW_MS, "set"));
            assert_eq!(got, *wanted, "{time:?} {given}");
        }
    }

    #[test]
    fn parses_signed_expiry() {
        let invalid = Err("ERR invalid expire time in 'expire' command".to_owned());
        let now = i128::from(NOW_MS);
        let rows: &[(ExpiryFormat, &str, Result<i128, String>)] = &[
            (ExpiryFormat::SECONDS, "-1", Ok(now - 1000)),
            (ExpiryFormat::SECONDS, "0", Ok(now)),
            (ExpiryFormat::SECONDS, "-9223372036854775", Ok(now - 9223372036854775000)),
            (ExpiryFormat::SECONDS, "-9223372036854776", invalid.clone()),
            (ExpiryFormat::SECONDS, "9223372036854775", invalid.clone()),
            (ExpiryFormat::MILLISECONDS, "-9223372036854775808", Ok(now + i128::from(i64::MIN))),
            (ExpiryFormat::MILLISECONDS, "9223372036854775807", invalid),
            (ExpiryFormat::UNIX_MILLISECONDS, "9223372036854775807", Ok(i64::MAX.into())),
            (ExpiryFormat::UNIX_SECONDS, "-5", Ok(-5000)),
        ];
        for (time, given, wanted) in rows {
            let got = text(time.parse_signed(given.as_bytes(), NOW_MS, "expire"));
            assert_eq!(got, *wanted, "{time:?} {given}");
        }
    }

    #[test]
    fn expiry_time_is_inclusive() {
        assert!(!has_passed(None, u64::MAX));
        assert!(!has_passed(Some(10), 9));
        assert!(has_passed(Some(10), 10));
    }

    #[test]
    fn seconds_are_rounded_to_the_nearest() {
        for (ms, seconds) in
            [(0, 0), (499, 0), (500, 1), (1499, 1), (i64::MAX as u64, 9223372036854776)]
        {
            assert_eq!(to_seconds(ms), seconds);
        }
    }
}
