//! Execution of multi-shard commands for a client connection.

use cairn_protocol::command::spec::Merge;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::compat::Rule;
use cairn_protocol::resp::Argv;

use super::Disconnected;
use super::async_commands::cluster_wide::run_operation;
use super::caller::Caller;
use super::command_stats::{CommandStats, note_call, note_failure};
use super::routes::for_client;
use super::scratch_buffers::Scratch;
use super::search::search;
use crate::ops::backoff::Backoff;
use crate::ops::clock;
use crate::routing::multi_shard::MIGRATION_TIMEOUT;
use crate::routing::target_shards::Target;
use crate::server::Shared;
use crate::shard::batch::ExecutedCommand;

/// Executes a multi-shard command.
pub(super) async fn fan_out(
    caller: &mut Caller,
    scratch: &mut Scratch,
    argv: Argv<'_>,
    spec: &'static Spec,
    target: Target,
) -> Result<(), Disconnected> {
    caller.last_command = spec.id;
    let start = clock::now();
    let ordered = match target {
        Target::AllAtomically | Target::All(Merge::Ok) | Target::Database(Merge::Ok) => {
            run_operation(&caller.thread.shared, spec, argv).await
        }
        Target::Database(Merge::Documents) => Some(search(caller, spec, argv).await?),
        _ if makes_approximate(&caller.thread.shared, spec) => {
            let words = cairn_engine::with_approximation(argv);
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            Some(
                caller
                    .multi_shard_executor()
                    .execute(spec, Argv::from(&words[..]), target)
                    .await
                    .map_err(|_| Disconnected)?,
            )
        }
        _ => None,
    };
    let outcome = match ordered {
        Some(outcome) => outcome,
        None => caller
            .multi_shard_executor()
            .execute(spec, argv, target)
            .await
            .map_err(|_| Disconnected)?,
    };
    let reply = for_client(caller.encode_reply(|w| outcome.write(w)));
    note_failure(&caller.thread, spec, &reply);
    if !caller.session.is_silent() {
        scratch.out.extend_from_slice(&reply);
    }
    let nanos = clock::nanos_since(start);
    note_call(&caller.thread, spec, nanos);
    let reply_bytes = reply.len();
    CommandStats::new(caller)
        .record_execution(nanos, reply_bytes, || [ExecutedCommand { spec, argv, reply_bytes }]);
    Ok(())
}

/// Refreshes the shard map. Returns false if the request was rejected instead.
pub(super) async fn refresh_map(
    caller: &mut Caller,
    scratch: &mut Scratch,
    spec: &'static Spec,
) -> bool {
    let (start, mut backoff) = (clock::now(), Backoff::request());
    // Commands that change functions must reach every shard, so they need a current map. Other
    // commands use the old map if the first shard is unavailable.
    while !caller.thread.shared.shard_manager.refresh_map(&caller.thread.stats).await
        && spec.answered_by == AnsweredBy::Script
    {
        if start.elapsed() > MIGRATION_TIMEOUT {
            let reply = b"-CLUSTERDOWN the leader of shard 0 does not answer, so no function was changed\r\n";
            note_failure(&caller.thread, spec, reply);
            if !caller.session.is_silent() {
                scratch.out.extend_from_slice(reply);
            }
            return false;
        }
        backoff.wait().await;
    }
    caller.session.has_current_map = true;
    true
}

/// Whether `--approximate-vectors` applies to a command. Vector fields stay exact until all
/// members support it.
fn makes_approximate(shared: &Shared, spec: &Spec) -> bool {
    matches!(spec.id, CommandId::FtCreate | CommandId::FtAlter)
        && shared.config.get().approximate_vectors
        && shared.first_replica().supports(Rule::ApproximateVectors)
}
