//! The tracking table: cached keys and the ids of the clients that cache them.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Memory overhead per key, excluding its name, and per client that caches it.
const KEY_BYTES: usize = 128;
const CLIENT_BYTES: usize = 16;

/// The tracked keys of one tenant, or of all non-tenant users, regardless of database.
#[derive(Debug, Default)]
pub(super) struct TrackedKeys {
    clients: BTreeMap<Box<[u8]>, Vec<u64>>,
    name_bytes: usize,
    /// Number of (key, client) pairs.
    pub items: usize,
}

impl TrackedKeys {
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    pub fn bytes(&self) -> u64 {
        (self.name_bytes + self.len() * KEY_BYTES + self.items * CLIENT_BYTES) as u64
    }

    pub fn add(&mut self, name: &[u8], client: u64) {
        match self.clients.get_mut(name) {
            Some(clients) if clients.contains(&client) => return,
            Some(clients) => clients.push(client),
            None => {
                self.name_bytes += name.len();
                self.clients.insert(name.into(), vec![client]);
            }
        }
        self.items += 1;
    }

    /// Retains only the key's clients for which `keep` returns true.
    pub fn retain(&mut self, name: &[u8], keep: impl FnMut(&u64) -> bool) {
        let Some(clients) = self.clients.get_mut(name) else { return };
        self.items -= clients.len();
        clients.retain(keep);
        self.items += clients.len();
        if clients.is_empty() {
            self.name_bytes -= name.len();
            self.clients.remove(name);
        }
    }

    /// Returns the key to evict for `name`: the next in order, wrapping around.
    pub fn victim(&self, name: &[u8]) -> Option<Box<[u8]>> {
        let behind = self.clients.range::<[u8], _>((Bound::Excluded(name), Bound::Unbounded));
        behind.chain(&self.clients).next().map(|(other, _)| other.clone())
    }
}
