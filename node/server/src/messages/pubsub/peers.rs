//! Per-peer Pub/Sub state: outgoing queues and the peers' subscriber counts.
//!
//! Each peer gets a stream of items, with one batch in flight while the next accumulates. Delivery
//! is at most once. After a possible loss a new stream starts with the current subscriptions;
//! messages published meanwhile are lost, as for a disconnected client. A dead peer therefore
//! blocks nothing and costs at most [`QUEUE_BYTES_MAX`].

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_host::entropy;
use cairn_protocol::cluster::message::{Messages, MessagesAck};
use cairn_protocol::cluster::pubsub::{
    Channel, PubSubDecoder, PubSubItem, encode_message, encode_subscribers,
};
use cairn_protocol::ids::NodeId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::table::{Space, Table};

/// Queue limit per peer. A single item may exceed it.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Per-tenant share of the queue. Further messages are dropped, so that one tenant cannot cause
/// losses for others.
const TENANT_BYTES_MAX: usize = QUEUE_BYTES_MAX / 8;
/// Maximum batch size.
const BATCH_BYTES: usize = 1 << 20;

/// All peers that support Pub/Sub forwarding.
#[derive(Debug, Default)]
pub struct PubSubPeers(RwLock<Vec<Arc<PubSubPeer>>>);

/// The Pub/Sub state of one peer.
#[derive(Debug)]
pub struct PubSubPeer {
    /// The peer's id.
    pub node: NodeId,
    outgoing: Mutex<Outgoing>,
    /// Notified when there is something to send.
    wakeup: Notify,
    incoming: Mutex<Incoming>,
    subscriber_counts: RwLock<SubscriberCounts>,
}

/// A peer's subscriber counts.
type SubscriberCounts = Table<u32>;

#[derive(Debug, Default)]
struct Outgoing {
    /// Whether a stream is open. Otherwise nothing is queued.
    is_open: bool,
    stream: u64,
    sequence: u64,
    /// Queued items, each with its tenant.
    items: VecDeque<(Bytes, Option<u64>)>,
    bytes: usize,
    tenant_bytes: BTreeMap<u64, usize>,
    /// A batch is in flight.
    is_sending: bool,
    /// The peer has acknowledged a batch of this stream.
    is_taken: bool,
}

#[derive(Debug, Default)]
struct Incoming {
    /// `None` if the peer must start a new stream.
    stream: Option<u64>,
    next_sequence: u64,
    items: PubSubDecoder,
}

impl PubSubPeers {
    /// Replaces the set of peers and returns the new ones.
    pub fn set(&self, nodes: &[NodeId]) -> Vec<Arc<PubSubPeer>> {
        let mut all = self.0.write();
        all.retain(|known| nodes.contains(&known.node));
        let is_known = |node: &&NodeId| all.iter().any(|known| known.node == **node);
        let new = nodes.iter().filter(|node| !is_known(node));
        let new: Vec<_> = new.map(|node| Arc::new(PubSubPeer::new(*node))).collect();
        all.extend(new.iter().cloned());
        new
    }

    /// Looks up a peer.
    pub fn get(&self, node: NodeId) -> Option<Arc<PubSubPeer>> {
        self.0.read().iter().find(|known| known.node == node).cloned()
    }

    /// Forwards a message and returns the number of remote receivers, by the peers' last counts.
    pub fn publish(&self, channel: Channel<'_>, payload: &[u8]) -> usize {
        let all = self.0.read();
        if all.is_empty() {
            return 0;
        }
        let item = encode_message(channel, payload);
        let send = |peer: &Arc<PubSubPeer>| {
            if peer.enqueue(&item, channel.tenant) { peer.receivers(channel) } else { 0 }
        };
        all.iter().map(send).sum()
    }

    /// Announces this node's subscriber count for `name`.
    pub fn announce_subscribers(&self, space: Space, name: &[u8], count: usize) {
        let all = self.0.read();
        if !all.is_empty() {
            let item = encode_subscribers(space.0, space.1, name, count);
            for peer in &*all {
                peer.enqueue(&item, None);
            }
        }
    }

