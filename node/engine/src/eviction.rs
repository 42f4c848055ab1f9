//! What to give up when memory is full: the choice, made by whoever proposes.
//!
//! It looks at the [`Recency`](crate::Recency) sketch, which is not replicated, so it is never made
//! while applying: the keys it names go into the log, and every replica deletes just those.

use std::collections::BTreeSet;

use cairn_store::{CURSOR_HASH_BITS, Db, Record, Store, StoreError};

use crate::apply::Engine;
use crate::commands::internal::{encode_evict, runs_of_names};
use crate::expiry::has_passed;
use crate::recency::{RecencyPolicy, in_db};
use crate::seed::Draws;

/// Which keys make room when memory is full (`maxmemory-policy`). Pools store the numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// None: writes that need room are refused.
    #[default]
    NoEviction = 0,
    /// Those unused for longest.
    AllKeysLru = 1,
    /// Those used least often.
    AllKeysLfu = 2,
    /// Any.
    AllKeysRandom = 3,
    /// Of those with a deadline, the ones unused for longest.
    VolatileLru = 4,
    /// Of those with a deadline, the ones used least often.
    VolatileLfu = 5,
    /// Any with a deadline.
    VolatileRandom = 6,
    /// Those whose deadlines come first.
    VolatileTtl = 7,
}

impl EvictionPolicy {
    /// Redis's names, in its order.
    pub const NAMES: [(&str, EvictionPolicy); 8] = [
        ("volatile-lru", EvictionPolicy::VolatileLru),
        ("volatile-lfu", EvictionPolicy::VolatileLfu),
        ("volatile-random", EvictionPolicy::VolatileRandom),
        ("volatile-ttl", EvictionPolicy::VolatileTtl),
        ("allkeys-lru", EvictionPolicy::AllKeysLru),
        ("allkeys-lfu", EvictionPolicy::AllKeysLfu),
        ("allkeys-random", EvictionPolicy::AllKeysRandom),
        ("noeviction", EvictionPolicy::NoEviction),
    ];

    /// The one that a pool stores as this number.
    pub(crate) fn of_number(number: u8) -> EvictionPolicy {
        let mut all = EvictionPolicy::NAMES.into_iter().map(|(_, policy)| policy);
        all.find(|policy| *policy as u8 == number).unwrap_or_default()
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        let named = EvictionPolicy::NAMES.iter().find(|(_, policy)| *policy == self);
        named.map_or("noeviction", |(name, _)| name)
    }

    /// What the sketch has to count for it.
    pub fn recency(self) -> RecencyPolicy {
        match self {
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => RecencyPolicy::Frequency,
            _ => RecencyPolicy::LastUse,
        }
    }

    pub(crate) fn only_expiring(self) -> bool {
        use EvictionPolicy::{VolatileLfu, VolatileLru, VolatileRandom, VolatileTtl};
        matches!(self, VolatileLru | VolatileLfu | VolatileRandom | VolatileTtl)
    }
}

/// How to choose.
#[derive(Debug, Clone, Copy, Default)]
pub struct Eviction {
    /// Which keys.
    pub policy: EvictionPolicy,
    /// How many are looked at for each that goes (`maxmemory-samples`).
    pub samples: usize,
}

impl Eviction {
    /// Whether it gives up anything at all.
    pub fn is_on(&self) -> bool {
        self.policy != EvictionPolicy::NoEviction
    }
}

/// Keys that are to go.
#[derive(Debug, Default)]
pub struct Victims {
    /// The databases in which keys without a deadline may go too.
    of_all_keys: BTreeSet<Db>,
    names: Vec<(Db, Vec<u8>)>,
    /// In the same order, their hashes and the content that goes with each.
    counted: Vec<(Db, u64, u64)>,
    /// Their databases and hashes.
    hashes: BTreeSet<(Db, u64)>,
    /// Content that goes with them.
    bytes: u64,
}

