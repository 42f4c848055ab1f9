//! The fast path for putting small, inline values.

use super::{Db, Delta, Key, Store};
use crate::alloc::Alloc;
use crate::blob::{self, Body, Meta, Record, content_bytes};
use crate::error::Result;
use crate::heap::Offset;
use crate::trie;

/// Summary of the blob being replaced.
struct Replaced {
    at: Offset,
    /// The blob's length, in bytes.
    len: usize,
    /// Its contribution to the counts.
    delta: Delta,
    deadline_ms: Option<u64>,
    /// Its earliest field expiry, as indexed in the expiry tree.
    of_fields: Option<u64>,
    /// The blob has no trees and references no artifact.
    is_short: bool,
}

impl Store {
    /// Puts a key and value that fit in one blob, with one trie descent and one read of the old
    /// blob.
    pub(super) fn put_inline(
        &mut self,
        db: Db,
        key: &Key<'_>,
        meta: Meta,
        value: &[u8],
    ) -> Result<()> {
        // After this, nothing can fail midway for lack of space.
        self.heap.alloc.ensure_headroom()?;
        let entry = self.own_slot(db, key.slot)?;
        let by_key = self.by_key(key);
        let place = trie::upsert(&mut self.heap, entry.trie, key.hash, &by_key)?;
        let old = place.old.map(|at| self.inspect_replaced(at)).transpose()?;
        let deadline = meta.deadline_ms.is_some();
        if let Some(old) = &old
            && old.is_short
            && old.deadline_ms.is_some() == deadline
            && self.heap.owns(old.at)?
        {
            let len = blob::blob_len(key.bytes.len(), value.len(), deadline, 0);
            if Alloc::block_bytes(old.len) == Alloc::block_bytes(len) {
                // Overwrite in place: no count or pointer changes. Hot keys take this path after
                // their first write in an epoch.
                blob::overwrite(&mut self.heap, old.at, key.bytes.len(), meta, value)?;
                return self.update_expiry((db, key, entry), old.deadline_ms, meta.deadline_ms);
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
        self.update_expiry((db, key, entry), old_deadline_ms, meta.deadline_ms)?;
        let Some(old) = old else { return Ok(()) };
        self.update_field_expiry(db, key, old.of_fields, None)?;
        if old.is_short { self.heap.free(old.at, old.len) } else { self.free_blob(old.at) }
    }

    #[inline]
    fn inspect_replaced(&self, at: Offset) -> Result<Replaced> {
        let record = Record::read_metadata(&self.heap.mem, at)?;
        let [deadline_ms, of_fields] = self.expiries_of(&record)?;
        let mut delta = Delta::default();
        delta.add(&record, 1);
        let is_short = !record.is_nested() && record.key_tree() == 0 && delta.file_bytes == 0;
        Ok(Replaced { at, len: record.len(), delta, deadline_ms, of_fields, is_short })
    }
}
