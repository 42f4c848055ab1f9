//! Lets a thread's only active client run slow reads on that thread, for up to a millisecond.
//!
//! The handoff to a blocking thread and back takes longer than many searches, and is only there to
//! protect other clients.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_protocol::fuel::{self, FuelLimits};

use crate::ops::clock;
use crate::shard::batch::tenant_limits::STEPS_PER_CLOCK_READ;

/// The same limit as for a script.
const TIME_LIMIT_NANOS: u64 = 1_000_000;
/// A client is alone after this many consecutive requests that no other client interrupted.
const SOLE_REQUESTS_MIN: u32 = 8;
/// An inline read that times out is wasted, so this many must have been quick before it.
const QUICK_READS_MIN: u32 = 32;

/// Tracks the client that last used an I/O thread.
#[derive(Debug, Default)]
pub(super) struct InlineReads {
    client: Cell<u64>,
    /// Its consecutive requests, since it last pipelined.
    sole_requests: Cell<u32>,
    /// The slow reads since one exceeded the time limit.
    quick_reads: Cell<u32>,
}

impl InlineReads {
    /// Records that a client has sent `count` requests at once.
    #[inline]
    pub(super) fn note_requests(&self, client: u64, count: usize) {
        // The reads of a pipeline would add up to a long stall.
        let is_sole = self.client.replace(client) == client && count == 1;
        self.sole_requests.update(|before| if is_sole { before.saturating_add(1) } else { 0 });
    }

    /// Records how long a slow read took that ran on another thread, including any inline attempt.
    pub(super) fn note_duration(&self, nanos: u64) {
        let is_quick = nanos < TIME_LIMIT_NANOS;
        self.quick_reads.update(|before| if is_quick { before.saturating_add(1) } else { 0 });
    }

    /// Runs `client`'s read, unless it could delay others. Returns `None` if the read must run on
    /// another thread, which also reports a panic.
    pub(super) fn try_run<T>(&self, client: u64, read: impl FnOnce() -> T) -> Option<T> {
        let is_alone = self.client.get() == client && self.sole_requests.get() >= SOLE_REQUESTS_MIN;
        if !is_alone || self.quick_reads.get() < QUICK_READS_MIN {
            return None;
        }
        let limits = FuelLimits {
            steps: STEPS_PER_CLOCK_READ,
            now: clock::boot_nanos,
            deadline: clock::boot_nanos() + TIME_LIMIT_NANOS,
            ..FuelLimits::NONE
        };
        catch_unwind(AssertUnwindSafe(|| fuel::within(limits, read))).ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_sole_client() -> InlineReads {
        let reads = InlineReads::default();
        (0..=SOLE_REQUESTS_MIN).for_each(|_| reads.note_requests(7, 1));
        (0..QUICK_READS_MIN).for_each(|_| reads.note_duration(0));
        reads
    }

    #[test]
    fn only_a_sole_client_whose_last_reads_were_quick_reads_inline() {
        assert_eq!(with_sole_client().try_run(7, || 1), Some(1));
        assert_eq!(with_sole_client().try_run(8, || 1), None);
        let changes: [fn(&InlineReads); 3] = [
            |reads| [8, 7].into_iter().for_each(|client| reads.note_requests(client, 1)),
            |reads| reads.note_requests(7, 2),
            |reads| reads.note_duration(TIME_LIMIT_NANOS),
        ];
        for change in changes {
            let reads = with_sole_client();
            change(&reads);
            assert_eq!(reads.try_run(7, || 1), None);
        }
    }

    #[test]
    fn an_inline_read_ends_at_the_time_limit() {
        let slow = || {
            std::thread::sleep(std::time::Duration::from_nanos(TIME_LIMIT_NANOS));
            fuel::burn(STEPS_PER_CLOCK_READ as usize + 1);
        };
        assert_eq!(with_sole_client().try_run(7, slow), None);
    }
}
