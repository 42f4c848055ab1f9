//! Scans the pool in the background, to warm it after a restart and to find corruption before
//! readers do.
//!
//! The store verifies data on every access. Until the first pass completes it also verifies the paths
//! to that data, and connections check the keys of a write before it is logged. Later passes look for new corruption at a
//! fraction of the rate. A pool larger than memory is checked but not warmed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_engine::Engine;
use cairn_protocol::ids::ShardId;
use cairn_store::Store;
use cairn_store::check::ScrubResult;
use cairn_store::layout::pool::{RECORDS_PER_EXTENT_BYTES, extent_at, records_at};
use cairn_store::persist::Mem;
use parking_lot::{Condvar, Mutex, RwLockReadGuard};

use crate::replica::Replica;

const SLABS_PER_EXTENT: u64 = 32;
const EXTENT_BYTES: u64 = 2 << 20;
/// Slowdown factor of passes after the first.
const SLOWDOWN: u32 = 20;
/// The most new extents that get huge pages before the next one is scrubbed.
const NEW_EXTENTS_PER_STEP: u64 = 128;
/// Poll interval while idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Scrub progress, for INFO.
#[derive(Debug, Default)]
pub struct ScrubStats {
    /// Number of passes over all pools since startup.
    pub passes: AtomicU64,
    /// Whether all pools are presumed intact, so that writes are logged without a check.
    pub trusted: AtomicBool,
    /// A command has met corruption since startup.
    has_failed_command: AtomicBool,
    pools: Mutex<BTreeMap<ShardId, PoolScrub>>,
}

/// Scrub progress of one pool, or the sum over several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolScrub {
    /// Extents checked in this round.
    pub extents_done: u64,
    /// The pool's extent count when its last pass began.
    pub extents: u64,
    /// Corrupt blocks found in the current or previous pass, whichever is more.
    pub damaged: u64,
    /// File offset of the first corrupt block.
    pub first_corrupt_at: u64,
}

impl ScrubStats {
    /// Records that a command has met corruption, which the scrubber may not reach for a long time.
    pub fn record_failed_command(&self) {
        self.has_failed_command.store(true, Ordering::Relaxed);
        self.trusted.store(false, Ordering::Relaxed);
    }

    /// Returns the progress of a shard's pool.
    pub fn of(&self, shard: ShardId) -> PoolScrub {
        self.pools.lock().get(&shard).copied().unwrap_or_default()
    }

    /// Returns the sum over all pools.
    pub fn total(&self) -> PoolScrub {
        let mut sum = PoolScrub::default();
        for pool in self.pools.lock().values() {
            if sum.damaged == 0 {
                sum.first_corrupt_at = pool.first_corrupt_at;
            }
            sum.extents_done += pool.extents_done;
            sum.extents += pool.extents;
            sum.damaged += pool.damaged;
        }
        sum
    }
}

/// Pending requests to the thread.
#[derive(Default)]
struct Requests {
    stop: bool,
    joining: Vec<Arc<Replica>>,
    leaving: Vec<ShardId>,
}

#[derive(Default)]
struct Mailbox {
    asked: Mutex<Requests>,
    wakeup: Condvar,
}

/// The thread that scrubs all of the node's pools in turn.
pub struct Scrubber {
    mailbox: Arc<Mailbox>,
    stats: Arc<ScrubStats>,
    handle: JoinHandle<()>,
}

impl Scrubber {
    /// Starts scrubbing `replica`'s pool at about `rate` bytes per second. 0 disables scrubbing.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(replica: Arc<Replica>, rate: u64) -> std::io::Result<Scrubber> {
        let (mailbox, stats) = (Arc::<Mailbox>::default(), Arc::<ScrubStats>::default());
        let (asked, told) = (Arc::clone(&mailbox), Arc::clone(&stats));
        let thread = cairn_host::threads::named("cairn-scrub");
        let handle = thread.spawn(move || run_all(replica, rate, &asked, &told))?;
        Ok(Scrubber { mailbox, stats, handle })
    }

    /// Adds a replica's pool to those being scrubbed.
    pub fn add(&self, replica: Arc<Replica>) {
        let mut asked = self.mailbox.asked.lock();
        self.stats.trusted.store(false, Ordering::Relaxed);
        asked.joining.push(replica);
        self.mailbox.wakeup.notify_one();
    }

    /// Stops scrubbing a shard's pool after the current round.
    pub fn remove(&self, shard: ShardId) {
        self.mailbox.asked.lock().leaving.push(shard);
        self.mailbox.wakeup.notify_one();
    }

    /// Returns the scrub progress.
    pub fn stats(&self) -> Arc<ScrubStats> {
        Arc::clone(&self.stats)
    }

    /// Stops and joins the thread.
    pub fn stop(self) {
        self.mailbox.asked.lock().stop = true;
        self.mailbox.wakeup.notify_one();
        if self.handle.join().is_err() {
            tracing::error!("the scrubbing thread panicked");
        }
    }
}

