//! Access metadata: when and how often each key was used. Eviction relies on it, and `OBJECT`
//! reports it.
//!
//! Reads must not change the pool, so this is not replicated state. The node resizes it with the
//! key count, preserves it across restarts and syncs it to followers. A full bucket drops its
//! coldest key, which then appears as old as the bucket's next coldest, or as old as the table
//! after a resize.

mod stamp;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use cairn_store::persist::prefetch;
use cairn_store::{Bucket, Cells, Db, View};
use parking_lot::Mutex;

use self::stamp::{AccessStamp, IDLE_MS_MAX, USES_INITIAL};
use self::table::{BUCKETS, StampLookup, Table, encode_use, fingerprint_of};
use crate::base::seeded_rng::mix;

pub use self::stamp::RecencyPolicy;

/// Maximum number of databases without a TTL whose reads await logging.
const READ_DATABASES_MAX: usize = 1024;
/// Maximum accesses buffered for the leader: 2 MiB.
const UNREPORTED_MAX: usize = 1 << 18;
/// Maximum stream consumers whose last poll is tracked: about 2 MiB.
const POLLS_MAX: usize = 1 << 16;
/// Minimum bucket count (1 MiB), used for shards with few keys or no eviction.
const BUCKETS_MIN: usize = 1 << 14;
const CELLS_PER_BUCKET: u64 = 8;
/// The table uses at most the memory limit divided by this, on top of the limit.
const LIMIT_DIVISOR: u64 = 16;
/// Buckets exported per chunk: 0.1 ms to a few ms, and at most 640 KiB.
const EXPORT_BUCKETS: usize = 1 << 13;

/// Mixes the database into a key's hash, so that equal names in different databases get separate
/// cells.
#[inline]
pub(crate) fn db_scoped_hash(db: Db, hash: u64) -> u64 {
    hash ^ db.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
}

/// Hashes a consumer's stream, group and name.
pub(crate) fn consumer_id(view: &View<'_>, db: Db, names: [&[u8]; 3]) -> u64 {
    names.into_iter().fold(db.0, |id, name| mix(mix(id) ^ view.key(name).hash))
}

/// One replica's access metadata, shared by readers. An access costs a few relaxed loads from one
/// cache line and one store.
#[derive(Debug)]
pub struct Recency {
    table: Table,
    lasting: Arc<SharedState>,
}

/// State that survives replacing the table.
#[derive(Debug, Default)]
struct SharedState {
    policy: AtomicU8,
    /// The table is one of many on its node.
    is_data_shard: bool,
    /// Some database has had to evict under its own limit.
    serves_databases: AtomicBool,
    hand: Mutex<ClockHand>,
    /// Cold keys that were found ahead of their eviction.
    victims: Mutex<VecDeque<QueuedVictim>>,
    /// Cursor and results of the incremental search for the largest databases.
    largest: Mutex<(u64, Vec<Db>)>,
    /// Databases read long after their last logged access.
    read_databases: Mutex<BTreeSet<Db>>,
    /// Accesses from follower reads, not yet reported to the leader.
    unreported: Mutex<Vec<[u8; 8]>>,
    /// The time of each consumer's last poll that was not logged.
    polls_ms: Mutex<BTreeMap<u64, u64>>,
}

/// The state of the eviction sweep.
#[derive(Debug, Default)]
pub(crate) struct ClockHand {
    /// The database and cursor at which to resume.
    pub at: (u64, u64),
    /// Minimum score of a victim, as of `sampled_ms`.
    pub least: (u64, u64),
    /// The time at which scores are evaluated, so that a pause in writes does not make hot keys
    /// look cold.
    pub sampled_ms: u64,
    /// Keys to scan before resampling.
    pub keys_left: u64,
}

/// A key that was cold when it was examined.
#[derive(Debug)]
pub(crate) struct QueuedVictim {
    pub db: Db,
    pub name: Vec<u8>,
    /// Its score at that time. Only an access lowers it.
    pub coldness: u64,
    pub bytes: u64,
}

impl Default for Recency {
    fn default() -> Recency {
        let table =
            Table::of(Cells::new(1 + BUCKETS_MIN)).expect("zeros of a size that a table has");
        Recency { table, lasting: Arc::default() }
    }
}

impl Recency {
    /// Returns the queue of cold keys.
    pub(crate) fn victims(&self) -> &Mutex<VecDeque<QueuedVictim>> {
        &self.lasting.victims
    }

    /// Creates the metadata of a data shard. It starts at 256 KiB, and its size follows the shard's
    /// content, since the limit is overcommitted.
    pub fn for_data_shard() -> Recency {
        let table = Table::of(Cells::new(1 + BUCKETS.start)).expect("zeros of a valid size");
        Recency {
            table,
            lasting: Arc::new(SharedState { is_data_shard: true, ..SharedState::default() }),
        }
    }

    /// Records a database read for the leader to log. If too many are pending, it is dropped unless
    /// the database has a TTL.
    pub(crate) fn record_db_read(&self, db: Db, has_deadline: bool) {
        let mut read = self.lasting.read_databases.lock();
        if has_deadline || read.len() < READ_DATABASES_MAX {
            read.insert(db);
        }
    }

