//! Reserves the replies of a logged transaction before it is proposed. Applying can neither wait nor
//! refuse, so its reads are measured beforehand, if their values are large for the buffer budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_engine::{OpEnv, Touch};
use cairn_host::buffer_budget::BUFFERS;
use cairn_protocol::WireError;
use cairn_protocol::command::AnsweredBy;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::Writer;
use cairn_replica::replica::Replica;
use cairn_store::Db;

use super::caller::Caller;
use super::routes::Routes;
use crate::clients::transaction_queue::Queue;

/// Reads are measured once their values exceed this part of the budget.
const BUDGET_DIVISOR: u64 = 32;
/// A reply is held where it is produced, and where it is merged or received.
const COPIES: usize = 2;

fn reads(ops: &[u8]) -> impl Iterator<Item = OpRef<'_>> {
    operations(ops).flatten().filter(|op| op.command.spec().answered_by == AnsweredBy::Read)
}

/// Returns the size of the values that a read names, as far as local replicas have them in memory.
fn value_bytes(routes: &Routes, op: &OpRef<'_>) -> u64 {
    let of_key = |at: usize| {
        let key = op.argv().get(at)?;
        let replica = match routes.table() {
            Some(table) => routes.replica_of(table.unit_of(op.db, key)),
            None => routes.replica(),
        };
        let engine = replica?.try_read_data()?;
        let view = engine.store().view();
        let find = || Some(view.get(Db(op.db), &view.key(key)).ok()??.bytes());
        if view.is_paged() { view.if_resident(find)? } else { find() }
    };
    keys_of(op.command.spec(), op.argv()).filter_map(of_key).sum()
}

/// Whether the transaction's replies may be large for the budget. No engine may be locked.
pub(super) fn may_reply_much(routes: &Routes, queue: &Queue) -> bool {
    queue.commands().iter().any(|spec| spec.answered_by == AnsweredBy::Read)
        && reads(queue.ops()).map(|op| value_bytes(routes, &op)).sum::<u64>()
            > BUFFERS.limit_bytes() / BUDGET_DIVISOR
}

/// Waits for the memory that the transaction's reads would need now.
pub(super) async fn reserve_replies(
    caller: &Caller,
    routes: &Routes,
    queue: &Queue,
) -> Result<(), WireError> {
    let (mut roots, mut shards, mut split_bytes) = (BTreeMap::new(), Vec::new(), 0);
    for op in reads(queue.ops()) {
        let spec = op.command.spec();
        let replica: Option<&Arc<Replica>> = routes.replica_for(spec, op.db, op.argv());
        if let Some(replica) = replica {
            let pin = || replica.pin(&caller.thread.stats).touching(Touch::Peek);
            roots.entry(replica.shard()).or_insert_with(pin);
        } else if spec.data_flow.is_none() {
            // MGET and the like, across shards. Commands that pass data reserve their own replies.
            let returns_values = super::backpressure::values_read(spec, op.argv()) > 1;
            split_bytes += if returns_values { value_bytes(routes, &op) as usize } else { 0 };
        }
        shards.push(replica.map(|replica| replica.shard()));
    }
    let (ops, proto) = (queue.ops().to_vec(), caller.session.proto);
    let at = OpEnv { now_ms: caller.thread.shared.first_replica().wall_ms(), seed: 0 };
    let measure = move || {
        let (mut reply, mut bytes) = (Vec::new(), split_bytes);
        for (op, shard) in reads(&ops).zip(&shards) {
            reply.clear();
            if let Some(root) = shard.and_then(|shard| roots.get(&shard)) {
                root.read(&op, &at, &mut Writer::new(&mut reply, proto));
            }
            bytes += reply.len();
            if bytes as u64 > BUFFERS.limit_bytes() {
                break;
            }
        }
        bytes
    };
    let buffers = &caller.client.buffers;
    let (bytes, _) = buffers.account().run(measure).await?;
    buffers.replies.grow(COPIES * bytes).await
}
