//! Makes room under an evicting `maxmemory-policy`: the keys that go are chosen here, by the
//! leader, and named in the log before the writes that need their room.

use std::sync::Arc;

use cairn_engine::{Engine, Eviction, Going, Victims, spare_behind};
use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::ids::Epoch;
use cairn_protocol::op::{OpRef, operations};
use cairn_store::{Demand, Spare, Store};

use super::batch::{Batch, Submission};
use crate::shard::room;

/// What is given up ahead of need, so that not every entry evicts, and that writes find which ask for
/// more than was foreseen. Writers wait for the choice: some hundred keys take a millisecond.
const AHEAD_BYTES: u64 = 64 << 10;
/// The content that a new key counts as beside its operation's bytes, by and large.
const KEY_BYTES: u64 = 64;
/// So many victims go together whatever their estimate is.
const FEW_KEYS: usize = 2;
/// A part of the pool that is made free at once where it lacks room.
const SPACE_PART: u64 = 128;
/// What lies in pieces between blocks, where hardly anything fits: so much, and a part of the pool.
const TORN_BYTES: u64 = 4 << 20;
const TORN_PART: u64 = 16;
/// The part of the pool that a cache has for what is new once its snapshots are dropped.
const CACHE_PART: u64 = 2;
/// The part of its limit that a cache may take more while it has snapshots.
const BORROWED_PART: u64 = 2;

/// The room that a cache's pool has beyond the usual. A snapshot of a full cache sees all keys, so no eviction gives
/// room for new ones.
pub(crate) fn borrowed_bytes(engine: &Engine) -> u64 {
    let store = engine.store();
    let has_snapshots = store.newest_snapshot() != Epoch(0) || store.usage().kept_bytes > 0;
    // An older member's pool would not grow.
    let may_grow = store.has_fourth_engine() && !store.refuses_to_grow();
    if has_snapshots && engine.evicts() && may_grow {
        store.limit_bytes() / BORROWED_PART
    } else {
        0
    }
}

/// What an entry that is not applied yet will do to the content.
#[derive(Debug, Default)]
pub(crate) struct Foreseen {
    /// Bytes that its writes may add.
    pub need: u64,
    /// Bytes that its evictions free.
    pub freed: u64,
    /// The keys that they delete.
    pub victims: Going,
    /// What it may take of the pool.
    pub demand: Demand,
}

/// What snapshots leave of the pool to a cache.
///
/// A key that the newest snapshot sees gives no room when it goes. So there must be others, and room for them
/// when the next snapshot is taken: half of what was free since the last one is kept free. Else a cache
/// that is full when a snapshot is taken could take no write until one is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    newest_snapshot: Epoch,
    /// The most that was free since that was taken.
    free_bytes_max: u64,
    /// Keys of so many bytes were evicted for it. Their trees count as live until the committer takes them apart.
    unfreed_bytes: u64,
}

impl Reserve {
    /// Takes note of evictions for it that are proposed.
    pub(crate) fn note_evicted(&mut self, bytes: u64) {
        self.unfreed_bytes += bytes;
    }

    /// What is missing of it behind entries that add `coming` bytes and free `going`.
    fn short_bytes(&mut self, store: &Store, coming: u64, going: u64) -> u64 {
        let newest = store.newest_snapshot();
        let torn = TORN_BYTES + store.usage().capacity_bytes / TORN_PART;
        let free = store.free_bytes().saturating_add(going).saturating_sub(coming + torn);
        if newest == Epoch(0) || newest != self.newest_snapshot {
            *self = Reserve { newest_snapshot: newest, free_bytes_max: free, unfreed_bytes: 0 };
            return 0;
        }
        self.free_bytes_max = self.free_bytes_max.max(free);
        let dropped_bytes_max = match store.has_dropped() {
            true => store.usage().live_bytes.saturating_sub(store.content_bytes()),
            false => 0,
        };
        self.unfreed_bytes = self.unfreed_bytes.min(dropped_bytes_max + going);
        let soon_free = store.free_bytes().saturating_add(going.max(self.unfreed_bytes));
        (self.free_bytes_max / 2).saturating_sub(soon_free.saturating_sub(coming + torn))
    }
}

/// Keys that have to go before the next entry's writes find room.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// Bytes that its writes may add.
    pub need: u64,
    /// Bytes that must be free first.
    pub short: u64,
    /// Keys that hold those and some more, as far as there are such.
    pub victims: Victims,
    /// The bytes of those that go for the [`Reserve`].
    pub for_reserve_bytes: u64,
}

