//! Queues batches, and decides which thread proposes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_raft::runtime::Instant;

use crate::batch::Submission;
use crate::replica::Replica;
use crate::waiters::roll_call::{ROLL_CALL_TIMEOUT, RollCall};

/// Maximum time that batches accumulate behind an uncommitted entry. After that, the leader may be
/// partitioned.
const MAX_ACCUMULATE_MS: u64 = 100;
/// Once this many batches have accumulated, they are proposed without further waiting, so that the
/// entry is ready when the followers can take the next append.
const MAX_ACCUMULATED_BATCHES: usize = 32;

impl Replica {
    /// Queues a batch. [`Submission::wait`] drives it until it is committed, applied and answered.
    pub fn submit(&self, submission: &Arc<Submission>) {
        submission.start();
        self.submit_all(std::iter::once(Arc::clone(submission)));
    }

    /// Queues started submissions, or rejects them if the replica has stopped.
    pub(crate) fn submit_all(&self, submissions: impl Iterator<Item = Arc<Submission>>) {
        match self.raft.is_stopped() {
            true => submissions.for_each(|submission| self.refuse(&submission)),
            false if self.memory_timeout().is_some() => {
                submissions.for_each(|submission| self.submit_when_memory_allows(submission));
            }
            false => self.queue.extend(submissions),
        }
    }

    /// Proposes and applies pending work, unless another thread is driving.
    pub fn drive(self: &Arc<Self>) {
        self.drive_until(|| false);
    }

    /// Like `drive`, but leaves new batches to their own connections. Otherwise a thread under load
    /// would never finish, and its clients would starve while other threads keep writing.
    pub fn drive_briefly(self: &Arc<Self>) {
        self.drive_until(|| !self.executor.has_ready() && self.wake_submitters());
    }

    /// Wakes the owners of the queued batches to drive next. Returns false if none is waiting.
    fn wake_submitters(&self) -> bool {
        !self.is_proposing_paused() && self.queue.wake_owners()
    }

    /// Drives until no work is left, or until `goes_on` reports after a round that another thread
    /// takes over.
    fn drive_until(self: &Arc<Self>, goes_on: impl Fn() -> bool) {
        while self.executor.has_ready() || self.has_queued() {
            let Some(mut driver) = self.driver.try_lock() else { return };
            if self.executor.has_ready() && self.is_accumulating() {
                // The acknowledgement that the queue is waiting for may have arrived.
                self.executor.run();
                self.refresh_view();
            }
            self.executor.within(|| driver.propose_queued(self));
            self.executor.run();
            self.refresh_view();
            self.finish_joint_consensus();
            drop(driver);
            if goes_on() {
                return;
            }
        }
    }

    /// Drives the replica for a caller that is waiting for replies. A standalone node returns right
    /// after the last reply, and leaves the remaining bookkeeping to the next caller or else to the
    /// driver thread.
    pub(crate) fn drive_for_replies(self: &Arc<Self>) {
        if !self.is_standalone() {
            return self.drive_briefly();
        }
        let has_unanswered = || {
            !self.in_flight.is_empty()
                || self.scripting.is_running()
                || self.progress.is_offloaded()
        };
        while self.has_queued() || self.executor.has_ready() && has_unanswered() {
            let Some(mut driver) = self.driver.try_lock() else { return };
            self.executor.within(|| driver.propose_queued(self));
            self.executor.run_while(has_unanswered);
            drop(driver);
            if self.wake_submitters() {
                return;
            }
        }
    }

    /// Returns whether there is work that can be proposed now.
    pub(super) fn has_queued(&self) -> bool {
        let is_long = self.has_large_entry.load(Ordering::SeqCst);
        let has_more = self.waiters.has_ready_keys() || self.scripting.has_ended() || is_long;
        !self.is_proposing_paused()
            && (has_more || self.queue.is_unpark_due() || !self.queue.is_empty())
    }

    /// Returns whether proposing is paused, for a checkpoint, a backup or a roll call, or until earlier entries are
    /// applied: those in flight, on a worker thread, or from earlier terms.
    pub(super) fn is_proposing_paused(&self) -> bool {
        let waits = self.pool.pace.is_paused()
            || self.is_paused_for_backup()
            || self.is_calling_roll()
            || self.is_throttled()
            || self.in_flight.is_saturated() && (self.is_standalone() || self.leads())
            || self.progress.is_offloaded()
            || self.failures.is_held()
            || self.scripting.is_running()
            || self.has_inherited_entries()
            || self.is_accumulating();
        // After a stop nothing would end the wait, so let submissions through to be rejected.
        waits && !self.raft.is_stopped()
    }

    /// Returns the roll call for deliveries that have waited `since`, or else are new.
    pub(super) fn roll_call(&self, since: Option<Instant>) -> RollCall {
        let (now, timeout) = (self.executor.now(), self.timeouts().scale(ROLL_CALL_TIMEOUT, 2));
        RollCall { since: since.unwrap_or(now), now, timeout }
    }

    /// Whether writes wait for a roll call. If it times out, the next heartbeat resumes them.
    pub(super) fn is_calling_roll(&self) -> bool {
        self.waiters.is_calling_roll(|| self.executor.now())
    }

    /// Returns whether to accumulate batches while an entry is being replicated. Followers get one
    /// append at a time, so new batches must wait anyway and can share an entry.
    fn is_accumulating(&self) -> bool {
        if self.is_standalone() || !self.leads() {
            return false;
        }
        let proposed_ms = self.in_flight.lock().front().map(|oldest| oldest.now_ms);
        proposed_ms.is_some_and(|at_ms| at_ms.abs_diff(self.wall_ms()) < MAX_ACCUMULATE_MS)
            && self.queue.len() < MAX_ACCUMULATED_BATCHES
    }

    /// Returns whether a blocked client is due to claim idle pending stream entries. The next log
    /// entry does that.
    pub fn has_due_claims(&self) -> bool {
        !self.waiters.is_idle() && self.waiters.check_due(&self.read(), self.executor.wall_ms())
    }
}
