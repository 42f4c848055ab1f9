//! Batches too large for one log record or message. Their operations are first stored in the pool
//! in chunks (a stage), and the log entry holds only a reference to the stage.

use std::borrow::Cow;

use cairn_engine::{Estimate, StagedOps, encode_staged_ref, staged_by};
use cairn_protocol::cluster::forward::ForwardedCommands;
use cairn_protocol::once::SenderKind;
use cairn_protocol::op::OpRef;
use cairn_protocol::slot::slot_of;
use cairn_store::Demand;

use super::Batch;
use super::codec::{STEP_HEADER_BYTES, push_head};
use crate::capacity;

impl Batch {
    /// Returns the batch's space estimate, if it was computed in advance. Estimating a large batch
    /// is slow.
    pub(crate) fn estimate(&self) -> Option<Estimate> {
        self.estimate
    }

    pub(crate) fn set_estimate(&mut self, estimate: Estimate) {
        self.estimate = Some(estimate);
    }

    /// Returns the stage that holds its operations, if any.
    pub fn staged(&self) -> Option<StagedOps> {
        self.staged
    }

    /// Returns the pool space that staging needs, if any.
    pub(crate) fn demand_of_stage(&self) -> Demand {
        capacity::demand_of_stage(self.write_bytes(), self.staged.is_some())
    }

    /// Records the stage that holds its operations.
    pub fn set_staged(&mut self, id: u64) {
        self.staged = Some(StagedOps { id, len_bytes: self.writes.len() as u64 });
        self.wide = true;
    }

    /// Whether it had a speculation, so that only this node knows its operations.
    pub(crate) fn has_speculation(&self) -> bool {
        self.sent.is_some()
    }

    /// Whether its single step failed, or was aborted by WATCH.
    pub fn is_refused(&self) -> bool {
        self.is_aborted() || self.replies.first() == Some(&b'-')
    }

    /// Returns the bytes that represent the batch in a log entry.
    pub(crate) fn proposed(&self) -> Cow<'_, [u8]> {
        let Some(staged) = self.staged else { return self.logged() };
        let mut name = Vec::new();
        encode_staged_ref(&mut name, staged);
        Cow::Owned(name)
    }

    /// Encodes its single step for forwarding, as a reference to the stage.
    pub(super) fn pack_staged(&self, staged: StagedOps) -> Vec<u8> {
        let mut name = Vec::new();
        encode_staged_ref(&mut name, staged);
        let mut packed = Vec::new();
        push_head(&mut packed, 0, self.steps[0].silent, name.len() as u32);
        packed.extend_from_slice(&name);
        packed
    }
}

/// Returns the stage that forwarded commands reference, if any.
pub fn staged_in(commands: &ForwardedCommands) -> Option<StagedOps> {
    // A reference is always shorter than this.
    let op = commands.steps.get(STEP_HEADER_BYTES..).filter(|op| op.len() < 64)?;
    staged_by(&OpRef::decode(op).ok()?)
}

/// Returns `commands` with the stage reference replaced by `ops`.
pub fn with_staged(commands: &ForwardedCommands, ops: &[u8]) -> ForwardedCommands {
    let mut steps = Vec::with_capacity(STEP_HEADER_BYTES + ops.len());
    steps.push(commands.steps[0]);
    steps.extend_from_slice(&(ops.len() as u32).to_le_bytes());
    steps.extend_from_slice(ops);
    ForwardedCommands { steps: steps.into(), ..commands.clone() }
}

/// Returns a random stage id, which avoids collisions with other nodes and earlier runs.
pub fn stage_id(mut draw: impl FnMut() -> u64) -> u64 {
    loop {
        let id = draw();
        // Avoid the slots that hold dedup records: staged data there would count against the
        // records' size budget.
        if !SenderKind::ALL.map(SenderKind::slot).contains(&slot_of(&id.to_le_bytes())) {
            return id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_avoid_the_slots_of_dedup_records() {
        let among =
            |kind: SenderKind| (0..u64::MAX).find(|id| slot_of(&id.to_le_bytes()) == kind.slot());
        let mut drawn = SenderKind::ALL.into_iter().filter_map(among).chain([u64::MAX]);
        assert_eq!(stage_id(|| drawn.next().expect("the last one fits")), u64::MAX);
    }
}
