//! Finds the keys that are read from disk again and again.
//!
//! A small hot key holds a whole page in memory, so scattered hot keys need several times their size.
//! The checkpointer moves them together.

use cairn_store::Db;
use parking_lot::Mutex;

/// Misses within about one turnover of the page cache that make a key hot. With fewer, uniform reads
/// would move many keys in vain, so one less suffices only while reads are skewed.
const HOT_MISSES: u16 = 3;
/// Reads are skewed if 1/N of a round of misses were of keys that had missed before.
const SKEWED_DIVISOR: u32 = 5;
const ROUND_MISSES: u32 = 2048;
const COUNT_MASK: u16 = 3;
/// The table has an entry per page of memory, up to this many.
const ENTRIES_MAX: u64 = 4 << 20;
const PAGE_BYTES: u64 = 4096;
/// Limits on the keys that wait to be moved.
const QUEUED_KEYS_MAX: usize = 16 << 10;
const KEY_BYTES_MAX: usize = 256;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct HotKeys(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// A fingerprint and a miss count for the last key that hashed to each entry.
    recent: Vec<u16>,
    queued: Vec<(Db, Vec<u8>)>,
    /// All misses of the current round, and the repeated ones.
    round: (u32, u32),
    is_skewed: bool,
}

impl HotKeys {
    /// Sizes the table for a page cache; 0 frees it.
    pub(super) fn resize(&self, cache_bytes: u64) {
        let (entries, mut state) = ((cache_bytes / PAGE_BYTES).min(ENTRIES_MAX), self.0.lock());
        if state.recent.len() != entries as usize {
            state.recent = vec![0; entries as usize];
        }
    }

    /// Records that reading a key needed the disk.
    pub(super) fn note_miss(&self, db: Db, key: &[u8], hash: u64) {
        let State { recent, queued, round, is_skewed } = &mut *self.0.lock();
        let Some(index) = hash.checked_rem(recent.len() as u64) else { return };
        let (entry, fingerprint) = (&mut recent[index as usize], (hash >> 48) as u16 & !COUNT_MASK);
        let misses = 1 + if *entry & !COUNT_MASK == fingerprint { *entry & COUNT_MASK } else { 0 };
        *round = (round.0 + 1, round.1 + u32::from(misses > 1));
        if round.0 == ROUND_MISSES {
            *is_skewed = std::mem::take(round).1 >= ROUND_MISSES / SKEWED_DIVISOR;
        }
        // A key that has been moved starts over, but still counts as seen.
        let is_hot = misses >= HOT_MISSES - u16::from(*is_skewed);
        *entry = fingerprint | if is_hot { 1 } else { misses };
        if is_hot && queued.len() < QUEUED_KEYS_MAX && key.len() <= KEY_BYTES_MAX {
            queued.push((db, key.to_vec()));
        }
    }

    /// Takes the keys to move.
    pub(crate) fn take(&self) -> Vec<(Db, Vec<u8>)> {
        std::mem::take(&mut self.0.lock().queued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_hot_after_three_misses_without_others_in_between() {
        let keys = HotKeys::default();
        keys.note_miss(Db(0), b"unsized", 1);
        keys.resize(8 * PAGE_BYTES);
        let (hot, rival) = (1 << 60, 1 << 61);
        for hash in [hot, hot, rival, hot, hot, 5] {
            keys.note_miss(Db(0), b"early", hash);
        }
        assert_eq!(keys.take(), []);
        keys.note_miss(Db(0), b"key", hot);
        assert_eq!(keys.take(), [(Db(0), b"key".to_vec())]);
    }

    #[test]
    fn two_misses_suffice_only_while_reads_are_skewed() {
        for (distinct, expected) in [(u64::MAX, 0), (100, 1)] {
            let keys = HotKeys::default();
            keys.resize(1 << 30);
            (0..ROUND_MISSES.into()).for_each(|n: u64| keys.note_miss(Db(0), b"old", n % distinct));
            keys.take();
            (0..2).for_each(|_| keys.note_miss(Db(0), b"key", 9999));
            assert_eq!(keys.take().len(), expected);
        }
    }
}
