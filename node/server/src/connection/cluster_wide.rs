//! Commands that all shards execute atomically, under the cluster's coordinator: snapshots and flushes.

use std::mem::replace;

use cairn_cluster::routing::multi_shard::{Fanout, MIGRATION_TIMEOUT, MergedReply};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::operation::Action;
use cairn_protocol::resp::Argv;
use cairn_protocol::{Cause, WireError};
use cairn_store::layout::backup::SNAPSHOT_PREFIX;

use super::caller::Caller;

const NO_ANSWER: WireError = WireError::Static(
    "ERR the database's shard has not answered: check the outcome before retrying",
);

/// Runs a command through the coordinator. Returns `None` if it is not a cluster-wide
/// operation.
pub(super) async fn run_operation(
    caller: &Caller,
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
) -> Option<MergedReply> {
    let action = match spec.id {
        CommandId::FlushAll | CommandId::FlushDb => flush(spec, db, argv),
        CommandId::SnapshotCreate => name(argv).map(Action::Create),
        CommandId::SnapshotDrop => name(argv).map(Action::Drop),
        CommandId::SnapshotRollback => rollback(argv),
        _ => return None,
    };
    let action = match action {
        Ok(action) => action,
        Err(refusal) => return Some(MergedReply::Refused(refusal)),
    };
    let fanout = Fanout { db, ..caller.multi_shard_executor() };
    let mut is_retry = false;
    let done = retry_while(WireError::is_wrong_shard, || {
        let (action, fanout, is_retry) = (action.clone(), &fanout, replace(&mut is_retry, true));
        async move {
            // The database may have become whole.
            if is_retry
                && let Some(reply) =
                    fanout.define_on_owner(spec, argv).await.map_err(|_| NO_ANSWER)?
            {
                return Ok(reply);
            }
            operate(caller, action).await.map(|()| MergedReply::Done)
        }
    });
    Some(done.await.unwrap_or_else(MergedReply::Refused))
}

/// Repeats a change for a while as long as its error `is_temporary`.
pub(super) async fn retry_while<T, F: Future<Output = Result<T, WireError>>>(
    is_temporary: impl Fn(&WireError) -> bool,
    mut attempt: impl FnMut() -> F,
) -> Result<T, WireError> {
    let (start, mut backoff) = (clock::now(), Backoff::fast());
    loop {
        match attempt().await {
            Err(why) if is_temporary(&why) && start.elapsed() < MIGRATION_TIMEOUT => {
                backoff.wait().await;
            }
            done => return done,
        }
    }
}

/// Has the coordinator run an action.
pub(super) async fn operate(caller: &Caller, action: Action) -> Result<(), WireError> {
    let done = caller.thread.shared.shard_manager.operate_as(action, caller.session.user.name());
    done.await.map_err(|why| match Cause::of(&why) {
        Some(Cause::WrongShard) => WireError::WrongShard,
        _ => WireError::Custom(with_error_code(why)),
    })
}

fn flush(spec: &Spec, db: u64, argv: Argv<'_>) -> Result<Action, WireError> {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    match spec.id {
        _ if argv.len() > 2 || !argv.get(1).is_none_or(is_mode) => Err(WireError::Syntax),
        CommandId::FlushAll => Ok(Action::FlushAll),
        _ => db.try_into().map(Action::FlushDb).map_err(|_| WireError::DbOutOfRange),
    }
}

fn rollback(argv: Argv<'_>) -> Result<Action, WireError> {
    let drops_later = match argv.get(3) {
        None => false,
        Some(word) if argv.len() == 4 && word.eq_ignore_ascii_case(b"droplater") => true,
        _ => return Err(WireError::Syntax),
    };
    Ok(Action::Rollback { name: name(argv)?, drops_later })
}

fn name(argv: Argv<'_>) -> Result<Vec<u8>, WireError> {
    let name = argv.get(2).unwrap_or_default();
    if name.starts_with(SNAPSHOT_PREFIX) {
        return Err(WireError::Static(
            "ERR names with this prefix are reserved for backups: choose another",
        ));
    }
    // With no existing snapshots, this validates only the name.
    cairn_engine::check_create(name, &[])?;
    Ok(name.to_vec())
}

/// Prefixes `ERR` to an error without a code.
fn with_error_code(why: String) -> String {
    let code = why.split(' ').next().unwrap_or_default();
    match !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_') {
        true => why,
        false => format!("ERR {why}"),
    }
}
