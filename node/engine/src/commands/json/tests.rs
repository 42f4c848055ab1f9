//! Tests of cases that the recorded replies do not cover: limits, OOM, large documents and long
//! keys.

mod model;
mod mset;
mod recorded;

use cairn_store::Db;

use crate::commands::test::TestEngine;
use crate::values::rdb::{modules, payload};
use crate::{ENGINE_VERSION, state_hash, value_hash};

fn run(fixture: &mut TestEngine, words: &[&str]) -> String {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    String::from_utf8(fixture.run(&words)).expect("text")
}

fn text_of(fixture: &mut TestEngine, key: &str, path: &str) -> String {
    let reply = run(fixture, &["JSON.GET", key, path]);
    reply.split("\r\n").nth(1).expect("a bulk string").to_owned()
}

/// Asserts that a command fails with an error containing `why` and changes nothing.
#[track_caller]
fn assert_error(fixture: &mut TestEngine, words: &[&str], why: &str) {
    let before = state_hash(fixture.engine.store().view()).unwrap();
    let reply = run(fixture, words);
    assert!(reply.starts_with('-') && reply.contains(why), "{reply:.200}");
    assert_eq!(state_hash(fixture.engine.store().view()).unwrap(), before);
}

/// Returns a document of about 200 KB with a boolean flag in the middle.
fn checkpoint() -> String {
    let message = |n| format!(r#"{{"id":{n},"content":"{}"}}"#, "word ".repeat(100));
    let messages = (0..200).map(message).collect::<Vec<_>>().join(",");
    format!(r#"{{"before":[{messages}],"has_writes":false,"after":[{messages}]}}"#)
}

#[test]
fn a_small_change_to_a_long_document_writes_little() {
    let mut fixture = TestEngine::new();
    run(&mut fixture, &["JSON.SET", "k", "$", &checkpoint()]);
    let rows: [&[&str]; 4] = [
        &["JSON.MERGE", "k", "$", r#"{"has_writes":true}"#],
        &["JSON.MERGE", "k", "$", r#"{"new":"member"}"#],
        &["JSON.ARRINSERT", "k", "$.before", "100", r#"{"id":-1}"#],
        &["JSON.DEL", "k", "$.after[7].content"],
    ];
    for (number, words) in rows.into_iter().enumerate() {
        // A snapshot keeps the old blocks, so the pool grows by all that is written.
        assert!(
            !run(&mut fixture, &["CAIRN.SNAPSHOT", "CREATE", &format!("s{number}")])
                .starts_with('-')
        );
        let held = |fixture: &TestEngine| {
            let usage = fixture.engine.store().usage();
            usage.live_bytes + usage.kept_bytes
        };
        let before = held(&fixture);
        assert!(!run(&mut fixture, words).starts_with('-'));
        let written = held(&fixture) - before;
        assert!((4_000..30_000).contains(&written), "{words:?}: {written}");
    }
    assert_eq!(text_of(&mut fixture, "k", "$['has_writes','new']"), r#"[true,"member"]"#);
    assert!(!fixture.defers("JSON.GET k $.has_writes"));
    run(&mut fixture, &["JSON.SET", "k", "$.again", &checkpoint()]);
    assert!(fixture.defers("JSON.GET k") && fixture.defers("JSON.GET k $..*..nothing"));
}

#[test]
fn vectors_take_the_bytes_of_their_numbers() {
    let mut fixture = TestEngine::new();
    let vector = |of: fn(f64) -> f64| {
        let numbers: Vec<String> =
            (1..=1536).map(|n| format!("{:?}", of(1.0 / f64::from(n)))).collect();
        format!("[{}]", numbers.join(","))
    };
    let (doubles, singles) = (vector(|value| value), vector(|value| f64::from(value as f32)));
    let rows = [
        (&doubles, None, 8),
        (&singles, None, 4),
        (&doubles, Some("FP32"), 4),
        (&doubles, Some("BF16"), 2),
    ];
    for (text, precision, width) in rows {
        let mut words = vec!["JSON.SET", "k", "$", text];
        words.extend(precision.into_iter().flat_map(|precision| ["FPHA", precision]));
        run(&mut fixture, &words);
        assert_eq!(text_of(&mut fixture, "k", ".") == *text, precision.is_none());
        fixture.check(&[
            ("JSON.ARRAPPEND k $ 0.5", "*1|:1537"),
            ("JSON.DEBUG MEMORY k", &format!(":{}", 3 + 1537 * width)),
        ]);
    }
    fixture.check(&[
        ("JSON.SET k $ [0.1,3] FPHA FP16", "+OK"),
        ("JSON.ARRAPPEND k $ 0.123456789", "*1|:3"),
    ]);
    assert_eq!(text_of(&mut fixture, "k", "."), "[0.1,3.0,0.123456789]");
}

#[test]
#[ignore = "slow"]
fn depth_length_and_work_are_bounded() {
    let mut fixture = TestEngine::new();
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    run(&mut fixture, &["JSON.SET", "k", "$", &format!(r#"{{"a":{}}}"#, nested(126))]);
    let innermost = format!("$.a{}", "[0]".repeat(125));
    assert_error(&mut fixture, &["JSON.SET", "k", "$", &"[".repeat(1 << 20)], "127 levels");
    assert_error(&mut fixture, &["JSON.SET", "k", "$.a", &nested(127)], "127 levels");
    assert_error(&mut fixture, &["JSON.SET", "k", "$.b", &nested(127)], "127 levels");
    assert_error(&mut fixture, &["JSON.MERGE", "k", &innermost, "[[]]"], "127 levels");
    assert_error(&mut fixture, &["JSON.ARRAPPEND", "k", &innermost, "[]"], "127 levels");
    assert_error(&mut fixture, &["JSON.GET", "k", "$..*..*..*..*..*..*"], "the path");
    assert_error(
        &mut fixture,
        &["JSON.DEL", "k", "$..[?(@..[?(@..[?(@..[?(@..*)])])])]"],
        "too much work",
    );
    assert_error(
        &mut fixture,
        &["JSON.GET", "k", &format!("$[?{}", "(".repeat(50_000))],
        "nested 32 deep",
    );
    assert_error(&mut fixture, &["JSON.GET", "k", &".a".repeat(40_000)], "65536 bytes");
    run(&mut fixture, &["JSON.SET", "k", "$", &format!("[{}0]", "0,".repeat(1000))]);
    assert_error(
        &mut fixture,
        &["JSON.SET", "k", "$[*]", &format!("\"{}\"", "x".repeat(70_000))],
        "64 MiB",
    );
}

#[test]
fn a_command_that_fails_late_changes_nothing() {
    let mut fixture = TestEngine::new();
    fixture.check(&[(r#"JSON.SET k $ {"a":1,"b":9223372036854775807,"c":[1,2],"d":[]}"#, "+OK")]);
    assert_error(&mut fixture, &["JSON.NUMINCRBY", "k", "$.*", "1"], "overflow");
    assert_error(&mut fixture, &["JSON.ARRINSERT", "k", "$.*", "1", "0"], "out of bounds");
    assert_error(
        &mut fixture,
        &["JSON.MSET", "new", "$", "1", "k", "$.a", "2", "k", "$.c[5]", "3"],
        "out of range",
    );
    fixture.limit_free_space(100_000);
    assert_error(&mut fixture, &["JSON.MSET", "new", "$", "1", "k", "$.a", &checkpoint()], "OOM");
    assert_error(&mut fixture, &["JSON.ARRAPPEND", "k", "$.c", &checkpoint()], "OOM");
}

// Promise: reference/json.md#limits
#[test]
#[ignore = "slow"]
fn mget_reply_size_is_bounded() {
    let mut fixture = TestEngine::new();
    run(&mut fixture, &["JSON.SET", "k", "$", &format!(r#""{}""#, "x".repeat(4 << 20))]);
    assert_error(&mut fixture, &[&["JSON.MGET"][..], &["k"; 300], &["$"]].concat(), "exceed 1 GiB");
}

#[test]
fn a_key_that_is_named_twice_gets_both_values() {
    let mut fixture = TestEngine::new();
    run(&mut fixture, &["JSON.SET", "k", "$", &checkpoint()]);
    fixture.check(&[("JSON.MSET k $.x {} other $ 1 k $.x.y 2 other $ 3 k $.has_writes 4", "+OK")]);
    assert_eq!(text_of(&mut fixture, "k", "$['x','has_writes']"), r#"[{"y":2},4]"#);
    assert_eq!(text_of(&mut fixture, "other", "."), "3");
}

#[test]
fn documents_work_with_long_keys() {
    let (text, long) = (format!(r#"{{"a":"{}"}}"#, "x".repeat(9000)), "k".repeat(14_000));
    for command in ["RENAME", "COPY"] {
        let mut fixture = TestEngine::new();
        run(&mut fixture, &["JSON.SET", "k", "$", &text]);
        fixture.check(&[("EXPIRE k 100", ":1")]);
        assert!(!run(&mut fixture, &[command, "k", &long]).starts_with('-'));
        assert_eq!(text_of(&mut fixture, &long, "."), text);
        fixture.check(&[
            ("EXISTS k", if command == "COPY" { ":1" } else { ":0" }),
            (&format!("JSON.SET {long} $.b 1"), "+OK"),
            (&format!("RENAME {long} short"), "+OK"),
            ("JSON.OBJLEN short", ":2"),
            ("TTL short", ":100"),
        ]);
    }
}

#[test]
fn a_staged_text_is_a_document_like_any_other() {
    let mut fixture = TestEngine::new();
    fixture.stage(7, checkpoint().as_bytes());
    assert_eq!(fixture.run_staged(&[b"JSON.SET", b"k", b"$", b""], &[(3, 7)]), b"+OK\r\n");
    assert_eq!(text_of(&mut fixture, "k", "."), checkpoint());
    fixture.check(&[("TYPE k", "+ReJSON-RL"), ("SCAN 0 TYPE ReJSON-RL", "*2|$1|0|*1|$1|k")]);
}

#[test]
fn restore_requires_a_recent_engine_version() {
    let mut fixture = TestEngine::before_upgrade();
    let restore = |fixture: &mut TestEngine, text: &[u8]| {
        let payload =
            payload::seal([&[modules::KIND][..], &modules::json(text)].concat(), payload::VERSION);
        fixture.run(&[b"RESTORE", b"k", b"0", &payload])
    };
    assert!(
        restore(&mut fixture, b"[0.1,0.2]").starts_with(b"-ERR the payload holds a module's type")
    );
    fixture.engine.begin_entry(ENGINE_VERSION);
    assert!(restore(&mut fixture, b"[0.1,").starts_with(b"-ERR"));
    assert_eq!(restore(&mut fixture, b"[0.1,0.2]"), b"+OK\r\n");
    // A document's digest does not depend on how it is packed.
    fixture.check(&[
        ("JSON.SET packed $ [0.1,0.2] FPHA FP16", "+OK"),
        ("JSON.SET other $ [0.1,0.3]", "+OK"),
    ]);
    let store = fixture.engine.store();
    let digest = |key: &[u8]| {
        value_hash(&store.view(), &store.get(Db(0), &store.key(key)).unwrap().unwrap()).unwrap()
    };
    assert_eq!(digest(b"k"), digest(b"packed"));
    assert_ne!(digest(b"k"), digest(b"other"));
}
