//! How victims are found.
//!
//! A few are the coldest of a sample. For many, a sample tells how cold the coldest tenth of all keys is, and a hand
//! sweeps the keys in the order of their hashes and takes all that are so cold. So no warmer key goes, and the victims
//! are neighbours: they share the blocks that their removal copies.

use std::collections::BTreeMap;

use cairn_store::databases::cursor_of;
use cairn_store::{CURSOR_HASH_BITS, Db, Record, SlotWeights, StoreError};

use super::{Eviction, EvictionPolicy, Going, Victims};
use crate::apply::Engine;
use crate::expiry::has_passed;
use crate::recency::in_db;
use crate::seed::Draws;

/// Keys of one choice: a few milliseconds.
const KEYS_MAX: usize = 2048;
/// Keys that one round of sampling is to find.
const ROUND_KEYS: u64 = 128;
/// Databases with a root block that one round looks at.
const DATABASES_DRAWN: u64 = 128;
/// The largest so many are looked at in each round.
const LARGEST_DATABASES: usize = 16;
/// Slots of a database.
const SLOTS: u64 = 1 << 14;
/// Keys that one round looks at, at most.
const ROUND_DRAWS_MAX: u64 = 2048;
/// Rounds in a row that may find nothing new.
const FRUITLESS_ROUNDS: u32 = 8;
/// Keys that a choice for room looks at. Under a snapshot few keys give room, and a search for the last of them would
/// keep a leader from its heartbeats.
const FREEING_DRAWS_MAX: u64 = 16 << 10;

/// So many keys are looked for even if fewer are needed. The best of one sample of five is hardly a cold key.
const ROUND_KEYS_LEAST: u64 = 8;
/// From so many keys on the hand finds them.
const SWEPT_KEYS_LEAST: u64 = 64;
/// Keys of a sample that are at least as cold as the hand's victims.
const COLD_KEYS: usize = 16;
/// The hand looks at no more than so many times the keys that it usually needs.
const SWEPT_TIMES: u64 = 4;
/// If this part of a database's keys has deadlines, these are found among all keys.
const EXPIRING_PART: u64 = 4;

/// The age of one in so many victims is noted.
const TIMED_PART: usize = 8;

/// The score of a key that nobody will miss.
const EXPIRED: u64 = u64::MAX;

/// A key that may go.
struct Candidate<'a> {
    db: Db,
    hash: u64,
    record: Record<'a>,
    /// The higher, the sooner it goes; what decides between equals comes second.
    score: (u64, u64),
}

impl Engine {
    pub(super) fn choose(
        &self,
        rules: Eviction,
        bytes: u64,
        (now_ms, seed): (u64, u64),
        but: &Going,
        among: Among,
    ) -> Result<Victims, StoreError> {
        let mut choice = Choice {
            engine: self,
            rules,
            now_ms: now_ms.max(self.store.clock_ms()),
            draws: Draws::new(seed),
            but,
            bytes,
            among,
            databases: Vec::new(),
            is_sampled: false,
            weights: BTreeMap::new(),
            victims: Victims::default(),
        };
        choice.find_databases()?;
        match rules.policy {
            EvictionPolicy::NoEviction => {}
            // Those whose places would be free may have the last deadlines of all.
            EvictionPolicy::VolatileTtl if among != Among::Freeing && !choice.is_sampled => {
                choice.by_deadline();
            }
            _ => {
                choice.by_hand()?;
                choice.by_samples()?;
            }
        }
        choice.victims.close(rules.policy.only_expiring());
        Ok(choice.victims)
    }
}

/// Among which keys a choice is made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Among {
    All,
    /// Those whose places will be free when they are gone.
    Freeing,
    /// Those of this database's family.
    Family(Db),
}

/// A choice on its way.
struct Choice<'e, 'b> {
    engine: &'e Engine,
    rules: Eviction,
    now_ms: u64,
    draws: Draws,
    but: &'b Going,
    bytes: u64,
    among: Among,
    /// The databases to choose from, each with the number of databases that it stands for.
    databases: Vec<(Db, u64)>,
    /// There are too many to look at, so some were drawn.
    is_sampled: bool,
    weights: BTreeMap<Db, SlotWeights<'e>>,
    victims: Victims,
}

