use cairn_protocol::command::{CommandId, resolve};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Proto;

use super::*;
use crate::base::compat::ENGINE_VERSION;
use crate::commands::test::TestEngine;
use crate::entry::transaction::encode_exec;

/// Dry-runs commands and returns their replies and the recorded operations.
fn run_dry(fixture: &mut TestEngine, at: OpEnv, commands: &[&str]) -> (Vec<String>, Vec<u8>) {
    fixture.engine.begin_speculation(false);
    let mut rehearsal = Speculation::new(at, ENGINE_VERSION);
    let answer = |command: &&str| {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut reply) = (Argv::from(&words[..]), Vec::new());
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        let spec = resolve(argv).expect("a command");
        rehearsal.execute(&mut fixture.engine, spec, Db(0), argv, &mut w).expect("a sound pool");
        String::from_utf8_lossy(&reply).into_owned()
    };
    let replies = commands.iter().map(answer).collect();
    fixture.engine.end_speculation().expect("a sound pool");
    (replies, rehearsal.operations().to_vec())
}

fn apply(fixture: &mut TestEngine, at: &OpEnv, recorded: &[u8]) -> Vec<u8> {
    let (mut op, mut reply) = (Vec::new(), Vec::new());
    encode_exec(&mut op, recorded);
    let op = OpRef::decode(&op).expect("encoded above");
    let mut w = Writer::new(&mut reply, Proto::Resp2);
    fixture.engine.apply(&op, at, &mut w).expect("a sound pool");
    reply
}

fn recorded(ops: &[u8]) -> Vec<CommandId> {
    cairn_protocol::op::operations(ops).flatten().map(|op| op.command).collect()
}

#[test]
fn only_changes_are_recorded() {
    let mut fixture = TestEngine::new();
    fixture.check(&[("SET k v", "+OK"), ("SET gone v PX 5", "+OK")]);
    fixture.advance_ms(5);
    let at = OpEnv { now_ms: fixture.now_ms(), seed: 7 };
    let commands = [
        "GET k",
        "SET k w NX",
        "INCR k",
        "SET l 1",
        "GET l",
        "DEL nosuch",
        "DEL gone",
        "EXPIRE nosuch 5",
        "SWAPDB 1 2",
    ];
    let (replies, ops) = run_dry(&mut fixture, at, &commands);
    assert_eq!(replies[0], "$1\r\nv\r\n");
    assert_eq!(replies[4], "$1\r\n1\r\n", "it sees what it wrote");
    // A write deletes an expired key on access. SWAPDB does not count its changes.
    use CommandId::{Del, Set, SwapDb};
    assert_eq!(recorded(&ops), [Set, Del, SwapDb]);
    fixture.check(&[("GET l", "$-1"), ("DBSIZE", ":1")]);
    assert_eq!(apply(&mut fixture, &at, &ops), b"*3\r\n+OK\r\n:0\r\n+OK\r\n");
    fixture.check(&[("GET l", "$1|1"), ("DBSIZE", ":2")]);
}

#[test]
fn random_choices_replay_identically() {
    let mut fixture = TestEngine::new();
    let members: Vec<String> = (0..100).map(|n| n.to_string()).collect();
    fixture.run(
        &["SADD", "s"]
            .into_iter()
            .chain(members.iter().map(String::as_str))
            .map(str::as_bytes)
            .collect::<Vec<_>>(),
    );
    for seed in 0..20 {
        let at = OpEnv { now_ms: fixture.now_ms(), seed };
        // No-ops and reads consume no seed.
        let commands =
            ["SPOP s", "SPOP nosuch", "SRANDMEMBER s", "SPOP s", "SET k v NX GET", "SPOP s"];
        let (replies, ops) = run_dry(&mut fixture, at, &commands);
        let told: String = [0, 3, 5].iter().map(|at| replies[*at].as_str()).collect();
        let replies = String::from_utf8(apply(&mut fixture, &at, &ops)).expect("text");
        let applied: String = replies.split_inclusive("\r\n").skip(1).collect();
        assert_eq!(applied.replace("$-1\r\n", ""), told, "seed {seed}");
    }
}

#[test]
fn speculative_changes_do_not_notify() {
    let mut fixture = TestEngine::new();
    let watch = std::sync::Arc::default();
    fixture.engine.watch(&watch, Db(0), b"k", fixture.now_ms()).expect("a sound pool");
    let at = OpEnv { now_ms: fixture.now_ms(), seed: 1 };
    let (_, ops) = run_dry(&mut fixture, at, &["SET k v", "FLUSHALL", "SET k w"]);
    assert!(!watch.is_dirty(fixture.now_ms()));
    apply(&mut fixture, &at, &ops);
    assert!(watch.is_dirty(fixture.now_ms()));
}

