//! Operations too large for one log record. Like large arguments, they are staged in chunks, and
//! their entry holds only a reference.

use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::{
    ENTRY_HEADER_BYTES, EntryHeader, EntryRef, OpRef, encode_entry_header, encode_op, operations,
};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, StoreError};

use crate::entry::engine::Engine;

/// A reference to staged operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedOps {
    /// The stage ID.
    pub id: u64,
    /// Total size of the operations.
    pub len_bytes: u64,
}

/// Appends the placeholder for staged operations. It must be last in its entry.
pub fn encode_staged_ref(out: &mut Vec<u8>, staged: StagedOps) {
    let words = [&b"_long"[..], &staged.id.to_le_bytes(), &staged.len_bytes.to_le_bytes()];
    encode_op(out, CommandId::InternalLong, Db::STAGE.0, Argv::from(&words));
}

/// Returns the staged operations that `op` references, or None for an ordinary operation.
pub fn staged_by(op: &OpRef<'_>) -> Option<StagedOps> {
    if op.command != CommandId::InternalLong {
        return None;
    }
    let number = |at| op.argv().get(at)?.try_into().ok().map(u64::from_le_bytes);
    Some(StagedOps { id: number(1)?, len_bytes: number(2)? })
}

/// Returns the staged operations that an entry references.
pub fn staged_for(entry: &EntryRef<'_>) -> Option<StagedOps> {
    let may_name = Rule::LargeOps.is_in(entry.header().engine_version);
    may_name.then(|| entry.ops().last()?.ok()).flatten().and_then(|op| staged_by(&op))
}

impl Engine {
    /// Whether the operations are fully staged. False if staging ran out of space or the stage was
    /// dropped.
    ///
    /// # Errors
    /// The store is corrupt.
    pub fn has_staged(&self, staged: StagedOps) -> Result<bool, StoreError> {
        let record = self.store().get(Db::STAGE, &self.hash(&staged.id.to_le_bytes()))?;
        Ok(record.is_some_and(|record| record.value().len() == staged.len_bytes))
    }

    /// Returns the staged operations, or None if they are incomplete.
    ///
    /// # Errors
    /// As [`has_staged`](Self::has_staged).
    pub fn staged_operations(&self, staged: StagedOps) -> Result<Option<Vec<u8>>, StoreError> {
        let record = self.store().get(Db::STAGE, &self.hash(&staged.id.to_le_bytes()))?;
        let whole = record.filter(|record| record.value().len() == staged.len_bytes);
        whole.map(|record| record.value().to_vec()).transpose()
    }

    /// Returns the entry with its staged operations inlined. None if it references none, or if they
    /// are incomplete, in which case the reference has no effect.
    ///
    /// # Errors
    /// As [`has_staged`](Self::has_staged).
    pub fn expand_staged(&self, payload: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        // A malformed entry is reported when it is applied.
        let Ok(entry) = EntryRef::decode(payload) else { return Ok(None) };
        let header = *entry.header();
        let Some(staged) = staged_for(&entry) else { return Ok(None) };
        let Some(ops) = self.staged_operations(staged)? else { return Ok(None) };
        let mut name = Vec::new();
        encode_staged_ref(&mut name, staged);
        let before = &payload[ENTRY_HEADER_BYTES..payload.len() - name.len()];
        let count = header.count - 1 + operations(&ops).count() as u32;
        let mut whole = Vec::with_capacity(ENTRY_HEADER_BYTES + before.len() + ops.len());
        encode_entry_header(&mut whole, &EntryHeader { count, ..header });
        whole.extend_from_slice(before);
        whole.extend_from_slice(&ops);
        Ok(Some(whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::internal::encode_stage;
    use crate::commands::test::TestEngine;

    #[test]
    fn entry_expands_only_when_fully_staged() {
        let mut fixture = TestEngine::new();
        let set = |key: &[u8]| {
            let mut op = Vec::new();
            encode_op(&mut op, CommandId::Set, 0, Argv::from(&[&b"SET"[..], key, b"1"]));
            op
        };
        let (first, ops) = (set(b"a"), [set(b"b"), set(b"c")].concat());
        let staged = StagedOps { id: 7, len_bytes: ops.len() as u64 };
        let entry = |count, engine_version, parts: &[&[u8]]| {
            let (mut entry, now_ms) = (Vec::new(), 5);
            let header =
                EntryHeader { engine_version, count, now_ms, seed: 9, ..EntryHeader::default() };
            encode_entry_header(&mut entry, &header);
            entry.extend_from_slice(&parts.concat());
            entry
        };
        let mut name = Vec::new();
        encode_staged_ref(&mut name, staged);
        let folded = entry(2, Rule::LargeOps.since(), &[&first, &name]);
        assert_eq!(fixture.engine.expand_staged(&folded).unwrap(), None, "nothing is staged");
        let (start, rest) = ops.split_at(10);
        fixture.internal(|out| encode_stage(out, 7, 0, start));
        assert_eq!(fixture.engine.expand_staged(&folded).unwrap(), None, "a part is");
        fixture.internal(|out| encode_stage(out, 7, 10, rest));
        let whole = entry(3, Rule::LargeOps.since(), &[&first, &ops]);
        assert_eq!(fixture.engine.expand_staged(&folded).unwrap(), Some(whole));
        // A value that looks like a stage reference is not expanded.
        let mut value = Vec::new();
        let words = [&b"SET"[..], b"k", &name];
        encode_op(&mut value, CommandId::Set, 0, Argv::from(&words));
        let plain = entry(1, Rule::LargeOps.since(), &[&value]);
        assert_eq!(fixture.engine.expand_staged(&plain).unwrap(), None);
    }
}
