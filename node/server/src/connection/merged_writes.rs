//! Merges the small writes that a thread's clients send to one shard in one event loop turn.
//!
//! In a cluster, a batch costs more than a few commands: it has its own timers, and if forwarded, a
//! dedup record on every replica. Sharding multiplies that by dividing each pipeline. A merged
//! batch runs in its own task, so that it does not depend on any one client.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use cairn_cluster::routing::ShardRoute;
use cairn_host::metrics::Counter;
use cairn_protocol::ids::ShardId;
use cairn_replica::batch::Submission;
use cairn_replica::batch::merge::{MERGED_SESSION, MergeKey};

use super::Disconnected;
use super::caller::Caller;
use super::thread::Thread;

/// A group is closed at this size, so that its message is still multiplexed.
const GROUP_BYTES: usize = 22 << 10;
/// The submissions that a thread retains for reuse.
const SPARES_MAX: usize = 16;

type SharedGroup = Rc<RefCell<Group>>;

/// A thread's groups that still accept members, and its idle buffers.
#[derive(Debug, Default)]
pub(crate) struct MergedWrites {
    open: Vec<((ShardId, MergeKey), SharedGroup)>,
    spares: Vec<Arc<Submission>>,
}

#[derive(Debug, Default)]
struct Group {
    members: Vec<Arc<Submission>>,
    bytes: usize,
    state: State,
    wakers: Vec<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Collecting,
    Running,
    Answered,
    /// Nothing was executed, and each member must run its own batch.
    Separated,
    OutcomeUnknown,
}

/// Whether to try merging this client's batches. `NOLOOP` needs a tracking client's own session.
#[inline]
pub(super) fn may_merge(caller: &Caller) -> bool {
    !caller.thread.shared.first_replica().is_standalone()
        && caller.thread.is_shared()
        && caller.session.tracked.is_none()
}

/// A batch's place in a group.
pub(super) struct Membership<'a> {
    thread: &'a Rc<Thread>,
    group: SharedGroup,
}

impl<'a> Membership<'a> {
    /// Adds a batch to its shard's group, if it can be merged. The caller then yields to the other
    /// connections, and calls [`Self::start`].
    pub(super) fn join(
        caller: &'a Caller,
        route: &ShardRoute,
        submission: &Arc<Submission>,
    ) -> Option<Membership<'a>> {
        // The connection has kept its batch small in these cases.
        if route.replica().is_some_and(|it| it.pool.is_space_low() || !it.waiters.is_idle()) {
            return None;
        }
        let (thread, batch) = (&caller.thread, submission.batch());
        let (key, open) =
            ((route.shard(), batch.merge_key()?), &mut thread.merged_writes.borrow_mut().open);
        let at = open.iter().position(|(other, _)| *other == key).unwrap_or_else(|| {
            open.push((key, Rc::default()));
            open.len() - 1
        });
        let group = Rc::clone(&open[at].1);
        group.borrow_mut().members.push(Arc::clone(submission));
        group.borrow_mut().bytes += batch.forwarded_bytes();
        if group.borrow().bytes >= GROUP_BYTES {
            open.swap_remove(at);
        }
        Some(Membership { thread, group })
    }

    /// Submits the group, unless another member has. Returns `None` if the batch must run by itself.
    pub(super) fn start(self, route: &ShardRoute) -> Option<Self> {
        if self.group.borrow().members.len() > 1 && self.close(State::Running) {
            let running = RunningGroup(Rc::clone(&self.group));
            tokio::task::spawn_local(running.run(Rc::clone(self.thread), route.clone()));
        }
        let state = self.group.borrow().state;
        (!matches!(state, State::Collecting | State::Separated)).then_some(self)
    }

    /// Waits for the merged batch. Returns whether the member has its replies; if not, its batch
    /// must run by itself.
    pub(super) async fn is_answered(&self) -> Result<bool, Disconnected> {
        // The future stays in its connection's task, so its first waker remains valid.
        let mut is_registered = false;
        poll_fn(|cx| {
            let mut group = self.group.borrow_mut();
            match group.state {
                State::Running => {
                    if !std::mem::replace(&mut is_registered, true) {
                        group.wakers.push(cx.waker().clone());
                    }
                    Poll::Pending
                }
                State::OutcomeUnknown => Poll::Ready(Err(Disconnected)),
                state => Poll::Ready(Ok(state == State::Answered)),
            }
        })
        .await
    }

    /// Ends the collection of members. Returns false if it has ended before.
    fn close(&self, next: State) -> bool {
        let is_collecting = self.group.borrow().state == State::Collecting;
        if is_collecting {
            self.group.borrow_mut().state = next;
            let open = &mut self.thread.merged_writes.borrow_mut().open;
            open.retain(|(_, other)| !Rc::ptr_eq(other, &self.group));
        }
        is_collecting
    }
}

impl Drop for Membership<'_> {
    /// An abandoned batch must not run later, with whichever client comes next.
    fn drop(&mut self) {
        self.close(State::Separated);
    }
}

/// Wakes a group's members on drop, even after a panic.
struct RunningGroup(SharedGroup);

impl RunningGroup {
    async fn run(self, thread: Rc<Thread>, route: ShardRoute) -> Option<()> {
        let members = std::mem::take(&mut self.0.borrow_mut().members);
        let mut merged = thread.merged_writes.borrow_mut().spares.pop().unwrap_or_default();
        {
            let mut batch = merged.batch();
            members.iter().for_each(|member| batch.merge(&member.batch()));
        }
        route.run(&mut merged, MERGED_SESSION, &thread.stats).await.ok()?;
        let (ticket, mut rest) = (merged.batch().take_rest(), Vec::new());
        route.fetch_all(ticket, &mut rest).await.ok()?;
        let mut batch = merged.batch();
        self.0.borrow_mut().state = if batch.must_separate() {
            State::Separated
        } else {
            batch.divide_replies(&rest, members.iter().map(|member| member.batch()))?;
            thread.stats.count(Counter::merged_batches, members.len() as u64);
            State::Answered
        };
        batch.clear();
        drop(batch);
        let spares = &mut thread.merged_writes.borrow_mut().spares;
        (spares.len() < SPARES_MAX).then(|| spares.push(merged))
    }
}

impl Drop for RunningGroup {
    fn drop(&mut self) {
        let mut group = self.0.borrow_mut();
        if group.state == State::Running {
            group.state = State::OutcomeUnknown;
        }
        group.wakers.drain(..).for_each(Waker::wake);
    }
}
