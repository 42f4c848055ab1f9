//! A simulated machine: a disk for the log, memory for the pools, a clock, and power that may fail
//! at any time, including mid-write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_replica::pool_file::{Applied, PoolLocation};
use cairn_store::log::crash_disk::{self, CrashDisk, DiskSnapshot, SyncKind, Unit};
use cairn_store::log::{Log, LogKind, LogOptions, Recovered};
use cairn_store::media::{CrashMedia, Granularity};
use cairn_store::persist::Mem;
use cairn_store::{Checkpointer, Head, Import, Imported, Opened, PoolOptions, Store};
use cairn_tests::rng::Rng;
use parking_lot::Mutex;

use super::injected_bugs::{Bug, VoteLoser, forget_epochs};
use super::invariants::{Violation, pool_integrity};

/// Capacity of each pool.
pub const CAPACITY_BYTES: u64 = 16 << 20;

/// How a node crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// Any unsynced data may be lost.
    PowerLoss,
    /// The process is killed; its writes survive.
    Kill,
}

/// The machine's storage.
struct Hardware {
    disk: CrashDisk,
    pools: BTreeMap<ShardId, Pool<Arc<CrashMedia>>>,
}

/// The files of one replica, as devices or as crash images.
struct Pool<M> {
    own: M,
    /// An incoming snapshot.
    incoming: Option<M>,
    /// The last applied entry of the most recently installed snapshot.
    note: Option<Applied>,
    is_filling: bool,
}

/// Maps every pool file through `file`.
fn convert<A, B>(
    pools: &BTreeMap<ShardId, Pool<A>>,
    mut file: impl FnMut(&A) -> B,
) -> BTreeMap<ShardId, Pool<B>> {
    let converted = pools.iter().map(|(shard, pool)| {
        let (own, incoming) = (file(&pool.own), pool.incoming.as_ref().map(&mut file));
        (*shard, Pool { own, incoming, note: pool.note, is_filling: pool.is_filling })
    });
    converted.collect()
}

/// The contents of storage at a power failure.
struct CrashImage {
    disk: DiskSnapshot,
    pools: BTreeMap<ShardId, Pool<Vec<u8>>>,
}

/// A machine, which persists across restarts of its node.
pub struct Machine {
    /// The node's id.
    pub id: NodeId,
    /// The node's peer address.
    pub address: String,
    kind: LogKind,
    segment_bytes: u64,
    bug: Option<Bug>,
    hardware: Mutex<Hardware>,
    left: Mutex<Option<CrashImage>>,
    /// The shards whose pools have ever been removed from this machine.
    given_up: Mutex<BTreeSet<ShardId>>,
    powered: AtomicBool,
    /// Number of node starts.
    starts: AtomicU64,
    /// Number of snapshots installed.
    installs: AtomicU64,
    /// Number of persist points (storage operations at which a crash can be injected) left until
    /// the power fails. Negative if no failure is scheduled.
    fuse: AtomicI64,
    /// Like `fuse`, but counts only the pool's persist points.
    pool_fuse: AtomicI64,
    /// World time at which the current pause ends.
    stands_until: AtomicU64,
    clock: Arc<AtomicU64>,
    /// CPU tick counter, in nanoseconds. It keeps running while the clock is frozen.
    ticks: Arc<AtomicU64>,
    held: Mutex<FrozenTime>,
    /// Clock drift, in parts per million.
    fast_ppm: i64,
    ahead_nanos: AtomicU64,
    /// Tasks waiting for the machine to fail or resume.
    watchers: Mutex<Vec<Waker>>,
    rng: Mutex<Rng>,
    itself: Weak<Machine>,
}

/// The time for which a hypervisor has frozen the machine's clock.
#[derive(Debug, Default)]
struct FrozenTime {
    /// Total duration of all freezes but the last.
    before: u64,
    /// The last freeze, in ticks.
    last: Range<u64>,
}

