//! Commits the pools of a node's replicas in the background: seals an epoch under the lock, makes it durable outside of
//! it, purges the log behind it, and frees what FLUSHALL and its like have dropped. In between, it
//! evacuates slabs that are nearly empty, and gives the free end of the file back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_protocol::ids::ShardId;
use cairn_store::{Committer, Demand, Evacuation, Leaked, Progress, StoreError};
use parking_lot::{Condvar, Mutex};

use crate::ops::clock;
pub use crate::shard::commits::CommitStats;
use crate::shard::commits::Commits;
use crate::shard::replica::{EpochSize, Replica};

/// When to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// At least so often while anything changes.
    every: Every,
    /// Sooner after so many operations: a restart replays two epochs at most.
    ops: Ops,
}

/// How long an epoch lasts where nothing ends it sooner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Every {
    /// So long.
    Fixed(Duration),
    /// So long that writes are cheap, and a restart is quick.
    OnMemory,
    /// So long that commits take a small part of the time.
    ByCost,
}

/// How many operations an epoch may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ops {
    /// So many.
    Fixed(u64),
    /// As many as a restart can replay in some tenths of a second.
    OnFiles,
    /// As many as a restart can replay at once, or, where it replays none, any: then it counts what they
    /// leave dead.
    ByReplay,
}

/// Sooner after so many bytes of operations.
const EPOCH_BYTES: u64 = 64 << 20;
/// Operations of an epoch on files, where a commit costs syncs.
const OPS_ON_FILES: u64 = 200_000;
/// The time that it may take to apply them. A restart replays one epoch, and two if a commit was under way.
const WORK_ON_FILES_NANOS: u64 = 250_000_000;
/// How long an epoch on files lasts: so many times what the commit before took, within these. (At
/// 100 ms whatever a commit takes, SETs at pipeline 16 lost a quarter; by this rule nothing.)
const COMMITS_PER_EPOCH: u32 = 8;
const EPOCH_ON_FILES: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(1000));
/// While writers are busy it goes on, up to so many times that commit and so long. Each epoch has most pages of a pool
/// written again, and the log's writes wait behind them.
const COMMITS_PER_BUSY_EPOCH: u32 = 32;
const BUSY_EPOCH_ON_FILES: Duration = Duration::from_secs(5);
/// Writers are busy if they apply so many operations between two looks.
const BUSY_OPS: u64 = 100;
const BUSY_LOOK: Duration = Duration::from_millis(100);
const EPOCH_ON_MEMORY: Duration = Duration::from_millis(100);
/// The same where a restart goes on where the process ended.
const RESUMABLE_EPOCH: Duration = Duration::from_millis(500);
/// Bytes of operations after which one ends sooner: the log, which lies in memory too, keeps those of two.
const RESUMABLE_BYTES: u64 = 16 << 20;
/// The part of the pool that it may leave dead. That stays there for two epochs, so an eighth of the pool in
/// all.
const DEAD_PART: u64 = 16;
/// How many bytes that are at the least, and at most.
const DEAD_BYTES: (u64, u64) = (4 << 20, 48 << 20);
/// An epoch leaves no more dead than such a part of the room that data and snapshots leave...
const FREE_PART: u64 = 6;
/// ... or this.
const DEAD_BYTES_LEAST: u64 = 1 << 20;
/// What replaying two epochs may take, so that a restart stays under 50 ms.
const REPLAY_US: u64 = 35_000;
/// An operation on pages that were touched, with the new ones that it takes.
const OPERATION_US: f64 = 3.0;
/// The first touch of a page maps sixteen around it, on two cores at once.
const FIRST_TOUCH_US: f64 = 3.0;
const FIRST_TOUCH_BYTES: u64 = 64 << 10;
/// First touches of an operation in a pool too large for two of them to meet.
const TOUCHES: f64 = 2.5;

impl Pace {
    /// What suits the medium, where the operator has not said otherwise.
    pub fn new(is_memory: bool, every_ms: Option<u64>, ops: Option<u64>) -> Pace {
        let (usual, usual_ops) = match is_memory {
            true => (Every::OnMemory, Ops::ByReplay),
            false => (Every::ByCost, Ops::OnFiles),
        };
        let every = every_ms.map_or(usual, |ms| Every::Fixed(Duration::from_millis(ms)));
        Pace { every, ops: ops.map_or(usual_ops, Ops::Fixed) }
    }

