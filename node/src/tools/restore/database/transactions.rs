//! Finishes the cross-shard transactions that had committed on only some shards at the point.

use std::collections::BTreeSet;

use cairn_engine::{ENGINE_VERSION, Engine, OpEnv, PreparedPart, Scripts, stored_decisions};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::operations;
use cairn_protocol::resp::{Proto, Writer};
use cairn_protocol::transaction::{Decision, Step, StepKind, for_each_command};
use cairn_store::Db;

use crate::restore::pool::RestoredPool;
use crate::shard::batch::Batch;
use crate::shard::batch::dry_run::{DryRunContext, DryRunEnd};
use crate::shard::replica::scripting::INTERPRETER_MEMORY_BYTES;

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
    let (engine, id) = (&mut pool.engine, part.step.id);
    let ops = engine.prepared_operations(id).map_err(|error| error.to_string())?;
    let body = Step::new(StepKind::Commit, id).encode(&[], &[], &ops.unwrap_or_default());
    let commands: Vec<_> = operations(&body).flatten().map(|op| op.command.spec()).collect();
    if commands.iter().any(|spec| spec.id == CommandId::InternalAs) {
        return Err("only a node can check its script against the user's ACL rules".to_owned());
    }
    let (mut batch, mut reply) = (Batch::default(), Vec::new());
    batch.push_exec(&body, &commands, false);
    let at = OpEnv { now_ms: point_ms, seed: id.sender ^ id.time_us };
    if batch.has_scripts() {
        run_scripts(engine, &mut batch, &at)?;
    }
    for op in operations(batch.writes()).flatten() {
        let applied = engine.apply(&op, &at, &mut Writer::new(&mut reply, Proto::Resp2));
        applied.map_err(|error| error.to_string())?;
    }
    engine.store_mut().end_entry();
    if engine.units().locks().part(id).is_some() {
        let error = batch.last_error();
        return Err(error.unwrap_or_else(|| reply.trim_ascii().escape_ascii().to_string()));
    }
    pool.maintain()
}

/// Replaces a batch's scripts with their writes, as a leader does.
fn run_scripts(mut engine: &mut Engine, batch: &mut Batch, at: &OpEnv) -> Result<(), String> {
    engine.begin_speculation(false);
    let mut with = DryRunContext {
        scripts: &mut Scripts::new(INTERPRETER_MEMORY_BYTES),
        stage: &mut engine,
        databases: Db::CLASSIC,
        engine_version: ENGINE_VERSION,
        hold: None,
    };
    let ended = batch.dry_run(&mut with, at);
    match engine.end_speculation().and(ended).map_err(|error| error.to_string())? {
        DryRunEnd::Complete => Ok(()),
        DryRunEnd::Retry | DryRunEnd::TooSlow => Err("its script fails".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use cairn_engine::encode_exec;
    use cairn_protocol::ids::ShardId;
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;
    use cairn_protocol::transaction::TransactionId;

    use super::*;
    use crate::restore::pool::tests::{entry, new_pool};

    #[test]
    fn a_prepared_script_runs_between_the_commands_around_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut pool, mut ops) = (new_pool(dir.path(), ShardId::FIRST), Vec::new());
        for (command, line) in [
            (CommandId::Set, "set k a"),
            (CommandId::Eval, "eval return(redis.call('append',KEYS[1],'b')) 1 k"),
            (CommandId::Append, "append k c"),
        ] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            encode_op(&mut ops, command, 0, Argv::from(&words[..]));
        }
        let step = Step::new(StepKind::Prepare, TransactionId { sender: 1, time_us: 1 });
        pool.apply(&entry(2, |out| encode_exec(out, &step.encode(&[], &[], &ops))))
            .expect("prepared");
        let parts = prepared_parts(std::slice::from_ref(&pool), Db(0)).expect("readable");
        commit(&mut pool, &parts[0].1, 1000).expect("committed");
        let view = pool.engine.store().view();
        let record = view.get(Db(0), &view.key(b"k")).expect("readable").expect("it exists");
        assert_eq!(record.value().to_vec().expect("readable"), b"abc");
    }
}
