//! The record of use: when each key was last used, and how often. Eviction chooses by it, and `OBJECT` reports it.
//!
//! A read must not change the pool, so the record is no part of the replicated state. Its node makes it grow with the
//! keys, keeps it over a restart, and has followers learn it. The coldest key of a full bucket is forgotten.
//! It looks as old as the next one there, and once the record has grown, as old as the record.

mod mark;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use cairn_store::persist::prefetch;
use cairn_store::{Bucket, Cells, Db, View};
use parking_lot::Mutex;

use self::mark::{IDLE_MS_MAX, Mark, USES_INITIAL};
use self::table::{BUCKETS, Found, Table, encode_use, place_of};
use crate::base::seed::mix;

pub use self::mark::RecencyPolicy;

/// Databases without a deadline whose reads wait to be noted in the log, at most.
const READ_DATABASES_MAX: usize = 1024;
/// Uses of keys that wait to be reported to the leader, at most: 2 MiB.
const UNREPORTED_MAX: usize = 1 << 18;
/// Consumers of streams whose last polls are kept, at most: about 2 MiB.
const POLLS_MAX: usize = 1 << 16;
/// The buckets of a shard with few keys, or without eviction: a megabyte.
const BUCKETS_LEAST: usize = 1 << 14;
const CELLS_A_BUCKET: u64 = 8;
/// The record takes this part of the memory limit at most, beside the limit.
const LIMIT_PART: u64 = 16;
/// Buckets that are told at once: a tenth of a millisecond to some, and 640 KiB at most.
const TOLD_BUCKETS: usize = 1 << 13;

/// A key's hash for the record, so that equal names in two databases have cells of their own.
#[inline]
pub(crate) fn in_db(db: Db, hash: u64) -> u64 {
    hash ^ db.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
}

/// The hash of a consumer for the record, made of the names of its stream, its group and itself.
pub(crate) fn consumer_id(view: &View<'_>, db: Db, names: [&[u8]; 3]) -> u64 {
    names.into_iter().fold(db.0, |id, name| mix(mix(id) ^ view.key(name).hash))
}

/// The record of one replica. Readers share it; a use is some relaxed loads from one cache line, and one store.
#[derive(Debug)]
pub struct Recency {
    table: Table,
    lasting: Arc<Lasting>,
}

/// The state that stays when another table takes the place of one.
#[derive(Debug, Default)]
struct Lasting {
    policy: AtomicU8,
    /// Some database has had to give up keys under its own limit.
    serves_databases: AtomicBool,
    hand: Mutex<Hand>,
    /// The cursor at which the search for the largest databases goes on, and those that it has found.
    largest: Mutex<(u64, Vec<Db>)>,
    /// Databases that were read, long after the last use that the log knows of.
    read_databases: Mutex<BTreeSet<Db>>,
    /// Uses by reads that this follower has answered.
    unreported: Mutex<Vec<[u8; 8]>>,
    /// The time of each consumer's last poll that was not logged.
    polls_ms: Mutex<BTreeMap<u64, u64>>,
}

/// The state of the sweep for victims.
#[derive(Debug, Default)]
pub(crate) struct Hand {
    /// The database and the cursor at which it goes on.
    pub at: (u64, u64),
    /// It takes the keys that had this score or a higher one ...
    pub least: (u64, u64),
    /// ... at this time. So a pause of the writers makes no hot key look cold.
    pub sampled_ms: u64,
    /// Keys that it may look at before a new sample is due.
    pub keys_left: u64,
}

impl Default for Recency {
    fn default() -> Recency {
        let table =
            Table::of(Cells::new(1 + BUCKETS_LEAST)).expect("zeros of a size that a table has");
        Recency { table, lasting: Arc::default() }
    }
}

impl Recency {
    /// Notes that a database was read. That of one with a deadline is never dropped.
    pub(crate) fn note_database(&self, db: Db, has_deadline: bool) {
        let mut read = self.lasting.read_databases.lock();
        if has_deadline || read.len() < READ_DATABASES_MAX {
            read.insert(db);
        }
    }

