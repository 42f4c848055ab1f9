//! What changing keys will copy of the way to them, told before it is done.

use super::expiry::Deadlines;
use super::fields::first_of_fields;
use super::{Db, Key, Record, View};
use crate::alloc::Alloc;
use crate::error::Result;
use crate::layout::pool::trie::LEAF_LEN;
use crate::layout::pool::{btree, dropped, root, slots};
use crate::trie;
use std::collections::{HashMap, HashSet};

/// A directory that gains or loses keys is written again at another size, and again.
const DIRECTORY_COPIES: u64 = 3;
/// What is copied before something is given back.
const MEANWHILE_BYTES: u64 = 1 << 10;
/// The note of its blob under a snapshot that sees it.
const KEPT_BYTES: u64 = 9;
/// Three trees of a key may be noted as dropped, on pages that are half full at the least.
const NOTE_BYTES: u64 = 96;
/// The leaf that a new key splits, and what its directory grows by.
const SPLIT_BYTES: u64 = 2 * LEAF_LEN as u64 + 64;
/// Of so many keys that come to one leaf one splits it, at most: half of its entries go either way, by
/// hashes that nobody can choose.
const KEYS_A_SPLIT: u32 = 4;
/// Entries that are on their way may make leaves that this one copies: no more than they write keys.
const KEYS_ON_THEIR_WAY: u32 = 1024;
/// A deadline's leaf, the node above it, and what either is split into now and then.
const DEADLINE_BYTES: u64 = 3 * btree::NODE_LEN as u64;
/// The nodes above those, which all deadlines share.
const DEADLINES_BYTES: u64 = 6 * btree::NODE_LEN as u64;

/// The blocks on the way to the keys that an entry of the log changes: each is copied once, however
/// many of them it leads to. (Once more where a read is pinned in the middle of the entry, which is
/// not foreseen: the pool may exceed its limit for that.)
#[derive(Debug, Default)]
pub struct Ways {
    seen: HashSet<u64>,
    /// How many keys are written to each leaf, or to where there will be one.
    written: HashMap<u64, u32>,
    /// How many that are.
    keys: u32,
    /// Bytes of names that come into second lists, and of the chunks that are copied there.
    pub(crate) new_names_bytes: u64,
    pub(crate) copied_names_bytes: u64,
}

/// Blocks that are known by something else than their offset: they may be yet to come.
mod known {
    pub const ROOT: u64 = 1 << 63;
    pub const DROPPED: u64 = ROOT + 1;
    pub const DEADLINES: u64 = ROOT + 2;
    /// Tables of slots, of which each database has one above, here, and 128 below, behind it.
    pub fn tables(db: u64) -> u64 {
        ROOT | crate::hash::mix(db.wrapping_add(1)) << 17
    }
    /// The way to its root block.
    pub fn block(db: u64) -> u64 {
        tables(db) + (1 << 8)
    }
    /// The first leaf of a slot, behind those.
    pub fn first_leaf(db: u64, slot: u16) -> u64 {
        tables(db) + (1 << 16) + u64::from(slot)
    }
}

impl Ways {
    /// Bytes of blocks that deleting a key takes, beside what was told of those before. One that is
    /// not there may come before the entry is applied.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the way is not what it should be.
    pub fn delete(&mut self, view: &View<'_>, db: Db, key: &Key<'_>) -> Result<u64> {
        let record = view.get(db, key)?;
        let (way_bytes, _) = self.keys(view, db, key)?;
        let mut bytes = KEPT_BYTES + way_bytes;
        if record.is_none_or(|record| record.is_nested() || record.key_tree() != 0) {
            bytes += NOTE_BYTES + self.first(known::DROPPED, 2 * dropped::LEN);
        }
        bytes += match record {
            Some(record) => self.old_deadline(view, db, key, &record)?,
            None => btree::NODE_LEN as u64,
        };
        Ok(bytes)
    }

    /// Bytes of blocks that writing a key takes beside its own, and beside what was told of those
    /// before; `expires` when it may be given a deadline.
    ///
    /// # Errors
    /// As [`Ways::delete`].
    pub fn write(&mut self, view: &View<'_>, db: Db, key: &Key<'_>, expires: bool) -> Result<u64> {
        let (mut bytes, leaf) = self.keys(view, db, key)?;
        let written = self.written.entry(leaf).or_default();
        if written.is_multiple_of(KEYS_A_SPLIT) {
            bytes += SPLIT_BYTES;
        }
        *written += 1;
        if self.keys < KEYS_ON_THEIR_WAY {
            self.keys += 1;
            bytes += LEAF_LEN as u64;
        }
        if let Some(record) = view.get(db, key)? {
            bytes += self.old_deadline(view, db, key, &record)?;
        }
        if expires {
            bytes += DEADLINE_BYTES + self.first(known::DEADLINES, DEADLINES_BYTES as usize);
        }
        Ok(bytes)
    }

    /// The root, the tables of slots, and the trie; and the leaf where the key is or would be.
    fn keys(&mut self, view: &View<'_>, db: Db, key: &Key<'_>) -> Result<(u64, u64)> {
        let (slot, tables) = (key.slot.get() as usize, known::tables(db.0));
        let low = tables + 1 + (slot / slots::FANOUT) as u64;
        let mut bytes = self.first(known::ROOT, root::LEN + MEANWHILE_BYTES as usize);
        if !db.is_flat() {
            bytes += self.first(tables, slots::HIGH_LEN) + self.first(low, slots::LOW_LEN);
        }
        if view.may_have_block(db) && self.seen.insert(known::block(db.0)) {
            bytes += crate::databases::WAY_BYTES;
        }
        let end = trie::way(view.mem, view.trie_of(db, key.slot)?, key.hash, |at, len| {
            let copies = if len == LEAF_LEN { 1 } else { DIRECTORY_COPIES };
            bytes += self.first(at, len) * copies;
        })?;
        Ok((bytes, if end == 0 { known::first_leaf(db.0, key.slot.get()) } else { end }))
    }

    /// The way to the deadlines that a key and its fields have.
    fn old_deadline(
        &mut self,
        view: &View<'_>,
        db: Db,
        key: &Key<'_>,
        record: &Record<'_>,
    ) -> Result<u64> {
        let mut bytes = 0;
        for deadline_ms in [record.deadline_ms(), first_of_fields(view.mem, record)?] {
            let Some(deadline_ms) = deadline_ms else { continue };
            let entry = [deadline_ms, u64::from(key.slot.get()), key.hash];
            bytes += self.first(known::DEADLINES, DEADLINES_BYTES as usize);
            let deadlines = view.row_word(db, root::EXPIRY)?;
            Deadlines::way(view.mem, deadlines, &entry, |at, len| bytes += self.first(at, len))?;
        }
        Ok(bytes)
    }

    /// What a block takes, if it was not met before.
    fn first(&mut self, block: u64, len: usize) -> u64 {
        if self.seen.insert(block) { Alloc::block_bytes(len) as u64 } else { 0 }
    }
}
