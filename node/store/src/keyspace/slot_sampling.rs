//! Samples slots weighted by key count. Hash tags may put most of a database's keys in one slot.

use super::{Db, View};
use crate::layout::pool::{HEADER, root, slots};
use crate::persist::Mem;
use crate::trie::earliest_expiry::body_words;

/// Key counts of a database's slots. Slots in a corrupt table count as empty.
pub struct SlotWeights<'a> {
    mem: &'a Mem,
    only_expiring: bool,
    /// Each second-level slot table, with the total number of keys in the tables before it.
    tables: Vec<(u64, u64)>,
}

impl<'a> View<'a> {
    /// Counts all keys, or those with a TTL, by slot. Takes tens of microseconds.
    pub fn slot_weights(&self, db: Db, only_expiring: bool) -> SlotWeights<'a> {
        let mut weights = SlotWeights { mem: self.mem, only_expiring, tables: Vec::new() };
        let high = self.row_word(db, root::SLOTS).ok().filter(|high| *high != 0 && !db.is_flat());
        let (tables, mut before) =
            (high.and_then(|at| body_words(self.mem, at, slots::HIGH_LEN).ok()), 0);
        for low in tables.into_iter().flatten() {
            weights.tables.push((low, before));
            before += weights.counts(low).map_or(0, Iterator::sum::<u64>);
        }
        weights
    }
}

impl SlotWeights<'_> {
    fn counts(&self, low: u64) -> Option<impl Iterator<Item = u64>> {
        self.mem.verify(Some(low).filter(|low| *low != 0)?, slots::LOW_LEN).ok()?;
        let body = self.mem.bytes(low + HEADER as u64, slots::LOW_LEN - HEADER).ok()?;
        let (entries, _) = body.as_chunks::<4>().0.as_chunks::<{ 2 * slots::ENTRY_WORDS }>();
        let half = 2 + usize::from(self.only_expiring);
        Some(entries.iter().map(move |entry| u64::from(u32::from_le_bytes(entry[half]))))
    }

    /// Returns the slot of the key at `rank`.
    pub fn slot_of(&self, rank: u64) -> u64 {
        let table = self.tables.partition_point(|(_, before)| *before <= rank).saturating_sub(1);
        let Some(&(low, mut upto)) = self.tables.get(table) else { return 0 };
        let has_it = |count| {
            upto += count;
            upto > rank
        };
        let within = self.counts(low).and_then(|mut counts| counts.position(has_it));
        (table * slots::FANOUT + within.unwrap_or(0)) as u64
    }
}