/// Keys of one operation: some hundred microseconds under the lock.
const KEYS_AT_ONCE: usize = 64;
/// Keys of one choice: some ten milliseconds.
const KEYS_MAX: usize = 8192;
/// Keys that one round of sampling is to find.
const ROUND_KEYS: u64 = 128;
/// Databases with a root block that one round looks at.
const DATABASES_DRAWN: u64 = 128;
/// Slots of a database.
const SLOTS: u64 = 1 << 14;
/// Rounds in a row that may find nothing new.
const FRUITLESS_ROUNDS: u32 = 8;

impl Victims {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// How many they are.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Content that goes with them.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Databases and hashes of the keys.
    pub fn hashes(&self) -> &BTreeSet<(Db, u64)> {
        &self.hashes
    }

    /// The same.
    pub fn into_hashes(self) -> BTreeSet<(Db, u64)> {
        self.hashes
    }

    /// Those of `others` too.
    pub fn join(&mut self, others: Victims) {
        self.of_all_keys.extend(others.of_all_keys);
        for (name, (db, hash, bytes)) in others.names.into_iter().zip(others.counted) {
            if self.hashes.insert((db, hash)) {
                self.names.push(name);
                self.counted.push((db, hash, bytes));
                self.bytes += bytes;
            }
        }
        // Both keep the order within a database.
        self.names.sort_by_key(|(db, _)| *db);
        self.counted.sort_by_key(|(db, ..)| *db);
    }

    /// Spares every other one.
    pub fn halve(&mut self) {
        for (db, hash, bytes) in self.counted.iter().step_by(2) {
            self.hashes.remove(&(*db, *hash));
            self.bytes -= bytes;
        }
        self.names = every_second(std::mem::take(&mut self.names));
        self.counted = every_second(std::mem::take(&mut self.counted));
    }

    /// Calls `push` with each operation that deletes some of them.
    pub fn encode(&self, mut push: impl FnMut(&dyn Fn(&mut Vec<u8>))) {
        for (db, names) in runs_of_names(&self.names, KEYS_AT_ONCE) {
            push(&|out| encode_evict(out, db, !self.of_all_keys.contains(&db), names.clone()));
        }
    }

    fn add(&mut self, candidate: Candidate<'_>) {
        let Candidate { db, hash, record, .. } = candidate;
        // One that cannot be read cannot be named.
        let Ok(name) = record.key() else { return };
        if self.hashes.insert((db, hash)) {
            let bytes = Store::counted_bytes(&record);
            self.bytes += bytes;
            self.counted.push((db, hash, bytes));
            self.names.push((db, name.into_owned()));
        }
    }
}

fn every_second<T>(all: Vec<T>) -> Vec<T> {
    all.into_iter().skip(1).step_by(2).collect()
}

/// A key that may go.
struct Candidate<'a> {
    db: Db,
    hash: u64,
    record: Record<'a>,
    /// The higher, the sooner it goes; what decides between equals comes second.
    score: (u64, u64),
}

impl Engine {
    /// Whether the shard has any key that this policy gives up.
    pub fn has_victims(&self, policy: EvictionPolicy) -> bool {
        let view = self.store.view();
        match policy {
            EvictionPolicy::NoEviction => false,
            _ if policy.only_expiring() => {
                Db::classic().any(|db| view.expires(db) > 0) || view.totals().expires > 0
            }
            _ => Db::classic().any(|db| view.len(db) > 0) || view.totals().keys > 0,
        }
    }

    /// Chooses keys that hold `bytes` of content at least, as far as there are such, and none of
    /// those in `but`. Keys that cannot be read are passed over.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the root of the databases is damaged.
    pub fn choose_victims(
        &self,
        rules: Eviction,
        bytes: u64,
        (now_ms, seed): (u64, u64),
        but: &BTreeSet<(Db, u64)>,
    ) -> Result<Victims, StoreError> {
        self.choose(rules, bytes, (now_ms, seed), but, Among::All)
    }

