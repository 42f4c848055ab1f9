//! Finishes the cross-shard transactions that had committed on only some shards at the point.

use std::collections::BTreeSet;

use cairn_engine::{OpEnv, PreparedPart, encode_exec, stored_decisions, stored_part};
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Proto, Writer};
use cairn_protocol::transaction::{Decision, Step, StepKind, for_each_command};
use cairn_store::Db;

use crate::restore::pool::RestoredPool;

/// Returns the prepared parts that use `db`'s family, each with its pool's position.
pub(super) fn prepared_parts(
    pools: &[RestoredPool],
    db: Db,
) -> Result<Vec<(usize, PreparedPart)>, String> {
    let mut parts = Vec::new();
    for (at, pool) in pools.iter().enumerate() {
        for part in pool.engine.units().locks().parts() {
            let ops = pool.engine.prepared_operations(part.step.id).map_err(|it| it.to_string())?;
            let mut is_used = false;
            for op in operations(&ops.unwrap_or_default()).flatten() {
                for_each_command(&op, &mut |op| is_used |= Db(op.db).family() == db.family());
            }
            parts.extend(is_used.then(|| (at, part.clone())));
        }
    }
    Ok(parts)
}

/// Executes the parts for which one of the pools has recorded a commit.
pub(super) fn commit_decided(
    pools: &mut [RestoredPool],
    parts: &[(usize, PreparedPart)],
    point_ms: u64,
) -> Result<(), String> {
    let mut committed = BTreeSet::new();
    for pool in pools.iter() {
        let stored = stored_decisions(&pool.engine.store().view()).map_err(|it| it.to_string())?;
        committed
            .extend(stored.into_iter().filter(|it| it.1 == Decision::Committed).map(|it| it.0));
    }
    for (at, part) in parts.iter().filter(|(_, part)| committed.contains(&part.step.id)) {
        commit(&mut pools[*at], part, point_ms).map_err(|why| {
            format!(
                "shard {} was committing a transaction at that time, which cannot be finished \
                 here ({why}): choose a neighboring second with --at",
                pools[*at].shard
            )
        })?;
    }
    Ok(())
}

fn commit(pool: &mut RestoredPool, part: &PreparedPart, point_ms: u64) -> Result<(), String> {
    if part.has_scripts {
        return Err("it runs a script".to_owned());
    }
    let (mut encoded, mut reply, id) = (Vec::new(), Vec::new(), part.step.id);
    encode_exec(&mut encoded, &Step::new(StepKind::Commit, id).encode(&[], &[], &stored_part(0)));
    let op = OpRef::decode(&encoded).map_err(|error| error.to_string())?;
    let at = OpEnv { now_ms: point_ms, seed: id.sender ^ id.time_us };
    let applied = pool.engine.apply(&op, &at, &mut Writer::new(&mut reply, Proto::Resp2));
    applied.map_err(|error| error.to_string())?;
    pool.engine.store_mut().end_entry();
    match reply.strip_prefix(b"-") {
        Some(text) => Err(text.trim_ascii().escape_ascii().to_string()),
        None => pool.maintain(),
    }
}
