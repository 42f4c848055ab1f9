//! Whole-slot operations: load, changes since an earlier state, and dropping.

use std::collections::HashSet;

use cairn_protocol::slot::SlotId;

use super::walk::cursor_at;
use super::{Db, Delta, Key, Record, Store, View};
use crate::error::Result;
use crate::heap::{Cell, Offset};
use crate::keyspace::DropList;
use crate::layout::pool::{dropped, root};
use crate::trie::earliest_expiry::{EarliestExpiry, ExpiryChange};
use crate::trie::visit_from;

/// A change to a key.
pub enum Change<'c, 'a> {
    /// The key was added or modified.
    Put(&'c Record<'a>),
    /// The key with this name was deleted.
    Deleted(&'c [u8]),
}

/// Callback for each change.
pub type EachChange<'c, 'a> = dyn FnMut(Change<'_, 'a>) -> Result<()> + 'c;

impl<'a> View<'a> {
    /// Returns a slot's number of keys with a TTL, and its total bytes.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a slot block is not where it should be.
    pub fn slot_load(&self, db: Db, slot: SlotId) -> Result<(u64, u64)> {
        match self.slot_entry(db, slot)? {
            Some(entry) => Ok((self.mem.word(entry.at + 8)? >> 32, self.mem.word(entry.at + 16)?)),
            None => Ok((0, 0)),
        }
    }

    /// Visits a slot's changes since `before`, an earlier state of the same pool, or all its keys
    /// without one. Keys that were only relocated may also be reported.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block on the path is corrupt; any error from `each`.
    pub fn changes_in_slot(
        &self,
        before: Option<&View<'_>>,
        db: Db,
        slot: SlotId,
        each: &mut EachChange<'_, 'a>,
    ) -> Result<()> {
        let trie = self.trie_of(db, slot)?;
        let trie_before = before.map_or(Ok(0), |before| before.trie_of(db, slot))?;
        if trie == trie_before {
            return Ok(());
        }
        // Blocks visible to a view are immutable, so a changed value has a new offset.
        let mut gone: HashSet<Offset> = HashSet::new();
        if trie_before != 0 {
            visit_from(self.mem, trie_before, 0, &mut |_, entries| {
                gone.extend(entries.iter());
                Ok(true)
            })?;
        }
        if trie_before == 0 && self.is_paged() {
            let count = self.slot_len(db, slot)? as usize;
            self.read_keys_ahead(db, cursor_at(slot.get().into(), 0), count);
        }
        if trie != 0 {
            visit_from(self.mem, trie, 0, &mut |_, entries| {
                self.mem.read_blocks_ahead(entries.iter().copied().filter(|it| !gone.contains(it)));
                for &entry in entries.iter() {
                    if !gone.remove(&entry) {
                        each(Change::Put(&Record::read(self.mem, entry)?))?;
                    }
                }
                Ok(true)
            })?;
        }
        for entry in gone {
            let record = Record::read(self.mem, entry)?;
            let name = record.key()?;
            if self.get(db, &self.key(&name))?.is_none() {
                each(Change::Deleted(&name))?;
            }
        }
        Ok(())
    }
}

impl Store {
    /// Empties a slot in one of the databases 0 to 15. Its keys are freed lazily, but their expiry
    /// tree entries are removed now, one by one.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`] when even the reserve is exhausted;
    /// [`crate::StoreError::Corrupt`].
    pub fn drop_slot(&mut self, db: Db, slot: SlotId) -> Result<()> {
        self.within(db, |store| store.drop_slot_within(db, slot))
    }