/// Scrubs the pools repeatedly until asked to stop.
fn run_all(first: Arc<Replica>, rate: u64, mailbox: &Arc<Mailbox>, stats: &Arc<ScrubStats>) {
    let worker = |replica| Worker {
        replica,
        rate,
        mailbox: Arc::clone(mailbox),
        stats: Arc::clone(stats),
        pool: [0; 16],
        slower: 1,
        is_pass_complete: false,
        huge_extents: 0,
    };
    let mut workers = vec![worker(first)];
    loop {
        let is_trusted = |worker: &Worker| worker.replica.read().store().is_trusted();
        let are_trusted =
            workers.iter().all(is_trusted) && !stats.has_failed_command.load(Ordering::Relaxed);
        let asked = mailbox.asked.lock();
        // Set under the lock: a pool that is being added has not been scrubbed.
        stats.trusted.store(are_trusted && asked.joining.is_empty(), Ordering::Relaxed);
        drop(asked);
        stats.pools.lock().values_mut().for_each(|pool| pool.extents_done = 0);
        if !workers.iter_mut().all(Worker::scrub) {
            return;
        }
        if workers.iter().all(|worker| worker.is_pass_complete) && stats.total().extents > 0 {
            stats.passes.fetch_add(1, Ordering::Relaxed);
        }
        let mut asked = mailbox.asked.lock();
        if !asked.stop && asked.joining.is_empty() {
            mailbox.wakeup.wait_for(&mut asked, IDLE_INTERVAL);
        }
        if asked.stop {
            return;
        }
        let leaving = std::mem::take(&mut asked.leaving);
        workers.retain(|worker| !leaving.contains(&worker.replica.shard()));
        stats.pools.lock().retain(|shard, _| !leaving.contains(shard));
        workers.extend(std::mem::take(&mut asked.joining).into_iter().map(worker));
    }
}

/// Scrubs one replica's pool.
struct Worker {
    replica: Arc<Replica>,
    rate: u64,
    mailbox: Arc<Mailbox>,
    stats: Arc<ScrubStats>,
    /// UUID of the pool scrubbed last.
    pool: [u8; 16],
    /// Slowdown factor of the next pass.
    slower: u32,
    /// The last pass reached the end of the pool.
    is_pass_complete: bool,
    /// Huge pages have been requested at least once for so many extents.
    huge_extents: u64,
}

impl Worker {
    /// Runs a pass, unless there is nothing to scrub. Returns false if asked to stop.
    fn scrub(&mut self) -> bool {
        let uuid = self.replica.read().store().uuid();
        if self.pool != uuid {
            // This pool has not been scrubbed yet.
            (self.slower, self.pool, self.huge_extents) = (1, uuid, 0);
            self.update_stats(|pool| *pool = PoolScrub::default());
        }
        self.is_pass_complete = self.rate == 0 || self.replica.read().store().extents() == 0;
        if self.is_pass_complete {
            return true;
        }
        let goes_on = self.pass(self.slower);
        self.slower = SLOWDOWN;
        goes_on
    }

    /// Updates this pool's statistics.
    fn update_stats(&self, change: impl FnOnce(&mut PoolScrub)) {
        change(self.stats.pools.lock().entry(self.replica.shard()).or_default());
    }