#[test]
fn before_v4_each_speculative_write_is_limit_checked() {
    let mut fixture = TestEngine::before_upgrade();
    fixture.limit_free_space(3 << 20);
    let value = "x".repeat(1 << 20);
    let at = OpEnv { now_ms: fixture.now_ms(), seed: 1 };
    let commands: Vec<String> = (0..5).map(|n| format!("SET k{n} {value}")).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let (replies, ops) = run_dry(&mut fixture, at, &commands);
    let stored = replies.iter().filter(|reply| *reply == "+OK\r\n").count();
    assert!((1..5).contains(&stored) && replies[4].starts_with("-OOM"), "{stored}");
    assert_eq!(recorded(&ops).len(), stored);
    let replies = apply(&mut fixture, &at, &ops);
    assert_eq!(replies, format!("*{stored}\r\n{}", "+OK\r\n".repeat(stored)).into_bytes());
}

#[test]
fn before_v4_oom_invalidates_the_speculation() {
    let mut fixture = TestEngine::before_upgrade();
    fixture.check(&[("RPUSH jobs a", ":1")]);
    fixture.limit_free_space(100_000);
    let mut rehearsal = Speculation::new(OpEnv { now_ms: fixture.now_ms(), seed: 1 }, 3);
    fixture.engine.begin_speculation(false);
    for (command, is_spoiled) in [("RPOP jobs", false), ("SETRANGE k 200000 x", true)] {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut reply) = (Argv::from(&words[..]), Vec::new());
        let (spec, mut w) = (resolve(argv).unwrap(), Writer::new(&mut reply, Proto::Resp2));
        rehearsal.execute(&mut fixture.engine, spec, Db(0), argv, &mut w).expect("a sound pool");
        let shortage = rehearsal.shortage(fixture.engine.store(), false).expect("a sound pool");
        assert_eq!(shortage.is_some_and(|it| it.invalidates_speculation), is_spoiled, "{command}");
    }
    let mut op = Vec::new();
    rehearsal.encode_all(&mut op, None);
    assert_eq!(OpRef::decode(&op).unwrap().argv().len(), 2, "older builds know no other form");
}

#[test]
fn script_times_are_unique() {
    let mut scripts = Scripts::new(1 << 20);
    // The clock advances, stalls, enters a new millisecond ahead of the log, and is set back.
    let clock = [(5000, 20), (5000, 21), (5000, 21), (5000, 1003), (5001, 1004), (1000, 5)];
    let told = clock.map(|(now_ms, clock_us)| scripts.next_time_us(now_ms, clock_us));
    assert_eq!(told, [5_000_020, 5_000_021, 5_000_022, 5_000_023, 5_001_004, 1_000_005]);
}

#[test]
fn speculation_uses_the_entry_version() {
    let at = OpEnv { now_ms: 1, seed: 1 };
    let commands = ["XADD s 1 f v", "XGROUP CREATE s g 1 ENTRIESREAD 9", "XINFO GROUPS s"];
    let (replies, _) = run_dry(&mut TestEngine::new(), at, &commands);
    assert!(replies[2].contains("entries-read\r\n:1\r\n"), "{replies:?}");
}

#[test]
fn speculation_is_not_final_if_replay_would_differ() {
    let absent: String = (0..200).map(|n| format!(" {n} absent:{n}")).collect();
    for (command, is_final) in [
        ("ZADD z 2 a", true),
        ("SET k w NX", true),
        ("SWAPDB 1 2", false),
        // This changes no member, but re-encodes the set.
        (&format!("ZADD z XX{absent}"), false),
    ] {
        let mut fixture = TestEngine::new();
        fixture.check(&[("ZADD z 1 a", ":1"), ("SET k v", "+OK")]);
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut w) = (Argv::from(&words[..]), Writer::suppressed());
        let mut rehearsal =
            Speculation::new(OpEnv { now_ms: fixture.now_ms(), seed: 1 }, ENGINE_VERSION);
        fixture.engine.begin_speculation(false);
        let spec = resolve(argv).expect("a command");
        rehearsal.execute(&mut fixture.engine, spec, Db(0), argv, &mut w).expect("a sound pool");
        assert_eq!(rehearsal.is_final(), is_final, "{command}");
    }
}
