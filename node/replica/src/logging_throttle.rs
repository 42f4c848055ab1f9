//! Rate limiting of repeated log messages.

use std::time::Duration;

use cairn_raft::runtime::Instant;
use parking_lot::Mutex;

/// Minimum interval between identical messages.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The last logged message and its time.
#[derive(Debug, Default)]
pub struct MessageThrottle(Mutex<Option<(Instant, String)>>);

impl MessageThrottle {
    /// Whether to log `text`: it differs from the last message, or the interval has passed.
    pub fn should_log(&self, now: Instant, text: &str) -> bool {
        let mut last_logged = self.0.lock();
        let is_due = last_logged
            .as_ref()
            .is_none_or(|(at, before)| before != text || now - *at > REPEAT_INTERVAL);
        if is_due {
            *last_logged = Some((now, text.to_owned()));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_message_is_throttled() {
        let (throttle, at) = (MessageThrottle::default(), |seconds: u64| {
            Instant::from_nanos(seconds * 1_000_000_000)
        });
        let rows =
            [(1, "a", true), (2, "a", false), (3, "b", true), (4, "a", true), (14, "a", false)];
        for (second, text, is_due) in rows.into_iter().chain([(15, "a", true)]) {
            assert_eq!(throttle.should_log(at(second), text), is_due, "{text} after {second} s");
        }
    }
}
