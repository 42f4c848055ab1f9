//! Creates strings from inline or staged arguments.

use std::ops::Range;

use cairn_protocol::resp::Argv;
use cairn_store::layout::pool::CHUNK_BYTES;
use cairn_store::{Db, Encoding, Key, Meta, Store, Type};

use super::WriteContext;
use crate::base::failure::Outcome;
use crate::keyspace::system_records;
use crate::values::string;

/// Bytes of a large string built per step: whole store chunks, so that none is written twice.
pub(crate) const WRITE_CHUNK_BYTES: u64 = 64 * CHUNK_BYTES as u64;

impl WriteContext<'_> {
    /// Replaces the key with a string.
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

    /// Sets the key to the inline or staged argument at `position`. A past expiry time deletes the
    /// key instead.
    #[inline(always)]
    pub(crate) fn set_string(
        &mut self,
        key: &Key<'_>,
        argv: Argv<'_>,
        position: usize,
        deadline_ms: Option<u64>,
    ) -> Outcome {
        if self.expires_immediately(deadline_ms) {
            self.remove(key)?;
            return Ok(());
        }
        let value = &argv[position];
        if self.staged.is_some_and(|op| op.staged(position).is_some()) {
            return self.adopt_string(key, value, deadline_ms);
        }
        self.put_string(key, value, string::encoding_of(value), deadline_ms)
    }

    /// Moves a staged value to the key. A small value is copied instead, so that it gets the right
    /// encoding.
    fn adopt_string(&mut self, key: &Key<'_>, id: &[u8], deadline_ms: Option<u64>) -> Outcome {
        let stage = self.key(id);
        let Some(record) = self.store.get(Db::STAGE, &stage)? else {
            return Err(super::staged_arguments::missing());
        };
        if record.value().len() <= string::EMBSTR_BYTES_MAX as u64 {
            let value = string::bytes(&record)?.into_owned();
            return self.put_string(key, &value, string::encoding_of(&value), deadline_ms);
        }
        self.admit_staged(record.bytes())?;
        self.adopt(&stage, key, Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms })
    }

    /// Builds a large string in chunks in a scratch record, then moves it to the key, which may be
    /// one of the inputs.
    pub(crate) fn put_chunked(
        &mut self,
        key: &Key<'_>,
        len: u64,
        chunk: impl Fn(&Self, Range<u64>) -> Outcome<Vec<u8>>,
    ) -> Outcome {
        let growing = self.store.key(system_records::SCRATCH);
        let mut start = 0;
        while start < len {
            let end = len.min(start + WRITE_CHUNK_BYTES);
            let bytes = chunk(self, start..end)?;
            // An unwritten chunk reads as zeros and uses no space.
            if end == len || bytes.iter().any(|byte| *byte != 0) {
                self.store.write_record(&growing, start, &bytes)?;
            }
            start = end;
        }
        let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
        self.adopt(&growing, key, meta)
    }
}
