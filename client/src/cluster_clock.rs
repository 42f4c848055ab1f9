//! A connection's estimate of cluster time, obtained with `CAIRN.ONCE`.

use std::mem;
use std::time::{Duration, Instant};

use cairn_protocol::error::code_of;
use cairn_protocol::resp::Value;

use crate::compat;

/// Refresh interval, because clocks drift and get adjusted.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Refresh interval while `CAIRN.ONCE` is unavailable, as it briefly is during startup or an
/// upgrade.
const UNAVAILABLE_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum round-trip time of a clock query. A slower reply may have been queued behind others, so
/// the time that it reports is stale.
const DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Clock {
    /// Cluster time in µs, and the local time of that reading. `None` while `CAIRN.ONCE` is
    /// unavailable.
    reading: Option<(u64, Instant)>,
    last_refresh: Instant,
    is_refreshing: bool,
}

impl Clock {
    /// Returns `None` if the reply shows that this connection can never use `CAIRN.ONCE`.
    pub(crate) fn new(reply: &Value, now: Instant) -> Option<Self> {
        if let Value::Error(text) = reply
            && (compat::lacks_command(text) || code_of(text) == "NOPERM")
        {
            return None;
        }
        let mut clock = Self { reading: None, last_refresh: now, is_refreshing: false };
        clock.set(reply, now);
        Some(clock)
    }

    pub(crate) fn time_us(&self, now: Instant) -> Option<u64> {
        self.reading.map(|(time_us, then)| time_us + (now - then).as_micros() as u64)
    }

    /// Returns whether a refresh is due. If so, the caller queries the node and passes the reply to
    /// [`Clock::set`].
    pub(crate) fn begin_refresh(&mut self, now: Instant) -> bool {
        let period =
            if self.reading.is_some() { REFRESH_INTERVAL } else { UNAVAILABLE_REFRESH_INTERVAL };
        if now - self.last_refresh < period || mem::replace(&mut self.is_refreshing, true) {
            return false;
        }
        self.last_refresh = now;
        true
    }

    pub(crate) fn set(&mut self, reply: &Value, now: Instant) {
        self.is_refreshing = false;
        if let Value::Int(time_us @ 0..) = *reply
            && (self.reading.is_none() || now - self.last_refresh < DELAY_MAX)
        {
            self.reading = Some((time_us as u64, now));
        }
    }

    /// Discards the reading, so that writes are sent without `CAIRN.ONCE` until the next refresh.
    pub(crate) fn invalidate(&mut self) {
        self.reading = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_ignores_slow_replies() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(Clock::new(&Value::Error("ERR unknown command 'x'".into()), start).is_none());
        let mut clock = Clock::new(&Value::Error("NOONCE".into()), start).unwrap();
        assert_eq!(clock.time_us(start), None);
        assert_eq!([0, 1, 2].map(|now| clock.begin_refresh(at(now))), [false, true, false]);
        clock.set(&Value::Int(7), at(2));
        assert_eq!([10, 11].map(|now| clock.begin_refresh(at(now))), [false, true]);
        clock.set(&Value::Int(0), at(22));
        assert_eq!(clock.time_us(at(22)), Some(20_000_007));
    }
}
