//! Checkpoints the pools of a node's replicas in the background: seals an epoch under the lock,
//! makes it durable outside the lock, purges the log, and frees data dropped by commands such as
//! FLUSHALL. Between checkpoints it compacts sparse slabs and truncates the file's free tail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use crate::checkpoints::CheckpointStats;
use crate::checkpoints::Checkpoints;
use crate::memory_budget::MemoryBudget;
use crate::replica::{EpochSize, Replica};
use cairn_host::{clock, threads};
use cairn_protocol::ids::ShardId;
use cairn_store::media::Medium;
use cairn_store::{
    Checkpointer, Compaction, CompactionProgress, Demand, Leaked, MemorySharing, StoreError, Usage,
};
use parking_lot::{Condvar, Mutex};

/// When to checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Maximum interval while there are changes.
    every: EpochInterval,
    /// Operation count that triggers an earlier checkpoint. A restart replays at most two epochs.
    ops: EpochOpsLimit,
    /// The node's `--memory`.
    memory_bytes: u64,
    /// Whether log retention is limited to a share of the memory.
    is_log_keep_auto: bool,
}

/// Duration of an epoch that no size limit ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EpochInterval {
    /// A configured interval.
    Fixed(Duration),
    /// For pools in memory: long enough to keep writes cheap, and short enough for a fast restart.
    OnMemory,
    /// Long enough that checkpoints take a small share of the time.
    ByCost,
}

/// The limit on the number of operations per epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EpochOpsLimit {
    /// A configured count.
    Fixed(u64),
    /// For pools on disk: as many operations as a restart replays in a few hundred milliseconds.
    OnFiles,
    /// As many as fit the replay budget. If restarts need no replay, dead bytes are limited
    /// instead.
    ByReplay,
}

/// Bytes of operations that end an epoch early.
const EPOCH_BYTES: u64 = 64 << 20;
/// Operations per epoch on disk, where a checkpoint needs syncs.
const OPS_ON_FILES: u64 = 200_000;
/// Apply time per epoch on disk. A restart replays one epoch, or two if a checkpoint was in
/// progress.
const WORK_ON_FILES_NANOS: u64 = 250_000_000;
/// An epoch on disk lasts this multiple of the previous checkpoint's duration, within the bounds
/// below. (A fixed 100 ms cost 25% of SET throughput at pipeline 16. This rule costs nothing.)
const EPOCH_TO_CHECKPOINT_RATIO: u32 = 8;
const EPOCH_ON_FILES: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(1000));
/// Under write load an epoch is extended up to this multiple and the duration below. Each epoch
/// rewrites most pages of the pool, which delays log writes.
const BUSY_EPOCH_TO_CHECKPOINT_RATIO: u32 = 32;
const BUSY_EPOCH_ON_FILES: Duration = Duration::from_secs(5);
/// Writers count as busy if they apply this many operations between two polls.
const BUSY_OPS: u64 = 100;
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(100);
const EPOCH_ON_MEMORY: Duration = Duration::from_millis(100);
/// Epoch duration of a pool that must return RAM, which takes several checkpoints.
const RELEASING_EPOCH: Duration = Duration::from_millis(40);
/// How long each checkpoint holds writers back while pins retain the last of the RAM.
const RAM_SHORTAGE_PAUSE: Duration = Duration::from_millis(100);
/// Epoch duration when a restart resumes without replay.
const RESUMABLE_EPOCH: Duration = Duration::from_millis(500);
/// Bytes of operations that end an epoch early, when restarts need no replay. The log is then in
/// memory too, and holds two epochs.
const RESUMABLE_BYTES: u64 = 16 << 20;
/// When restarts need no replay, an epoch ends once its dead (replaced but not yet freed) blocks
/// reach 1/N of the pool. They are kept for two epochs, so they take up to an eighth of the pool.
const DEAD_DIVISOR: u64 = 16;
/// Lower and upper bound of the limit derived from `DEAD_DIVISOR`.
const DEAD_BYTES: (u64, u64) = (4 << 20, 48 << 20);
/// Budget for replaying two epochs, which keeps a restart under 50 ms.
const REPLAY_US: u64 = 35_000;
/// Cost of an operation on mapped pages, including the pages it allocates.
const OPERATION_US: f64 = 3.0;
/// Cost of a page fault, which maps sixteen pages, with two cores faulting in parallel.
const FIRST_TOUCH_US: f64 = 3.0;
const FIRST_TOUCH_BYTES: u64 = 64 << 10;
/// Page faults per operation in a pool so large that operations share no pages.
const TOUCHES: f64 = 2.5;

impl CheckpointPolicy {
    /// Returns the defaults for the storage type, with the operator's overrides.
    pub fn new(is_memory: bool, every_ms: Option<u64>, ops: Option<u64>) -> CheckpointPolicy {
        let (usual, usual_ops) = match is_memory {
            true => (EpochInterval::OnMemory, EpochOpsLimit::ByReplay),
            false => (EpochInterval::ByCost, EpochOpsLimit::OnFiles),
        };
        let every = every_ms.map_or(usual, |ms| EpochInterval::Fixed(Duration::from_millis(ms)));
        let ops = ops.map_or(usual_ops, EpochOpsLimit::Fixed);
        CheckpointPolicy { every, ops, memory_bytes: u64::MAX, is_log_keep_auto: false }
    }