    /// How long an epoch may last when the commit before took `commit`.
    fn every(self, commit: Duration, is_resumable: bool) -> Duration {
        match self.every {
            Every::OnMemory if is_resumable => RESUMABLE_EPOCH,
            Every::OnMemory => EPOCH_ON_MEMORY,
            Every::Fixed(every) => every,
            Every::ByCost => (commit * COMMITS_PER_EPOCH).clamp(EPOCH_ON_FILES.0, EPOCH_ON_FILES.1),
        }
    }

    /// Whether an epoch goes on beyond its time: it has lasted so long, and writers have just applied `ops`.
    fn goes_on(self, commit: Duration, lasted: Duration, ops: u64) -> bool {
        let longest = (commit * COMMITS_PER_BUSY_EPOCH).min(BUSY_EPOCH_ON_FILES);
        self.every == Every::ByCost && ops >= BUSY_OPS && lasted < longest
    }

    /// How much an epoch may hold while the pool has `pool_bytes`. The larger the pool, the more pages a
    /// replay touches for the first time; longer epochs make writes cheaper.
    fn epoch_size(self, pool_bytes: u64, is_resumable: bool) -> EpochSize {
        let budget = REPLAY_US as f64;
        let (ops, work_nanos) = match self.ops {
            Ops::Fixed(ops) => (ops, u64::MAX),
            Ops::OnFiles => (OPS_ON_FILES, WORK_ON_FILES_NANOS),
            Ops::ByReplay if is_resumable => {
                let (least, most) = DEAD_BYTES;
                let dead_bytes = (pool_bytes / DEAD_PART).clamp(least, most);
                let (ops, work_nanos) = (u64::MAX, u64::MAX);
                return EpochSize { ops, bytes: RESUMABLE_BYTES, dead_bytes, work_nanos };
            }
            Ops::ByReplay => {
                let all_touched = (pool_bytes / FIRST_TOUCH_BYTES) as f64 * FIRST_TOUCH_US;
                let small_pool = (budget - all_touched) / (2.0 * OPERATION_US);
                let large_pool = budget / (2.0 * (OPERATION_US + TOUCHES * FIRST_TOUCH_US));
                (small_pool.max(large_pool) as u64, REPLAY_US * 1000 / 2)
            }
        };
        EpochSize { ops, bytes: EPOCH_BYTES, dead_bytes: u64::MAX, work_nanos }
    }
}

/// What the thread is asked to do.
#[derive(Default)]
struct Asked {
    /// Pools that are to be committed too.
    joining: Vec<Worker>,
    /// Replicas that end: each is told once its pool is left.
    leaving: Vec<(ShardId, Sender<()>)>,
    /// A replica wants its epoch ended.
    commit: bool,
    stop: bool,
}

#[derive(Default)]
struct Bell {
    asked: Mutex<Asked>,
    ring: Condvar,
}

impl Bell {
    fn ask(&self, ask: impl FnOnce(&mut Asked)) {
        ask(&mut self.asked.lock());
        self.ring.notify_one();
    }
}

/// The thread that commits the pools of all replicas of the node.
pub struct CommitterThread {
    bell: Arc<Bell>,
    /// Of the first replica.
    stats: Arc<CommitStats>,
    handle: JoinHandle<Result<(), StoreError>>,
}

/// The longest wait: should a word be lost, it is this late.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Between two slices of evacuation that nobody waits for: it takes a fifth of a core at most.
const EVACUATION_PAUSE: Duration = Duration::from_micros(400);
/// While free slabs run out, writers and evacuation take turns. Evacuation's turn is so long when none are left.
const EVACUATION_TURN: Duration = Duration::from_millis(20);
const WRITERS_TURN: Duration = Duration::from_millis(4);
/// Passes after which writers that wait for room are asked again: keys may have to go first.
const EVACUATION_PASSES: u64 = 2;
/// Slices between two commits at the least, however hard writers press for the next.
const EVACUATION_SLICES: u32 = 4;
/// A pool churns while more than this part of its file is dead, and for so long afterwards.
const CHURN_PART: u64 = 8;
const CHURN_OVER: Duration = Duration::from_secs(1);
/// Commits in a row after which evacuation still has no room, and is given up.
const EVACUATION_WAITS: u32 = 4;

