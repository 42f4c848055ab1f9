//! One client's subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_protocol::cluster::pubsub::SubscriptionKind;

use super::PubSub;
use crate::clients::registry::Client;
use crate::clients::tenant_account::NAME_OVERHEAD_BYTES;

/// A client's subscriptions, which end on drop.
#[derive(Debug)]
pub struct Subscriber {
    pubsub: Arc<PubSub>,
    client: Arc<Client>,
    /// The tenant that owns the channels, if any.
    tenant: Option<u64>,
    /// Memory used by the subscriptions.
    pub bytes: usize,
    /// The subscribed names, indexed by [`SubscriptionKind`].
    names: [BTreeSet<Bytes>; 3],
}

impl Subscriber {
    /// Creates an empty set of subscriptions.
    pub fn new(pubsub: &Arc<PubSub>, client: &Arc<Client>, tenant: Option<u64>) -> Subscriber {
        let (pubsub, client) = (Arc::clone(pubsub), Arc::clone(client));
        Subscriber { pubsub, client, tenant, bytes: 0, names: Default::default() }
    }

    /// Adds a subscription, unless it already exists.
    pub fn add(&mut self, subject: SubscriptionKind, name: &[u8]) {
        let names = &mut self.names[subject as usize];
        if !names.contains(name) {
            let name = Bytes::copy_from_slice(name);
            names.insert(name.clone());
            self.client.note_subscriptions(subject, names.len());
            self.bytes += name.len() + NAME_OVERHEAD_BYTES;
            self.pubsub.subscribe((self.tenant, subject), &name, &self.client);
        }
    }

    /// Removes a subscription, if it exists.
    pub fn remove(&mut self, subject: SubscriptionKind, name: &[u8]) {
        let names = &mut self.names[subject as usize];
        if let Some(name) = names.take(name) {
            self.client.note_subscriptions(subject, names.len());
            self.bytes -= name.len() + NAME_OVERHEAD_BYTES;
            self.pubsub.unsubscribe((self.tenant, subject), &name, &self.client);
        }
    }

    /// Returns the subscribed names of one kind.
    pub fn names(&self, subject: SubscriptionKind) -> Vec<Bytes> {
        self.names[subject as usize].iter().cloned().collect()
    }

    /// Returns the count used in replies: channels and patterns together, or shard channels alone.
    pub fn count(&self, subject: SubscriptionKind) -> usize {
        let [channels, patterns, shard_channels] = self.names.each_ref().map(BTreeSet::len);
        if subject == SubscriptionKind::ShardChannel { shard_channels } else { channels + patterns }
    }

    /// Whether the client has no subscriptions.
    pub fn is_idle(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for subject in SubscriptionKind::ALL {
            for name in self.names(subject) {
                self.remove(subject, &name);
            }
        }
    }
}