    /// Fits epochs, caches and optionally log retention to a node with this much memory.
    #[must_use]
    pub fn within(self, memory_bytes: u64, is_log_keep_auto: bool) -> CheckpointPolicy {
        CheckpointPolicy { memory_bytes, is_log_keep_auto, ..self }
    }

    /// Returns the epoch duration, given that the previous checkpoint took `commit`.
    fn interval(self, commit: Duration, is_resumable: bool) -> Duration {
        match self.every {
            EpochInterval::OnMemory if is_resumable => RESUMABLE_EPOCH,
            EpochInterval::OnMemory => EPOCH_ON_MEMORY,
            EpochInterval::Fixed(every) => every,
            EpochInterval::ByCost => {
                (commit * EPOCH_TO_CHECKPOINT_RATIO).clamp(EPOCH_ON_FILES.0, EPOCH_ON_FILES.1)
            }
        }
    }

    /// Returns whether to extend an epoch of age `lasted` in which writers have just applied `ops`.
    fn should_extend(self, commit: Duration, lasted: Duration, ops: u64) -> bool {
        let longest = (commit * BUSY_EPOCH_TO_CHECKPOINT_RATIO).min(BUSY_EPOCH_ON_FILES);
        self.every == EpochInterval::ByCost && ops >= BUSY_OPS && lasted < longest
    }

    /// Returns the epoch limits for a pool of `pool_bytes`. Replay takes more page faults in a
    /// larger pool, while longer epochs make writes cheaper.
    fn epoch_size(self, pool_bytes: u64, is_resumable: bool) -> EpochSize {
        let budget = REPLAY_US as f64;
        let (ops, work_nanos) = match self.ops {
            EpochOpsLimit::Fixed(ops) => (ops, u64::MAX),
            EpochOpsLimit::OnFiles => (OPS_ON_FILES, WORK_ON_FILES_NANOS),
            EpochOpsLimit::ByReplay if is_resumable => {
                let (least, most) = DEAD_BYTES;
                let dead_bytes = (pool_bytes / DEAD_DIVISOR).clamp(least, most);
                let (ops, work_nanos) = (u64::MAX, u64::MAX);
                return EpochSize { ops, bytes: RESUMABLE_BYTES, dead_bytes, work_nanos };
            }
            EpochOpsLimit::ByReplay => {
                let all_touched = (pool_bytes / FIRST_TOUCH_BYTES) as f64 * FIRST_TOUCH_US;
                let small_pool = (budget - all_touched) / (2.0 * OPERATION_US);
                let large_pool = budget / (2.0 * (OPERATION_US + TOUCHES * FIRST_TOUCH_US));
                (small_pool.max(large_pool) as u64, REPLAY_US * 1000 / 2)
            }
        };
        EpochSize { ops, bytes: EPOCH_BYTES, dead_bytes: u64::MAX, work_nanos }
    }
}

/// Pending requests to the thread.
#[derive(Default)]
struct Requests {
    /// Workers of newly added replicas, with the outcome of [`Worker::begin`].
    joining: Vec<(Worker, Result<(), StoreError>)>,
    /// Workers that have yet to join. Removals and the stop wait for them.
    beginning: usize,
    /// Replicas to remove. Each sender is notified once the pool is released.
    leaving: Vec<(ShardId, Sender<()>)>,
    /// A replica has requested a checkpoint.
    commit: bool,
    stop: bool,
}

#[derive(Default)]
struct Mailbox {
    asked: Mutex<Requests>,
    wakeup: Condvar,
}

impl Mailbox {
    fn post(&self, ask: impl FnOnce(&mut Requests)) {
        ask(&mut self.asked.lock());
        self.wakeup.notify_one();
    }

    /// Passes `worker` to the checkpointer thread. A pool that is not writable yet first waits for
    /// three syncs on a thread of its own, so that it delays no other pool.
    fn add(self: &Arc<Self>, mut worker: Worker) -> std::io::Result<()> {
        let (mailbox, is_writable) = (Arc::clone(self), worker.commits.checkpointer.is_writable());
        let join = move || {
            let begun = worker.begin();
            mailbox.post(|asked| {
                asked.joining.push((worker, begun));
                asked.beginning -= 1;
            });
        };
        self.asked.lock().beginning += 1;
        if is_writable {
            join();
        } else if let Err(error) = threads::named("cairn-open").spawn(join) {
            self.post(|asked| asked.beginning -= 1);
            return Err(error);
        }
        Ok(())
    }
}

/// The thread that checkpoints the pools of all the node's replicas.
pub struct CheckpointerThread {
    mailbox: Arc<Mailbox>,
    /// Statistics of the first replica.
    stats: Arc<CheckpointStats>,
    handle: JoinHandle<Result<(), StoreError>>,
}

