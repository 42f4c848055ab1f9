//! The tracking table: cached keys and the ids of the clients that cache them.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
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

/// Number of changes that [`RecentChanges`] remembers.
const RECENT_MAX: usize = 4096;

/// The latest changed keys, as hashes, for keys that are tracked only after they were read.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    hasher: RandomState,
    hashes: VecDeque<u64>,
    /// Number of changes so far.
    pub count: u64,
}

impl RecentChanges {
    pub fn add(&mut self, name: &[u8]) {
        if self.hashes.len() == RECENT_MAX {
            self.hashes.pop_front();
        }
        self.hashes.push_back(self.hasher.hash_one(name));
        self.count += 1;
    }

    /// Records that any key may have changed.
    pub fn add_all(&mut self) {
        self.hashes.clear();
        self.count += 1;
    }

    /// Whether a key may have changed after the first `since` changes.
    pub fn may_include(&self, name: &[u8], since: u64) -> bool {
        let (later, hash) = ((self.count - since) as usize, self.hasher.hash_one(name));
        later > self.hashes.len() || self.hashes.iter().rev().take(later).any(|it| *it == hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_as_changed_unless_all_later_changes_are_known() {
        let mut recent = RecentChanges::default();
        recent.add(b"a");
        recent.add(b"b");
        assert!(recent.may_include(b"a", 0) && recent.may_include(b"b", 1));
        assert!(!recent.may_include(b"a", 1) && !recent.may_include(b"c", 0));
        (1..RECENT_MAX).for_each(|_| recent.add(b"b"));
        assert!(recent.may_include(b"c", 0) && !recent.may_include(b"c", 1));
        let since = recent.count;
        recent.add_all();
        assert!(recent.may_include(b"c", since) && !recent.may_include(b"c", since + 1));
    }
}