    /// Records a poll by a [consumer](consumer_id), since the poll might not be logged.
    pub(crate) fn record_poll(&self, consumer: u64, now_ms: u64) {
        let mut polls_ms = self.lasting.polls_ms.lock();
        if polls_ms.len() >= POLLS_MAX {
            // Active consumers are re-added on their next poll.
            polls_ms.clear();
        }
        polls_ms.insert(consumer, now_ms);
    }

    /// Returns the time of a consumer's last recorded poll, or 0.
    pub(crate) fn polled_ms(&self, consumer: u64) -> u64 {
        self.lasting.polls_ms.lock().get(&consumer).copied().unwrap_or(0)
    }

    /// Drains the recorded database reads.
    pub fn take_databases(&self) -> BTreeSet<Db> {
        std::mem::take(&mut self.lasting.read_databases.lock())
    }

    /// Records that some database evicts, regardless of the node's policy.
    pub fn mark_db_eviction(&self) {
        self.lasting.serves_databases.store(true, Relaxed);
    }

    pub(crate) fn has_db_eviction(&self) -> bool {
        self.lasting.serves_databases.load(Relaxed)
    }

    /// Returns the table's target length in buckets, including the header. It aims for 1 to 1.5
    /// cells per key, and shrinks only after many keys are gone.
    pub(crate) fn len_for(&self, keys: u64, limit_bytes: u64, content_bytes: u64) -> usize {
        let is_data_shard = self.lasting.is_data_shard;
        let (min, budget_bytes) = match is_data_shard {
            true => (BUCKETS.start, content_bytes + content_bytes / 8),
            false => (BUCKETS_MIN, limit_bytes),
        };
        let max = budget_bytes / LIMIT_DIVISOR / size_of::<Bucket>() as u64;
        let (has, needs) = (self.table.buckets() as u64, keys / CELLS_PER_BUCKET);
        let wanted = (needs + needs / 2).min(max).clamp(min as u64, BUCKETS.end as u64 - 1);
        let is_apt = match is_data_shard {
            // The content changes with every write.
            true => has >= needs.min(wanted - wanted / 8) && has <= 2 * wanted,
            false => has >= needs.min(wanted) && has <= (4 * wanted).min(max).max(wanted),
        };
        1 + if is_apt { has } else { wanted } as usize
    }

    pub(crate) fn hand(&self) -> &Mutex<ClockHand> {
        &self.lasting.hand
    }

    pub(crate) fn largest(&self) -> &Mutex<(u64, Vec<Db>)> {
        &self.lasting.largest
    }

    /// Sets the metric to track.
    pub fn set_policy(&self, policy: RecencyPolicy) {
        self.lasting.policy.store(policy as u8, Relaxed);
        self.hand().lock().keys_left = 0;
    }

    /// Returns the tracked metric.
    #[inline]
    pub fn policy(&self) -> RecencyPolicy {
        match self.lasting.policy.load(Relaxed) {
            0 => RecencyPolicy::LastUse,
            1 => RecencyPolicy::Frequency,
            2 => RecencyPolicy::Lrfu,
            _ => RecencyPolicy::LastWrite,
        }
    }

