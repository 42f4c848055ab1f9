//! Planned failover of the node that Sentinel reports as master.
//!
//! A library that learns of a new master closes its connections to the old one, busy or not, and
//! retries unanswered commands (go-redis's `sentinel.go`). No write may therefore be in flight here
//! when the change is announced. Writes are paused from before the leadership transfer until
//! clients have had time to leave. A disconnected client's paused write is never executed.

use std::convert::Infallible;
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::ids::NodeId;
use tokio::time::sleep;

use crate::Shared;

/// How long to wait for commands that started before the pause.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for clients to read their last replies.
const READ_TIME: Duration = Duration::from_millis(50);
/// Time for clients to learn of the new master and disconnect.
const LEAVE_TIME: Duration = Duration::from_millis(300);
/// The write pause is extended in steps of this length and then left to expire. Ending it
/// explicitly would also end an operator's CLIENT PAUSE.
const PAUSE_STEP: Duration = Duration::from_millis(100);
const PAUSE_RENEW_INTERVAL: Duration = Duration::from_millis(5);

/// Transfers leadership of the first shard to `to`, or to the best follower. Returns false if that
/// fails or this node was not the leader. `caller` is the requesting client's id.
pub async fn transfer_leadership(shared: &Shared, to: Option<NodeId>, caller: Option<u64>) -> bool {
    let first = shared.first_replica();
    if shared.identity.sentinel_port == 0 || !first.leads() || first.members().len() < 2 {
        return first.transfer_leadership(to).await;
    }
    let switch = async {
        drain(shared, caller).await;
        let has_moved = first.transfer_leadership(to).await;
        if has_moved {
            sleep(first.timeouts().scale(LEAVE_TIME, 2)).await;
        }
        has_moved
    };
    tokio::select! {
        biased;
        never = pause_writes(shared) => match never {},
        has_moved = switch => has_moved,
    }
}

async fn pause_writes(shared: &Shared) -> Infallible {
    loop {
        shared.pause.begin(clock::now(), PAUSE_STEP, false);
        sleep(PAUSE_RENEW_INTERVAL).await;
    }
}

/// Waits until every client with a request in progress has been seen idle, paused or blocked.
async fn drain(shared: &Shared, caller: Option<u64>) {
    let (start, mut busy) = (clock::now(), shared.clients.all());
    busy.retain(|client| Some(client.id) != caller);
    let mut backoff = Backoff::fast();
    while !busy.is_empty() && start.elapsed() < DRAIN_TIMEOUT {
        backoff.wait().await;
        busy.retain(|client| client.is_being_served() && !client.is_blocked_or_paused());
    }
    sleep(READ_TIME).await;
}
