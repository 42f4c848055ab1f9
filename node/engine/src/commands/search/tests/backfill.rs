//! An index backfill completes despite concurrent changes to the index or its database.

use std::collections::VecDeque;

use cairn_protocol::resp::Writer;
use cairn_protocol::seeds::seeds;
use cairn_store::Db;

use crate::base::seeded_rng::{OpEnv, SeededRng};
use crate::commands::databases::internal::DatabaseChange;
use crate::commands::test::{TestEngine, encode};
use crate::index::postings::RUN;
use crate::index::{catalogue, incremental_update};
use crate::{
    BackfillBatch, EvictingKeys, Eviction, EvictionPolicy, check_indexes, encode_exec, state_hash,
};

pub(super) fn reply_text(fixture: &mut TestEngine, line: &str) -> String {
    String::from_utf8_lossy(&fixture.run_line(line)).trim_end().replace("\r\n", "|")
}

/// Returns the backfill batch that a leader would propose next.
fn next_slice(fixture: &TestEngine) -> Option<BackfillBatch> {
    let due = fixture.engine.due_databases(fixture.now_ms(), usize::MAX);
    fixture.next_to_index(Db::classic().chain(due))
}

/// Backfills all indexes of all databases, as a leader would.
pub(super) fn backfill_all(fixture: &mut TestEngine) {
    while let Some(slice) = next_slice(fixture) {
        assert_eq!(fixture.internal(|out| slice.encode(out)), b"+OK\r\n");
    }
}

pub(super) fn index_errors(fixture: &TestEngine) -> Vec<String> {
    check_indexes(fixture.engine.store()).expect("sound").wrong
}

/// Creates an engine from before or after the upgrade to version 4, with `keys` hashes in `db`.
pub(super) fn with_keys(is_switched: bool, db: Db, keys: u32) -> TestEngine {
    let mut fixture = if is_switched { TestEngine::new() } else { TestEngine::before_upgrade() };
    fixture.engine.begin_entry(3);
    fixture.db = db;
    (0..keys).for_each(|n| drop(reply_text(&mut fixture, &format!("HSET k{n} t red u blue"))));
    fixture
}

pub(super) fn count(fixture: &mut TestEngine, query: &str) -> String {
    reply_text(fixture, &format!("FT.SEARCH i {query} LIMIT 0 0"))
}

// Promise: reference/search.md#missing-results
#[test]
#[ignore = "slow"]
fn a_slice_that_was_chosen_before_a_change_leaves_no_key_out() {
    let cases: [(&[&str], &[&str]); 4] = [
        (&[], &["FT.ALTER i SCHEMA ADD u TAG"]),
        (&["CAIRN.DB SNAPSHOT s"], &["CAIRN.DB ROLLBACK s"]),
        (&["CAIRN.SNAPSHOT CREATE s"], &["CAIRN.SNAPSHOT ROLLBACK s"]),
        (&["CAIRN.DB BRANCH"], &["CAIRN.DB ADOPT BRANCH"]),
    ];
    for ((before, meanwhile), db) in cases.iter().flat_map(|it| [(it, Db(0)), (it, Db(42))]) {
        // Entries from before the upgrade replay unchanged, and still skip keys.
        for is_switched in [false, true] {
            let mut fixture = with_keys(is_switched, db, 300);
            reply_text(&mut fixture, "FT.CREATE i SCHEMA t TAG");
            before.iter().for_each(|line| drop(reply_text(&mut fixture, line)));
            let first = next_slice(&fixture).expect("keys wait");
            fixture.internal(|out| first.encode(out));
            let second = next_slice(&fixture).expect("keys wait");
            for line in *meanwhile {
                let line = line.replace("BRANCH", &db.relative(16).0.to_string());
                assert_eq!(reply_text(&mut fixture, &line), "+OK");
            }
            fixture.internal(|out| second.encode(out));
            backfill_all(&mut fixture);
            let query = if before.is_empty() { "@u:{blue}" } else { "@t:{red}" };
            assert_eq!(
                count(&mut fixture, query) == "*1|:300",
                is_switched,
                "{meanwhile:?} in {db}"
            );
            assert_eq!(index_errors(&fixture).is_empty(), is_switched, "{meanwhile:?} in {db}");
        }
    }
}

