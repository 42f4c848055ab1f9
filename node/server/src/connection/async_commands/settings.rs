//! Replicates the settings and users that CONFIG SET and ACL commands change.

use cairn_cluster::background::eviction;
use cairn_cluster::routing::shard_client::ShardClient;
use cairn_engine::encode_limits;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;
use cairn_replica::batch::Batch;

use super::first_error;
use super::tenants::TenantCommands;
use crate::acl::user_change::UserChange;
use crate::acl::user_store::IN_DOUBT;
use crate::commands::SharedSettings;
use crate::connection::caller::Caller;
use crate::connection::scratch_buffers::Scratch;
use crate::connection::socket::Socket;

/// Proposes a change of replicated settings. On failure, the error replaces the reply at
/// `from`.
pub(in crate::connection) async fn change_shared_settings(
    caller: &Caller,
    socket: &Socket,
    scratch: &mut Scratch,
    from: usize,
    changes: &SharedSettings,
) {
    let mut shard = caller.first_shard_client(scratch.batches.submission());
    if !changes.limits.is_empty() {
        let spec = CommandId::InternalLimits.spec();
        shard.batch().push_encoded(spec, |out| encode_limits(out, &changes.limits));
        shard.run().await;
        replace_by_error(&shard, &mut scratch.out, from);
        // This node's map may lack recently added shards.
        caller.thread.shared.shard_manager.refresh_map(&caller.thread.stats).await;
        for other in
            caller.thread.shared.shards.table().routes().filter(|it| it.shard() != ShardId::FIRST)
        {
            // All shards have the same limits.
            let fill = |batch: &mut Batch| {
                batch.push_encoded(spec, |out| encode_limits(out, &changes.limits));
            };
            let Ok(answer) = caller.execute_on_shard(other, fill).await else {
                return socket.abort_output();
            };
            replace_by_error_in(&answer.reply, &mut scratch.out, from);
        }
    }
    if let Some(limit_bytes) = changes.memory {
        eviction::set_limit(&mut shard, limit_bytes).await;
        replace_by_error(&shard, &mut scratch.out, from);
    }
    if shard.is_lost() {
        return socket.abort_output();
    }
    if let Some(change) = &changes.users {
        Box::pin(change_users(caller, socket, scratch, from, change)).await;
    }
}

/// Commits a change of the users and waits until the live nodes enforce it. An error, or the count
/// of ACL DELUSER, replaces the reply at `from`.
async fn change_users(
    caller: &Caller,
    socket: &Socket,
    scratch: &mut Scratch,
    from: usize,
    change: &UserChange,
) {
    let outcome = match TenantCommands::new(caller).store().apply(change).await {
        Ok(None) => return,
        Ok(Some(count)) => Ok(count),
        Err(refusal) if refusal == IN_DOUBT => return socket.abort_output(),
        Err(refusal) => Err(refusal),
    };
    scratch.out.truncate(from);
    let mut w = caller.writer(&mut scratch.out);
    match outcome {
        Ok(count) => w.int(count as i64),
        Err(refusal) => w.error(&refusal),
    }
}

/// Takes an internal batch's replies. The first error among them replaces the reply at `from`.
fn replace_by_error(shard: &ShardClient<'_>, out: &mut Vec<u8>, from: usize) {
    let mut reply = Vec::new();
    shard.batch().take_replies(&mut reply);
    replace_by_error_in(&reply, out, from);
}

fn replace_by_error_in(replies: &[u8], out: &mut Vec<u8>, from: usize) {
    if let Some(error) = first_error(replies) {
        out.truncate(from);
        out.extend_from_slice(error);
    }
}