/// Commits in a row, while writers wait for room, that each free what was dropped for as long as they
/// took: what one of them frees is of use two later.
const RECLAIM_ROUNDS: u32 = 4;
/// That long at the least, where commits cost next to nothing.
const RECLAIM_LEAST: Duration = Duration::from_millis(5);

/// Each write makes some places free again of what has died before. Where fewer blocks than this have come and
/// gone in an epoch, the commit does it.
const QUIET_EVENTS: usize = 1000;

/// How often the medium is asked for the room that should be set aside on it.
const ASK_MEDIUM: Duration = Duration::from_millis(500);

/// Extents swept of an interrupted commit's records between two commits.
const SWEEP_EXTENTS: u64 = 16;

impl CommitterThread {
    /// Starts committing `replica`'s pool.
    ///
    /// # Errors
    /// When the system refuses a thread.
    pub fn start(
        replica: Arc<Replica>,
        committer: Committer,
        pace: Pace,
    ) -> std::io::Result<CommitterThread> {
        let bell = Arc::<Bell>::default();
        let first = Worker::new(replica, committer, pace, &bell);
        let stats = Arc::clone(&first.commits.stats);
        let asked = Arc::clone(&bell);
        let thread = crate::ops::threads::named("cairn-epochs");
        let handle = thread.spawn(move || run_all(vec![first], &asked))?;
        Ok(CommitterThread { bell, stats, handle })
    }

    /// Commits another replica's pool too; returns what that costs.
    pub fn add(&self, replica: Arc<Replica>, committer: Committer, pace: Pace) -> Arc<CommitStats> {
        let worker = Worker::new(replica, committer, pace, &self.bell);
        let stats = Arc::clone(&worker.commits.stats);
        self.bell.ask(|asked| asked.joining.push(worker));
        stats
    }

    /// Leaves the pool of a replica that has ended, uncommitted; returns once it has.
    pub fn remove(&self, shard: ShardId) {
        let (tell, told) = channel();
        self.bell.ask(|asked| asked.leaving.push((shard, tell)));
        // The thread has ended, or tells.
        let _ = told.recv();
    }

    /// What commits of the first replica's pool have cost.
    pub fn stats(&self) -> Arc<CommitStats> {
        Arc::clone(&self.stats)
    }

    /// Commits what there is, marks the pools as stopped in order, and ends the thread. Nothing may
    /// be submitted to the replicas any more.
    ///
    /// # Errors
    /// When a last commit failed: the log still holds what it would have made durable.
    pub fn stop(self) -> Result<(), StoreError> {
        self.bell.ask(|asked| asked.stop = true);
        match self.handle.join() {
            Ok(outcome) => outcome,
            Err(_) => Err(StoreError::Stopped("the committing thread panicked".into())),
        }
    }
}

/// Keeps the first error of all; false for one, whose replica has stopped and is left.
fn keep(first: &mut Result<(), StoreError>, outcome: Result<(), StoreError>) -> bool {
    let goes_on = outcome.is_ok();
    if first.is_ok() {
        *first = outcome;
    }
    goes_on
}

/// Commits all pools, each when it is due, until the thread is to end.
fn run_all(mut workers: Vec<Worker>, bell: &Bell) -> Result<(), StoreError> {
    let mut failed = Ok(());
    workers.retain_mut(|worker| keep(&mut failed, worker.begin()));
    loop {
        let (joining, leaving, is_last) = {
            let mut asked = bell.asked.lock();
            asked.commit = false;
            let joining = std::mem::take(&mut asked.joining);
            (joining, std::mem::take(&mut asked.leaving), asked.stop)
        };
        for mut worker in joining {
            if keep(&mut failed, worker.begin()) {
                workers.push(worker);
            }
        }
        for (shard, tell) in leaving {
            workers.retain(|worker| worker.replica.shard() != shard);
            // Who asked may have gone.
            let _ = tell.send(());
        }
        // What is in memory of a replica that has stopped may be half an operation: the log has what
        // counts.
        workers.retain(|worker| worker.replica.stop_reason().is_none());
        if is_last {
            for worker in &mut workers {
                keep(&mut failed, worker.end());
            }
            return failed;
        }
        let mut pause = LONGEST_PAUSE;
        workers.retain_mut(|worker| match worker.turn() {
            Ok(rest) => {
                pause = pause.min(rest);
                true
            }
            Err(error) => keep(&mut failed, Err(error)),
        });
        if pause.is_zero() {
            std::thread::yield_now();
            continue;
        }
        let mut asked = bell.asked.lock();
        let is_awaited = asked.commit || asked.stop;
        if !is_awaited && asked.joining.is_empty() && asked.leaving.is_empty() {
            bell.ring.wait_for(&mut asked, pause);
        }
    }
}