    /// Notes a poll of a [consumer](consumer_id) that may not be logged.
    pub(crate) fn note_poll(&self, consumer: u64, now_ms: u64) {
        let mut polls_ms = self.lasting.polls_ms.lock();
        if polls_ms.len() >= POLLS_MAX {
            // Those that still poll come back at once.
            polls_ms.clear();
        }
        polls_ms.insert(consumer, now_ms);
    }

    /// The time of the last such poll; 0 if none is known.
    pub(crate) fn polled_ms(&self, consumer: u64) -> u64 {
        self.lasting.polls_ms.lock().get(&consumer).copied().unwrap_or(0)
    }

    /// Takes the databases that were noted.
    pub fn take_databases(&self) -> BTreeSet<Db> {
        std::mem::take(&mut self.lasting.read_databases.lock())
    }

    /// Notes that some database gives up keys, whatever the node's policy is.
    pub fn serve_databases(&self) {
        self.lasting.serves_databases.store(true, Relaxed);
    }

    pub(crate) fn serves_databases(&self) -> bool {
        self.lasting.serves_databases.load(Relaxed)
    }

    /// The length that its cells should have. Each key has from one cell to one and a half, until many have gone.
    pub(crate) fn len_for(&self, keys: u64, limit_bytes: u64) -> usize {
        let most = limit_bytes / LIMIT_PART / size_of::<Bucket>() as u64;
        let (has, needs) = (self.table.buckets() as u64, keys / CELLS_A_BUCKET);
        let wanted =
            (needs + needs / 2).min(most).clamp(BUCKETS_LEAST as u64, BUCKETS.end as u64 - 1);
        let is_apt = has >= needs.min(wanted) && has <= (4 * wanted).min(most).max(wanted);
        1 + if is_apt { has } else { wanted } as usize
    }

    pub(crate) fn hand(&self) -> &Mutex<Hand> {
        &self.lasting.hand
    }

    pub(crate) fn largest(&self) -> &Mutex<(u64, Vec<Db>)> {
        &self.lasting.largest
    }

    /// Chooses what is counted from now on.
    pub fn set_policy(&self, policy: RecencyPolicy) {
        self.lasting.policy.store(policy as u8, Relaxed);
        self.hand().lock().keys_left = 0;
    }

    /// What is being counted.
    #[inline]
    pub fn policy(&self) -> RecencyPolicy {
        match self.lasting.policy.load(Relaxed) {
            0 => RecencyPolicy::LastUse,
            1 => RecencyPolicy::Frequency,
            2 => RecencyPolicy::Blend,
            _ => RecencyPolicy::LastWrite,
        }
    }

