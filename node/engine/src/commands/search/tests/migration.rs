//! Indexes and their definitions during key migration.

use std::collections::{BTreeSet, VecDeque};

use cairn_protocol::command::resolve;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::seeds::seeds;
use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::{Db, Pin};

use super::backfill::{backfill_all, count, index_errors, reply_text, with_keys};
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::index::catalogue;
use crate::{
    Definitions, IndexSurvey, MigrationSink, OpEnv, Redefinition, RedefinitionStep, ShardCommand,
    UnitsChange, encode_changes, encode_exec, encode_put, encode_units,
};

const ATTEMPT: u64 = 7;

fn change(shard: &mut TestEngine, change: UnitsChange, run: UnitRange) {
    let reply = shard.internal(|out| encode_units(out, change, run, 0));
    assert!(reply.starts_with(b":"), "{change:?}: {}", reply.escape_ascii());
}

/// Applies each migration step to the target shard, in an import transaction.
struct ImportSink<'a>(&'a mut TestEngine, UnitRange);

impl MigrationSink for ImportSink<'_> {
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut body = Vec::new();
        encode_put(&mut body, ATTEMPT, self.1);
        encode(&mut body)?;
        let reply = self.0.internal(|out| encode_exec(out, &body));
        let is_refused = reply.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"-"));
        if is_refused { Err(reply.escape_ascii().to_string()) } else { Ok(()) }
    }
}

fn copy(from: &mut TestEngine, to: &mut TestEngine, run: UnitRange, before: Option<Pin>) -> Pin {
    let (now, before) = (from.engine.store_mut().pin(), before.as_ref().map(Pin::view));
    encode_changes(&now.view(), before.as_ref(), run, &mut ImportSink(to, run)).unwrap();
    now
}

fn without_keys(is_switched: bool, db: Db) -> TestEngine {
    let mut shard = with_keys(is_switched, db, 0);
    shard.engine.start_without_units();
    shard
}

fn run_of(db: Db) -> UnitRange {
    UnitRange { first: Unit::of_family(db.0), last: Unit::of_family(db.0) }
}

#[test]
fn synonyms_reach_all_shards_without_reindexing() {
    let mut cluster = Cluster::new();
    (0..14).for_each(|_| cluster.step_migration(false));
    Client::new(Db(0), "FT.CREATE i SCHEMA t TEXT".into()).finish(&mut cluster);
    let state = |it: &TestEngine| catalogue::state(&it.engine.store().view(), Db(0), b"i").unwrap();
    let before = cluster.shards.each_ref().map(state);
    Client::new(Db(0), "FT.SYNUPDATE i g tea chai".into()).finish(&mut cluster);
    assert_eq!(cluster.shards.each_ref().map(state), before);
    assert!(
        cluster.shards.iter_mut().all(|shard| reply_text(shard, "FT.SYNDUMP i").contains("chai"))
    );
}

#[test]
fn an_index_reaches_all_shards_of_a_database_that_is_sharded_meanwhile() {
    let (mut cluster, mut draws) = (Cluster::new(), SeededRng::new(0));
    let mut client = Client::new(Db(3), "FT.CREATE i SCHEMA t TEXT".into());
    while client.orders.is_empty() {
        assert_eq!(client.step(&mut cluster, &mut draws), None);
    }
    for shard in &mut cluster.shards {
        change(shard, UnitsChange::ShardDatabases([3].into_iter().collect()), UnitRange::ALL);
    }
    let run = UnitRange::in_series(3, 0, 99).expect("units");
    cluster.moves = [Migration { run, to: 1, step: 0, copied: None, told: None }].into();
    while !cluster.moves.is_empty() {
        cluster.step_migration(false);
    }
    assert_eq!(client.finish(&mut cluster), "+OK");
    let found = cluster.resolve_on_shards(Db(3), "i");
    assert!(matches!(found[..], [Some(_), Some(_)]), "{found:?}");
}