    /// Returns the number of remote subscribers to `name`.
    pub fn subscribers(&self, space: Space, name: &[u8]) -> usize {
        let count = |peer: &Arc<PubSubPeer>| peer.subscribers(space, name);
        self.0.read().iter().map(count).sum()
    }

    /// Counts the clients of all peers that would receive a message on `channel`.
    pub fn receivers(&self, channel: Channel<'_>) -> usize {
        let count = |peer: &Arc<PubSubPeer>| peer.receivers(channel);
        self.0.read().iter().map(count).sum()
    }

    /// Whether nothing is queued or in flight for any peer.
    pub fn are_flushed(&self) -> bool {
        self.0.read().iter().all(|peer| peer.is_flushed())
    }

    /// Returns the names subscribed to on other nodes, possibly with duplicates.
    pub fn names(&self, space: Space) -> Vec<Bytes> {
        let mut names = Vec::new();
        for peer in &*self.0.read() {
            names.extend(peer.subscriber_counts.read().names(space).map(|(name, _)| name.clone()));
        }
        names
    }
}

impl PubSubPeer {
    fn new(node: NodeId) -> PubSubPeer {
        let (outgoing, wakeup, incoming, subscriber_counts) = Default::default();
        PubSubPeer { node, outgoing, wakeup, incoming, subscriber_counts }
    }

    fn subscribers(&self, space: Space, name: &[u8]) -> usize {
        self.subscriber_counts.read().get(space, name).map_or(0, |count| *count as usize)
    }

    /// Counts the peer's clients that would receive a message on `channel`.
    fn receivers(&self, channel: Channel<'_>) -> usize {
        self.subscriber_counts.read().matching(channel).map(|(_, count)| *count as usize).sum()
    }

    /// Opens a new stream, starting with `items`.
    pub fn open(&self, items: impl Iterator<Item = Bytes>) {
        let mut outgoing = self.outgoing.lock();
        let items: VecDeque<_> = items.map(|item| (item, None)).collect();
        let bytes = items.iter().map(|(item, _)| item.len()).sum();
        let stream = entropy::random_u64();
        *outgoing = Outgoing { is_open: true, stream, items, bytes, ..Outgoing::default() };
    }

    /// Closes the stream and drops its queue.
    pub fn close(&self) {
        *self.outgoing.lock() = Outgoing::default();
    }

    /// Clears the state received from an unreachable peer.
    pub fn forget(&self) {
        *self.incoming.lock() = Incoming::default();
        *self.subscriber_counts.write() = SubscriberCounts::default();
    }

    /// Queues an item. Returns false if it was dropped or the peer has not acknowledged this stream
    /// yet.
    fn enqueue(&self, item: &Bytes, tenant: Option<u64>) -> bool {
        let mut outgoing = self.outgoing.lock();
        if !outgoing.is_open {
            return false;
        }
        if let Some(tenant) = tenant {
            let held = outgoing.tenant_bytes.get(&tenant).copied().unwrap_or(0);
            if held >= TENANT_BYTES_MAX || outgoing.bytes + item.len() > QUEUE_BYTES_MAX * 3 / 4 {
                return false;
            }
            outgoing.tenant_bytes.insert(tenant, held + item.len());
        }
        if outgoing.bytes > 0 && outgoing.bytes + item.len() > QUEUE_BYTES_MAX {
            tracing::warn!(
                "node {} receives published messages too slowly: {} bytes for it are dropped",
                self.node,
                outgoing.bytes
            );
            *outgoing = Outgoing::default();
        } else {
            outgoing.bytes += item.len();
            outgoing.items.push_back((item.clone(), tenant));
        }
        let is_taken = outgoing.is_taken;
        drop(outgoing);
        self.wakeup.notify_one();
        is_taken
    }

