mod equal_values;
mod names;
mod number_allocation;

use cairn_protocol::op::operations;
use cairn_protocol::seeds::seeds;
use cairn_protocol::slot_map::UnitRange;
use cairn_store::{Db, Pin};

use super::internal::DatabaseChange;
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::{ENGINE_VERSION, MigrationSink, encode_families, state_hash};

const DB: Db = Db(42);

fn bench() -> TestEngine {
    let mut bench = TestEngine::new();
    bench.engine.begin_entry(ENGINE_VERSION);
    bench.db = DB;
    bench
}

fn reply_text(bench: &mut TestEngine, line: &str) -> String {
    String::from_utf8_lossy(&bench.run_line(line)).trim_end().replace("\r\n", "|")
}

fn create_db(bench: &mut TestEngine, line: &str) -> Db {
    let reply = reply_text(bench, line);
    Db(reply.strip_prefix(':').expect(&reply).parse().unwrap())
}

#[track_caller]
fn assert_error(bench: &mut TestEngine, line: &str, begins: &str) {
    let reply = reply_text(bench, line);
    assert!(reply.starts_with(begins), "{line}: {reply}");
}

fn apply(bench: &mut TestEngine, mut ops: &[u8]) {
    while let Some(len) = ops.first_chunk().map(|len| u32::from_le_bytes(*len) as usize) {
        let reply = bench.internal(|out| out.extend_from_slice(&ops[..len]));
        let command = operations(ops).flatten().next().unwrap().command;
        assert!(!reply.starts_with(b"-"), "{command:?}: {}", reply.escape_ascii());
        ops = &ops[len..];
    }
}

/// Runs one round of the leader's maintenance.
fn tick(bench: &mut TestEngine) {
    let (now_ms, mut ops) = (bench.now_ms(), Vec::new());
    for db in bench.engine.recency().take_databases() {
        bench.internal(|out| DatabaseChange::Touch.encode(out, db));
    }
    let due = bench.engine.due_databases(now_ms, 100);
    let expired = bench.engine.expired_in(&due, now_ms, 1000);
    expired.encode(|encode| encode(&mut ops));
    expired.encode_fields(|encode| encode(&mut ops));
    for &db in &due {
        bench.next_to_index([db]).iter().for_each(|slice| slice.encode(&mut ops));
        bench.engine.victims_of_family(db, 5, (now_ms, now_ms)).encode(|encode| encode(&mut ops));
        DatabaseChange::Maintain.encode(&mut ops, db);
    }
    apply(bench, &ops);
}

// Promise: reference/databases.md#snapshots
#[test]
fn rollback_restores_one_database_and_keeps_later_snapshots() {
    for db in [Db(0), Db(3), DB, DB.relative(1)] {
        let mut bench = bench();
        bench.db = db;
        bench.check(&[("MSET a 1 b 1", "+OK"), ("RPUSH l x", ":1")]);
        let first = create_db(&mut bench, "CAIRN.DB SNAPSHOT first");
        bench.check(&[("INCR a", ":2"), ("DEL b", ":1"), ("SET c 1", "+OK")]);
        create_db(&mut bench, "CAIRN.DB SNAPSHOT second");
        assert_error(&mut bench, "CAIRN.DB SNAPSHOT second", "-SNAPSHOTEXISTS");
        bench.check(&[("CAIRN.DB DIFF 0 SNAPSHOT first", "*4|$1|0|*1|$1|c|*1|$1|a|*1|$1|b")]);
        bench.db = Db(7);
        bench.check(&[("SET other 1", "+OK")]);
        bench.db = first;
        bench.check(&[("MGET a b c", "*3|$1|1|$1|1|$-1")]);
        assert_error(&mut bench, "SET a 5", "-ERR this database is a snapshot");
        bench.db = db;
        assert_error(
            &mut bench,
            &format!("COPY a z DB {}", first.0),
            "-ERR this database is a snapshot",
        );
        bench.check(&[
            ("CAIRN.DB ROLLBACK first", "+OK"),
            ("MGET a b c", "*3|$1|1|$1|1|$-1"),
            ("CAIRN.DB ROLLBACK second", "+OK"),
            ("MGET a b c", "*3|$1|2|$-1|$1|1"),
            ("CAIRN.DB DROP first", "+OK"),
        ]);
        assert_error(&mut bench, "CAIRN.DB ROLLBACK first", "-NOSUCHSNAPSHOT");
        bench.db = first;
        assert_error(&mut bench, "GET a", "-NOSUCHDB");
        assert_error(&mut bench, "SET a 1", "-NOSUCHDB");
        bench.db = Db(7);
        bench.check(&[("GET other", "$1|1")]);
    }
}

