use cairn_protocol::command::{CommandId, resolve};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Proto;

use super::*;
use crate::base::version::ENGINE_VERSION;
use crate::commands::test::Bench;
use crate::entry::transaction::encode_exec;

/// Dry-runs commands and returns their replies and the recorded operations.
fn rehearse(bench: &mut Bench, at: At, commands: &[&str]) -> (Vec<String>, Vec<u8>) {
    bench.engine.begin_trial(false);
    let mut rehearsal = Rehearsal::new(at, ENGINE_VERSION);
    let answer = |command: &&str| {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut reply) = (Argv::from(&words[..]), Vec::new());
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        let spec = resolve(argv).expect("a command");
        rehearsal.execute(&mut bench.engine, spec, Db(0), argv, &mut w).expect("a sound pool");
        String::from_utf8_lossy(&reply).into_owned()
    };
    let replies = commands.iter().map(answer).collect();
    bench.engine.end_trial().expect("a sound pool");
    (replies, rehearsal.operations().to_vec())
}

fn apply(bench: &mut Bench, at: &At, recorded: &[u8]) -> Vec<u8> {
    let (mut op, mut reply) = (Vec::new(), Vec::new());
    encode_exec(&mut op, recorded);
    let op = OpRef::decode(&op).expect("encoded above");
    let mut w = Writer::new(&mut reply, Proto::Resp2);
    bench.engine.apply(&op, at, &mut w).expect("a sound pool");
    reply
}

fn recorded(ops: &[u8]) -> Vec<CommandId> {
    cairn_protocol::op::operations(ops).flatten().map(|op| op.command).collect()
}

#[test]
fn only_what_changes_something_is_recorded() {
    let mut bench = Bench::new();
    bench.check(&[("SET k v", "+OK"), ("SET gone v PX 5", "+OK")]);
    bench.advance_ms(5);
    let at = At { now_ms: bench.now_ms(), seed: 7 };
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
    let (replies, ops) = rehearse(&mut bench, at, &commands);
    assert_eq!(replies[0], "$1\r\nv\r\n");
    assert_eq!(replies[4], "$1\r\n1\r\n", "it sees what it wrote");
    // A write deletes an expired key on access. SWAPDB does not count its changes.
    use CommandId::{Del, Set, SwapDb};
    assert_eq!(recorded(&ops), [Set, Del, SwapDb]);
    bench.check(&[("GET l", "$-1"), ("DBSIZE", ":1")]);
    assert_eq!(apply(&mut bench, &at, &ops), b"*3\r\n+OK\r\n:0\r\n+OK\r\n");
    bench.check(&[("GET l", "$1|1"), ("DBSIZE", ":2")]);
}

#[test]
fn what_is_drawn_at_random_is_drawn_again() {
    let mut bench = Bench::new();
    let members: Vec<String> = (0..100).map(|n| n.to_string()).collect();
    bench.run(
        &["SADD", "s"]
            .into_iter()
            .chain(members.iter().map(String::as_str))
            .map(str::as_bytes)
            .collect::<Vec<_>>(),
    );
    for seed in 0..20 {
        let at = At { now_ms: bench.now_ms(), seed };
        // No-ops and reads consume no seed.
        let commands =
            ["SPOP s", "SPOP nosuch", "SRANDMEMBER s", "SPOP s", "SET k v NX GET", "SPOP s"];
        let (replies, ops) = rehearse(&mut bench, at, &commands);
        let told: String = [0, 3, 5].iter().map(|at| replies[*at].as_str()).collect();
        let replies = String::from_utf8(apply(&mut bench, &at, &ops)).expect("text");
        let applied: String = replies.split_inclusive("\r\n").skip(1).collect();
        assert_eq!(applied.replace("$-1\r\n", ""), told, "seed {seed}");
    }
}

#[test]
fn nobody_is_told_of_changes_that_do_not_last() {
    let mut bench = Bench::new();
    let watch = std::sync::Arc::default();
    bench.engine.watch(&watch, Db(0), b"k", bench.now_ms()).expect("a sound pool");
    let at = At { now_ms: bench.now_ms(), seed: 1 };
    let (_, ops) = rehearse(&mut bench, at, &["SET k v", "FLUSHALL", "SET k w"]);
    assert!(!watch.is_broken(bench.now_ms()));
    apply(&mut bench, &at, &ops);
    assert!(watch.is_broken(bench.now_ms()));
}

