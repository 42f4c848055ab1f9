//! Selected victims and the operations that delete them.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;

use cairn_store::{Db, Record};

use crate::commands::internal::{batch_key_names, encode_evict};

/// Keys being evicted, by database and hash.
pub type EvictingKeys = HashSet<(Db, u64), BuildHasherDefault<PrehashedHasher>>;

/// A cheap hasher for values that already contain a keyed hash.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrehashedHasher(u64);

impl Hasher for PrehashedHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Keys selected for eviction.
#[derive(Debug, Default)]
pub struct Victims {
    /// The databases in which keys without a TTL may be evicted too.
    allkeys_dbs: BTreeSet<Db>,
    keys: Vec<Victim>,
    /// The victims' names, concatenated.
    names: Vec<u8>,
    /// Each victim's database and key hash.
    hashes: EvictingKeys,
    /// Total bytes freed.
    bytes: u64,
    /// Sum and count of the sampled idle times.
    pub(super) idle: (u64, u64),
}

#[derive(Debug)]
struct Victim {
    db: Db,
    hash: u64,
    bytes: u64,
    name: Range<usize>,
}

/// Maximum number of keys per eviction operation. Deleting this many holds the lock for a few
/// hundred microseconds.
const KEYS_PER_OP: usize = 64;

impl Victims {
    /// Whether there are no victims.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the number of victims.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the bytes that eviction frees.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the victims' average idle time.
    pub fn idle_ms(&self) -> u64 {
        self.idle.0 / self.idle.1.max(1)
    }

    /// Returns each victim's database and key hash.
    pub fn hashes(&self) -> &EvictingKeys {
        &self.hashes
    }

    /// Converts into the keys' databases and hashes.
    pub fn into_hashes(self) -> EvictingKeys {
        self.hashes
    }

    /// Merges in `others`.
    pub fn join(&mut self, others: Victims) {
        if self.is_empty() {
            *self = others;
            return;
        }
        self.idle = (self.idle.0 + others.idle.0, self.idle.1 + others.idle.1);
        self.allkeys_dbs.extend(others.allkeys_dbs);
        for Victim { db, hash, bytes, name } in others.keys {
            self.push(db, hash, &others.names[name], bytes);
        }
        self.keys.sort_by_key(|key| key.db);
    }

    /// Finishes a selection. With `only_expiring`, victims that lose their TTL before apply are
    /// spared.
    pub(super) fn close(&mut self, only_expiring: bool) {
        self.keys.sort_by_key(|key| key.db);
        if !only_expiring {
            let runs = self.keys.chunk_by(|one, next| one.db == next.db);
            self.allkeys_dbs = runs.map(|run| run[0].db).collect();
        }
    }

    /// Removes every second victim from the selection.
    pub fn halve(&mut self) {
        for key in self.keys.iter().step_by(2) {
            self.hashes.remove(&(key.db, key.hash));
            self.bytes -= key.bytes;
        }
        self.keys = self.keys.drain(..).skip(1).step_by(2).collect();
    }

    pub(super) fn names(&self) -> Vec<(Db, &[u8])> {
        self.keys.iter().map(|key| (key.db, &self.names[key.name.clone()])).collect()
    }

    /// Splits the victims into eviction operations and calls `push` with an encoder for each.
    pub fn encode(&self, mut push: impl FnMut(&dyn Fn(&mut Vec<u8>))) {
        for (db, names) in batch_key_names(&self.names(), KEYS_PER_OP) {
            push(&|out| encode_evict(out, db, !self.allkeys_dbs.contains(&db), names.clone()));
        }
    }

    pub(super) fn add(&mut self, db: Db, hash: u64, record: &Record<'_>, bytes: u64) {
        // An unreadable key cannot be named in an operation.
        if let Ok(name) = record.key() {
            self.push(db, hash, &name, bytes);
        }
    }

    pub(super) fn reserve(&mut self, keys: usize) {
        self.keys.reserve(keys);
        self.hashes.reserve(keys);
    }

    fn push(&mut self, db: Db, hash: u64, name: &[u8], bytes: u64) {
        if self.hashes.insert((db, hash)) {
            let start = self.names.len();
            self.names.extend_from_slice(name);
            self.keys.push(Victim { db, hash, bytes, name: start..self.names.len() });
            self.bytes += bytes;
        }
    }
}