/// Maximum sleep, which bounds the delay from a lost wakeup.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// Pause between background compaction slices. Limits compaction to 20% of a core.
const COMPACTION_PAUSE: Duration = Duration::from_micros(400);
/// When free slabs run low, writers and compaction alternate. This is compaction's time slice with
/// no free slabs left.
const COMPACTION_TIME_SLICE: Duration = Duration::from_millis(20);
const WRITER_TIME_SLICE: Duration = Duration::from_millis(4);
/// After this many compaction passes, writers that are waiting for space retry, since they may need
/// to evict keys instead.
const MAX_COMPACTION_PASSES: u64 = 2;
/// Minimum number of slices between checkpoints, regardless of write pressure.
const MIN_COMPACTION_SLICES: u32 = 4;
/// Background compaction is postponed while more than 1/N of the pool file is dead blocks, and for
/// `CHURN_COOLDOWN` afterwards.
const CHURN_DIVISOR: u64 = 8;
const CHURN_COOLDOWN: Duration = Duration::from_secs(1);
/// Consecutive checkpoints after which a compaction that still lacks space is cancelled.
const MAX_COMPACTION_WAITS: u32 = 4;

/// Maximum rounds of freeing dropped data while writers wait for space. Each round takes a
/// checkpoint, then frees data for as long as the checkpoint took. Freed space becomes usable two
/// checkpoints later.
const RECLAIM_ROUNDS: u32 = 4;
/// Minimum reclaim time per round, for when checkpoints are nearly free.
const MIN_RECLAIM_TIME: Duration = Duration::from_millis(5);

/// Writes normally recycle dead blocks. If an epoch has fewer allocations and frees than this, the
/// checkpointer recycles them instead.
const QUIET_EVENTS: usize = 1000;

/// Maximum time per checkpoint for returning free pages, during which other pools wait.
const RELEASE_TIME_SLICE: Duration = Duration::from_millis(20);

/// Interval between releases of free heap pages.
const HEAP_TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between attempts to reserve disk space.
const DISK_RESERVE_INTERVAL: Duration = Duration::from_millis(500);

/// Hot keys moved per lock hold.
const MOVED_KEYS: usize = 16;
/// In a pool that is larger than memory, an epoch's operations take at most 1/N of the RAM. The pages
/// that they change take several times as much, and cannot be evicted until they are written.
const PAGED_EPOCH_DIVISOR: u64 = 16;

/// Extents swept per checkpoint for slab records left by an interrupted checkpoint.
const SWEEP_EXTENTS: u64 = 16;

impl CheckpointerThread {
    /// Starts checkpointing `replica`'s pool.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(
        replica: Arc<Replica>,
        checkpointer: Checkpointer,
        pace: CheckpointPolicy,
    ) -> std::io::Result<CheckpointerThread> {
        let mailbox = Arc::<Mailbox>::default();
        let first = Worker::new(replica, checkpointer, pace, &mailbox);
        let stats = Arc::clone(&first.commits.stats);
        mailbox.add(first)?;
        let asked = Arc::clone(&mailbox);
        let handle = threads::named("cairn-epochs").spawn(move || run_all(&asked))?;
        Ok(CheckpointerThread { mailbox, stats, handle })
    }

    /// Adds another replica and returns its checkpoint statistics.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn add(
        &self,
        replica: Arc<Replica>,
        checkpointer: Checkpointer,
        pace: CheckpointPolicy,
    ) -> std::io::Result<Arc<CheckpointStats>> {
        let worker = Worker::new(replica, checkpointer, pace, &self.mailbox);
        let stats = Arc::clone(&worker.commits.stats);
        self.mailbox.add(worker)?;
        Ok(stats)
    }

    /// Removes a stopped replica without a final checkpoint. Blocks until its pool is released.
    pub fn remove(&self, shard: ShardId) {
        let (tell, logged) = channel();
        self.mailbox.post(|asked| asked.leaving.push((shard, tell)));
        // An error means that the thread has exited.
        let _ = logged.recv();
    }

    /// Returns the first replica's checkpoint statistics.
    pub fn stats(&self) -> Arc<CheckpointStats> {
        Arc::clone(&self.stats)
    }

    /// Takes a final checkpoint, marks the pools as cleanly shut down, and stops the thread.
    /// Nothing more may be submitted to the replicas.
    ///
    /// # Errors
    /// A final checkpoint failed. Its data is still in the log.
    pub fn stop(self) -> Result<(), StoreError> {
        self.mailbox.post(|asked| asked.stop = true);
        match self.handle.join() {
            Ok(outcome) => outcome,
            Err(_) => Err(StoreError::Stopped("the checkpointer thread panicked".into())),
        }
    }
}

/// Records the first error. Returns false on any error, in which case the replica has stopped and
/// is dropped.
fn keep_first_error(first: &mut Result<(), StoreError>, outcome: Result<(), StoreError>) -> bool {
    let goes_on = outcome.is_ok();
    if first.is_ok() {
        *first = outcome;
    }
    goes_on
}