    /// Returns the next batch, which may be an empty keepalive; `None` if a new stream must start.
    pub fn next(&self) -> Option<Messages> {
        let mut outgoing = self.outgoing.lock();
        if !outgoing.is_open {
            return None;
        }
        let mut payload = BytesMut::new();
        while payload.len() < BATCH_BYTES {
            let Some((mut item, tenant)) = outgoing.items.pop_front() else { break };
            let part = item.split_to(item.len().min(BATCH_BYTES - payload.len()));
            payload.extend_from_slice(&part);
            if !item.is_empty() {
                outgoing.items.push_front((item, tenant));
            }
            if let Some(tenant) = tenant
                && let Some(held) =
                    outgoing.tenant_bytes.remove(&tenant).filter(|held| *held > part.len())
            {
                outgoing.tenant_bytes.insert(tenant, held - part.len());
            }
        }
        outgoing.bytes -= payload.len();
        let (stream, sequence) = (outgoing.stream, outgoing.sequence);
        outgoing.sequence += 1;
        outgoing.is_sending = true;
        Some(Messages { stream, sequence, payload: payload.freeze() })
    }

    /// Records that the last batch was acknowledged.
    pub fn mark_acknowledged(&self) {
        let mut outgoing = self.outgoing.lock();
        (outgoing.is_sending, outgoing.is_taken) = (false, true);
    }

    /// Whether nothing is queued or in flight.
    pub fn is_flushed(&self) -> bool {
        let outgoing = self.outgoing.lock();
        !outgoing.is_open || outgoing.bytes == 0 && !outgoing.is_sending
    }

