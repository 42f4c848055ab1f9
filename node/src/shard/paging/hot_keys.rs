//! Finds the keys that are read often, and still have to come from disk.
//!
//! A small hot key holds a whole page in memory, so scattered hot keys need several times their size.
//! The checkpointer moves them together.

use std::sync::atomic::{AtomicU16, Ordering};

use cairn_store::Db;
use parking_lot::{Mutex, RwLock};

/// Recent reads that make a key hot. With fewer, uniform reads would move many keys in vain.
const HOT_READS: u16 = 3;
const COUNT_MASK: u16 = 3;
/// Page cache bytes per table entry, and the maximum number of entries.
const CACHE_BYTES_PER_ENTRY: u64 = 1024;
const ENTRIES_MAX: u64 = 16 << 20;
/// Limits on the keys that wait to be moved.
const QUEUED_KEYS_MAX: usize = 16 << 10;
const KEY_BYTES_MAX: usize = 256;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// A fingerprint and a read count for the last key that hashed to each entry.
    recent: RwLock<Vec<AtomicU16>>,
    queued: Mutex<Vec<(Db, Vec<u8>)>>,
}

impl HotKeys {
    /// Sizes the table for a page cache; 0 frees it.
    pub(super) fn resize(&self, cache_bytes: u64) {
        let entries = (cache_bytes / CACHE_BYTES_PER_ENTRY).min(ENTRIES_MAX);
        if self.recent.read().len() != entries as usize {
            *self.recent.write() = (0..entries).map(|_| AtomicU16::new(0)).collect();
        }
    }

    /// Counts a read, and queues the key if it is hot and needs the disk.
    pub(super) fn note_read(&self, db: Db, key: &[u8], hash: u64, needs_disk: bool) {
        let recent = self.recent.read();
        let Some(index) = hash.checked_rem(recent.len() as u64) else { return };
        let (entry, fingerprint) = (&recent[index as usize], (hash >> 48) as u16 & !COUNT_MASK);
        let before = entry.load(Ordering::Relaxed);
        let reads = if before & !COUNT_MASK == fingerprint { before & COUNT_MASK } else { 0 };
        if reads < HOT_READS {
            entry.store(fingerprint | (reads + 1), Ordering::Relaxed);
        } else if needs_disk {
            entry.store(fingerprint, Ordering::Relaxed);
            let mut queued = self.queued.lock();
            if queued.len() < QUEUED_KEYS_MAX && key.len() <= KEY_BYTES_MAX {
                queued.push((db, key.to_vec()));
            }
        }
    }

    /// Takes the keys to move.
    pub(crate) fn take(&self) -> Vec<(Db, Vec<u8>)> {
        std::mem::take(&mut self.queued.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_moved_once_when_it_needs_the_disk_after_three_recent_reads() {
        let keys = HotKeys::default();
        keys.note_read(Db(0), b"unsized", 1, true);
        keys.resize(8 * CACHE_BYTES_PER_ENTRY);
        let (hot, rival) = (1 << 60, 1 << 61);
        for hash in [hot, hot, hot, rival, hot, 5] {
            keys.note_read(Db(0), b"early", hash, true);
        }
        (0..9).for_each(|_| keys.note_read(Db(0), b"resident", hot, false));
        assert_eq!(keys.take(), []);
        (0..2).for_each(|_| keys.note_read(Db(0), b"key", hot, true));
        assert_eq!(keys.take(), [(Db(0), b"key".to_vec())]);
    }
}