#[test]
fn a_rule_keeps_the_newest_snapshots() {
    let mut bench = bench();
    bench.check(&[("CAIRN.DB SET KEEP 2 BRANCHES 1", "+OK")]);
    let all: Vec<Db> =
        (0..5).map(|n| create_db(&mut bench, &format!("CAIRN.DB SNAPSHOT s{n}"))).collect();
    assert_error(&mut bench, "CAIRN.DB NUMBER s2", "-NOSUCHSNAPSHOT");
    assert_eq!(create_db(&mut bench, "CAIRN.DB NUMBER s3"), all[3]);
    assert!(create_db(&mut bench, "CAIRN.DB SNAPSHOT s3 REPLACE") > all[4]);
    assert_eq!(bench.engine.store().view().totals().snapshots, 2);
    create_db(&mut bench, "CAIRN.DB BRANCH");
    assert_error(&mut bench, "CAIRN.DB BRANCH", "-BRANCHLIMIT");
}

// Promise: reference/databases.md#branches
#[test]
fn branches_have_independent_indexes() {
    let mut bench = bench();
    bench.check(&[("HSET doc:1 t red", ":1"), ("FT.CREATE i PREFIX 1 doc: SCHEMA t TAG", "+OK")]);
    tick(&mut bench);
    let branch = create_db(&mut bench, "CAIRN.DB BRANCH");
    let search = "FT.SEARCH i @t:{red} NOCONTENT";
    bench.db = branch;
    bench.check(&[
        ("HSET doc:1 t blue", ":0"),
        ("HSET doc:2 t red", ":1"),
        (search, "*2|:1|$5|doc:2"),
    ]);
    bench.db = DB;
    bench.check(&[
        (search, "*2|:1|$5|doc:1"),
        (&format!("CAIRN.DB ADOPT {}", branch.0), "+OK"),
        (search, "*2|:1|$5|doc:2"),
        (&format!("CAIRN.DB DIFF 0 DB {}", branch.0), "*4|$1|0|*0|*0|*0"),
        ("CAIRN.DB FORGET", "+OK"),
    ]);
    assert_eq!(bench.engine.store().view().totals(), cairn_store::TableSums::default());
    assert_error(&mut bench, "CAIRN.DB ADOPT 43", "-ERR only a branch");
}

// Promise: reference/databases.md#database-ttl
#[test]
fn database_expires_only_when_idle() {
    let mut bench = bench();
    bench.check(&[("SET k v", "+OK"), ("CAIRN.DB SET TTL 1000", "+OK")]);
    let snapshot = create_db(&mut bench, "CAIRN.DB SNAPSHOT s");
    // The first read comes too soon to be recorded as an access.
    for (db, pause_ms) in [(DB, 49), (DB, 1000), (snapshot, 1000), (DB, 1000)] {
        bench.advance_ms(pause_ms);
        tick(&mut bench);
        bench.db = db;
        bench.check(&[("GET k", "$1|v")]);
        tick(&mut bench);
    }
    bench.advance_ms(1099);
    reply_text(&mut bench, "CAIRN.DB INFO");
    tick(&mut bench);
    assert_eq!(bench.engine.store().len(DB), 1);
    bench.advance_ms(1);
    tick(&mut bench);
    assert_eq!(bench.engine.store().view().database_from(0).unwrap(), None);
}

#[test]
fn database_is_removed_when_its_last_key_expires() {
    let mut bench = bench();
    bench.check(&[("SET late v PX 500", "+OK"), ("SET soon v PX 10", "+OK"), ("HSET h f v", ":1")]);
    bench.check(&[("HPEXPIRE h 100 FIELDS 1 f", "*1|:1")]);
    for (pause_ms, keys) in [(9, 3), (1, 2), (90, 1), (400, 0)] {
        bench.advance_ms(pause_ms);
        tick(&mut bench);
        assert_eq!(bench.engine.store().len(DB), keys);
    }
    assert!(bench.engine.due_databases(u64::MAX, 9).is_empty());
    assert_eq!(bench.engine.store().view().totals().databases, 0);
}

// Promise: reference/databases.md#memory-quota
#[test]
fn memory_limit_is_per_family_and_survives_deletion() {
    let mut bench = bench();
    let set = |n: u32| format!("SET k{n} {}", "x".repeat(1000));
    bench.check(&[("CAIRN.DB SET MAXMEMORY 20000 TTL 100", "+OK")]);
    let taken = (0..40).filter(|n| reply_text(&mut bench, &set(*n)) == "+OK").count();
    assert!((15..20).contains(&taken), "{taken}");
    bench.stage(1, &[7; 5000]);
    assert!(bench.run_staged(&[b"SET", b"long", b""], &[(2, 1)]).starts_with(b"-OOM"));
    bench.db = Db(43);
    bench.check(&[(&set(99), "+OK")]);
    assert_error(&mut bench, "MOVE k99 42", "-OOM this database");
    assert_error(&mut bench, "COPY k99 z DB 42", "-OOM this database");
    bench.db = DB;
    for relative in [create_db(&mut bench, "CAIRN.DB BRANCH"), DB.relative(1)] {
        bench.db = relative;
        assert_error(&mut bench, &set(99), "-OOM this database");
    }
    bench.db = DB;
    bench.check(&[("CAIRN.DB FORGET", "+OK"), (&set(1), "+OK")]);
    bench.advance_ms(200);
    tick(&mut bench);
    assert!(bench.engine.due_databases(u64::MAX, 9).is_empty());
    bench.check(&[("DBSIZE", ":0")]);
    assert_eq!((0..40).filter(|n| reply_text(&mut bench, &set(*n)) == "+OK").count(), taken);
    bench.check(&[("CAIRN.DB SET RESET", "+OK"), ("FLUSHDB", "+OK")]);
    assert_eq!(bench.engine.store().view().role(DB).unwrap(), None);
}

