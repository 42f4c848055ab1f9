//! Maintains the access metadata used for eviction: resizes it with the key count, persists it, and
//! syncs it from leader to followers. A cache thus knows its hot keys after a restart or failover.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_engine::{Engine, Recency};
use cairn_host::clock;
use cairn_protocol::ids::ShardId;
use cairn_replica::access_metadata_file::RecencyFile;
use cairn_replica::replica::Replica;
use cairn_store::layout::log::SEGMENT_BYTES;
use cairn_store::{Bucket, Cells, SPARSE_MARGIN_BYTES, Usage};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::routing::Shards;
use crate::routing::router::Router;

/// Interval between checks of the key count.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a follower reports its reads to the leader.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum intervals between a follower's syncs, and between saves to disk.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between syncs (or saves) is at least this multiple of the last one's duration.
const SYNC_BACKOFF_FACTOR: u32 = 20;
const SAVE_BACKOFF_FACTOR: u32 = 100;
/// A save rewrites the whole file, even after one access. This limits a node's wear on its disk.
const SAVE_BYTES_PER_SECOND: u64 = 512 << 10;
/// The longest that clients wait for the saved metadata. A cache that needs longer is so large that
/// its first evictions matter little.
const LOAD_TIMEOUT: Duration = Duration::from_millis(100);
/// An access may be recorded this long after its timestamp.
const LATE_MS: u64 = 50;

/// Maintains the access metadata until the replica stops.
pub async fn run(router: Arc<Router>, shards: Shards) {
    let report = async {
        while !router.replica().is_standalone() && router.replica().stop_reason().is_none() {
            sleep(clock::until_tick(REPORT_INTERVAL)).await;
            router.report_accesses().await;
        }
    };
    tokio::join!(maintain_metadata(&router, shards), report);
}

/// Waits briefly for the saved access metadata, without which writes would evict hot keys.
pub async fn wait_until_loaded(shards: &Shards) {
    let all = async {
        for router in shards.local() {
            router.replica().access_metadata_loaded.wait().await;
        }
    };
    let _ = timeout(LOAD_TIMEOUT, all).await;
}

/// Saves the access metadata of a stopped node's pools on disk.
pub fn save_at_stop(shards: &Shards) {
    for router in shards.local() {
        let (replica, engine) = (router.replica(), router.replica().read());
        let cells = engine.recency().cells();
        // A table that lacks the previous process's file must not replace it.
        let is_current = engine.needs_recency() && replica.access_metadata_loaded.initialized();
        let file = replica.location().recency();
        if let Some(file) = file.filter(|_| is_current && !engine.store().is_in_memory()) {
            log_save_error(file.save(cells, spare_bytes(replica, &engine.store().usage())));
        }
    }
}

async fn maintain_metadata(router: &Router, shards: Shards) {
    let replica = router.replica();
    let mut manager = RecencyManager::new(Arc::clone(replica), shards);
    let (mut synced_ms, mut next_sync) = (0, clock::now());
    while replica.stop_reason().is_none() {
        if manager.has_work() {
            let work = move || {
                manager.work();
                manager
            };
            let Ok(back) = spawn_blocking(work).await else { return };
            manager = back;
        }
        let start = clock::now();
        let may_evict =
            |engine: &Engine| engine.needs_recency() && engine.store().view().all_keys() > 0;
        if start >= next_sync && may_evict(&replica.read()) {
            synced_ms =
                router.sync_recency(synced_ms).await.map_or(synced_ms, |ms| ms - LATE_MS.min(ms));
            next_sync = clock::now() + SYNC_INTERVAL.max(start.elapsed() * SYNC_BACKOFF_FACTOR);
        }
        sleep(clock::until_tick(POLL_INTERVAL)).await;
        replica.wait_for_engine().await;
    }
}

/// Manages the size and the file of the access metadata.
struct RecencyManager {
    replica: Arc<Replica>,
    shards: Shards,
    file: Option<RecencyFile>,
    /// Whether the metadata's backing storage has been chosen. It then changes only on a resize.
    is_placed: bool,
    /// Time of the last change included in the file.
    saved_ms: u64,
    /// Earliest time of the next save.
    next_save: Instant,
}

impl RecencyManager {
    fn new(replica: Arc<Replica>, shards: Shards) -> RecencyManager {
        let (file, next_save) = (replica.location().recency(), clock::now() + SAVE_INTERVAL);
        RecencyManager { replica, shards, file, is_placed: false, saved_ms: 0, next_save }
    }

