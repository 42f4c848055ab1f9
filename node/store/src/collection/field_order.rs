//! Insertion order of the fields of a small hash.
//!
//! Redis returns such fields in insertion order, and applications rely on it. A small field's blob
//! stores its sequence number in two unused header bytes, and the hash's blob stores the next
//! number, so the order takes no space.
//!
//! Numbers wrap after 65,535 fields. A field that outlives that many later ones sorts as new again.

use super::{Edit, Tree};
use crate::blob::{Encoding, Record, Type};
use crate::error::Result;
use crate::heap::{Heap, Offset, head};
use crate::keyspace::Visit;
use crate::layout::pool::{NUMBERED_FIELDS, blob, kind};
use crate::persist::Mem;

/// Maximum fields in an ordered hash, because iteration sorts them all first.
const FIELDS_MAX: u64 = 4096;
/// The next-number value that marks a hash's fields as unnumbered.
pub(super) const UNNUMBERED: u16 = 0;

/// Returns the sequence number for a record's next new field.
#[inline]
pub(crate) fn next_number(mem: &Mem, record: &Record<'_>) -> u16 {
    match record.ty() == Type::Hash && record.encoding() != Encoding::Hashtable {
        // This read cannot fail, because the record was decoded from the same header.
        true => mem.half(record.at + 8).map_or(UNNUMBERED, |count| (count >> 16) as u16),
        false => UNNUMBERED,
    }
}

/// Copies the next field number into a tree-backed hash's new blob.
pub(crate) fn inherit_next_number(heap: &mut Heap, at: Offset, next: u16) -> Result<()> {
    if next == UNNUMBERED {
        return Ok(());
    }
    let len = Record::read(&heap.mem, at)?.len();
    heap.set_count(at, heap.mem.half(at + 8)? | u32::from(next) << 16)?;
    heap.seal(at, len)
}

/// Returns a field's sequence number, if it has one.
pub(crate) fn number_of(mem: &Mem, field: Offset) -> Result<Option<u16>> {
    let head = head(mem, field)?;
    let [low, _, _, high] = head.count.to_le_bytes();
    Ok((head.aux & blob::TYPE_MASK == blob::NUMBERED).then_some(u16::from_le_bytes([low, high])))
}

/// Whether a field's header has unused bytes for a sequence number.
#[inline]
fn can_be_numbered(field: &Record<'_>) -> bool {
    !field.is_nested() && field.value().len() <= 0xff
}

impl<'a> Tree<'a> {
    /// Visits all members until `visit` returns `false`: in insertion order for a small hash,
    /// otherwise in hash order.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`](crate::StoreError::Corrupt) when a block on the path is corrupt.
    pub fn for_each_ordered(&self, visit: &mut Visit<'_, 'a>) -> Result<()> {
        if self.next_number == UNNUMBERED || self.roots.len > FIELDS_MAX {
            return self.for_each(visit);
        }
        let mut fields = Vec::with_capacity(self.roots.len as usize);
        crate::trie::visit_from(self.mem(), self.roots.tree, 0, &mut |_, entries| {
            entries.iter().for_each(|&entry| self.mem().prefetch(entry));
            fields.extend(entries.iter().map(|&entry| (None, entry)));
            Ok(true)
        })?;
        for (place, at) in &mut fields {
            *place =
                number_of(self.mem(), *at)?.map(|number| number.wrapping_sub(self.next_number));
        }
        // Unnumbered fields come first. Break ties by hash, since offsets differ between replicas.
        let hash =
            |at| Record::read(self.mem(), at).map_or(0, |it| it.key_hash(&self.view.hash_key));
        fields.sort_unstable_by(|one, other| {
            one.0.cmp(&other.0).then_with(|| hash(one.1).cmp(&hash(other.1)))
        });
        for (_, at) in fields {
            let field = Record::read(self.mem(), at)?;
            if self.is_visible(&field) && !visit(&field)? {
                break;
            }
        }
        Ok(())
    }
}

impl Edit<'_> {
    /// Makes a small hash track the insertion order of new fields. Older builds cannot read such
    /// fields.
    pub fn keep_order(&mut self) {
        if self.ty == Type::Hash && self.next_number == UNNUMBERED {
            self.next_number = 1;
        }
    }

    /// Sets the sequence number of the next new field.
    pub(crate) fn set_next_number(&mut self, next: u16) {
        self.next_number = next;
    }

    /// Adds or replaces a member, with the sequence number that it has in another copy of the hash.
    pub(crate) fn put_numbered(
        &mut self,
        name: &[u8],
        value: &[u8],
        deadline_ms: Option<u64>,
        number: Option<u16>,
    ) -> Result<()> {
        let name = self.member_key(name);
        let at = self.write_member_with_expiry(&name, value, deadline_ms)?;
        let field = Record::read(&self.store.heap.mem, at)?;
        self.write_number(at, field.len(), number.filter(|_| can_be_numbered(&field)))?;
        // Keep linking from assigning another number.
        let next = std::mem::replace(&mut self.next_number, UNNUMBERED);
        let done = self.replace_member(&name, at);
        self.next_number = next;
        done.map(drop)
    }

    /// Gives a field's new blob the sequence number of the blob it replaces, or else the next one.
    #[inline]
    pub(super) fn assign_number(&mut self, at: Offset, old: Option<Offset>) -> Result<()> {
        let is_small = self.encoding != Encoding::Hashtable && self.len <= FIELDS_MAX;
        if self.next_number == UNNUMBERED || !is_small {
            return Ok(());
        }
        let field = Record::read_metadata(&self.store.heap.mem, at)?;
        let (len, is_short) = (field.len(), can_be_numbered(&field));
        let number = match old {
            _ if !is_short => None,
            Some(old) if self.was_live(old)? => number_of(&self.store.heap.mem, old)?,
            _ => {
                let next = self.next_number.checked_add(1).unwrap_or(1);
                Some(std::mem::replace(&mut self.next_number, next))
            }
        };
        self.write_number(at, len, number)
    }

    /// Stores a sequence number in a field's new blob of `len` bytes.
    #[inline]
    fn write_number(&mut self, at: Offset, len: usize, number: Option<u16>) -> Result<()> {
        let Some([low, high]) = number.map(u16::to_le_bytes) else { return Ok(()) };
        self.store.features |= NUMBERED_FIELDS;
        let heap = &mut self.store.heap;
        let head = head(&heap.mem, at)?;
        let count = head.count | u32::from_le_bytes([low, 0, 0, high]);
        heap.set_head(at, kind::BLOB, head.aux | blob::NUMBERED, count)?;
        heap.seal(at, len)
    }
}
