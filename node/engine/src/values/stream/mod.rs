//! Streams: entries by ID and consumer groups, with one interface over the packed and tree forms.
//!
//! [`Stream`] reads and [`StreamEdit`] modifies. A packed stream has no groups. Its first element
//! holds the stream metadata, or is empty if the metadata can be derived from the entries. A tree's
//! list of entries can end with one more element, the [field names](field_names).

mod compact_value;
pub(crate) mod entry;
mod field_names;
pub(crate) mod group;
pub(crate) mod group_edit;
mod group_lag;
pub(crate) mod group_references;
pub(crate) mod id;
pub(crate) mod idempotent_producers;
pub(crate) mod rdb_format;
pub(crate) mod varint;

use std::cmp::Ordering;

use cairn_protocol::compat::Rule;
use cairn_store::{Edit, Record, STREAM_WORDS, SeekResult, Store, Tree, Type, Value, View};

use self::entry::Entry;
use self::field_names::FieldNames;
use self::group::Groups;
pub(crate) use self::group_lag::Progress;
use self::id::StreamId;
use self::varint::{push_varint, take_varint};
use super::hashes_and_sets::{EditError, require};
use super::packed::{Packed, PackedBuf, PackedCorruption};
use crate::base::failure::Outcome;

/// Maximum metadata overhead of a packed stream.
pub(crate) const STREAM_META_BYTES: u64 = 50;

/// The metadata word that holds the number of groups, and its flag for a list of entries that ends
/// with field names.
const GROUPS_WORD: usize = 5;
const HAS_NAMES: u64 = 1 << 63;

/// Stream metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StreamMeta {
    /// The last generated ID.
    pub(crate) last: StreamId,
    /// Total number of entries ever added.
    pub(crate) added: u64,
    /// The greatest ID deleted individually, rather than by trimming.
    pub(crate) deleted: StreamId,
    pub(crate) groups: u64,
    /// The number to assign to the next group.
    pub(crate) next_group: u64,
}

impl StreamMeta {
    fn from_words(words: [u64; STREAM_WORDS]) -> StreamMeta {
        let [ms, seq, added, deleted_ms, deleted_seq, groups, next_group] = words;
        let deleted = StreamId { ms: deleted_ms, seq: deleted_seq };
        let groups = groups & !HAS_NAMES;
        StreamMeta { last: StreamId { ms, seq }, added, deleted, groups, next_group }
    }

    fn words(&self) -> [u64; STREAM_WORDS] {
        let StreamMeta { last, added, deleted, groups, next_group } = *self;
        [last.ms, last.seq, added, deleted.ms, deleted.seq, groups, next_group]
    }

    /// Decodes the metadata from the first element of a packed stream.
    fn unpack(mut bytes: &[u8], last: StreamId, len: u64) -> Option<StreamMeta> {
        if bytes.is_empty() {
            return Some(StreamMeta { last, added: len, ..StreamMeta::default() });
        }
        let mut next = || take_varint(&mut bytes);
        let last = StreamId { ms: next()?, seq: next()? };
        let added = next()?;
        let deleted = StreamId { ms: next()?, seq: next()? };
        Some(StreamMeta { last, added, deleted, ..StreamMeta::default() })
    }

    /// Encodes the first element of a packed stream that has `len` entries, ending with ID `last`.
    fn pack(&self, last: StreamId, len: u64) -> Vec<u8> {
        let mut out = Vec::new();
        if *self != (StreamMeta { last, added: len, ..StreamMeta::default() }) {
            self.words()[..5].iter().for_each(|word| push_varint(&mut out, *word));
        }
        out
    }
}

