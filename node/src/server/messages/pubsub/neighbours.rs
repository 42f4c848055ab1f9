//! The other nodes of the cluster: what is on its way to them, and what they say of their clients'
//! subscriptions.
//!
//! To each of them goes a stream of items, a message between nodes at a time: what gathers while one is
//! under way is the next. Nothing is sent twice. When some of it may be lost a new stream begins, with all
//! that is subscribed to here; what was published meanwhile is lost, as it is for a client that is away.
//! So a node that is dead holds up nobody, and costs [`HELD_BYTES_MAX`] at most.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_protocol::cluster::message::{Messages, MessagesTaken};
use cairn_protocol::cluster::pubsub::{Item, Items, Subject, encode_message, encode_subscribers};
use cairn_protocol::glob;
use cairn_protocol::ids::NodeId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::ops::entropy;

/// Bytes that may wait for one node; a single item may be longer.
const HELD_BYTES_MAX: usize = 64 << 20;
/// Bytes that travel at once.
const PART_BYTES: usize = 1 << 20;

/// All other nodes that carry messages.
#[derive(Debug, Default)]
pub struct Neighbours(RwLock<Vec<Arc<Neighbour>>>);

/// Another node.
#[derive(Debug)]
pub struct Neighbour {
    /// Which.
    pub node: NodeId,
    outgoing: Mutex<Outgoing>,
    /// Rings when there is something to send again.
    bell: Notify,
    incoming: Mutex<Incoming>,
    told: RwLock<Told>,
}

/// How many of its clients subscribe to what, by [`Subject`].
type Told = [HashMap<Bytes, u32>; 3];

#[derive(Debug, Default)]
struct Outgoing {
    /// Whether a stream is under way: else nothing is kept for the node.
    is_open: bool,
    stream: u64,
    sequence: u64,
    items: VecDeque<Bytes>,
    bytes: usize,
    /// Some are on their way.
    is_sending: bool,
    /// The node has taken some.
    is_taken: bool,
}

#[derive(Debug, Default)]
struct Incoming {
    /// None: the node is to begin anew.
    stream: Option<u64>,
    next_sequence: u64,
    items: Items,
}

impl Neighbours {
    /// Has these be all there are; returns those that are new.
    pub fn set(&self, nodes: &[NodeId]) -> Vec<Arc<Neighbour>> {
        let mut all = self.0.write();
        all.retain(|known| nodes.contains(&known.node));
        let is_known = |node: &&NodeId| all.iter().any(|known| known.node == **node);
        let new = nodes.iter().filter(|node| !is_known(node));
        let new: Vec<_> = new.map(|node| Arc::new(Neighbour::new(*node))).collect();
        all.extend(new.iter().cloned());
        new
    }

    /// One of them.
    pub fn get(&self, node: NodeId) -> Option<Arc<Neighbour>> {
        self.0.read().iter().find(|known| known.node == node).cloned()
    }

    /// Hands on a message; returns how many of their clients get it, as far as they have said.
    pub fn publish(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) -> usize {
        let all = self.0.read();
        if all.is_empty() {
            return 0;
        }
        let item = encode_message(is_sharded, channel, payload);
        let send = |neighbour: &Arc<Neighbour>| {
            if neighbour.tell(&item) { neighbour.receivers(is_sharded, channel) } else { 0 }
        };
        all.iter().map(send).sum()
    }

    /// Says how many clients of this node subscribe to something now.
    pub fn tell_subscribers(&self, subject: Subject, name: &[u8], count: usize) {
        let all = self.0.read();
        if !all.is_empty() {
            let item = encode_subscribers(subject, name, count);
            for neighbour in &*all {
                neighbour.tell(&item);
            }
        }
    }

    /// How many clients of other nodes subscribe to one thing.
    pub fn subscribers(&self, subject: Subject, name: &[u8]) -> usize {
        let count = |neighbour: &Arc<Neighbour>| neighbour.subscribers(subject, name);
        self.0.read().iter().map(count).sum()
    }

    /// How many of their clients would get what is published to `channel`.
    pub fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        let count = |neighbour: &Arc<Neighbour>| neighbour.receivers(is_sharded, channel);
        self.0.read().iter().map(count).sum()
    }

    /// Whether nothing is on its way to any of them.
    pub fn have_all(&self) -> bool {
        self.0.read().iter().all(|neighbour| neighbour.has_all())
    }

    /// Calls `f` with all that clients of other nodes subscribe to, perhaps repeatedly.
    pub fn for_each_name(&self, subject: Subject, f: &mut impl FnMut(&Bytes)) {
        for neighbour in &*self.0.read() {
            neighbour.told.read()[subject as usize].keys().for_each(&mut *f);
        }
    }
}

