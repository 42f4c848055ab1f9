//! Large values migrate as patches. The source shard is the model for the target.

use cairn_engine::{
    ExpiryCursor, MigrationSink, UnitsChange, check_indexes, databases_in, encode_changes,
    encode_exec, encode_expire, encode_expire_fields, encode_put, encode_units, state_hash,
    value_hash,
};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, encode_op, operations};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::{Db, Pin, Record, Type, View};

use crate::harness::{Replica, Rng, seeds};

const START_MS: u64 = 1_700_000_000_000;
const ATTEMPT: u64 = 7;
const KINDS: [&str; 11] = [
    "string",
    "hash",
    "ordered",
    "set",
    "zset",
    "list",
    "blobs",
    "stream",
    "json",
    "vectors",
    "suggestions",
];

fn run(shard: &mut Replica, line: &str) -> String {
    let argv: Vec<Vec<u8>> = line.split_whitespace().map(Vec::from).collect();
    String::from_utf8_lossy(&shard.run(&argv)).into_owned()
}

fn run_ok(shard: &mut Replica, line: &str) {
    let reply = run(shard, line);
    assert!(!reply.starts_with('-'), "{line:.60}: {reply}");
}

/// All keys share a slot, so that they are one unit in database 0 too.
fn key_of(kind: &str) -> String {
    format!("{{k}}{kind}")
}

fn text(rng: &mut Rng, bytes: u64) -> String {
    format!("w{:07}", rng.below(10_000_000)).repeat(1 + bytes as usize / 8)
}