/// Commits one replica's pool.
struct Worker {
    replica: Arc<Replica>,
    commits: Commits,
    pace: Pace,
    /// Its epoch is to end before its time.
    is_asked: Arc<AtomicBool>,
    /// When it ends otherwise.
    until: Instant,
    /// When it began, and the operations that had been applied at the last look at it.
    since: (Instant, u64),
    /// Slices of evacuation since the last commit.
    slices: u32,
    pass: Evacuation,
    /// No pass begins before then, unless writers wait for room.
    churns_until: Instant,
    /// Writers have their turn until then.
    presses_at: Instant,
    /// Commits that a pass under pressure waits for, until its slabs are free.
    commits_owed: u32,
    told: Told,
    asked_medium: Instant,
}

/// What the log was told already: damage that is met again and again is told once.
#[derive(Default)]
struct Told {
    leak: bool,
    evacuation: bool,
    reclaiming: bool,
    room: bool,
    sweep: bool,
}

impl Told {
    fn leaked(&mut self, leaked: Leaked) {
        let Some(at) = leaked.first_at.filter(|_| !self.leak) else { return };
        self.leak = true;
        tracing::error!(
            "byte {at} of the pool is damaged, and what was deleted there cannot be freed: no data is \
             lost by that, but its room is; `cairn check --deep` on the stopped node tells how much, \
             and a pool restored from a backup or a peer has it again"
        );
    }
}

/// Tells, the first time, of what keeps the background from some of its work. That is no reason to
/// stop: what is there is served on, and commits go on.
fn tell_once(told: &mut bool, what: &str, error: &StoreError) {
    if !std::mem::replace(told, true) {
        tracing::error!("{what}: {error}");
    }
}

/// How much the replica's next epoch may hold.
fn epoch_size(replica: &Replica, pace: Pace) -> EpochSize {
    let engine = replica.read();
    let store = engine.store();
    let mut size = pace.epoch_size(store.usage().extents_bytes, store.is_resumable());
    // A commit on files costs so much that it is better waited for.
    if store.is_in_memory() || store.usage().kept_bytes > 0 {
        size.dead_bytes =
            size.dead_bytes.min((store.free_bytes() / FREE_PART).max(DEAD_BYTES_LEAST));
    }
    size
}

impl Worker {
    fn new(replica: Arc<Replica>, committer: Committer, pace: Pace, bell: &Arc<Bell>) -> Worker {
        let is_asked = Arc::<AtomicBool>::default();
        let (bell, asks) = (Arc::clone(bell), Arc::clone(&is_asked));
        let hurry = move || {
            asks.store(true, Ordering::Release);
            bell.ask(|asked| asked.commit = true);
        };
        let size = epoch_size(&replica, pace);
        replica.set_pace(size, Box::new(hurry));
        let commits = Commits::new(Arc::clone(&replica), committer);
        // Before the first write: there must be room aside for it.
        replica.ask_medium();
        Worker {
            replica,
            commits,
            pace,
            is_asked,
            until: clock::now(),
            since: (clock::now(), 0),
            slices: 0,
            pass: Evacuation::default(),
            churns_until: clock::now(),
            presses_at: clock::now(),
            commits_owed: 0,
            told: Told::default(),
            asked_medium: clock::now(),
        }
    }

    fn begin(&mut self) -> Result<(), StoreError> {
        let begun = self.commits.begin();
        self.until = clock::now() + self.every();
        self.or_stop(begun)
    }

    /// The last commit. Whatever came after it would be of an epoch that is used again.
    fn end(&mut self) -> Result<(), StoreError> {
        let committed = self.commits.commit();
        self.or_stop(committed)?;
        match self.replica.stop_reason() {
            Some(_) => Ok(()),
            None => self.close(),
        }
    }

    /// How long an epoch lasts that nothing ends sooner.
    fn every(&self) -> Duration {
        let is_resumable = self.replica.read().store().is_resumable();
        self.pace.every(self.last_commit(), is_resumable)
    }

