//! Determines which shards execute a command when the data is sharded.

use cairn_engine::{cross_shard_error, is_tenant_scripting, scan_slot};
use cairn_protocol::WireError;
use cairn_protocol::command::keys::{keys_of, only_key};
use cairn_protocol::command::spec::{AnsweredBy, Merge, Shards, Space};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::{ShardMap, Unit};
use cairn_protocol::transaction::for_each_command;

/// Where a command is to be executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// At this node: the command has no keys.
    Node,
    /// By the shard that owns this unit.
    Unit(Unit),
    /// Split by key, with each part sent to the owning shard.
    Keys(Merge),
    /// By the shards that own its keys, as a [transaction](super::transaction).
    Atomic,
    /// By all shards that have keys of the database.
    Database(Merge),
    /// By all shards.
    All(Merge),
    /// By all shards, atomically.
    AllAtomically,
}

/// Returns where a request is executed.
///
/// # Errors
/// The error reply, if the request spans shards and cannot be split.
pub fn of(
    map: &ShardMap,
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
) -> Result<Target, WireError> {
    let (first, is_one) = match only_key(spec, argv) {
        Some(key) => (map.unit_of(db, key), true),
        None => {
            let mut units = keys_of(spec, argv).map(|at| map.unit_of(db, &argv[at]));
            // A keyless command in a sharded database can run on any shard.
            let first = units.next().unwrap_or_else(|| map.unit_of(db, b""));
            (first, units.all(|unit| map.are_together(first, unit)))
        }
    };
    match spec.shards {
        Shards::Node => Ok(Target::Node),
        _ if is_tenant_scripting(spec, db) => Ok(Target::Unit(first)),
        _ if spec.answered_by == AnsweredBy::Script && spec.keys.is_empty() => {
            Ok(Target::All(Merge::First))
        }
        Shards::One
            if matches!(
                spec.id,
                CommandId::ScriptKill | CommandId::FunctionKill | CommandId::FunctionStats
            ) =>
        {
            Ok(Target::All(Merge::First))
        }
        Shards::One
            if spec.id == CommandId::ClusterScan
                && map.groups().has_any(db)
                && scan_slot(argv).is_some() =>
        {
            Ok(Target::Database(Merge::Cursor))
        }
        Shards::One if spec.parent == Some(CommandId::Db) && map.sharded().contains(db) => {
            match spec.id {
                CommandId::DbSet => Ok(Target::Database(Merge::Definitions)),
                CommandId::DbInfo => Ok(Target::Database(Merge::Catalogue)),
                _ => cross_shard_error(map.sharded(), map.groups(), spec, db, argv)
                    .map_or(Ok(Target::Unit(first)), Err),
            }
        }
        Shards::One if spec.id == CommandId::SwapDb && map.is_undivided() => {
            Ok(Target::Unit(first))
        }
        Shards::One => {
            if let Some(refusal) = cross_shard_error(map.sharded(), map.groups(), spec, db, argv) {
                return Err(refusal);
            }
            if is_one { Ok(Target::Unit(first)) } else { Err(WireError::CrossSlot) }
        }
        Shards::Split(_) if is_one => Ok(Target::Unit(first)),
        Shards::Split(merge) => Ok(Target::Keys(merge)),
        // The server fans these out itself.
        Shards::All(_) if spec.answered_by == AnsweredBy::Server => Ok(Target::Node),
        Shards::All(merge) if spec.space == Space::All => Ok(Target::All(merge)),
        Shards::All(merge) if spec.id == CommandId::DbList => Ok(Target::Database(merge)),
        Shards::All(_) if !map.sharded().contains(db) => Ok(Target::Unit(first)),
        Shards::All(merge) => Ok(Target::Database(merge)),
        Shards::AllAtomically => Ok(Target::AllAtomically),
        Shards::Refused => Err(refusal(spec, "the shards share no single point in time")),
    }
}

fn refusal(spec: &Spec, why: &str) -> WireError {
    let name = spec.name.to_ascii_uppercase().replace('|', " ");
    WireError::Custom(format!("ERR {name} is not supported in a sharded cluster: {why}"))
}

/// Returns the error for a command of several shards in a transaction or script.
pub(super) fn spans_shards_error(spec: &Spec) -> WireError {
    refusal(spec, "it needs several shards, so send it outside transactions and scripts")
}

/// Returns a unit whose shard has all keys of a transaction, or `None` if it has no keys.
///
/// # Errors
/// The error reply, if its keys span units or it contains a multi-shard command.
pub fn of_transaction(map: &ShardMap, ops: &[u8]) -> Result<Option<Unit>, WireError> {
    let mut found = None;
    for op in operations(ops).flatten() {
        match of_operation(map, &op)? {
            Target::Unit(unit) if map.are_together(*found.get_or_insert(unit), unit) => {}
            Target::Node => {}
            Target::Unit(_) | Target::Keys(_) | Target::Atomic => return Err(WireError::CrossSlot),
            Target::Database(_) | Target::All(_) | Target::AllAtomically => {
                return Err(spans_shards_error(op.command.spec()));
            }
        }
    }
    Ok(found)
}

