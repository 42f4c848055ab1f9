//! Eviction under `maxmemory-policy`. The leader chooses the victims and logs their deletion before
//! the writes that need the space.

use std::sync::Arc;

use cairn_engine::{Engine, EvictingKeys, Eviction, Victims, required_reserve};
use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::Epoch;
use cairn_protocol::op::{OpRef, operations};
use cairn_store::{Demand, SpaceReserve, Store, pool_bytes};

use super::batch::{Batch, Submission};
use crate::capacity;
use crate::replica::node_memory::Budget;

/// Extra bytes evicted, so that not every entry evicts and underestimated writes still fit. Kept
/// small because writers wait: choosing a few hundred keys takes a millisecond.
const AHEAD_BYTES: u64 = 64 << 10;
/// Among large keys the margin is this many keys, up to 1/N of the limit. A selection has a fixed
/// cost, and sweeps only if it needs many victims.
const AHEAD_KEYS: u64 = 32;
const AHEAD_DIVISOR: u64 = 128;
/// Approximate overhead of a new key beyond its operation's size.
const KEY_OVERHEAD_BYTES: u64 = 64;
/// Up to this many keys may be evicted even if the estimated space for updating their indexes is
/// not free.
const FEW_KEYS: usize = 2;
/// When the pool lacks space, at least 1/N of its capacity is freed at once.
const SPACE_DIVISOR: u64 = 128;
/// Allowance for fragmentation: a fixed size plus a fraction of the pool.
const FRAGMENTATION_BYTES: u64 = 4 << 20;
const FRAGMENTATION_DIVISOR: u64 = 16;
/// Keys pinned by snapshots are evicted too if live data leaves less than 1/N of the pool free.
const CACHE_DIVISOR: u64 = 2;
/// While a cache has snapshots, its pool may grow by an extra 1/N of the memory limit.
const BORROW_DIVISOR: u64 = 2;

/// Whether the pool of a cache gets extra capacity. A snapshot of a full cache pins all keys, so
/// eviction frees no space for new ones.
fn borrows_for_snapshots(engine: &Engine) -> bool {
    let store = engine.store();
    let has_snapshots = store.newest_snapshot() != Epoch(0) || store.usage().kept_bytes > 0;
    // Entries of engines before 4 replay with the capacity that they had.
    let may_grow = store.supports(Rule::WriteAdmission) && !store.is_storage_full();
    has_snapshots && engine.evicts() && may_grow
}

/// Returns the pool's capacity beyond what its limit provides: for a cache's snapshots, or for
/// imports, which bypass the limit.
pub(crate) fn borrowed_bytes(engine: &Engine) -> u64 {
    match () {
        () if engine.units().is_importing() => engine.store().shared_limit_bytes(),
        () if borrows_for_snapshots(engine) => engine.store().limit_bytes() / BORROW_DIVISOR,
        () => 0,
    }
}

/// Returns the part of a limit that provides `capacity_bytes` of pool.
pub(crate) fn limit_for(engine: &Engine, capacity_bytes: u64) -> u64 {
    const UNIT_BYTES: u64 = 64;
    let borrowed = if borrows_for_snapshots(engine) { UNIT_BYTES / BORROW_DIVISOR } else { 0 };
    capacity_bytes / (pool_bytes(UNIT_BYTES) - pool_bytes(0) + borrowed) * UNIT_BYTES
}

/// The projected effect of an entry in flight on memory use.
#[derive(Debug, Default)]
pub(crate) struct ProjectedUsage {
    /// Bytes that its writes may add.
    pub need: u64,
    /// Bytes that its evictions free.
    pub freed: u64,
    /// The keys that it evicts.
    pub victims: EvictingKeys,
    /// The pool space that it may need.
    pub demand: Demand,
}