impl FrozenTime {
    /// Returns the total frozen time before `ticks`.
    fn until(&self, ticks: u64) -> u64 {
        self.before + ticks.clamp(self.last.start, self.last.end) - self.last.start
    }
}

impl Machine {
    /// Creates a powered-off machine with blank storage for a log of `kind`.
    pub fn new(
        id: NodeId,
        address: String,
        (kind, segment_bytes): (LogKind, u64),
        bug: Option<Bug>,
        mut rng: Rng,
    ) -> Arc<Machine> {
        let ignored = (bug == Some(Bug::SyncIgnored)).then_some(SyncKind::Batch);
        let hardware =
            Hardware { disk: CrashDisk::new(ignored, Unit::of(kind)), pools: BTreeMap::new() };
        let fast_ppm = rng.below(100_001) as i64 - 50_000;
        let ahead_nanos = AtomicU64::new(rng.below(100_000_000_000));
        let machine = Arc::new_cyclic(|itself| Machine {
            id,
            address,
            kind,
            segment_bytes,
            bug,
            hardware: Mutex::new(hardware),
            left: Mutex::default(),
            given_up: Mutex::default(),
            powered: AtomicBool::new(false),
            starts: AtomicU64::new(0),
            installs: AtomicU64::new(0),
            fuse: AtomicI64::new(-1),
            pool_fuse: AtomicI64::new(-1),
            stands_until: AtomicU64::new(0),
            clock: Arc::default(),
            ticks: Arc::default(),
            held: Mutex::default(),
            fast_ppm,
            ahead_nanos,
            watchers: Mutex::default(),
            rng: Mutex::new(rng),
            itself: Weak::clone(itself),
        });
        machine.install_hooks(&machine.hardware.lock());
        machine
    }

    /// Draws a number from the machine's own generator.
    pub fn draw(&self, below: u64) -> u64 {
        self.rng.lock().below(below)
    }

    /// Returns the machine's clock.
    pub fn clock(&self) -> &Arc<AtomicU64> {
        &self.clock
    }

    /// The CPU tick counter.
    pub fn ticks(&self) -> &Arc<AtomicU64> {
        &self.ticks
    }

    /// Freezes the clock between two world times.
    pub fn freeze_clock(&self, from: u64, until: u64) {
        let mut held = self.held.lock();
        let last = self.local(from)..self.local(until);
        *held = FrozenTime { before: held.until(last.start), last };
    }

    /// Converts world time to ticks, which equal the clock unless it was frozen.
    fn local(&self, world: u64) -> u64 {
        let drift = i128::from(world) * i128::from(self.fast_ppm) / 1_000_000;
        let ahead = i128::from(self.ahead_nanos.load(Ordering::Relaxed));
        (i128::from(world) + drift + ahead) as u64
    }

    /// Sets the clock and ticks from world time.
    pub fn set_clock(&self, world: u64) {
        let ticks = self.local(world);
        self.ticks.store(ticks, Ordering::Relaxed);
        self.clock.store(ticks - self.held.lock().until(ticks), Ordering::Relaxed);
    }

