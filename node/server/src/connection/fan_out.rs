//! Execution of multi-shard commands for a client connection.

use cairn_cluster::routing::multi_shard::{MIGRATION_TIMEOUT, MergedReply};
use cairn_cluster::routing::removed_error;
use cairn_cluster::routing::target_shards::Target;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::command::spec::Merge;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_replica::batch::ExecutedCommand;

use super::Disconnected;
use super::backpressure::append_reply;
use super::caller::Caller;
use super::classify::needs_confirmed_map;
use super::cluster_wide::run_operation;
use super::command_stats::{CommandStats, note_call, note_failure};
use super::routes::for_client;
use super::scratch_buffers::Scratch;
use super::search::search;
use super::shared_definitions::{
    NO_FUNCTION_CHANGED, change_definitions, change_functions, changes_functions,
};
use super::socket::Socket;

/// Executes a multi-shard command.
pub(super) async fn fan_out(
    caller: &mut Caller,
    socket: &Socket,
    scratch: &mut Scratch,
    argv: Argv<'_>,
    spec: &'static Spec,
    target: Target,
) -> Result<(), Disconnected> {
    caller.last_command = spec.id;
    let start = clock::now();
    let ordered = match target {
        Target::AllAtomically | Target::All(Merge::Ok) | Target::Database(Merge::Ok) => {
            run_operation(caller, spec, caller.session.db, argv).await
        }
        Target::Database(Merge::Documents) => {
            Some(socket.unless_gone(false, search(caller, spec, caller.session.db, argv)).await??)
        }
        Target::Atomic if spec.answered_by == AnsweredBy::Script => {
            Some(MergedReply::One(caller.run_script_across(spec, argv).await?))
        }
        Target::Database(Merge::Definitions) => {
            Some(Box::pin(change_definitions(caller, spec, caller.session.db, argv)).await?)
        }
        Target::All(_) if changes_functions(caller, spec) => Some(
            Box::pin(change_functions(caller, spec, argv))
                .await
                .unwrap_or_else(MergedReply::Refused),
        ),
        _ => None,
    };
    let outcome = match ordered {
        Some(outcome) => outcome,
        None => {
            let (fanout, is_read) = (caller.multi_shard_executor(), !spec.is_write());
            let executed = fanout.execute(spec, argv, target);
            let is_discardable = is_read && target == Target::Atomic;
            socket.unless_gone(is_discardable, executed).await?.map_err(|_| Disconnected)?
        }
    };
    let reply = for_client(outcome.encode(caller.session.proto));
    note_failure(caller, spec, &reply);
    let (nanos, reply_bytes) = (clock::nanos_since(start), reply.len());
    note_call(&caller.thread, spec, nanos);
    CommandStats::new(caller)
        .record_execution(nanos, reply_bytes, || [ExecutedCommand { spec, argv, reply_bytes }]);
    if !caller.session.is_silent() {
        append_reply(&mut scratch.out, reply);
    }
    Ok(())
}

const NO_MAP: &str = "CLUSTERDOWN this node has not reached the leader of shard 0 since it started, \
                      so it cannot tell which shards still exist";

/// Refreshes the shard map. Returns false if the request was rejected instead.
pub(super) async fn refresh_map(
    caller: &mut Caller,
    scratch: &mut Scratch,
    spec: &'static Spec,
) -> bool {
    let (start, mut backoff) = (clock::now(), Backoff::request());
    let shared = &caller.thread.shared;
    // Commands that change functions must reach every shard, so they need a current map. Other
    // commands use the old map if the first shard is unavailable, provided that it was confirmed.
    while !shared.shard_manager.refresh_map(&caller.thread.stats).await {
        let is_unconfirmed = shared.shards.is_sharded()
            && !shared.shard_manager.is_map_confirmed()
            && needs_confirmed_map(&caller.session, spec);
        let why = match is_unconfirmed {
            true if shared.first_replica().raft.is_removed() => removed_error(),
            true => NO_MAP.to_owned(),
            false if spec.answered_by != AnsweredBy::Script => break,
            false if start.elapsed() > MIGRATION_TIMEOUT => NO_FUNCTION_CHANGED.to_owned(),
            false => {
                backoff.wait().await;
                continue;
            }
        };
        let reply = caller.encode_reply(|w| w.error_text(&why));
        note_failure(caller, spec, &reply);
        if !caller.session.is_silent() {
            scratch.out.extend_from_slice(&reply);
        }
        if spec.id == CommandId::Exec {
            (caller.session.queue, caller.session.watching) = (None, None);
        }
        return false;
    }
    caller.session.has_current_map = true;
    true
}
