//! Merges against a model, with crashes, migrations, speculative execution and nested branches.
//!
//! The model reads both sides with ordinary commands and tracks each merge base itself.

mod cases;
mod model;
mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use cairn_engine::{check_indexes, state_hash};
use cairn_store::Db;

use self::model::{Rules, State};
use self::shard::{Migration, Shard};
use crate::harness::{Rng, seeds};

struct Branch {
    origin: Db,
    base: State,
    is_base_lost: bool,
    /// Those two as of the origin's snapshot, if they have changed since.
    earlier: Option<(State, bool)>,
}

impl Branch {
    fn set_base(&mut self, base: State, is_lost: bool) {
        let old = (replace(&mut self.base, base), replace(&mut self.is_base_lost, is_lost));
        self.earlier.get_or_insert(old);
    }
}

struct World {
    rng: Rng,
    shard: Shard,
    moving: Option<Migration>,
    first: Db,
    branches: BTreeMap<Db, Branch>,
    /// Writes use only these keys, so that conflicts are common.
    keys: [u64; 3],
    /// The cases covered so far.
    met: BTreeSet<String>,
}

// Promise: reference/databases.md#merges
#[test]
fn merges_match_the_model() {
    let mut met = BTreeSet::new();
    for seed in seeds(40) {
        println!("seed {seed}");
        let mut world = World::new(Rng(seed));
        (0..100).for_each(|_| world.step());
        assert_eq!(check_indexes(world.shard.0.engine.store()).unwrap().wrong, [""; 0]);
        world.shard.0.assert_consistent();
        met.append(&mut world.met);
    }
    let all = ["crash", "field", "key", "member", "move", "nested", "path", "refused", "trial"];
    assert!(seeds(40).count() < 40 || met.iter().eq(all), "{met:?}");
}

impl World {
    fn new(mut rng: Rng) -> World {
        let (first, keys) =
            (Db(if rng.one_in(30) { 3 } else { 42 }), [(); 3].map(|()| rng.below(7)));
        let (shard, branches, met) = (Shard::new(), BTreeMap::new(), BTreeSet::new());
        let mut world = World { rng, shard, moving: None, first, branches, keys, met };
        if world.rng.one_in(4) {
            world.shard.run_line(first, "FT.CREATE i SCHEMA m0 TAG m1 TAG");
        }
        if world.rng.one_in(10) {
            let pairs: String = (0..150).map(|n| format!(" {n} m{n}-with-a-long-name")).collect();
            let command = world.rng.pick(&["HSET k1", "SADD k2", "ZADD k3", "RPUSH k4"]);
            world.shard.run_line(first, &format!("{command}{pairs}"));
        }
        (0..6).for_each(|_| world.write(first));
        world
    }

    fn step(&mut self) {
        self.shard.0.now_ms += 1;
        let at = self.rng.below(self.branches.len() as u64 + 1) as usize;
        let db = self.branches.keys().nth(at).copied().unwrap_or(self.first);
        match self.rng.below(100) {
            0..=9 if self.branches.len() < 3 => self.branch(db),
            10..=21 if db != self.first => self.merge(db),
            22..=23 if db != self.first => self.adopt(db),
            24..=25 => self.snapshot(db),
            26 => self.roll_back(db),
            27..=28 => {
                self.shard.0.engine.store_mut().reclaim(100).unwrap();
                self.shard.0.checkpoint();
            }
            29..=30 if self.moving.is_none() => self.crash(),
            31..=32 => self.advance_migration(),
            _ => self.write(db),
        }
    }