/// Checkpoints each pool when it is due, until asked to stop.
fn run_all(mailbox: &Mailbox) -> Result<(), StoreError> {
    let (mut workers, mut failed, mut trimmed_at) = (Vec::new(), Ok(()), clock::now());
    loop {
        let (joining, leaving, is_last) = {
            let mut asked = mailbox.asked.lock();
            asked.commit = false;
            let joining = std::mem::take(&mut asked.joining);
            match asked.beginning {
                0 => (joining, std::mem::take(&mut asked.leaving), asked.stop),
                _ => (joining, Vec::new(), false),
            }
        };
        for (worker, begun) in joining {
            if keep_first_error(&mut failed, begun) {
                workers.push(worker);
            }
        }
        for (shard, tell) in leaving {
            workers.retain(|worker| worker.replica.shard() != shard);
            // The requester may be gone.
            let _ = tell.send(());
        }
        // A stopped replica may hold a partially applied operation in memory. The log is
        // authoritative.
        workers.retain(|worker| worker.replica.stop_reason().is_none());
        if is_last {
            for worker in &mut workers {
                keep_first_error(&mut failed, worker.end());
            }
            return failed;
        }
        let mut pause = MAX_SLEEP;
        let budget = budget_of(&workers);
        let cache_bytes = workers.first().and_then(|first| first.replica.paging.cache_bytes());
        if budget.trims_heap(cache_bytes) && trimmed_at.elapsed() >= HEAP_TRIM_INTERVAL {
            cairn_store::release_free_heap();
            trimmed_at = clock::now();
        }
        workers.retain_mut(|worker| match worker.step_if_due(budget) {
            Ok(rest) => {
                pause = pause.min(rest);
                true
            }
            Err(error) => keep_first_error(&mut failed, Err(error)),
        });
        if pause.is_zero() {
            std::thread::yield_now();
            continue;
        }
        let mut asked = mailbox.asked.lock();
        let is_awaited = asked.beginning == 0 && (asked.stop || !asked.leaving.is_empty());
        if !is_awaited && !asked.commit && asked.joining.is_empty() {
            mailbox.wakeup.wait_for(&mut asked, pause);
        }
    }
}

/// Returns the node's memory budget, as of each worker's last step.
fn budget_of(workers: &[Worker]) -> MemoryBudget {
    let memory_bytes = match workers {
        // `CONFIG SET maxmemory` overrides `--memory`.
        [only] if only.limit_bytes > 0 => only.limit_bytes,
        _ => workers.first().map_or(0, |first| first.pace.memory_bytes),
    };
    let pools = workers.iter().map(|worker| (worker.usage, worker.is_busy()));
    MemoryBudget::new(memory_bytes, workers.iter().any(|worker| worker.is_tmpfs), pools)
}

/// Checkpoints one replica's pool.
struct Worker {
    replica: Arc<Replica>,
    commits: Checkpoints,
    pace: CheckpointPolicy,
    /// An early checkpoint was requested.
    is_requested: Arc<AtomicBool>,
    /// Scheduled end of the epoch.
    until: Instant,
    /// Start of the epoch, and the applied operation count at the last poll.
    since: (Instant, u64),
    /// Compaction slices since the last checkpoint.
    slices: u32,
    pass: Compaction,
    /// No pass starts before this time, unless writers are waiting for space.
    next_pass_at: Instant,
    /// End of the writers' time slice.
    time_slice_end: Instant,
    /// Checkpoints still needed to free the slabs that compaction emptied while space was low.
    checkpoints_needed: u32,
    logged: LoggedErrors,
    disk_checked_at: Instant,
    /// When the next step is due, unless a checkpoint is requested.
    next_step_at: Instant,
    budget: MemoryBudget,
    is_tmpfs: bool,
    /// The pool's usage and limit at the last step.
    usage: Usage,
    limit_bytes: u64,
    /// The most that a recent epoch has allocated; 0 if the last one was idle.
    working_bytes: u64,
}

/// Errors already logged, so that recurring corruption is logged only once.
#[derive(Default)]
struct LoggedErrors {
    leak: bool,
    compaction: bool,
    reclaiming: bool,
    room: bool,
    sweep: bool,
}

impl LoggedErrors {
    fn log_leak(&mut self, leaked: Leaked) {
        let Some(at) = leaked.first_at.filter(|_| !self.leak) else { return };
        self.leak = true;
        tracing::error!(
            "byte {at} of the pool is damaged, and what was deleted there cannot be freed: no \
             data is lost, but the space is leaked; `cairn check --deep` on the stopped node \
             tells how much, and a pool restored from a backup or a peer recovers it"
        );
    }
}

/// Logs a maintenance failure once. It is not fatal: serving and checkpoints continue.
fn log_once(logged: &mut bool, what: &str, error: &StoreError) {
    if !std::mem::replace(logged, true) {
        tracing::error!("{what}: {error}");
    }
}

/// Returns the limits of the replica's next epoch.
fn epoch_size(replica: &Replica, pace: CheckpointPolicy, budget: &MemoryBudget) -> EpochSize {
    let engine = replica.read();
    let store = engine.store();
    let mut size = pace.epoch_size(store.usage().extents_bytes, store.is_resumable());
    size.bytes = size.bytes.min(budget.epoch_log_bytes());
    // Each epoch copies the index paths again, so give a small pool the dead bytes that its log takes.
    size.dead_bytes = size.dead_bytes.max(size.bytes);
    if let Some(cache_bytes) = replica.paging.cache_bytes() {
        size.bytes = size.bytes.min((cache_bytes / PAGED_EPOCH_DIVISOR).max(1 << 20));
    }
    // End the epoch early if dead blocks take too much of the free space. On disk, checkpoints are
    // expensive, so do this only if snapshots hold space or the capacity is overcommitted.
    if store.is_in_memory()
        || store.usage().kept_bytes > 0
        || budget.memory_sharing() == MemorySharing::Low
    {
        size.dead_bytes = size.dead_bytes.min(budget.epoch_dead_bytes());
    }
    size
}

