//! The submissions that wait to be proposed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::batch::{Submission, SubmissionOutcome};

type Submissions = VecDeque<Arc<Submission>>;

/// Filled by any thread, and drained by the holder of the driver lock.
#[derive(Default)]
pub(super) struct SubmissionQueue {
    ready: Mutex<Submissions>,
    /// Writes that wait for memory. Locked before `ready`.
    delayed: Mutex<Submissions>,
    /// Batches that wait for the locks of cross-shard transactions. Locked before `ready`.
    parked: Mutex<Submissions>,
    is_unpark_due: AtomicBool,
}

impl SubmissionQueue {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.ready.lock().len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ready.lock().is_empty()
    }

    pub(super) fn first(&self) -> Option<Arc<Submission>> {
        self.ready.lock().front().cloned()
    }

    #[inline]
    pub(super) fn extend(&self, submissions: impl Iterator<Item = Arc<Submission>>) {
        self.ready.lock().extend(submissions);
    }

    /// Sets a submission aside. Returns true for the first one, whose caller must see to it that all
    /// are [released](Self::release_delayed).
    pub(super) fn delay(&self, submission: Arc<Submission>) -> bool {
        let mut delayed = self.delayed.lock();
        delayed.push_back(submission);
        delayed.len() == 1
    }

    pub(super) fn release_delayed(&self) {
        self.extend(self.delayed.lock().drain(..));
    }

    pub(super) fn has_delayed(&self) -> bool {
        !self.delayed.lock().is_empty()
    }

    pub(super) fn park(&self, submission: Arc<Submission>) {
        self.parked.lock().push_back(submission);
    }

    /// Has the next driver check the parked batches again. Returns false if there are none.
    pub(super) fn request_unpark(&self) -> bool {
        let has_parked = !self.parked.lock().is_empty();
        self.is_unpark_due.fetch_or(has_parked, Ordering::SeqCst);
        has_parked
    }

    #[inline]
    pub(super) fn is_unpark_due(&self) -> bool {
        self.is_unpark_due.load(Ordering::SeqCst)
    }

    /// Moves the parked batches to the front of `taken`.
    pub(super) fn unpark(&self, taken: &mut Submissions) {
        self.is_unpark_due.store(false, Ordering::SeqCst);
        self.parked.lock().drain(..).rev().for_each(|submission| taken.push_front(submission));
    }

    /// Exchanges the contents with `taken`, so that both buffers are reused.
    #[inline]
    pub(super) fn swap(&self, taken: &mut Submissions) {
        std::mem::swap(taken, &mut *self.ready.lock());
    }

    /// Moves all submissions to the end of `taken`.
    pub(super) fn drain_into(&self, taken: &mut Submissions) {
        taken.append(&mut self.ready.lock());
    }

    /// Moves `taken` back to the front.
    pub(super) fn put_back(&self, taken: &mut Submissions) {
        let mut queue = self.ready.lock();
        while let Some(submission) = taken.pop_back() {
            queue.push_front(submission);
        }
    }

    /// Wakes the tasks of all queued submissions. Waking one is not enough, since its thread may be
    /// busy or its client gone. Returns false if no task is waiting.
    #[inline]
    pub(super) fn wake_owners(&self) -> bool {
        self.ready.lock().iter().filter(|queued| queued.wake()).count() > 0
    }

    /// Removes all submissions, and calls `end` on them outside the lock.
    pub(super) fn reject(&self, end: impl FnMut(&Arc<Submission>)) {
        self.release_delayed();
        // The proposer must forget the locks that they wanted.
        self.request_unpark();
        self.extend(self.parked.lock().drain(..));
        let queued = std::mem::take(&mut *self.ready.lock());
        queued.iter().for_each(end);
    }

    /// Returns all submissions to their owners, which search for the leader again.
    pub(super) fn redirect(&self) {
        self.reject(|submission| submission.end(SubmissionOutcome::NotLeader));
    }
}
