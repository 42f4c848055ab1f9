//! Selected victims and the operations that delete them.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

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
    pub(super) names: Vec<(Db, Vec<u8>)>,
    /// Each victim's database, hash and size, parallel to `names`.
    counted: Vec<(Db, u64, u64)>,
    /// Each victim's database and key hash.
    hashes: EvictingKeys,
    /// Total bytes freed.
    bytes: u64,
    /// Sum and count of the sampled idle times.
    pub(super) idle: (u64, u64),
}

/// Maximum number of keys per eviction operation. Deleting this many holds the lock for a few
/// hundred microseconds.
const KEYS_PER_OP: usize = 64;

impl Victims {
    /// Whether there are no victims.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the number of victims.
    pub fn len(&self) -> usize {
        self.names.len()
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
        for (name, (db, hash, bytes)) in others.names.into_iter().zip(others.counted) {
            if self.hashes.insert((db, hash)) {
                self.names.push(name);
                self.counted.push((db, hash, bytes));
                self.bytes += bytes;
            }
        }
        self.sort();
    }

    /// Finishes a selection. With `only_expiring`, victims that lose their TTL before apply are
    /// spared.
    pub(super) fn close(&mut self, only_expiring: bool) {
        self.sort();
        if !only_expiring {
            let runs = self.names.chunk_by(|one, next| one.0 == next.0);
            self.allkeys_dbs = runs.map(|run| run[0].0).collect();
        }
    }

    fn sort(&mut self) {
        // Both sorts are stable, so the lists stay parallel.
        self.names.sort_by_key(|(db, _)| *db);
        self.counted.sort_by_key(|(db, ..)| *db);
    }

    /// Removes every second victim from the selection.
    pub fn halve(&mut self) {
        for (db, hash, bytes) in self.counted.iter().step_by(2) {
            self.hashes.remove(&(*db, *hash));
            self.bytes -= bytes;
        }
        self.names = every_second(std::mem::take(&mut self.names));
        self.counted = every_second(std::mem::take(&mut self.counted));
    }

    /// Splits the victims into eviction operations and calls `push` with an encoder for each.
    pub fn encode(&self, mut push: impl FnMut(&dyn Fn(&mut Vec<u8>))) {
        for (db, names) in batch_key_names(&self.names, KEYS_PER_OP) {
            push(&|out| encode_evict(out, db, !self.allkeys_dbs.contains(&db), names.clone()));
        }
    }

    pub(super) fn add(&mut self, db: Db, hash: u64, record: &Record<'_>, bytes: u64) {
        // An unreadable key cannot be named in an operation.
        let Ok(name) = record.key() else { return };
        if self.hashes.insert((db, hash)) {
            self.bytes += bytes;
            self.counted.push((db, hash, bytes));
            self.names.push((db, name.into_owned()));
        }
    }
}

fn every_second<T>(all: Vec<T>) -> Vec<T> {
    all.into_iter().skip(1).step_by(2).collect()
}