// Promise: reference/databases.md#in-a-cluster
#[test]
fn an_index_that_only_a_snapshot_has_arrives_with_its_documents() {
    // Entries from before the upgrade replay unchanged, without the documents.
    for (db, is_switched) in [(Db(42), false), (Db(42), true), (Db(3), true)] {
        let (mut here, mut there) = (with_keys(is_switched, db, 0), without_keys(is_switched, db));
        for line in
            ["FT.CREATE i SCHEMA t TAG", "HSET k t red", "CAIRN.DB SNAPSHOT s", "FT.DROPINDEX i"]
        {
            reply_text(&mut here, line);
        }
        change(&mut there, UnitsChange::BeginImport(ATTEMPT), run_of(db));
        copy(&mut here, &mut there, run_of(db), None);
        change(&mut there, UnitsChange::FinishImport(ATTEMPT), run_of(db));
        there.check(&[("FT._LIST", "*0"), ("CAIRN.DB ROLLBACK s", "+OK")]);
        assert_eq!(count(&mut there, "*") == "*1|:1", is_switched, "{db}");
        assert_eq!(index_errors(&there).is_empty(), is_switched, "{db}");
    }
}

// Promise: reference/databases.md#in-a-cluster
#[test]
fn relatives_still_share_their_keys_and_indexes_after_a_migration() {
    let histories: [&[&str]; 5] = [
        &["CAIRN.DB SNAPSHOT s#", "CAIRN.DB BRANCH SNAPSHOT seed"],
        &["CAIRN.DB SNAPSHOT s#", "FT.CREATE i# PREFIX 1 none SCHEMA t TAG"],
        &["FT.CREATE i SCHEMA t TAG", "FT.ALIASADD a# i", "CAIRN.DB SNAPSHOT s#"],
        &["CAIRN.DB SNAPSHOT s#", "FT.DROPINDEX i", "FT.CREATE i SCHEMA t TAG"],
        &["CAIRN.DB SNAPSHOT s#", "FLUSHDB", "CAIRN.DB SNAPSHOT e#", "CAIRN.DB ROLLBACK s#"],
    ];
    for (db, history) in [Db(3), Db(42)].into_iter().flat_map(|db| histories.map(|it| (db, it))) {
        let (mut here, mut there) = (with_keys(true, db, 0), without_keys(true, db));
        here.check(&[("SET a 1", "+OK")]);
        assert!(reply_text(&mut here, "CAIRN.DB SNAPSHOT seed").starts_with(':'));
        for key in 0..300 {
            reply_text(&mut here, &format!("HSET k{key} t t{key} v {}", "v".repeat(900)));
        }
        for (round, line) in (0..5).flat_map(|round| history.iter().map(move |it| (round, it))) {
            reply_text(&mut here, &line.replace('#', &round.to_string()));
            backfill_all(&mut here);
            here.advance_ms(1);
        }
        change(&mut there, UnitsChange::BeginImport(ATTEMPT), run_of(db));
        copy(&mut here, &mut there, run_of(db), None);
        change(&mut there, UnitsChange::FinishImport(ATTEMPT), run_of(db));
        backfill_all(&mut there);
        assert_eq!(index_errors(&there), [""; 0], "{db}: {history:?}");
        for line in ["DBSIZE", "FT._LIST", "FT.SEARCH i * LIMIT 0 0", "FT.SEARCH a2 @t:{t7}"] {
            assert_eq!(reply_text(&mut there, line), reply_text(&mut here, line), "{history:?}");
        }
        let [before, after] = [&here, &there].map(|it| {
            let view = it.engine.store().view();
            view.live_bytes(db).unwrap()
                + view.measure_history(db, u64::MAX).unwrap().unwrap().bytes
        });
        // A copy of the keys would add 280 KB, and an index per snapshot 95 KB.
        assert!(after < before + 50_000, "{db}: {history:?} grew from {before} to {after} bytes");
    }
}

#[test]
fn a_database_that_has_yet_to_arrive_has_no_definitions_for_clients() {
    for db in [Db(3), Db(42)] {
        let mut there = without_keys(true, db);
        change(&mut there, UnitsChange::BeginImport(ATTEMPT), run_of(db));
        for line in ["FT.DROPINDEX i", "FT.ALTER i SCHEMA ADD u TAG", "FT._LIST"] {
            assert!(reply_text(&mut there, line).starts_with("-ELSEWHERE"), "{line} in {db}");
        }
    }
}

/// The state of a slot range's migration from the first shard.
struct Migration {
    run: UnitRange,
    to: usize,
    step: u32,
    copied: Option<Pin>,
    told: Option<Definitions>,
}

