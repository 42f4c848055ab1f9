//! The keys that a choice has come to, and the operations that delete them.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

use cairn_store::{Db, Record};

use crate::commands::internal::{encode_evict, runs_of_names};

/// Keys on their way out, by database and hash.
pub type Going = HashSet<(Db, u64), BuildHasherDefault<Hashed>>;

/// Mixes words of which one is a keyed hash already.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hashed(u64);

impl Hasher for Hashed {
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

/// Keys that are to go.
#[derive(Debug, Default)]
pub struct Victims {
    /// The databases in which keys without a deadline may go too.
    of_all_keys: BTreeSet<Db>,
    pub(super) names: Vec<(Db, Vec<u8>)>,
    /// In the same order, their hashes and the content that goes with each.
    counted: Vec<(Db, u64, u64)>,
    /// Their databases and hashes.
    hashes: Going,
    /// Content that goes with them.
    bytes: u64,
    /// For how long some of them were not used, together, and how many those are.
    pub(super) idle: (u64, u64),
}

/// Keys of one operation: some hundred microseconds under the lock.
const KEYS_AT_ONCE: usize = 64;

impl Victims {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// How many they are.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Content that goes with them.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// For how long they were not used, on average.
    pub fn idle_ms(&self) -> u64 {
        self.idle.0 / self.idle.1.max(1)
    }

    /// Databases and hashes of the keys.
    pub fn hashes(&self) -> &Going {
        &self.hashes
    }

    /// The same.
    pub fn into_hashes(self) -> Going {
        self.hashes
    }

    /// Those of `others` too.
    pub fn join(&mut self, others: Victims) {
        if self.is_empty() {
            *self = others;
            return;
        }
        self.idle = (self.idle.0 + others.idle.0, self.idle.1 + others.idle.1);
        self.of_all_keys.extend(others.of_all_keys);
        for (name, (db, hash, bytes)) in others.names.into_iter().zip(others.counted) {
            if self.hashes.insert((db, hash)) {
                self.names.push(name);
                self.counted.push((db, hash, bytes));
                self.bytes += bytes;
            }
        }
        self.sort();
    }

    /// Ends a choice: its keys go whether they have a deadline by then or not, unless `only_expiring`.
    pub(super) fn close(&mut self, only_expiring: bool) {
        self.sort();
        if !only_expiring {
            let runs = self.names.chunk_by(|one, next| one.0 == next.0);
            self.of_all_keys = runs.map(|run| run[0].0).collect();
        }
    }

    fn sort(&mut self) {
        // Both keep the order within a database.
        self.names.sort_by_key(|(db, _)| *db);
        self.counted.sort_by_key(|(db, ..)| *db);
    }

    /// Spares every other one.
    pub fn halve(&mut self) {
        for (db, hash, bytes) in self.counted.iter().step_by(2) {
            self.hashes.remove(&(*db, *hash));
            self.bytes -= bytes;
        }
        self.names = every_second(std::mem::take(&mut self.names));
        self.counted = every_second(std::mem::take(&mut self.counted));
    }

    /// Calls `push` with each operation that deletes some of them.
    pub fn encode(&self, mut push: impl FnMut(&dyn Fn(&mut Vec<u8>))) {
        for (db, names) in runs_of_names(&self.names, KEYS_AT_ONCE) {
            push(&|out| encode_evict(out, db, !self.of_all_keys.contains(&db), names.clone()));
        }
    }

    pub(super) fn add(&mut self, db: Db, hash: u64, record: &Record<'_>, bytes: u64) {
        // One that cannot be read cannot be named.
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
