//! Rate limiting of repeated log messages.

use std::time::Duration;

use parking_lot::Mutex;

use crate::raft::runtime::Instant;

/// Minimum interval between identical messages.
const SAY_AGAIN: Duration = Duration::from_secs(10);

/// The last logged message and its time.
#[derive(Debug, Default)]
pub struct MessageThrottle(Mutex<Option<(Instant, String)>>);

impl MessageThrottle {
    /// Whether to log `text`: it differs from the last message, or the interval has passed.
    pub fn is_news(&self, now: Instant, text: &str) -> bool {
        let mut said = self.0.lock();
        let is_news =
            said.as_ref().is_none_or(|(at, before)| before != text || now - *at > SAY_AGAIN);
        if is_news {
            *said = Some((now, text.to_owned()));
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_told_again_after_a_while_only() {
        let (said, at) = (MessageThrottle::default(), |seconds: u64| {
            Instant::from_nanos(seconds * 1_000_000_000)
        });
        let rows =
            [(1, "a", true), (2, "a", false), (3, "b", true), (4, "a", true), (14, "a", false)];
        for (second, text, is_news) in rows.into_iter().chain([(15, "a", true)]) {
            assert_eq!(said.is_news(at(second), text), is_news, "{text} after {second} s");
        }
    }
}
