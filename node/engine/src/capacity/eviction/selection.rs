//! Selects the keys to evict.
//!
//! If few victims are needed, the coldest keys of a random sample are taken. If many are needed, a
//! sample first estimates the score that marks the coldest tenth of all keys. A clock hand then
//! sweeps the keys in hash order and takes each one that is at least that cold. These victims are
//! adjacent in the trie, so deleting them copies fewer blocks.

use std::collections::BTreeMap;

use cairn_protocol::compat::Rule;
use cairn_store::databases::cursor_of;
use cairn_store::{
    CURSOR_HASH_BITS, Db, Lookup, Reach, Record, SlotWeights, Store, StoreError, Type,
};

use super::{EvictingKeys, Eviction, Victims};
use crate::base::expiry::has_passed;
use crate::base::seeded_rng::SeededRng;
use crate::entry::engine::Engine;
use crate::keyspace::eviction_policy::EvictionPolicy;
use crate::keyspace::policies::is_protected;
use crate::observe::recency::{QueuedVictim, db_scoped_hash};

/// Maximum number of victims per selection. This many take a few milliseconds.
pub(super) const KEYS_MAX: usize = 2048;
/// Maximum victims per sampling round.
const ROUND_KEYS: u64 = 128;
/// Databases with a root block sampled per round.
const DATABASES_DRAWN: u64 = 128;
/// A tenant's named databases sampled per round, if it has more than [`DATABASES_DRAWN`] with
/// evictable keys. They are drawn by size, so fewer suffice.
const NAMED_DRAWN: u64 = 64;
/// Number of largest databases included in every round.
const LARGEST_DATABASES: usize = 16;
/// Number of slots per database.
const SLOTS: u64 = 1 << 14;
/// Maximum keys sampled per round.
const ROUND_DRAWS_MAX: u64 = 2048;
/// Consecutive empty rounds before giving up.
const FRUITLESS_ROUNDS: u32 = 8;
/// Maximum number of keys examined when looking for victims that free pool space. While a snapshot
/// exists, few deletions free any space, and an exhaustive search would delay the leader's
/// heartbeats.
const FREEING_KEYS_MAX: u64 = 64 << 10;

/// Cost of one random sample, in sequentially scanned keys.
const DRAW_KEYS: u64 = 8;

/// Each round samples enough keys for at least this many victims. The sample for a single victim,
/// five keys by default, rarely contains a cold key.
const ROUND_KEYS_MIN: u64 = 8;
/// Minimum victim count for using the sweep.
const SWEEP_KEYS_MIN: u64 = 16;
/// Number of sampled keys at or above the sweep's threshold.
const COLD_KEYS: usize = 32;
/// The sweep's threshold is resampled this many times per pass over the keys, and whenever it is
/// older than `SAMPLE_TTL_MS`.
const SAMPLES_PER_SWEEP: u64 = 4;
const SAMPLE_TTL_MS: u64 = 50;
/// The sweep visits at most this multiple of the keys it usually needs.
const SWEEP_FACTOR: u64 = 4;
/// If at least one in this many keys has a TTL, volatile keys are found by sampling all keys.
const DENSE_TTL_DIVISOR: u64 = 4;

/// The idle time of one in this many victims is recorded.
const IDLE_SAMPLE_INTERVAL: usize = 8;

/// [`KEYS_MAX`] in a pool larger than memory, where each key may take a read from the disk while the
/// leader's heartbeats wait.
const PAGED_KEYS_MAX: usize = 256;
/// The victims, and the samples for each, once its queue has run out. These are read one by one.
const UNQUEUED_KEYS_MAX: usize = 12;
const UNQUEUED_SAMPLES: usize = 4;

/// The score of an expired key.
const EXPIRED: u64 = u64::MAX;

/// An eviction candidate.
struct Candidate<'a> {
    db: Db,
    hash: u64,
    record: Record<'a>,
    /// Score and tiebreaker; higher is evicted first.
    score: (u64, u64),
}