/// A read-only view of a stream.
pub(crate) enum Stream<'a> {
    Packed(Packed<'a>),
    Tree { tree: Tree<'a>, has_names: bool },
}

impl<'a> Stream<'a> {
    /// Opens the stream in `record`.
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<Stream<'a>> {
        require(record, Type::Stream)?;
        Ok(match view.tree(record) {
            Some(tree) => Stream::of_tree(tree)?,
            None => Stream::Packed(Packed::of(record)?),
        })
    }

    #[inline]
    fn of_tree(tree: Tree<'a>) -> cairn_store::Result<Stream<'a>> {
        Ok(Stream::Tree { tree, has_names: tree.word(GROUPS_WORD)? & HAS_NAMES != 0 })
    }

    /// Returns the field names that compact entries refer to.
    fn names(&self) -> cairn_store::Result<FieldNames<'a>> {
        let Stream::Tree { tree, has_names: true } = self else { return Ok(FieldNames::default()) };
        names_in(tree.element(self.len())?)
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Stream::Packed(packed) => (packed.len() as u64).saturating_sub(1),
            Stream::Tree { tree, has_names } => tree.len().saturating_sub(u64::from(*has_names)),
        }
    }

    pub(crate) fn metadata(&self) -> cairn_store::Result<StreamMeta> {
        let packed = match self {
            Stream::Tree { tree, .. } => return Ok(StreamMeta::from_words(tree.words()?)),
            Stream::Packed(packed) => packed,
        };
        let mut entries = packed.iter();
        let first = entries.next().unwrap_or(Err(entries.corruption()))?;
        let last = match entries.last() {
            Some(entry) => entry::id_of(entry?)?,
            None => StreamId::default(),
        };
        Ok(StreamMeta::unpack(first, last, self.len()).ok_or_else(|| packed.iter().corruption())?)
    }

    /// Returns the consumer groups, or `None` for a packed stream, which has none.
    pub(crate) fn groups(&self) -> Option<Groups<'a>> {
        match self {
            Stream::Packed(_) => None,
            Stream::Tree { tree, .. } => Some(Groups(*tree)),
        }
    }

    /// Finds the first entry whose ID is at least `id`.
    pub(crate) fn seek(&self, id: StreamId) -> cairn_store::Result<SeekResult> {
        match self {
            Stream::Tree { tree, .. } => tree.seek(|element| match element {
                [field_names::MARKER, ..] => Ok(Ordering::Greater),
                entry => Ok(entry::id_of(entry)?.cmp(&id)),
            }),
            Stream::Packed(packed) => {
                let mut place = 0;
                for entry in packed.iter().skip(1) {
                    let found = entry::id_of(entry?)?;
                    if found >= id {
                        return Ok(SeekResult { place, is_there: found == id });
                    }
                    place += 1;
                }
                Ok(SeekResult { place, is_there: false })
            }
        }
    }

    /// Calls `visit` for up to `count` entries starting at index `from`, backwards if `reverse`,
    /// until it returns `false`.
    pub(crate) fn walk(
        &self,
        from: u64,
        count: u64,
        reverse: bool,
        visit: &mut dyn FnMut(Entry<'a>) -> cairn_store::Result<bool>,
    ) -> cairn_store::Result<()> {
        if count == 0 || from >= self.len() {
            return Ok(());
        }
        let mut left = if reverse { count } else { count.min(self.len() - from) };
        let names = self.names()?;
        let mut show = |stored| {
            left -= 1;
            Ok(visit(Entry { stored, names })? && left > 0)
        };
        let packed = match self {
            Stream::Tree { tree, .. } => return tree.elements(from, reverse, &mut show),
            Stream::Packed(packed) => packed,
        };
        let entries: Vec<&[u8]> = packed.iter().skip(1).collect::<Result<_, PackedCorruption>>()?;
        let from = from as usize;
        let mut shown: Box<dyn Iterator<Item = &&[u8]>> = match reverse {
            false => Box::new(entries[from..].iter()),
            true => Box::new(entries[..=from].iter().rev()),
        };
        while let Some(entry) = shown.next()
            && show(Value::Inline(entry))?
        {}
        Ok(())
    }

    /// Returns the ID of the entry at index `place`, or `None` if out of range.
    pub(crate) fn id_at(&self, place: u64) -> cairn_store::Result<Option<StreamId>> {
        let head = match self {
            _ if place >= self.len() => None,
            Stream::Tree { tree, .. } => {
                tree.element(place)?.map(|entry| entry.head()).transpose()?
            }
            Stream::Packed(packed) => packed.iter().skip(1).nth(place as usize).transpose()?,
        };
        head.map(entry::id_of).transpose()
    }
}

