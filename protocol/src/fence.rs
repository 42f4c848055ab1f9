//! The fencing token that each step of a [cluster operation](crate::operation) carries.
//!
//! A shard stores the highest token that it has applied. It skips a repeated step and rejects those of older
//! operations, so a coordinator that was paused cannot undo what its successor has completed.

use std::num::NonZeroU64;

/// The steps of an operation on one shard, in order. An operation may skip some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStep {
    /// Clients are blocked.
    Hold = 1,
    /// The shard executes the action.
    Execute = 2,
    /// Clients are unblocked.
    Release = 3,
}

const STEP_BITS: u32 = 2;

/// A fencing token: an operation id and a step. Later steps and later operations compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fence(NonZeroU64);

impl Fence {
    /// The token for a shard restored from a backup. It is always accepted and clears the stored
    /// token, which may be newer than the restored shard map.
    pub const RESET: Fence = Fence(NonZeroU64::MAX);

    /// Creates the token for a step. `id` is the revision of the shard map that recorded the
    /// operation.
    #[must_use]
    pub fn new(id: u64, step: FenceStep) -> Fence {
        Fence(NonZeroU64::new(id << STEP_BITS | step as u64).expect("no step is zero"))
    }

    /// Returns the operation's id.
    #[must_use]
    pub fn id(self) -> u64 {
        self.0.get() >> STEP_BITS
    }

    /// Returns whether this is the release step, which ends the operation on a shard.
    #[must_use]
    pub fn is_release(self) -> bool {
        self == Fence::new(self.id(), FenceStep::Release)
    }

    /// Encodes the token for the log and the pool.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.get().to_le_bytes()
    }

    /// Decodes a token. Zero means none.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 8]) -> Option<Fence> {
        NonZeroU64::new(u64::from_le_bytes(bytes)).map(Fence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::CommandId;
    use crate::once::DedupId;
    use crate::op::{OpRef, encode_op, set_dedup_id, set_fence};
    use crate::resp::Argv;

    #[test]
    fn tokens_are_ordered_by_operation_and_then_by_step() {
        let steps = [FenceStep::Hold, FenceStep::Execute, FenceStep::Release];
        let all: Vec<Fence> = (0..3).flat_map(|id| steps.map(|it| Fence::new(id, it))).collect();
        assert!(all.is_sorted_by(|earlier, later| earlier < later));
        assert_eq!(all.iter().filter(|fence| fence.is_release()).count(), 3);
        assert_eq!(all[5].id(), 1);
    }

    #[test]
    fn an_operation_carries_a_token_with_its_database_and_dedup_id() {
        for db in [0, 77] {
            let (mut op, fence) = (Vec::new(), Fence::new(9, FenceStep::Execute));
            encode_op(&mut op, CommandId::FlushDb, db, Argv::from(&[&b"FLUSHDB"[..], b"SYNC"]));
            assert_eq!(OpRef::decode(&op).unwrap().fence(), None);
            set_fence(&mut op, 0, fence);
            set_dedup_id(&mut op, 0, Some(DedupId::default()));
            let read = OpRef::decode(&op).unwrap();
            assert_eq!((read.fence(), read.dedup_id()), (Some(fence), Some(DedupId::default())));
            assert_eq!((read.db, &read.argv()[1]), (db, &b"SYNC"[..]));
        }
    }
}
