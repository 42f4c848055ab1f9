//! Stream updates, including conversion from packed to tree form.

use cairn_store::{Encoding, Key, Meta, Store, Type};

use super::{ReadContext, Touch, WriteContext};
use crate::base::failure::Outcome;
use crate::values::hashes_and_sets::EditError;
use crate::values::stream::{self, Stream, StreamEdit};

/// Metadata of a new stream.
const NEW_STREAM_META: Meta =
    Meta { ty: Type::Stream, encoding: Encoding::Stream, deadline_ms: None };

/// How a stream update is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    /// Reserves this many bytes, counted in tree form, or fails.
    Reserved(u64),
    /// May grow the stream, but is never rejected.
    Unchecked,
}

impl<'a> ReadContext<'a> {
    /// Returns the stream at `key`, or `None` if the key is missing or expired.
    pub(crate) fn stream(&mut self, key: &[u8]) -> Outcome<Option<Stream<'a>>> {
        match self.find(key, Touch::Use)? {
            Some(record) => Stream::of(&self.view, &record).map(Some),
            None => Ok(None),
        }
    }
}

impl WriteContext<'_> {
    /// Calls `read` with the stream at the key, if the key exists now.
    pub(crate) fn read_stream<T>(
        &mut self,
        key: &Key<'_>,
        read: impl FnOnce(&Stream<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |view, record| read(&Stream::of(view, record)?))
    }

    /// Updates a stream, creating it if missing and keeping it if empty. `change` returns its
    /// result and whether to notify. It is rerun on trees if the packed form overflows or does not
    /// support the change.
    pub(crate) fn change_stream<T>(
        &mut self,
        key: &Key<'_>,
        growth: Growth,
        mut change: impl FnMut(&mut StreamEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        let mut buf = stream::empty();
        let (meta, bytes) = match self.load_packed(key, Type::Stream, &mut buf)? {
            Some((_, _, Some(found))) => {
                return self.change_stream_tree(key, found, growth, change);
            }
            Some((meta, bytes, None)) => (meta, bytes),
            None => (NEW_STREAM_META, 0),
        };
        match change(&mut StreamEdit::Packed(&mut buf)) {
            Ok((answer, false)) => Ok(answer),
            Ok((answer, true)) => {
                let value = buf.as_bytes();
                if let Growth::Reserved(_) = growth {
                    let new_bytes = Store::cost(key.bytes.len(), value.len() as u64);
                    self.reserve(new_bytes.saturating_sub(bytes))?;
                }
                self.put(key, meta, value)?;
                Ok(answer)
            }
            Err(EditError::Outgrown) => self.promote_stream(key, growth, change),
            Err(EditError::Failure(failure)) => Err(failure),
        }
    }

    /// Like [`Self::change_stream`], for a stream in tree form that has just been read at `found`.
    pub(crate) fn change_stream_tree<T>(
        &mut self,
        key: &Key<'_>,
        found: u64,
        growth: Growth,
        mut change: impl FnMut(&mut StreamEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        self.grow(growth, 0)?;
        self.edit_at(key, found, |edit| change(&mut StreamEdit::Tree(edit)))
            .map_err(EditError::into_failure)
    }

    /// Converts a packed stream to trees and reruns the change.
    #[cold]
    fn promote_stream<T>(
        &mut self,
        key: &Key<'_>,
        growth: Growth,
        mut change: impl FnMut(&mut StreamEdit<'_, '_>) -> Result<(T, bool), EditError>,
    ) -> Outcome<T> {
        // Discard the failed attempt's buffer.
        let mut buf = stream::empty();
        let meta = self
            .load_packed(key, Type::Stream, &mut buf)?
            .map_or(NEW_STREAM_META, |(meta, ..)| meta);
        let own = Store::cost(key.bytes.len(), 0) + Store::list_cost();
        self.grow(growth, own + stream::unpacked_cost(&buf)?)?;
        let done = self.build(key, meta, |edit| {
            stream::move_to_tree(&buf, edit)?;
            change(&mut StreamEdit::Tree(edit))
        });
        done.map(|(answer, _)| answer).map_err(EditError::into_failure)
    }

    fn grow(&mut self, growth: Growth, more: u64) -> Outcome {
        match growth {
            Growth::Reserved(bytes) => self.reserve(bytes.saturating_add(more)),
            Growth::Unchecked => {
                self.admission.reset_headroom();
                Ok(())
            }
        }
    }
}