#[test]
fn database_evicts_only_its_own_cold_keys() {
    let mut bench = bench();
    bench.db = Db(43);
    bench.check(&[("SET k0 other", "+OK")]);
    bench.db = DB;
    bench.check(&[("CAIRN.DB SET MAXMEMORY 20k POLICY allkeys-lru", "+OK"), ("SET hot v", "+OK")]);
    for n in 0..100 {
        bench.advance_ms(1000);
        bench.check(&[(&format!("SET k{n} {}", "x".repeat(1000)), "+OK"), ("GET hot", "$1|v")]);
        tick(&mut bench);
        assert!(bench.engine.store().view().family_bytes(DB).unwrap() <= 20_000);
        assert!(!bench.engine.has_family_over_quota());
    }
    assert_eq!(bench.engine.store().len(Db(43)), 1);
}

#[test]
fn legacy_entries_are_limited_to_16_databases() {
    let mut bench = TestEngine::before_upgrade();
    bench.check(&[("SET k v", "+OK"), ("MOVE k 16", "-ERR DB index is out of range")]);
}

struct Sent(Vec<u8>);

impl MigrationSink for Sent {
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        encode(&mut self.0)
    }
}

/// Migrates the changes since `before`, and returns the pinned state that was sent.
fn migrate(from: &mut TestEngine, to: &mut TestEngine, before: Option<&Pin>) -> Pin {
    let (now, mut sent) = (from.engine.store_mut().pin(), Sent(Vec::new()));
    let sharded = from.engine.units().sharded();
    encode_families(
        &now.view(),
        before.map(Pin::view).as_ref(),
        UnitRange::ALL,
        sharded,
        &mut sent,
    )
    .unwrap();
    to.engine.puts = Some(UnitRange::ALL);
    apply(to, &sent.0);
    let hashes = [now.view(), to.engine.store().view()].map(|view| state_hash(view).unwrap());
    assert_eq!(hashes[0], hashes[1]);
    now
}

// Promise: reference/databases.md#in-a-cluster
#[test]
fn families_migrate_under_concurrent_changes() {
    for seed in seeds(50) {
        println!("seed {seed}");
        let (mut here, mut there, mut draws, mut sent) =
            (bench(), bench(), SeededRng::new(seed), None);
        for _ in 0..150 {
            here.db =
                Db(42 + draws.below(2)).relative([0, 0, 0, 1, 16, 17, 18][draws.below(7) as usize]);
            let (n, other) = (draws.below(4), here.db.relative(16 + draws.below(3)).0);
            let line = match draws.below(24) {
                0..=7 => format!("SET k{n} {}", draws.below(3)),
                8..=11 => format!("DEL k{n}"),
                12..=13 => format!("CAIRN.DB SNAPSHOT s{n} REPLACE"),
                14 => format!("CAIRN.DB DROP s{n}"),
                15 => format!("CAIRN.DB ROLLBACK s{n}"),
                16 => "CAIRN.DB BRANCH".to_owned(),
                17 => format!("CAIRN.DB ADOPT {other}"),
                18 => "CAIRN.DB FORGET".to_owned(),
                19 => format!("CAIRN.DB SET KEEP {n}"),
                20 => "FLUSHDB".to_owned(),
                _ => {
                    sent = Some(migrate(&mut here, &mut there, sent.as_ref()));
                    continue;
                }
            };
            reply_text(&mut here, &line);
            here.advance_ms(draws.below(2));
        }
    }
}

#[test]
fn migration_preserves_block_sharing() {
    let (mut here, mut there) = (bench(), bench());
    (0..2000).for_each(|n| drop(reply_text(&mut here, &format!("SET k{n} {}", "x".repeat(500)))));
    for round in 0..10 {
        create_db(&mut here, &format!("CAIRN.DB SNAPSHOT s{round}"));
        reply_text(&mut here, &format!("SET k{round} changed"));
    }
    create_db(&mut here, "CAIRN.DB BRANCH SNAPSHOT s3");
    migrate(&mut here, &mut there, None);
    let [here, there] = [here, there].map(|bench| bench.engine.store().usage().live_bytes);
    assert!(there < here + here / 20, "{there} beside {here}");
}