impl Engine {
    fn selector<'b>(
        &self,
        rules: Eviction,
        bytes: u64,
        (now_ms, seed): (u64, u64),
        but: &'b EvictingKeys,
        (among, must_free): (EvictionScope, bool),
    ) -> Result<VictimSelector<'_, 'b>, StoreError> {
        let mut choice = VictimSelector {
            engine: self,
            rules,
            now_ms: now_ms.max(self.store.clock_ms()),
            rng: SeededRng::new(seed),
            but,
            bytes,
            keys_max: KEYS_MAX,
            among,
            must_free,
            databases: Vec::new(),
            is_sampled: false,
            includes_locked: false,
            is_migrating: self.units.hides_keys(),
            keys_left: if must_free { FREEING_KEYS_MAX } else { u64::MAX },
            weights: BTreeMap::new(),
            victims: Victims::default(),
        };
        choice.find_databases()?;
        Ok(choice)
    }

    /// Returns the scores of about `count` random evictable keys.
    pub(super) fn scores(
        &self,
        rules: Eviction,
        count: u64,
        draw: (u64, u64),
        among: EvictionScope,
    ) -> Result<Vec<(u64, u64)>, StoreError> {
        let but = EvictingKeys::default();
        let mut selector = self.selector(rules, 0, draw, &but, (among, false))?;
        // Locks are brief. Without their keys, other shards would evict warm keys instead.
        selector.includes_locked = true;
        let (sample, _) = selector.candidates(count)?;
        Ok(sample.iter().map(|candidate| candidate.score).collect())
    }

    /// Returns the databases and cursors of `count` random keys, without reading them. Returns none if
    /// evictable keys are too rare to be found that way.
    pub(super) fn draws(
        &self,
        rules: Eviction,
        count: u64,
        draw: (u64, u64),
        among: EvictionScope,
    ) -> Result<Vec<(Db, u64)>, StoreError> {
        let but = EvictingKeys::default();
        let mut selector = self.selector(rules, 0, draw, &but, (among, false))?;
        let total = selector.population_total();
        if total == 0 || !selector.databases.iter().all(CandidateDb::is_dense) {
            return Ok(Vec::new());
        }
        let draw = |_| {
            let (source, rank) = selector.draw(total)?;
            Some((source.db, selector.cursor_of(source.db, rank)))
        };
        Ok((0..count).filter_map(draw).collect())
    }

    /// Returns a key's score under `policy`, or `None` if that does not evict it.
    pub(super) fn coldness(
        &self,
        policy: EvictionPolicy,
        db: Db,
        hash: u64,
        record: &Record<'_>,
        now_ms: u64,
    ) -> Option<u64> {
        let is_evictable = record.deadline_ms().is_some() || !policy.is_volatile();
        is_evictable.then(|| self.score(policy, db_scoped_hash(db, hash), record, (now_ms, now_ms)))
    }

    /// Returns a key's score, using its idle time as of `aged_ms`. Higher is evicted first.
    #[inline]
    fn score(
        &self,
        policy: EvictionPolicy,
        hash: u64,
        record: &Record<'_>,
        (now_ms, aged_ms): (u64, u64),
    ) -> u64 {
        match policy {
            _ if has_passed(record.deadline_ms(), now_ms) => EXPIRED,
            EvictionPolicy::VolatileTtl => !record.deadline_ms().unwrap_or(u64::MAX),
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 0,
            policy => self.recency.coldness(hash, policy.recency(), aged_ms),
        }
    }

    /// Whether a selection ends early, to bound its reads from the disk.
    pub(super) fn is_chosen_in_steps(&self, among: EvictionScope) -> bool {
        self.store.view().is_paged() && matches!(among, EvictionScope::Shared(_))
    }

    pub(super) fn choose(
        &self,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
        but: &EvictingKeys,
        (among, must_free): (EvictionScope, bool),
    ) -> Result<Victims, StoreError> {
        let mut choice = self.selector(rules, bytes, draw, but, (among, must_free))?;
        if self.is_chosen_in_steps(among) && rules.is_on() {
            choice.keys_max = PAGED_KEYS_MAX;
            if choice.is_served_by_queue() {
                choice.select_queued();
                choice.keys_max = UNQUEUED_KEYS_MAX;
            }
            choice.rules.samples = rules.samples.min(UNQUEUED_SAMPLES);
        }
        match rules.policy {
            EvictionPolicy::NoEviction => {}
            _ if choice.is_enough() => {}
            // Do not go in expiry order if pool space must be freed: the only keys that free any
            // may be those that expire last.
            EvictionPolicy::VolatileTtl if !must_free && !choice.is_sampled => {
                choice.select_by_expiry();
            }
            _ => {
                choice.select_by_sweep()?;
                choice.select_by_sampling()?;
            }
        }
        choice.victims.close(rules.policy.is_volatile());
        Ok(choice.victims)
    }
}