/// A mutable view of a stream.
pub(crate) enum StreamEdit<'e, 's> {
    Packed(&'e mut PackedBuf),
    Tree(&'e mut Edit<'s>),
}

impl StreamEdit<'_, '_> {
    /// Returns a read-only view of the current state.
    pub(crate) fn stream(&self) -> Result<Stream<'_>, EditError> {
        Ok(match self {
            StreamEdit::Packed(buf) => Stream::Packed(buf.view()),
            StreamEdit::Tree(edit) => Stream::of_tree(edit.tree()?)?,
        })
    }

    /// Returns the consumer groups. Fails with `Outgrown` if the stream is packed, which forces
    /// conversion to a tree.
    pub(crate) fn groups(&self) -> Result<Groups<'_>, EditError> {
        self.stream()?.groups().ok_or(EditError::Outgrown)
    }

    /// Appends an entry. `strings` alternates fields and values.
    pub(crate) fn push<'t>(
        &mut self,
        id: StreamId,
        strings: impl Iterator<Item = &'t [u8]> + Clone,
    ) -> Result<(), EditError> {
        match self {
            StreamEdit::Packed(buf) => match buf.push(&entry::encode(id, strings)) {
                true => Ok(()),
                false => Err(EditError::Outgrown),
            },
            StreamEdit::Tree(edit) => Ok(push_to_tree(edit, id, strings)?),
        }
    }

    /// Appends an entry that is given in the plain encoding.
    pub(crate) fn push_plain(&mut self, plain: &[u8]) -> Result<(), EditError> {
        let entry = Entry::from(Value::Inline(plain));
        entry.with_strings(|id, strings| self.push(id, strings.iter().copied()))?
    }

    /// Removes `count` entries starting at index `from`.
    pub(crate) fn remove(&mut self, from: u64, count: u64) -> Result<(), EditError> {
        match self {
            StreamEdit::Packed(buf) => {
                let spot = buf.offset_of(1 + from as usize)?;
                Ok(buf.remove(spot, count as usize)?)
            }
            StreamEdit::Tree(edit) => {
                let len = edit.len().saturating_sub(has_names(edit)?.into());
                edit.list_remove(from, count.min(len.saturating_sub(from)))?;
                Ok(remove_unused_names(edit)?)
            }
        }
    }

    /// Removes the entries at the given ascending indexes.
    pub(crate) fn remove_each(&mut self, places: &[u64]) -> Result<(), EditError> {
        match self {
            StreamEdit::Packed(_) => places.iter().rev().try_for_each(|&at| self.remove(at, 1)),
            StreamEdit::Tree(edit) => {
                edit.list_remove_each(places)?;
                Ok(remove_unused_names(edit)?)
            }
        }
    }

    /// Stores the metadata. Call this last, since the packed encoding depends on the entries.
    pub(crate) fn set_metadata(&mut self, totals: StreamMeta) -> Result<(), EditError> {
        let buf = match self {
            StreamEdit::Packed(buf) => buf,
            StreamEdit::Tree(edit) => {
                let mut words = totals.words();
                words[GROUPS_WORD] |= edit.metadata_word(GROUPS_WORD)? & HAS_NAMES;
                return Ok(edit.set_words(words)?);
            }
        };
        let len = (buf.len() as u64).saturating_sub(1);
        let last = match buf.view().iter().skip(1).last() {
            Some(entry) => entry::id_of(entry?)?,
            None => StreamId::default(),
        };
        let spot = buf.offset_of(0)?;
        match buf.replace(spot, &totals.pack(last, len))? {
            true => Ok(()),
            false => Err(EditError::Outgrown),
        }
    }

    /// Applies the name length check of engine versions before 4, which count the internal prefix
    /// against the limit.
    pub(crate) fn check_legacy_name_limit(
        &self,
        version: u16,
        name: &[u8],
    ) -> Result<(), EditError> {
        if !Rule::LongGroupNames.is_in(version) && matches!(self, StreamEdit::Tree(_)) {
            Store::check_name(name)?;
        }
        Ok(())
    }

    /// Sets a named element. Returns whether it is new.
    pub(crate) fn put(&mut self, name: &[u8], value: &[u8]) -> Result<bool, EditError> {
        match self {
            StreamEdit::Packed(_) => Err(EditError::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.put_named(name, value)?),
        }
    }

    /// Inserts a named element unless it exists. Returns whether it was inserted.
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8]) -> Result<bool, EditError> {
        match self {
            StreamEdit::Packed(_) => Err(EditError::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.add_named(name, value)?),
        }
    }

    /// Records that the stream holds data that older builds do not understand.
    pub(crate) fn mark_newer_format(&mut self) {
        if let StreamEdit::Tree(edit) = self {
            edit.mark_newer_stream();
        }
    }

    /// Removes a named element. Returns whether it existed.
    pub(crate) fn remove_named(&mut self, name: &[u8]) -> Result<bool, EditError> {
        match self {
            StreamEdit::Packed(_) => Err(EditError::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.remove_named(name)?),
        }
    }

    /// Removes the named elements in `from..to`.
    pub(crate) fn remove_named_range(&mut self, [from, to]: [Vec<u8>; 2]) -> Result<(), EditError> {
        match self {
            StreamEdit::Packed(_) => Err(EditError::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.remove_named_between(&from, &to)?),
        }
    }
}