/// What must go for the operations in `writes`, ahead of which are the entries `in_flight`.
pub(crate) fn choose<'a>(
    engine: &Engine,
    rules: Eviction,
    reserve: &mut Reserve,
    (now_ms, seed): (u64, u64),
    writes: impl Iterator<Item = u64>,
    in_flight: impl Iterator<Item = &'a Foreseen> + Clone,
) -> Wanted {
    let store = engine.store();
    let whole = store.admitted_bytes(store.limit_bytes());
    let mut wanted = Wanted { need: writes.sum::<u64>().min(whole), ..Wanted::default() };
    if wanted.need == 0 && store.room_for(0) {
        return wanted;
    }
    let coming: u64 = in_flight.clone().map(|entry| entry.need).sum();
    let going: u64 = in_flight.clone().map(|entry| entry.freed).sum();
    let more = (wanted.need + AHEAD_BYTES).min(whole).saturating_add(coming);
    wanted.short = store.overflow_bytes(store.limit_bytes(), more).saturating_sub(going);
    let space_bytes = match reserve.short_bytes(store, coming, going) {
        0 => 0,
        short_bytes => short_bytes + AHEAD_BYTES,
    };
    if wanted.short == 0 && space_bytes == 0 {
        return wanted;
    }
    let mut but: Going = in_flight.flat_map(|entry| entry.victims.iter().copied()).collect();
    let mut bytes = if wanted.short > 0 { wanted.short + AHEAD_BYTES } else { 0 };
    // Damage is told by whatever next meets it while applying.
    if space_bytes > 0 {
        let victims = engine.choose_for_space(rules, space_bytes, (now_ms, seed), &but);
        wanted.victims = victims.unwrap_or_default();
        wanted.for_reserve_bytes = wanted.victims.bytes();
        if wanted.victims.is_empty() {
            // All that could go is seen by the snapshot: what was to be left is for writes now.
            reserve.free_bytes_max = 0;
        }
        bytes = bytes.saturating_sub(wanted.victims.bytes());
        let capacity_bytes = store.usage().capacity_bytes;
        let stays_bytes = store.content_bytes().saturating_sub(going);
        if capacity_bytes.saturating_sub(stays_bytes) < capacity_bytes / CACHE_PART {
            // What the snapshot sees goes too, as the policy says: it gives room once that is dropped. Else
            // what nobody uses any more would stay, and a cache be left with little that is new.
            bytes = bytes.max(wanted.victims.bytes());
        }
        but.extend(wanted.victims.hashes());
    }
    if bytes > 0 {
        let victims = engine.choose_victims(rules, bytes, (now_ms, seed), &but);
        wanted.victims.join(victims.unwrap_or_default());
    }
    wanted
}

/// Keys that hold `short_bytes` that the pool itself lacks, whatever its limit admits, and some more:
/// it takes two commits until their places are free. None of those that would help nobody: what a
/// snapshot sees stays where it is, and so does what a reader sees, or a member that is sent the pool.
pub(crate) fn choose_for_space(
    engine: &Engine,
    rules: Eviction,
    draw: (u64, u64),
    short_bytes: u64,
) -> Victims {
    let usage = engine.store().usage();
    if !rules.is_on() {
        return Victims::default();
    }
    let bytes = short_bytes.max(AHEAD_BYTES).max(usage.capacity_bytes / SPACE_PART);
    engine.choose_for_space(rules, bytes, draw, &Going::default()).unwrap_or_default()
}

/// The batch that evicts `victims`, or as many of them as the pool has room to delete behind what is
/// promised `before`, `spare` being left: deleting copies the way to a key, and an entry that ran out
/// of room in its middle would stop its replica.
///
/// # Errors
/// There is no room to delete any, or so few that it is better to make some first if more than what
/// frees has to be left; what would be wanted for the first few.
pub(crate) fn evict(
    engine: &Engine,
    mut victims: Victims,
    before: Demand,
    spare: Spare,
) -> Result<(Arc<Submission>, Foreseen), Demand> {
    let with_snapshots = before.and(engine.store().demand_of_snapshots());
    // To choose thousands for each few dozen that go takes seconds.
    let least = if spare > Spare::Snapshots { victims.len() / 8 } else { 0 };
    loop {
        let submission = Submission::new();
        push_evictions(&mut submission.batch(), &victims);
        let (store, estimate) = (engine.store(), room::estimate(engine, &submission.batch()));
        // The estimate for indexes may be far too high, and must not keep the last few from going.
        let is_few = victims.len() <= FEW_KEYS;
        let demand = if is_few { room::required(&estimate, store) } else { estimate.demand(store) };
        let sum = with_snapshots.and(demand);
        if room::takes(store, &sum, spare) {
            let freed = victims.bytes();
            let victims = victims.into_hashes();
            return Ok((submission, Foreseen { need: 0, freed, victims, demand }));
        }
        victims.halve();
        if victims.is_empty() || victims.len() < least && !engine.has_derived() {
            return Err(sum);
        }
    }
}

/// The room that a batch may need, with what it tries for clients that wait.
pub(crate) fn need(engine: &Engine, batch: &Batch, evicts_behind: bool) -> u64 {
    if evicts_behind {
        // Keys go afterwards for whatever it adds beyond its own length.
        let adds = |op: OpRef<'_>| {
            let spec = op.command.spec();
            spec.answered_by == AnsweredBy::Script || spare_behind(spec.id) == Spare::Deletes
        };
        let is_new = batch.staged().is_none() && room::leaves(operations(batch.writes())).any(adds);
        let bytes = batch.write_bytes() as u64 + u64::from(batch.work()) * KEY_BYTES;
        return if is_new { bytes } else { 0 };
    }
    // Before the fourth engine a write is refused unless its room was made first.
    let (estimate, limit_bytes) = (room::estimate(engine, batch), engine.store().limit_bytes());
    let bytes = estimate.added_bytes().min(estimate.asked_bytes.saturating_mul(2));
    if estimate.asked_bytes > limit_bytes { 0 } else { bytes }
}

/// Has a batch evict `victims`.
pub(crate) fn push_evictions(batch: &mut Batch, victims: &Victims) {
    let spec = CommandId::InternalEvict.spec();
    batch.victims_idle_ms = victims.idle_ms();
    victims.encode(|encode| batch.push_encoded(spec, encode));
}