/// The keys to select from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EvictionScope {
    /// All non-tenant keys, with the number of evictable ones in the database table.
    Shared(u64),
    /// The keys of this database's family.
    Family(Db),
}

/// A database with evictable keys.
#[derive(Clone, Copy)]
struct CandidateDb {
    db: Db,
    /// The number of databases that it represents in the sample.
    weight: u64,
    /// Number of evictable keys.
    population: u64,
    /// Total number of keys.
    keys: u64,
    bytes: u64,
}

impl CandidateDb {
    /// Whether evictable keys are common enough to find by sampling all keys.
    fn is_dense(&self) -> bool {
        self.population * DENSE_TTL_DIVISOR >= self.keys
    }
}

/// A selection in progress.
struct VictimSelector<'e, 'b> {
    engine: &'e Engine,
    rules: Eviction,
    now_ms: u64,
    rng: SeededRng,
    but: &'b EvictingKeys,
    bytes: u64,
    keys_max: usize,
    among: EvictionScope,
    /// Select only keys whose deletion frees pool space.
    must_free: bool,
    /// The databases to choose from, in order.
    databases: Vec<CandidateDb>,
    /// The databases are a random sample, because there are too many.
    is_sampled: bool,
    /// Whether keys that a transaction has locked are candidates.
    includes_locked: bool,
    /// Some keys are in transit, and must not be evicted.
    is_migrating: bool,
    /// Remaining budget of keys to examine.
    keys_left: u64,
    weights: BTreeMap<Db, SlotWeights<'e>>,
    victims: Victims,
}

