//! Pub/Sub subscriptions and message delivery.
//!
//! Messages are not logged and wait for no quorum. The publisher puts a message into the
//! [`outbox`](crate::clients::outbox) of each local subscriber and forwards it to the other
//! nodes through [`peers`]. Nodes also exchange subscriber counts, so that any node can report
//! them for the whole cluster.

pub mod exchange;
pub mod peers;
pub mod subscriber;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_config::OutputLimits;
use cairn_protocol::cluster::pubsub::{Channel, SubscriptionKind, encode_subscribers};
use cairn_protocol::glob;
use cairn_protocol::resp::Writer;
use parking_lot::RwLock;

use crate::clients::outbox::Message;
use crate::clients::registry::Client;
use crate::clients::wake_list::WakeList;
use peers::{PubSubPeer, PubSubPeers};
pub use table::Space;
use table::Table;

/// All subscriptions of this node's clients.
#[derive(Debug, Default)]
pub struct PubSub {
    /// Subscribers are ordered by client id.
    table: RwLock<Table<BTreeMap<u64, Arc<Client>>>>,
    /// The Pub/Sub state of the other nodes.
    pub peers: PubSubPeers,
}

impl PubSub {
    fn subscribe(&self, space: Space, name: &Bytes, client: &Arc<Client>) {
        let mut table = self.table.write();
        let clients = table.entry(space, name.clone());
        clients.insert(client.id, Arc::clone(client));
        self.peers.announce_subscribers(space, name, clients.len());
    }

    fn unsubscribe(&self, space: Space, name: &Bytes, client: &Client) {
        let mut table = self.table.write();
        let clients = table.entry(space, name.clone());
        clients.remove(&client.id);
        self.peers.announce_subscribers(space, name, clients.len());
        if clients.is_empty() {
            table.remove(space, name);
        }
    }

    /// Publishes a message cluster-wide and returns the number of receivers. A client counts once
    /// per matching subscription, as in Redis. Local subscribers are woken through `wake_list`.
    pub fn publish(
        &self,
        channel: Channel<'_>,
        payload: &[u8],
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> usize {
        self.deliver(channel, payload, limits, wake_list) + self.peers.publish(channel, payload)
    }

    /// Queues a message for the local subscribers of `channel`.
    pub fn deliver(
        &self,
        channel: Channel<'_>,
        payload: &[u8],
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> usize {
        self.deliver_to(&|_| true, (channel, payload), limits, wake_list)
    }

    /// Like `deliver`, but only to subscribers for which `is_recipient` holds.
    pub fn deliver_to(
        &self,
        is_recipient: &dyn Fn(&Client) -> bool,
        (channel, payload): (Channel<'_>, &[u8]),
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> usize {
        let mut count = 0;
        for (pattern, clients) in self.table.read().matching(channel) {
            let encode = |w: &mut Writer<'_>| {
                w.push(3 + usize::from(pattern.is_some()));
                match pattern {
                    Some(pattern) => {
                        w.bulk(b"pmessage");
                        w.bulk(pattern);
                    }
                    None if channel.is_sharded => w.bulk(b"smessage"),
                    None => w.bulk(b"message"),
                }
                w.bulk(channel.name);
                w.bulk(payload);
            };
            let mut message = Message::new(&encode);
            let mut deliver = |client: &Arc<Client>| {
                is_recipient(client)
                    && client.push_message_deferred(&mut message, limits, wake_list)
            };
            count += clients.values().filter(|client| deliver(client)).count();
        }
        count
    }

    /// Counts the clients across the cluster that would receive a message on `channel`.
    pub fn receivers(&self, channel: Channel<'_>) -> usize {
        let local: usize =
            self.table.read().matching(channel).map(|(_, clients)| clients.len()).sum();
        local + self.peers.receivers(channel)
    }

    /// Returns the subscribed names across the cluster that match `pattern`.
    pub fn names(&self, space: Space, pattern: Option<&[u8]>) -> BTreeSet<Bytes> {
        let mut names = self.peers.names(space);
        names.extend(self.table.read().names(space).map(|(name, _)| name.clone()));
        if let Some(pattern) = pattern {
            names.retain(|name| {
                cairn_protocol::fuel::burn_bytes(name.len() * pattern.len());
                glob::matches(pattern, name, false)
            });
        }
        names.into_iter().collect()
    }

    /// Returns the total size of a tenant's subscribed patterns on this node.
    pub fn pattern_bytes(&self, tenant: u64) -> usize {
        self.table
            .read()
            .names((Some(tenant), SubscriptionKind::Pattern))
            .map(|(name, _)| name.len())
            .sum()
    }

    /// Returns a local client's subscriptions.
    pub fn subscriptions_of(&self, client: u64) -> Vec<(SubscriptionKind, Bytes)> {
        let mut found = Vec::new();
        for ((_, subject), names) in self.table.read().spaces() {
            let own = names.iter().filter(|(_, clients)| clients.contains_key(&client));
            found.extend(own.map(|(name, _)| (*subject, name.clone())));
        }
        found
    }

    /// Whether any local client has a subscription.
    pub fn has_subscriptions(&self) -> bool {
        self.table.read().spaces().next().is_some()
    }

    /// Counts the channels, patterns and shard channels with local subscribers. `only` restricts
    /// this to one tenant.
    pub fn counts(&self, only: Option<u64>) -> [usize; 3] {
        let mut counts = [0; 3];
        for ((tenant, subject), names) in self.table.read().spaces() {
            if only.is_none() || only == *tenant {
                counts[*subject as usize] += names.len();
            }
        }
        counts
    }

    /// Returns the cluster-wide number of subscribers to `name`.
    pub fn subscribers(&self, space: Space, name: &[u8]) -> usize {
        let local = self.table.read().get(space, name).map_or(0, BTreeMap::len);
        local + self.peers.subscribers(space, name)
    }

    /// Starts a stream to a peer with the current subscriptions. Changes and messages follow.
    fn open(&self, peer: &PubSubPeer) {
        // Holding the lock prevents concurrent subscription changes.
        let table = self.table.read();
        peer.open(table.spaces().flat_map(|((tenant, subject), names)| {
            names
                .iter()
                .map(|(name, clients)| encode_subscribers(*tenant, *subject, name, clients.len()))
        }));
    }
}