impl Worker {
    fn new(
        replica: Arc<Replica>,
        checkpointer: Checkpointer,
        pace: CheckpointPolicy,
        mailbox: &Arc<Mailbox>,
    ) -> Worker {
        let is_requested = Arc::<AtomicBool>::default();
        let (mailbox, asks) = (Arc::clone(mailbox), Arc::clone(&is_requested));
        let hurry = move || {
            asks.store(true, Ordering::Release);
            mailbox.post(|asked| asked.commit = true);
        };
        let usage = replica.read().store().usage();
        let is_tmpfs = replica.read().store().mem_arc().medium() == Medium::Tmpfs;
        let budget = MemoryBudget::new(pace.memory_bytes, is_tmpfs, [(usage, true)].into_iter());
        let size = epoch_size(&replica, pace, &budget);
        replica.pool.set_pace(size, Box::new(hurry));
        let commits = Checkpoints::new(Arc::clone(&replica), checkpointer);
        // Reserve disk space before the first write.
        if !replica.raft.lacks_pool() {
            replica.pool.retry_disk_reservation();
        }
        Worker {
            replica,
            commits,
            pace,
            is_requested,
            until: clock::now(),
            since: (clock::now(), 0),
            slices: 0,
            pass: Compaction::default(),
            next_pass_at: clock::now(),
            time_slice_end: clock::now(),
            checkpoints_needed: 0,
            logged: LoggedErrors::default(),
            disk_checked_at: clock::now(),
            next_step_at: clock::now(),
            budget,
            is_tmpfs,
            usage,
            limit_bytes: 0,
            working_bytes: 0,
        }
    }

    fn begin(&mut self) -> Result<(), StoreError> {
        let begun = self.commits.begin();
        self.until = clock::now() + self.interval();
        self.or_stop(begun)
    }

    /// Takes the final checkpoint. Nothing may be written afterwards, because the next start reuses
    /// the following epoch's number.
    fn end(&mut self) -> Result<(), StoreError> {
        let committed = self.commits.checkpoint();
        self.or_stop(committed)?;
        match self.replica.stop_reason() {
            Some(_) => Ok(()),
            None => self.close(),
        }
    }

    /// Returns the duration of an epoch that is not ended early.
    fn interval(&self) -> Duration {
        let engine = self.replica.read();
        if self.pace.every == EpochInterval::OnMemory && engine.store().holds_excess_ram() {
            return RELEASING_EPOCH;
        }
        self.pace.interval(self.last_checkpoint_duration(), engine.store().is_resumable())
    }

    fn last_checkpoint_duration(&self) -> Duration {
        Duration::from_micros(self.commits.stats.last_us.load(Ordering::Relaxed))
    }

    /// Returns the epoch's remaining time, extending it while writers are busy.
    fn remaining_time(&mut self) -> Duration {
        let (now, applied) = (clock::now(), self.replica.pool.pace.applied_ops());
        if now >= self.until {
            let ops = applied - std::mem::replace(&mut self.since.1, applied);
            if self.pace.should_extend(self.last_checkpoint_duration(), now - self.since.0, ops) {
                self.until = now + BUSY_POLL_INTERVAL;
            }
        }
        self.until.saturating_duration_since(now)
    }

    /// Whether the pool was written in this epoch or the last.
    fn is_busy(&self) -> bool {
        self.working_bytes > 0 || self.replica.pool.pace.applied_ops() != self.since.1
    }

    fn apply_budget(&self) {
        let is_busy = self.is_busy();
        let share = self.budget.for_pool(is_busy);
        self.replica.apply_budget(&share, is_busy, self.pace.is_log_keep_auto);
    }

    fn epoch_size(&self) -> EpochSize {
        epoch_size(&self.replica, self.pace, &self.budget.for_pool(self.is_busy()))
    }

    fn resize_epoch(&self) {
        self.replica.pool.pace.set_epoch_size(self.epoch_size());
    }

    /// Runs a step, unless the thread has woken only for other pools. Returns how long to sleep.
    fn step_if_due(&mut self, budget: MemoryBudget) -> Result<Duration, StoreError> {
        let has_more_pools = budget.pools() > self.budget.pools();
        self.budget = budget;
        if has_more_pools && !self.replica.raft.lacks_pool() {
            // The old shares would last until the next checkpoint.
            self.apply_budget();
            self.resize_epoch();
        }
        let rest = self.next_step_at.saturating_duration_since(clock::now());
        if !rest.is_zero() && !self.is_requested.load(Ordering::Acquire) {
            return Ok(rest);
        }
        let rest = self.step()?;
        self.next_step_at = clock::now() + rest;
        let engine = self.replica.read();
        (self.usage, self.limit_bytes) = (engine.store().usage(), engine.store().limit_bytes());
        Ok(rest)
    }

