//! Reads what commands will need before they take the engine lock.
//!
//! Lookups descend as far as resident pages allow. Another thread then reads all missing pages
//! together, and a few such rounds reach the values. A read that needs more is deferred to a pinned
//! root, and a write faults it in.

use cairn_engine::{Engine, add_lookups_of_ops};
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_host::{clock, entropy};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::operations;
use cairn_store::{Lookup, MissingPages};

use super::reader;
use crate::batch::Submission;
use crate::capacity::leaf_operations;
use crate::group_commit::yield_to_ready_tasks;
use crate::replica::Replica;

/// Keys and members probed per acquisition of the engine lock.
const NAMES_PER_LOCK: usize = 128;
/// One prefetch reads at most 1/N of the RAM. More would push its first pages out again.
const CACHE_DIVISOR: u64 = 8;
/// A smaller `--page-cache` would turn prefetching off.
const CACHE_BYTES_MIN: u64 = 8 << 20;
const PAGE_BYTES: u64 = 4096;
/// Enough to descend a key's and a member's trie with nothing resident.
const ROUNDS_MAX: usize = 16;
/// A large batch would exhaust the queued victims, so it first searches once for every so many bytes.
const SEARCH_BYTES: usize = 64 << 10;
/// The size of a sample whose keys cannot be prefetched.
const FAULTED_SAMPLES_MAX: u64 = 8;

impl Replica {
    /// Prefetches for a batch that this replica is about to execute.
    pub async fn prefetch_batch(&self, submission: &Submission, stats: &Stats) {
        // The batch cannot stay locked meanwhile.
        let ops = submission.batch().copy_operations();
        if ops.len() >= SEARCH_BYTES && self.is_filled_by(ops.len() as u64).await {
            self.queue_victims(ops.len() / SEARCH_BYTES).await;
        }
        self.prefetch_operations(&ops, stats).await;
    }

    /// Prefetches for encoded operations if the pool is paged, and counts their lookups.
    pub async fn prefetch_operations(&self, ops: &[u8], stats: &Stats) {
        if !self.paging.is_on() {
            return;
        }
        let mut lookups = Vec::new();
        add_lookups_of_ops(operations(ops), &mut lookups);
        // A read across shards names its keys twice more, to validate them.
        let validations =
            leaf_operations(operations(ops)).filter(|op| op.command == CommandId::InternalVersion);
        let repeated = validations.map(|op| op.argv().len().saturating_sub(1)).sum();
        stats.count(Counter::paged_lookups, lookups.len().saturating_sub(repeated) as u64);
        self.prefetch(lookups, stats).await;
    }

    async fn is_filled_by(&self, bytes: u64) -> bool {
        self.wait_for_data().await;
        let engine = self.read_data();
        engine.store().overflow_bytes(engine.store().limit_bytes(), bytes) > 0
    }

    /// Searches for keys to evict until enough are queued, at most `searches` times.
    pub async fn queue_victims(&self, searches: usize) {
        for _ in (0..searches).take_while(|_| self.leads()) {
            self.wait_for_engine().await;
            let (rules, draw) = (self.eviction(), (self.wall_ms(), entropy::random_u64()));
            let Some(mut search) = self.read().begin_cold_search(rules, draw) else { return };
            self.fetch_for(|engine| search.step(engine)).await;
            tokio::task::yield_now().await;
            if search.queued == 0 {
                return;
            }
        }
    }

    /// Returns the eviction scores of about `count` random keys.
    pub async fn sample_scores(&self, mut count: u64, now_ms: u64) -> Option<Vec<(u64, u64)>> {
        let (rules, draw) = (self.eviction(), (now_ms, self.executor().seed()));
        if self.paging.is_on() {
            let sample = self.read().begin_cold_sample(rules, count, draw);
            if let Some(mut sample) = sample {
                self.fetch_for(|engine| sample.step(engine)).await;
                let scores = sample.scores();
                if !scores.is_empty() {
                    return Some(scores);
                }
            }
            count = count.min(FAULTED_SAMPLES_MAX);
        }
        self.read().sample_scores(rules, count, draw).ok()
    }

    /// Loads the pages that `lookups` need into memory. The caller counts the lookups.
    pub async fn prefetch(&self, mut lookups: Vec<Lookup<'_>>, stats: &Stats) {
        let cache_bytes = self.paging.cache_bytes().map_or(0, |bytes| bytes.max(CACHE_BYTES_MIN));
        let mut pages_left = cache_bytes / CACHE_DIVISOR / PAGE_BYTES;
        let mut start = None;
        for round in 0..ROUNDS_MAX {
            let mut missing = Vec::new();
            let mut rest = std::mem::take(&mut lookups).into_iter();
            while rest.len() > 0 && (missing.len() as u64) < pages_left {
                self.wait_for_data().await;
                self.probe_some(&mut rest, &mut lookups, &mut missing, round == 0);
                if rest.len() > 0 {
                    yield_to_ready_tasks().await;
                }
            }
            if missing.is_empty() {
                break;
            }
            if round == 0 {
                start = Some(clock::now());
                stats.count(Counter::disk_lookups, lookups.len() as u64);
            }
            missing.sort_unstable();
            missing.dedup();
            pages_left = pages_left.saturating_sub(missing.len() as u64);
            stats.count(Counter::disk_read_bytes, missing.len() as u64 * PAGE_BYTES);
            let mem = self.read_data().store().mem_arc();
            reader::fetch(&mem, missing).await;
        }
        start.inspect(|start| stats.record_disk_wait(clock::nanos_since(*start)));
    }

    /// Probes a few lookups, and moves those that lack pages to `unfinished`.
    fn probe_some<'a>(
        &self,
        rest: &mut impl Iterator<Item = Lookup<'a>>,
        unfinished: &mut Vec<Lookup<'a>>,
        missing: &mut MissingPages,
        is_first_round: bool,
    ) {
        let (engine, mut names) = (self.read_data(), 0);
        while names < NAMES_PER_LOCK
            && let Some(lookup) = rest.next()
        {
            let pages = engine.store().view().missing_pages(&lookup);
            names += lookup.members.len().max(pages.len() / 4).max(1);
            if is_first_round && !lookup.is_write {
                let hash = engine.hash(lookup.key).hash;
                self.paging.hot_keys.note_read(lookup.db, lookup.key, hash, !pages.is_empty());
            }
            if !pages.is_empty() {
                missing.extend(pages);
                unfinished.push(lookup);
            }
        }
    }

    /// Runs `step` under the engine's read lock and fetches the pages that it returns, until it
    /// returns none.
    pub async fn fetch_for(&self, mut step: impl FnMut(&Engine) -> MissingPages) {
        for _ in 0..ROUNDS_MAX {
            self.wait_for_engine().await;
            let (mem, missing) = {
                let engine = self.read();
                (engine.store().mem_arc(), step(&engine))
            };
            if missing.is_empty() {
                return;
            }
            reader::fetch(&mem, missing).await;
        }
    }

    /// Like [`Self::fetch_for`], for a thread that may block. Does nothing unless the pool is paged.
    pub(crate) fn fetch_blocking_for(&self, step: impl Fn(&Engine) -> MissingPages) {
        for _ in (0..ROUNDS_MAX).take_while(|_| self.paging.is_on()) {
            let engine = self.read();
            let (mem, missing) = (engine.store().mem_arc(), step(&engine));
            drop(engine);
            let Some(cache) = mem.media().page_cache().filter(|_| !missing.is_empty()) else {
                return;
            };
            cache.fetch(missing);
        }
    }
}
