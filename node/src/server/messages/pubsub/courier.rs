//! Carries what clients publish to the other nodes, and from them to the clients here.

use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::cluster::envelope::CARRIES_MESSAGES;
use cairn_protocol::cluster::message::{Messages, MessagesTaken};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::neighbours::Neighbour;
use crate::cluster::service::MessageTaker;
use crate::server::Shared;
use crate::server::clients::wake_list::WakeList;
use crate::transport::{Call, Class, SharedTransport};

/// Between two looks at who the other nodes are.
const MEET: Duration = Duration::from_millis(200);
/// A node that was told nothing for so long is told that this one is there.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How long a node may take to hand on what it is sent.
const DEADLINE: Duration = Duration::from_secs(5);
/// Before a new stream begins.
const PAUSE: Duration = Duration::from_millis(50);
/// What a node says, and who waits for the answer.
pub struct Arrival {
    from: NodeId,
    messages: Messages,
    answer: oneshot::Sender<MessagesTaken>,
}

/// Hands a node's messages to the thread. Whoever sends waits for the answer before it sends more, so there
/// is one of each at most.
pub fn taker(sender: UnboundedSender<Arrival>) -> MessageTaker {
    Arc::new(move |from, messages| {
        let (answer, taken) = oneshot::channel();
        // Where the thread has ended, so has the answer's other end.
        let _ = sender.send(Arrival { from, messages, answer });
        Box::pin(async move { taken.await.ok() })
    })
}

/// Hands on what other nodes say, for ever: a lone node hears none.
pub async fn receive(shared: &Shared, mut arrivals: UnboundedReceiver<Arrival>) {
    while let Some(Arrival { from, messages, answer }) = arrivals.recv().await {
        let limits = shared.config.get().output_limits;
        let wake_list = WakeList::default();
        let taken = match shared.pubsub.neighbours.get(from) {
            Some(neighbour) => neighbour.receive(&messages, |channel, payload| {
                shared.pubsub.deliver(channel, payload, &limits, &wake_list);
            }),
            // It is about to be met, and begins anew until then.
            None => MessagesTaken { in_step: false },
        };
        wake_list.wake_all();
        // Nobody waits for it who has given up.
        let _ = answer.send(taken);
    }
    std::future::pending().await
}

/// Finds out who the other nodes are, and has each told what there is to tell. A lone node has none.
pub async fn meet(shared: &Arc<Shared>) {
    let Some(transport) = &shared.peers else { return std::future::pending().await };
    loop {
        let peers = transport.peers().into_iter();
        let carries = |hello: &cairn_protocol::cluster::message::Hello| {
            hello.features & CARRIES_MESSAGES != 0
        };
        let peers = peers.filter(|peer| peer.hello.as_ref().is_some_and(carries));
        let nodes: Vec<NodeId> = peers.map(|peer| peer.node).collect();
        for neighbour in shared.pubsub.neighbours.set(&nodes) {
            tokio::spawn(carry(Arc::clone(shared), Arc::clone(transport), neighbour));
        }
        sleep(MEET).await;
    }
}

/// Tells a node all there is to tell, for as long as it is one of the others.
async fn carry(shared: Arc<Shared>, transport: SharedTransport, neighbour: Arc<Neighbour>) {
    let is_there = || {
        let known = shared.pubsub.neighbours.get(neighbour.node);
        known.is_some_and(|known| Arc::ptr_eq(&known, &neighbour))
    };
    while is_there() {
        shared.pubsub.open(&neighbour);
        let mut answered = true;
        while let Some(messages) = neighbour.next() {
            let call = Call {
                to: neighbour.node,
                class: Class::Messages,
                shard: ShardId::NONE,
                request: Request::Messages(messages),
                deadline: DEADLINE,
            };
            let reply = transport.call(call).await;
            answered = matches!(reply, Ok(Reply::Messages(_)));
            if !matches!(reply, Ok(Reply::Messages(MessagesTaken { in_step: true }))) || !is_there()
            {
                break;
            }
            neighbour.note_taken();
            // When it is over there is nothing to tell but that this node is there.
            let _ = timeout(KEEP_ALIVE, neighbour.wait()).await;
        }
        neighbour.close();
        if !answered {
            // Its clients get nothing, so they count for nothing.
            neighbour.forget();
        }
        sleep(PAUSE).await;
    }
}