    /// Runs a compaction slice, and checkpoints if due or requested. Returns how long to sleep.
    fn step(&mut self) -> Result<Duration, StoreError> {
        if self.replica.raft.lacks_pool() {
            self.is_requested.store(false, Ordering::Release);
            // Release the discarded pool. A placeholder needs no maintenance.
            self.commits.switch_pool();
            self.replica.purge_unneeded();
            return Ok(EPOCH_ON_MEMORY);
        }
        for keys in self.replica.paging.hot_keys.take().chunks(MOVED_KEYS) {
            self.replica.pool.move_together(keys);
        }
        // Compact first: under constant writes a checkpoint is always pending and would starve
        // compaction.
        let has_more = self.compact_some();
        let has_pressed = has_more && self.compact_under_pressure();
        self.slices += 1;
        if has_more && !has_pressed && self.slices < MIN_COMPACTION_SLICES {
            return Ok(Duration::ZERO);
        }
        let rest = self.remaining_time();
        if self.is_requested.swap(false, Ordering::AcqRel)
            || rest.is_zero()
            || self.checkpoints_needed > 0
        {
            (self.slices, self.checkpoints_needed) = (0, self.checkpoints_needed.saturating_sub(1));
            let worked = self.checkpoint_and_maintain();
            self.or_stop(worked)?;
            self.since = (clock::now(), self.replica.pool.pace.applied_ops());
            self.until = clock::now() + self.interval();
        } else if has_pressed {
            self.replica.resume();
        } else {
            return Ok(if has_more { COMPACTION_PAUSE.min(rest) } else { rest });
        }
        self.time_slice_end = clock::now() + WRITER_TIME_SLICE;
        Ok(if self.pass.is_running() { COMPACTION_PAUSE } else { self.remaining_time() })
    }

    /// Pauses writers and compacts for a time slice, which grows as free slabs run out. Returns
    /// false if no slice is due.
    ///
    /// A compaction pass frees slabs only at its end, so if writers used up all free slabs they
    /// would stall for the whole pass.
    fn compact_under_pressure(&mut self) -> bool {
        let (start, percent) = (clock::now(), self.replica.read().store().pressure_percent());
        if percent == 0 || start < self.time_slice_end {
            return false;
        }
        self.replica.pool.pace.pause();
        let mut has_more = true;
        while has_more && start.elapsed() < COMPACTION_TIME_SLICE * percent / 100 {
            has_more = self.compact_some();
        }
        // Dead blocks left by compaction do not trigger a checkpoint on their own.
        let dead_bytes = self.replica.read().store().epoch_dead_bytes();
        self.checkpoints_needed = if has_more { 0 } else { 2 };
        if dead_bytes >= self.epoch_size().dead_bytes {
            self.is_requested.store(true, Ordering::Release);
        }
        true
    }

    /// Stops the replica on a storage error.
    fn or_stop(&self, worked: Result<(), StoreError>) -> Result<(), StoreError> {
        worked.inspect_err(|error| {
            self.replica.stop(format!(
                "the pool could not be checkpointed: {error}; acknowledged writes are in the log: \
                 restart the node on a healthy device"
            ));
        })
    }

    /// Marks the pool as cleanly shut down. If it has changed since the last checkpoint, or committed
    /// entries still may change it, it stays unmarked and the next start replays the log, as after a
    /// crash.
    fn close(&mut self) -> Result<(), StoreError> {
        let is_behind = self.replica.status().committed > Some(self.replica.applied());
        let (events, _) = self.replica.read().store().epoch_load();
        if events == 0 && !is_behind { self.commits.checkpointer.close() } else { Ok(()) }
    }

    /// Runs a compaction slice if worthwhile. Returns whether more can be done immediately.
    fn compact_some(&mut self) -> bool {
        if !self.pass.is_running() && !self.should_compact() {
            return false;
        }
        let progress = self.compact(false);
        self.publish_compaction_stats();
        if progress == CompactionProgress::Waits {
            self.recycle();
        }
        progress != CompactionProgress::Waits
    }

    /// Returns whether to start a compaction pass. While large values are being overwritten, much
    /// of the file is freed and reused within two checkpoints. Compaction is postponed then, since
    /// it would release pages that the next writes must fault in again.
    fn should_compact(&mut self) -> bool {
        let (engine, now) = (self.replica.read(), clock::now());
        let usage = engine.store().usage();
        let is_roomy = usage.extents_bytes < usage.capacity_bytes / 2
            && self.budget.memory_sharing() != MemorySharing::Low;
        if is_roomy && usage.dead_bytes > usage.extents_bytes / CHURN_DIVISOR {
            self.next_pass_at = now + CHURN_COOLDOWN;
        }
        (!is_roomy || now >= self.next_pass_at) && engine.store().should_compact(false)
    }

    fn compact(&mut self, last_resort: bool) -> CompactionProgress {
        self.replica.fetch_blocking_for(|engine| engine.store().missing_for_compaction(&self.pass));
        let Replica { pool, in_flight, .. } = &*self.replica;
        pool.compact(&mut self.pass, last_resort, in_flight).unwrap_or_else(|error| {
            log_once(&mut self.logged.compaction, "compaction was aborted", &error);
            pool.abandon_compaction(&mut self.pass);
            CompactionProgress::Done
        })
    }

