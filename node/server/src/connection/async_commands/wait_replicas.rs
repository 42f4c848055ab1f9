//! WAIT and WAITAOF: block a client until enough replicas have its writes.

use cairn_host::backoff::Backoff;
use cairn_host::clock;

use crate::Shared;
use crate::commands::WaitRequest;
use crate::connection::Disconnected;
use crate::connection::caller::Caller;
use crate::connection::interrupt::sleep_unless_interrupted;
use crate::connection::socket::Socket;

/// Waits for the acknowledgments requested by WAIT or WAITAOF, then replies.
pub(super) async fn wait_for_replicas(
    caller: &Caller,
    socket: &Socket,
    waiting: WaitRequest,
    out: &mut Vec<u8>,
) -> Result<(), Disconnected> {
    let WaitRequest { replicas, longest, local } = waiting;
    let (shard, start) = (caller.thread.shared.shards.first(), clock::now());
    let replica = shard.replica();
    let local = match local {
        Some(wanted) => Some(!replica.acknowledges_early() || wanted && replica.sync_log().await),
        None => None,
    };
    if let Some(found) = guaranteed_replicas(&caller.thread.shared) {
        if found < replicas && !longest.is_zero() {
            sleep_unless_interrupted(caller, socket, longest).await;
        }
        WaitRequest::answer(local, found, &mut caller.writer(out));
        return Ok(());
    }
    // Later writes are not waited for.
    let (mut found, mut upto) = (replica.replicas_in_sync(), None);
    let is_over = || !longest.is_zero() && start.elapsed() >= longest;
    let mut backoff = Backoff::fast();
    loop {
        if let Some((now, index)) = shard.replica_acks(upto).await {
            // Keep the maximum: replicas retain acknowledged writes, but a new leader must
            // rediscover their progress.
            found = if upto.is_some() { found.max(now) } else { now };
            upto = Some(index);
        }
        // A standalone node never gains replicas, and a stopping node does not wait.
        let stops = replica.is_standalone() || caller.thread.shared.stop.is_draining();
        if found >= replicas || is_over() || stops {
            break;
        }
        if socket.is_disconnected() {
            return Err(Disconnected);
        }
        let left = longest.saturating_sub(start.elapsed());
        let pause = backoff.next_delay();
        tokio::time::sleep(if longest.is_zero() { pause } else { pause.min(left) }).await;
    }
    WaitRequest::answer(local, found, &mut caller.writer(out));
    Ok(())
}

/// Replies to WAIT or WAITAOF with the acknowledgments known so far.
pub(in crate::connection) fn answer_wait_now(
    caller: &Caller,
    waiting: WaitRequest,
    out: &mut Vec<u8>,
) {
    let replica = caller.thread.shared.first_replica();
    let found =
        guaranteed_replicas(&caller.thread.shared).unwrap_or_else(|| replica.replicas_in_sync());
    let local = waiting.local.map(|_| !replica.acknowledges_early());
    WaitRequest::answer(local, found, &mut caller.writer(out));
}

/// With several shards, returns the number of other replicas guaranteed by the commit quorum to
/// have every acknowledged write.
fn guaranteed_replicas(shared: &Shared) -> Option<usize> {
    let shards = &shared.shards;
    let table = shards.is_sharded().then(|| shards.table())?;
    table.map.shards.values().map(|placed| placed.nodes.len() / 2).min()
}