    fn has_started(&self) -> bool {
        self.replica.access_metadata_loaded.initialized()
    }

    fn has_work(&self) -> bool {
        let engine = self.replica.read();
        let is_usable = || self.is_placed && engine.recency_len() == engine.recency().cells().len();
        let is_unsaved = !engine.store().is_in_memory() && self.is_due(engine.recency());
        !self.has_started() || engine.needs_recency() && (is_unsaved || !is_usable())
    }

    fn is_due(&self, recency: &Recency) -> bool {
        recency.changed_ms() != self.saved_ms && clock::now() >= self.next_save
    }

    fn work(&mut self) {
        let engine = self.replica.read();
        let (len, usage) = (engine.recency_len(), engine.store().usage());
        let (old, is_in_memory) = (Arc::clone(engine.recency()), engine.store().is_in_memory());
        drop(engine);
        let spare_bytes = spare_bytes(&self.replica, &usage);
        let file = self.file.as_ref();
        if !self.has_started() {
            let left = file.and_then(|file| file.open(is_in_memory, usage.capacity_bytes));
            self.is_placed = left.is_some_and(|cells| self.replace(&old, cells));
            if self.is_placed && !self.replica.eviction().is_on() {
                // Eviction is off for the shard, so the file must have been saved for databases
                // with their own eviction. Mark that as in use now, rather than at their first
                // write.
                old.mark_db_eviction();
            }
            // Cannot fail: it is set only here.
            let _ = self.replica.access_metadata_loaded.set(());
        } else if !self.is_placed || len != old.cells().len() {
            let mapped = file.filter(|_| is_in_memory).and_then(|file| {
                // An old file would give the next process stale access times.
                file.create(len, spare_bytes).inspect_err(|_| file.remove()).ok()
            });
            let is_mapped = mapped.is_some();
            self.replace(&old, mapped.unwrap_or_else(|| Cells::new(len)));
            self.is_placed = true;
            file.filter(|_| is_mapped)
                .map(RecencyFile::install)
                .into_iter()
                .for_each(log_save_error);
        } else if self.is_due(&old) {
            let start = clock::now();
            self.saved_ms = old.changed_ms();
            file.map(|file| file.save(old.cells(), spare_bytes))
                .into_iter()
                .for_each(log_save_error);
            let (file_bytes, files) = (len * size_of::<Bucket>(), self.shards.local().len());
            self.next_save = clock::now() + save_interval(file_bytes, files, start.elapsed());
        }
    }

    /// Replaces `old`, which stays in use meanwhile, with metadata stored in `cells`. Returns false
    /// if their contents are incompatible.
    fn replace(&self, old: &Recency, cells: Cells) -> bool {
        let start_ms = self.replica.wall_ms();
        let Some(new) = old.successor(cells, start_ms).map(Arc::new) else { return false };
        self.replica.pool.set_recency(Arc::clone(&new));
        new.merge_from(old, start_ms.saturating_sub(LATE_MS), self.replica.wall_ms());
        new.cells().request_huge_pages();
        true
    }
}

/// Returns the space that the file must leave free, since the pool and the log have priority.
fn spare_bytes(replica: &Replica, usage: &Usage) -> u64 {
    SEGMENT_BYTES
        + match replica.shard() {
            ShardId::FIRST => usage.capacity_bytes.saturating_sub(usage.extents_bytes),
            // The capacity of a data shard is overcommitted.
            _ => SPARSE_MARGIN_BYTES,
        }
}

/// Returns the time until the next save of one of the node's `files`, which share the write rate.
fn save_interval(file_bytes: usize, files: usize, last_duration: Duration) -> Duration {
    let paced = Duration::from_secs(file_bytes as u64 * files as u64 / SAVE_BYTES_PER_SECOND);
    SAVE_INTERVAL.max(paced).max(last_duration * SAVE_BACKOFF_FACTOR)
}

fn log_save_error(kept: std::io::Result<()>) {
    if let Err(error) = kept {
        tracing::debug!("cannot save access metadata for the next start: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saves_are_paced_by_the_size_of_all_files_and_by_their_duration() {
        let seconds =
            |mib: usize, files, ms| save_interval(mib << 20, files, Duration::from_millis(ms));
        let intervals = [seconds(0, 1, 1), seconds(16, 1, 1), seconds(1, 16, 1), seconds(1, 1, 90)];
        assert_eq!(intervals.map(|interval| interval.as_secs()), [2, 32, 32, 9]);
    }
}