/// Shards and pending migrations.
struct Cluster {
    shards: [TestEngine; 3],
    moves: VecDeque<Migration>,
}

impl Cluster {
    fn new() -> Cluster {
        let runs = [(0, 3999, 1), (8000, 11_999, 2), (4000, 7999, 1), (12_000, 16_383, 2)];
        let runs = runs.map(|(first, last, to)| (UnitRange::new(first, last).expect("units"), to));
        let moves = runs.into_iter().chain([(run_of(Db(3)), 1)]);
        let moves = moves.map(|(run, to)| Migration { run, to, step: 0, copied: None, told: None });
        let others = || without_keys(true, Db(0));
        Cluster { shards: [TestEngine::new(), others(), others()], moves: moves.collect() }
    }

    /// Runs the next migration step. With `is_new`, a new leader has lost the progress of the copy.
    fn step_migration(&mut self, is_new: bool) {
        let Some(it) = self.moves.front_mut() else { return };
        let [from, to] = self.shards.get_disjoint_mut([0, it.to]).expect("two shards");
        let definitions = Definitions::of(&from.engine.store().view(), Db(0));
        let is_stale = it.step == 4 && it.told.as_ref().is_some_and(|told| *told != definitions);
        if it.step == 0 || is_stale || is_new && it.step < 5 {
            change(to, UnitsChange::BeginImport(ATTEMPT), it.run);
            let has_keys = IndexSurvey::read(&survey(to, Db(0), &IndexSurvey::request_args(b"")))
                .unwrap()
                .has_keys();
            (it.copied, it.told) =
                (None, (it.run.first.db() == 0 && !has_keys).then_some(definitions));
            if let Some(told) = &it.told {
                let leftovers = catalogue::indexes(&to.engine.store().view(), Db(0)).unwrap();
                told.encode(Db(0), &leftovers, &mut ImportSink(to, it.run)).unwrap();
            }
        }
        match it.step {
            0 => {}
            1 | 2 | 4 => it.copied = Some(copy(from, to, it.run, it.copied.take())),
            3 => change(from, UnitsChange::Transfer(ShardId(it.to as u32)), it.run),
            5 => change(to, UnitsChange::FinishImport(ATTEMPT), it.run),
            _ => change(from, UnitsChange::Clear, it.run),
        }
        it.step += 1;
        if it.step == 7 {
            self.moves.pop_front();
        }
    }

    /// Returns the reply of the shard that owns the command's keys, or `None` during a handoff.
    fn say(&mut self, db: Db, line: &str) -> Option<String> {
        self.shards.iter_mut().find_map(|shard| {
            shard.db = db;
            Some(reply_text(shard, line)).filter(|reply| !reply.starts_with("-ELSEWHERE"))
        })
    }

    /// Resolves an index name on each shard that has keys of `db`.
    fn resolve_on_shards(&mut self, db: Db, name: &str) -> Vec<Option<(Vec<u8>, Vec<u8>)>> {
        let holds = |shard: &&TestEngine| {
            let question = IndexSurvey::request_args(name.as_bytes());
            IndexSurvey::read(&survey(shard, db, &question)).expect("a survey").has_keys()
        };
        self.shards.iter().filter(holds).map(|shard| resolve_index(shard, db, name)).collect()
    }
}

fn resolve_index(shard: &TestEngine, db: Db, name: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let found = catalogue::find(&shard.engine.store().view(), db, name.as_bytes());
    found.ok().map(|(index, _)| (index.name, index.encoded))
}

fn survey(shard: &TestEngine, db: Db, question: &[Vec<u8>]) -> Vec<u8> {
    let words: Vec<&[u8]> = question.iter().map(Vec::as_slice).collect();
    let (at, mut reply) = (OpEnv { now_ms: shard.now_ms(), seed: 0 }, Vec::new());
    let spec = cairn_protocol::command::CommandId::InternalSearch.spec();
    let w = &mut Writer::new(&mut reply, Proto::Resp2);
    shard.engine.read(spec, db, Argv::from(&words[..]), &at, w).expect("sound");
    reply
}

/// A client's change to an index definition, delivered one message at a time.
struct Client {
    db: Db,
    line: String,
    change: Redefinition,
    replies: Vec<(ShardId, Vec<u8>)>,
    orders: Vec<ShardCommand>,
}

