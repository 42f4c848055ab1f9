//! Answers no-op writes without a log entry, so that workers polling an idle queue cause no I/O.
//!
//! The batch is executed speculatively while nothing is in flight, then rolled back. If it changed
//! nothing it was a read, which a [round](crate::replica::read_rounds) or the lease makes
//! linearizable. Otherwise it is proposed as usual.

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{OpEnv, catch_panic};

use super::Proposer;
use super::speculation::reply_without_entry;
use crate::batch::{Batch, Submission};
use crate::replica::Replica;

/// After a batch turns out to need a log entry, skip the no-op check for this multiple of the time
/// wasted, within the bounds below. Real writes are thus rarely executed twice.
const BACKOFF_FACTOR: u32 = 32;
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(50);

impl Proposer {
    /// Returns whether the first batch of an entry is worth executing speculatively.
    fn may_skip_log(&self, replica: &Replica, batch: &Batch) -> bool {
        // The client's node has already checked, so a blocking command's first attempt rarely finds
        // data.
        let is_likely = batch.first_attempt().is_some()
            || batch.may_be_polls() && replica.executor.now() >= self.polls_from;
        is_likely && replica.in_flight.is_empty() && replica.pool.pace.has_begun()
    }

    /// Takes over the submission if it changes nothing. Otherwise leaves it untouched and returns
    /// false.
    pub(super) fn skip_log(&mut self, replica: &Replica, submission: &Arc<Submission>) -> bool {
        if !self.may_skip_log(replica, &submission.batch()) {
            return false;
        }
        let lease = replica.raft.lease();
        if lease.is_none() && replica.established_term().is_none() {
            return false;
        }
        let has_lease = || lease.is_some_and(|lease| replica.raft.still_holds(lease));
        let (start, term) = (replica.executor.now(), replica.term());
        let (at, version) =
            (OpEnv { now_ms: self.now_ms, seed: self.seeds.next_seed() }, replica.engine_version());
        let mut engine = replica.pool.engine.write();
        let mut batch = submission.batch();
        let is_attempt = batch.first_attempt().is_some();
        engine.set_evicts_after(self.evicts_afterwards);
        engine.begin_speculation(false);
        let outcome = catch_panic(|| match is_attempt {
            true => batch.speculate_attempt(&mut engine, at, version),
            false => batch.speculate_polls(&mut engine, at, version),
        });
        let mut is_unchanged = outcome.unwrap_or(false);
        if let Err(damage) = engine.end_speculation() {
            replica.halt(format!("{damage}; this shard no longer accepts writes"));
            is_unchanged = false;
        }
        if is_attempt {
            let is_confirmed = has_lease() || batch.is_first_attempt_confirmed(term);
            let is_queued = is_unchanged && is_confirmed && batch.enqueue_unlogged(&engine, term);
            drop((batch, engine));
            if is_queued {
                submission.finish();
            } else if is_unchanged && !is_confirmed {
                replica.await_round(term, Arc::clone(submission));
                return true;
            }
            return is_queued;
        }
        drop((batch, engine));
        if is_unchanged {
            reply_without_entry(replica, std::slice::from_ref(submission), at);
            match has_lease() {
                true => submission.finish(),
                false => replica.await_round(term, Arc::clone(submission)),
            }
            return true;
        }
        submission.batch().undo_polls();
        let now = replica.executor.now();
        self.polls_from = now + ((now - start) * BACKOFF_FACTOR).clamp(BACKOFF_MIN, BACKOFF_MAX);
        false
    }
}