impl<'e> Choice<'e, '_> {
    fn is_enough(&self) -> bool {
        self.victims.bytes() >= self.bytes || self.victims.len() >= KEYS_MAX
    }

    fn take(&mut self, candidate: &Candidate<'_>) {
        if self.victims.len().is_multiple_of(TIMED_PART) {
            let idle_ms =
                self.engine.recency.idle_ms(in_db(candidate.db, candidate.hash), self.now_ms);
            self.victims.idle = (self.victims.idle.0 + idle_ms, self.victims.idle.1 + 1);
        }
        self.victims.add(candidate.db, candidate.hash, &candidate.record);
    }

    /// Finds the databases to choose from, or draws some of them anew.
    fn find_databases(&mut self) -> Result<(), StoreError> {
        let view = self.engine.store.view();
        let (totals, mut found) = (view.totals(), Vec::new());
        let count = totals.databases + totals.snapshots;
        self.is_sampled = count > DATABASES_DRAWN && !matches!(self.among, Among::Family(_));
        let largest = if self.is_sampled { self.largest_databases()? } else { Vec::new() };
        if let Among::Family(db) = self.among {
            found.extend(view.family(db)?.into_iter().map(|(db, _)| db));
        } else if self.is_sampled {
            for _ in 0..DATABASES_DRAWN {
                found.extend(view.random_database(self.draws.bits())?);
            }
            found.extend(&largest);
            found.sort_unstable();
            found.dedup();
        } else {
            view.databases(0, &mut |db, _| {
                found.push(db);
                Ok(true)
            })?;
        }
        let weight = if self.is_sampled { count / found.len().max(1) as u64 } else { 1 };
        // Keys of a snapshot cannot go, and those that a branch has inherited do not count.
        found.retain(|db| view.tally(*db).is_ok_and(|tally| tally.bytes > 0));
        // A snapshot on its way here is made from the keys of its relatives.
        found.retain(|db| self.engine.units.shows_family(*db));
        let is_meant = |db: &Db| !matches!(self.among, Among::Family(of) if of.family() != *db);
        let classic = Db::classic().filter(is_meant).map(|db| (db, 1));
        let weighed = |db| (db, if largest.contains(&db) { 1 } else { weight });
        self.databases = classic.chain(found.into_iter().map(weighed)).collect();
        Ok(())
    }

    /// The databases with the most keys that may go, as far as they have been found: a draw would miss one among
    /// thousands. Each call looks at some more, and on until it has one.
    fn largest_databases(&self) -> Result<Vec<Db>, StoreError> {
        let (view, only_expiring) = (self.engine.store.view(), self.rules.policy.only_expiring());
        let (cursor, largest) = &mut *self.engine.recency.largest().lock();
        let keys = if only_expiring { view.totals().expires } else { view.totals().keys };
        let has_some =
            |db: &Db| self.population(*db) > 0 && view.tally(*db).is_ok_and(|it| it.bytes > 0);
        largest.retain(has_some);
        let mut seen = 0;
        view.databases(std::mem::take(cursor), &mut |db, _| {
            seen += 1;
            if seen > DATABASES_DRAWN && (keys == 0 || !largest.is_empty()) {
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

    /// Keys of a database that may go.
    fn population(&self, db: Db) -> u64 {
        match self.rules.policy.only_expiring() {
            true => self.engine.store.expires(db),
            false => self.engine.store.len(db),
        }
    }

    /// The nearest deadlines of all databases, in order.
    fn by_deadline(&mut self) {
        let view = self.engine.store.view();
        let in_order =
            |(db, _): &(Db, u64)| (*db, view.by_deadline(*db, u64::MAX).flatten().peekable());
        let mut all: Vec<_> = self.databases.iter().map(in_order).collect();
        while !self.is_enough() {
            all.retain_mut(|(_, keys)| keys.peek().is_some());
            let firsts = all.iter_mut().filter_map(|(db, keys)| Some((*keys.peek()?, *db, keys)));
            let Some((record, db, keys)) = firsts.min_by_key(|it| it.0.deadline_ms()) else {
                break;
            };
            keys.next();
            let candidate = self.candidate(db, self.engine.store.hash_of(&record), record);
            if self.may_go(&candidate) {
                self.take(&candidate);
            }
        }
    }

    /// Whether the keys of a database that may go are so many that they are found among all its keys.
    fn is_dense(&self, db: Db) -> bool {
        self.population(db) * EXPIRING_PART >= self.engine.store.len(db)
    }

    /// Keys that are looked at for each that goes.
    fn samples(&self) -> usize {
        match self.rules.policy {
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 1,
            _ => self.rules.samples.max(1),
        }
    }

    /// Sweeps for the keys that are needed, if they are many. It may find fewer.
    fn by_hand(&mut self) -> Result<(), StoreError> {
        let wanted = self.keys_wanted().min(KEYS_MAX as u64);
        if self.among != Among::All || self.is_sampled || wanted < SWEPT_KEYS_LEAST {
            return Ok(());
        }
        let mut swept: Vec<Db> = self.databases.iter().map(|(db, _)| *db).collect();
        swept.retain(|db| self.population(*db) > 0);
        swept.sort_unstable();
        if !swept.iter().all(|db| self.is_dense(*db)) {
            return Ok(());
        }
        // Ahead of the hand twice as many keys are cold as anywhere, and behind it none.
        let part = 2 * self.samples();
        let (sample, is_all) = self.candidates((COLD_KEYS * part) as u64)?;
        let cold = sample.len() / part;
        let Some(least) = best(sample, cold).pop().filter(|_| !is_all) else { return Ok(()) };
        let engine = self.engine;
        let (view, mut hand) = (engine.store.view(), engine.recency.hand().lock());
        let (mut left, mut seen) = (wanted * self.samples() as u64 * SWEPT_TIMES, Vec::new());
        while !self.is_enough() && left > 0 {
            let db = *swept.iter().find(|db| db.0 >= hand.0).unwrap_or(&swept[0]);
            let cursor = if db.0 == hand.0 { hand.1 } else { 0 };
            let next = view.sweep(db, cursor, |hash, record| {
                engine.recency.prefetch(in_db(db, hash));
                seen.push((hash, record));
            });
            *hand = match next {
                Ok(0) => (db.0.wrapping_add(1), 0),
                Ok(next) => (db.0, next),
                // The rest of its slot is passed over with the damage.
                Err(StoreError::Corrupt(_)) => {
                    (db.0, ((cursor >> CURSOR_HASH_BITS) + 1) << CURSOR_HASH_BITS)
                }
                Err(error) => return Err(error),
            };
            left = left.saturating_sub(seen.len().max(1) as u64);
            for (hash, record) in seen.drain(..) {
                let candidate = self.candidate(db, hash, record);
                let is_cold = candidate.score >= least.score || candidate.score.0 == EXPIRED;
                if is_cold && !self.is_enough() && self.may_go(&candidate) {
                    self.take(&candidate);
                }
            }
        }
        Ok(())
    }

    /// Round by round: looks at `samples` times as many keys as are still needed, and takes as many
    /// as are needed, the best first.
    fn by_samples(&mut self) -> Result<(), StoreError> {
        let mut fruitless = 0;
        let mut left = if self.among == Among::Freeing { FREEING_DRAWS_MAX } else { u64::MAX };
        while !self.is_enough() && fruitless < FRUITLESS_ROUNDS && left > 0 {
            let before = self.victims.len();
            let wanted =
                self.keys_wanted().min(ROUND_KEYS).min(ROUND_DRAWS_MAX / self.samples() as u64);
            if self.is_sampled {
                self.find_databases()?;
            }
            // A round that has found nothing is followed by larger ones.
            let count = (wanted.max(ROUND_KEYS_LEAST) * self.samples() as u64) << fruitless;
            let count = count.min(ROUND_DRAWS_MAX);
            left = left.saturating_sub(count);
            let (candidates, all) = self.candidates(count)?;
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

    /// How many keys are still needed, were they of middling size.
    fn keys_wanted(&self) -> u64 {
        let store = &self.engine.store;
        let sum =
            |of: &dyn Fn(Db) -> u64| self.databases.iter().map(|(db, _)| of(*db)).sum::<u64>();
        let mean = (sum(&|db| store.content_bytes_of(db)) / sum(&|db| store.len(db)).max(1)).max(1);
        (self.bytes - self.victims.bytes()).div_ceil(mean).max(1)
    }

    /// About `count` keys that may go, and whether those are all there are.
    fn candidates(&mut self, count: u64) -> Result<(Vec<Candidate<'e>>, bool), StoreError> {
        let weighed = |&(db, weight): &(Db, u64)| (db, self.population(db), weight);
        let populations: Vec<_> =
            self.databases.iter().map(weighed).filter(|it| it.1 > 0).collect();
        let total: u64 = populations.iter().map(|(_, n, weight)| n * weight).sum();
        let taken = (self.victims.len() + self.but.len()) as u64;
        let mut found = Vec::new();
        if total <= count.saturating_add(taken) {
            for (db, ..) in populations {
                self.walk(db, &mut found)?;
            }
            found.retain(|candidate| self.may_go(candidate));
            return Ok((found, !self.is_sampled));
        }
        // A draw finds nothing where what it falls on cannot be read, or may not go.
        for _ in 0..count.saturating_mul(EXPIRING_PART) {
            if found.len() as u64 >= count {
                break;
            }
            let mut at = self.draws.below(total);
            for (db, n, weight) in &populations {
                if at < n * weight {
                    self.sample(*db, at % n, &mut found)?;
                    break;
                }
                at -= n * weight;
            }
        }
        found.retain(|candidate| self.may_go(candidate));
        Ok((found, false))
    }

    fn is_going(&self, db: Db, hash: u64) -> bool {
        self.but.contains(&(db, hash)) || self.victims.hashes().contains(&(db, hash))
    }

    fn may_go(&self, candidate: &Candidate<'_>) -> bool {
        (candidate.record.deadline_ms().is_some() || !self.rules.policy.only_expiring())
            && !self.is_going(candidate.db, candidate.hash)
            && (self.among != Among::Freeing
                || self.engine.store.frees_room(candidate.db, &candidate.record))
    }

    /// All keys of a database that may go.
    fn walk(&mut self, db: Db, found: &mut Vec<Candidate<'e>>) -> Result<(), StoreError> {
        if self.rules.policy.only_expiring() {
            let store = &self.engine.store;
            for record in store.view().by_deadline(db, u64::MAX).flatten() {
                found.push(self.candidate(db, store.hash_of(&record), record));
            }
            return Ok(());
        }
        self.scan(db, found)
    }

    /// A key that may go, from the slot of the one with that rank.
    fn sample(
        &mut self,
        db: Db,
        rank: u64,
        found: &mut Vec<Candidate<'e>>,
    ) -> Result<(), StoreError> {
        let (store, only_expiring) = (&self.engine.store, self.rules.policy.only_expiring());
        let (view, is_dense) = (store.view(), self.is_dense(db));
        let weights =
            self.weights.entry(db).or_insert_with(|| view.slot_weights(db, only_expiring));
        let slot = weights.slot_of(rank) << CURSOR_HASH_BITS;
        let listed = if is_dense { None } else { view.deadline(db, rank).ok().flatten() };
        let mut drawn = listed.and_then(|listed| view.key_of(&listed).ok());
        // The first keys follow the last one.
        for cursor in [slot | self.draws.bits() >> (u64::BITS - CURSOR_HASH_BITS), 0] {
            if drawn.is_some() {
                break;
            } else if is_dense {
                match view.sample(db, cursor) {
                    // The next draw falls elsewhere.
                    Err(StoreError::Corrupt(_)) => return Ok(()),
                    seen => drawn = seen?,
                }
            } else {
                let _ = view.unlisted((db, cursor), u64::MAX, &mut |record| {
                    drawn = record.ok().filter(|it| !self.is_going(db, store.hash_of(it)));
                    drawn.is_none()
                });
            }
        }
        let drawn = drawn.filter(|record| !only_expiring || record.deadline_ms().is_some());
        found.extend(drawn.map(|record| self.candidate(db, store.hash_of(&record), record)));
        Ok(())
    }

    /// All keys of a database that can be read.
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
                    // The keys behind the damage in its slot are passed over with it.
                    slot += 1;
                    from = slot << CURSOR_HASH_BITS;
                }
                walked => return walked.map(drop),
            }
        }
    }

    #[inline]
    fn candidate(&mut self, db: Db, hash: u64, record: Record<'e>) -> Candidate<'e> {
        let score = if has_passed(record.deadline_ms(), self.now_ms) {
            EXPIRED
        } else if self.rules.policy == EvictionPolicy::VolatileTtl {
            !record.deadline_ms().unwrap_or(u64::MAX)
        } else {
            self.score(in_db(db, hash))
        };
        Candidate { db, hash, record, score: (score, self.draws.bits()) }
    }

    fn score(&self, hash: u64) -> u64 {
        match self.rules.policy {
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 0,
            policy => self.engine.recency.coldness(hash, policy.recency(), self.now_ms),
        }
    }
}

/// The `count` of them that go soonest, in that order.
fn best(mut candidates: Vec<Candidate<'_>>, count: usize) -> Vec<Candidate<'_>> {
    let soonest = |candidate: &Candidate<'_>| std::cmp::Reverse(candidate.score);
    if count < candidates.len() {
        candidates.select_nth_unstable_by_key(count, soonest);
        candidates.truncate(count);
    }
    candidates.sort_unstable_by_key(soonest);
    candidates
}