    /// Scrubs all extents. Returns false if asked to stop. If the pool is replaced meanwhile, the
    /// next pass handles the new one.
    fn pass(&mut self, slower: u32) -> bool {
        let (mem, extents) = {
            let engine = self.replica.read();
            (engine.store().mem_arc(), engine.store().extents())
        };
        let pause = Duration::from_secs_f64(EXTENT_BYTES as f64 / self.rate as f64) * slower;
        self.update_stats(|pool| pool.extents = extents);
        let mut damaged = 0;
        for extent in 0..extents {
            // During the first pass, clients are still waiting for cold pages.
            if slower > 1 && self.request_huge_pages(&mem, extent, pause / slower) {
                return false;
            }
            let borrowed = self.borrow_pages(&mem, extent);
            Store::warm_extent(&mem, extent);
            let Some(found) = self.scrub_extent(&mem, extent) else { return true };
            if let Some(cache) = mem.media().page_cache() {
                borrowed.iter().for_each(|pages| cache.evict(pages));
            }
            damaged += found.damaged;
            if let Some(at) = found.first {
                self.report(at, damaged, damaged == found.damaged);
            }
            if damaged == 0 {
                let Some(engine) = self.engine(&mem) else { return true };
                if !engine.store().is_trusted() {
                    engine.store().trust_below(Some(extent + 1));
                }
            }
            self.update_stats(|pool| pool.extents_done = extent + 1);
            if self.sleep_or_stop(pause) {
                return false;
            }
            if slower > 1 && !self.mailbox.asked.lock().joining.is_empty() {
                // Pools that have never been scrubbed take priority.
                return true;
            }
        }
        if damaged == 0 {
            let Some(engine) = self.engine(&mem) else { return true };
            engine.store().trust_below(None);
        }
        self.update_stats(|pool| {
            pool.damaged = damaged;
            pool.first_corrupt_at = if damaged == 0 { 0 } else { pool.first_corrupt_at };
        });
        self.is_pass_complete = true;
        true
    }

    /// Requests huge pages for `extent`, and for new extents, which this slow pass would reach only
    /// minutes later. Returns true if the thread must stop.
    fn request_huge_pages(&mut self, mem: &Arc<Mem>, extent: u64, pause: Duration) -> bool {
        let in_memory = self.engine(mem).filter(|engine| engine.store().is_in_memory());
        let extents = in_memory.map_or(0, |engine| engine.store().extents());
        let new = self.huge_extents..extents.min(self.huge_extents + NEW_EXTENTS_PER_STEP);
        self.huge_extents = self.huge_extents.max(new.end);
        for next in new.chain([extent]) {
            if self.engine(mem).is_some_and(|engine| !engine.store().has_holes(next)) {
                Store::request_huge_pages(mem, next);
                if next != extent && self.sleep_or_stop(pause) {
                    return true;
                }
            }
        }
        false
    }

    /// For a pool larger than memory, loads the non-resident pages of an extent and its slab
    /// records. The caller drops them after checking, so they do not displace hot pages.
    fn borrow_pages(&self, mem: &Mem, extent: u64) -> [Vec<u64>; 2] {
        let cache = mem.media().page_cache().filter(|_| self.replica.paging.is_on());
        let Some(cache) = cache else { return Default::default() };
        let parts =
            [(records_at(extent), RECORDS_PER_EXTENT_BYTES), (extent_at(extent), EXTENT_BYTES)];
        let missing = parts.map(|(offset, len_bytes)| cache.missing(offset, len_bytes));
        cache.fetch(missing.concat());
        missing
    }

    /// Returns the engine, unless the pool in `mem` was replaced.
    fn engine(&self, mem: &Arc<Mem>) -> Option<RwLockReadGuard<'_, Engine>> {
        let engine = self.replica.read();
        Arc::ptr_eq(&engine.store().mem_arc(), mem).then_some(engine)
    }

    /// Scrubs one extent. Returns `None` if the pool in `mem` was replaced.
    fn scrub_extent(&self, mem: &Arc<Mem>, extent: u64) -> Option<ScrubResult> {
        let mut sum = ScrubResult::default();
        for slab in 0..SLABS_PER_EXTENT {
            // One slab per lock hold: a few microseconds.
            let found = self.engine(mem)?.store().scrub(extent, slab);
            sum.sound += found.sound;
            sum.damaged += found.damaged;
            sum.first = sum.first.or(found.first);
        }
        Some(sum)
    }

    fn report(&self, at: u64, damaged: u64, is_first: bool) {
        let engine = self.replica.read();
        if engine.store().is_trusted() {
            engine.store().verify_on_access();
        }
        self.stats.trusted.store(false, Ordering::Relaxed);
        self.update_stats(|pool| {
            pool.damaged = pool.damaged.max(damaged);
            pool.first_corrupt_at = if is_first { at } else { pool.first_corrupt_at };
        });
        let mem = engine.store().mem_arc();
        let path = mem.media().path().map_or_else(String::new, |path| path.display().to_string());
        tracing::error!(
            "block at byte {at} of the pool {path} is damaged: access to it fails with CORRUPT, \
             other data is served; stop the node, run `cairn check --deep` and restore the data \
             that it names"
        );
    }

    /// Sleeps for up to `pause`. Returns true if the thread must stop.
    fn sleep_or_stop(&self, pause: Duration) -> bool {
        let mut asked = self.mailbox.asked.lock();
        if !asked.stop {
            self.mailbox.wakeup.wait_for(&mut asked, pause);
        }
        asked.stop
    }
}