#[test]
fn before_the_switch_each_write_of_a_trial_meets_the_limit() {
    let mut bench = Bench::before_the_switch();
    bench.admit_no_more_than(3 << 20);
    let value = "x".repeat(1 << 20);
    let at = At { now_ms: bench.now_ms(), seed: 1 };
    let commands: Vec<String> = (0..5).map(|n| format!("SET k{n} {value}")).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let (replies, ops) = rehearse(&mut bench, at, &commands);
    let stored = replies.iter().filter(|reply| *reply == "+OK\r\n").count();
    assert!((1..5).contains(&stored) && replies[4].starts_with("-OOM"), "{stored}");
    assert_eq!(recorded(&ops).len(), stored);
    let replies = apply(&mut bench, &at, &ops);
    assert_eq!(replies, format!("*{stored}\r\n{}", "+OK\r\n".repeat(stored)).into_bytes());
}

#[test]
fn before_the_switch_a_write_without_room_spoils_its_trial() {
    let mut bench = Bench::before_the_switch();
    bench.check(&[("RPUSH jobs a", ":1")]);
    bench.admit_no_more_than(100_000);
    let mut rehearsal = Rehearsal::new(At { now_ms: bench.now_ms(), seed: 1 }, 3);
    bench.engine.begin_trial(false);
    for (command, is_spoiled) in [("RPOP jobs", false), ("SETRANGE k 200000 x", true)] {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut reply) = (Argv::from(&words[..]), Vec::new());
        let (spec, mut w) = (resolve(argv).unwrap(), Writer::new(&mut reply, Proto::Resp2));
        rehearsal.execute(&mut bench.engine, spec, Db(0), argv, &mut w).expect("a sound pool");
        let shortage = rehearsal.shortage(bench.engine.store(), false).expect("a sound pool");
        assert_eq!(shortage.is_some_and(|it| it.spoils_trial), is_spoiled, "{command}");
    }
    let mut op = Vec::new();
    rehearsal.encode_all(&mut op, None);
    assert_eq!(OpRef::decode(&op).unwrap().argv().len(), 2, "older builds know no other form");
}

#[test]
fn no_two_scripts_are_told_the_same_time() {
    let mut scripts = Scripts::new(1 << 20);
    // The clock advances, stalls, enters a new millisecond ahead of the log, and is set back.
    let clock = [(5000, 20), (5000, 21), (5000, 21), (5000, 1003), (5001, 1004), (1000, 5)];
    let told = clock.map(|(now_ms, clock_us)| scripts.moment_us(now_ms, clock_us));
    assert_eq!(told, [5_000_020, 5_000_021, 5_000_022, 5_000_023, 5_001_004, 1_000_005]);
}

#[test]
fn a_script_sees_what_the_version_of_its_entry_will_do() {
    let at = At { now_ms: 1, seed: 1 };
    let commands = ["XADD s 1 f v", "XGROUP CREATE s g 1 ENTRIESREAD 9", "XINFO GROUPS s"];
    let (replies, _) = rehearse(&mut Bench::new(), at, &commands);
    assert!(replies[2].contains("entries-read\r\n:1\r\n"), "{replies:?}");
}

#[test]
fn a_trial_is_not_final_if_a_replay_would_leave_something_else() {
    let absent: String = (0..200).map(|n| format!(" {n} absent:{n}")).collect();
    for (command, is_final) in [
        ("ZADD z 2 a", true),
        ("SET k w NX", true),
        ("SWAPDB 1 2", false),
        // This changes no member, but re-encodes the set.
        (&format!("ZADD z XX{absent}"), false),
    ] {
        let mut bench = Bench::new();
        bench.check(&[("ZADD z 1 a", ":1"), ("SET k v", "+OK")]);
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut w) = (Argv::from(&words[..]), Writer::suppressed());
        let mut rehearsal = Rehearsal::new(At { now_ms: bench.now_ms(), seed: 1 }, ENGINE_VERSION);
        bench.engine.begin_trial(false);
        let spec = resolve(argv).expect("a command");
        rehearsal.execute(&mut bench.engine, spec, Db(0), argv, &mut w).expect("a sound pool");
        assert_eq!(rehearsal.is_final(), is_final, "{command}");
    }
}
