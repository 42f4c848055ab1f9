//! Where keys lie in a paged pool. Their places are not replicated state.

use super::{Db, Key, Store};
use crate::alloc::{Alloc, slab_of};
use crate::blob::Record;
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::{PAGE, SLAB};

/// Larger blobs share too little of their pages to be worth moving.
const MOVED_BYTES_MAX: usize = PAGE as usize / 2;
/// Maximum blocks that count as each other's neighbors.
const NEIGHBORS_MAX: u64 = 64;

impl Store {
    /// Moves a small key next to the blocks written most recently. Hot keys that are moved thus share
    /// their pages with each other instead of with cold ones. Returns whether it was moved.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`], or the file cannot grow. The key is unchanged.
    pub fn move_to_recent(&mut self, db: Db, key: &Key<'_>) -> Result<bool> {
        // A snapshot or fork would keep the old copy.
        let is_shared = self.heap.keep_upto > 0 || self.view().shared_upto(db)? > 0;
        if db.0 >= Db::CLASSIC || is_shared || self.is_speculating() {
            return Ok(false);
        }
        let found = self.get(db, key)?.filter(|record| record.len() <= MOVED_BYTES_MAX);
        let Some(at) = found.map(|record| record.at) else { return Ok(false) };
        if self.heap.alloc.is_low_on_slabs() || self.heap.owns(at)? {
            return Ok(false);
        }
        self.heap.alloc.ensure_headroom()?;
        self.own_blob(db, key).map(|_| true)
    }

    /// Returns the keys of `db` that lie next to the block at `at`, with their hashes. They were
    /// written at about the same time, and cost one read from the disk. Within a probe, it finds all
    /// missing pages at once.
    pub fn keys_near(&self, db: Db, at: Offset) -> Vec<(u64, Record<'_>)> {
        let (view, alloc) = (self.view(), &self.heap.alloc);
        let Some((slab, within)) = slab_of(at) else { return Vec::new() };
        let Ok(Some((class, bits))) = alloc.slab_in_use(slab) else { return Vec::new() };
        let Some(bytes) = Alloc::class_bytes(class) else { return Vec::new() };
        let first = within / bytes / NEIGHBORS_MAX * NEIGHBORS_MAX;
        let indexes = first..(first + NEIGHBORS_MAX).min(SLAB / bytes);
        let is_taken = |index: &u64| {
            bits.get(*index as usize / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
        };
        let key_at = |index| {
            // The block may be dead, or belong to a collection or to another database.
            let record = Record::read(view.mem, at - within + index * bytes).ok()?;
            let name = (record.key_tree() == 0).then(|| record.key())?.ok()?;
            let key = view.key(&name);
            (view.get(db, &key).ok()??.at == record.at).then_some((key.hash, record))
        };
        indexes.filter(is_taken).filter_map(key_at).collect()
    }
}