    fn last_commit(&self) -> Duration {
        Duration::from_micros(self.commits.stats.last_us.load(Ordering::Relaxed))
    }

    /// How much of the epoch's time is left. Busy writers get more.
    fn rest(&mut self) -> Duration {
        let (now, applied) = (clock::now(), self.replica.applied_ops());
        if now >= self.until {
            let ops = applied - std::mem::replace(&mut self.since.1, applied);
            if self.pace.goes_on(self.last_commit(), now - self.since.0, ops) {
                self.until = now + BUSY_LOOK;
            }
        }
        self.until.saturating_duration_since(now)
    }

    /// Evacuates some, and commits if the time or the word has come; returns for how long there is nothing
    /// to do.
    fn turn(&mut self) -> Result<Duration, StoreError> {
        // Before the first look at the clock: where writers are never idle the word to commit has
        // come already, and there would never be time for it.
        let has_more = self.evacuate_some();
        let has_pressed = has_more && self.press();
        self.slices += 1;
        if has_more && !has_pressed && self.slices < EVACUATION_SLICES {
            return Ok(Duration::ZERO);
        }
        let rest = self.rest();
        if self.is_asked.swap(false, Ordering::AcqRel) || rest.is_zero() || self.commits_owed > 0 {
            (self.slices, self.commits_owed) = (0, self.commits_owed.saturating_sub(1));
            let worked = self.work();
            self.or_stop(worked)?;
            self.since = (clock::now(), self.replica.applied_ops());
            self.until = clock::now() + self.every();
        } else if has_pressed {
            self.replica.resume();
        } else {
            return Ok(if has_more { EVACUATION_PAUSE.min(rest) } else { rest });
        }
        self.presses_at = clock::now() + WRITERS_TURN;
        Ok(if self.pass.is_running() { EVACUATION_PAUSE } else { self.rest() })
    }

    /// Holds writers up for a turn of evacuation, the longer the fewer slabs are free; false if none is due. A pass
    /// frees slabs only at its end, so writers that had used them all would wait for the rest of it.
    fn press(&mut self) -> bool {
        let (start, percent) = (clock::now(), self.replica.read().store().pressure_percent());
        if percent == 0 || start < self.presses_at {
            return false;
        }
        self.replica.pause();
        let mut has_more = true;
        while has_more && start.elapsed() < EVACUATION_TURN * percent / 100 {
            has_more = self.evacuate_some();
        }
        // The blocks that evacuation leaves dead end no epoch by themselves.
        let dead_bytes = self.replica.read().store().epoch_dead_bytes();
        self.commits_owed = if has_more { 0 } else { 2 };
        if dead_bytes >= epoch_size(&self.replica, self.pace).dead_bytes {
            self.is_asked.store(true, Ordering::Release);
        }
        true
    }

    /// Stops the replica over an error of the pool's medium.
    fn or_stop(&self, worked: Result<(), StoreError>) -> Result<(), StoreError> {
        worked.inspect_err(|error| {
            self.replica.stop(format!(
                "the pool could not be committed: {error}; what was acknowledged is in the log: \
                 restart the node on a working medium"
            ));
        })
    }

    /// Marks the pool as stopped in order, unless it has changed since the last commit: then the
    /// next start goes by the log, as after a crash.
    fn close(&mut self) -> Result<(), StoreError> {
        let (events, _) = self.replica.read().store().epoch_load();
        if events == 0 { self.commits.committer.close() } else { Ok(()) }
    }

    /// A slice of evacuation, if it is worth its while; says whether more can be done at once.
    fn evacuate_some(&mut self) -> bool {
        if !self.pass.is_running() && !self.should_evacuate() {
            return false;
        }
        let progress = self.evacuate(false);
        self.tell_evacuated();
        if progress == Progress::Waits {
            self.recycle();
        }
        progress != Progress::Waits
    }

    /// Whether to begin a pass. While long values replace each other, much of the file dies and is used again within
    /// two commits. A pass would give those pages back, and the next writes would pay for fresh ones.
    fn should_evacuate(&mut self) -> bool {
        let (engine, now) = (self.replica.read(), clock::now());
        let usage = engine.store().usage();
        let is_roomy = usage.extents_bytes < usage.capacity_bytes / 2;
        if is_roomy && usage.dead_bytes > usage.extents_bytes / CHURN_PART {
            self.churns_until = now + CHURN_OVER;
        }
        (!is_roomy || now >= self.churns_until) && engine.store().should_evacuate(false)
    }

