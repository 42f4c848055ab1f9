//! Streams: a list of entries, and a second list of metadata.
//!
//! Entries are opaque to the store, so searches take a comparator. The second list holds name-value
//! pairs, sorted by name. Stream-wide metadata is stored as words in the key's blob, which every
//! change rewrites anyway.

use std::cmp::Ordering;

use super::list::{ListPart, list_bytes};
use super::{Edit, Tree};
use crate::blob::Value;
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset};
use crate::layout::pool::{NEWER_STREAMS, blob as fields, named as layout};
use crate::list::{self, ListCursor, SeekResult, Sum};
use crate::persist::Mem;

/// Number of stream-wide metadata words.
pub const STREAM_WORDS: usize = fields::STREAM_WORDS;

/// Index of the word that holds the metadata list's accounted size, counted from the blob's first
/// collection field.
const SECOND_LIST_SIZE_WORD: usize = fields::ROOTS_FIELDS / 8;

/// A position among the names of the [`Tree`] that returned it.
#[derive(Clone, Copy, Debug)]
pub struct NameCursor(ListCursor);

/// A name and its value.
type Named<'a> = (&'a [u8], &'a [u8]);

/// Splits an element into its name and value.
fn split(element: &[u8]) -> Option<Named<'_>> {
    let (len, rest) = match *element.first()? {
        layout::LONG => {
            let len = u16::from_le_bytes([*element.get(1)?, *element.get(2)?]);
            (usize::from(len), element.get(3..)?)
        }
        len => (usize::from(len), element.get(1..)?),
    };
    rest.split_at_checked(len)
}

fn named<'a>(element: Value<'a>, root: Offset) -> Result<Named<'a>> {
    let found = element.as_inline().and_then(split);
    found.ok_or_else(|| StoreError::corrupt("an element without a name", root))
}

/// Encodes a name and value as an element.
fn encode_named(name: &[u8], value: &[u8]) -> Vec<u8> {
    let len = name.len() + value.len();
    assert!(len <= layout::ELEMENT_MAX, "a name and its value have {len} bytes");
    let mut element = Vec::with_capacity(3 + len);
    match u8::try_from(name.len()) {
        Ok(len) if len != layout::LONG => element.push(len),
        _ => {
            let len = (name.len() as u16).to_le_bytes();
            element.extend_from_slice(&[layout::LONG, len[0], len[1]]);
        }
    }
    element.extend_from_slice(name);
    element.extend_from_slice(value);
    element
}

/// Finds a name's position in a stream's metadata list.
fn seek_name(mem: &Mem, root: Offset, name: &[u8]) -> Result<ListCursor> {
    list::seek_anywhere(mem, root, |element| {
        let found = split(element).map(|(found, _)| found.cmp(name));
        found.ok_or_else(|| StoreError::corrupt("an element without a name", root))
    })
}

/// Whether a stream's metadata list is sorted by name.
pub(crate) fn names_are_sorted(mem: &Mem, root: Offset) -> Result<bool> {
    let (mut last, mut sorted): (Option<&[u8]>, bool) = (None, true);
    list::walk(mem, root, 0, false, &mut |element| {
        let (name, _) = named(element, root)?;
        sorted &= last.is_none_or(|last| last < name);
        last = Some(name);
        Ok(sorted)
    })?;
    Ok(sorted)
}

/// Returns the accounted sizes of a whole stream and of its second list.
pub(crate) fn stream_accounted_bytes(entries: Sum, secondary: Sum) -> (u64, u64) {
    let [entries, secondary] = [entries, secondary].map(|sum| list_bytes(list::content_bytes(sum)));
    (entries + secondary, secondary)
}

impl<'a> Tree<'a> {
    /// Returns the stream-wide metadata words.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a block on the path is corrupt.
    pub fn words(&self) -> Result<[u64; STREAM_WORDS]> {
        let mut words = [0; STREAM_WORDS];
        for (index, word) in words.iter_mut().enumerate() {
            *word = self.word(index)?;
        }
        Ok(words)
    }

    /// Returns one of the [`words`](Tree::words).
    ///
    /// # Errors
    /// As [`Tree::words`].
    #[inline]
    pub fn word(&self, index: usize) -> Result<u64> {
        debug_assert!(index < STREAM_WORDS);
        self.mem().word(Cell::new(self.fields, SECOND_LIST_SIZE_WORD + 1 + index).at)
    }

