//! Resolves database names to numbers locally, from a replica or a cache.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use cairn_engine::database_names::{Directory, VACANT_MS};
use cairn_protocol::slot::slot_of;
use parking_lot::RwLock;

use crate::shard::replica::Replica;

/// How long a resolved database number may be cached. Much shorter than the delay before a number
/// is reused, to leave time for commands in flight.
pub const NAME_TTL: Duration = Duration::from_millis(VACANT_MS / 5);
/// Cache capacity. A full cache is cleared.
const CACHE_CAPACITY: usize = 50_000;

/// Resolves a name in a replica that is recent enough. Never blocks, since the caller may hold a
/// shard's lock.
pub fn in_replica(replica: &Replica, name: &[u8]) -> Option<u64> {
    let (is_fresh, engine) = (replica.raft.lease().is_some(), replica.try_read_data()?);
    let age = || Duration::from_millis(replica.wall_ms().abs_diff(engine.store().clock_ms()));
    if !is_fresh && age() > NAME_TTL {
        return None;
    }
    let directory = Directory::of(&engine.store().view(), slot_of(name)).ok()?;
    let entry = directory.named(name)?;
    (!entry.is_vacant && engine.owns(entry.db, b"")).then_some(entry.db.0)
}

/// Database numbers resolved by leaders, each with its request time.
#[derive(Debug, Default)]
pub struct NameCache(RwLock<HashMap<Vec<u8>, (u64, Instant)>>);

impl NameCache {
    /// Returns the cached database number for `name`, unless it has expired.
    pub fn get(&self, name: &[u8]) -> Option<u64> {
        self.0.read().get(name).filter(|(_, asked)| asked.elapsed() < NAME_TTL).map(|(db, _)| *db)
    }

    /// Caches a resolved name.
    pub fn put(&self, name: &[u8], db: u64, asked: Instant) {
        let mut answers = self.0.write();
        if answers.len() >= CACHE_CAPACITY {
            answers.clear();
        }
        answers.insert(name.to_vec(), (db, asked));
    }

    /// Drops expired entries.
    pub fn drop_old(&self) {
        self.0.write().retain(|_, (_, asked)| asked.elapsed() < NAME_TTL);
    }
}
