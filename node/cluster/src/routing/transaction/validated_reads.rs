//! Reads several shards at one point in time, without locks or log entries.
//!
//! Each shard reports its keys' version before it reads, and again after all shards have read. If
//! no version has changed, the values were current between the two rounds. Both rounds wait for
//! locked keys, so they never see a transaction on only some shards.

use std::collections::BTreeSet;

use cairn_host::metrics::Counter;
use cairn_protocol::op::operations;
use cairn_protocol::resp::frame::replies;
use futures_util::future::join_all;

use super::copies::{Inputs, push_exports};
use super::memory::COPIES_PER_REPLY;
use super::plan::{Placement, Plan};
use super::{Failure, data_flow};
use crate::routing::ShardRoute;
use crate::routing::multi_shard::Fanout;

impl Fanout<'_> {
    pub(super) async fn read_validated(&self, plan: &mut Plan<'_>) -> Result<Vec<u8>, Failure> {
        let (mut division, keys) = (plan.new_division(), plan.keys());
        let (mut copied, mut exports) = (BTreeSet::new(), Vec::new());
        for (op, placement) in &plan.commands {
            if let Placement::Across(flow) = placement {
                copied.extend(data_flow::copied_keys(op, *flow));
            }
        }
        push_exports(&mut exports, &copied);
        plan.divide_all(&mut division, &exports);
        for at in 0..plan.commands.len() {
            match plan.commands[at] {
                (op, Placement::Across(flow)) => {
                    plan.divide_all(&mut division, &data_flow::reads(&op, flow))
                }
                (op, placement) => plan.divide(&mut division, &op, placement),
            }
        }
        let parts = || plan.parts.iter().map(|part| &part.route).zip(&keys);
        let reads =
            parts().zip(&division.ops).map(|((route, keys), ops)| self.read_part(route, keys, ops));
        let answers = join_all(reads).await;
        self.check_memory()?;
        let (versions, read): (Vec<_>, Vec<_>) = answers.into_iter().collect::<Result<_, _>>()?;
        if !self.allows_stale && (plan.parts.len(), plan.commands.len()) != (1, 1) {
            let again =
                join_all(parts().map(|(route, keys)| self.read_part(route, keys, &[]))).await;
            for (now, before) in again.into_iter().zip(versions) {
                if now?.0 != before {
                    return Err(Failure::Conflict);
                }
            }
        }
        self.stats.count(Counter::cross_shard_reads, 1);
        let merged = division.recipe.merge(&read).ok_or(Failure::Unknown)?;
        if !plan.passes_data() {
            return Ok(merged);
        }
        drop(read);
        self.memory.set(merged.len());
        let (mut read, mut all) = (replies(&merged), Vec::new());
        let mut values = Inputs::new(copied, &mut read);
        for (op, placement) in &plan.commands {
            let computed;
            let reply = match placement {
                Placement::Across(flow) => {
                    computed = Box::pin(self.rewrite(op, *flow, &mut values, &mut read)).await.1;
                    &computed[..]
                }
                _ => read.next().unwrap_or_default(),
            };
            self.check_memory()?;
            self.memory.grow(COPIES_PER_REPLY * reply.len()).await?;
            all.extend_from_slice(reply);
        }
        Ok(all)
    }

    /// Returns the replies to the `_version` operations in `keys`, and those to `ops`.
    pub(super) async fn read_part(
        &self,
        route: &ShardRoute,
        keys: &[u8],
        ops: &[u8],
    ) -> Result<(Vec<u8>, Vec<u8>), Failure> {
        let answer = self.ask_for_each(route, |batch| {
            for op in operations(keys).chain(operations(ops)).flatten() {
                batch.push_read(op.command.spec(), op.db, op.argv(), false);
            }
        });
        // A leader drops a large reply that waits too long. Reads can be repeated.
        let mut answer = answer.await.map_err(|_| Failure::Misrouted)?;
        let count = operations(keys).count();
        if answer.again.iter().any(Option::is_some) {
            return Err(Failure::Misrouted);
        }
        if let Some((error, _)) = answer.each().take(count).find(|(it, _)| it.starts_with(b"-")) {
            return Err(Failure::Rejected(error.to_vec()));
        }
        let versions = answer.replies.drain(..answer.ends[count - 1]).collect();
        Ok((versions, answer.replies))
    }
}