    /// Waits until there are items to send or a new stream must be opened.
    pub fn wait(&self) -> impl Future<Output = ()> + '_ {
        let has_more = self.outgoing.lock().bytes > 0;
        async move {
            if !has_more {
                self.wakeup.notified().await;
            }
        }
    }

    /// Processes a batch from the peer, calling `deliver` for each published message.
    pub fn receive(
        &self,
        messages: &Messages,
        mut deliver: impl FnMut(Channel<'_>, &[u8]),
    ) -> MessagesAck {
        let mut incoming = self.incoming.lock();
        if messages.sequence == 0 {
            *incoming = Incoming { stream: Some(messages.stream), ..Incoming::default() };
            *self.subscriber_counts.write() = SubscriberCounts::default();
        }
        let in_step =
            incoming.stream == Some(messages.stream) && incoming.next_sequence == messages.sequence;
        if !in_step {
            return MessagesAck { in_step };
        }
        incoming.next_sequence += 1;
        incoming.items.push(&messages.payload);
        loop {
            match incoming.items.next_item() {
                Ok(Some(PubSubItem::Message { tenant, is_sharded, channel, payload })) => {
                    deliver(Channel { tenant, is_sharded, name: &channel }, &payload);
                }
                Ok(Some(PubSubItem::Subscribers { tenant, subject, name, count: 0 })) => {
                    self.subscriber_counts.write().remove((tenant, subject), &name);
                }
                Ok(Some(PubSubItem::Subscribers { tenant, subject, name, count })) => {
                    // Copy the name, since a slice would keep the whole buffer alive.
                    *self
                        .subscriber_counts
                        .write()
                        .entry((tenant, subject), Bytes::copy_from_slice(&name)) = count;
                }
                Ok(None) => return MessagesAck { in_step },
                Err(malformed) => {
                    tracing::error!("node {}: {malformed}", self.node);
                    *incoming = Incoming::default();
                    return MessagesAck { in_step: false };
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::cluster::pubsub::SubscriptionKind;

    use super::*;

    fn to(is_sharded: bool, name: &[u8]) -> Channel<'_> {
        Channel { tenant: None, is_sharded, name }
    }

    #[test]
    fn a_tenant_that_floods_loses_only_its_own_messages() {
        let (local, remote, seen) = pair();
        remote.open(std::iter::empty());
        let of = |tenant, name| Channel { tenant: Some(tenant), ..to(false, name) };
        local.publish(of(2, b"before"), b"");
        for _ in 0..10 {
            local.publish(of(1, b"flood"), &vec![0; TENANT_BYTES_MAX]);
        }
        local.publish(of(2, b"after"), b"");
        let mut read = Vec::new();
        while !remote.is_flushed() {
            assert!(carry(&remote, &seen, &mut read));
        }
        assert_eq!(read, ["before 0", &format!("flood {TENANT_BYTES_MAX}"), "after 0"]);
        assert!(remote.outgoing.lock().tenant_bytes.is_empty());
    }

    /// Creates the state of two connected peers.
    fn pair() -> (PubSubPeers, Arc<PubSubPeer>, Arc<PubSubPeer>) {
        let local = PubSubPeers::default();
        let remote = local.set(&[NodeId(2)]).remove(0);
        (local, remote, Arc::new(PubSubPeer::new(NodeId(1))))
    }

    /// Transfers one batch, collecting its messages in `read`.
    fn carry(from: &PubSubPeer, to: &PubSubPeer, read: &mut Vec<String>) -> bool {
        let messages = from.next().expect("a stream is under way");
        assert!(!from.is_flushed());
        from.mark_acknowledged();
        let deliver = |channel: Channel<'_>, payload: &[u8]| {
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            read.push(format!("{} {}", text(channel.name), payload.len()));
        };
        to.receive(&messages, deliver).in_step
    }

    #[test]
    fn messages_arrive_in_order_after_the_subscriptions() {
        let (local, remote, seen) = pair();
        local.publish(to(false, b"early"), b"lost");
        remote.open([encode_subscribers(None, SubscriptionKind::Pattern, b"n*", 3)].into_iter());
        local.publish(to(false, b"a"), &vec![b'x'; BATCH_BYTES * 2]);
        local.publish(to(true, b"b"), b"y");
        let mut read = Vec::new();
        while remote.outgoing.lock().bytes > 0 {
            assert!(carry(&remote, &seen, &mut read));
        }
        assert_eq!(read, [format!("a {}", BATCH_BYTES * 2), "b 1".to_owned()]);
        assert_eq!((seen.receivers(to(false, b"news")), seen.receivers(to(true, b"news"))), (3, 0));
        local.announce_subscribers((None, SubscriptionKind::Channel), b"news", 2);
        local.announce_subscribers((None, SubscriptionKind::Pattern), b"n*", 0);
        assert!(carry(&remote, &seen, &mut read));
        assert_eq!(seen.receivers(to(false, b"news")), 2);
    }

    #[test]
    fn a_gap_is_detected_and_a_new_stream_resets_state() {
        let (local, remote, seen) = pair();
        let mut read = Vec::new();
        remote.open([encode_subscribers(None, SubscriptionKind::Channel, b"old", 1)].into_iter());
        assert!(carry(&remote, &seen, &mut read));
        local.publish(to(false, b"a"), b"");
        assert!(remote.next().is_some(), "and it never arrives");
        local.publish(to(false, b"b"), b"");
        assert!(!carry(&remote, &seen, &mut read));
        remote.close();
        local.publish(to(false, b"c"), b"");
        assert!(remote.next().is_none() && read.is_empty());
        remote.open(std::iter::empty());
        local.publish(to(false, b"d"), b"");
        assert!(carry(&remote, &seen, &mut read));
        assert_eq!((read, seen.receivers(to(false, b"old"))), (vec!["d 0".to_owned()], 0));
        seen.forget();
        assert!(!carry(&remote, &seen, &mut Vec::new()), "it is told to begin anew");
    }

    #[test]
    fn the_queue_of_a_stalled_peer_is_bounded() {
        let (local, remote, _) = pair();
        remote.open(std::iter::empty());
        let payload = vec![0; QUEUE_BYTES_MAX / 4];
        for _ in 0..4 {
            local.publish(to(false, b"a"), &payload);
        }
        assert!(remote.next().is_none(), "all was dropped");
        remote.open(std::iter::empty());
        local.publish(to(false, b"a"), &vec![0; QUEUE_BYTES_MAX + 1]);
        assert!(remote.next().is_some(), "one is let through whatever its length");
        assert!(local.set(&[NodeId(2), NodeId(3)]).len() == 1 && local.set(&[]).is_empty());
        assert_eq!(local.publish(to(false, b"a"), b""), 0);
    }
}
