//! Divides the device under `--dir` among the pool, the log and other files.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_host::host::{self, DiskSpace};
use cairn_protocol::ids::ShardId;
use cairn_store::layout::log::{SEGMENT_BYTES, SMALL_SEGMENT_BYTES};
use cairn_store::{limit_within, pool_bytes};

use super::recovery::{LOG_DIR, pool_path};

/// Devices smaller than this use small log segments.
const SMALL_BYTES: u64 = 256 << 20;
/// On tmpfs, so do nodes with a lower memory limit than this.
const SMALL_MEMORY_BYTES: u64 = 512 << 20;
/// Minimum log segments: one is written while checkpoints free the other.
const SEGMENTS: u64 = 2;
/// Allowance for savepoints, marker files and the pool's growth ahead of its limit.
const OVERHEAD_BYTES: u64 = 4 << 20;

/// The storage available to a node.
#[derive(Clone, Copy, Debug)]
pub struct DiskBudget {
    /// The node's own usage plus the free space.
    pub usable_bytes: u64,
    segment_bytes: u64,
}

impl DiskBudget {
    /// Measures the device under `dir`.
    ///
    /// # Errors
    /// I/O errors.
    pub fn of(dir: &Path) -> io::Result<DiskBudget> {
        let free_space = host::disk_space(dir)?;
        Ok(DiskBudget {
            usable_bytes: free_space.free_bytes.saturating_add(own_files_bytes(dir)),
            segment_bytes: segment_bytes(free_space, None),
        })
    }

    /// Returns the largest memory limit whose pool fits beside the log.
    pub fn limit_bytes(&self) -> u64 {
        limit_within(self.usable_bytes.saturating_sub(self.overhead_bytes()))
    }

    /// Returns the space left for retaining entries for lagging members, given this memory limit.
    pub fn log_keep_bytes(&self, limit_bytes: u64) -> u64 {
        self.usable_bytes.saturating_sub(pool_bytes(limit_bytes) + self.overhead_bytes())
    }

    fn overhead_bytes(&self) -> u64 {
        SEGMENTS * self.segment_bytes + OVERHEAD_BYTES
    }
}

/// Returns the segment size of a new log on this device. `ram_bytes` is the node's memory limit, if
/// the device is RAM.
pub fn segment_bytes(free_space: DiskSpace, ram_bytes: Option<u64>) -> u64 {
    let is_small = free_space.total_bytes < SMALL_BYTES
        || ram_bytes.is_some_and(|bytes| bytes < SMALL_MEMORY_BYTES);
    if is_small { SMALL_SEGMENT_BYTES } else { SEGMENT_BYTES }
}

/// Returns the allocated size of the node's files in `dir`, many of which are sparse.
fn own_files_bytes(dir: &Path) -> u64 {
    let first = pool_path(dir, ShardId::FIRST);
    let prefix = first.file_name().and_then(|name| name.to_str()?.split_once('-'));
    let is_pool = |name: &str| prefix.is_some_and(|(shard, _)| name.starts_with(shard));
    bytes_in(dir, is_pool) + bytes_in(&dir.join(LOG_DIR), |_| true)
}

/// Returns the allocated size of the files that `wanted` selects.
fn bytes_in(dir: &Path, wanted: impl Fn(&str) -> bool) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = files.filter(|file| file.file_name().to_str().is_some_and(&wanted));
    // Skip files deleted meanwhile.
    files.filter_map(|file| file.metadata().ok()).map(|meta| meta.blocks() * 512).sum()
}

#[cfg(test)]
mod tests {
    use cairn_config::MIN_MEMORY_BYTES;

    use super::*;

    fn of_mib(mib: u64) -> DiskBudget {
        let bytes = mib << 20;
        let segment_bytes =
            segment_bytes(DiskSpace { free_bytes: bytes, total_bytes: bytes }, None);
        DiskBudget { usable_bytes: bytes, segment_bytes }
    }

    #[test]
    fn pool_and_log_fit_together_on_media_of_any_size() {
        for mib in [48, 64, 96, 100, 128, 255, 256, 1000, 1 << 20] {
            let shares = of_mib(mib);
            let limit = shares.limit_bytes();
            assert!(limit >= MIN_MEMORY_BYTES, "{mib} MiB: {limit}");
            let taken = pool_bytes(limit) + SEGMENTS * shares.segment_bytes;
            assert!(taken < shares.usable_bytes, "{mib} MiB: {taken} bytes are promised");
            assert!(shares.log_keep_bytes(limit) < 16, "the pool has all");
            assert!(shares.log_keep_bytes(limit / 2) > limit / 3, "{mib} MiB");
        }
        assert_eq!(of_mib(10).limit_bytes(), 0);
    }

    #[test]
    fn only_the_nodes_own_files_count_as_available() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, kib: usize| {
            std::fs::write(dir.path().join(name), vec![1; kib << 10]).expect("written");
        };
        std::fs::create_dir(dir.path().join(LOG_DIR)).expect("made");
        write("shard-0.pool", 400);
        write("shard-0.pool.resume", 40);
        write("log/000001.seg", 800);
        write("dump.rdb", 4000);
        let taken = own_files_bytes(dir.path());
        assert!((1240 << 10..1300 << 10).contains(&taken), "{taken}");
    }
}
