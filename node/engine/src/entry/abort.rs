//! Aborted operations: committed, but no replica could apply them. A later log entry records the
//! abort, and every replica skips them, also on replay.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::LogIndex;
use cairn_protocol::op::{EntryHeader, EntryRef, OpRef, encode_entry_header, encode_op};
use cairn_protocol::resp::Argv;

use crate::entry::engine::Engine;

/// An operation's position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpPosition {
    /// Index of the log entry that contains the operation.
    pub entry: LogIndex,
    /// Index within the entry, including staged operations. A transaction counts as one.
    pub op: u32,
}

impl OpPosition {
    /// Encodes the position as twelve little-endian bytes.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        [&self.entry.0.to_le_bytes()[..], &self.op.to_le_bytes()].concat()
    }

    /// Decodes the twelve-byte form.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<OpPosition> {
        let (entry, op) = bytes.split_first_chunk()?;
        let op = u32::from_le_bytes(op.try_into().ok()?);
        Some(OpPosition { entry: LogIndex(u64::from_le_bytes(*entry)), op })
    }
}

impl std::fmt::Display for OpPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "operation {} of log entry {}", self.op, self.entry)
    }
}

/// Why an operation was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortCause {
    /// The operation panics.
    Panic = 1,
    /// It exceeds the pool's maximum capacity.
    NoSpace = 2,
    /// An operator aborted it.
    Operator = 3,
    /// It met corrupt data on a standalone node. Older builds read this as `Operator`.
    Corrupt = 4,
}

impl AbortCause {
    /// Returns the error for the operation's client.
    #[must_use]
    pub fn reply(self) -> WireError {
        WireError::Static(match self {
            AbortCause::Panic => crate::base::failure::PANICKED,
            AbortCause::NoSpace => {
                "OOM the command needs more space than the pool has, and had no effect: write \
                 less at a time, or raise maxmemory"
            }
            AbortCause::Operator => "ERR an operator aborted the command; it had no effect",
            AbortCause::Corrupt => {
                "CORRUPT the command met corrupt data, and had no effect. The server log has the \
                 location: run `cairn check --deep`, then restore the pool from a backup"
            }
        })
    }
}

/// An operation that no replica executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedOp {
    /// The operation's position.
    pub at: OpPosition,
    /// The reason for the abort.
    pub cause: AbortCause,
    /// Whether the entry's later transactions are aborted too. They may come from scripts whose dry
    /// runs saw this operation's writes.
    pub aborts_later_transactions: bool,
}

impl AbortedOp {
    /// Encodes an entry containing only this abort. It does not advance the shard's clock.
    #[must_use]
    pub fn entry(&self, seed: u64) -> Vec<u8> {
        let mut entry = Vec::new();
        let header = EntryHeader {
            engine_version: Rule::AbortedOps.since(),
            count: 1,
            seed,
            ..EntryHeader::default()
        };
        encode_entry_header(&mut entry, &header);
        let how = [self.cause as u8, self.aborts_later_transactions.into()];
        let words = [&b"_void"[..], &self.at.encode(), &how];
        encode_op(&mut entry, CommandId::InternalVoid, 0, Argv::from(&words));
        entry
    }

    /// Returns the abort that an entry records, if any.
    #[must_use]
    pub fn of_entry(payload: &[u8]) -> Option<AbortedOp> {
        AbortedOp::of(&EntryRef::decode(payload).ok()?.ops().next()?.ok()?)
    }

    #[inline]
    pub(crate) fn of(op: &OpRef<'_>) -> Option<AbortedOp> {
        if op.command != CommandId::InternalVoid {
            return None;
        }
        let &[cause, aborts_later_transactions] = op.argv().get(2)? else { return None };
        let cause = match cause {
            1 => AbortCause::Panic,
            2 => AbortCause::NoSpace,
            4 => AbortCause::Corrupt,
            _ => AbortCause::Operator,
        };
        let at = OpPosition::decode(op.argv().get(1)?)?;
        Some(AbortedOp { at, cause, aborts_later_transactions: aborts_later_transactions != 0 })
    }

    /// Whether the transaction or script at `at` may have seen the aborted writes.
    pub(crate) fn cascades_to(&self, at: OpPosition) -> bool {
        self.aborts_later_transactions && self.at.entry == at.entry && self.at.op < at.op
    }
}

impl Engine {
    /// Marks an upcoming operation as aborted by the entry `logged_at`. No checkpoint may be taken
    /// between that operation and that entry, because the pool does not record which operations
    /// were skipped.
    pub fn register_abort(&mut self, aborted: AbortedOp, logged_at: LogIndex) {
        self.aborted_ops.push((aborted, logged_at));
    }

    /// Whether the operation at `at` is known to be aborted.
    #[must_use]
    pub fn is_aborted(&self, at: OpPosition) -> bool {
        self.aborted_ops.iter().any(|(aborted, _)| aborted.at == at)
    }

    /// Whether the entry recording a known abort has yet to be applied.
    #[must_use]
    pub fn has_pending_abort(&self) -> bool {
        self.aborted_ops.iter().any(|(_, logged_at)| *logged_at > self.store.applied().1)
    }
}