#[test]
fn backfill_covers_keys_restored_by_rollback() {
    let mut fixture = with_keys(true, Db(0), 20);
    fixture.check(&[("FT.CREATE i SCHEMA t TAG", "+OK"), ("CAIRN.SNAPSHOT CREATE s", "+OK")]);
    fixture.check(&[("DEL k1 k2", ":2")]);
    let slice = next_slice(&fixture).expect("keys wait");
    fixture.check(&[("CAIRN.SNAPSHOT ROLLBACK s", "+OK")]);
    fixture.internal(|out| slice.encode(out));
    backfill_all(&mut fixture);
    assert_eq!(count(&mut fixture, "*"), "*1|:20");
}

// Promise: reference/search.md#missing-results
#[test]
fn backfill_continues_in_a_snapshot() {
    let mut fixture = with_keys(true, Db(42), 10);
    for line in ["FT.CREATE i SCHEMA t TAG", "CAIRN.DB SNAPSHOT s", "FLUSHDB"] {
        reply_text(&mut fixture, line);
    }
    backfill_all(&mut fixture);
    fixture.db = Db(42).relative(16);
    assert_eq!(count(&mut fixture, "*"), "*1|:10");
    fixture.internal(|out| DatabaseChange::Maintain.encode(out, Db(42).relative(16)));
    assert!(!fixture.engine.due_databases(fixture.now_ms(), 10).contains(&fixture.db));
}

#[test]
fn a_new_field_may_have_the_name_of_an_option() {
    for field in ["weight NUMERIC", "sortable TAG", "noindex AS n TAG", "SEPARATOR TEXT"] {
        let mut fixture = with_keys(true, Db(0), 3);
        let alter = format!("FT.ALTER i SCHEMA ADD {field}");
        fixture.check(&[("FT.CREATE i SCHEMA t TEXT", "+OK"), (&alter, "+OK")]);
        backfill_all(&mut fixture);
        assert_eq!(count(&mut fixture, "red"), "*1|:3", "{field}");
    }
    // The same definition written by an earlier build is unreadable. The check reports it, and it
    // can still be dropped.
    let mut fixture = with_keys(false, Db(0), 3);
    let alter = ("FT.ALTER i SCHEMA ADD weight NUMERIC", "+OK");
    fixture.check(&[("FT.CREATE i SCHEMA t TEXT", "+OK"), alter]);
    assert!(index_errors(&fixture)[0].contains("cannot be read"));
    assert!(reply_text(&mut fixture, "FT.DROPINDEX i").starts_with("-ERR"));
    fixture.engine.store_mut().enable_engine_v4();
    fixture.check(&[("FT.DROPINDEX i", "+OK"), ("FT._LIST", "*0")]);
}