    /// Compacts while writers are stalled, until the `wanted` space or free slabs are available or
    /// compaction cannot help. Writers that still have space wait for only one time slice.
    fn compact_now(&mut self, wanted: Option<&Demand>) -> Result<(), StoreError> {
        let (mut waits, mut passes, start) = (0, 0, clock::now());
        while !self.has_space(wanted)
            && (wanted.is_some() || start.elapsed() < COMPACTION_TIME_SLICE)
            && waits < MAX_COMPACTION_WAITS
            && self.replica.stop_reason().is_none()
        {
            let can_help = self.pass.is_running()
                || passes < MAX_COMPACTION_PASSES
                    && self.replica.read().store().should_compact(true);
            if !can_help {
                return Ok(());
            }
            match self.compact(true) {
                CompactionProgress::Waits => {
                    waits += 1;
                    self.commits.checkpoint()?;
                    self.recycle();
                }
                CompactionProgress::More => waits = 0,
                // Count the passes that move nothing too. In a pool beyond its capacity, each one
                // truncates the extent that the search for space has just added.
                CompactionProgress::Done => (waits, passes) = (0, passes + 1),
            }
        }
        if waits == MAX_COMPACTION_WAITS {
            self.replica.pool.stop_compaction(&mut self.pass);
        }
        self.publish_compaction_stats();
        Ok(())
    }

    fn has_space(&mut self, wanted: Option<&Demand>) -> bool {
        let Some(wanted) = wanted else {
            return !self.replica.read().store().is_nearly_out_of_slabs();
        };
        self.replica.pool.find_space(wanted).unwrap_or_else(|error| {
            log_once(
                &mut self.logged.room,
                "some of the pool's free space cannot be found",
                &error,
            );
            // Do not leave writers waiting forever.
            true
        })
    }

    fn publish_compaction_stats(&self) {
        *self.commits.stats.compacted.lock() = self.pass.stats();
        self.commits.stats.compacting.store(self.pass.is_running(), Ordering::Relaxed);
    }

    fn recycle(&self) {
        // No yielding here: writers may be waiting, and another process could take the CPU.
        while self.replica.pool.recycle() {}
    }

    fn checkpoint_and_maintain(&mut self) -> Result<(), StoreError> {
        let (events, allocated_bytes) = self.replica.read().store().epoch_load();
        self.working_bytes =
            if events == 0 { 0 } else { allocated_bytes.max(self.working_bytes / 8 * 7) };
        self.apply_budget();
        self.commits.checkpoint()?;
        if events < QUIET_EVENTS {
            self.recycle();
        }
        self.relieve_space_pressure()?;
        let is_full = self.budget.memory_sharing() == MemorySharing::Low;
        if (is_full || self.replica.backups.is_running())
            && self.replica.free_ram_bytes().is_some_and(|bytes| self.budget.must_unpin(bytes))
        {
            self.replica.backups.abort_for_space();
            // Replies to slow clients release their pins only with time. The writers of all pools
            // wait for this thread at the end of their epochs.
            std::thread::sleep(RAM_SHORTAGE_PAUSE);
        }
        let log = self.replica.log();
        if self.replica.pool.is_disk_full() || log.disk_full_error().is_some() {
            // Writers may be waiting for purged log space, which is free once the purge is flushed.
            // The next append reports any log error.
            let _ = log.flush();
            self.replica.pool.retry_disk_reservation();
        }
        self.resize_epoch();
        self.replica.resume();
        while self.reclaim_some() {
            std::thread::yield_now();
            if self.is_requested.load(Ordering::Acquire) {
                break;
            }
        }
        self.logged.log_leak(self.replica.read().store().leaked());
        self.shrink_file();
        self.release_free_pages();
        if self.disk_checked_at.elapsed() >= DISK_RESERVE_INTERVAL {
            self.disk_checked_at = clock::now();
            self.replica.pool.retry_disk_reservation();
        }
        if let Err(error) = self.commits.checkpointer.sweep(SWEEP_EXTENTS) {
            log_once(&mut self.logged.sweep, "old slab records were not relocated", &error);
        }
        Ok(())
    }

    /// Returns the free pages that the next epoch is unlikely to need.
    fn release_free_pages(&self) {
        let until = clock::now() + RELEASE_TIME_SLICE;
        let keep_bytes = self.budget.free_page_bytes(self.working_bytes);
        while self.replica.pool.release_free_pages(keep_bytes)
            && clock::now() < until
            && !self.is_requested.load(Ordering::Acquire)
        {
            std::thread::yield_now();
        }
    }

    /// Truncates the file's free tail in steps.
    fn shrink_file(&self) {
        loop {
            match self.replica.pool.shrink() {
                Ok(true) if !self.is_requested.load(Ordering::Acquire) => std::thread::yield_now(),
                Ok(_) => return,
                // Only space is lost. The store backs off before retrying.
                Err(error) => {
                    return tracing::warn!("{error}: its unused tail is not released for now");
                }
            }
        }
    }

