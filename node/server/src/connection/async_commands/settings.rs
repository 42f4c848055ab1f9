//! Replicates the settings and users that CONFIG SET and ACL commands change.

use cairn_cluster::background::eviction;
use cairn_cluster::membership::shards::PendingEvent;
use cairn_config::MIN_MEMORY_BYTES;
use cairn_protocol::WireError;
use futures_util::future::join_all;

use super::first_error;
use super::tenants::TenantCommands;
use crate::acl::user_store::IN_DOUBT;
use crate::commands::SharedSettings;
use crate::commands::config::set_on_machine;
use crate::connection::caller::Caller;
use crate::connection::scratch_buffers::Scratch;
use crate::connection::socket::Socket;
use crate::settings;

/// Commits a change of replicated settings, and waits until the live nodes have it. An error, or
/// the count of ACL DELUSER, replaces the reply at `from`.
pub(in crate::connection) async fn change_shared_settings(
    caller: &Caller,
    socket: &Socket,
    scratch: &mut Scratch,
    from: usize,
    (changes, event): (&SharedSettings, &PendingEvent),
) {
    let Some(outcome) = Box::pin(commit(caller, scratch, changes, event)).await.transpose() else {
        return;
    };
    scratch.out.truncate(from);
    let mut w = caller.writer(&mut scratch.out);
    match outcome {
        Ok(count) => w.int(count as i64),
        Err(refusal) if refusal == IN_DOUBT => socket.abort_output(),
        Err(refusal) => {
            let previous = changes.previous.iter().map(|(name, it)| (&name[..], it.as_bytes()));
            // Cannot fail: the settings have had these values.
            let _ = set_on_machine(&caller.thread.shared, &Vec::from_iter(previous));
            w.error(&refusal);
        }
    }
}

async fn commit(
    caller: &Caller,
    scratch: &mut Scratch,
    changes: &SharedSettings,
    event: &PendingEvent,
) -> Result<Option<usize>, WireError> {
    let (shared, tenants) = (&caller.thread.shared, TenantCommands::signing(caller, event));
    let (store, first) = (tenants.store(), shared.first_replica());
    let count = match &changes.users {
        Some(change) => store.apply(change).await?,
        None => None,
    };
    // Until the data is sharded, the pool's limit is in the log. A higher one goes first, to make
    // space. A lower one goes last, so that a new policy evicts down to it.
    let mut pool_bytes = changes.memory.filter(|_| !shared.shards.is_sharded()).map(|bytes| {
        if bytes == 0 { shared.config.get().memory.unwrap_or_default() } else { bytes }
    });
    if let Some(bytes) = pool_bytes.take_if(|it| *it > first.read_data().store().limit_bytes()) {
        set_pool_limit(caller, scratch, bytes).await?;
    }
    if !changes.of_cluster.is_empty() {
        settings::change(shared, &store, &changes.of_cluster).await?;
    } else if let Some(bytes) = changes.memory {
        let bytes = if bytes == 0 { 0 } else { bytes.max(MIN_MEMORY_BYTES) };
        shared.shard_manager.set_memory_limit(bytes);
    }
    if let Some(bytes) = pool_bytes {
        set_pool_limit(caller, scratch, bytes).await?;
    }
    if !changes.limits.is_empty() {
        // This node's map may lack recently added shards.
        shared.shard_manager.refresh_map(&caller.thread.stats).await;
        let (table, fanout) = (shared.shards.table(), caller.multi_shard_executor());
        let calls = table.routes().map(|it| settings::set_limits(&fanout, it, &changes.limits));
        // In a cluster, the leader of a shard that fails finds the limits in the settings.
        for reply in join_all(calls).await.into_iter().filter(|_| first.is_standalone()) {
            check(&reply.ok_or(IN_DOUBT)?)?;
        }
    }
    Ok(count)
}

async fn set_pool_limit(
    caller: &Caller,
    scratch: &mut Scratch,
    bytes: u64,
) -> Result<(), WireError> {
    let (mut shard, mut reply) =
        (caller.first_shard_client(scratch.batches.submission()), Vec::new());
    eviction::set_limit(&mut shard, bytes).await;
    shard.batch().take_replies(&mut reply);
    if shard.is_lost() { Err(IN_DOUBT) } else { check(&reply) }
}

/// Returns the first error among an internal batch's replies.
fn check(replies: &[u8]) -> Result<(), WireError> {
    let text = |error: &[u8]| String::from_utf8_lossy(error[1..].trim_ascii_end()).into_owned();
    first_error(replies).map_or(Ok(()), |error| Err(WireError::Custom(text(error))))
}
