//! Exchanges published messages with the other nodes.

use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::membership::peer_service::MessageHandler;
use cairn_protocol::cluster::message::{Messages, MessagesAck};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_transport::{Call, Class, SharedTransport};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::peers::PubSubPeer;
use crate::Shared;
use crate::clients::wake_list::WakeList;

/// Interval between refreshes of the peer list.
const PEER_REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// An idle stream sends a keepalive at this interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a peer to deliver a batch.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between restarts of a stream. No backoff: the peer misses messages meanwhile.
const RESTART_INTERVAL: Duration = Duration::from_millis(50);
/// A batch from a peer, with the channel for its acknowledgment.
pub struct IncomingBatch {
    from: NodeId,
    messages: Messages,
    answer: oneshot::Sender<MessagesAck>,
}

/// Returns the handler that passes peers' batches to the thread. Each peer awaits the
/// acknowledgment before sending more, which bounds the queue.
pub fn batch_handler(sender: UnboundedSender<IncomingBatch>) -> MessageHandler {
    Arc::new(move |from, messages| {
        let (answer, taken) = oneshot::channel();
        // If the thread has stopped, `answer` is dropped and the wait ends.
        let _ = sender.send(IncomingBatch { from, messages, answer });
        Box::pin(async move { taken.await.ok() })
    })
}

/// Delivers peers' messages to local subscribers. Never returns.
pub async fn receive(shared: &Shared, mut arrivals: UnboundedReceiver<IncomingBatch>) {
    while let Some(IncomingBatch { from, messages, answer }) = arrivals.recv().await {
        let limits = shared.config.get().output_limits;
        let wake_list = WakeList::default();
        let taken = match shared.pubsub.peers.get(from) {
            Some(peer) => peer.receive(&messages, |channel, payload| {
                shared.pubsub.deliver(channel, payload, &limits, &wake_list);
            }),
            // The peer is not registered yet, and restarts its stream until it is.
            None => MessagesAck { in_step: false },
        };
        wake_list.wake_all();
        // The sender may have timed out.
        let _ = answer.send(taken);
    }
    std::future::pending().await
}

/// Keeps the peer list current and spawns a sender for each peer. Idle on a standalone node.
pub async fn discover_peers(shared: &Arc<Shared>) {
    let Some(transport) = &shared.peers else { return std::future::pending().await };
    loop {
        let peers = transport.peers().into_iter().filter(|peer| peer.hello.is_some());
        let nodes: Vec<NodeId> = peers.map(|peer| peer.node).collect();
        for pubsub_peer in shared.pubsub.peers.set(&nodes) {
            tokio::spawn(stream_to_peer(Arc::clone(shared), Arc::clone(transport), pubsub_peer));
        }
        sleep(PEER_REFRESH_INTERVAL).await;
    }
}

/// Streams to a peer for as long as it is in the peer list.
async fn stream_to_peer(shared: Arc<Shared>, transport: SharedTransport, peer: Arc<PubSubPeer>) {
    let is_current = || {
        let known = shared.pubsub.peers.get(peer.node);
        known.is_some_and(|known| Arc::ptr_eq(&known, &peer))
    };
    while is_current() {
        shared.pubsub.open(&peer);
        let mut answered = true;
        while let Some(messages) = peer.next() {
            let call = Call {
                to: peer.node,
                class: Class::Messages,
                shard: ShardId::NONE,
                request: Request::Messages(messages),
                deadline: DELIVERY_TIMEOUT,
            };
            let reply = transport.call(call).await;
            answered = matches!(reply, Ok(Reply::Messages(_)));
            if !matches!(reply, Ok(Reply::Messages(MessagesAck { in_step: true }))) || !is_current()
            {
                break;
            }
            peer.mark_acknowledged();
            // On timeout, the next batch is an empty keepalive.
            let _ = timeout(KEEPALIVE_INTERVAL, peer.wait()).await;
        }
        peer.close();
        if !answered {
            // An unreachable peer's subscribers must not be counted.
            peer.forget();
        }
        sleep(RESTART_INTERVAL).await;
    }
}