impl Client {
    fn new(db: Db, line: String) -> Client {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let change = Redefinition::new(resolve(argv).expect("a command").id, db.0, argv);
        Client { db, line, change, replies: Vec::new(), orders: Vec::new() }
    }

    /// Delivers one message. Returns the reply when the change is complete.
    fn step(&mut self, cluster: &mut Cluster, draws: &mut SeededRng) -> Option<String> {
        let text = |reply: Vec<u8>| String::from_utf8_lossy(&reply).trim_end().to_owned();
        if let Some(order) = self.orders.pop() {
            let shard = &mut cluster.shards[order.shard.0 as usize];
            shard.db = self.db;
            let words: Vec<_> = order.words.iter().map(Vec::as_slice).collect();
            let reply = shard
                .internal(|out| encode_op(out, order.command, self.db.0, Argv::from(&words[..])));
            if !reply.starts_with(b"-ELSEWHERE") {
                self.change.record_reply(order, reply);
            }
            return self.change.outcome().map(text);
        }
        let is_unasked = |shard: &u32| self.replies.iter().all(|(asked, _)| asked.0 != *shard);
        let unasked: Vec<u32> = (0..3).filter(is_unasked).collect();
        let shard = unasked[draws.below(unasked.len() as u64) as usize];
        let reply = survey(&cluster.shards[shard as usize], self.db, &self.change.survey_args());
        self.replies.push((ShardId(shard), reply));
        if unasked.len() > 1 {
            return None;
        }
        self.replies.sort();
        match self.change.plan(&std::mem::take(&mut self.replies), &BTreeSet::from([ShardId(0)])) {
            RedefinitionStep::Wait => {}
            RedefinitionStep::Execute(orders) => self.orders = orders,
            RedefinitionStep::Done(reply) => return Some(text(reply)),
        }
        None
    }

    fn finish(mut self, cluster: &mut Cluster) -> String {
        let mut draws = SeededRng::new(0);
        std::iter::repeat_with(|| self.step(cluster, &mut draws)).flatten().next().expect("a reply")
    }
}

const DATABASES: [Db; 3] = [Db(0), Db(3), Db(42)];
const NAMES: [&str; 3] = ["i", "j", "a"];

fn any_definition(draws: &mut SeededRng) -> String {
    let (name, n) = (NAMES[draws.below(3) as usize], draws.below(4));
    match draws.below(12) {
        0..=2 => format!("FT.CREATE {} SCHEMA t TEXT f{n} TAG", NAMES[n as usize % 2]),
        3..=5 => {
            format!("FT.ALTER {name} SCHEMA ADD {} TAG", ["f0", "f1", "f2", "weight"][n as usize])
        }
        6 | 7 => format!("FT.DROPINDEX {name}{}", if n == 0 { " DD" } else { "" }),
        8 => format!("FT.ALIASUPDATE a {name}"),
        9 | 10 => format!("FT.SYNUPDATE {name} g{} s{n} other", n % 2),
        _ => "FT.ALIASDEL a".to_owned(),
    }
}

fn any_write(draws: &mut SeededRng, db: Db) -> String {
    let (key, n) = (draws.below(30), draws.below(3));
    match draws.below(12) {
        0 | 1 if db != Db(0) => format!("CAIRN.DB SNAPSHOT s{n} REPLACE"),
        2 if db != Db(0) => format!("CAIRN.DB ROLLBACK s{n}"),
        3 if db != Db(0) && n == 0 => "FLUSHDB".to_owned(),
        4 => format!("DEL k{key}"),
        _ => format!("HSET k{key} t w{n} f{n} x"),
    }
}

fn assert_consistent(cluster: &mut Cluster) {
    for shard in &mut cluster.shards {
        backfill_all(shard);
        assert_eq!(index_errors(shard), [""; 0]);
    }
}

