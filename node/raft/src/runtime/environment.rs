//! Time, sleep and randomness for code that is not one of the executor's tasks.
//!
//! On a real machine a connection sleeps on its thread's own runtime. In a simulation everything
//! uses the one manual clock.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_host::clock;
use cairn_host::entropy::Seeds;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::clock_sync::ClockSync;
use crate::runtime::{Clock, Executor, Task};

/// The simulated wall time at monotonic time zero.
const SIMULATED_START_MS: u64 = 1_700_000_000_000;

/// A point at which a simulation may inject a process pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PausePoint {
    /// The coordinator is about to record a cluster-wide operation or send one of its steps.
    BeforeStep,
    /// A read has been permitted but not executed.
    BeforeRead,
    /// A read has been executed, and is answered if the node still leads.
    AfterRead {
        /// Leadership was established by a lease rather than a quorum round.
        by_lease: bool,
    },
    /// A follower read has been executed and will be answered.
    AfterFollowerRead,
}

/// Hooks into a simulated machine.
pub trait Machine: Send + Sync {
    /// Does the work of background threads, such as writing the log, while the executor blocks.
    fn work(&self);
    /// Returns how long to pause at this point.
    fn pause(&self, at: PausePoint) -> Duration;
    /// Records coverage of a code path that is otherwise unobservable.
    fn cover(&self, path: &'static str);
}

async fn on_a_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    let work = Arc::new(Mutex::new(Some(move || {
        // The caller may have been cancelled.
        let _ = sender.send(work());
    })));
    let taken = Arc::clone(&work);
    let run = move || {
        let work = taken.lock().take();
        work.into_iter().for_each(|work| work());
    };
    let thread = cairn_host::threads::named("cairn-aside");
    if thread.spawn(run).is_err() {
        // No thread could be spawned, so run the work inline.
        let work = work.lock().take();
        work.into_iter().for_each(|work| work());
    }
    receiver.await.ok()
}

impl Executor {
    /// Attaches a simulated machine. Call once.
    pub fn set_machine(&self, machine: Box<dyn Machine>) {
        // A second call would be a bug in the simulation; the first machine stays.
        let _ = self.machine.set(machine);
    }

    /// Drops all tasks of a simulation, to break reference cycles between them.
    pub fn abandon(&self) {
        let tasks = self.simulated.as_ref().map(|tasks| std::mem::take(&mut *tasks.lock()));
        for task in tasks.unwrap_or_default().iter().filter_map(Weak::upgrade) {
            task.abandon();
        }
        self.ready.lock().clear();
    }

    /// Registers a task for [`Self::abandon`].
    pub(super) fn register_task(&self, task: &Arc<Task>) {
        const PRUNE_AT: usize = 1024;
        let Some(tasks) = &self.simulated else { return };
        let mut tasks = tasks.lock();
        if tasks.len() >= PRUNE_AT && tasks.len().is_power_of_two() {
            tasks.retain(|task| task.strong_count() > 0);
        }
        tasks.push(Arc::downgrade(task));
    }

    /// Returns the group's Unix time in milliseconds ([`crate::clock_sync`]).
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.clocks.group_time_ms(self.own_wall_ms(), || self.now())
    }

    /// Returns the members' wall clocks.
    pub(crate) fn clocks(&self) -> &ClockSync {
        &self.clocks
    }

    /// Returns this machine's wall time.
    pub(crate) fn own_wall_ms(&self) -> u64 {
        match self.clock {
            Clock::Boot => clock::wall_ms(),
            Clock::Simulated { .. } => SIMULATED_START_MS + self.now().nanos() / 1_000_000,
        }
    }

    /// Returns a stream of seeds: unique in production, deterministic in a simulation.
    pub fn seeds(&self) -> Seeds {
        match self.clock {
            Clock::Boot => Seeds::new(),
            Clock::Simulated { .. } => Seeds::from_seed(self.seed()),
        }
    }

    /// Sleeps asynchronously. With the real clock it needs a tokio runtime, whose timers fire on
    /// the calling thread.
    pub async fn sleep(&self, duration: Duration) {
        match self.clock {
            Clock::Boot => tokio::time::sleep(duration).await,
            Clock::Simulated { .. } => self.itself().sleep_until(self.now() + duration).await,
        }
    }

    /// Runs slow work on its own thread. Returns `None` if it panics. A simulation runs it after a
    /// random delay.
    pub async fn offload<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        const SIMULATED_MS: u64 = 20;
        match self.clock {
            Clock::Boot => on_a_thread(work).await,
            Clock::Simulated { .. } => {
                self.sleep(Duration::from_millis(self.seed() % SIMULATED_MS)).await;
                Some(work())
            }
        }
    }

    /// Like [`Self::offload`], but a simulation runs the work immediately. Use it for work that
    /// other tasks may block on.
    pub async fn offload_eagerly<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        match self.clock {
            Clock::Boot => on_a_thread(work).await,
            Clock::Simulated { .. } => Some(work()),
        }
    }

    /// Whether to offload work even though it is fast. A simulation does so at random, to test that
    /// path. Always false in production.
    pub fn offloads_randomly(&self) -> bool {
        match self.clock {
            Clock::Boot => false,
            Clock::Simulated { .. } => self.seed().is_multiple_of(8),
        }
    }

    /// Lets a simulation pause the node here.
    #[inline]
    pub async fn may_pause(&self, at: PausePoint) {
        if let Some(machine) = self.machine.get() {
            let pause = machine.pause(at);
            if !pause.is_zero() {
                self.sleep(pause).await;
            }
        }
    }

    /// Reports to the simulation that a special path ran, so that tests fail if they stop covering
    /// it.
    #[inline]
    pub fn cover(&self, path: &'static str) {
        if let Some(machine) = self.machine.get() {
            machine.cover(path);
        }
    }

    /// Runs the simulated background threads. Returns false outside a simulation.
    pub(super) fn work_machine(&self) -> bool {
        self.machine.get().inspect(|machine| machine.work()).is_some()
    }
}
