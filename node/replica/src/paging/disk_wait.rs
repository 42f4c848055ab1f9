//! Measures work that may fault pages in from the disk.

use cairn_host::clock;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_store::media::ThreadReads;

/// The disk reads and the duration of some work.
#[derive(Default)]
pub struct DiskWait {
    pub(crate) major_faults: u64,
    bytes: u64,
    nanos: u64,
}

impl DiskWait {
    /// Runs `work` on this thread, and measures it if the pool is larger than memory.
    #[inline]
    pub fn of<T>(is_paged: bool, work: impl FnOnce() -> T) -> (T, DiskWait) {
        let before = is_paged.then(|| (ThreadReads::now(), clock::now()));
        let since = |(before, start): (ThreadReads, _)| {
            let after = ThreadReads::now();
            DiskWait {
                major_faults: after.major_faults - before.major_faults,
                bytes: after.bytes - before.bytes,
                nanos: clock::nanos_since(start),
            }
        };
        (work(), before.map(since).unwrap_or_default())
    }

    /// Counts the bytes and the time, if the work needed the disk.
    #[inline]
    pub fn count(self, stats: &Stats) {
        if self.bytes > 0 {
            stats.count(Counter::disk_read_bytes, self.bytes);
            stats.record_disk_wait(self.nanos);
        }
    }

    /// Like [`Self::count`], and counts a lookup too.
    pub fn count_lookup(self, stats: &Stats) {
        stats.count(Counter::paged_lookups, (self.bytes > 0).into());
        stats.count(Counter::disk_lookups, (self.bytes > 0).into());
        self.count(stats);
    }
}
