//! Queues batches, and decides which thread proposes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::shard::batch::Submission;
use crate::shard::replica::Replica;

/// For so long batches wait behind an entry that is not agreed on. Beyond that its leader may be cut off.
const GATHER_MS: u64 = 100;
/// So many batches are worth an entry, which is then ready when the followers are.
const GATHER_BATCHES: usize = 32;

impl Replica {
    /// Queues a batch; [`Submission::wait`] has it agreed on, applied and answered.
    pub fn submit(&self, submission: &Arc<Submission>) {
        submission.start();
        self.submit_all(std::iter::once(Arc::clone(submission)));
    }

    /// Queues batches that have started.
    pub(crate) fn submit_all(&self, submissions: impl Iterator<Item = Arc<Submission>>) {
        match self.stopped.load(Ordering::Acquire) {
            true => submissions.for_each(|submission| self.refuse(&submission)),
            false => self.queue.lock().extend(submissions),
        }
    }

    /// Proposes and applies what there is, unless another thread is at it.
    pub fn drive(self: &Arc<Self>) {
        self.drive_until(|| false);
    }

    /// The same, but new batches are left to the connections that wait for them. Under load a thread would never be
    /// done otherwise, and its own clients would wait for as long as other threads have writes.
    pub(crate) fn drive_briefly(self: &Arc<Self>) {
        self.drive_until(|| !self.executor.has_ready() && self.pass_on());
    }

    /// Has the owners of the queued batches drive next; false if none of them waits.
    fn pass_on(&self) -> bool {
        // All are woken: the thread of one may be busy, and the client of another gone.
        !self.holds_back() && self.queue.lock().iter().filter(|queued| queued.wake()).count() > 0
    }

    /// Drives until nothing is left, or until somebody else `goes_on` after a round.
    fn drive_until(self: &Arc<Self>, goes_on: impl Fn() -> bool) {
        while self.has_work() {
            let Some(mut driver) = self.driver.try_lock() else { return };
            if self.executor.has_ready() && self.gathers() {
                // The answer for which the queue waits may be there.
                self.executor.run();
                self.look();
            }
            self.executor.within(|| driver.propose_queued(self));
            self.executor.run();
            self.look();
            self.end_change();
            drop(driver);
            if goes_on() {
                return;
            }
        }
    }

    /// The same for who waits for replies. A lone node leaves what openraft does once all are
    /// given (taking note of what was applied) to the next who drives: it then does it for both
    /// entries at once. The replica's own thread does it when nobody else comes.
    pub(crate) fn drive_for_replies(self: &Arc<Self>) {
        if !self.is_alone() {
            return self.drive_briefly();
        }
        let has_unanswered =
            || !self.in_flight.lock().is_empty() || self.scripting.is_running() || self.is_aside();
        while self.has_queued() || self.executor.has_ready() && has_unanswered() {
            let Some(mut driver) = self.driver.try_lock() else { return };
            self.executor.within(|| driver.propose_queued(self));
            self.executor.run_while(has_unanswered);
            drop(driver);
            if self.pass_on() {
                return;
            }
        }
    }

    fn has_work(&self) -> bool {
        self.executor.has_ready() || self.has_queued()
    }

    /// Whether something waits to be proposed, and may be.
    pub(super) fn has_queued(&self) -> bool {
        let is_long = self.has_long.load(Ordering::SeqCst);
        let has_more = self.waiters.has_news() || self.scripting.has_ended() || is_long;
        !self.holds_back() && (has_more || !self.queue.lock().is_empty())
    }

    /// Whether nothing may be proposed for now: the pool is to be committed first, or what is on its
    /// way to be applied, or an entry is applied aside, or what earlier leaders left is not all applied
    /// yet, and proposing takes a look at what that changes.
    pub(super) fn holds_back(&self) -> bool {
        let waits = self.pace.is_paused()
            || self.pool_room.is_promised() && (self.is_alone() || self.leads())
            || self.progress.is_aside.load(Ordering::SeqCst)
            || self.failures.is_held()
            || self.scripting.is_running()
            || self.has_inherited()
            || self.gathers();
        // Once it has stopped nobody ends a wait: what still comes is refused.
        waits && !self.stopped.load(Ordering::Acquire)
    }

    /// Whether an entry is on its way to the followers. They are sent one append at a time, so the batches that come
    /// meanwhile have to wait anyway, and become one entry.
    fn gathers(&self) -> bool {
        if self.is_alone() || !self.leads() {
            return false;
        }
        let proposed_ms = self.in_flight.lock().front().map(|oldest| oldest.now_ms);
        proposed_ms.is_some_and(|at_ms| at_ms.abs_diff(self.wall_ms()) < GATHER_MS)
            && self.queue.lock().len() < GATHER_BATCHES
    }

    /// Whether somebody who waits is to be given what others have not acknowledged for long: the next entry does it.
    pub(crate) fn has_due_claims(&self) -> bool {
        !self.waiters.is_idle() && self.waiters.note_due(&self.read(), self.executor.wall_ms())
    }
}
