//! Changing the list at a key, whatever its form, and the step from one form to the other.

use cairn_store::{Encoding, Key, Meta, Store, Type};

use super::{ReadContext, Touch, WriteContext};
use crate::base::failure::Outcome;
use crate::values::list::{List, ListEdit, move_to_tree};
use crate::values::members::{Stop, require};
use crate::values::packed::{Packed, PackedBuf};

/// What adding elements of these lengths may add to the content. Without elements, 0: what only
/// removes is never refused.
pub(crate) fn cost_of<'e>(elements: impl Iterator<Item = &'e [u8]>) -> u64 {
    elements.fold(0, |sum, element| sum.saturating_add(Store::element_cost(element.len() as u64)))
}

/// A list made where there is none.
const FRESH: Meta = Meta { ty: Type::List, encoding: Encoding::Listpack, deadline_ms: None };

impl<'a> ReadContext<'a> {
    /// The list at the key, if the key exists now.
    #[inline]
    pub(crate) fn list(&mut self, key: &[u8]) -> Outcome<Option<List<'a>>> {
        match self.find(key, Touch::Use)? {
            Some(record) => List::of(&self.view, &record).map(Some),
            None => Ok(None),
        }
    }
}

impl WriteContext<'_> {
    /// What `read` makes of the list at the key, if the key exists now.
    pub(crate) fn read_list<T>(
        &mut self,
        key: &Key<'_>,
        read: impl FnOnce(&List<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |view, record| read(&List::of(view, record)?))
    }

    /// Changes the list at a key, which is made where there is none and goes when nothing is left
    /// of it. `cost` is what the change may add to the content, elements counted as in a tree.
    /// `change` must change something; it starts over on a tree when the packed form is full.
    #[inline]
    pub(crate) fn change_list<T>(
        &mut self,
        key: &Key<'_>,
        cost: u64,
        mut change: impl FnMut(&mut ListEdit<'_, '_>) -> Result<T, Stop>,
    ) -> Outcome<T> {
        let mut buf = PackedBuf::new();
        let held = self.hold_packed(key, Type::List, &mut buf)?;
        let (mut meta, bytes) = match held {
            Some((_, _, true)) => {
                self.reserve_unless_free(cost, cost)?;
                let done = self.edit(key, |edit| Ok((change(&mut ListEdit::Tree(edit))?, true)));
                return done.map_err(Stop::into_failure);
            }
            Some((meta, bytes, false)) => (meta, bytes),
            None => (FRESH, 0),
        };
        let encoding = &mut meta.encoding;
        match change(&mut ListEdit::Packed { buf: &mut buf, encoding }) {
            Ok(answer) => {
                self.put_packed(key, cost, meta, bytes, &buf)?;
                Ok(answer)
            }
            Err(Stop::Outgrown) => self.outgrow_list(key, cost, change),
            Err(Stop::Failure(failure)) => Err(failure),
        }
    }

    /// Reads the packed list or stream at a key into `buf`; says how it is kept, how many bytes of content
    /// it is, and whether it is in a tree.
    #[inline]
    pub(super) fn hold_packed(
        &mut self,
        key: &Key<'_>,
        ty: Type,
        buf: &mut PackedBuf,
    ) -> Outcome<Option<(Meta, u64, bool)>> {
        self.find_in(self.db, key, |view, record| {
            require(record, ty)?;
            let is_tree = view.tree(record).is_some();
            if !is_tree {
                buf.load(&Packed::of(record)?);
            }
            Ok((record.meta, record.bytes(), is_tree))
        })
    }

    /// The change that the packed form had no room for, made on a tree of what was there before.
    #[cold]
    fn outgrow_list<T>(
        &mut self,
        key: &Key<'_>,
        cost: u64,
        mut change: impl FnMut(&mut ListEdit<'_, '_>) -> Result<T, Stop>,
    ) -> Outcome<T> {
        // What the attempt left in the buffer is of no use.
        let mut buf = PackedBuf::new();
        let meta = self.hold_packed(key, Type::List, &mut buf)?.map_or(FRESH, |(meta, ..)| meta);
        let mut moved_bytes = Store::cost(key.bytes.len(), 0) + Store::list_cost();
        for entry in buf.view().iter() {
            moved_bytes += Store::element_cost(entry?.len() as u64);
        }
        self.reserve_unless_free(cost, cost.saturating_add(moved_bytes))?;
        let done = self.build(key, meta, |edit| {
            move_to_tree(&buf, edit)?;
            change(&mut ListEdit::Tree(edit))
        });
        done.map_err(Stop::into_failure)
    }

    /// Makes the key a list of what `fill` puts into a new one, whatever it was. There must be room for it.
    pub(crate) fn put_new_list(
        &mut self,
        key: &Key<'_>,
        fill: impl FnMut(&mut ListEdit<'_, '_>) -> Result<(), Stop>,
    ) -> Outcome {
        self.remove_unseen(key)?;
        self.change_list(key, 0, fill)
    }
}
