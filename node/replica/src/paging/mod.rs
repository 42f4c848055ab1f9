//! Pools that are larger than memory.
//!
//! * [`prefetch`]: reads what commands will need, before they take the engine lock.
//! * [`reader`]: the threads that wait for the disk.
//! * [`hot_keys`]: finds the keys that are worth moving together.
//! * [`disk_wait`]: measures the reads that prefetching did not foresee.

pub mod disk_wait;
mod hot_keys;
pub mod prefetch;
pub mod reader;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_host::{clock, host};
use cairn_store::{Usage, pool_bytes};
use tokio::sync::Notify;

use self::hot_keys::HotKeys;
use super::replica::Replica;

/// An entry with this many page faults shows that prefetching does not foresee the current writes.
const UNFORESEEN_FAULTS: u64 = 32;
/// How long entries are then applied on another thread.
const OFFLOAD_NANOS: u64 = 200_000_000;
/// A pool may take up to this many eighths of its limit more, as holes that make writes cheap.
const SPARE_EIGHTHS_MAX: u64 = 3;
/// The cached rows of tables take at most this percentage of the RAM. Their index needs the rest.
const ROW_CACHE_PERCENT: u64 = 40;

/// A replica's state while the node's pools do not fit in memory.
#[derive(Debug, Default)]
pub struct Paging {
    /// The node's RAM; 0 while the pools fit.
    cache_bytes: AtomicU64,
    /// Entries are offloaded until this time since boot, in nanoseconds.
    offloads_until: AtomicU64,
    pub(crate) hot_keys: HotKeys,
    /// Notified after evictions, so that the next victims are found in time.
    pub evicted: Notify,
}

impl Paging {
    /// Whether the pools do not fit in memory.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.cache_bytes.load(Ordering::Relaxed) > 0
    }

    /// Returns the node's RAM, if the pools exceed it.
    #[inline]
    pub(crate) fn cache_bytes(&self) -> Option<u64> {
        Some(self.cache_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Fits a limit on the replies fetched for one client to the node's RAM.
    pub fn limit_prefetched(&self, bytes_max: u64) -> u64 {
        self.cache_bytes().map_or(bytes_max, |bytes| (bytes / 128).clamp(1 << 20, bytes_max))
    }

    /// Records the page faults of applying an entry.
    pub(crate) fn note_faults(&self, faults: u64) {
        if faults >= UNFORESEEN_FAULTS {
            self.offloads_until.store(clock::boot_nanos() + OFFLOAD_NANOS, Ordering::Relaxed);
        }
    }

    /// Whether the next entry is likely to wait for the disk, as updates of cold indexes do.
    #[inline]
    pub(crate) fn expects_faults(&self) -> bool {
        clock::boot_nanos() < self.offloads_until.load(Ordering::Relaxed)
    }

    /// Records that keys were chosen for eviction.
    #[inline]
    pub fn note_eviction(&self) {
        if self.is_on() {
            self.evicted.notify_one();
        }
    }
}

/// A node's resources, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Resources {
    /// Its RAM.
    pub cache_bytes: u64,
    /// Its limit on data.
    pub limit_bytes: u64,
    /// The free space beside its pools.
    pub free_bytes: u64,
}

/// Whether pools leave enough RAM for the log, the connections and the kernel's page tables, or will
/// once they are compacted. Paging keeps their holes, so it must not depend on those alone.
pub fn fits(pools: &[Usage], cache_bytes: u64) -> bool {
    let file_bytes: u64 = pools.iter().map(|usage| usage.extents_bytes).sum();
    file_bytes.min(compacted_bytes(pools)) <= pools_share(cache_bytes)
}

fn pools_share(cache_bytes: u64) -> u64 {
    cache_bytes / 4 * 3
}

fn compacted_bytes(pools: &[Usage]) -> u64 {
    pools.iter().map(|usage| (usage.live_bytes + usage.kept_bytes) / 8 * 9).sum()
}

impl Resources {
    /// Returns the extra capacity of pools that exceed RAM. It takes at most half of the disk space
    /// that would otherwise remain.
    fn spare_eighths(&self, pools_bytes: u64) -> u64 {
        self.eighths_in(self.remaining_disk_bytes(pools_bytes) / 2)
    }

    /// Returns the extra capacity of pools that fit in RAM. It lengthens epochs, each of which writes
    /// pages all over the pool, but must neither push data out of RAM nor crowd the disk.
    fn cached_spare_eighths(&self, pools_bytes: u64) -> u64 {
        let ram_bytes = pools_share(self.cache_bytes).saturating_sub(pool_bytes(self.limit_bytes));
        self.eighths_in((ram_bytes / 2).min(self.remaining_disk_bytes(pools_bytes) / 8))
    }

    /// Whether the pools could be three times as large, which holes and dead blocks can make them: in
    /// RAM, within their limit, and in a quarter of their disk.
    fn is_roomy(&self, pools: &[Usage]) -> bool {
        let pools_bytes = pools.iter().map(|usage| usage.extents_bytes).sum();
        let disk_bytes = self.free_bytes.saturating_add(pools_bytes) / 4;
        let bytes = pools_share(self.cache_bytes).min(self.limit_bytes).min(disk_bytes);
        !pools.is_empty() && 3 * compacted_bytes(pools) <= bytes
    }

