//! A leaf's entries for a walk, which can put them in hash order without reading them.

use std::ops::{Deref, RangeInclusive};

use super::{leaf_words, window};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::trie::{LEAF_ENTRIES, LEAF_LEN};
use crate::layout::pool::{OFFSET_BITS, OFFSET_MASK};
use crate::persist::Mem;

/// Some or all entries of a leaf. It dereferences to their offsets.
#[derive(Clone, Copy, Default)]
pub struct Leaf {
    at: Offset,
    entries: [Offset; LEAF_ENTRIES],
    tags: [u16; LEAF_ENTRIES],
    len: usize,
    /// The hash bits above the tags, which all entries share.
    shared: u64,
    /// The number of hash bits below the tags.
    shift: u32,
}

impl Deref for Leaf {
    type Target = [Offset];

    fn deref(&self) -> &[Offset] {
        &self.entries[..self.len]
    }
}

impl Leaf {
    /// Reads the wanted entries of a leaf at `depth` whose range contains `hash`.
    #[inline]
    pub(super) fn read(
        mem: &Mem,
        at: Offset,
        (hash, depth): (u64, u32),
        is_wanted: impl Fn(Offset) -> bool,
    ) -> Result<Leaf> {
        let above = 8 * window(depth);
        let (shared, shift) = (hash & !(u64::MAX >> above), OFFSET_BITS - above);
        let mut leaf = Leaf { at, shared, shift, ..Leaf::default() };
        for word in leaf_words(mem, at)?.filter(|word| is_wanted(word & OFFSET_MASK)) {
            leaf.entries[leaf.len] = word & OFFSET_MASK;
            leaf.tags[leaf.len] = (word >> OFFSET_BITS) as u16;
            leaf.len += 1;
        }
        Ok(leaf)
    }

    /// Visits the entries with these hashes, in hash order. Calls `hash_of` only where the tags do
    /// not decide.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the leaf is corrupt; any error from the callbacks.
    #[inline]
    pub(crate) fn visit_in_order(
        &self,
        mem: &Mem,
        hashes: RangeInclusive<u64>,
        hash_of: impl Fn(Offset) -> Result<u64>,
        mut visit: impl FnMut(Offset) -> Result<()>,
    ) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        // A corrupt tag would hide an entry, or make replicas choose different ones.
        mem.verify_data(self.at, LEAF_LEN)?;
        let (mut sorted, mut count) = ([(0, 0); LEAF_ENTRIES], 0);
        let (tags, mut has_ties) = (&self.tags[..self.len], false);
        let mut by_tag = [0; LEAF_ENTRIES];
        // Counting needs no branches, which a sort would mispredict.
        let keys: [i32; 16] = std::array::from_fn(|at| {
            tags.get(at).map_or(i32::MAX, |tag| i32::from(*tag) << 4 | at as i32)
        });
        for key in &keys[..self.len] {
            by_tag[keys.iter().map(|other| u32::from(other < key)).sum::<u32>() as usize] = *key;
        }
        let by_tag = &by_tag[..self.len];
        for (rank, key) in by_tag.iter().enumerate() {
            let (tag, entry) = (key >> 4, self.entries[*key as usize & 15]);
            let lowest = self.shared | (tag as u64) << self.shift;
            let highest = lowest | ((1 << self.shift) - 1);
            if highest < *hashes.start() || lowest > *hashes.end() {
                continue;
            }
            let ties_with = |rank| by_tag.get(rank).is_some_and(|other: &i32| other >> 4 == tag);
            let is_tied = ties_with(rank.wrapping_sub(1)) || ties_with(rank + 1);
            let is_decided = !is_tied && hashes.contains(&lowest) && hashes.contains(&highest);
            let hash = if is_decided { lowest } else { hash_of(entry)? };
            sorted[count] = (hash, entry);
            count += usize::from(hashes.contains(&hash));
            has_ties |= is_tied;
        }
        if has_ties {
            sorted[..count].sort_unstable();
        }
        sorted[..count].iter().try_for_each(|(_, entry)| visit(*entry))
    }
}
