//! List updates, including conversion from packed to tree form.

use cairn_store::{Encoding, Key, Meta, Store, Type};

use super::{ReadContext, Touch, WriteContext};
use crate::base::failure::Outcome;
use crate::values::hashes_and_sets::{EditError, require};
use crate::values::list::{List, ListEdit, move_to_tree};
use crate::values::packed::{Packed, PackedBuf};

/// Returns the maximum growth from adding these elements. It is 0 for none, so that removals are
/// never rejected.
pub(crate) fn cost_of<'e>(elements: impl Iterator<Item = &'e [u8]>) -> u64 {
    elements.fold(0, |sum, element| sum.saturating_add(Store::element_cost(element.len() as u64)))
}

/// Metadata of a new list.
const NEW_LIST_META: Meta =
    Meta { ty: Type::List, encoding: Encoding::Listpack, deadline_ms: None };

impl<'a> ReadContext<'a> {
    /// Returns the list at `key`, or `None` if the key is missing or expired.
    #[inline]
    pub(crate) fn list(&mut self, key: &[u8]) -> Outcome<Option<List<'a>>> {
        match self.find(key, Touch::Use)? {
            Some(record) => List::of(&self.view, &record).map(Some),
            None => Ok(None),
        }
    }
}

impl WriteContext<'_> {
    /// Calls `read` with the list at the key, if the key exists now.
    pub(crate) fn read_list<T>(
        &mut self,
        key: &Key<'_>,
        read: impl FnOnce(&List<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |view, record| read(&List::of(view, record)?))
    }

    /// Updates a list, creating it if missing and deleting it if it becomes empty. `cost` is the
    /// maximum growth in tree form. `change` must modify the list; it is rerun on a tree if the
    /// packed form overflows.
    #[inline]
    pub(crate) fn change_list<T>(
        &mut self,
        key: &Key<'_>,
        cost: u64,
        mut change: impl FnMut(&mut ListEdit<'_, '_>) -> Result<T, EditError>,
    ) -> Outcome<T> {
        let mut buf = PackedBuf::new();
        let held = self.load_packed(key, Type::List, &mut buf)?;
        let (mut meta, bytes) = match held {
            Some((_, _, Some(found))) => {
                self.reserve_unless_free(cost, cost)?;
                let done =
                    self.edit_at(key, found, |edit| Ok((change(&mut ListEdit::Tree(edit))?, true)));
                return done.map_err(EditError::into_failure);
            }
            Some((meta, bytes, None)) => (meta, bytes),
            None => (NEW_LIST_META, 0),
        };
        let encoding = &mut meta.encoding;
        match change(&mut ListEdit::Packed { buf: &mut buf, encoding }) {
            Ok(answer) => {
                self.put_packed(key, cost, meta, bytes, &buf)?;
                Ok(answer)
            }
            Err(EditError::Outgrown) => self.promote_list(key, cost, change),
            Err(EditError::Failure(failure)) => Err(failure),
        }
    }

    /// Loads a list or stream into `buf` if it is packed. Returns its metadata, and its size if
    /// it is packed, or else its record's offset.
    #[inline]
    pub(super) fn load_packed(
        &mut self,
        key: &Key<'_>,
        ty: Type,
        buf: &mut PackedBuf,
    ) -> Outcome<Option<(Meta, u64, Option<u64>)>> {
        self.find(key, |record| {
            require(record, ty)?;
            if record.value().is_tree() {
                return Ok((record.meta, 0, Some(record.offset())));
            }
            buf.load(&Packed::of(record)?);
            Ok((record.meta, record.bytes(), None))
        })
    }

    /// Converts an overflowing packed list to a tree and reruns the change.
    #[cold]
    fn promote_list<T>(
        &mut self,
        key: &Key<'_>,
        cost: u64,
        mut change: impl FnMut(&mut ListEdit<'_, '_>) -> Result<T, EditError>,
    ) -> Outcome<T> {
        // Discard the failed attempt's buffer.
        let mut buf = PackedBuf::new();
        let meta =
            self.load_packed(key, Type::List, &mut buf)?.map_or(NEW_LIST_META, |(meta, ..)| meta);
        let mut moved_bytes = Store::cost(key.bytes.len(), 0) + Store::list_cost();
        for entry in buf.view().iter() {
            moved_bytes += Store::element_cost(entry?.len() as u64);
        }
        self.reserve_unless_free(cost, cost.saturating_add(moved_bytes))?;
        let done = self.build(key, meta, |edit| {
            move_to_tree(&buf, edit)?;
            change(&mut ListEdit::Tree(edit))
        });
        done.map_err(EditError::into_failure)
    }

    /// Replaces the key with a list built by `fill`. Space must already be reserved.
    pub(crate) fn put_new_list(
        &mut self,
        key: &Key<'_>,
        fill: impl FnMut(&mut ListEdit<'_, '_>) -> Result<(), EditError>,
    ) -> Outcome {
        self.remove_silently(key)?;
        self.change_list(key, 0, fill)
    }
}