impl Neighbour {
    fn new(node: NodeId) -> Neighbour {
        let (outgoing, bell, incoming, told) = Default::default();
        Neighbour { node, outgoing, bell, incoming, told }
    }

    fn subscribers(&self, subject: Subject, name: &[u8]) -> usize {
        self.told.read()[subject as usize].get(name).map_or(0, |count| *count as usize)
    }

    /// How many of its clients get what is published to `channel`.
    fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        if is_sharded {
            return self.subscribers(Subject::ShardChannel, channel);
        }
        let told = self.told.read();
        let [channels, patterns, _] = &*told;
        let matching = patterns.iter().filter(|(name, _)| glob::matches(name, channel, false));
        let patterns: u32 = matching.map(|(_, count)| count).sum();
        (channels.get(channel).copied().unwrap_or(0) + patterns) as usize
    }

    /// Begins a stream with these items.
    pub fn open(&self, items: impl Iterator<Item = Bytes>) {
        let mut outgoing = self.outgoing.lock();
        let items: VecDeque<Bytes> = items.collect();
        let bytes = items.iter().map(Bytes::len).sum();
        let stream = entropy::random_u64();
        *outgoing = Outgoing { is_open: true, stream, items, bytes, ..Outgoing::default() };
    }

    /// Keeps nothing for it until a new stream begins.
    pub fn close(&self) {
        *self.outgoing.lock() = Outgoing::default();
    }

    /// Forgets what it has said: it is not reached, or its clients are not.
    pub fn forget(&self) {
        *self.incoming.lock() = Incoming::default();
        *self.told.write() = Told::default();
    }

    /// Sends it an item; false unless it has taken some of the same stream already.
    fn tell(&self, item: &Bytes) -> bool {
        let mut outgoing = self.outgoing.lock();
        if !outgoing.is_open {
            return false;
        }
        if outgoing.bytes > 0 && outgoing.bytes + item.len() > HELD_BYTES_MAX {
            tracing::warn!(
                "node {} takes what clients publish too slowly: {} bytes for it are dropped",
                self.node,
                outgoing.bytes
            );
            *outgoing = Outgoing::default();
        } else {
            outgoing.bytes += item.len();
            outgoing.items.push_back(item.clone());
        }
        let is_taken = outgoing.is_taken;
        drop(outgoing);
        self.bell.notify_one();
        is_taken
    }

    /// What is to be sent next, if only that this node is there; None when a new stream is to begin.
    pub fn next(&self) -> Option<Messages> {
        let mut outgoing = self.outgoing.lock();
        if !outgoing.is_open {
            return None;
        }
        let mut payload = BytesMut::new();
        while payload.len() < PART_BYTES {
            let Some(mut item) = outgoing.items.pop_front() else { break };
            let part = item.split_to(item.len().min(PART_BYTES - payload.len()));
            payload.extend_from_slice(&part);
            if !item.is_empty() {
                outgoing.items.push_front(item);
            }
        }
        outgoing.bytes -= payload.len();
        let (stream, sequence) = (outgoing.stream, outgoing.sequence);
        outgoing.sequence += 1;
        outgoing.is_sending = true;
        Some(Messages { stream, sequence, payload: payload.freeze() })
    }

    /// Takes note that it has what was sent last.
    pub fn note_taken(&self) {
        let mut outgoing = self.outgoing.lock();
        (outgoing.is_sending, outgoing.is_taken) = (false, true);
    }

    /// Whether nothing is on its way to it, or will be.
    pub fn has_all(&self) -> bool {
        let outgoing = self.outgoing.lock();
        !outgoing.is_open || outgoing.bytes == 0 && !outgoing.is_sending
    }

    /// Waits until there is something to send, or a new stream to begin.
    pub fn wait(&self) -> impl Future<Output = ()> + '_ {
        let has_more = self.outgoing.lock().bytes > 0;
        async move {
            if !has_more {
                self.bell.notified().await;
            }
        }
    }

    /// Takes what it says; calls `deliver` with each message that its clients have published.
    pub fn receive(
        &self,
        messages: &Messages,
        mut deliver: impl FnMut(bool, &[u8], &[u8]),
    ) -> MessagesTaken {
        let mut incoming = self.incoming.lock();
        if messages.sequence == 0 {
            *incoming = Incoming { stream: Some(messages.stream), ..Incoming::default() };
            *self.told.write() = Told::default();
        }
        let in_step =
            incoming.stream == Some(messages.stream) && incoming.next_sequence == messages.sequence;
        if !in_step {
            return MessagesTaken { in_step };
        }
        incoming.next_sequence += 1;
        incoming.items.push(&messages.payload);
        loop {
            match incoming.items.next_item() {
                Ok(Some(Item::Message { is_sharded, channel, payload })) => {
                    deliver(is_sharded, &channel, &payload);
                }
                Ok(Some(Item::Subscribers { subject, name, count })) => {
                    let names = &mut self.told.write()[subject as usize];
                    if count > 0 {
                        names.insert(name, count);
                    } else {
                        names.remove(&name);
                    }
                }
                Ok(None) => return MessagesTaken { in_step },
                Err(malformed) => {
                    tracing::error!("node {}: {malformed}", self.node);
                    *incoming = Incoming::default();
                    return MessagesTaken { in_step: false };
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two nodes that know each other.
    fn pair() -> (Neighbours, Arc<Neighbour>, Arc<Neighbour>) {
        let here = Neighbours::default();
        let there = here.set(&[NodeId(2)]).remove(0);
        (here, there, Arc::new(Neighbour::new(NodeId(1))))
    }

    /// Carries all there is; what was published arrives in `read`.
    fn carry(from: &Neighbour, to: &Neighbour, read: &mut Vec<String>) -> bool {
        let messages = from.next().expect("a stream is under way");
        assert!(!from.has_all());
        from.note_taken();
        let deliver = |_, channel: &[u8], payload: &[u8]| {
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            read.push(format!("{} {}", text(channel), payload.len()));
        };
        to.receive(&messages, deliver).in_step
    }

    #[test]
    fn messages_of_any_length_arrive_in_order_behind_what_is_subscribed_to() {
        let (here, there, seen) = pair();
        here.publish(false, b"early", b"lost");
        there.open([encode_subscribers(Subject::Pattern, b"n*", 3)].into_iter());
        here.publish(false, b"a", &vec![b'x'; PART_BYTES * 2]);
        here.publish(true, b"b", b"y");
        let mut read = Vec::new();
        while there.outgoing.lock().bytes > 0 {
            assert!(carry(&there, &seen, &mut read));
        }
        assert_eq!(read, [format!("a {}", PART_BYTES * 2), "b 1".to_owned()]);
        assert_eq!((seen.receivers(false, b"news"), seen.receivers(true, b"news")), (3, 0));
        here.tell_subscribers(Subject::Channel, b"news", 2);
        here.tell_subscribers(Subject::Pattern, b"n*", 0);
        assert!(carry(&there, &seen, &mut read));
        assert_eq!(seen.receivers(false, b"news"), 2);
    }

    #[test]
    fn what_was_lost_is_noticed_and_a_new_stream_forgets_the_old() {
        let (here, there, seen) = pair();
        let mut read = Vec::new();
        there.open([encode_subscribers(Subject::Channel, b"old", 1)].into_iter());
        assert!(carry(&there, &seen, &mut read));
        here.publish(false, b"a", b"");
        assert!(there.next().is_some(), "and it never arrives");
        here.publish(false, b"b", b"");
        assert!(!carry(&there, &seen, &mut read));
        there.close();
        here.publish(false, b"c", b"");
        assert!(there.next().is_none() && read.is_empty());
        there.open(std::iter::empty());
        here.publish(false, b"d", b"");
        assert!(carry(&there, &seen, &mut read));
        assert_eq!((read, seen.receivers(false, b"old")), (vec!["d 0".to_owned()], 0));
        seen.forget();
        assert!(!carry(&there, &seen, &mut Vec::new()), "it is told to begin anew");
    }

    #[test]
    fn a_node_that_takes_nothing_costs_no_more_than_so_much() {
        let (here, there, _) = pair();
        there.open(std::iter::empty());
        let payload = vec![0; HELD_BYTES_MAX / 4];
        for _ in 0..4 {
            here.publish(false, b"a", &payload);
        }
        assert!(there.next().is_none(), "all was dropped");
        there.open(std::iter::empty());
        here.publish(false, b"a", &vec![0; HELD_BYTES_MAX + 1]);
        assert!(there.next().is_some(), "one is let through whatever its length");
        assert!(here.set(&[NodeId(2), NodeId(3)]).len() == 1 && here.set(&[]).is_empty());
        assert_eq!(here.publish(false, b"a", b""), 0);
    }
}