// Promise: reference/search.md#multiple-shards
#[test]
fn definitions_change_as_on_one_shard_while_keys_move() {
    for seed in seeds(6) {
        println!("seed {seed}");
        let (mut draws, mut cluster, mut whole) =
            (SeededRng::new(seed), Cluster::new(), TestEngine::new());
        let mut client = None::<Client>;
        while !cluster.moves.is_empty() || client.is_some() {
            let db = DATABASES[draws.below(5).saturating_sub(2) as usize];
            match (draws.below(24), &mut client) {
                (0, _) => cluster.step_migration(draws.below(8) == 0),
                (1..=16, None) => {
                    let line = any_write(&mut draws, db);
                    whole.db = db;
                    if let Some(reply) = cluster.say(db, &line) {
                        assert_eq!(reply, reply_text(&mut whole, &line), "{line} in {db}");
                    }
                }
                (_, None) => {
                    // DD deletes only the documents that have been indexed so far.
                    cluster.shards.iter_mut().chain([&mut whole]).for_each(backfill_all);
                    client = Some(Client::new(db, any_definition(&mut draws)));
                }
                (_, Some(it)) => {
                    let Some(reply) = it.step(&mut cluster, &mut draws) else { continue };
                    whole.db = it.db;
                    assert_eq!(reply, reply_text(&mut whole, &it.line), "{} in {}", it.line, it.db);
                    client = None;
                }
            }
        }
        assert_consistent(&mut cluster);
        for (db, name) in DATABASES.iter().flat_map(|db| NAMES.map(|name| (*db, name))) {
            let (found, wanted) =
                (cluster.resolve_on_shards(db, name), resolve_index(&whole, db, name));
            assert!(found.iter().all(|it| *it == wanted), "{name} in {db}: {found:?}");
            let keys = cluster.shards.iter().map(|shard| shard.engine.store().len(db));
            assert_eq!(keys.sum::<u64>(), whole.engine.store().len(db), "{db}");
        }
    }
}

// Promise: reference/search.md#multiple-shards
#[test]
fn concurrent_changes_converge() {
    for seed in seeds(6) {
        println!("seed {seed}");
        let (mut draws, mut cluster) = (SeededRng::new(seed), Cluster::new());
        let mut clients = Vec::<Client>::new();
        while !cluster.moves.is_empty() || !clients.is_empty() {
            let at = draws.below(3) as usize;
            match draws.below(40) {
                0 => cluster.step_migration(draws.below(8) == 0),
                1..=3 => drop(cluster.say(Db(0), &any_write(&mut draws, Db(0)))),
                _ if at < clients.len() => {
                    let reply = clients[at].step(&mut cluster, &mut draws);
                    if reply.is_some() {
                        clients.swap_remove(at);
                    }
                }
                4..=9 if !cluster.moves.is_empty() => {
                    clients.push(Client::new(Db(0), any_definition(&mut draws)))
                }
                _ => {}
            }
        }
        assert_consistent(&mut cluster);
        for name in NAMES {
            let found = cluster.resolve_on_shards(Db(0), name);
            assert_eq!(found[0], found[1], "{name}");
        }
    }
}

fn sharded_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    while !cluster.moves.is_empty() {
        cluster.step_migration(false);
    }
    cluster
}

// Promise: reference/search.md#multiple-shards
#[test]
fn a_change_that_was_interrupted_is_completed_by_sending_it_again() {
    let mut cluster = sharded_cluster();
    for (line, reply) in [
        ("FT.CREATE i SCHEMA t TEXT", "+OK"),
        ("FT.ALTER i SCHEMA ADD weight TAG", "-ERR Duplicate field in schema - weight"),
        ("FT.ALIASADD a i", "-ERR Alias already exists"),
        ("FT.DROPINDEX i", "+OK"),
    ] {
        assert_eq!(reply_text(&mut cluster.shards[1], line), "+OK");
        assert_eq!(Client::new(Db(0), line.to_owned()).finish(&mut cluster), reply);
        for name in NAMES {
            let found = cluster.resolve_on_shards(Db(0), name);
            assert_eq!(found[0], found[1], "{name} after {line}");
        }
    }
}

#[test]
fn oom_on_one_shard_rolls_back_index_creation() {
    let mut cluster = sharded_cluster();
    cluster.shards[2].engine.store_mut().set_limit_bytes(1);
    let reply = Client::new(Db(0), "FT.CREATE i SCHEMA t TAG".to_owned()).finish(&mut cluster);
    assert!(reply.starts_with("-OOM"), "{reply}");
    assert_eq!(cluster.resolve_on_shards(Db(0), "i"), [None, None]);
}
