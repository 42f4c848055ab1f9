//! Finds the keys that are read often.
//!
//! A small hot key holds a whole page in memory, so scattered hot keys need several times their size.
//! The checkpointer moves them together.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_store::Db;
use parking_lot::{Mutex, RwLock};

/// The recent read that makes a key hot. With fewer, uniform reads would move many keys in vain.
const HOT_READS: u16 = 4;
const COUNT_MASK: u16 = 7;
/// Entries per bucket. With one, two hot keys could displace each other forever.
const WAYS: usize = 4;
/// Page cache bytes per bucket, and the maximum number of buckets.
const CACHE_BYTES_PER_BUCKET: u64 = 4096;
const BUCKETS_MAX: u64 = 4 << 20;
/// Limits on the keys that wait to be moved.
const QUEUED_KEYS_MAX: usize = 16 << 10;
const KEY_BYTES_MAX: usize = 256;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// A fingerprint and a read count for the last keys that hashed to each bucket, latest first.
    recent: RwLock<Vec<AtomicU64>>,
    queued: Mutex<Vec<(Db, Vec<u8>)>>,
}

impl HotKeys {
    /// Sizes the table for a page cache; 0 frees it.
    pub(super) fn resize(&self, cache_bytes: u64) {
        let buckets = (cache_bytes / CACHE_BYTES_PER_BUCKET).min(BUCKETS_MAX);
        if self.recent.read().len() != buckets as usize {
            *self.recent.write() = (0..buckets).map(|_| AtomicU64::new(0)).collect();
        }
    }

    /// Counts a read, and queues the key when it becomes hot. A moved key that needs the disk again
    /// starts over.
    pub(super) fn note_read(&self, db: Db, key: &[u8], hash: u64, needs_disk: bool) {
        let recent = self.recent.read();
        let Some(index) = hash.checked_rem(recent.len() as u64) else { return };
        let (bucket, fingerprint) = (&recent[index as usize], (hash >> 48) as u16 & !COUNT_MASK);
        let before = bucket.load(Ordering::Relaxed);
        let mut entries: [u16; WAYS] = std::array::from_fn(|way| (before >> (16 * way)) as u16);
        let found = entries.iter().position(|entry| entry & !COUNT_MASK == fingerprint);
        let reads = match found.map_or(0, |way| entries[way] & COUNT_MASK) {
            HOT_READS if needs_disk => 1,
            HOT_READS => HOT_READS,
            reads if reads + 1 == HOT_READS && !self.queue(db, key) => reads,
            reads => reads + 1,
        };
        entries.copy_within(..found.unwrap_or(WAYS - 1), 1);
        entries[0] = fingerprint | reads;
        let after = entries.iter().rfold(0, |word, entry| word << 16 | u64::from(*entry));
        // Losing a concurrent update only delays a move.
        if after != before {
            bucket.store(after, Ordering::Relaxed);
        }
    }

    /// Returns false if the queue is full.
    fn queue(&self, db: Db, key: &[u8]) -> bool {
        let mut queued = self.queued.lock();
        let has_space = queued.len() < QUEUED_KEYS_MAX;
        if has_space && key.len() <= KEY_BYTES_MAX {
            queued.push((db, key.to_vec()));
        }
        has_space
    }

    /// Takes the keys to move.
    pub(crate) fn take(&self) -> Vec<(Db, Vec<u8>)> {
        std::mem::take(&mut self.queued.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads these keys, which share a bucket, and returns those to move.
    fn moved(table: &HotKeys, keys: &str, needs_disk: bool) -> String {
        keys.bytes()
            .for_each(|key| table.note_read(Db(0), &[key], u64::from(key) << 56, needs_disk));
        table.take().iter().map(|(_, key)| char::from(key[0])).collect()
    }

    #[test]
    fn a_key_is_moved_at_its_fourth_recent_read_and_again_only_after_it_was_evicted() {
        let table = HotKeys::default();
        assert_eq!(moved(&table, "aaaaa", true), "", "the pool is not paged");
        table.resize(8 * CACHE_BYTES_PER_BUCKET);
        assert_eq!(moved(&table, "aaabcdea", true), "", "its reads were not recent");
        assert_eq!(moved(&table, "xyxyxyxy", false), "xy");
        assert_eq!(moved(&table, "xxxxxxxx", false), "");
        assert_eq!([moved(&table, "x", true), moved(&table, "xxx", false)], ["", "x"]);
    }
}
