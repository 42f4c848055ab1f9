//! Reserves a transaction's buffers before its first attempt, so that it seldom waits for memory
//! while it holds locks or copies.

use std::collections::BTreeSet;

use cairn_engine::check_export_size;
use cairn_host::buffer_budget::{Reservation, SMALL_BYTES};
use cairn_protocol::command::CommandId;
use cairn_protocol::command::keys::copied_keys;
use cairn_protocol::op::operations;
use cairn_protocol::resp::Argv;
use futures_util::future::join_all;

use super::Failure;
use super::copies::POOL_OVERHEAD_BYTES;
use super::plan::{Placement, Plan};
use crate::routing::multi_shard::{Fanout, integer_in};

/// A reply is held as the shards' parts, and merged.
pub(super) const COPIES_PER_REPLY: usize = 2;
/// A generated write is held in its part, in a step and in a batch.
pub(super) const COPIES_PER_WRITE: usize = 3;
/// The client's commands are held in their parts and steps. Their batch is reserved with them.
const COPIES_PER_COMMAND: usize = 2;
/// The memory that a transaction typically needs, as a multiple of the values that it copies.
const READ_FACTOR: u64 = 3;
const WRITE_FACTOR: u64 = 5;

/// The memory that a transaction holds across its attempts.
#[derive(Default)]
pub(super) struct Reserved {
    pub(super) prepaid: Option<Reservation>,
    _commands: Option<Reservation>,
}

impl Fanout<'_> {
    /// Reserves the copies of the commands `ops`, and prepays those of the values that they pass.
    pub(super) async fn reserve_ahead(&self, ops: &[u8]) -> Result<Reserved, Failure> {
        let copies = || operations(ops).flatten().any(|op| op.command.spec().data_flow.is_some());
        if ops.len() <= SMALL_BYTES && !copies() {
            return Ok(Reserved::default());
        }
        let mut plan = Plan::new(self, ops, &[])?;
        let (size_bytes, account) = (self.copied_bytes(&mut plan).await, self.memory.account());
        let commands_bytes = COPIES_PER_COMMAND * ops.len();
        let mut total_bytes = account.held_bytes() + commands_bytes as u64;
        if size_bytes > 0 {
            let factor = if plan.can_validate() { READ_FACTOR } else { WRITE_FACTOR };
            // The estimate may be too high, so ask for more than half of the budget only if the
            // copies alone need it.
            let typical = total_bytes + POOL_OVERHEAD_BYTES as u64 + factor * size_bytes;
            let least = total_bytes + COPIES_PER_REPLY as u64 * size_bytes;
            total_bytes = typical.min(account.budget().limit_bytes() / 2).max(least);
        }
        let prepaid = Some(account.prepay(total_bytes).await?);
        Ok(Reserved { prepaid, _commands: Some(account.reserve(commands_bytes).await?) })
    }

    /// Returns the size of the values that the plan copies, as far as the nearest replicas know it.
    async fn copied_bytes(&self, plan: &mut Plan<'_>) -> u64 {
        let mut keys = BTreeSet::new();
        for (op, placement) in &plan.commands {
            if matches!(placement, Placement::Across(_)) {
                keys.extend(copied_keys(op).map(|key| (op.db, key)));
            }
        }
        let mut by_part: Vec<Vec<(u64, &[u8])>> = vec![Vec::new(); plan.parts.len()];
        for (db, key) in keys {
            let at = usize::from(plan.part_of(plan.table.unit_of(db, key)));
            by_part.get_mut(at).into_iter().for_each(|keys| keys.push((db, key)));
        }
        let nearest = Fanout { allows_stale: true, ..*self };
        let mut asked = Vec::new();
        for (part, keys) in plan.parts.iter().zip(&by_part).filter(|(_, keys)| !keys.is_empty()) {
            asked.push(nearest.ask_for_each(&part.route, move |batch| {
                for (db, key) in keys {
                    let words = [&b"memory"[..], b"usage", key];
                    batch.push_read(CommandId::MemoryUsage.spec(), *db, Argv::from(&words), false);
                }
            }));
        }
        // The attempt reports any error, such as that a value is too large to copy.
        let answers = join_all(asked).await;
        let replies = answers.iter().flatten().flat_map(|answer| answer.each());
        let sizes = replies.filter_map(|(reply, _)| Some(integer_in(reply).ok()? as u64));
        sizes.filter(|bytes| check_export_size(*bytes).is_ok()).sum()
    }

    /// Fails if any memory was refused since the attempt began.
    pub(super) fn check_memory(&self) -> Result<(), Failure> {
        let account = self.memory.account();
        account.refused_bytes().map_or(Ok(()), |bytes| Err(account.budget().refusal(bytes).into()))
    }
}