    fn remaining_disk_bytes(&self, pools_bytes: u64) -> u64 {
        self.free_bytes.saturating_add(pools_bytes).saturating_sub(pool_bytes(self.limit_bytes))
    }

    fn eighths_in(&self, bytes: u64) -> u64 {
        (bytes / (self.limit_bytes / 8).max(1)).min(SPARE_EIGHTHS_MAX)
    }
}

/// Turns paging on or off for all replicas. Call once a second.
pub fn review(replicas: &[Arc<Replica>], resources: Resources) {
    let pool = |replica: &Arc<Replica>| {
        let engine = replica.read();
        (engine.store().mem_arc(), engine.store().usage())
    };
    let pools: Vec<_> = replicas.iter().map(pool).collect();
    let on_disk = pools.iter().filter(|(mem, _)| mem.media().page_cache().is_some());
    let usages: Vec<Usage> = on_disk.map(|(_, usage)| *usage).collect();
    let pools_bytes: u64 = usages.iter().map(|usage| usage.extents_bytes).sum();
    let cache_bytes = Some(resources.cache_bytes.max(1)).filter(|bytes| !fits(&usages, *bytes));
    let was_paged = replicas.iter().any(|replica| replica.paging.is_on());
    let spare_eighths = match compacted_bytes(&usages) > resources.cache_bytes {
        true => resources.spare_eighths(pools_bytes),
        // A member's pool must also fit on its peers, whose storage is unknown.
        false if usages.is_empty() || !replicas.iter().all(|it| it.is_standalone()) => 0,
        false => resources.cached_spare_eighths(pools_bytes),
    };
    let row_caches = pools.iter().filter(|(mem, _)| mem.row_cache.is_wanted()).count().max(1);
    let row_cache_bytes = cache_bytes.unwrap_or(0) / 100 * ROW_CACHE_PERCENT / row_caches as u64;
    let free_ram_bytes = cache_bytes.and_then(|_| host::free_memory_bytes());
    let is_roomy = resources.is_roomy(&usages);
    for (replica, (mem, _)) in replicas.iter().zip(pools) {
        mem.row_cache.review(row_cache_bytes, free_ram_bytes.unwrap_or(u64::MAX));
        mem.set_roomy(is_roomy);
        replica.paging.cache_bytes.store(cache_bytes.unwrap_or(0), Ordering::Relaxed);
        mem.set_spare_eighths(spare_eighths);
        replica.paging.hot_keys.resize(cache_bytes.unwrap_or(0) / replicas.len() as u64);
        mem.set_paged(cache_bytes);
    }
    if cache_bytes.is_some() && !was_paged {
        tracing::info!(
            "the pools take {pools_bytes} bytes, and there are {} bytes of memory: commands will \
             read from the disk",
            resources.cache_bytes
        );
    }
    cairn_store::release_idle_buffers();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_do_not_keep_paging_on() {
        let pool = |live_bytes| Usage { extents_bytes: 720, live_bytes, ..Usage::default() };
        assert_eq!([240, 480].map(|live| fits(&[pool(live)], 600)), [true, false]);
    }

    #[test]
    fn holes_need_room_in_ram_below_the_limit_and_on_the_disk() {
        let pool = Usage { extents_bytes: 100, live_bytes: 80, ..Usage::default() };
        let is_roomy = |[cache_bytes, limit_bytes, free_bytes]: [u64; 3]| {
            Resources { cache_bytes, limit_bytes, free_bytes }.is_roomy(&[pool])
        };
        let all = [[360, 270, 980], [350, 270, 980], [360, 260, 980], [360, 270, 900]];
        assert_eq!(all.map(is_roomy), [true, false, false, false]);
    }

    #[test]
    fn spare_capacity_leaves_half_of_the_remaining_disk() {
        let limit_bytes = 800 << 30;
        let eighths = |disk_gib: u64, pools_gib: u64| {
            let free_bytes = (disk_gib - pools_gib) << 30;
            Resources { cache_bytes: 1, limit_bytes, free_bytes }.spare_eighths(pools_gib << 30)
        };
        assert_eq!([900, 1000, 1200, 1600, 9000].map(|disk| eighths(disk, 500)), [0, 0, 1, 3, 3]);
        assert_eq!(eighths(1200, 1000), 1, "using it does not change it");
    }

    #[test]
    fn a_pool_that_fits_in_ram_takes_only_space_that_is_plentiful() {
        let eighths = |ram_gib: u64, disk_gib: u64| {
            let (cache_bytes, free_bytes) = (ram_gib << 30, disk_gib << 30);
            Resources { cache_bytes, limit_bytes: 8 << 30, free_bytes }.cached_spare_eighths(0)
        };
        assert_eq!([8, 12, 16, 24].map(|ram| eighths(ram, 1000)), [0, 0, 1, 3]);
        assert_eq!([16, 20, 40].map(|disk| eighths(64, disk)), [0, 1, 3]);
    }
}