/// Returns the unit of a transaction's first key. Its shard stores the client's dedup record.
pub fn first_unit(map: &ShardMap, ops: &[u8]) -> Unit {
    let mut first = None;
    if let Some(Ok(op)) = operations(ops).next() {
        for_each_key(&op, &mut |db, key| first = first.or_else(|| Some(map.unit_of(db, key))));
    }
    first.unwrap_or_default()
}

/// Visits an operation's keys with their databases. A keyless command has the empty key.
pub(super) fn for_each_key<'a>(op: &OpRef<'a>, visit: &mut dyn FnMut(u64, &'a [u8])) {
    for_each_command(op, &mut |op| {
        let mut keys = keys_of(op.command.spec(), op.argv()).filter_map(|at| op.argv().get(at));
        visit(op.db, keys.next().unwrap_or_default());
        keys.for_each(|key| visit(op.db, key));
    });
}

/// Returns where an operation is executed.
///
/// # Errors
/// See [`of`].
pub fn of_operation(map: &ShardMap, op: &OpRef<'_>) -> Result<Target, WireError> {
    match op.command {
        CommandId::InternalAs => {
            let script = operations(op.argv().get(2).unwrap_or_default()).flatten().next();
            script.map_or(Ok(Target::Node), |script| of_operation(map, &script))
        }
        CommandId::InternalExec => {
            let unit = of_transaction(map, op.argv().get(1).unwrap_or_default())?;
            Ok(unit.map_or(Target::Node, Target::Unit))
        }
        _ => of(map, op.command.spec(), op.db, op.argv()),
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;

    use super::*;

    fn target(db: u64, command: &str) -> Result<Target, String> {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let found = of(
            &ShardMap::by_slot([5].into_iter().collect()),
            resolve(argv).expect("a command"),
            db,
            argv,
        );
        found.map_err(|error| error.text().split(' ').next().unwrap_or_default().to_owned())
    }

    #[test]
    fn commands_go_where_their_keys_are() {
        let unit = |key: &str| Ok(Target::Unit(Unit::of(0, key.as_bytes())));
        let whole = Ok(Target::Unit(Unit::of(3, b"")));
        let crosses = Err("CROSSSLOT".to_owned());
        let refused = Err("ERR".to_owned());
        for (db, command, wanted) in [
            (0, "SET a 1", unit("a")),
            (0, "MGET {a}1 {a}2", unit("a")),
            (0, "MGET a b", Ok(Target::Keys(Merge::ByKey))),
            (0, "DEL a b", Ok(Target::Keys(Merge::Sum))),
            (0, "RENAME a b", crosses.clone()),
            (0, "MSETNX a 1 b 2", crosses.clone()),
            (0, "MSETEX 2 a 1 b 2 EX 10", crosses.clone()),
            (0, "MSETEX 2 {a}1 1 {a}2 2 EX 10", unit("a")),
            // The key argument is empty when KEYS is used.
            (0, "MIGRATE h 7  0 5 KEYS a", unit("a")),
            (0, "MIGRATE h 7  0 5 KEYS a b", crosses.clone()),
            (3, "RENAME a b", whole.clone()),
            (3, "MGET a b", whole.clone()),
            (5, "RENAME a b", crosses.clone()),
            (5, "MGET a b", Ok(Target::Keys(Merge::ByKey))),
            (5, "FLUSHDB", Ok(Target::Database(Merge::Ok))),
            (5, "CAIRN.DB SNAPSHOT s", refused.clone()),
            (5, "CAIRN.DB SET MAXMEMORY 1mb", Ok(Target::Database(Merge::Definitions))),
            (3, "MOVE a 3", whole.clone()),
            (3, "MOVE a 4", refused.clone()),
            (3, "COPY a b DB 4", refused.clone()),
            (0, "COPY a a DB 0", unit("a")),
            (0, "SWAPDB 1 2", refused),
            (0, "CAIRN.BACKUP BEGIN", Ok(Target::Node)),
            (0, "CAIRN.SNAPSHOT CREATE a", Ok(Target::AllAtomically)),
            (0, "PING", Ok(Target::Node)),
            (0, "DBSIZE", Ok(Target::Database(Merge::Sum))),
            (3, "DBSIZE", whole.clone()),
            (3, "FLUSHDB", whole.clone()),
            (3, "FLUSHALL", Ok(Target::All(Merge::Ok))),
            (3, "EVAL x 0", whole),
            (0, "SCRIPT LOAD x", Ok(Target::All(Merge::First))),
            (0, "EVAL x 2 a b", crosses),
            (0, "EVAL x 1 a", unit("a")),
            (0, "BLPOP a 0", unit("a")),
        ] {
            assert_eq!(target(db, command), wanted, "{command} in database {db}");
        }
    }
}