/// Appends an entry to a tree, in compact form if its field names are known or can be added.
fn push_to_tree<'t>(
    edit: &mut Edit<'_>,
    id: StreamId,
    strings: impl Iterator<Item = &'t [u8]> + Clone,
) -> cairn_store::Result<()> {
    if !edit.is_compact() {
        return edit.list_push_back(&entry::encode(id, strings));
    }
    let has_names = has_names(edit)?;
    let names = if has_names { names_in(edit.list_last()?)? } else { FieldNames::default() };
    let fields = strings.clone().step_by(2);
    let number = if let Some(number) = names.find(fields.clone()) {
        number
    } else if let Some((number, element)) = names.with(fields) {
        if has_names {
            edit.list_set(edit.len().saturating_sub(1), &element)?;
        } else {
            edit.list_push_back(&element)?;
            set_has_names(edit, true)?;
        }
        number
    } else if has_names {
        return edit.list_insert_before_last(&entry::encode(id, strings));
    } else {
        return edit.list_push_back(&entry::encode(id, strings));
    };
    edit.list_insert_before_last(&entry::encode_compact(id, number, strings.skip(1).step_by(2)))
}

/// Removes the field names if no entry is left, so that an empty stream holds no chunk.
fn remove_unused_names(edit: &mut Edit<'_>) -> cairn_store::Result<()> {
    if edit.len() == 1 && has_names(edit)? {
        edit.list_remove(0, 1)?;
        set_has_names(edit, false)?;
    }
    Ok(())
}

#[inline]
fn names_in(last: Option<Value<'_>>) -> cairn_store::Result<FieldNames<'_>> {
    last.and_then(|last| FieldNames::of(last.as_inline()?)).ok_or_else(entry::corrupt_entry)
}

#[inline]
fn has_names(edit: &Edit<'_>) -> cairn_store::Result<bool> {
    Ok(edit.metadata_word(GROUPS_WORD)? & HAS_NAMES != 0)
}

fn set_has_names(edit: &mut Edit<'_>, has_names: bool) -> cairn_store::Result<()> {
    let mut words = edit.tree()?.words()?;
    words[GROUPS_WORD] = words[GROUPS_WORD] & !HAS_NAMES | if has_names { HAS_NAMES } else { 0 };
    edit.set_words(words)
}

/// Returns an empty packed stream.
pub(crate) fn empty() -> PackedBuf {
    let mut buf = PackedBuf::new();
    buf.push(&[]);
    buf
}

/// Converts a packed stream to tree form.
pub(crate) fn move_to_tree(buf: &PackedBuf, edit: &mut Edit<'_>) -> Outcome {
    edit.set_words(Stream::Packed(buf.view()).metadata()?.words())?;
    for entry in buf.view().iter().skip(1) {
        let entry = Entry::from(Value::Inline(entry?));
        entry.with_strings(|id, strings| push_to_tree(edit, id, strings.iter().copied()))??;
    }
    Ok(())
}

/// Returns the bytes that a packed stream's entries would count against the memory limit after
/// conversion to a tree.
pub(crate) fn unpacked_cost(buf: &PackedBuf) -> Outcome<u64> {
    let mut entries = buf.view().iter().skip(1);
    entries.try_fold(0, |sum, entry| Ok(sum + Store::element_cost(entry?.len() as u64)))
}
