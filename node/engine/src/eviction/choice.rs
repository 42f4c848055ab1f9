//! How victims are found.
//!
//! A few are the coldest of a sample. For many, a sample tells how cold the coldest tenth of all keys is, and a hand
//! sweeps the keys in the order of their hashes and takes all that are so cold. So no warmer key goes, and the victims
//! are neighbours: they share the blocks that their removal copies.

use cairn_store::{CURSOR_HASH_BITS, Db, Record, StoreError};

use super::{Eviction, EvictionPolicy, Going, Victims};
use crate::apply::Engine;
use crate::expiry::has_passed;
use crate::recency::in_db;
use crate::seed::Draws;

/// Keys of one choice: some ten milliseconds.
const KEYS_MAX: usize = 8192;
/// Keys that one round of sampling is to find.
const ROUND_KEYS: u64 = 128;
/// Databases with a root block that one round looks at.
const DATABASES_DRAWN: u64 = 128;
/// Slots of a database.
const SLOTS: u64 = 1 << 14;
/// Keys of one draw where few have a deadline.
const NEIGHBOURS: usize = 8;
/// Rounds in a row that may find nothing new.
const FRUITLESS_ROUNDS: u32 = 8;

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
    victims: Victims,
}

impl<'e> Choice<'e, '_> {
    fn is_enough(&self) -> bool {
        self.victims.bytes() >= self.bytes || self.victims.len() >= KEYS_MAX
    }

    fn take(&mut self, candidate: &Candidate<'_>) {
        self.victims.add(candidate.db, candidate.hash, &candidate.record);
    }

    /// Finds the databases to choose from, or draws some of them anew.
    fn find_databases(&mut self) -> Result<(), StoreError> {
        let view = self.engine.store.view();
        let (totals, mut found) = (view.totals(), Vec::new());
        let count = totals.databases + totals.snapshots;
        self.is_sampled = count > DATABASES_DRAWN && !matches!(self.among, Among::Family(_));
        if let Among::Family(db) = self.among {
            found.extend(view.family(db)?.into_iter().map(|(db, _)| db));
        } else if self.is_sampled {
            for _ in 0..DATABASES_DRAWN {
                found.extend(view.random_database(self.draws.bits())?);
            }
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
        self.databases = classic.chain(found.into_iter().map(|db| (db, weight))).collect();
        Ok(())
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
        while !self.is_enough() && fruitless < FRUITLESS_ROUNDS {
            let before = self.victims.len();
            let wanted = self.keys_wanted().min(ROUND_KEYS);
            if self.is_sampled {
                self.find_databases()?;
            }
            let (candidates, all) =
                self.candidates(wanted.max(ROUND_KEYS_LEAST) * self.samples() as u64)?;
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
        // A draw finds nothing where what it falls on cannot be read.
        for _ in 0..count.saturating_mul(2) {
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

    fn may_go(&self, candidate: &Candidate<'_>) -> bool {
        let place = (candidate.db, candidate.hash);
        (candidate.record.deadline_ms().is_some() || !self.rules.policy.only_expiring())
            && !self.but.contains(&place)
            && !self.victims.hashes().contains(&place)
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

    /// Some keys that are neighbours by hash, which says nothing of
    /// their use.
    fn sample(
        &mut self,
        db: Db,
        at: u64,
        found: &mut Vec<Candidate<'e>>,
    ) -> Result<(), StoreError> {
        if !self.is_dense(db) {
            self.expiring(db, at, found);
            return Ok(());
        }
        let before = found.len();
        // A cursor is a slot's 14 bits and 48 bits of a hash.
        let cursor = self.draws.bits() >> 2;
        self.neighbours(db, cursor, found)?;
        if found.len() == before {
            // Behind the last key: those at the beginning follow it.
            self.neighbours(db, 0, found)?;
        }
        if self.rules.policy.only_expiring() {
            found.extract_if(before.., |it| it.record.deadline_ms().is_none()).for_each(drop);
        }
        Ok(())
    }

    /// The keys around a cursor.
    fn neighbours(
        &mut self,
        db: Db,
        cursor: u64,
        found: &mut Vec<Candidate<'e>>,
    ) -> Result<(), StoreError> {
        let view = self.engine.store.view();
        let seen = view.sample(db, cursor, |hash, record| {
            found.push(self.candidate(db, hash, record));
        });
        match seen {
            // What lies there may be damaged, and the next draw falls elsewhere.
            Err(StoreError::Corrupt(_)) => Ok(()),
            seen => seen,
        }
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
                    // What lies behind the damage in its slot is passed over with it.
                    slot += 1;
                    from = slot << CURSOR_HASH_BITS;
                }
                walked => return walked.map(drop),
            }
        }
    }

    /// The listed key of that rank, or else the next few with a deadline behind a place that is drawn.
    fn expiring(&mut self, db: Db, rank: u64, found: &mut Vec<Candidate<'e>>) {
        let store = &self.engine.store;
        let (view, enough) = (store.view(), found.len() + NEIGHBOURS);
        let drawn = self.draws.bits() >> if db.is_flat() { 64 - CURSOR_HASH_BITS } else { 2 };
        let mut take = |record: Result<Record<'e>, StoreError>| {
            found.extend(record.map(|record| self.candidate(db, store.hash_of(&record), record)));
            found.len() < enough
        };
        if let Ok(Some(listed)) = view.deadline(db, rank) {
            take(view.key_of(&listed));
            return;
        }
        let mut cursor = drawn;
        // Keys with a hash tag fill one slot, and its first keys must not be drawn each time.
        let next = [drawn, 0]
            .into_iter()
            .find_map(|from| view.unlisted((db, from), u64::MAX, &mut |_| false).break_value());
        if let Some(next) = next {
            cursor ^= (drawn ^ next) >> CURSOR_HASH_BITS << CURSOR_HASH_BITS;
        }
        if view.unlisted((db, cursor), u64::MAX, &mut take).is_continue() {
            let _ = view.unlisted((db, 0), u64::MAX, &mut take);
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