    fn evacuate(&mut self, last_resort: bool) -> Progress {
        self.replica.evacuate(&mut self.pass, last_resort).unwrap_or_else(|error| {
            tell_once(&mut self.told.evacuation, "evacuation was given up", &error);
            self.replica.abandon_evacuation(&mut self.pass);
            Progress::Done
        })
    }

    /// Evacuates until there is `wanted` room, or slabs again, or none can be had, while writers wait. Those
    /// that still find room wait for one turn.
    fn evacuate_now(&mut self, wanted: Option<&Demand>) -> Result<(), StoreError> {
        let (mut waits, start, passes) = (0, clock::now(), self.pass.done().passes);
        while !self.has_room(wanted)
            && (wanted.is_some() || start.elapsed() < EVACUATION_TURN)
            && waits < EVACUATION_WAITS
            && self.replica.stop_reason().is_none()
        {
            let can_help = self.pass.is_running()
                || self.pass.done().passes < passes + EVACUATION_PASSES
                    && self.replica.read().store().should_evacuate(true);
            if !can_help {
                return Ok(());
            }
            match self.evacuate(true) {
                Progress::Waits => {
                    waits += 1;
                    self.commits.commit()?;
                    self.recycle();
                }
                _ => waits = 0,
            }
        }
        if waits == EVACUATION_WAITS {
            self.replica.stop_evacuation(&mut self.pass);
        }
        self.tell_evacuated();
        Ok(())
    }

    fn has_room(&mut self, wanted: Option<&Demand>) -> bool {
        let Some(wanted) = wanted else { return !self.replica.read().store().is_cramped() };
        self.replica.look_for_room(wanted).unwrap_or_else(|error| {
            tell_once(&mut self.told.room, "not all room of the pool can be found", &error);
            // Whoever waits for it is not to wait for ever.
            true
        })
    }

    fn tell_evacuated(&self) {
        *self.commits.stats.evacuated.lock() = self.pass.done();
        self.commits.stats.evacuating.store(self.pass.is_running(), Ordering::Relaxed);
    }

    fn recycle(&self) {
        // Writers may wait for this, and a thread that yields loses its turn to any other process.
        while self.replica.recycle() {}
    }

    fn work(&mut self) -> Result<(), StoreError> {
        let (events, _) = self.replica.read().store().epoch_load();
        self.commits.commit()?;
        if events < QUIET_EVENTS {
            self.recycle();
        }
        self.relieve()?;
        let log = self.replica.log();
        if self.replica.is_medium_full() || log.refusal().is_some() {
            // What the log lets go of may be what writers wait for, and is free once that is written down. An error
            // of the log is told to whoever appends next.
            let _ = log.flush();
            self.replica.ask_medium();
        }
        self.replica.set_epoch_size(epoch_size(&self.replica, self.pace));
        self.replica.resume();
        while self.reclaim_some() {
            std::thread::yield_now();
            if self.is_asked.load(Ordering::Acquire) {
                break;
            }
        }
        self.told.leaked(self.replica.read().store().leaked());
        self.give_back();
        if self.asked_medium.elapsed() >= ASK_MEDIUM {
            self.asked_medium = clock::now();
            self.replica.ask_medium();
        }
        if let Err(error) = self.commits.committer.sweep(SWEEP_EXTENTS) {
            tell_once(&mut self.told.sweep, "old slab records stay where they are", &error);
        }
        Ok(())
    }

    /// Gives the free end of the file back, a piece at a time.
    fn give_back(&self) {
        loop {
            match self.replica.shrink() {
                Ok(true) if !self.is_asked.load(Ordering::Acquire) => std::thread::yield_now(),
                Ok(_) => return,
                // Nothing is lost but space; the store does not try that again soon.
                Err(error) => return tracing::warn!("{error}: its free end is kept for now"),
            }
        }
    }

    /// Gets back what has died, when space is short (the fall-back root holds it for one commit
    /// more), and then what lies between the blocks.
    fn relieve(&mut self) -> Result<(), StoreError> {
        let wanted = self.replica.room_wanted();
        if wanted.is_some() || self.replica.read().store().is_tight() {
            self.commits.commit()?;
            self.recycle();
            if self.replica.read().store().is_held_back() && self.replica.let_go_of_backup() {
                self.commits.commit()?;
                self.recycle();
            }
            self.reclaim_now(wanted.as_ref())?;
            self.evacuate_now(wanted.as_ref())?;
        }
        Ok(())
    }

