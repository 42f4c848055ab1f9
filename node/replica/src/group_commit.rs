//! Group commit: the writes of a thread's connections in one event loop turn become one entry,
//! because an entry costs more than most writes in it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;

use super::batch::Submission;
use super::replica::Replica;

/// Where an entry is committed at once, a batch this large does not wait for others. They would
/// push its bytes out of the CPU's cache before those are copied to the log and the pool.
const ALONE_BYTES: usize = 64 << 10;

/// The batches submitted by a thread's tasks in the current event loop turn.
#[derive(Default)]
struct Turn(Mutex<Vec<Submitted>>);

struct Submitted {
    /// The target replica's address, used as its identity.
    to: usize,
    submission: Arc<Submission>,
}

thread_local! {
    static TURN: Arc<Turn> = Arc::default();
}

/// Submits the turn's batches for one replica on drop, even if the client has disconnected.
struct FlushGuard<'a> {
    turn: Arc<Turn>,
    replica: &'a Arc<Replica>,
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        let mut turn = self.turn.0.lock();
        let own = turn.extract_if(.., |one| one.to == replica_address(self.replica));
        self.replica.submit_all(own.map(|one| one.submission));
    }
}

impl Submission {
    /// Executes the batch, after letting this thread's other ready tasks add theirs.
    pub async fn execute(self: &Arc<Self>, replica: &Arc<Replica>) {
        self.start();
        let is_alone = self.batch().write_bytes() >= ALONE_BYTES
            && replica.is_standalone()
            && replica.log().is_immediate();
        let end = FlushGuard { turn: TURN.with(Arc::clone), replica };
        let (to, submission) = (replica_address(replica), Arc::clone(self));
        end.turn.0.lock().push(Submitted { to, submission });
        if !is_alone {
            yield_to_ready_tasks().await;
        }
        drop(end);
        self.drive_until_done(replica).await;
    }
}

fn replica_address(replica: &Arc<Replica>) -> usize {
    Arc::as_ptr(replica) as usize
}

/// Yields to the tasks that are already ready. (Tokio's `yield_now` would also poll for I/O, which
/// costs a system call.)
pub async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
