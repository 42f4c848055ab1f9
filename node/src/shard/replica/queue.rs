//! The submissions that wait to be proposed.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::shard::batch::{Submission, SubmissionOutcome};

type Submissions = VecDeque<Arc<Submission>>;

/// Filled by any thread, and drained by the holder of the driver lock.
#[derive(Default)]
pub(super) struct SubmissionQueue(Mutex<Submissions>);

impl SubmissionQueue {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn first(&self) -> Option<Arc<Submission>> {
        self.0.lock().front().cloned()
    }

    #[inline]
    pub(super) fn extend(&self, submissions: impl Iterator<Item = Arc<Submission>>) {
        self.0.lock().extend(submissions);
    }

    /// Exchanges the contents with `taken`, so that both buffers are reused.
    #[inline]
    pub(super) fn swap(&self, taken: &mut Submissions) {
        std::mem::swap(taken, &mut *self.0.lock());
    }

    /// Moves all submissions to the end of `taken`.
    pub(super) fn drain_into(&self, taken: &mut Submissions) {
        taken.append(&mut self.0.lock());
    }

    /// Moves `taken` back to the front.
    pub(super) fn put_back(&self, taken: &mut Submissions) {
        let mut queue = self.0.lock();
        while let Some(submission) = taken.pop_back() {
            queue.push_front(submission);
        }
    }

    /// Wakes the tasks of all queued submissions. Waking one is not enough, since its thread may be
    /// busy or its client gone. Returns false if no task is waiting.
    #[inline]
    pub(super) fn wake_owners(&self) -> bool {
        self.0.lock().iter().filter(|queued| queued.wake()).count() > 0
    }

    /// Removes all submissions, and calls `end` on them outside the lock.
    pub(super) fn reject(&self, end: impl FnMut(&Arc<Submission>)) {
        let queued = std::mem::take(&mut *self.0.lock());
        queued.iter().for_each(end);
    }

    /// Returns all submissions to their owners, which search for the leader again.
    pub(super) fn redirect(&self) {
        self.reject(|submission| submission.end(SubmissionOutcome::NotLeader));
    }
}
