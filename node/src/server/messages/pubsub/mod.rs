//! Who subscribes to what, and the way of a message to all of them.
//!
//! Messages are no data: they go into no log and wait for no majority. Whoever publishes puts a message
//! into the [`outbox`](crate::server::clients::outbox) of each client of this node that subscribes, and hands it to the
//! other nodes' [`neighbours`]. These also tell each other how many of their clients subscribe to what, so
//! that any node can say it of the whole cluster.

pub mod courier;
pub mod neighbours;
pub mod subscriber;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use cairn_protocol::cluster::pubsub::{Subject, encode_subscribers};
use cairn_protocol::glob;
use cairn_protocol::resp::Writer;
use parking_lot::RwLock;

use crate::ops::config::OutputLimits;
use crate::server::clients::outbox::Message;
use crate::server::clients::registry::Client;
use crate::server::clients::wake_list::WakeList;
use neighbours::{Neighbour, Neighbours};

/// Clients by what they subscribe to, in the order in which they connected.
type Table = HashMap<Bytes, BTreeMap<u64, Arc<Client>>>;

/// All subscriptions of this node's clients.
#[derive(Debug, Default)]
pub struct PubSub {
    /// One for each [`Subject`].
    tables: [RwLock<Table>; 3],
    /// The other nodes.
    pub neighbours: Neighbours,
}

impl PubSub {
    fn table(&self, subject: Subject) -> &RwLock<Table> {
        &self.tables[subject as usize]
    }

    fn subscribe(&self, subject: Subject, name: &Bytes, client: &Arc<Client>) {
        let mut table = self.table(subject).write();
        let clients = table.entry(name.clone()).or_default();
        clients.insert(client.id, Arc::clone(client));
        self.neighbours.tell_subscribers(subject, name, clients.len());
    }

    fn unsubscribe(&self, subject: Subject, name: &Bytes, client: &Client) {
        let mut table = self.table(subject).write();
        let Some(clients) = table.get_mut(name) else { return };
        clients.remove(&client.id);
        self.neighbours.tell_subscribers(subject, name, clients.len());
        if clients.is_empty() {
            table.remove(name);
        }
    }

    /// Sends a message to all clients of all nodes that subscribe to `channel`; returns how many those
    /// are. A client counts once for each of its subscriptions that matches, as in Redis. Those of this node
    /// are sent it once they are woken.
    pub fn publish(
        &self,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> usize {
        let here = self.deliver(is_sharded, channel, payload, limits, wake_list);
        here + self.neighbours.publish(is_sharded, channel, payload)
    }

    /// Sends a message to the clients of this node that subscribe to `channel`, once they are woken.
    pub fn deliver(
        &self,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> usize {
        self.deliver_to(&|_| true, (is_sharded, channel, payload), limits, wake_list)
    }

    /// The same, to those of them only for whom `is_told` holds.
    pub fn deliver_to(
        &self,
        is_told: &dyn Fn(&Client) -> bool,
        (is_sharded, channel, payload): (bool, &[u8], &[u8]),
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> usize {
        let send = |clients: &BTreeMap<u64, Arc<Client>>, encode: &dyn Fn(&mut Writer<'_>)| {
            let mut message = Message::new(encode);
            let mut tell = |client: &Arc<Client>| {
                is_told(client) && client.tell_with_others(&mut message, limits, wake_list)
            };
            clients.values().filter(|client| tell(client)).count()
        };
        let (subject, kind) = match is_sharded {
            true => (Subject::ShardChannel, &b"smessage"[..]),
            false => (Subject::Channel, &b"message"[..]),
        };
        let mut count = 0;
        if let Some(clients) = self.table(subject).read().get(channel) {
            count += send(clients, &|w| {
                w.push(3);
                w.bulk(kind);
                w.bulk(channel);
                w.bulk(payload);
            });
        }
        if is_sharded {
            return count;
        }
        for (pattern, clients) in &*self.table(Subject::Pattern).read() {
            if glob::matches(pattern, channel, false) {
                count += send(clients, &|w| {
                    w.push(4);
                    w.bulk(b"pmessage");
                    w.bulk(pattern);
                    w.bulk(channel);
                    w.bulk(payload);
                });
            }
        }
        count
    }

    /// How many clients of all nodes would get what is published to `channel` now.
    pub fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        let there = self.neighbours.receivers(is_sharded, channel);
        if is_sharded {
            let here = self.table(Subject::ShardChannel).read();
            return there + here.get(channel).map_or(0, BTreeMap::len);
        }
        let here = self.table(Subject::Channel).read().get(channel).map_or(0, BTreeMap::len);
        let patterns = self.table(Subject::Pattern).read();
        let matching = patterns.iter().filter(|(name, _)| glob::matches(name, channel, false));
        there + here + matching.map(|(_, clients)| clients.len()).sum::<usize>()
    }

    /// What clients of all nodes subscribe to, as far as it matches.
    pub fn names(&self, subject: Subject, pattern: Option<&[u8]>) -> BTreeSet<Bytes> {
        let mut names = BTreeSet::new();
        let mut add = |name: &Bytes| {
            if pattern.is_none_or(|pattern| glob::matches(pattern, name, false)) {
                names.insert(name.clone());
            }
        };
        self.table(subject).read().keys().for_each(&mut add);
        self.neighbours.for_each_name(subject, &mut add);
        names
    }

    /// What a client of this node subscribes to.
    pub fn subscriptions_of(&self, client: u64) -> Vec<(Subject, Bytes)> {
        let of = |subject: Subject| {
            let table = self.table(subject).read();
            let names = table.iter().filter(|(_, clients)| clients.contains_key(&client));
            names.map(|(name, _)| (subject, name.clone())).collect::<Vec<_>>()
        };
        Subject::ALL.into_iter().flat_map(of).collect()
    }

    /// How many channels, patterns and shard channels clients of this node subscribe to.
    pub fn counts(&self) -> [usize; 3] {
        self.tables.each_ref().map(|table| table.read().len())
    }

    /// How many clients of all nodes subscribe to one thing.
    pub fn subscribers(&self, subject: Subject, name: &[u8]) -> usize {
        let here = self.table(subject).read().get(name).map_or(0, BTreeMap::len);
        here + self.neighbours.subscribers(subject, name)
    }

    /// Begins to tell a neighbour everything: first what is subscribed to here, then what changes, and
    /// what is published.
    fn open(&self, neighbour: &Neighbour) {
        // While these are held no subscription changes.
        let tables = Subject::ALL.map(|subject| (subject, self.table(subject).read()));
        let counts = tables.iter().flat_map(|(subject, table)| {
            table.iter().map(|(name, clients)| encode_subscribers(*subject, name, clients.len()))
        });
        neighbour.open(counts);
    }
}