    /// The same for room in the pool itself: none is chosen that a snapshot sees, or somebody who holds a
    /// root, for its place would not be free.
    ///
    /// # Errors
    /// As [`choose_victims`](Self::choose_victims).
    pub fn choose_for_space(
        &self,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
        but: &BTreeSet<(Db, u64)>,
    ) -> Result<Victims, StoreError> {
        self.choose(rules, bytes, draw, but, Among::Freeing)
    }

    /// The same among the keys of a database's family.
    pub(crate) fn choose_in_family(
        &self,
        db: Db,
        rules: Eviction,
        bytes: u64,
        draw: (u64, u64),
    ) -> Result<Victims, StoreError> {
        self.choose(rules, bytes, draw, &BTreeSet::new(), Among::Family(db))
    }

    fn choose(
        &self,
        rules: Eviction,
        bytes: u64,
        (now_ms, seed): (u64, u64),
        but: &BTreeSet<(Db, u64)>,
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
                choice.by_deadline()?;
            }
            _ => choice.by_samples()?,
        }
        let mut victims = choice.victims;
        if !rules.policy.only_expiring() {
            victims.of_all_keys = victims.names.iter().map(|(db, _)| *db).collect();
        }
        // Both keep the order within a database.
        victims.names.sort_by_key(|(db, _)| *db);
        victims.counted.sort_by_key(|(db, ..)| *db);
        Ok(victims)
    }
}

