//! Making strings, out of arguments and out of what was staged for them.

use std::ops::Range;

use cairn_protocol::resp::Argv;
use cairn_store::layout::pool::CHUNK_BYTES;
use cairn_store::{Db, Encoding, Key, Meta, Store, Type};

use super::WriteContext;
use crate::base::failure::Outcome;
use crate::keyspace::system;
use crate::values::string;

/// Bytes of a long string that are made at once: whole chunks, so that none is written twice.
pub(crate) const PIECE_BYTES: u64 = 64 * CHUNK_BYTES as u64;

impl WriteContext<'_> {
    /// Makes the key a string, whatever it was.
    #[inline(always)]
    pub(crate) fn put_string(
        &mut self,
        key: &Key<'_>,
        value: &[u8],
        encoding: Encoding,
        deadline_ms: Option<u64>,
    ) -> Outcome {
        self.reserve(Store::cost(key.bytes.len(), value.len() as u64))?;
        self.put(key, Meta { ty: Type::String, encoding, deadline_ms }, value)
    }

    /// Makes the key a string with the value that is argument `position`, or was staged for it. A
    /// deadline that has passed deletes the key instead.
    #[inline(always)]
    pub(crate) fn set_string(
        &mut self,
        key: &Key<'_>,
        argv: Argv<'_>,
        position: usize,
        deadline_ms: Option<u64>,
    ) -> Outcome {
        if self.is_too_late(deadline_ms) {
            self.remove(key)?;
            return Ok(());
        }
        let value = &argv[position];
        if self.staged.is_some_and(|op| op.staged(position).is_some()) {
            return self.adopt_string(key, value, deadline_ms);
        }
        self.put_string(key, value, string::encoding_of(value), deadline_ms)
    }

    /// Takes a staged value over. A short one is set like any other, for its encoding's sake.
    fn adopt_string(&mut self, key: &Key<'_>, id: &[u8], deadline_ms: Option<u64>) -> Outcome {
        let stage = self.key(id);
        let Some(record) = self.store.get(Db::STAGE, &stage)? else {
            return Err(super::staged::missing());
        };
        if record.value().len() <= string::EMBSTR_BYTES_MAX as u64 {
            let value = string::bytes(&record)?.into_owned();
            return self.put_string(key, &value, string::encoding_of(&value), deadline_ms);
        }
        self.admit_staged(record.bytes())?;
        self.adopt(&stage, key, Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms })
    }

    /// Makes the key a long string, a piece at a time and where nobody sees it: the key may be one of those that it is
    /// made of.
    pub(crate) fn put_pieces(
        &mut self,
        key: &Key<'_>,
        len: u64,
        piece: impl Fn(&Self, Range<u64>) -> Outcome<Vec<u8>>,
    ) -> Outcome {
        let growing = self.store.key(system::GROWING);
        let mut start = 0;
        while start < len {
            let end = len.min(start + PIECE_BYTES);
            let bytes = piece(self, start..end)?;
            // One that is not written reads as zeros, and takes no room.
            if end == len || bytes.iter().any(|byte| *byte != 0) {
                self.store.write_record(&growing, start, &bytes)?;
            }
            start = end;
        }
        let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
        self.adopt(&growing, key, meta)
    }
}