    /// Makes the clock jump forward.
    pub fn jump_clock(&self, nanos: u64) {
        self.ahead_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the earliest world time at which the tick counter reaches `local`.
    pub fn world_time(&self, local: u64) -> u64 {
        let ahead = i128::from(local) - i128::from(self.ahead_nanos.load(Ordering::Relaxed));
        let mut world = (ahead.max(0) * 1_000_000 / i128::from(1_000_000 + self.fast_ppm)) as u64;
        while self.local(world) < local {
            world += 1;
        }
        world
    }

    /// Returns whether the machine has power.
    pub fn is_up(&self) -> bool {
        self.powered.load(Ordering::Relaxed)
    }

    /// Returns the number of node starts. Tasks of an earlier start are dead.
    pub fn starts(&self) -> u64 {
        self.starts.load(Ordering::Relaxed)
    }

    /// Whether the node is up and has not restarted since start number `start`.
    pub fn is_running(&self, start: u64) -> bool {
        self.is_up() && self.starts() == start
    }

    /// Returns the number of snapshots installed.
    pub fn installs(&self) -> u64 {
        self.installs.load(Ordering::Relaxed)
    }

    /// Pauses the machine until the given world time.
    pub fn pause_until(&self, world: u64) {
        self.stands_until.store(world, Ordering::Relaxed);
    }

    /// Returns the world time at which the pause ends.
    pub fn paused_until(&self) -> u64 {
        self.stands_until.load(Ordering::Relaxed)
    }

    /// Wakes `waker` when the machine fails or resumes.
    pub fn watch_for(&self, waker: &Waker) {
        let mut watchers = self.watchers.lock();
        if !watchers.iter().any(|watcher| watcher.will_wake(waker)) {
            watchers.push(waker.clone());
        }
    }

    /// Wakes all registered wakers.
    pub fn wake_watchers(&self) {
        let watchers = std::mem::take(&mut *self.watchers.lock());
        watchers.into_iter().for_each(Waker::wake);
    }

    /// Schedules a power failure at the `n`th persist point from now.
    pub fn set_fuse(&self, n: i64) {
        self.fuse.store(n, Ordering::Relaxed);
    }

    /// Schedules a power failure at the pool's `n`th persist point from now.
    pub fn set_pool_fuse(&self, n: i64) {
        self.pool_fuse.store(n, Ordering::Relaxed);
    }

    /// Crashes the node immediately.
    pub fn crash(&self, end: CrashKind) {
        if !self.powered.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut hardware = self.hardware.lock();
        match end {
            CrashKind::PowerLoss => *self.left.lock() = Some(CrashImage::of(&hardware)),
            // Copy the disk, so that leftover tasks of the dead node cannot write to it.
            CrashKind::Kill => hardware.disk = hardware.disk.snapshot_now().after_kill(),
        }
        self.install_hooks(&hardware);
    }

    /// Whether the log kind is durable across power loss. Only then may that fault be injected.
    pub fn survives_power_loss(&self) -> bool {
        self.kind == LogKind::File
    }

    /// Installs the persist point hooks on all storage.
    fn install_hooks(&self, hardware: &Hardware) {
        let point = |point: fn(&Machine)| {
            let itself = Weak::clone(&self.itself);
            move || itself.upgrade().iter().for_each(|machine| point(machine))
        };
        hardware.disk.on_point(point(Machine::point));
        for media in
            hardware.pools.values().flat_map(|pool| pool.incoming.iter().chain([&pool.own]))
        {
            media.on_point(point(Machine::pool_point));
        }
    }

    fn pool_point(&self) {
        self.burn(&self.pool_fuse);
        self.point();
    }

    fn point(&self) {
        self.burn(&self.fuse);
    }

    fn burn(&self, fuse: &AtomicI64) {
        if fuse.load(Ordering::Relaxed) < 0 || !self.is_up() {
            return;
        }
        if fuse.fetch_sub(1, Ordering::Relaxed) == 0 {
            self.powered.store(false, Ordering::Relaxed);
            let hardware = self.hardware.lock();
            *self.left.lock() = Some(CrashImage::of(&hardware));
        }
    }

    /// Powers the machine on, restoring storage from the crash image if there is one.
    pub fn power_up(&self) -> u64 {
        self.set_fuse(-1);
        self.set_pool_fuse(-1);
        if let Some(left) = self.left.lock().take() {
            let mut hardware = self.hardware.lock();
            *hardware = left.restore(&mut self.rng.lock(), self.bug);
            self.install_hooks(&hardware);
        }
        self.powered.store(true, Ordering::Relaxed);
        self.starts.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the machine's pools.
    pub fn pools(&self) -> BTreeMap<ShardId, Arc<CrashMedia>> {
        self.hardware
            .lock()
            .pools
            .iter()
            .map(|(shard, pool)| (*shard, Arc::clone(&pool.own)))
            .collect()
    }

    /// Deletes the files of a replica.
    pub fn remove_pool(&self, shard: ShardId) {
        self.hardware.lock().pools.remove(&shard);
        self.given_up.lock().insert(shard);
    }

    /// Returns whether the machine once had a replica of `shard` but no longer does.
    pub fn has_removed(&self, shard: ShardId) -> bool {
        self.given_up.lock().contains(&shard) && !self.hardware.lock().pools.contains_key(&shard)
    }

    /// Checks the pools, which must not be open.
    ///
    /// # Errors
    /// The first corruption found.
    pub fn check_pools(&self) -> Result<(), Violation> {
        self.pools().values().try_for_each(|pool| pool_integrity::check_pool(self.id, mem(pool)))
    }

    /// Checks the pools as a power failure would leave them now.
    ///
    /// # Errors
    /// The first corruption found.
    pub fn check_durable_pools(&self) -> Result<(), Violation> {
        self.pools().values().filter(|_| self.survives_power_loss()).try_for_each(|pool| {
            let left = CrashMedia::from_image(&pool.crash(), CAPACITY_BYTES, Granularity::Page, 1);
            pool_integrity::check_pool(self.id, mem(&Arc::new(left)))
        })
    }

    /// Opens the machine's log.
    ///
    /// # Errors
    /// If the log cannot be opened.
    pub fn open_log(&self) -> Result<(Log, Recovered), String> {
        let disk = self.hardware.lock().disk.clone();
        let medium = match self.bug {
            // Use storage that does not sync by itself, so that `VoteLoser` decides which writes
            // are durable.
            Some(Bug::VoteNotSynced) => VoteLoser::over(disk.medium(LogKind::FileEverySec)),
            _ => disk.medium(self.kind),
        };
        Log::open_without_threads(medium, &self.log_options()).map_err(|error| error.to_string())
    }

    fn log_options(&self) -> LogOptions {
        let mut options = LogOptions::new("simulated", self.kind);
        options.segment_bytes = self.segment_bytes;
        options.uuid = [self.id.0 as u8; 16];
        options
    }

    /// Opens the part of the log that would survive any crash now.
    ///
    /// # Errors
    /// If that part cannot be opened.
    pub fn durable_log(&self) -> Result<Log, String> {
        let stash = match &*self.left.lock() {
            Some(left) => left.disk.clone(),
            None => self.hardware.lock().disk.snapshot_now(),
        };
        let medium = match self.kind {
            LogKind::File => stash.durable().medium(self.kind),
            // An in-memory log is only guaranteed to outlive the process.
            _ => stash.after_kill().medium(self.kind),
        };
        let opened = Log::open_without_threads(medium, &self.log_options());
        opened.map(|(log, _)| log).map_err(|error| error.to_string())
    }

    /// Returns the location of a shard's pool, creating its storage if needed. `is_filling` is
    /// ignored if the pool already exists.
    pub fn pool_location(
        self: &Arc<Self>,
        shard: ShardId,
        is_filling: bool,
    ) -> Arc<dyn PoolLocation> {
        let new = || Pool { own: self.new_media(), incoming: None, note: None, is_filling };
        self.hardware.lock().pools.entry(shard).or_insert_with(new);
        Arc::new(SimPoolLocation(Arc::clone(self), shard))
    }

    fn new_media(&self) -> Arc<CrashMedia> {
        Arc::new(CrashMedia::new(CAPACITY_BYTES, Granularity::Page, self.rng.lock().bits()))
    }
}

impl CrashImage {
    fn of(hardware: &Hardware) -> CrashImage {
        CrashImage {
            disk: hardware.disk.snapshot_now(),
            pools: convert(&hardware.pools, |media| media.crash()),
        }
    }

    fn restore(mut self, rng: &mut Rng, bug: Option<Bug>) -> Hardware {
        if bug == Some(Bug::EpochReused) {
            self.pools.values_mut().for_each(|pool| forget_epochs(&mut pool.own));
        }
        let ignored = (bug == Some(Bug::SyncIgnored)).then_some(SyncKind::Batch);
        let disk = self.disk.image(&mut crash_disk::Rng(rng.bits()), ignored);
        let pools = convert(&self.pools, |bytes| {
            Arc::new(CrashMedia::from_image(bytes, CAPACITY_BYTES, Granularity::Page, rng.bits()))
        });
        Hardware { disk, pools }
    }
}

/// The pool of a shard on a machine.
struct SimPoolLocation(Arc<Machine>, ShardId);

impl SimPoolLocation {
    /// Runs `work` on the files, unless the replica was removed.
    fn with<T>(&self, work: impl FnOnce(&mut Pool<Arc<CrashMedia>>) -> T) -> Option<T> {
        self.0.hardware.lock().pools.get_mut(&self.1).map(work)
    }
}

fn mem(media: &Arc<CrashMedia>) -> Arc<Mem> {
    Arc::new(Mem::new(Box::new(Arc::clone(media))))
}

impl PoolLocation for SimPoolLocation {
    fn describe(&self) -> String {
        format!("the pool of shard {} at node {}", self.1, self.0.id)
    }

    fn open(&self, options: &PoolOptions) -> Result<(Store, Checkpointer, Opened), String> {
        let opened = Store::open(mem(&self.0.pools()[&self.1]), options);
        // Inject failures only after a new pool is initialized.
        self.0.install_hooks(&self.0.hardware.lock());
        opened.map_err(|error| error.to_string())
    }

    fn begin_import(&self, head: Head, options: &PoolOptions) -> Result<Import, String> {
        let there = self.with(|pool| pool.incoming.clone()).flatten();
        if let Some(there) = there {
            let resumed = Import::resume_on(mem(&there), head.clone(), options);
            if let Some(import) = resumed.map_err(|error| error.to_string())? {
                return Ok(import);
            }
        }
        let media = self.0.new_media();
        if self.0.bug == Some(Bug::SnapshotHalf) {
            media.skip_flush_every(2);
        }
        self.with(|pool| pool.incoming = Some(Arc::clone(&media)));
        self.0.install_hooks(&self.0.hardware.lock());
        Import::begin_on(mem(&media), head, options).map_err(|error| error.to_string())
    }

    fn discard_incoming(&self) {
        self.with(|pool| pool.incoming = None);
    }

    fn check_replaceable(&self) -> Result<(), String> {
        Ok(())
    }

    fn install(&self, imported: Imported) -> Result<(), String> {
        self.with(|pool| pool.note = Some(imported.head().applied()));
        self.0.point();
        if !self.0.is_up() {
            return Err("the machine has failed".into());
        }
        let arrived =
            self.with(|pool| pool.incoming.take()).flatten().ok_or("nothing has arrived")?;
        // Stop injecting `Bug::SnapshotHalf`, so that later checkpoints of this pool are fully
        // durable.
        arrived.stop_skipping();
        self.with(|pool| pool.own = arrived);
        self.0.installs.fetch_add(1, Ordering::Relaxed);
        self.0.point();
        Ok(())
    }

    fn is_installed_snapshot(&self, applied: Applied) -> bool {
        self.with(|pool| pool.note).flatten() == Some(applied)
    }

    fn clear_install_marker(&self) {
        self.with(|pool| pool.note = None);
    }

    fn is_in_initial_sync(&self) -> bool {
        self.with(|pool| pool.is_filling) == Some(true)
    }

    fn end_initial_sync(&self) {
        self.with(|pool| pool.is_filling = false);
    }
}
