//! Stamps: the sender ids and timestamps by which `CAIRN.ONCE` deduplicates retries.

use std::sync::{Mutex, PoisonError};

use cairn_protocol::number::IntText;
use cairn_protocol::resp::Writer;
use ring::rand::{SecureRandom, SystemRandom};

/// A sender id is discarded if its last timestamp is more than this far in the future, which means
/// that the clock has gone backwards.
const AHEAD_US_MAX: u64 = 1_000_000;

/// Identifies a request by sender id and timestamp. Each sender id has at most one request in
/// flight, and its timestamps increase.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    id: [u8; 12],
    time_us: u64,
}

impl Stamp {
    /// Writes the three-argument `CAIRN.ONCE` prefix for the command at index `step` of a pipeline.
    pub(crate) fn encode(&self, step: usize, out: &mut Writer<'_>) {
        out.bulk(b"CAIRN.ONCE");
        out.bulk(&self.id);
        match step {
            0 => out.bulk(IntText::unsigned(self.time_us).as_bytes()),
            _ => out.bulk(format!("{}-{step}", self.time_us).as_bytes()),
        }
    }
}

/// Stamps of completed requests. Ids are reused LIFO, so the server keeps few dedup records.
#[derive(Debug, Default)]
pub(crate) struct StampPool(Mutex<Vec<Stamp>>);

impl StampPool {
    /// Returns the next stamp, or `None` if the system RNG fails.
    pub(crate) fn take(&self, now_us: u64) -> Option<Stamp> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner).pop();
        if let Some(last) = last.filter(|last| last.time_us < now_us + AHEAD_US_MAX) {
            return Some(Stamp { time_us: now_us.max(last.time_us + 1), ..last });
        }
        let mut id = [0; _];
        SystemRandom::new().fill(&mut id).ok()?;
        Some(Stamp { id, time_us: now_us })
    }

    pub(crate) fn put(&self, stamp: Stamp) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(stamp);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_one_request_at_a_time_and_rising_times() {
        let stamps = StampPool::default();
        let first = stamps.take(9_000_000).unwrap();
        assert_ne!(stamps.take(9_000_000).unwrap().id, first.id);
        stamps.put(first);
        let second = stamps.take(8_999_000).unwrap();
        assert_eq!((second.id, second.time_us), (first.id, 9_000_001));
        stamps.put(second);
        assert_ne!(stamps.take(5).unwrap().id, first.id);
    }
}