    /// Searches a sorted list. `compare` compares an element, or its first chunk, with the target.
    ///
    /// # Errors
    /// As [`Tree::words`]; any error from `compare`.
    pub fn seek(&self, compare: impl FnMut(&'a [u8]) -> Result<Ordering>) -> Result<SeekResult> {
        Ok(list::seek(self.mem(), self.roots.tree, compare)?.sought)
    }

    /// Returns the value stored under `name` in the second list.
    ///
    /// # Errors
    /// As [`Tree::words`].
    pub fn named(&self, name: &[u8]) -> Result<Option<&'a [u8]>> {
        let root = self.roots.order;
        let found = seek_name(self.mem(), root, name)?.found(self.mem())?;
        found.map(|element| Ok(named(element, root)?.1)).transpose()
    }

    /// Counts the names that sort before `name`, which need not exist.
    ///
    /// # Errors
    /// As [`Tree::words`].
    pub fn names_before(&self, name: &[u8]) -> Result<u64> {
        Ok(seek_name(self.mem(), self.roots.order, name)?.sought.place)
    }

    /// Visits name-value pairs from `name` on, or with `reverse` those before it in descending
    /// order, until `visit` returns `false`.
    ///
    /// # Errors
    /// As [`Tree::words`]; any error from `visit`.
    pub fn named_from(
        &self,
        name: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]) -> Result<bool>,
    ) -> Result<()> {
        let (mem, root) = (self.mem(), self.roots.order);
        let spot = seek_name(mem, root, name)?;
        let mut show = |element| {
            let (name, value) = named(element, root)?;
            visit(name, value)
        };
        if reverse { spot.walk_back(mem, root, &mut show) } else { spot.walk(mem, root, &mut show) }
    }

    /// Returns the position of a name, which need not exist.
    ///
    /// # Errors
    /// As [`Tree::words`].
    pub fn seek_name(&self, name: &[u8]) -> Result<NameCursor> {
        seek_name(self.mem(), self.roots.order, name).map(NameCursor)
    }

    /// Returns the positions of many names, from one descent.
    ///
    /// # Errors
    /// As [`Tree::words`].
    pub fn seek_names<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Result<Vec<NameCursor>> {
        let (root, mut sorted) = (self.roots.order, Vec::from_iter(names.zip(0..)));
        sorted.sort();
        let (names, places): (Vec<_>, Vec<usize>) = sorted.into_iter().unzip();
        let name_of = |element| Ok(named(Value::Inline(element), root)?.0);
        let mut cursors = vec![NameCursor(ListCursor::FIRST); names.len()];
        for (at, cursor) in
            places.into_iter().zip(list::seek_all(self.mem(), root, &names, name_of)?)
        {
            cursors[at] = NameCursor(cursor);
        }
        Ok(cursors)
    }

    /// Returns the first name-value pair at or after a position.
    ///
    /// # Errors
    /// As [`Tree::words`].
    pub fn first_named_from(&self, NameCursor(spot): &NameCursor) -> Result<Option<Named<'a>>> {
        let (root, mut first) = (self.roots.order, None);
        spot.walk(self.mem(), root, &mut |element| {
            first = Some(named(element, root)?);
            Ok(false)
        })?;
        Ok(first)
    }

    /// Returns the last name-value pair before `name`, with its index.
    ///
    /// # Errors
    /// As [`Tree::words`].
    pub fn last_named_before(&self, name: &[u8]) -> Result<Option<(u64, Named<'a>)>> {
        let (root, mut last) = (self.roots.order, None);
        let spot = seek_name(self.mem(), root, name)?;
        spot.walk_back(self.mem(), root, &mut |element| {
            last = Some((spot.sought.place - 1, named(element, root)?));
            Ok(false)
        })?;
        Ok(last)
    }

    /// Visits name-value pairs forwards, starting at the last one before a position.
    ///
    /// # Errors
    /// As [`Tree::named_from`].
    pub fn named_from_before(
        &self,
        NameCursor(spot): &NameCursor,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]) -> Result<bool>,
    ) -> Result<()> {
        let (mem, root, mut should_continue) = (self.mem(), self.roots.order, true);
        let mut show = |element| named(element, root).and_then(|(name, value)| visit(name, value));
        spot.walk_back(mem, root, &mut |element| {
            should_continue = show(element)?;
            Ok(false)
        })?;
        if should_continue { spot.walk(mem, root, &mut show) } else { Ok(()) }
    }
}