// Promise: reference/search.md#verifying-indexes
#[test]
fn the_check_finds_each_way_in_which_an_index_differs_from_its_keys() {
    type Fault = fn(&mut cairn_store::Edit<'_>) -> cairn_store::Result<()>;
    let faults: [(Fault, &str); 5] = [
        (|edit| edit.remove_named(b"kk1").map(drop), "lacks 1 of its keys, such as 'k1'"),
        (
            |edit| edit.remove_named_between(&[RUN], &[RUN + 1]),
            "has other values than 2 of its keys",
        ),
        (|edit| edit.list_remove(0, 1), "has other values than 1 of its keys, such as 'k1'"),
        (
            |edit| edit.put_named(b"gone", b"").map(drop),
            "has 8 entries, and its keys account for 7",
        ),
        (
            |edit| {
                let state = incremental_update::IndexState::of(&edit.tree()?)?;
                edit.set_words(incremental_update::IndexState { documents: 3, ..state }.words())
            },
            "counts 3 documents",
        ),
    ];
    let create = "FT.CREATE i SCHEMA t TAG v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
    for (fault, told) in faults {
        let mut fixture = with_keys(true, Db(42), 2);
        fixture.check(&[(create, "+OK"), ("HSET k1 v ab", ":1"), ("HSET refused v abc", ":1")]);
        backfill_all(&mut fixture);
        reply_text(&mut fixture, "CAIRN.DB SNAPSHOT right");
        assert_eq!(index_errors(&fixture), [""; 0]);
        let (index, _) = catalogue::find(&fixture.engine.store().view(), Db(42), b"i").unwrap();
        index.edit(fixture.engine.store_mut(), fault).expect("sound");
        for line in ["CAIRN.DB SNAPSHOT s", "CAIRN.DB BRANCH", "CAIRN.SNAPSHOT CREATE all"] {
            reply_text(&mut fixture, line);
        }
        let found = index_errors(&fixture);
        assert_eq!(found.len(), 6, "{found:#?}");
        assert!(found.iter().all(|it| it.contains(told) && it.contains(create)), "{found:#?}");
        assert!(found[1].contains("of the snapshot 's' of database 42"), "{found:#?}");
        assert!(found[5].contains("of the branch") && found[5].contains("'all'"), "{found:#?}");
        // The suggested repair works.
        fixture.check(&[("FT.DROPINDEX i", "+OK"), (create, "+OK")]);
        backfill_all(&mut fixture);
        assert_eq!(index_errors(&fixture).len(), 5);
    }
}

#[test]
#[ignore = "slow"]
fn a_definition_is_parsed_when_it_changes_and_not_for_other_commands() {
    const INDEXES: usize = 200;
    for db in [Db(0), Db(42)] {
        let mut fixture = with_keys(true, db, 1);
        let before = catalogue::PARSED.get();
        for n in 0..INDEXES {
            fixture.check(&[(&format!("FT.CREATE i{n} PREFIX 1 p{n}: SCHEMA t TAG"), "+OK")]);
            fixture.check(&[(&format!("HSET p{n}:1 t red"), ":1")]);
            backfill_all(&mut fixture);
            reply_text(&mut fixture, "CAIRN.DB SNAPSHOT s REPLACE");
        }
        (0..INDEXES).for_each(|n| fixture.check(&[(&format!("FT.DROPINDEX i{n}"), "+OK")]));
        let parsed = catalogue::PARSED.get() - before;
        assert!(parsed <= 4 * INDEXES, "{parsed} in {db}");
    }
}

const DATABASES: [Db; 7] = [
    Db(0),
    Db(1),
    Db(0).relative(16),
    Db(42),
    Db(42).relative(1),
    Db(42).relative(16),
    Db(42).relative(17),
];

/// Generates a random command that may affect an index of the database.
fn random_command(draws: &mut SeededRng, db: Db) -> String {
    let (key, other, n) = (draws.below(16), draws.below(16), draws.below(4));
    let (name, beside) = (["i", "j"][draws.below(2) as usize], db.relative(0).0);
    let second = if db.is_flat() { db.relative(1).0 } else { 1 };
    match draws.below(48) {
        0..=13 => format!("HSET k{key} t t{n} f{n} w{other} v {n}{}", draws.below(11)),
        14 => format!("HDEL k{key} t f{n}"),
        15 | 16 => format!("DEL k{key}"),
        17 => format!("RENAME k{key} k{other}"),
        18 => format!("MOVE k{key} {second}"),
        19 => format!("PEXPIRE k{key} {other}"),
        20 => format!("HPEXPIRE k{key} {other} FIELDS 1 t"),
        21..=23 => "FT.CREATE i PREFIX 2 k k1 SCHEMA t TAG INDEXMISSING".to_owned(),
        24 | 25 => format!(
            "FT.CREATE j{} SCHEMA v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2",
            if n == 0 { " SKIPINITIALSCAN" } else { "" }
        ),
        26..=29 => format!(
            "FT.ALTER {name} SCHEMA ADD f{n} {}",
            ["TEXT", "TAG", "TAG", "NUMERIC"][n as usize]
        ),
        30 => format!("FT.DROPINDEX {name}{}", if n == 0 { " DD" } else { "" }),
        31 => format!("FT.ALIASUPDATE a{n} {name}"),
        32 => format!("FT.ALIASDEL a{n}"),
        33 | 34 => format!("CAIRN.DB SNAPSHOT s{} REPLACE", n % 2),
        35..=37 => format!("CAIRN.DB ROLLBACK s{}", n % 2),
        38 if n < 2 => "CAIRN.DB BRANCH".to_owned(),
        39 | 40 => format!("CAIRN.DB ADOPT {}", db.relative(16 + n).0),
        41 | 42 => format!("SWAPDB {beside} {second}"),
        43 if key < 4 => {
            ["FLUSHDB", "FLUSHDB", "CAIRN.DB FORGET", "FLUSHALL"][n as usize].to_owned()
        }
        44 => ["CAIRN.SNAPSHOT CREATE s", "CAIRN.SNAPSHOT DROP s"][usize::from(n == 0)].to_owned(),
        45 => "CAIRN.SNAPSHOT ROLLBACK s".to_owned(),
        _ => format!("HSET k{key} t t{n}"),
    }
}

/// Executes commands speculatively, pausing for the leader to pick backfill work, and rolls them
/// back.
fn run_speculatively(fixture: &mut TestEngine, db: Db, lines: &[String]) {
    fixture.engine.begin_speculation(true);
    for line in lines.iter().filter(|line| !line.starts_with("CAIRN.")) {
        let (mut op, at) = (Vec::new(), OpEnv { now_ms: fixture.now_ms(), seed: 0 });
        encode(&mut op, db, line);
        let op = cairn_protocol::op::OpRef::decode(&op).expect("an operation");
        fixture.engine.apply(&op, &at, &mut Writer::suppressed()).expect("sound");
        fixture.engine.pause_speculation();
        next_slice(fixture);
        fixture.engine.resume_speculation();
    }
    fixture.engine.end_speculation().expect("sound");
}

/// Uses a leader whose backfill batches are applied late, and a replica that reloads all
/// definitions for each operation.
// Promise: reference/search.md#index-consistency
#[test]
fn indexes_stay_consistent_during_backfill() {
    for seed in seeds(6) {
        println!("seed {seed}");
        let (mut draws, mut leader, mut replica) =
            (SeededRng::new(seed), TestEngine::new(), TestEngine::new());
        let mut proposed = VecDeque::new();
        let databases = &DATABASES[[0..3, 3..7, 0..7][seed as usize % 3].clone()];
        for step in 0..600 {
            let db = databases[draws.below(databases.len() as u64) as usize];
            let (lines, mut op) =
                ([random_command(&mut draws, db), random_command(&mut draws, db)], Vec::new());
            match draws.below(16) {
                0..=2 => proposed.extend(next_slice(&leader).map(|it| it.first(1 + step % 4))),
                3..=5 => proposed.pop_front().iter().for_each(|it| it.encode(&mut op)),
                6 if step % 2 == 0 => run_speculatively(&mut leader, db, &lines),
                6 => crate::encode_reclaim(&mut op, 3),
                7 if lines.iter().all(|line| !line.starts_with("CAIRN.SNAPSHOT")) => {
                    let mut body = Vec::new();
                    lines.iter().for_each(|line| encode(&mut body, db, line));
                    encode_exec(&mut op, &body);
                }
                8 if step % 2 == 0 => DatabaseChange::Maintain.encode(&mut op, db),
                _ => encode(&mut op, db, &lines[0]),
            }
            if op.is_empty() {
                continue;
            }
            replica.engine.reload_indexes();
            let replies = [&mut leader, &mut replica].map(|fixture| {
                fixture.advance_ms(1);
                fixture.internal(|out| out.extend_from_slice(&op))
            });
            assert_eq!(replies[0], replies[1], "step {step} in {db}: {lines:?}");
            if step % 10 == 0 {
                assert_eq!(index_errors(&leader), [""; 0], "step {step}");
            }
        }
        let hashes = [&leader, &replica].map(|it| state_hash(it.engine.store().view()).unwrap());
        assert_eq!(hashes[0], hashes[1]);
        backfill_all(&mut leader);
        assert_eq!(index_errors(&leader), [""; 0]);
        leader.engine.reload_indexes();
        let waits = &mut |db, _: &_| {
            assert!(!leader.engine.needs_backfill(db), "an index of {db} is never filled");
            Ok(true)
        };
        leader.engine.store().view().databases(0, waits).expect("sound");
    }
}

/// Creates hashes with the given tag counts, then an index that has each tag in fifty fields.
fn with_wide_index(db: Db, limit_bytes: u64, tags: &[u32]) -> TestEngine {
    let mut fixture = with_keys(true, db, 0);
    set_limit(&mut fixture, limit_bytes);
    for (n, tags) in tags.iter().enumerate() {
        // Tags with little in common are not shortened by prefix compression.
        let tags: String = (0..*tags).map(|tag| format!(",{n:02}{tag:x<38}")).collect();
        assert_eq!(reply_text(&mut fixture, &format!("HSET k{n} t red{tags} n 1")), ":2");
    }
    let fields: String = (0..50).map(|n| format!(" t AS t{n} TAG")).collect();
    assert_eq!(reply_text(&mut fixture, &format!("FT.CREATE i SCHEMA n NUMERIC{fields}")), "+OK");
    backfill_all(&mut fixture);
    fixture
}

/// Sets the selected database's memory limit, or the shard's if that is database 0.
fn set_limit(fixture: &mut TestEngine, bytes: u64) {
    match fixture.db {
        Db(0) => fixture.engine.store_mut().set_limit_bytes(bytes),
        _ => assert_eq!(reply_text(fixture, &format!("CAIRN.DB SET MAXMEMORY {bytes}")), "+OK"),
    }
}

// Promise: reference/search.md#missing-results
#[test]
#[ignore = "slow"]
fn an_existing_key_that_outgrows_a_limit_is_left_out_and_named() {
    for db in [Db(0), Db(42)] {
        let mut fixture = with_wide_index(db, 2 << 20, &[1, 1000, 40]);
        assert_eq!(count(&mut fixture, "@t49:{red}"), "*1|:2");
        assert!(reply_text(&mut fixture, "FT.INFO i").contains("raise the memory limit"));
        assert_eq!(reply_text(&mut fixture, "HDEL k1 n"), ":1");
        assert_eq!(count(&mut fixture, "@t49:{red}"), "*1|:2");
        assert_eq!(index_errors(&fixture), [""; 0]);
    }
}

/// Every word changes position, so all postings are rewritten.
#[test]
#[ignore = "slow"]
fn a_large_document_stays_in_its_index_when_its_first_word_goes() {
    let mut fixture = with_keys(true, Db(0), 0);
    set_limit(&mut fixture, 16 << 20);
    let fields: String = (0..50).map(|n| format!(" $.t[*] AS t{n} TEXT")).collect();
    assert_eq!(reply_text(&mut fixture, &format!("FT.CREATE i ON JSON SCHEMA{fields}")), "+OK");
    let words: String = (0..1800).map(|word| format!(",\"w{word:039}\"")).collect();
    assert_eq!(reply_text(&mut fixture, &format!(r#"JSON.SET k $ {{"t":["red"{words}]}}"#)), "+OK");
    assert_eq!(reply_text(&mut fixture, "JSON.DEL k $.t[0]"), ":1");
    assert_eq!(count(&mut fixture, "*"), "*1|:1");
}

#[test]
fn a_document_that_was_left_out_stays_out_when_a_part_of_it_goes() {
    let mut fixture = with_keys(true, Db(0), 0);
    set_limit(&mut fixture, 8 << 20);
    let tags: String = (0..1000).map(|tag| format!(",\"{tag:040}\"")).collect();
    assert_eq!(
        reply_text(&mut fixture, &format!(r#"JSON.SET k $ {{"n":1,"t":["red"{tags}]}}"#)),
        "+OK"
    );
    let fields: String = (0..50).map(|n| format!(" $.t[*] AS t{n} TAG")).collect();
    assert_eq!(
        reply_text(&mut fixture, &format!("FT.CREATE i ON JSON SCHEMA $.n NUMERIC{fields}")),
        "+OK"
    );
    backfill_all(&mut fixture);
    assert_eq!(reply_text(&mut fixture, "JSON.DEL k $.n"), ":1");
    assert_eq!(count(&mut fixture, "@t49:{red}"), "*1|:0");
}

// Promise: reference/search.md#missing-results
#[test]
#[ignore = "slow"]
fn backfill_pauses_at_the_memory_limit_and_resumes() {
    for db in [Db(0), Db(42)] {
        let mut fixture = with_wide_index(db, 1 << 20, &[100; 20]);
        assert!(fixture.engine.needs_backfill(db));
        assert!(fixture.engine.store().content_bytes() < 3 << 20);
        // Entries set the pool's clock, and the leader runs due database maintenance.
        let now_ms = fixture.now_ms();
        fixture.engine.store_mut().set_clock_ms(now_ms);
        fixture.internal(|out| DatabaseChange::Maintain.encode(out, db));
        assert_eq!(fixture.engine.due_databases(fixture.now_ms(), 1), []);
        set_limit(&mut fixture, 32 << 20);
        fixture.advance_ms(2000);
        backfill_all(&mut fixture);
        assert_eq!(count(&mut fixture, "@t49:{red}"), "*1|:20");
        assert_eq!(index_errors(&fixture), [""; 0]);
    }
}

#[test]
#[ignore = "slow"]
fn the_index_of_a_snapshot_stays_near_the_limit_of_its_family() {
    let mut fixture = with_wide_index(Db(42), 1 << 20, &[100; 40]);
    reply_text(&mut fixture, "CAIRN.DB SNAPSHOT s");
    assert_eq!(reply_text(&mut fixture, "FLUSHDB"), "+OK");
    fixture.advance_ms(2000);
    assert!(fixture.engine.needs_backfill(Db(42).relative(16)));
    assert_eq!(next_slice(&fixture), None);
}

#[test]
#[ignore = "slow"]
fn an_evicted_document_counts_with_its_share_of_the_index() {
    let rules = Eviction { policy: EvictionPolicy::AllKeysLru, samples: 5 };
    for db in [Db(0), Db(42)] {
        let fixture = with_wide_index(db, 32 << 20, &[10; 20]);
        let (tenth, draw) = (fixture.engine.store().content_bytes() / 10, (fixture.now_ms(), 1));
        let victims = fixture.engine.choose_victims(rules, tenth, draw, &EvictingKeys::default());
        assert!((2..=3).contains(&victims.expect("sound").len()), "in {db}");
    }
}
