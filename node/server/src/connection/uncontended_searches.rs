//! Lets a search that delays nobody keep the shard's lock for a millisecond or two.
//!
//! The handoff to another thread and back takes longer than many searches, and only serves to
//! protect other clients.

use std::cell::Cell;

use cairn_engine::{Effects, Fatal};
use cairn_host::clock;
use cairn_protocol::fuel::{self, FuelLimits};
use cairn_protocol::ids::LogIndex;
use cairn_protocol::resp::Writer;

/// A client is alone after this many consecutive requests that no other client interrupted.
const SOLE_REQUESTS_MIN: u32 = 8;
/// The engine's estimate of the work can be far too low, so the clock limits a search too.
const TIME_LIMIT_NANOS: u64 = 2_000_000;
const STEPS_PER_CLOCK_READ: isize = 256;
/// The average time per search that failed attempts may waste, about half the cost of a handoff.
const CREDIT_PER_SEARCH_NANOS: i64 = 40_000;
const CREDIT_NANOS_MAX: i64 = 2_000_000;

/// The recent activity of an I/O thread.
#[derive(Debug, Default)]
pub(super) struct UncontendedSearches {
    /// The client that last sent a request.
    client: Cell<u64>,
    /// Its consecutive requests, since it last pipelined.
    sole_requests: Cell<u32>,
    /// The shard's applied index at the last search.
    applied: Cell<LogIndex>,
    credit_nanos: Cell<i64>,
}

impl UncontendedSearches {
    /// Records that a client has sent `count` requests at once.
    #[inline]
    pub(super) fn note_requests(&self, client: u64, count: usize) {
        // The searches of a pipeline would add up to a long stall.
        let is_sole = self.client.replace(client) == client && count == 1;
        self.sole_requests.update(|before| if is_sole { before.saturating_add(1) } else { 0 });
    }

    /// Returns whether `client`'s search may take longer: the thread has no other active client, and
    /// no write has needed the lock since the last search.
    pub(super) fn admit(&self, client: u64, applied: LogIndex) -> bool {
        self.credit_nanos.update(|it| (it + CREDIT_PER_SEARCH_NANOS).min(CREDIT_NANOS_MAX));
        self.applied.replace(applied) == applied
            && self.client.get() == client
            && self.sole_requests.get() >= SOLE_REQUESTS_MIN
            && self.credit_nanos.get() > 0
    }

    /// Runs an admitted search, and defers it at the time limit.
    pub(super) fn run(
        &self,
        w: &mut Writer<'_>,
        search: impl FnOnce(&mut Writer<'_>) -> Result<Effects, Fatal>,
    ) -> Result<Effects, Fatal> {
        let (start_nanos, position) = (clock::boot_nanos(), w.position());
        let limits = FuelLimits {
            steps: STEPS_PER_CLOCK_READ,
            now: clock::boot_nanos,
            deadline: start_nanos + TIME_LIMIT_NANOS,
            ..FuelLimits::NONE
        };
        let effects = fuel::within(limits, || search(w)).unwrap_or_else(|_| {
            w.truncate_to(position);
            Ok(Effects { deferred: true, ..Effects::default() })
        })?;
        if effects.deferred {
            self.note_waste(clock::boot_nanos() - start_nanos);
        }
        Ok(effects)
    }

    fn note_waste(&self, nanos: u64) {
        self.credit_nanos.update(|it| it.saturating_sub_unsigned(nanos));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_protocol::resp::Proto;

    use super::*;

    fn with_sole_client() -> UncontendedSearches {
        let searches = UncontendedSearches::default();
        (0..=SOLE_REQUESTS_MIN).for_each(|_| searches.note_requests(7, 1));
        searches
    }

    #[test]
    fn another_client_a_pipeline_or_a_write_is_contention() {
        assert!(with_sole_client().admit(7, LogIndex(0)));
        assert!(!with_sole_client().admit(8, LogIndex(0)));
        assert!(!with_sole_client().admit(7, LogIndex(1)));
        for (client, count) in [(8, 1), (7, 2)] {
            let searches = with_sole_client();
            searches.note_requests(client, count);
            searches.note_requests(7, 1);
            assert!(!searches.admit(7, LogIndex(0)));
        }
    }

    #[test]
    fn searches_that_are_too_slow_are_rarely_attempted() {
        let searches = with_sole_client();
        let attempts = (0..1000).filter(|_| searches.admit(7, LogIndex(0)));
        assert_eq!(attempts.map(|_| searches.note_waste(1_000_000)).count(), 40);
    }

    #[test]
    fn a_search_is_deferred_at_the_time_limit_and_leaves_no_reply() {
        let (searches, mut out) = (with_sole_client(), b"+OK\r\n".to_vec());
        let effects = searches.run(&mut Writer::new(&mut out, Proto::Resp2), |w| {
            w.int(1);
            std::thread::sleep(Duration::from_nanos(TIME_LIMIT_NANOS));
            fuel::burn(STEPS_PER_CLOCK_READ as usize + 1);
            Ok(Effects::default())
        });
        assert!(effects.is_ok_and(|effects| effects.deferred) && out == b"+OK\r\n");
        assert!(!searches.admit(7, LogIndex(0)));
    }
}
