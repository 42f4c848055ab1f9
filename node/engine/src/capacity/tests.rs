use cairn_store::Db;

use crate::commands::internal::{encode_memory, encode_stage};
use crate::commands::test::{self, TestEngine};
use crate::entry::transaction::{encode_exec, encode_script_writes};
use crate::keyspace::admission::MARGIN_DIVISOR;

const LIMIT_BYTES: u64 = 1 << 20;
const MARGIN_BYTES: u64 = LIMIT_BYTES / MARGIN_DIVISOR;

/// Returns a fixture for each kind of limit, with about `left_bytes` of headroom.
fn benches(new: fn() -> TestEngine, left_bytes: u64) -> [TestEngine; 2] {
    let (mut shard, mut family) = (new(), new());
    shard.internal(|out| encode_memory(out, LIMIT_BYTES));
    family.db = Db(42);
    family.engine.begin_entry(3);
    family.check(&[(&format!("CAIRN.DB SET MAXMEMORY {LIMIT_BYTES}"), "+OK")]);
    [shard, family].map(|mut fixture| {
        fixture.check(&[("RPUSH jobs a b", ":2")]);
        for n in 0.. {
            if fixture.engine.store().content_bytes() + left_bytes >= LIMIT_BYTES {
                break;
            }
            fixture.check(&[(&set(&format!("filler:{n}"), 4000), "+OK")]);
        }
        fixture
    })
}

fn set(key: &str, bytes: u64) -> String {
    format!("SET {key} {}", "x".repeat(bytes as usize))
}

fn run_to_string(fixture: &mut TestEngine, command: &str) -> String {
    String::from_utf8_lossy(&fixture.run_line(command)).into_owned()
}

/// Runs a transaction and returns the first word of each reply line.
fn exec(fixture: &mut TestEngine, encode: fn(&mut Vec<u8>, &[u8]), commands: &[&str]) -> String {
    let mut body = Vec::new();
    for command in commands {
        test::encode(&mut body, fixture.db, command);
    }
    let reply = String::from_utf8(fixture.internal(|out| encode(out, &body))).unwrap();
    reply.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
fn command_started_below_the_limit_completes() {
    for mut fixture in benches(TestEngine::new, 20_000) {
        assert!(run_to_string(&mut fixture, &set("k", 30_000 + MARGIN_BYTES)).starts_with("-OOM"));
        fixture.check(&[("EXISTS k", ":0"), (&set("k", 50_000), "+OK")]);
        for command in ["SET k v", "SET k v NX", "INCR n", "LMOVE jobs taken LEFT LEFT"] {
            assert!(run_to_string(&mut fixture, command).starts_with("-OOM"), "{command}");
        }
        fixture.check(&[
            ("LLEN jobs", ":2"),
            ("EXPIRE k 9", ":1"),
            ("DEL k", ":1"),
            ("INCR n", ":1"),
        ]);
    }
}

#[test]
fn replaced_value_counts_as_freed() {
    for mut fixture in benches(TestEngine::new, 400_000) {
        fixture.check(&[(&set("k", 300_000), "+OK"), (&set("k", 350_000), "+OK")]);
        assert!(run_to_string(&mut fixture, &set("k", 500_000)).starts_with("-OOM"));
    }
}

#[test]
fn mset_is_admitted_atomically() {
    for mut fixture in benches(TestEngine::new, 20_000) {
        let value = "x".repeat(15_000);
        let pairs = |count| (0..count).map(|n| format!(" k{n} {value}")).collect::<String>();
        assert!(run_to_string(&mut fixture, &format!("MSET{}", pairs(8))).starts_with("-OOM"));
        fixture.check(&[("EXISTS k0", ":0"), (&format!("MSET{}", pairs(4)), "+OK")]);
        fixture.check(&[("EXISTS k0 k1 k2 k3", ":4")]);
    }
}

#[test]
fn staged_arguments_count_once_and_stay_within_the_margin() {
    let [mut shard, mut family] = benches(TestEngine::new, 20_000);
    let piece = vec![b'x'; 50_000];
    shard.stage(1, &piece);
    assert!(shard.internal(|out| encode_stage(out, 1, 50_000, &piece)).starts_with(b"-OOM"));
    assert_eq!(shard.run_staged(&[b"HSET", b"h", b"f", b""], &[(3, 1)]), b":1\r\n");
    (1..3).for_each(|id| family.stage(id, &piece));
    let reply = family.run_staged(&[b"MSET", b"a", b"", b"b", b""], &[(2, 1), (4, 2)]);
    assert!(reply.starts_with(b"-OOM this database"));
    family.check(&[("EXISTS a b", ":0")]);
}

// Promise: reference/guarantees.md#transactions-and-watch
#[test]
fn transaction_is_admitted_once_at_start() {
    for mut fixture in benches(TestEngine::new, 20_000) {
        let (first, second) = (set("a", 25_000), set("b", 25_000));
        let commands = ["RPOP jobs", &first, &second, "LPUSH taken b"];
        assert_eq!(exec(&mut fixture, encode_exec, &commands), "*4 $1 b +OK +OK :1");
        let commands = ["RPOP jobs", "LLEN jobs", "LPUSH taken a"];
        assert_eq!(exec(&mut fixture, encode_exec, &commands), "*3 -OOM :1 -OOM");
        // A script's writes were already admitted by the leader.
        let admitted = |out: &mut Vec<u8>, body: &[u8]| encode_script_writes(out, body, true, None);
        assert_eq!(exec(&mut fixture, admitted, &commands), "*3 $1 a :0 :2");
        assert_eq!(exec(&mut fixture, encode_exec, &["DEL a", "DEL b"]), "*2 :1 :1");
        fixture.check(&[("SET k v", "+OK")]);
    }
}

#[test]
fn entries_before_v4_replay_with_old_admission() {
    for mut fixture in benches(TestEngine::before_upgrade, 20_000) {
        let large = set("a", 25_000);
        let commands = ["RPOP jobs", &large, "SET small v"];
        assert_eq!(exec(&mut fixture, encode_exec, &commands), "*3 $1 b -OOM +OK");
        assert!(run_to_string(&mut fixture, &large).starts_with("-OOM"));
    }
    let [_, mut family] = benches(TestEngine::before_upgrade, 20_000);
    let value = "x".repeat(12_000);
    assert!(run_to_string(&mut family, &format!("MSET a {value} b {value}")).starts_with("-OOM"));
    family.check(&[("EXISTS a b", ":1")]);
}

#[test]
fn full_family_rejects_only_its_own_writes() {
    let [_, mut fixture] = benches(TestEngine::new, 0);
    assert!(run_to_string(&mut fixture, "SET k v").starts_with("-OOM this database"));
    fixture.check(&[("COPY jobs jobs DB 43", ":1"), ("MOVE filler:0 44", ":1")]);
    fixture.check(&[(&set("k", 10_000), "+OK")]);
    assert!(run_to_string(&mut fixture, "CAIRN.DB SNAPSHOT full").starts_with(':'));
    fixture.db = Db(44);
    assert!(run_to_string(&mut fixture, "MOVE filler:0 42").starts_with("-OOM this database"));
}