impl Edit<'_> {
    fn word(&self, index: usize) -> Cell {
        Cell::new(self.fields.at, SECOND_LIST_SIZE_WORD + index)
    }

    pub(super) fn second_list_bytes(&self) -> Result<u64> {
        self.store.heap.get(self.word(0))
    }

    pub(super) fn set_second_list_bytes(&mut self, bytes: u64) -> Result<()> {
        self.store.heap.set(self.word(0), bytes)
    }

    /// Like [`Tree::word`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    #[inline]
    pub fn metadata_word(&self, index: usize) -> Result<u64> {
        debug_assert!(index < STREAM_WORDS);
        self.store.heap.get(self.word(1 + index))
    }

    /// Sets the stream-wide metadata words.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub fn set_words(&mut self, words: [u64; STREAM_WORDS]) -> Result<()> {
        assert!(self.ty.has_two_lists(), "no other collection has them");
        (1..).zip(words).try_for_each(|(index, word)| self.store.heap.set(self.word(index), word))
    }

    /// Sets [`NEWER_STREAMS`], so that builds that would treat this stream as corrupt refuse the
    /// pool.
    pub fn mark_newer_stream(&mut self) {
        self.store.features |= NEWER_STREAMS;
    }

    /// Inserts or replaces a named value. Returns whether the name is new.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    ///
    /// # Panics
    /// If name and value exceed 1,000 bytes, not counting one name accepted by
    /// [`check_name`](super::Store::check_name).
    pub fn put_named(&mut self, name: &[u8], value: &[u8]) -> Result<bool> {
        self.write_named(name, value, true)
    }

    /// Inserts a named value unless the name exists. Returns whether it is new.
    ///
    /// # Errors
    /// As [`Edit::put_named`].
    pub fn add_named(&mut self, name: &[u8], value: &[u8]) -> Result<bool> {
        self.write_named(name, value, false)
    }

    /// Like [`Edit::put_named`] without its search, for a name that is at `index`.
    ///
    /// # Errors
    /// As [`Edit::put_named`].
    pub fn replace_named_at(&mut self, index: u64, name: &[u8], value: &[u8]) -> Result<()> {
        debug_assert!(self.tree()?.names_before(name)? == index, "another name is there");
        let element = encode_named(name, value);
        self.with_element(ListPart::Secondary, &element, |list, item| list.set(index, item))
    }

    fn write_named(&mut self, name: &[u8], value: &[u8], replaces: bool) -> Result<bool> {
        let element = encode_named(name, value);
        let root = self.store.heap.get(self.order_cell())?;
        let spot = seek_name(&self.store.heap.mem, root, name)?;
        let SeekResult { place, is_there: is_found } = spot.sought;
        if is_found && !replaces || list::overwrite_found(&mut self.store.heap, &spot, &element)? {
            return Ok(false);
        }
        self.with_element(ListPart::Secondary, &element, |list, item| match is_found {
            true => list.set(place, item),
            false => list.insert(place, item),
        })?;
        Ok(!is_found)
    }

    /// Removes a named value. Returns whether it existed.
    ///
    /// # Errors
    /// [`StoreError::Full`] when even the reserve is exhausted; [`StoreError::Corrupt`].
    pub fn remove_named(&mut self, name: &[u8]) -> Result<bool> {
        let root = self.store.heap.get(self.order_cell())?;
        let SeekResult { place, is_there: is_found } =
            seek_name(&self.store.heap.mem, root, name)?.sought;
        if is_found {
            self.change_list(ListPart::Secondary, |list| list.remove(place, 1))?;
        }
        Ok(is_found)
    }

    /// Removes the named values in `from..to`.
    ///
    /// # Errors
    /// As [`Edit::remove_named`].
    pub fn remove_named_between(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        let (mem, root) = (&self.store.heap.mem, self.store.heap.get(self.order_cell())?);
        let place = |name| seek_name(mem, root, name).map(|spot| spot.sought.place);
        let (from, to) = (place(from)?, place(to)?);
        self.change_list(ListPart::Secondary, |list| list.remove(from, to.saturating_sub(from)))
    }

    /// Copies everything from `source` except its entries.
    pub(super) fn copy_stream(&mut self, source: &Tree<'_>) -> Result<()> {
        self.set_words(source.words()?)?;
        let mut count = 0;
        list::walk(source.mem(), source.roots.order, 0, false, &mut |element| {
            let (name, value) = named(element, source.roots.order)?;
            let element = encode_named(name, value);
            self.with_element(ListPart::Secondary, &element, |list, item| {
                list.insert(count, item)
            })?;
            count += 1;
            Ok(true)
        })
    }
}

impl super::Store {
    /// Checks that a client-supplied name fits in a stream's second list. Call before modifying
    /// anything.
    ///
    /// # Errors
    /// [`StoreError::TooLong`].
    pub fn check_name(name: &[u8]) -> Result<()> {
        if name.len() <= layout::NAME_MAX {
            return Ok(());
        }
        Err(StoreError::TooLong {
            what: "a name",
            len_bytes: name.len() as u64,
            max_bytes: layout::NAME_MAX as u64,
        })
    }
}
