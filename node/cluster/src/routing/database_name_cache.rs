//! Resolves database names to numbers locally, from a replica or a cache.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use cairn_engine::database_names::{Directory, VACANT_MS};
use cairn_protocol::slot::slot_of;
use cairn_replica::replica::Replica;
use parking_lot::RwLock;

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
pub struct NameCache(RwLock<Answers>);

type Names = HashMap<Vec<u8>, (u64, Instant)>;

#[derive(Debug, Default)]
struct Answers {
    by_tenant: HashMap<Option<u64>, Names>,
    len: usize,
}

impl NameCache {
    /// Returns the cached number of a global name or a tenant's, unless it has expired.
    pub fn get(&self, tenant: Option<u64>, name: &[u8]) -> Option<u64> {
        let (db, asked) = *self.0.read().by_tenant.get(&tenant)?.get(name)?;
        (asked.elapsed() < NAME_TTL).then_some(db)
    }

    /// Caches a resolved name.
    pub fn put(&self, tenant: Option<u64>, name: &[u8], db: u64, asked: Instant) {
        let mut answers = self.0.write();
        if answers.len >= CACHE_CAPACITY {
            *answers = Answers::default();
        }
        let old = answers.by_tenant.entry(tenant).or_default().insert(name.to_vec(), (db, asked));
        answers.len += usize::from(old.is_none());
    }

    /// Drops expired entries.
    pub fn drop_old(&self) {
        let Answers { by_tenant, len } = &mut *self.0.write();
        by_tenant.retain(|_, names| {
            names.retain(|_, (_, asked)| asked.elapsed() < NAME_TTL);
            !names.is_empty()
        });
        *len = by_tenant.values().map(Names::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_share_the_capacity_but_not_their_names() {
        let (cache, now) = (NameCache::default(), cairn_host::clock::now());
        cache.put(None, b"ada", 16, now);
        cache.put(Some(1), b"ada", 17, now);
        cache.drop_old();
        assert_eq!(
            [None, Some(1), Some(2)].map(|it| cache.get(it, b"ada")),
            [Some(16), Some(17), None]
        );
        (2..=CACHE_CAPACITY as u64).for_each(|tenant| cache.put(Some(tenant), b"ada", 18, now));
        assert_eq!(cache.get(None, b"ada"), None);
    }
}
