//! The driver thread runs the replicas' timers, and handles network and log wakeups while no
//! connection is waiting for a reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_protocol::ids::ShardId;
use parking_lot::Mutex;

use crate::raft::runtime::Executor;
use crate::shard::replica::Replica;

/// Maximum sleep, which bounds the delay from a lost wakeup.
const MAX_SLEEP: Duration = Duration::from_millis(100);

/// The replicas to drive. The list is replaced as a whole.
type ReplicaList = Mutex<Arc<[Arc<Replica>]>>;

/// The thread that drives all of a node's replicas.
pub struct DriverThread {
    driven: Arc<ReplicaList>,
    stop: Arc<AtomicBool>,
    handle: JoinHandle<()>,
}

impl DriverThread {
    /// Starts driving `replicas`, whose executors must share an alarm.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(replicas: impl Into<Arc<[Arc<Replica>]>>) -> std::io::Result<DriverThread> {
        let driven = Arc::new(Mutex::new(replicas.into()));
        let (known, stop) = (Arc::clone(&driven), Arc::<AtomicBool>::default());
        let asked = Arc::clone(&stop);
        let thread = crate::ops::threads::named("cairn-raft");
        let handle = thread.spawn(move || {
            while !asked.load(Ordering::Acquire) {
                let replicas = Arc::clone(&known.lock());
                Executor::wait_for_timers(replicas.iter().map(|one| one.executor()), MAX_SLEEP);
                replicas.iter().for_each(Replica::run_due_work);
            }
            // Finish the work that arrived before the stop request.
            known.lock().iter().for_each(Replica::run_due_work);
        })?;
        Ok(DriverThread { driven, stop, handle })
    }

    /// Adds a replica, whose executor must share the alarm.
    pub fn add(&self, replica: Arc<Replica>) {
        let mut driven = self.driven.lock();
        *driven = driven.iter().cloned().chain([Arc::clone(&replica)]).collect();
        drop(driven);
        replica.executor().wake_timer_thread();
    }

    /// Stops driving a shard's replica.
    pub fn remove(&self, shard: ShardId) {
        let mut driven = self.driven.lock();
        *driven = driven.iter().filter(|one| one.shard() != shard).cloned().collect();
    }

    /// Stops and joins the thread.
    pub fn stop(self) {
        self.stop.store(true, Ordering::Release);
        if let Some(any) = self.driven.lock().first() {
            any.executor().wake_timer_thread();
        }
        // The thread panics only if a task's cleanup does, which leaves nothing to stop.
        let _ = self.handle.join();
    }
}
