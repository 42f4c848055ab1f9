//! How victims are found.
//!
//! A few are the coldest of a sample. For many, a sample tells how cold the coldest tenth of all keys is, and a hand
//! sweeps the keys in the order of their hashes and takes all that are so cold. So no warmer key goes, and the victims
//! are neighbours: they share the blocks that their removal copies.

use std::collections::BTreeMap;

use cairn_store::databases::cursor_of;
use cairn_store::{CURSOR_HASH_BITS, Db, Record, SlotWeights, Store, StoreError, Type};

use super::{Eviction, Going, Victims};
use crate::base::expiry::has_passed;
use crate::base::seed::Draws;
use crate::entry::engine::Engine;
use crate::keyspace::policy::EvictionPolicy;
use crate::observe::recency::in_db;

/// Keys of one choice: a few milliseconds.
pub(super) const KEYS_MAX: usize = 2048;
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
const FREEING_KEYS_MAX: u64 = 64 << 10;

/// A draw costs as much as so many keys that lie side by side.
const DRAW_KEYS: u64 = 8;

/// So many keys are looked for even if fewer are needed. The best of one sample of five is hardly a cold key.
const ROUND_KEYS_LEAST: u64 = 8;
/// From so many keys on the hand finds them.
const SWEPT_KEYS_LEAST: u64 = 16;
/// Keys of a sample that are at least as cold as the hand's victims.
const COLD_KEYS: usize = 32;
/// A sample serves for such a part of the hand's way around all keys, and so long at most.
const SAMPLES_A_TURN: u64 = 4;
const SAMPLE_LASTS_MS: u64 = 50;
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
        (among, must_free): (Among, bool),
    ) -> Result<Victims, StoreError> {
        let mut choice = Choice {
            engine: self,
            rules,
            now_ms: now_ms.max(self.store.clock_ms()),
            draws: Draws::new(seed),
            but,
            bytes,
            among,
            must_free,
            databases: Vec::new(),
            is_sampled: false,
            keys_left: if must_free { FREEING_KEYS_MAX } else { u64::MAX },
            weights: BTreeMap::new(),
            victims: Victims::default(),
        };
        choice.find_databases()?;
        match rules.policy {
            EvictionPolicy::NoEviction => {}
            // Those whose places would be free may have the last deadlines of all.
            EvictionPolicy::VolatileTtl if !must_free && !choice.is_sampled => {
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
    /// All but those of tenants. The table has so many that may go.
    Shared(u64),
    /// Those of this database's family.
    Family(Db),
}

/// A database that has keys which may go.
#[derive(Clone, Copy)]
struct Source {
    db: Db,
    /// The number of databases that it stands for.
    weight: u64,
    /// Its keys that may go, ...
    population: u64,
    /// ... and all of them.
    keys: u64,
    bytes: u64,
}

impl Source {
    /// Whether the keys that may go are so many that they are found among all.
    fn is_dense(&self) -> bool {
        self.population * EXPIRING_PART >= self.keys
    }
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
    /// Only keys go whose places will be free when they are gone.
    must_free: bool,
    /// The databases to choose from, in order.
    databases: Vec<Source>,
    /// There are too many to look at, so some were drawn.
    is_sampled: bool,
    /// Keys that its samples may still look at.
    keys_left: u64,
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
        let Candidate { db, hash, record, .. } = candidate;
        self.victims.add(*db, *hash, record, self.freed_bytes(*db, record));
    }

    /// The content that goes with a key. A document takes its share of the indexes along, which may be most of it.
    fn freed_bytes(&self, db: Db, record: &Record<'_>) -> u64 {
        let (store, bytes) = (&self.engine.store, Store::counted_bytes(record));
        if record.ty() == Type::Artifact && db.is_of_tenant() {
            return bytes + record.file_bytes();
        }
        // Before the fourth engine a write is refused if its victims free less than was thought.
        if record.ty() == Type::String || !store.may_have_derived() || !store.has_fourth_engine() {
            return bytes;
        }
        let view = store.view();
        if record.key().is_ok_and(|key| self.engine.derived.of(&view, db, &key).is_empty()) {
            return bytes;
        }
        let share = bytes as f64 / view.content_bytes(db).max(bytes) as f64;
        bytes + (share * view.content_bytes(db.derived()) as f64) as u64
    }

    /// Finds the databases to choose from, or draws some of them anew.
    fn find_databases(&mut self) -> Result<(), StoreError> {
        let view = self.engine.store.view();
        let (totals, mut found) = (view.totals(), Vec::new());
        let count = totals.databases + totals.snapshots;
        self.is_sampled = count > DATABASES_DRAWN && matches!(self.among, Among::Shared(1..));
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
        } else if self.among != Among::Shared(0) {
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
        let source = |(db, weight)| {
            let population = Some(self.population(db)).filter(|keys| *keys > 0)?;
            Some(Source {
                db,
                weight,
                population,
                keys: view.len(db),
                bytes: view.content_bytes(db),
            })
        };
        self.databases = classic.chain(found.into_iter().map(weighed)).filter_map(source).collect();
        self.databases.sort_unstable_by_key(|source| source.db);
        Ok(())
    }

    /// The databases with the most keys that may go, as far as they have been found: a draw would miss one among
    /// thousands. Each call looks at some more, and on until it has one.
    fn largest_databases(&self) -> Result<Vec<Db>, StoreError> {
        let view = self.engine.store.view();
        let (cursor, largest) = &mut *self.engine.recency.largest().lock();
        let has_some =
            |db: &Db| self.population(*db) > 0 && view.tally(*db).is_ok_and(|it| it.bytes > 0);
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

    /// Keys of a database that may go.
    fn population(&self, db: Db) -> u64 {
        if db.is_of_tenant() && matches!(self.among, Among::Shared(_)) {
            return 0;
        }
        match self.rules.policy.only_expiring() {
            _ if cairn_protocol::database::is_hidden(db.0) => 0,
            true => self.engine.store.expires(db),
            false => self.engine.store.len(db),
        }
    }

    /// The nearest deadlines of all databases, in order.
    fn by_deadline(&mut self) {
        let view = self.engine.store.view();
        let in_order = |Source { db, .. }: &Source| {
            (*db, view.by_deadline(*db, u64::MAX).flatten().peekable())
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
            if self.may_go(&candidate) {
                self.take(&candidate);
            }
        }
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
        if matches!(self.among, Among::Family(_))
            || self.must_free
            || self.is_sampled
            || wanted < SWEPT_KEYS_LEAST
        {
            return Ok(());
        }
        if self.databases.is_empty() || !self.databases.iter().all(Source::is_dense) {
            return Ok(());
        }
        let engine = self.engine;
        let (mut hand, mut seen) = (engine.recency.hand().lock(), Vec::new());
        let (mut swept, each) = (0, self.samples() as u64 * SWEPT_TIMES);
        let is_stale = self.now_ms.abs_diff(hand.sampled_ms) > SAMPLE_LASTS_MS;
        if hand.keys_left == 0 || is_stale {
            // Ahead of the hand twice as many keys are cold as anywhere, and behind it none.
            let part = 2 * self.samples();
            let (sample, is_all) = self.candidates((COLD_KEYS * part) as u64)?;
            let cold = sample.len() / part;
            let Some(least) = best(sample, cold).pop().filter(|_| !is_all) else { return Ok(()) };
            let keys: u64 = self.databases.iter().map(|it| it.population).sum();
            (hand.least, hand.sampled_ms) = (least.score, self.now_ms);
            hand.keys_left = keys / SAMPLES_A_TURN;
        }
        while !self.is_enough() {
            // Cold keys may be far shorter than others, and then more of them are needed.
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
                engine.recency.prefetch(in_db(db, hash));
                seen.push((hash, record));
            });
            hand.at = match next {
                Ok(0) => (db.0.wrapping_add(1), 0),
                Ok(next) => (db.0, next),
                // The rest of its slot is passed over with the damage.
                Err(StoreError::Corrupt(_)) => {
                    (db.0, ((cursor >> CURSOR_HASH_BITS) + 1) << CURSOR_HASH_BITS)
                }
                Err(error) => return Err(error),
            };
            swept += seen.len().max(1) as u64;
            hand.keys_left = hand.keys_left.saturating_sub(seen.len() as u64);
            for (hash, record) in seen.drain(..) {
                let score = self.score(in_db(db, hash), &record, hand.sampled_ms);
                let candidate = Candidate { db, hash, record, score };
                let is_cold = score >= hand.least || score.0 == EXPIRED;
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
        while !self.is_enough() && fruitless < FRUITLESS_ROUNDS && self.keys_left > 0 {
            let before = self.victims.len();
            let wanted =
                self.keys_wanted().min(ROUND_KEYS).min(ROUND_DRAWS_MAX / self.samples() as u64);
            if self.is_sampled {
                self.find_databases()?;
            }
            // A round that has found nothing is followed by larger ones.
            let count = (wanted.max(ROUND_KEYS_LEAST) * self.samples() as u64) << fruitless;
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

    /// How many keys are still needed, were they of middling size.
    fn keys_wanted(&self) -> u64 {
        let sum = |of: fn(&Source) -> u64| self.databases.iter().map(of).sum::<u64>();
        let mean = (sum(|it| it.bytes) / sum(|it| it.keys).max(1)).max(1);
        (self.bytes - self.victims.bytes()).div_ceil(mean).max(1)
    }

    /// About `count` keys that may go, and whether those are all there are.
    fn candidates(&mut self, count: u64) -> Result<(Vec<Candidate<'e>>, bool), StoreError> {
        let sources = self.databases.clone();
        let total: u64 = sources.iter().map(|it| it.population * it.weight).sum();
        let taken = (self.victims.len() + self.but.len()) as u64;
        let mut found = Vec::new();
        if total <= count.saturating_add(taken) {
            for Source { db, .. } in sources {
                self.walk(db, &mut found)?;
            }
            found.retain(|candidate| self.may_go(candidate));
            return Ok((found, !self.is_sampled));
        }
        // A draw finds nothing where what it falls on cannot be read, or may not go.
        for _ in 0..count.saturating_mul(EXPIRING_PART) {
            if found.len() as u64 >= count || self.keys_left == 0 {
                break;
            }
            let mut at = self.draws.below(total);
            for source in &sources {
                if at < source.population * source.weight {
                    self.sample(source, at % source.population, &mut found)?;
                    break;
                }
                at -= source.population * source.weight;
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
            && (!self.must_free || self.engine.store.frees_room(candidate.db)(&candidate.record))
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
        source: &Source,
        rank: u64,
        found: &mut Vec<Candidate<'e>>,
    ) -> Result<(), StoreError> {
        let (store, only_expiring) = (&self.engine.store, self.rules.policy.only_expiring());
        let (view, db, is_dense) = (store.view(), source.db, source.is_dense());
        let weights =
            self.weights.entry(db).or_insert_with(|| view.slot_weights(db, only_expiring));
        let slot = weights.slot_of(rank) << CURSOR_HASH_BITS;
        let cursor = slot | self.draws.bits() >> (u64::BITS - CURSOR_HASH_BITS);
        self.keys_left = self.keys_left.saturating_sub(DRAW_KEYS);
        if self.must_free && is_dense {
            // Such keys may be rare, so all neighbours are looked at. After damage the next draw falls elsewhere.
            let frees_room = store.frees_room(db);
            let _ = view.sweep(db, cursor, |hash, record| {
                self.keys_left = self.keys_left.saturating_sub(1);
                found.extend(frees_room(&record).then(|| self.candidate(db, hash, record)));
            });
            return Ok(());
        }
        let listed = if is_dense { None } else { view.deadline(db, rank).ok().flatten() };
        let mut drawn = listed.and_then(|listed| view.key_of(&listed).ok());
        // The first keys follow the last one.
        for cursor in [cursor, 0] {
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

    fn candidate(&mut self, db: Db, hash: u64, record: Record<'e>) -> Candidate<'e> {
        Candidate { db, hash, record, score: self.score(in_db(db, hash), &record, self.now_ms) }
    }

    /// A key's score, with the age that its last use had at `aged_ms`.
    #[inline]
    fn score(&mut self, hash: u64, record: &Record<'_>, aged_ms: u64) -> (u64, u64) {
        let score = match self.rules.policy {
            _ if has_passed(record.deadline_ms(), self.now_ms) => EXPIRED,
            EvictionPolicy::VolatileTtl => !record.deadline_ms().unwrap_or(u64::MAX),
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 0,
            policy => self.engine.recency.coldness(hash, policy.recency(), aged_ms),
        };
        (score, self.draws.bits())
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
