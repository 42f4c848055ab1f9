//! Changes of the functions, index definitions and policies. On several shards, they are cluster-wide
//! operations.

use cairn_cluster::membership::shards::FUNCTIONS_CHANGED;
use cairn_cluster::routing::multi_shard::{Fanout, MergedReply};
use cairn_engine::{
    Defaults, ENGINE_VERSION, FunctionRecords, Policy, ScriptRequest, parse_default,
    with_approximation,
};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::compat::Rule;
use cairn_protocol::op::encode_op;
use cairn_protocol::operation::Action;
use cairn_protocol::resp::{Argv, Value};
use cairn_protocol::{Cause, WireError};
use cairn_replica::batch::Batch;
use cairn_replica::replica::scripting::interpreter_memory_bytes;
use cairn_store::Db;

use crate::acl::user_store::UserStore;

use super::Disconnected;
use super::caller::Caller;
use super::cluster_wide::{operate, retry_while};

/// The shard map holds the change in hexadecimal, and must fit in a log record.
const CHANGE_BYTES_MAX: usize = 3 << 19;
pub(super) const NO_FUNCTION_CHANGED: &str =
    "CLUSTERDOWN the leader of shard 0 does not answer, so no function was changed";

fn is_supported(caller: &Caller) -> bool {
    Rule::AtomicDefinitions.is_in(caller.thread.shared.first_replica().engine_version())
}

async fn write_on_all(caller: &Caller, op: Vec<u8>) -> Result<(), WireError> {
    if op.len() > CHANGE_BYTES_MAX {
        return Err(WireError::Static(
            "ERR a change on all shards is limited to 1.5 MiB of definitions",
        ));
    }
    operate(caller, Action::Write(op)).await
}

/// Runs FT.CREATE or another change of a database's indexes, or CAIRN.DB SET.
pub(super) async fn change_definitions(
    caller: &Caller,
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
) -> Result<MergedReply, Disconnected> {
    let adds_fields = matches!(spec.id, CommandId::FtCreate | CommandId::FtAlter);
    let approximate = (adds_fields && caller.thread.shared.config.get().approximate_vectors)
        .then(|| with_approximation(argv));
    let words: Vec<&[u8]> = approximate.iter().flatten().map(Vec::as_slice).collect();
    let argv = if approximate.is_some() { Argv::from(&words[..]) } else { argv };
    let fanout = Fanout { db, ..caller.multi_shard_executor() };
    // A sharded database may become whole meanwhile.
    let changed = retry_while(WireError::is_wrong_shard, || async {
        match fanout.define_on_owner(spec, argv).await {
            Ok(None) => {}
            Ok(Some(reply)) => return Ok(Ok(reply)),
            Err(_) => return Ok(Err(Disconnected)),
        }
        if !is_supported(caller) {
            return Err(WireError::Static(
                "TRYAGAIN the indexes and settings of a sharded database cannot change until all \
                 nodes are upgraded",
            ));
        }
        let mut op = Vec::new();
        encode_op(&mut op, spec.id, db, argv);
        write_on_all(caller, op).await.map(|()| Ok(MergedReply::Done))
    });
    let reply = changed.await.unwrap_or_else(|why| Ok(MergedReply::Refused(why)))?;
    if adds_fields && matches!(reply, MergedReply::Done) {
        fanout.await_backfill(&argv[1]).await;
    }
    Ok(reply)
}

/// Whether a command for all shards is one for [`change_functions`]. A Redis Cluster client sends it to
/// each master instead.
pub(super) fn changes_functions(caller: &Caller, spec: &Spec) -> bool {
    use CommandId::{FunctionDelete, FunctionFlush, FunctionLoad, FunctionRestore};
    matches!(spec.id, FunctionDelete | FunctionFlush | FunctionLoad | FunctionRestore)
        && !caller.session.is_direct
        && is_supported(caller)
}

/// Runs the command on a copy of the first shard's functions, and has all shards store the result,
/// unless the functions have changed meanwhile.
pub(super) async fn change_functions(
    caller: &Caller,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Result<MergedReply, WireError> {
    let (first, proto) = (caller.thread.shared.shards.first(), caller.session.proto);
    let is_temporary =
        |why: &WireError| [FUNCTIONS_CHANGED, NO_FUNCTION_CHANGED].contains(&&*why.text());
    retry_while(is_temporary, || async {
        if !first.catch_up().await {
            return Err(WireError::Static(NO_FUNCTION_CHANGED));
        }
        let stored = FunctionRecords::of(first.replica().read_data().store().view());
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        // Loading a library runs its code.
        let tried = tokio::task::spawn_blocking(move || {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let request = ScriptRequest {
                spec,
                db: Db(0),
                argv: Argv::from(&words[..]),
                proto,
                databases: Db::CLASSIC,
                engine_version: ENGINE_VERSION,
                user: None,
                note_read: None,
            };
            stored.try_change(&request, interpreter_memory_bytes()).map_err(|it| it.to_string())
        });
        let tried = tried.await.unwrap_or_else(|panic| Err(panic.to_string()));
        let (reply, op) = tried.map_err(|why| WireError::Custom(format!("ERR {why}")))?;
        let Some(op) = op else { return Ok(MergedReply::One(reply)) };
        write_on_all(caller, op).await.map(|()| MergedReply::One(reply))
    })
    .await
}

/// Runs CAIRN.DB DEFAULT or DEFAULTS.
pub(super) async fn run_defaults(
    caller: &Caller,
    spec: &Spec,
    argv: Argv<'_>,
) -> Result<Value, WireError> {
    let shared = &caller.thread.shared;
    if !shared.shards.first().catch_up().await {
        return Err(WireError::Static("CLUSTERDOWN the leader of shard 0 does not answer"));
    }
    let defaults = Defaults::of(&shared.first_replica().read_data().store().view());
    if spec.id == CommandId::DbDefaults {
        return Ok(Value::Array(defaults.iter().map(describe_default).collect()));
    }
    if !is_supported(caller) {
        return Err(WireError::Static("TRYAGAIN defaults need all nodes to be upgraded"));
    }
    let mut op = Vec::new();
    parse_default(&defaults, argv)?.encode(&mut op, Db(0));
    let fill = |batch: &mut Batch| {
        batch.push_encoded(CommandId::InternalDatabase.spec(), |out| out.extend_from_slice(&op));
    };
    let is_misrouted = |why: &WireError| Cause::of(&why.text()) == Some(Cause::WrongShard);
    let stored = retry_while(is_misrouted, || async {
        if shared.shards.is_sharded() {
            return write_on_all(caller, op.clone()).await;
        }
        let store = UserStore::new(shared, caller.multi_shard_executor());
        store.execute_on_shard(None, fill).await.map(drop)
    });
    stored.await.map(|()| Value::Simple("OK".to_owned()))
}

fn describe_default((pattern, policy): (&[u8], Policy)) -> Value {
    let text = |text: &str| Value::Bulk(text.into());
    Value::Map(vec![
        (text("pattern"), Value::Bulk(pattern.to_vec())),
        (text("maxmemory"), Value::Int(policy.limit_bytes.cast_signed())),
        (text("policy"), text(if policy.number > 0 { policy.eviction().name() } else { "" })),
    ])
}