impl<'e> VictimSelector<'e, '_> {
    fn is_enough(&self) -> bool {
        self.victims.bytes() >= self.bytes || self.victims.len() >= self.keys_max
    }

    fn take(&mut self, candidate: &Candidate<'_>) {
        // Deleting a corrupt key would fail the operation.
        if !self.engine.store.view().is_intact(&candidate.record) {
            return;
        }
        if self.victims.len().is_multiple_of(IDLE_SAMPLE_INTERVAL) {
            let idle_ms = self
                .engine
                .recency
                .idle_ms(db_scoped_hash(candidate.db, candidate.hash), self.now_ms);
            self.victims.idle = (self.victims.idle.0 + idle_ms, self.victims.idle.1 + 1);
        }
        let Candidate { db, hash, record, .. } = candidate;
        self.victims.add(*db, *hash, record, self.freed_bytes(*db, record));
    }

    /// Returns the bytes freed by evicting a key, including its share of the indexes, which may
    /// dominate.
    fn freed_bytes(&self, db: Db, record: &Record<'_>) -> u64 {
        let (store, bytes) = (&self.engine.store, Store::accounted_bytes(record));
        if record.ty() == Type::Artifact && db.belongs_to_tenant() {
            return bytes + record.file_bytes();
        }
        // Count index bytes only from engine version 4 on. They are an estimate, and earlier
        // versions reject a write if its victims free less than estimated.
        if record.ty() == Type::String
            || !store.may_have_derived()
            || !store.supports(Rule::WriteAdmission)
        {
            return bytes;
        }
        let view = store.view();
        if record.key().is_ok_and(|key| self.engine.derived.of(&view, db, &key).is_empty()) {
            return bytes;
        }
        let share = bytes as f64 / view.content_bytes(db).max(bytes) as f64;
        bytes + (share * view.content_bytes(db.derived()) as f64) as u64
    }

    /// Lists the candidate databases, or resamples them.
    fn find_databases(&mut self) -> Result<(), StoreError> {
        let view = self.engine.store.view();
        let mut found = match self.among {
            EvictionScope::Family(db) => self.databases_of_family(db)?,
            EvictionScope::Shared(0) => Vec::new(),
            EvictionScope::Shared(_) => self.shared_databases()?,
        };
        // Snapshot keys cannot be evicted, and a branch's inherited keys are not counted.
        found.retain(|(db, _)| view.db_totals(*db).is_ok_and(|tally| tally.bytes > 0));
        // Skip families that are migrating in. Their snapshots are rebuilt from the imported keys,
        // so those must not be evicted yet.
        found.retain(|(db, _)| self.engine.units.is_family_visible(*db));
        let is_selected = |db: &Db| {
            !matches!(self.among, EvictionScope::Family(of) if of.family() != *db)
                && self.is_visible(*db)
        };
        let classic = Db::classic().filter(is_selected).map(|db| (db, 1));
        let source = |(db, weight)| {
            let population = Some(self.population(db)).filter(|keys| *keys > 0)?;
            Some(CandidateDb {
                db,
                weight,
                population,
                keys: view.len(db),
                bytes: view.content_bytes(db),
            })
        };
        self.databases = classic.chain(found).filter_map(source).collect();
        self.databases.sort_unstable_by_key(|source| source.db);
        Ok(())
    }

    /// Returns a family's databases or a sample of them, with their weights.
    fn databases_of_family(&mut self, db: Db) -> Result<Vec<(Db, u64)>, StoreError> {
        let (view, only_expiring) = (self.engine.store.view(), self.rules.policy.is_volatile());
        let mut found =
            view.sample_named(db, only_expiring, (NAMED_DRAWN, DATABASES_DRAWN), self.rng.bits())?;
        self.is_sampled = found.iter().any(|(_, weight)| *weight > 1);
        found.extend(view.members_without_indexed_names(db)?.into_iter().map(|(db, _)| (db, 1)));
        Ok(found)
    }

    /// Returns all databases with a root block or a sample of them, with their weights.
    fn shared_databases(&mut self) -> Result<Vec<(Db, u64)>, StoreError> {
        let view = self.engine.store.view();
        let (totals, mut found) = (view.totals(), Vec::new());
        let count = totals.databases + totals.snapshots;
        self.is_sampled = count > DATABASES_DRAWN;
        if !self.is_sampled {
            view.databases(0, &mut |db, _| {
                found.push(db);
                Ok(true)
            })?;
            return Ok(found.into_iter().map(|db| (db, 1)).collect());
        }
        let largest = self.largest_databases()?;
        for _ in 0..DATABASES_DRAWN {
            found.extend(view.random_database(self.rng.bits())?);
        }
        found.extend(&largest);
        found.sort_unstable();
        found.dedup();
        let weight = count / found.len().max(1) as u64;
        let weighed = |db| (db, if largest.contains(&db) { 1 } else { weight });
        Ok(found.into_iter().map(weighed).collect())
    }

    /// Returns the databases with the most evictable keys seen so far. Random sampling would miss
    /// them among thousands of small ones. Each call resumes a scan of all databases, and continues
    /// at least until it knows one with evictable keys.
    fn largest_databases(&self) -> Result<Vec<Db>, StoreError> {
        let view = self.engine.store.view();
        let (cursor, largest) = &mut *self.engine.recency.largest().lock();
        let has_some =
            |db: &Db| self.population(*db) > 0 && view.db_totals(*db).is_ok_and(|it| it.bytes > 0);
        largest.retain(has_some);
        let mut seen = 0;
        view.databases(std::mem::take(cursor), &mut |db, _| {
            seen += 1;
            if seen > DATABASES_DRAWN && !largest.is_empty() {
                *cursor = cursor_of(db);
                return Ok(false);
            }
            if !largest.contains(&db) && has_some(&db) {
                largest.push(db);
            }
            Ok(true)
        })?;
        largest.sort_by_cached_key(|db| std::cmp::Reverse(self.population(*db)));
        largest.truncate(LARGEST_DATABASES);
        Ok(largest.clone())
    }

    /// Counts a database's evictable keys.
    fn population(&self, db: Db) -> u64 {
        if db.belongs_to_tenant() && matches!(self.among, EvictionScope::Shared(_))
            || is_protected(&self.engine.store.view(), db)
        {
            return 0;
        }
        match self.rules.policy.is_volatile() {
            _ if cairn_protocol::database::is_hidden(db.0) => 0,
            true => self.engine.store.expires(db),
            false => self.engine.store.len(db),
        }
    }

    /// Whether a [search](super::cold_search) finds keys for this selection.
    fn is_served_by_queue(&self) -> bool {
        !self.must_free && self.databases.iter().all(CandidateDb::is_dense)
    }

    /// Selects from the keys that a [search](super::cold_search) has queued, unless they have been
    /// used since.
    fn select_queued(&mut self) {
        let (engine, view) = (self.engine, self.engine.store.view());
        let mut queue = engine.recency.victims().lock();
        while !self.is_enough() && !queue.is_empty() {
            let count = queue.len().min(self.keys_wanted().min(ROUND_KEYS) as usize);
            let next: Vec<_> = queue.drain(..count).collect();
            let lookup =
                |db, key| Lookup { db, key, members: vec![], reach: Reach::Key, is_write: true };
            // Their pages are gone if they have waited for long.
            view.fetch(next.iter().map(|it| lookup(it.db, &it.name[..])));
            for QueuedVictim { db, name, coldness, .. } in &next {
                let key = view.key(name);
                let Ok(Some(record)) = view.get(*db, &key) else { continue };
                let candidate = self.candidate(*db, key.hash, record);
                if candidate.score.0 >= *coldness
                    && !self.is_enough()
                    && self.is_visible(*db)
                    && !is_protected(&view, *db)
                    && self.is_evictable(&candidate)
                {
                    self.take(&candidate);
                }
            }
        }
    }

    /// Whether a database's keys are this shard's to evict, unless they are in transit themselves.
    fn is_visible(&self, db: Db) -> bool {
        self.engine.units.sharded().contains(db.0) || self.engine.units.is_family_visible(db)
    }

    /// Selects keys across all databases in expiry order.
    fn select_by_expiry(&mut self) {
        let view = self.engine.store.view();
        let in_order = |CandidateDb { db, .. }: &CandidateDb| {
            (*db, view.by_expiry(*db, u64::MAX).flatten().peekable())
        };
        let mut all: Vec<_> = self.databases.iter().map(in_order).collect();
        while !self.is_enough() {
            all.retain_mut(|(_, keys)| keys.peek().is_some());
            let firsts = all.iter_mut().filter_map(|(db, keys)| Some((*keys.peek()?, *db, keys)));
            let Some((record, db, keys)) = firsts.min_by_key(|it| it.0.deadline_ms()) else {
                break;
            };
            keys.next();
            let candidate = self.candidate(db, self.engine.store.hash_of(&record), record);
            if self.is_evictable(&candidate) {
                self.take(&candidate);
            }
        }
    }

    /// Returns the number of keys sampled per victim.
    fn samples(&self) -> usize {
        match self.rules.policy {
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 1,
            _ => self.rules.samples.max(1),
        }
    }

    /// Selects by sweeping if many victims are needed. May find too few.
    fn select_by_sweep(&mut self) -> Result<(), StoreError> {
        let wanted = self.keys_wanted();
        if matches!(self.among, EvictionScope::Family(_))
            || self.must_free
            || self.is_sampled
            || wanted < SWEEP_KEYS_MIN
        {
            return Ok(());
        }
        if self.databases.is_empty() || !self.databases.iter().all(CandidateDb::is_dense) {
            return Ok(());
        }
        let engine = self.engine;
        let (mut hand, mut seen) = (engine.recency.hand().lock(), Vec::new());
        let (mut swept, each) = (0, self.samples() as u64 * SWEEP_FACTOR);
        let is_stale = self.now_ms.abs_diff(hand.sampled_ms) > SAMPLE_TTL_MS;
        if hand.keys_left == 0 || is_stale {
            // Take the coldest `1 / (2 * samples)` of the sample. The factor is 2 because cold keys
            // are absent just behind the clock hand, and so twice as dense as average just ahead of
            // it.
            let part = 2 * self.samples();
            let (sample, is_all) = self.candidates((COLD_KEYS * part) as u64)?;
            let cold = sample.len() / part;
            let Some(min) = best(sample, cold).pop().filter(|_| !is_all) else { return Ok(()) };
            let keys: u64 = self.databases.iter().map(|it| it.population).sum();
            (hand.least, hand.sampled_ms) = (min.score, self.now_ms);
            hand.keys_left = keys / SAMPLES_PER_SWEEP;
        }
        self.victims.reserve(wanted as usize);
        while !self.is_enough() {
            // Cold keys may be much smaller than average, so more may be needed.
            if swept >= (wanted + self.victims.len() as u64).min(KEYS_MAX as u64) * each {
                hand.keys_left = 0;
                break;
            }
            let db = self
                .databases
                .iter()
                .find(|it| it.db.0 >= hand.at.0)
                .unwrap_or(&self.databases[0])
                .db;
            let cursor = if db.0 == hand.at.0 { hand.at.1 } else { 0 };
            let next = engine.store.view().sweep(db, cursor, |hash, record| {
                engine.recency.prefetch(db_scoped_hash(db, hash));
                seen.push((hash, record));
            });
            hand.at = match next {
                Ok(0) => (db.0.wrapping_add(1), 0),
                Ok(next) => (db.0, next),
                // On corruption, skip the rest of the slot.
                Err(StoreError::Corrupt(_)) => {
                    (db.0, ((cursor >> CURSOR_HASH_BITS) + 1) << CURSOR_HASH_BITS)
                }
                Err(error) => return Err(error),
            };
            swept += seen.len().max(1) as u64;
            hand.keys_left = hand.keys_left.saturating_sub(seen.len() as u64);
            for (hash, record) in &seen {
                let score = self.score(db_scoped_hash(db, *hash), record, hand.sampled_ms);
                if score >= hand.least || score.0 == EXPIRED {
                    let candidate = Candidate { db, hash: *hash, record: *record, score };
                    if !self.is_enough() && self.is_evictable(&candidate) {
                        self.take(&candidate);
                    }
                }
            }
            seen.clear();
        }
        Ok(())
    }

    /// Selects in rounds: samples `samples` keys per victim still needed and takes the coldest.
    fn select_by_sampling(&mut self) -> Result<(), StoreError> {
        let (mut fruitless, mut is_sample_used) = (0, false);
        while !self.is_enough() && fruitless < FRUITLESS_ROUNDS && self.keys_left > 0 {
            let before = self.victims.len();
            let wanted =
                self.keys_wanted().min(ROUND_KEYS).min(ROUND_DRAWS_MAX / self.samples() as u64);
            if std::mem::replace(&mut is_sample_used, true) && self.is_sampled {
                self.find_databases()?;
            }
            // Double the sample size after each round that finds nothing.
            let count = (wanted.max(ROUND_KEYS_MIN) * self.samples() as u64) << fruitless;
            let (candidates, all) = self.candidates(count.min(ROUND_DRAWS_MAX))?;
            for candidate in best(candidates, wanted as usize) {
                if self.is_enough() {
                    break;
                }
                self.take(&candidate);
            }
            let is_fruitless = self.victims.len() == before;
            if is_fruitless && all {
                break;
            }
            fruitless = if is_fruitless { fruitless + 1 } else { 0 };
        }
        Ok(())
    }

    /// Estimates the victims still needed from the average key size.
    fn keys_wanted(&self) -> u64 {
        let sum = |of: fn(&CandidateDb) -> u64| self.databases.iter().map(of).sum::<u64>();
        let mean = (sum(|it| it.bytes) / sum(|it| it.keys).max(1)).max(1);
        (self.bytes - self.victims.bytes()).div_ceil(mean).clamp(1, self.keys_max as u64)
    }

    /// Returns about `count` evictable keys, and whether that is all of them.
    fn candidates(&mut self, count: u64) -> Result<(Vec<Candidate<'e>>, bool), StoreError> {
        let total = self.population_total();
        let taken = (self.victims.len() + self.but.len()) as u64;
        let mut found = Vec::new();
        if total <= count.saturating_add(taken) {
            for CandidateDb { db, .. } in self.databases.clone() {
                self.walk(db, &mut found)?;
            }
            found.retain(|candidate| self.is_evictable(candidate));
            return Ok((found, !self.is_sampled));
        }
        // A draw fails if it hits an unreadable or non-evictable key.
        for _ in 0..count.saturating_mul(DENSE_TTL_DIVISOR) {
            if found.len() as u64 >= count || self.keys_left == 0 {
                break;
            }
            if let Some((source, rank)) = self.draw(total) {
                self.sample(&source, rank, &mut found)?;
            }
        }
        found.retain(|candidate| self.is_evictable(candidate));
        Ok((found, false))
    }

    fn population_total(&self) -> u64 {
        self.databases.iter().map(|it| it.population * it.weight).sum()
    }

    /// Draws one of `total` evictable keys, and returns its database and its rank there.
    fn draw(&mut self, total: u64) -> Option<(CandidateDb, u64)> {
        let mut at = self.rng.below(total);
        for source in &self.databases {
            if at < source.population * source.weight {
                return Some((*source, at % source.population));
            }
            at -= source.population * source.weight;
        }
        None
    }

    /// Returns a random cursor in the slot of the evictable key at `rank`.
    fn cursor_of(&mut self, db: Db, rank: u64) -> u64 {
        let (view, only_expiring) = (self.engine.store.view(), self.rules.policy.is_volatile());
        let weights =
            self.weights.entry(db).or_insert_with(|| view.slot_weights(db, only_expiring));
        weights.slot_of(rank) << CURSOR_HASH_BITS
            | self.rng.bits() >> (u64::BITS - CURSOR_HASH_BITS)
    }

    fn is_selected(&self, db: Db, hash: u64) -> bool {
        self.but.contains(&(db, hash)) || self.victims.hashes().contains(&(db, hash))
    }

    fn is_evictable(&self, candidate: &Candidate<'_>) -> bool {
        (candidate.record.deadline_ms().is_some() || !self.rules.policy.is_volatile())
            && (self.includes_locked
                || !self.engine.units.is_record_locked(candidate.db, &candidate.record))
            && !self.is_selected(candidate.db, candidate.hash)
            && (!self.is_migrating
                || self
                    .engine
                    .units
                    .is_key_visible(candidate.db, &candidate.record)
                    .unwrap_or(false))
            && (!self.must_free || self.engine.store.frees_space(candidate.db)(&candidate.record))
    }

    /// Collects all of a database's evictable keys.
    fn walk(&mut self, db: Db, found: &mut Vec<Candidate<'e>>) -> Result<(), StoreError> {
        if self.rules.policy.is_volatile() {
            let store = &self.engine.store;
            for record in store.view().by_expiry(db, u64::MAX).flatten() {
                found.push(self.candidate(db, store.hash_of(&record), record));
            }
            return Ok(());
        }
        self.scan(db, found)
    }

    /// Samples an evictable key from the slot of the key at `rank`.
    fn sample(
        &mut self,
        source: &CandidateDb,
        rank: u64,
        found: &mut Vec<Candidate<'e>>,
    ) -> Result<(), StoreError> {
        let (store, only_expiring) = (&self.engine.store, self.rules.policy.is_volatile());
        let (view, db, is_dense) = (store.view(), source.db, source.is_dense());
        let cursor = self.cursor_of(db, rank);
        self.keys_left = self.keys_left.saturating_sub(DRAW_KEYS);
        if self.must_free && is_dense {
            // Keys whose deletion frees space may be rare, so check all keys near the cursor.
            // Ignore corruption, since the next sample looks elsewhere.
            let frees_space = store.frees_space(db);
            let _ = view.sweep(db, cursor, |hash, record| {
                self.keys_left = self.keys_left.saturating_sub(1);
                found.extend(frees_space(&record).then(|| self.candidate(db, hash, record)));
            });
            return Ok(());
        }
        let listed = if is_dense { None } else { view.expiry_entry(db, rank).ok().flatten() };
        let mut drawn = listed.and_then(|listed| view.key_of(&listed).ok());
        // Wrap around to the first key.
        for cursor in [cursor, 0] {
            if drawn.is_some() {
                break;
            } else if is_dense {
                match view.sample(db, cursor) {
                    // Skip the corrupt key, since the next sample looks elsewhere.
                    Err(StoreError::Corrupt(_)) => return Ok(()),
                    seen => drawn = seen?,
                }
            } else {
                let _ = view.unlisted((db, cursor), u64::MAX, &mut |record| {
                    drawn = record.ok().filter(|it| !self.is_selected(db, store.hash_of(it)));
                    drawn.is_none()
                });
            }
        }
        let drawn = drawn.filter(|record| !only_expiring || record.deadline_ms().is_some());
        found.extend(drawn.map(|record| self.candidate(db, store.hash_of(&record), record)));
        Ok(())
    }

    /// Collects candidates from all readable keys of `db` into `found`.
    fn scan(&mut self, db: Db, found: &mut Vec<Candidate<'e>>) -> Result<(), StoreError> {
        let (engine, mut slot, mut from) = (self.engine, 0, 0);
        loop {
            let walked = engine.store.view().scan(db, from, &mut |record| {
                let name = record.key()?;
                let key = engine.store.key(&name);
                slot = slot.max(key.slot.get().into());
                found.push(self.candidate(db, key.hash, *record));
                Ok(true)
            });
            match walked {
                Err(StoreError::Corrupt(_)) if slot + 1 < SLOTS => {
                    // On corruption, skip the rest of the slot.
                    slot += 1;
                    from = slot << CURSOR_HASH_BITS;
                }
                walked => return walked.map(drop),
            }
        }
    }

    fn candidate(&mut self, db: Db, hash: u64, record: Record<'e>) -> Candidate<'e> {
        Candidate {
            db,
            hash,
            record,
            score: self.score(db_scoped_hash(db, hash), &record, self.now_ms),
        }
    }

    /// Returns a key's score, using its idle time as of `aged_ms`.
    #[inline]
    fn score(&mut self, hash: u64, record: &Record<'_>, aged_ms: u64) -> (u64, u64) {
        let score = self.engine.score(self.rules.policy, hash, record, (self.now_ms, aged_ms));
        (score, self.rng.bits())
    }
}

/// Returns the `count` highest-scoring candidates, in descending order.
fn best(mut candidates: Vec<Candidate<'_>>, count: usize) -> Vec<Candidate<'_>> {
    let soonest = |candidate: &Candidate<'_>| std::cmp::Reverse(candidate.score);
    if count < candidates.len() {
        candidates.select_nth_unstable_by_key(count, soonest);
        candidates.truncate(count);
    }
    candidates.sort_unstable_by_key(soonest);
    candidates
}
