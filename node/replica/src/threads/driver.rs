//! A worker's driver thread runs its replicas' timers, and handles network and log wakeups while no
//! connection is waiting for a reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_host::{threads, workers};
use cairn_protocol::ids::ShardId;
use cairn_raft::runtime::{Alarm, Executor};
use parking_lot::Mutex;

use crate::replica::Replica;

/// Maximum sleep, which bounds the delay from a lost wakeup.
const MAX_SLEEP: Duration = Duration::from_millis(100);

/// The replicas to drive. The list is replaced as a whole.
type ReplicaList = Mutex<Arc<[Arc<Replica>]>>;

/// A thread that drives replicas.
pub struct DriverThread {
    alarm: Arc<Alarm>,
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
        let replicas = replicas.into();
        let alarm = replicas.first().map(|first| Arc::clone(first.executor().alarm()));
        DriverThread::of_worker(0, alarm.unwrap_or_default(), replicas)
    }

    /// Like [`Self::start`], for a worker that may get its replicas later.
    pub(crate) fn of_worker(
        worker: usize,
        alarm: Arc<Alarm>,
        replicas: Arc<[Arc<Replica>]>,
    ) -> std::io::Result<DriverThread> {
        let (driven, awaited) = (Arc::new(Mutex::new(replicas)), Arc::clone(&alarm));
        let (known, stop) = (Arc::clone(&driven), Arc::<AtomicBool>::default());
        let asked = Arc::clone(&stop);
        let thread = threads::named(workers::thread_name("cairn-raft", worker));
        let handle = thread.spawn(move || {
            while !asked.load(Ordering::Acquire) {
                let replicas = Arc::clone(&known.lock());
                if replicas.is_empty() {
                    awaited.wait_for_signal();
                    continue;
                }
                Executor::wait_for_timers(replicas.iter().map(|one| one.executor()), MAX_SLEEP);
                replicas.iter().for_each(Replica::run_due_work);
            }
            // Finish the work that arrived before the stop request.
            known.lock().iter().for_each(Replica::run_due_work);
        })?;
        Ok(DriverThread { alarm, driven, stop, handle })
    }

    /// Adds a replica, whose executor must share the alarm.
    pub fn add(&self, replica: Arc<Replica>) {
        let mut driven = self.driven.lock();
        *driven = driven.iter().cloned().chain([replica]).collect();
        drop(driven);
        self.alarm.signal();
    }

    /// Stops driving a shard's replica.
    pub fn remove(&self, shard: ShardId) {
        let mut driven = self.driven.lock();
        *driven = driven.iter().filter(|one| one.shard() != shard).cloned().collect();
    }

    /// Stops and joins the thread.
    pub fn stop(self) {
        self.stop.store(true, Ordering::Release);
        self.alarm.signal();
        // The thread panics only if a task's cleanup does, which leaves nothing to stop.
        let _ = self.handle.join();
    }
}