    /// When space is low, frees dead blocks and then compacts. Freeing them takes an extra
    /// checkpoint, because the previous checkpoint still references them.
    fn relieve_space_pressure(&mut self) -> Result<(), StoreError> {
        let wanted = self.replica.pool.requested_space();
        if wanted.is_some() || self.replica.read().store().needs_backpressure() {
            self.commits.checkpoint()?;
            self.recycle();
            if self.replica.read().store().is_blocked_by_pin()
                && self.replica.backups.abort_for_space()
            {
                self.commits.checkpoint()?;
                self.recycle();
            }
            self.reclaim_now(wanted.as_ref())?;
            self.compact_now(wanted.as_ref())?;
        }
        Ok(())
    }

    /// Frees dropped data while writers are stalled, until the `wanted` space is available or the
    /// rounds run out. Once resumed, writers request the next checkpoint at once and leave little
    /// time for this.
    fn reclaim_now(&mut self, wanted: Option<&Demand>) -> Result<(), StoreError> {
        for _ in 0..RECLAIM_ROUNDS {
            if !self.can_reclaim() || self.replica.stop_reason().is_some() {
                return Ok(());
            }
            let start = clock::now();
            self.commits.checkpoint()?;
            self.recycle();
            let until = clock::now() + start.elapsed().max(MIN_RECLAIM_TIME);
            while clock::now() < until && self.reclaim_some() {}
            if self.has_space(wanted) {
                return Ok(());
            }
        }
        Ok(())
    }

    fn can_reclaim(&self) -> bool {
        !self.logged.reclaiming && self.replica.read().store().has_dropped()
    }

    /// Frees some dropped data. Returns whether more can be done immediately.
    fn reclaim_some(&mut self) -> bool {
        if !self.can_reclaim() {
            return false;
        }
        self.replica.fetch_blocking_for(|engine| engine.store().missing_for_reclaim());
        self.replica.pool.reclaim().unwrap_or_else(|error| {
            if let StoreError::Corrupt(_) = error {
                log_once(
                    &mut self.logged.reclaiming,
                    "deleted data is not being reclaimed",
                    &error,
                );
            }
            // Freeing itself needs space, which later checkpoints may provide.
            false
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_larger_the_pool_the_shorter_the_epochs() {
        let pace = CheckpointPolicy::new(true, None, None);
        let ops = [0, 160 << 20, 400 << 20, 2 << 30, 1 << 40]
            .map(|bytes| pace.epoch_size(bytes, false).ops);
        assert!(ops.is_sorted_by(|a, b| a >= b), "{ops:?}");
        assert!(ops[0] < 9000 && ops[4] > 1000, "{ops:?}");
        assert_eq!(ops[3], ops[4], "beyond some size every touch is a first one");
    }

    #[test]
    fn resumable_epochs_are_limited_by_dead_bytes() {
        let pace = CheckpointPolicy::new(true, None, None);
        let sizes = [0, 160 << 20, 640 << 20, 1 << 40].map(|bytes| pace.epoch_size(bytes, true));
        assert!(sizes.iter().all(|size| size.ops == u64::MAX), "{sizes:?}");
        let dead = sizes.map(|size| size.dead_bytes);
        assert_eq!(dead, [DEAD_BYTES.0, 10 << 20, 40 << 20, DEAD_BYTES.1]);
    }

    #[test]
    fn epochs_on_disk_scale_with_checkpoint_cost() {
        let [memory, file] =
            [true, false].map(|is_memory| CheckpointPolicy::new(is_memory, None, None));
        let every = |pace: CheckpointPolicy| {
            [1, 20, 80, 900].map(|ms| pace.interval(Duration::from_millis(ms), false).as_millis())
        };
        assert_eq!(every(memory), [100; 4]);
        assert_eq!(every(file), [100, 160, 640, 1000]);
    }

    #[test]
    fn an_epoch_on_disk_is_extended_while_writers_are_busy() {
        let ms = Duration::from_millis;
        let file = CheckpointPolicy::new(false, None, None);
        assert!(file.should_extend(ms(100), ms(3000), BUSY_OPS));
        assert!(!file.should_extend(ms(100), ms(3000), BUSY_OPS - 1), "the writers have ceased");
        assert!(!file.should_extend(ms(2), ms(100), BUSY_OPS), "commits are cheap");
        assert!(!file.should_extend(ms(900), BUSY_EPOCH_ON_FILES, BUSY_OPS));
        for other in
            [CheckpointPolicy::new(true, None, None), CheckpointPolicy::new(false, Some(100), None)]
        {
            assert!(!other.should_extend(ms(100), ms(3000), BUSY_OPS));
        }
    }

    #[test]
    fn configured_values_override_the_defaults() {
        let pace = CheckpointPolicy::new(true, Some(7), Some(9));
        let second = Duration::from_secs(1);
        assert_eq!(
            (pace.interval(second, true), pace.epoch_size(1 << 40, true).ops),
            (Duration::from_millis(7), 9)
        );
        assert_eq!(
            CheckpointPolicy::new(false, None, None).epoch_size(1 << 40, false).ops,
            OPS_ON_FILES
        );
    }
}
