//! The lists of field names that a stream's compact entries refer to by number (engine version 5).
//!
//! ```text
//! 255, then for each list: its length as a varint, the field count as a varint, the names as strings
//! ```
//!
//! This is the last element of the stream's entry list. There it shares a chunk with the newest
//! entries, and trimming never reaches it. Lists are only appended, so removing an entry affects no
//! other. The element is removed together with the stream's last entry.

use super::varint::{push_string, push_varint, take_string, take_varint, varint_len};

/// The element's first byte, with which no entry starts.
pub(super) const MARKER: u8 = 255;
/// Every append compares up to this many lists, and moves up to this many bytes.
const LISTS_MAX: usize = 16;
const BYTES_MAX: usize = 512;

/// A stream's lists of field names.
#[derive(Clone, Copy, Default)]
pub(super) struct FieldNames<'a>(&'a [u8]);

impl<'a> FieldNames<'a> {
    /// Opens the stored element.
    pub(super) fn of(element: &'a [u8]) -> Option<FieldNames<'a>> {
        element.strip_prefix(&[MARKER]).map(FieldNames)
    }

    /// Iterates over the lists, as field counts and encoded names.
    #[inline]
    fn lists(self) -> impl Iterator<Item = (u64, &'a [u8])> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let mut list = take_string(&mut rest)?;
            Some((take_varint(&mut list)?, list))
        })
    }

    /// Returns the field count and the encoded names of a list.
    #[inline(always)]
    pub(super) fn get(self, number: u8) -> Option<(u64, &'a [u8])> {
        let mut rest = self.0;
        for _ in 0..number {
            take_string(&mut rest)?;
        }
        let mut list = take_string(&mut rest)?;
        Some((take_varint(&mut list)?, list))
    }

    /// Returns the number of the list with exactly these names.
    pub(super) fn find<'s>(self, names: impl Iterator<Item = &'s [u8]> + Clone) -> Option<u8> {
        let found = self.lists().take(LISTS_MAX).position(|(_, mut list)| {
            names.clone().all(|name| take_string(&mut list) == Some(name)) && list.is_empty()
        });
        found.map(|number| number as u8)
    }

    /// Returns the number for a new list and the element that includes it, unless a limit is
    /// reached.
    pub(super) fn with<'s>(
        self,
        names: impl Iterator<Item = &'s [u8]> + Clone,
    ) -> Option<(u8, Vec<u8>)> {
        let (number, count) = (self.lists().count(), names.clone().count() as u64);
        let strings = names.clone().map(|name| varint_len(name.len() as u64) + name.len());
        let list_bytes = varint_len(count) + strings.sum::<usize>();
        let bytes = 1 + self.0.len() + varint_len(list_bytes as u64) + list_bytes;
        if number >= LISTS_MAX || bytes > BYTES_MAX {
            return None;
        }
        let mut element = Vec::with_capacity(bytes);
        element.push(MARKER);
        element.extend_from_slice(self.0);
        push_varint(&mut element, list_bytes as u64);
        push_varint(&mut element, count);
        names.for_each(|name| push_string(&mut element, name));
        Some((number as u8, element))
    }
}