/// Among which keys a choice is made.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Among {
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
    but: &'b BTreeSet<(Db, u64)>,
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
        self.victims.bytes >= self.bytes || self.victims.names.len() >= KEYS_MAX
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
    fn by_deadline(&mut self) -> Result<(), StoreError> {
        let mut next = Vec::new();
        for (db, _) in self.databases.clone() {
            next.extend(self.next_expiring(db, 0)?);
        }
        while !self.is_enough() {
            let deadline = |(candidate, _): &(Candidate<'_>, u64)| candidate.record.deadline_ms();
            let first = (0..next.len()).min_by_key(|&at| deadline(&next[at]));
            let Some((candidate, rank)) = first.map(|at| next.swap_remove(at)) else { break };
            next.extend(self.next_expiring(candidate.db, rank + 1)?);
            if self.is_new(&candidate) {
                self.victims.add(candidate);
            }
        }
        Ok(())
    }

    /// The first key of a database at or behind a rank that can be read, and its own.
    fn next_expiring(
        &mut self,
        db: Db,
        mut rank: u64,
    ) -> Result<Option<(Candidate<'e>, u64)>, StoreError> {
        while rank < self.engine.store.expires(db) {
            if let Some(candidate) = self.expiring(db, rank)? {
                return Ok(Some((candidate, rank)));
            }
            rank += 1;
        }
        Ok(None)
    }

    /// Round by round: looks at `samples` times as many keys as are still needed, and takes as many
    /// as are needed, the best first.
    fn by_samples(&mut self) -> Result<(), StoreError> {
        let mut fruitless = 0;
        while !self.is_enough() && fruitless < FRUITLESS_ROUNDS {
            let before = self.victims.names.len();
            let wanted = self.keys_wanted();
            if self.is_sampled {
                self.find_databases()?;
            }
            let (candidates, all) = self.candidates(wanted * self.rules.samples as u64)?;
            for candidate in best(candidates, wanted as usize) {
                if self.is_enough() {
                    break;
                }
                self.victims.add(candidate);
            }
            let is_fruitless = self.victims.names.len() == before;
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
        (self.bytes - self.victims.bytes).div_ceil(mean).clamp(1, ROUND_KEYS)
    }

    /// About `count` keys that may go, and whether those are all there are.
    fn candidates(&mut self, count: u64) -> Result<(Vec<Candidate<'e>>, bool), StoreError> {
        let weighed = |&(db, weight): &(Db, u64)| (db, self.population(db), weight);
        let populations: Vec<_> =
            self.databases.iter().map(weighed).filter(|it| it.1 > 0).collect();
        let total: u64 = populations.iter().map(|(_, n, weight)| n * weight).sum();
        let taken = (self.victims.names.len() + self.but.len()) as u64;
        let mut found = Vec::new();
        if total <= count.saturating_add(taken) {
            for (db, n, _) in populations {
                self.walk(db, n, &mut found)?;
            }
            found.retain(|candidate| self.is_new(candidate));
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
        found.retain(|candidate| self.is_new(candidate));
        Ok((found, false))
    }

    fn is_new(&self, candidate: &Candidate<'_>) -> bool {
        let place = (candidate.db, candidate.hash);
        !self.but.contains(&place)
            && !self.victims.hashes.contains(&place)
            && (self.among != Among::Freeing
                || self.engine.store.frees_room(candidate.db, &candidate.record))
    }

    /// All keys of a database that may go.
    fn walk(&mut self, db: Db, n: u64, found: &mut Vec<Candidate<'e>>) -> Result<(), StoreError> {
        if self.rules.policy.only_expiring() {
            for rank in 0..n {
                found.extend(self.expiring(db, rank)?);
            }
            return Ok(());
        }
        self.scan(db, found)
    }

    /// One key with a deadline, or some keys that are neighbours by hash, which says nothing of
    /// their use.
    fn sample(
        &mut self,
        db: Db,
        at: u64,
        found: &mut Vec<Candidate<'e>>,
    ) -> Result<(), StoreError> {
        if self.rules.policy.only_expiring() {
            found.extend(self.expiring(db, at)?);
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

    fn expiring(&mut self, db: Db, rank: u64) -> Result<Option<Candidate<'e>>, StoreError> {
        let engine = self.engine;
        match engine.store.view().expiring(db, rank) {
            Err(StoreError::Corrupt(_)) => Ok(None),
            found => Ok(found?.map(|record| {
                let hash = engine.store.hash_of(&record);
                self.candidate(db, hash, record)
            })),
        }
    }

    fn candidate(&mut self, db: Db, hash: u64, record: Record<'e>) -> Candidate<'e> {
        let score = if has_passed(record.deadline_ms(), self.now_ms) {
            // Nobody will miss it.
            u64::MAX
        } else if self.rules.policy == EvictionPolicy::VolatileTtl {
            !record.deadline_ms().unwrap_or(u64::MAX)
        } else {
            self.score(in_db(db, hash))
        };
        Candidate { db, hash, record, score: (score, self.draws.bits()) }
    }

    fn score(&self, hash: u64) -> u64 {
        let recency = &self.engine.recency;
        let idle = recency.idle_seconds(hash, self.now_ms);
        match self.rules.policy {
            EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => idle,
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => {
                let rare = u8::MAX - recency.frequency(hash, self.now_ms);
                u64::from(rare) << 32 | idle
            }
            _ => 0,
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

#[cfg(test)]
mod tests {

    use super::*;
    use crate::commands::test::Bench;

    fn rules(policy: EvictionPolicy) -> Eviction {
        Eviction { policy, samples: 5 }
    }

    fn choose(bench: &Bench, policy: EvictionPolicy, bytes: u64, seed: u64) -> Victims {
        let at = (bench.now_ms(), seed);
        bench.engine.choose_victims(rules(policy), bytes, at, &BTreeSet::new()).unwrap()
    }

    fn names(victims: &Victims) -> Vec<String> {
        victims.names.iter().map(|(_, name)| String::from_utf8(name.clone()).unwrap()).collect()
    }

    fn evict(bench: &mut Bench, victims: &Victims) -> u32 {
        let mut evicted = 0;
        victims.encode(|encode| {
            bench.internal(encode);
            evicted += bench.effects.evicted;
        });
        evicted
    }

    /// Keys `old:n` and, ten seconds later, `new:n`; every other one has a deadline.
    fn filled(policy: EvictionPolicy) -> Bench {
        let mut bench = Bench::new();
        bench.engine.recency.set_policy(policy.recency());
        for age in ["old", "new"] {
            for n in 0..500 {
                let more = if n % 2 == 0 { format!(" EX {}", 1000 - n) } else { String::new() };
                bench.check(&[(&format!("SET {age}:{n} v{more}"), "+OK")]);
            }
            bench.advance_ms(10_000);
        }
        bench
    }

    #[test]
    fn names_read_back() {
        for (name, policy) in EvictionPolicy::NAMES {
            assert_eq!(policy.name(), name);
        }
    }

    #[test]
    fn as_much_as_is_asked_for_goes() {
        for (name, policy) in EvictionPolicy::NAMES {
            if policy == EvictionPolicy::NoEviction {
                continue;
            }
            let mut bench = filled(policy);
            let before = bench.engine.store.content_bytes();
            let victims = choose(&bench, policy, 5_000, 3);
            assert!((5_000..5_200).contains(&victims.bytes()), "{name}: {}", victims.bytes());
            assert_eq!(evict(&mut bench, &victims) as usize, victims.names.len(), "{name}");
            let freed = before - bench.engine.store.content_bytes();
            assert_eq!(freed, victims.bytes(), "{name}");
        }
    }

    #[test]
    fn all_that_may_go_goes_in_the_end_and_nothing_else() {
        for (name, policy) in EvictionPolicy::NAMES {
            let mut bench = filled(policy);
            let victims = choose(&bench, policy, u64::MAX, 1);
            evict(&mut bench, &victims);
            let left = match name.split_once('-') {
                Some(("allkeys", _)) => 0,
                Some(_) => 500,
                None => 1000,
            };
            assert_eq!(bench.engine.store.len(Db(0)), left, "{name}");
        }
    }

    #[test]
    fn what_is_spared_is_not_counted() {
        let mut bench = filled(EvictionPolicy::AllKeysRandom);
        for n in 0..300 {
            bench.db = Db(n % 3);
            bench.check(&[(&format!("SET other:{n} {}", "x".repeat(n as usize)), "+OK")]);
        }
        let mut victims = choose(&bench, EvictionPolicy::AllKeysRandom, 40_000, 3);
        let all = victims.names.len();
        victims.halve();
        assert_eq!((victims.names.len(), victims.hashes.len()), (all / 2, all / 2));
        for (db, name) in &victims.names {
            assert!(victims.hashes.contains(&(*db, bench.engine.store.key(name).hash)));
        }
        let before = bench.engine.store.content_bytes();
        assert_eq!(evict(&mut bench, &victims) as usize, all / 2);
        assert_eq!(before - bench.engine.store.content_bytes(), victims.bytes());
        while !victims.is_empty() {
            victims.halve();
        }
        assert_eq!((victims.bytes(), victims.into_hashes().len()), (0, 0));
    }

    #[test]
    fn what_was_used_last_stays() {
        for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::VolatileLru] {
            let mut bench = filled(policy);
            bench.check(&[("GET old:0", "$1|v")]);
            let chosen = names(&choose(&bench, policy, 10_000, 9));
            let young = chosen.iter().filter(|name| name.starts_with("new")).count();
            assert!(young * 20 < chosen.len(), "{young} of {}", chosen.len());
            assert!(!chosen.contains(&"old:0".to_owned()));
        }
    }

    /// They lie together in one hash slot of 16384, and a draw falls on any.
    #[test]
    fn keys_with_one_tag_are_all_looked_at() {
        let mut bench = Bench::new();
        for n in 0..2000 {
            bench.run(&[b"SET", format!("{{tag}}{n}").as_bytes(), b"v"]);
        }
        let mut chosen = std::collections::HashSet::new();
        for seed in 0..200 {
            chosen.extend(names(&choose(&bench, EvictionPolicy::AllKeysRandom, 1, seed)));
        }
        assert!(chosen.len() > 100, "only {} of 2000 ever go", chosen.len());
    }

    #[test]
    fn what_is_used_often_stays() {
        for policy in [EvictionPolicy::AllKeysLfu, EvictionPolicy::VolatileLfu] {
            let mut bench = filled(policy);
            for _ in 0..300 {
                for n in 0..100 {
                    bench.run(&[b"GET", format!("old:{n}").as_bytes()]);
                }
            }
            let chosen = names(&choose(&bench, policy, 10_000, 9));
            let often = |name: &&String| {
                name.strip_prefix("old:").is_some_and(|n| n.parse::<u32>().unwrap() < 100)
            };
            let wrong = chosen.iter().filter(often).count();
            assert!(wrong * 20 < chosen.len(), "{wrong} of {}", chosen.len());
        }
    }

    #[test]
    fn the_nearest_deadlines_go_first_over_all_databases() {
        let mut bench = Bench::new();
        for (db, name, seconds) in [(0, "c", 30), (0, "a", 10), (5, "b", 20), (5, "d", 40)] {
            bench.db = Db(db);
            bench.check(&[(&format!("SET {name} v EX {seconds}"), "+OK")]);
        }
        bench.check(&[("SET stays v", "+OK")]);
        let one = choose(&bench, EvictionPolicy::VolatileTtl, 1, 1);
        assert_eq!(names(&one), ["a"]);
        let three = choose(&bench, EvictionPolicy::VolatileTtl, one.bytes() * 2 + 1, 1);
        assert_eq!(names(&three), ["a", "c", "b"], "by database, then by deadline");
        let at = (bench.now_ms(), 1);
        let but = one.into_hashes();
        let rules = rules(EvictionPolicy::VolatileTtl);
        let next = bench.engine.choose_victims(rules, 1, at, &but).unwrap();
        assert_eq!(names(&next), ["b"]);
    }

    #[test]
    fn no_key_goes_for_room_that_a_snapshot_sees() {
        for policy in EvictionPolicy::NAMES.map(|(_, policy)| policy) {
            let mut bench = filled(policy);
            bench.check(&[("CAIRN.SNAPSHOT CREATE a", "+OK")]);
            for n in 0..50 {
                bench.check(&[(&format!("SET young:{n} v EX 5000"), "+OK")]);
            }
            let at = (bench.now_ms(), 1);
            let all = bench.engine.choose_for_space(rules(policy), u64::MAX, at, &BTreeSet::new());
            let all = names(&all.unwrap());
            let wanted = if policy == EvictionPolicy::NoEviction { 0 } else { 50 };
            assert_eq!(all.len(), wanted, "{policy:?}");
            assert!(all.iter().all(|name| name.starts_with("young:")), "{policy:?}: {all:?}");
        }
    }

    #[test]
    fn a_key_that_lost_its_deadline_meanwhile_is_spared() {
        let mut bench = Bench::new();
        bench.check(&[("SET a v EX 10", "+OK"), ("SET b v EX 10", "+OK")]);
        let victims = choose(&bench, EvictionPolicy::VolatileRandom, u64::MAX, 1);
        bench.check(&[("PERSIST a", ":1"), ("DEL b", ":1"), ("SET c v", "+OK")]);
        assert_eq!(evict(&mut bench, &victims), 0);
        bench.check(&[("EXISTS a c", ":2")]);
        assert_eq!(bench.internal(|out| encode_evict(out, Db(0), false, [&b"a"[..]])), b":1\r\n");
        assert_eq!((bench.effects.evicted, bench.effects.changed), (1, 1));
        bench.check(&[("EXISTS a c", ":1")]);
    }

    #[test]
    fn the_limit_is_an_operation() {
        use crate::commands::internal::encode_memory;
        let mut bench = Bench::new();
        let value = vec![b'x'; 1 << 20];
        assert_eq!(bench.internal(|out| encode_memory(out, 8 << 20)), b"+OK\r\n");
        let set =
            |bench: &mut Bench, n: u32| bench.run(&[b"SET", n.to_string().as_bytes(), &value]);
        assert_eq!(set(&mut bench, 0), b"+OK\r\n");
        assert!((1..9).any(|n| set(&mut bench, n).starts_with(b"-OOM")));
        bench.internal(|out| encode_memory(out, 24 << 20));
        assert_eq!(set(&mut bench, 9), b"+OK\r\n");
        bench.internal(|out| encode_memory(out, 8 << 20));
        assert!(set(&mut bench, 10).starts_with(b"-OOM"));
    }
}
