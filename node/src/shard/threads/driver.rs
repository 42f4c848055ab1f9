//! The thread that sees to this node's replicas when nobody else does: their timers, and what wakes them
//! from the network or the log while no connection waits for a reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_protocol::ids::ShardId;
use parking_lot::Mutex;

use crate::raft::runtime::Executor;
use crate::shard::replica::Replica;

/// The longest wait: should a wake-up be lost, it is this late.
const LONGEST: Duration = Duration::from_millis(100);

/// The replicas that are attended to, exchanged as a whole.
type Attended = Mutex<Arc<[Arc<Replica>]>>;

/// One thread for any number of replicas.
pub struct DriverThread {
    attended: Arc<Attended>,
    stop: Arc<AtomicBool>,
    handle: JoinHandle<()>,
}

impl DriverThread {
    /// Starts attending to `replicas`, whose executors share an alarm.
    ///
    /// # Errors
    /// When the system refuses a thread.
    pub fn start(replicas: impl Into<Arc<[Arc<Replica>]>>) -> std::io::Result<DriverThread> {
        let attended = Arc::new(Mutex::new(replicas.into()));
        let (known, stop) = (Arc::clone(&attended), Arc::<AtomicBool>::default());
        let asked = Arc::clone(&stop);
        let thread = crate::ops::threads::named("cairn-raft");
        let handle = thread.spawn(move || {
            while !asked.load(Ordering::Acquire) {
                let replicas = Arc::clone(&known.lock());
                Executor::wait_for_timers(replicas.iter().map(|one| one.executor()), LONGEST);
                replicas.iter().for_each(Replica::attend);
            }
            // What came before the word to stop.
            known.lock().iter().for_each(Replica::attend);
        })?;
        Ok(DriverThread { attended, stop, handle })
    }

    /// Attends to another one too, whose executor shares the alarm.
    pub fn add(&self, replica: Arc<Replica>) {
        let mut attended = self.attended.lock();
        *attended = attended.iter().cloned().chain([Arc::clone(&replica)]).collect();
        drop(attended);
        replica.hurry();
    }

    /// Leaves the replica of a shard alone.
    pub fn remove(&self, shard: ShardId) {
        let mut attended = self.attended.lock();
        *attended = attended.iter().filter(|one| one.shard() != shard).cloned().collect();
    }

    /// Ends the thread.
    pub fn stop(self) {
        self.stop.store(true, Ordering::Release);
        if let Some(any) = self.attended.lock().first() {
            any.hurry();
        }
        // It panics only if a task's clean-up does, and then there is nothing left to end.
        let _ = self.handle.join();
    }
}