/// Pool space that a cache keeps free for the writes after its next snapshot.
///
/// Evicting a key that a snapshot pins frees nothing, so a cache that was full when a snapshot was
/// taken could accept no writes until the snapshot is dropped. The reserve is half of the peak free
/// space since the last snapshot.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    newest_snapshot: Epoch,
    /// Peak free space since the newest snapshot.
    free_bytes_max: u64,
    /// Bytes that were evicted for the reserve, but still count as live until the checkpointer
    /// frees them.
    unfreed_bytes: u64,
}

impl Reserve {
    /// Records proposed evictions for the reserve.
    pub(crate) fn record_evicted(&mut self, bytes: u64) {
        self.unfreed_bytes += bytes;
    }

    /// Returns the reserve's shortfall after entries that add `coming` bytes and free `going`.
    fn shortfall_bytes(&mut self, store: &Store, coming: u64, going: u64) -> u64 {
        let newest = store.newest_snapshot();
        let torn = FRAGMENTATION_BYTES + store.usage().capacity_bytes / FRAGMENTATION_DIVISOR;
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

/// The evictions required before the next entry's writes.
#[derive(Debug, Default)]
pub(crate) struct EvictionPlan {
    /// Bytes that the writes may add.
    pub need: u64,
    /// The shortfall: bytes that must be freed first.
    pub short: u64,
    /// Victims that cover the shortfall plus a margin, as far as available.
    pub victims: Victims,
    /// Bytes of the victims evicted for the [`Reserve`].
    pub for_reserve_bytes: u64,
}

/// Chooses the evictions for `writes`, allowing for the entries `in_flight`. With a `budget`, the
/// shard's nodes request evictions separately.
pub(crate) fn choose<'a>(
    engine: &Engine,
    rules: Eviction,
    budget: Option<Budget>,
    reserve: &mut Reserve,
    (now_ms, seed): (u64, u64),
    writes: impl Iterator<Item = u64>,
    in_flight: impl Iterator<Item = &'a ProjectedUsage> + Clone,
) -> EvictionPlan {
    let store = engine.store();
    let whole = store.content_bytes_max().unwrap_or(0);
    let mut wanted =
        EvictionPlan { need: writes.sum::<u64>().min(whole), ..EvictionPlan::default() };
    if wanted.need == 0 && store.fits_limit(0) {
        return wanted;
    }
    let coming: u64 = in_flight.clone().map(|entry| entry.need).sum();
    let going: u64 = in_flight.clone().map(|entry| entry.freed).sum();
    let more = (wanted.need + AHEAD_BYTES).min(whole).saturating_add(coming);
    wanted.short = match budget {
        None => store.overflow_bytes(store.limit_bytes(), more).saturating_sub(going),
        Some(budget) => budget.over_cap_bytes.saturating_sub(going),
    };
    let space_bytes = match reserve.shortfall_bytes(store, coming, going) {
        0 => 0,
        short_bytes => short_bytes + AHEAD_BYTES,
    };
    if wanted.short == 0 && space_bytes == 0 {
        return wanted;
    }
    let mut but: EvictingKeys = in_flight.flat_map(|entry| entry.victims.iter().copied()).collect();
    let mut bytes = if wanted.short > 0 { wanted.short + margin_bytes(store) } else { 0 };
    // Corruption errors are ignored here. The next write that hits the corruption reports it.
    if space_bytes > 0 {
        let victims = engine.choose_for_space(rules, space_bytes, (now_ms, seed), &but);
        wanted.victims = victims.unwrap_or_default();
        wanted.for_reserve_bytes = wanted.victims.bytes();
        if wanted.victims.is_empty() {
            // The snapshot pins all candidates, so release the reserve to writers.
            reserve.free_bytes_max = 0;
        }
        bytes = bytes.saturating_sub(wanted.victims.bytes());
        let capacity_bytes = store.usage().capacity_bytes;
        let stays_bytes = store.content_bytes().saturating_sub(going);
        if capacity_bytes.saturating_sub(stays_bytes) < capacity_bytes / CACHE_DIVISOR {
            // Also evict pinned keys by policy, which frees space once the snapshot is dropped.
            // Otherwise cold keys would stay and crowd out new ones.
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

/// Returns the bytes to evict beyond a shortfall.
fn margin_bytes(store: &Store) -> u64 {
    let mean_bytes = store.content_bytes() / store.view().all_keys().max(1);
    (mean_bytes * AHEAD_KEYS).min(store.limit_bytes() / AHEAD_DIVISOR).max(AHEAD_BYTES)
}

/// Chooses victims to free `short_bytes` of physical pool space, plus a margin because freeing
/// takes two checkpoints. Skips keys pinned by a snapshot, a reader or a snapshot transfer.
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
    let bytes = short_bytes.max(AHEAD_BYTES).max(usage.capacity_bytes / SPACE_DIVISOR);
    engine.choose_for_space(rules, bytes, draw, &EvictingKeys::default()).unwrap_or_default()
}

/// Builds a batch that evicts as many `victims` as the pool has space to delete, after the demand
/// `before` and leaving `spare`. Deletion copies the path to a key, and running out of space
/// mid-entry would stop the replica.
///
/// # Errors
/// There is no space to delete any, or so few that freeing space first is better. Returns the
/// demand of the last attempt.
pub(crate) fn evict(
    engine: &Engine,
    mut victims: Victims,
    before: Demand,
    spare: SpaceReserve,
) -> Result<(Arc<Submission>, ProjectedUsage), Demand> {
    let with_snapshots = before.and(engine.store().demand_of_snapshots());
    // If more than the snapshot reserve must stay free, give up when fewer than an eighth of the
    // victims can be deleted. Repeatedly choosing thousands of victims to evict only a few dozen
    // takes seconds.
    let least = if spare > SpaceReserve::Snapshots { victims.len() / 8 } else { 0 };
    loop {
        let submission = Submission::new();
        push_evictions(&mut submission.batch(), &victims);
        let (store, estimate) = (engine.store(), capacity::estimate(engine, &submission.batch()));
        // The estimate for indexes may be far too high, and must not block the last few evictions.
        let is_few = victims.len() <= FEW_KEYS;
        let demand =
            if is_few { capacity::required(&estimate, store) } else { estimate.demand(store) };
        let sum = with_snapshots.and(demand);
        if capacity::has_space(store, &sum, spare) {
            let freed = victims.bytes();
            let victims = victims.into_hashes();
            return Ok((submission, ProjectedUsage { need: 0, freed, victims, demand }));
        }
        victims.halve();
        if victims.is_empty() || victims.len() < least && !engine.has_derived() {
            return Err(sum);
        }
    }
}

/// Returns the memory that a batch may need, including its delivery attempts.
pub(crate) fn need(engine: &Engine, batch: &Batch, evicts_afterwards: bool) -> u64 {
    if capacity::is_import(batch) {
        return 0;
    }
    if evicts_afterwards {
        // Count only the batch's own size. If it adds more, keys are evicted after it is applied.
        let adds = |op: OpRef<'_>| {
            let spec = op.command.spec();
            spec.answered_by == AnsweredBy::Script
                || required_reserve(spec.id) == SpaceReserve::Deletes
        };
        let is_new = batch.staged().is_none()
            && capacity::leaf_operations(operations(batch.writes())).any(adds);
        let bytes = batch.write_bytes() as u64 + u64::from(batch.work()) * KEY_OVERHEAD_BYTES;
        return if is_new { bytes } else { 0 };
    }
    // Before engine version 4, a write is rejected unless space was freed first.
    let (estimate, limit_bytes) = (capacity::estimate(engine, batch), engine.store().limit_bytes());
    let bytes = estimate.added_bytes().min(estimate.requested_bytes.saturating_mul(2));
    if estimate.requested_bytes > limit_bytes { 0 } else { bytes }
}

/// Adds the eviction of `victims` to a batch.
pub fn push_evictions(batch: &mut Batch, victims: &Victims) {
    let spec = CommandId::InternalEvict.spec();
    batch.victims_idle_ms = victims.idle_ms();
    victims.encode(|encode| batch.push_encoded(spec, encode));
}