    fn write(&mut self, db: Db) {
        let (rng, now_ms) = (&mut self.rng, self.shard.0.now_ms);
        let (key, m, n) = (self.keys[rng.below(3) as usize], rng.below(3), rng.below(3));
        let v = n.to_string().repeat(if rng.one_in(25) { 1500 } else { 1 });
        let ms = 1 + rng.below(80);
        let line = match (if rng.one_in(30) { rng.below(7) } else { key }, rng.below(16)) {
            (_, 0) => format!("DEL k{key}"),
            (_, 1) if n == 0 => format!("PERSIST k{key}"),
            (_, 1) => format!("PEXPIRE k{key} {ms}"),
            (0, _) => format!("SET k{key} {v}"),
            (1, 2..=3) => format!("HPEXPIRE k{key} {ms} FIELDS 1 m{m}"),
            (1, 4..=6) => format!("HDEL k{key} m{m}"),
            (1, _) => format!("HSET k{key} m{m} {v}"),
            (2, 2..=7) => format!("SREM k{key} {v}"),
            (2, _) => format!("SADD k{key} {v}"),
            (3, 2..=5) => format!("ZREM k{key} m{m}"),
            (3, _) => format!("ZADD k{key} {n} m{m}"),
            (4, 2) => format!("LPOP k{key}"),
            (4, 3) => format!("LPUSH k{key} {v}"),
            (4, _) => format!("RPUSH k{key} {v}"),
            (5, _) => format!("XADD k{key} {now_ms}-0 f {v}"),
            (6.., 2..=5) => format!(r#"JSON.MERGE k{key} $ {{"m{m}":{{"m{n}":{ms}}}}}"#),
            (6.., 6..=7) => format!("JSON.DEL k{key} $.m{m}"),
            (6.., 8) => format!("JSON.DEL k{key} $.m{m}.m{n}"),
            (_, _) => format!(r#"JSON.MERGE k{key} $ {{"m{m}":["{v}"]}}"#),
        };
        self.shard.run_line(db, &line);
    }

    fn branch(&mut self, origin: Db) {
        let line = self.rng.pick(&["CAIRN.DB BRANCH", "CAIRN.DB BRANCH SNAPSHOT s"]);
        if let Ok(db) = self.shard.run_line(origin, line).parse().map(Db) {
            let base = self.shard.state(db);
            self.branches.insert(db, Branch { origin, base, is_base_lost: false, earlier: None });
        }
    }

    fn snapshot(&mut self, db: Db) {
        self.shard.run_line(db, "CAIRN.DB SNAPSHOT s REPLACE");
        self.branches.values_mut().filter(|it| it.origin == db).for_each(|it| it.earlier = None);
    }

    fn roll_back(&mut self, db: Db) {
        if self.shard.run_line(db, "CAIRN.DB ROLLBACK s") == "OK" {
            for branch in self.branches.values_mut().filter(|it| it.origin == db) {
                if let Some((base, is_lost)) = branch.earlier.clone() {
                    branch.set_base(base, is_lost);
                }
            }
        }
    }

    /// Records that the origin has taken all changes of a branch.
    fn advance(&mut self, db: Db, base: State) {
        let origin = self.branches[&db].origin;
        let has_snapshot = !self.shard.run_line(origin, "CAIRN.DB SNAPSHOTS").is_empty();
        let branch = self.branches.get_mut(&db).unwrap();
        branch.set_base(base, false);
        branch.earlier.take_if(|_| !has_snapshot);
    }

    /// Returns a branch's origin and the merge's three states: base, origin and branch.
    fn sides(&mut self, db: Db) -> (Db, [State; 3]) {
        let Branch { origin, base, .. } = &self.branches[&db];
        let base = model::at(base, self.shard.0.now_ms);
        (*origin, [base, self.shard.state(*origin), self.shard.state(db)])
    }

    fn merge(&mut self, db: Db) {
        let (origin, sides) = self.sides(db);
        let winner = self.rng.pick(&["", "", " OURS", " THEIRS"]);
        let [equal, dry, forget] = [" ALLOWEQUAL", " DRYRUN", " FORGET"]
            .map(|it| if self.rng.one_in(5) { it } else { "" });
        let line = format!("CAIRN.DB MERGE {}{winner}{equal}{dry}{forget}", db.0);
        if self.branches[&db].is_base_lost {
            return assert!(self.shard.run_line(origin, &line).starts_with("NOBASE"));
        }
        let mut rules = Rules::new(winner == " THEIRS", !equal.is_empty());
        let merged = rules.merge(&sides, &self.branches[&db].base, self.shard.0.now_ms);
        let is_refused = !rules.conflicts.is_empty() && winner.is_empty() && dry.is_empty();
        let is_done = !is_refused && dry.is_empty();
        let wanted = if is_done { &merged } else { &sides[1] };
        if self.rng.one_in(6) {
            let tried = self.shard.speculate_twice(origin, &line, self.rng.one_in(2));
            assert_eq!(&tried, wanted, "{line} on trial: {sides:#?}");
            self.met.insert("trial".into());
        }
        let reply = self.shard.words(origin, &line);
        assert_eq!(&self.shard.state(origin), wanted, "{line}: {reply:?} {sides:#?}");
        if is_refused {
            let begin = format!("CONFLICT {} ", rules.conflicts.len());
            assert!(reply[0].starts_with(&begin), "{reply:?} {sides:#?}");
            self.met.insert("refused".into());
        } else {
            let counts = [1, 3, 5].map(|at| reply[at].parse::<usize>().unwrap());
            assert_eq!(counts, model::counts(&sides[1], &merged), "{line}: {sides:#?}");
            let named: BTreeSet<_> = reply[9..].chunks(3).map(|it| it.join(" ")).collect();
            assert_eq!(named, rules.conflicts, "{line}: {sides:#?}");
            self.met.extend(reply[9..].chunks(3).map(|it| it[1].clone()));
        }
        self.met.extend((is_done && origin != self.first).then(|| "nested".into()));
        if is_done && !forget.is_empty() {
            assert!(self.shard.run_line(db, "DBSIZE").starts_with("NOSUCHDB"));
            self.branches.remove(&db);
            self.branches
                .values_mut()
                .filter(|it| it.origin == db)
                .for_each(|it| (it.origin, it.earlier) = (origin, None));
        } else if is_done {
            let [.., base] = sides;
            assert_eq!(self.shard.state(db), base);
            self.advance(db, base);
        }
    }

    fn adopt(&mut self, db: Db) {
        let (origin, [base, ours, theirs]) = self.sides(db);
        if self.rng.one_in(3) {
            assert_eq!(self.shard.run_line(db, &format!("CAIRN.DB ADOPT {}", origin.0)), "OK");
            let branch = self.branches.get_mut(&db).unwrap();
            (branch.base, branch.is_base_lost) = (ours, false);
            branch.earlier.iter_mut().for_each(|it| it.1 = true);
            return;
        }
        let reply = self.shard.run_line(origin, &format!("CAIRN.DB ADOPT {} IFUNCHANGED", db.0));
        if self.branches[&db].is_base_lost {
            return assert!(reply.starts_with("NOBASE"), "{reply}");
        }
        assert!(reply.starts_with(if base == ours { "OK" } else { "CONFLICT" }), "{reply}");
        if base == ours {
            self.advance(db, theirs);
        }
    }

    fn crash(&mut self) {
        let hash = |shard: &Shard| state_hash(shard.0.engine.store().view()).unwrap();
        let before = hash(&self.shard);
        self.shard.0.crash_and_recover();
        assert_eq!(hash(&self.shard), before);
        self.met.insert("crash".into());
    }

    /// Starts or finishes migrating the family to another shard.
    fn advance_migration(&mut self) {
        let Some(moving) = self.moving.take() else {
            self.moving = Some(Migration::begin(&mut self.shard, self.first));
            return;
        };
        let mut there = moving.finish(&mut self.shard);
        for &db in self.branches.keys().chain([&self.first]) {
            assert_eq!(there.state(db), self.shard.state(db));
        }
        self.shard = there;
        self.met.insert("move".into());
    }
}