    /// Frees what was dropped while writers wait for space, until there is `wanted` room or they have
    /// waited long enough: once they go on they ask for the next commit at once, and leave hardly any
    /// time for it.
    fn reclaim_now(&mut self, wanted: Option<&Demand>) -> Result<(), StoreError> {
        for _ in 0..RECLAIM_ROUNDS {
            if !self.can_reclaim() || self.replica.stop_reason().is_some() {
                return Ok(());
            }
            let start = clock::now();
            self.commits.commit()?;
            self.recycle();
            let until = clock::now() + start.elapsed().max(RECLAIM_LEAST);
            while clock::now() < until && self.reclaim_some() {}
            if self.has_room(wanted) {
                return Ok(());
            }
        }
        Ok(())
    }

    fn can_reclaim(&self) -> bool {
        !self.told.reclaiming && self.replica.read().store().has_dropped()
    }

    /// Frees some of what was dropped; says whether there is more to do at once.
    fn reclaim_some(&mut self) -> bool {
        if !self.can_reclaim() {
            return false;
        }
        self.replica.reclaim().unwrap_or_else(|error| {
            if let StoreError::Corrupt(_) = error {
                tell_once(&mut self.told.reclaiming, "what is deleted is not freed", &error);
            }
            // No room for what freeing writes, which the next commits may give.
            false
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_larger_the_pool_the_shorter_the_epochs() {
        let pace = Pace::new(true, None, None);
        let ops = [0, 160 << 20, 400 << 20, 2 << 30, 1 << 40]
            .map(|bytes| pace.epoch_size(bytes, false).ops);
        assert!(ops.is_sorted_by(|a, b| a >= b), "{ops:?}");
        assert!(ops[0] < 9000 && ops[4] > 1000, "{ops:?}");
        assert_eq!(ops[3], ops[4], "beyond some size every touch is a first one");
    }

    #[test]
    fn where_nothing_is_replayed_epochs_leave_a_part_of_the_pool_dead() {
        let pace = Pace::new(true, None, None);
        let sizes = [0, 160 << 20, 640 << 20, 1 << 40].map(|bytes| pace.epoch_size(bytes, true));
        assert!(sizes.iter().all(|size| size.ops == u64::MAX), "{sizes:?}");
        let dead = sizes.map(|size| size.dead_bytes);
        assert_eq!(dead, [DEAD_BYTES.0, 10 << 20, 40 << 20, DEAD_BYTES.1]);
    }

    #[test]
    fn epochs_on_files_last_as_long_as_commits_are_dear() {
        let [memory, file] = [true, false].map(|is_memory| Pace::new(is_memory, None, None));
        let every = |pace: Pace| {
            [1, 20, 80, 900].map(|ms| pace.every(Duration::from_millis(ms), false).as_millis())
        };
        assert_eq!(every(memory), [100; 4]);
        assert_eq!(every(file), [100, 160, 640, 1000]);
    }

    #[test]
    fn an_epoch_on_files_goes_on_while_writers_are_busy() {
        let ms = Duration::from_millis;
        let file = Pace::new(false, None, None);
        assert!(file.goes_on(ms(100), ms(3000), BUSY_OPS));
        assert!(!file.goes_on(ms(100), ms(3000), BUSY_OPS - 1), "the writers have ceased");
        assert!(!file.goes_on(ms(2), ms(100), BUSY_OPS), "commits are cheap");
        assert!(!file.goes_on(ms(900), BUSY_EPOCH_ON_FILES, BUSY_OPS));
        for other in [Pace::new(true, None, None), Pace::new(false, Some(100), None)] {
            assert!(!other.goes_on(ms(100), ms(3000), BUSY_OPS));
        }
    }

    #[test]
    fn the_operators_word_counts() {
        let pace = Pace::new(true, Some(7), Some(9));
        let second = Duration::from_secs(1);
        assert_eq!(
            (pace.every(second, true), pace.epoch_size(1 << 40, true).ops),
            (Duration::from_millis(7), 9)
        );
        assert_eq!(Pace::new(false, None, None).epoch_size(1 << 40, false).ops, OPS_ON_FILES);
    }
}