    /// Prefetches the bucket for `hash`.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        prefetch(self.table.bucket(fingerprint_of(hash)));
    }

    /// Records an access to the key with `hash` at `now_ms`.
    pub fn touch(&self, hash: u64, now_ms: u64) {
        let policy = self.policy();
        self.table.update((fingerprint_of(hash), policy, now_ms), |found| match found {
            // Skip redundant stores, so that a hot key's cache line stays clean and shared for a
            // millisecond.
            StampLookup::Tracked(own) => {
                Some(own.used(policy, hash, now_ms)).filter(|new| *new != own)
            }
            _ => Some(AccessStamp::first(policy, now_ms)),
        });
    }

    /// Records a read, unless the policy tracks only writes.
    #[inline]
    pub(crate) fn touch_by_read(&self, hash: u64, now_ms: u64) {
        if self.policy() != RecencyPolicy::LastWrite {
            self.touch(hash, now_ms);
        }
    }

    /// Buffers an access for the next report to the leader.
    pub(crate) fn buffer_for_leader(&self, hash: u64, now_ms: u64) {
        let (mut unreported, used) = (self.lasting.unreported.lock(), encode_use(hash, now_ms));
        if unreported.len() < UNREPORTED_MAX && unreported.last() != Some(&used) {
            unreported.push(used);
        }
    }

    /// Drains the accesses buffered for the leader.
    pub fn take_unreported(&self) -> Vec<[u8; 8]> {
        std::mem::take(&mut self.lasting.unreported.lock())
    }

    /// Applies the accesses that a follower [reported](Self::take_unreported), under this node's
    /// policy.
    pub fn count_reported(&self, uses: &[u8], now_ms: u64) {
        if self.policy() != RecencyPolicy::LastWrite {
            self.table.count_uses(uses.as_chunks().0, self.policy(), now_ms);
        }
    }

    /// Returns the key's access stamp. For an untracked key, returns an upper bound on how recently
    /// and often it was used.
    #[inline]
    fn mark(&self, hash: u64, now_ms: u64) -> AccessStamp {
        let policy = self.policy();
        match self.table.find(fingerprint_of(hash), policy, now_ms) {
            StampLookup::Tracked(mark) | StampLookup::ColderThan(mark) => mark,
            StampLookup::NeverAccessed => {
                let idle_ms = (now_ms - self.table.first_ms(now_ms)).min(IDLE_MS_MAX);
                AccessStamp::first(policy, now_ms - idle_ms)
            }
        }
    }

    /// Returns a lower bound on a key's idle time.
    pub fn idle_ms(&self, hash: u64, now_ms: u64) -> u64 {
        self.mark(hash, now_ms).idle_ms(now_ms)
    }

    /// Returns a lower bound on a key's idle time, in seconds.
    pub fn idle_seconds(&self, hash: u64, now_ms: u64) -> u64 {
        self.idle_ms(hash, now_ms) / 1000
    }

    /// Returns the logarithmic access counter, which decays by one per minute.
    pub fn frequency(&self, hash: u64, now_ms: u64) -> u8 {
        match self.table.find(fingerprint_of(hash), self.policy(), now_ms) {
            StampLookup::Tracked(mark) => mark.frequency(now_ms),
            StampLookup::ColderThan(mark) => mark.frequency(now_ms).min(USES_INITIAL),
            StampLookup::NeverAccessed => USES_INITIAL,
        }
    }

    /// Returns a key's eviction score under `policy`; higher is evicted first.
    #[inline]
    pub(crate) fn coldness(&self, hash: u64, policy: RecencyPolicy, now_ms: u64) -> u64 {
        self.mark(hash, now_ms).coldness(policy, now_ms)
    }

    /// Sets the idle time or access frequency of a newly created key.
    pub(crate) fn backdate(
        &self,
        hash: u64,
        now_ms: u64,
        idle_seconds: Option<u64>,
        uses: Option<u8>,
    ) {
        let (policy, made) = (self.policy(), self.mark(hash, now_ms));
        let mark = match (policy, idle_seconds, uses) {
            (RecencyPolicy::Frequency, _, Some(uses)) => AccessStamp::new(now_ms, uses),
            (_, Some(seconds), _) if policy != RecencyPolicy::Frequency => {
                let idle_ms = seconds.saturating_mul(1000).min(IDLE_MS_MAX);
                AccessStamp::new(now_ms.wrapping_sub(idle_ms), made.uses())
            }
            _ => return,
        };
        self.table.update((fingerprint_of(hash), policy, now_ms), |_| Some(mark));
    }

    /// Returns a key's access stamp, for [another shard](Self::set_stamp).
    pub(crate) fn stamp(&self, hash: u64, now_ms: u64) -> u64 {
        self.mark(hash, now_ms).0
    }

    /// Replaces a key's access stamp.
    pub(crate) fn set_stamp(&self, hash: u64, stamp: u64, now_ms: u64) {
        let stamp = AccessStamp::new(stamp >> u8::BITS, stamp as u8);
        self.table.update((fingerprint_of(hash), self.policy(), now_ms), |_| Some(stamp));
    }

    /// Clears all access metadata.
    pub fn clear(&self) {
        self.table.clear();
    }

    /// Returns the backing cells.
    pub fn cells(&self) -> &Cells {
        &self.table.0
    }

    /// Returns the time of the last update.
    pub fn changed_ms(&self) -> u64 {
        self.table.last_ms()
    }

    /// Builds a replacement table in `cells` and copies this table's stamps to it. Returns `None`
    /// unless the cells are zeroed or hold an earlier table.
    pub fn successor(&self, cells: Cells, now_ms: u64) -> Option<Recency> {
        let successor = Recency { table: Table::of(cells)?, lasting: Arc::clone(&self.lasting) };
        successor.merge_from(self, 0, now_ms);
        Some(successor)
    }

    /// Merges another table's accesses since `since_ms`.
    pub fn merge_from(&self, other: &Recency, since_ms: u64, now_ms: u64) {
        self.table.merge_from(&other.table, since_ms, self.policy(), now_ms);
    }

    /// Appends a chunk of the accesses since `since_ms`, for another node. Start with cursor 0.
    /// Returns the next cursor, or 0 when done.
    pub fn export_chunk(&self, since_ms: u64, from: u64, now_ms: u64, out: &mut Vec<u8>) -> u64 {
        match self.changed_ms() < since_ms {
            true => 0,
            false => self.table.export_chunk((from, EXPORT_BUCKETS), since_ms, now_ms, out),
        }
    }

    /// Merges a chunk that another node [exported](Self::export_chunk).
    pub fn import_chunk(&self, chunk: &[u8], now_ms: u64) {
        self.table.import_chunk(chunk, self.policy(), now_ms);
    }
}