    /// Starts fetching the bucket of the key with `hash`.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        prefetch(self.table.bucket(place_of(hash)));
    }

    /// Notes a use of the key with `hash` at `now_ms`.
    pub fn touch(&self, hash: u64, now_ms: u64) {
        let policy = self.policy();
        self.table.update((place_of(hash), policy, now_ms), |found| match found {
            // The line of a hot key stays clean and shared for a millisecond.
            Found::Own(own) => Some(own.used(policy, hash, now_ms)).filter(|new| *new != own),
            _ => Some(Mark::first(policy, now_ms)),
        });
    }

    /// Notes a read of that key, if reads count.
    #[inline]
    pub(crate) fn touch_by_read(&self, hash: u64, now_ms: u64) {
        if self.policy() != RecencyPolicy::LastWrite {
            self.touch(hash, now_ms);
        }
    }

    /// Keeps a use for the next report to the leader.
    pub(crate) fn keep_for_leader(&self, hash: u64, now_ms: u64) {
        let (mut unreported, used) = (self.lasting.unreported.lock(), encode_use(hash, now_ms));
        if unreported.len() < UNREPORTED_MAX && unreported.last() != Some(&used) {
            unreported.push(used);
        }
    }

    /// Takes the uses that were kept for the leader.
    pub fn take_unreported(&self) -> Vec<[u8; 8]> {
        std::mem::take(&mut self.lasting.unreported.lock())
    }

    /// Counts the uses that a follower has [reported](Self::take_unreported), by this node's policy.
    pub fn count_reported(&self, uses: &[u8], now_ms: u64) {
        if self.policy() != RecencyPolicy::LastWrite {
            self.table.count_uses(uses.as_chunks().0, self.policy(), now_ms);
        }
    }

    /// The key's mark, or the warmest that it can have.
    #[inline]
    fn mark(&self, hash: u64, now_ms: u64) -> Mark {
        let policy = self.policy();
        match self.table.find(place_of(hash), policy, now_ms) {
            Found::Own(mark) | Found::Below(mark) => mark,
            Found::Nothing => {
                let idle_ms = (now_ms - self.table.first_ms(now_ms)).min(IDLE_MS_MAX);
                Mark::first(policy, now_ms - idle_ms)
            }
        }
    }

    /// Milliseconds since the key with `hash` was used, at the least.
    pub fn idle_ms(&self, hash: u64, now_ms: u64) -> u64 {
        self.mark(hash, now_ms).idle_ms(now_ms)
    }

    /// The same in seconds.
    pub fn idle_seconds(&self, hash: u64, now_ms: u64) -> u64 {
        self.idle_ms(hash, now_ms) / 1000
    }

    /// The logarithmic counter of uses, decayed by one a minute.
    pub fn frequency(&self, hash: u64, now_ms: u64) -> u8 {
        match self.table.find(place_of(hash), self.policy(), now_ms) {
            Found::Own(mark) => mark.frequency(now_ms),
            Found::Below(mark) => mark.frequency(now_ms).min(USES_INITIAL),
            Found::Nothing => USES_INITIAL,
        }
    }

    /// The higher this is, the sooner the key with `hash` goes under `policy`.
    #[inline]
    pub(crate) fn coldness(&self, hash: u64, policy: RecencyPolicy, now_ms: u64) -> u64 {
        self.mark(hash, now_ms).coldness(policy, now_ms)
    }

    /// Has a key that was just made count as one that was used so many seconds ago, or so often.
    pub(crate) fn backdate(
        &self,
        hash: u64,
        now_ms: u64,
        idle_seconds: Option<u64>,
        uses: Option<u8>,
    ) {
        let (policy, made) = (self.policy(), self.mark(hash, now_ms));
        let mark = match (policy, idle_seconds, uses) {
            (RecencyPolicy::Frequency, _, Some(uses)) => Mark::new(now_ms, uses),
            (_, Some(seconds), _) if policy != RecencyPolicy::Frequency => {
                let idle_ms = seconds.saturating_mul(1000).min(IDLE_MS_MAX);
                Mark::new(now_ms.wrapping_sub(idle_ms), made.uses())
            }
            _ => return,
        };
        self.table.update((place_of(hash), policy, now_ms), |_| Some(mark));
    }

    /// Forgets all uses.
    pub fn forget(&self) {
        self.table.clear();
    }

    /// The cells that it lies in.
    pub fn cells(&self) -> &Cells {
        &self.table.0
    }

    /// When it last changed.
    pub fn changed_ms(&self) -> u64 {
        self.table.last_ms()
    }

    /// A record in `cells` that is to take the place of this one, and has its marks. The cells are zeros, or those of an
    /// earlier record; None for any others.
    pub fn successor(&self, cells: Cells, now_ms: u64) -> Option<Recency> {
        let successor = Recency { table: Table::of(cells)?, lasting: Arc::clone(&self.lasting) };
        successor.learn_from(self, 0, now_ms);
        Some(successor)
    }

    /// Takes the uses that another record has from `since_ms` on.
    pub fn learn_from(&self, other: &Recency, since_ms: u64, now_ms: u64) {
        self.table.learn_from(&other.table, since_ms, self.policy(), now_ms);
    }

    /// Appends a piece of the uses from `since_ms` on, for another node. The first piece begins at 0. Returns where the
    /// next one begins; 0 after the last.
    pub fn tell(&self, since_ms: u64, from: u64, now_ms: u64, out: &mut Vec<u8>) -> u64 {
        match self.changed_ms() < since_ms {
            true => 0,
            false => self.table.tell((from, TOLD_BUCKETS), since_ms, now_ms, out),
        }
    }

    /// Takes a piece that another node has [told](Self::tell).
    pub fn hear(&self, told: &[u8], now_ms: u64) {
        self.table.hear(told, self.policy(), now_ms);
    }
}
