//! Subscriptions by tenant, subject and name. A message is matched only against its own tenant's
//! patterns.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use cairn_protocol::cluster::pubsub::{Channel, SubscriptionKind};
use cairn_protocol::glob;

/// A subscription namespace: a tenant (`None` for all other users) and a subscription kind.
pub type Space = (Option<u64>, SubscriptionKind);

/// A value for each subscribed name.
#[derive(Debug, Default)]
pub struct Table<T>(BTreeMap<Space, HashMap<Bytes, T>>);

impl<T: Default> Table<T> {
    /// Returns the value for `name`, inserting the default if absent.
    pub fn entry(&mut self, space: Space, name: Bytes) -> &mut T {
        self.0.entry(space).or_default().entry(name).or_default()
    }

    /// Removes a name.
    pub fn remove(&mut self, space: Space, name: &[u8]) {
        let Some(names) = self.0.get_mut(&space) else { return };
        names.remove(name);
        if names.is_empty() {
            self.0.remove(&space);
        }
    }

    /// Returns the value for `name`.
    pub fn get(&self, space: Space, name: &[u8]) -> Option<&T> {
        self.0.get(&space)?.get(name)
    }

    /// Iterates over the names and values in one namespace.
    pub fn names(&self, space: Space) -> impl Iterator<Item = (&Bytes, &T)> {
        self.0.get(&space).into_iter().flatten()
    }

    /// Iterates over the non-empty namespaces.
    pub fn spaces(&self) -> impl Iterator<Item = (&Space, &HashMap<Bytes, T>)> {
        self.0.iter()
    }

    /// Iterates over the values for `channel` itself and for each matching pattern, paired with the
    /// pattern.
    pub fn matching(&self, channel: Channel<'_>) -> impl Iterator<Item = (Option<&Bytes>, &T)> {
        let Channel { tenant, is_sharded, name } = channel;
        let subject =
            if is_sharded { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
        let patterns =
            self.names((tenant, SubscriptionKind::Pattern)).take_while(move |_| !is_sharded);
        let patterns = patterns.filter(move |(pattern, _)| glob::matches(pattern, name, false));
        let exact = self.get((tenant, subject), name).map(|value| (None, value));
        exact.into_iter().chain(patterns.map(|(pattern, value)| (Some(pattern), value)))
    }
}