    fn drop_slot_within(&mut self, db: Db, slot: SlotId) -> Result<()> {
        let trie = self.view().trie_of(db, slot)?;
        if trie == 0 {
            return Ok(());
        }
        let (view, mut deadlines) = (self.view(), Vec::new());
        // The keys may be on disk, so read them only if the expiry tree may list one.
        let may_be_listed = view.row_word(db, root::EXPIRY)? != 0
            || view.row_word(db, root::EXPIRES)? & root::UNLISTED == 0
                && view.slot_load(db, slot)?.0 > 0;
        if may_be_listed {
            view.changes_in_slot(None, db, slot, &mut |change| {
                if let Change::Put(record) = change
                    && let of_key = self.expiries_of(record)?
                    && of_key != [None; 2]
                {
                    deadlines.push((of_key, record.key_hash(&self.hash_key)));
                }
                Ok(())
            })?;
        }
        let entry = self.own_slot(db, slot)?;
        for ([deadline_ms, of_fields], hash) in deadlines {
            let key = Key { bytes: &[], slot, hash };
            self.remove_if_listed(db, &key, deadline_ms)?;
            self.update_field_expiry(db, &key, of_fields, None)?;
        }
        let redating = ExpiryChange {
            old: EarliestExpiry::below(self.mem(), trie),
            new: EarliestExpiry::NEVER,
        };
        self.drop_tree(DropList::LIVE, trie, dropped::KEYS)?;
        let counts = self.heap.get(Cell { at: entry.trie.at + 8 })?;
        let bytes = self.heap.get(Cell { at: entry.trie.at + 16 })?;
        let delta = Delta {
            file_bytes: 0,
            keys: -((counts & 0xffff_ffff) as i64),
            deadlines: -((counts >> 32) as i64),
            bytes: -(bytes as i64),
        };
        self.count(db, entry, delta)?;
        self.heap.set(entry.trie, 0)?;
        self.update_path_expiry((db, &Key { slot, ..Key::default() }, entry), redating)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use std::sync::Arc;

    use super::*;
    use crate::blob::{Encoding, Meta, Type};
    use crate::check::check;
    use crate::media::HeapMedia;
    use crate::persist::Mem;
    use crate::pool::{Checkpointer, PoolOptions};

    fn pool() -> (Arc<Mem>, Store, Checkpointer) {
        let options =
            PoolOptions { capacity_bytes: 32 << 20, new_hash_key: [1, 2], new_uuid: [3; 16] };
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(40 << 20))));
        let (store, checkpointer, _) = Store::open(Arc::clone(&mem), &options).unwrap();
        (mem, store, checkpointer)
    }

    fn put(store: &mut Store, name: &str, value: &str, deadline_ms: Option<u64>) {
        let key = store.key(name.as_bytes());
        let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms };
        store.put(Db(0), &key, meta, value.as_bytes()).unwrap();
    }

    fn changes(
        view: &View<'_>,
        before: Option<&View<'_>>,
        slot: SlotId,
    ) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        view.changes_in_slot(before, Db(0), slot, &mut |change| {
            match change {
                Change::Put(record) => {
                    found.insert(text(&record.key()?), text(&record.value().to_vec()?));
                }
                Change::Deleted(name) => {
                    found.insert(text(name), "(gone)".to_owned());
                }
            }
            Ok(())
        })
        .unwrap();
        found
    }

    #[test]
    fn only_changed_keys_are_reported() {
        let (_mem, mut store, _checkpointer) = pool();
        for n in 0..500 {
            put(&mut store, &format!("{{a}}{n}"), "old", (n % 2 == 0).then_some(1 << 40));
        }
        let slot = store.key(b"{a}").slot;
        let first = store.pin();
        assert_eq!(changes(&first.view(), None, slot).len(), 500);
        put(&mut store, "{a}7", "new", None);
        put(&mut store, "{a}new", "more", None);
        put(&mut store, "{b}7", "elsewhere", None);
        let gone = store.key(b"{a}9");
        assert!(store.remove(Db(0), &gone).unwrap());
        let second = store.pin();
        let found = changes(&second.view(), Some(&first.view()), slot);
        let wanted = [("{a}7", "new"), ("{a}9", "(gone)"), ("{a}new", "more")];
        assert_eq!(found, wanted.map(|(a, b)| (a.to_owned(), b.to_owned())).into());
        assert!(changes(&second.view(), Some(&second.view()), slot).is_empty());
    }

    #[test]
    fn dropping_a_slot_leaves_other_slots_intact() {
        let (mem, mut store, mut checkpointer) = pool();
        for n in 0..400 {
            put(&mut store, &format!("{{a}}{n}"), "v", (n % 3 == 0).then_some(1000 + n));
            put(&mut store, &format!("{{b}}{n}"), "v", (n % 3 == 0).then_some(1000 + n));
        }
        let (a, b) = (store.key(b"{a}").slot, store.key(b"{b}").slot);
        assert_eq!(store.view().slot_load(Db(0), a).unwrap().0, 134);
        store.drop_slot(Db(0), a).unwrap();
        store.drop_slot(Db(0), a).unwrap();
        assert_eq!((store.len(Db(0)), store.expires(Db(0))), (400, 134));
        assert_eq!(store.view().slot_len(Db(0), a).unwrap(), 0);
        assert_eq!(store.view().slot_len(Db(0), b).unwrap(), 400);
        let (_, name) = store.next_expired(2000).unwrap().expect("one of the others");
        assert!(name.starts_with(b"{b}"));
        while store.reclaim(64).unwrap() {}
        let sealed = store.seal().expect("there is something to commit");
        store.release(checkpointer.checkpoint(sealed).unwrap());
        drop((store, checkpointer));
        let report = check(mem, true, &mut |_, _| {}).unwrap();
        assert!(report.is_clean(), "{report:?}");
    }
}