/// Adds or overwrites `count` elements.
fn grow(shard: &mut Replica, rng: &mut Rng, kind: &str, count: u64) {
    let key = key_of(kind);
    match kind {
        "stream" => drop(run(shard, &format!("XGROUP CREATE {key} g 0 MKSTREAM"))),
        "json" => run_ok(shard, &format!(r#"JSON.SET {key} $ {{"t":"red","a":[]}} NX"#)),
        _ => {}
    }
    for _ in 0..count {
        let (n, value, end) = (rng.below(2000), text(rng, 90), ["L", "R"][rng.below(2) as usize]);
        let line = match kind {
            "string" => format!("APPEND {key} {}", text(rng, 400)),
            "hash" => format!("HSET {key} f{n} {value} t {n}"),
            "ordered" => format!("HSET {key} f{} {value:.50}", n % 100),
            "set" => format!("SADD {key} m{n} {value}"),
            "zset" => {
                format!("ZADD {key} {} m{n} {n} {value}", ["0", "-0", "1.5"][rng.below(3) as usize])
            }
            "list" => format!("{end}PUSH {key} {value} {} {value}x", n % 9),
            "blobs" if n % 8 > 0 => format!("{end}PUSH {key} {}", n % 9),
            "blobs" => format!("{end}PUSH {key} {}", text(rng, n * 9)),
            "stream" => format!("XADD {key} * f {value}"),
            "json" => format!(r#"JSON.ARRAPPEND {key} $.a "{value}{value}""#),
            "vectors" => format!("VADD {key} VALUES 3 {n} {} 1 e{n}", rng.below(99)),
            _ => format!("FT.SUGADD {key} s{n} {n} PAYLOAD {value}"),
        };
        run_ok(shard, &line);
    }
}

/// Returns a command that changes or removes existing elements. It may fail if there are none.
fn edit(rng: &mut Rng, kind: &str) -> String {
    let (key, n, value) = (key_of(kind), rng.below(100), text(rng, 20));
    let names = |prefix| (n..n + 40).map(|n| format!(" {prefix}{n}")).collect::<String>();
    match (kind, rng.below(4)) {
        ("string", 0) => format!("SET {key} {}", text(rng, n * 999)),
        ("string", _) => format!("SETRANGE {key} {} {value}", n * 3000),
        ("hash" | "ordered", 0) => format!("HDEL {key} {}", names("f")),
        ("hash" | "ordered", 1) => format!("HPERSIST {key} FIELDS 40 {}", names("f")),
        ("hash" | "ordered", _) => format!("HPEXPIRE {key} {n} FIELDS 40 {}", names("f")),
        ("set", _) => format!("SPOP {key} {}", n * 9),
        ("zset", _) => format!("ZREMRANGEBYRANK {key} {n} {}", n * 9),
        ("list" | "blobs", 0) => format!("LTRIM {key} {n} -{n}"),
        ("list" | "blobs", 1) => format!("LREM {key} 0 {}", n % 9),
        ("list" | "blobs", 2) => format!("LINSERT {key} AFTER {} {value}", n % 9),
        ("list" | "blobs", _) => format!("LSET {key} {n} {value}"),
        ("stream", 0) => format!("XTRIM {key} MAXLEN {}", n % 4 * 200),
        ("stream", 1) => format!("XGROUP DELCONSUMER {key} g c{}", n % 3),
        ("stream", _) => format!("XREADGROUP GROUP g c{} COUNT {} STREAMS {key} >", n % 3, n * 9),
        ("json", 0) => format!("JSON.ARRTRIM {key} $.a {n} -{n}"),
        ("json", _) => format!(r#"JSON.SET {key} $.t "{value}""#),
        ("vectors", _) => format!("VREM {key} e{n}"),
        _ => format!("FT.SUGDEL {key} s{n}"),
    }
}

/// Proposes the expiry of every key and field, whatever a leader would select.
fn expire_all(shard: &mut Replica) {
    for key in KINDS.map(key_of) {
        let db = shard.db;
        shard.propose(|out| encode_expire(out, db, [key.as_bytes()]), 0);
        shard.propose(|out| encode_expire_fields(out, db, key.as_bytes(), 1000), 0);
    }
}

/// Describes everything about a stored key that its copy must share.
fn describe(view: &View<'_>, record: &Record<'_>) -> String {
    let mut order = Vec::new();
    if let Some(tree) = view.tree(record).filter(|it| record.ty() == Type::Hash && it.len() <= 100)
    {
        tree.for_each_ordered(&mut |field| {
            order.push(field.key()?.escape_ascii().to_string());
            Ok(true)
        })
        .unwrap();
    }
    format!(
        "{:?} {} bytes, digest {}, {order:?}",
        record.meta,
        record.bytes(),
        value_hash(view, record).unwrap()
    )
}

/// A migration of the unit of the source's selected database.
struct Migration {
    from: Replica,
    to: Replica,
    run: UnitRange,
    sent: Option<Pin>,
    ops: Vec<Vec<u8>>,
}

impl MigrationSink for Migration {
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut op = Vec::new();
        encode(&mut op).map(|()| self.ops.push(op))
    }
}

impl Migration {
    fn begin(db: Db) -> Migration {
        let (mut from, mut to, unit) =
            (Replica::new(START_MS), Replica::new(START_MS), Unit::of(db.0, b"{k}"));
        let run = UnitRange { first: unit, last: unit };
        (from.db, to.db) = (db, db);
        to.engine.start_without_units();
        to.propose(|out| encode_units(out, UnitsChange::BeginImport(ATTEMPT), run, 0), 0);
        to.checkpoint();
        Migration { from, to, run, sent: None, ops: Vec::new() }
    }

    /// Returns the operations of the next pass.
    fn encode(&mut self) -> Vec<Vec<u8>> {
        let (now, before) = (self.from.engine.store_mut().pin(), self.sent.take());
        encode_changes(&now.view(), before.as_ref().map(Pin::view).as_ref(), self.run, self)
            .unwrap();
        self.sent = Some(now);
        std::mem::take(&mut self.ops)
    }

    fn import(&mut self, op: &[u8]) -> Result<(), String> {
        let mut body = Vec::new();
        encode_put(&mut body, ATTEMPT, self.run);
        body.extend_from_slice(op);
        let reply = String::from_utf8(self.to.propose(|out| encode_exec(out, &body), 0)).unwrap();
        if reply.lines().any(|line| line.starts_with('-')) { Err(reply) } else { Ok(()) }
    }

    /// Runs a pass, calling `between` after each operation. Returns the bytes sent.
    fn pass(&mut self, mut between: impl FnMut(&mut Replica)) -> usize {
        let ops = self.encode();
        for op in &ops {
            assert!(op.len() < 64 << 10, "an operation of {} bytes", op.len());
            let estimate = self.to.engine.estimate(operations(op));
            let pool_bytes = estimate.demand(self.to.engine.store()).bytes;
            let before = self.to.engine.store().usage().live_bytes;
            self.import(op).unwrap();
            let grown = self.to.engine.store().usage().live_bytes.saturating_sub(before);
            // The reserve covers the slot tables that a database's first key creates.
            assert!(
                !is_patch(op) || grown <= pool_bytes + (8 << 10),
                "{grown} bytes, {estimate:?}"
            );
            between(&mut self.to);
        }
        self.assert_large_values_are_equal();
        ops.iter().map(Vec::len).sum()
    }

    fn assert_large_values_are_equal(&self) {
        let views = [&self.from, &self.to].map(|shard| shard.engine.store().view());
        for db in databases_in(&views[0], self.run).unwrap().into_iter().chain([self.to.db]) {
            for key in KINDS.map(key_of) {
                let [here, there] = views.map(|it| it.get(db, &it.key(key.as_bytes())).unwrap());
                if here.is_none_or(|record| record.is_patchable()) {
                    assert_eq!(
                        there.map(|it| describe(&views[1], &it)),
                        here.map(|it| describe(&views[0], &it)),
                        "{key} in {db}"
                    );
                }
            }
        }
    }

    fn finish(&mut self) {
        let finish =
            |out: &mut _| encode_units(out, UnitsChange::FinishImport(ATTEMPT), self.run, 0);
        assert_eq!(self.to.propose(finish, 0), b":1\r\n");
        self.to.assert_consistent();
        assert_eq!(check_indexes(self.to.engine.store()).unwrap().wrong, [""; 0]);
    }

    /// Asserts that the target's pool is at most a tenth larger than the source's.
    fn assert_sharing_is_kept(&self) {
        let [here, there] = [&self.from, &self.to].map(|it| it.engine.store().usage().live_bytes);
        println!("{here} bytes on the source, {there} on the target");
        assert!(there < here + here / 10);
    }
}

fn is_patch(op: &[u8]) -> bool {
    OpRef::decode(op).unwrap().command == CommandId::InternalPatch
}

/// Migrates `db` while its values change and expire, and the target restarts.
fn migrate_under_changes(db: Db, seed: u64) {
    println!("seed {seed}, {db}");
    let (mut it, rng) = (Migration::begin(db), &mut Rng(seed));
    if db != Db(0) {
        run_ok(&mut it.from, "FT.CREATE h SCHEMA t TAG f1 TEXT");
        run_ok(&mut it.from, "FT.CREATE j ON JSON SCHEMA $.t AS t TAG $.a[-1] AS a TAG");
    }
    KINDS.iter().for_each(|kind| grow(&mut it.from, rng, kind, 400));
    for _ in 0..6 {
        for _ in 0..40 {
            let (kind, n) = (KINDS[rng.below(KINDS.len() as u64) as usize], rng.below(3));
            let (shard, key) = (&mut it.from, key_of(kind));
            shard.now_ms += n;
            match rng.below(24) {
                0 => run_ok(shard, &format!("PEXPIRE {key} {}", rng.below(200))),
                1 => run_ok(shard, &format!("PERSIST {key}")),
                2 => expire_all(shard),
                3 => {
                    run_ok(shard, &format!("DEL {key}"));
                    grow(shard, rng, kind, n * 200);
                }
                4 | 5 if db != Db(0) => run_ok(shard, &format!("CAIRN.DB SNAPSHOT s{n} REPLACE")),
                6 if db != Db(0) => drop(run(shard, &format!("CAIRN.DB ROLLBACK s{n}"))),
                7..12 => grow(shard, rng, kind, [1, 10, 200][n as usize]),
                _ => drop(run(shard, &edit(rng, kind))),
            }
        }
        // The target's clock is ahead, so it sees TTLs pass that the source still extends.
        it.to.now_ms = it.from.now_ms + 100;
        it.pass(|target| match rng.below(60) {
            0..10 => expire_all(target),
            10..14 => target.checkpoint(),
            14 => target.crash_and_recover(),
            15 => target.assert_consistent(),
            16 => drop(state_hash(target.engine.store().view()).unwrap()),
            _ => {}
        });
    }
    it.finish();
    it.from.now_ms = it.to.now_ms;
    for line in [
        "DBSIZE",
        "HSET {k}ordered new 1",
        "HKEYS {k}ordered",
        "XPENDING {k}stream g",
        "VSIM {k}vectors VALUES 3 1 2 3",
    ] {
        assert_eq!(run(&mut it.to, line), run(&mut it.from, line), "{line}");
    }
}

#[test]
fn large_values_of_a_slot_migrate_under_changes() {
    seeds(20).for_each(|seed| migrate_under_changes(Db(0), seed));
}

#[test]
#[ignore = "slow"]
fn large_values_with_snapshots_and_indexes_migrate_under_changes() {
    for seed in seeds(20) {
        migrate_under_changes(Db([3, 42][seed as usize % 2]), seed);
    }
}

// Promise: reference/databases.md#in-a-cluster
#[test]
#[ignore = "slow"]
fn a_hash_with_24_snapshots_is_sent_and_stored_once() {
    let (mut it, rng) = (Migration::begin(Db(42)), &mut Rng(1));
    (0..1500)
        .for_each(|n| run_ok(&mut it.from, &format!("HSET {{k}}hash f{n} {}", text(rng, 4000))));
    for n in 0..24 {
        run_ok(&mut it.from, &format!("CAIRN.DB SNAPSHOT s{n}"));
        run_ok(&mut it.from, &format!("HSET {{k}}hash f{n} changed"));
    }
    let sent_bytes = it.pass(|_| {});
    assert!(sent_bytes < 6_100_000, "{sent_bytes}");
    it.finish();
    it.assert_sharing_is_kept();
}

#[test]
#[ignore = "slow"]
fn small_changes_to_every_type_are_sent_as_differences() {
    for kind in KINDS.into_iter().filter(|kind| *kind != "ordered") {
        let (mut it, rng) = (Migration::begin(Db(42)), &mut Rng(1));
        grow(&mut it.from, rng, kind, 2000);
        for n in 0..3 {
            run_ok(&mut it.from, &format!("CAIRN.DB SNAPSHOT s{n}"));
            grow(&mut it.from, rng, kind, 2);
        }
        let all_bytes = it.pass(|_| {});
        it.assert_sharing_is_kept();
        // Shift the sequences, and change them at both ends and in the middle.
        for line in ["LPOP K 300", "LSET K 700 x", "XTRIM K MAXLEN 1700", "JSON.DEL K $.a[900]"] {
            run(&mut it.from, &line.replace('K', &key_of(kind)));
        }
        grow(&mut it.from, rng, kind, 2);
        let changed_bytes = it.pass(|_| {});
        println!("{kind}: {all_bytes} bytes, then {changed_bytes}");
        // The unit of a difference is a chunk, an element or a block of vectors.
        assert!(changed_bytes < all_bytes / 10);
        it.finish();
    }
}

#[test]
fn an_imported_value_expires_only_after_the_cutover() {
    let (mut it, rng) = (Migration::begin(Db(0)), &mut Rng(1));
    let other = Unit::of(0, b"other");
    for change in [UnitsChange::BeginImport(1), UnitsChange::FinishImport(1)] {
        it.to.propose(
            |out| encode_units(out, change, UnitRange { first: other, last: other }, 0),
            0,
        );
    }
    run_ok(&mut it.to, "SET other 1");
    grow(&mut it.from, rng, "set", 400);
    run_ok(&mut it.from, "PEXPIRE {k}set 5");
    run_ok(&mut it.from, "HSETEX {k}hash PX 5 FIELDS 1 f v");
    it.to.now_ms += 1000;
    it.pass(expire_all);
    let has_expired =
        |it: &Replica| !it.engine.expired(it.now_ms, &mut ExpiryCursor::default(), 9).is_empty();
    assert!(!has_expired(&it.to));
    assert_eq!(run(&mut it.to, "DBSIZE"), ":1\r\n");
    it.finish();
    assert!(has_expired(&it.to));
    expire_all(&mut it.to);
    assert_eq!(it.to.engine.store().len(Db(0)), 1);
}

#[test]
fn misplaced_and_truncated_patches_are_rejected() {
    let mut it = Migration::begin(Db(0));
    grow(&mut it.from, &mut Rng(1), "list", 400);
    let ops = it.encode();
    assert!(it.to.propose(|out| out.extend(&ops[0]), 0).starts_with(b"-ERR"), "outside an import");
    assert!(it.import(&ops[1]).is_err(), "without its base");
    it.import(&ops[0]).unwrap();
    for op in &ops[1..] {
        for at in [2, 3] {
            let (mut words, mut cut): (Vec<_>, _) =
                (OpRef::decode(op).unwrap().argv().iter().collect(), Vec::new());
            words[at].split_off_last();
            encode_op(&mut cut, CommandId::InternalPatch, 0, Argv::from(&words[..]));
            assert!(it.import(&cut).is_err(), "truncated");
        }
        it.import(op).unwrap();
        assert!(it.import(op).is_err(), "repeated");
    }
    it.assert_large_values_are_equal();
}
