//! Short values under their keys: what most writes write.

use super::{Db, Delta, Key, Store};
use crate::alloc::Alloc;
use crate::blob::{self, Body, Meta, Record, content_bytes};
use crate::error::Result;
use crate::heap::Offset;
use crate::trie;

/// What stood in a key's place, as far as it matters once it is replaced.
struct Replaced {
    at: Offset,
    /// Bytes of the blob.
    len: usize,
    /// What it counts as.
    delta: Delta,
    deadline_ms: Option<u64>,
    /// The expiry tree knows it by this too, for its fields' sake.
    of_fields: Option<u64>,
    /// Nothing hangs below the blob, and it names no file.
    is_short: bool,
}

impl Store {
    /// Puts a value beside its key, which must both fit in a blob. The way to the key is gone once, and what
    /// it leads to is read once.
    pub(super) fn put_short(
        &mut self,
        db: Db,
        key: &Key<'_>,
        meta: Meta,
        value: &[u8],
    ) -> Result<()> {
        // From here on nothing stops half way for want of room.
        self.heap.alloc.ensure()?;
        let entry = self.own_slot(db, key.slot)?;
        let by_key = self.by_key(key);
        let place = trie::upsert(&mut self.heap, entry.trie, key.hash, &by_key)?;
        let old = place.old.map(|at| self.look_at_replaced(at)).transpose()?;
        let deadline = meta.deadline_ms.is_some();
        if let Some(old) = &old
            && old.is_short
            && old.deadline_ms.is_some() == deadline
            && self.heap.owns(old.at)?
        {
            let len = blob::blob_len(key.bytes.len(), value.len(), deadline, 0);
            if Alloc::block_bytes(old.len) == Alloc::block_bytes(len) {
                // No count changes then, and nothing points elsewhere. A key written often is written so, once
                // an epoch has a blob of its own for it.
                blob::overwrite(&mut self.heap, old.at, key.bytes.len(), meta, value)?;
                return self.redate((db, key, entry), old.deadline_ms, meta.deadline_ms);
            }
        }
        let at = blob::write(&mut self.heap, key.bytes, meta, &Body::Inline(value))?;
        place.fill(&mut self.heap, at)?;
        let mut delta = Delta {
            keys: 1,
            deadlines: deadline.into(),
            bytes: content_bytes(key.bytes.len(), value.len() as u64, deadline) as i64,
            file_bytes: 0,
        };
        if let Some(old) = &old {
            delta.subtract(old.delta);
        }
        if delta != Delta::default() {
            self.count(db, entry, delta)?;
        }
        let old_deadline_ms = old.as_ref().and_then(|old| old.deadline_ms);
        self.redate((db, key, entry), old_deadline_ms, meta.deadline_ms)?;
        let Some(old) = old else { return Ok(()) };
        self.redate_fields(db, key, old.of_fields, None)?;
        if old.is_short { self.heap.free(old.at, old.len) } else { self.free_blob(old.at) }
    }

    #[inline]
    fn look_at_replaced(&self, at: Offset) -> Result<Replaced> {
        let record = Record::read(&self.heap.mem, at)?;
        let [deadline_ms, of_fields] = self.deadlines_of(&record)?;
        let mut delta = Delta::default();
        delta.add(&record, 1);
        let is_short = !record.is_nested() && record.key_tree() == 0 && delta.file_bytes == 0;
        Ok(Replaced { at, len: record.len(), delta, deadline_ms, of_fields, is_short })
    }
}
