//! Keys, fields and members longer than a block behave like short ones.

use crate::commands::test::TestEngine;
use crate::{ExpiryCursor, state_hash};

/// Returns three long names that differ only in their last letter.
fn names() -> [String; 3] {
    ["a", "b", "c"].map(|last| "n".repeat(40_000) + last)
}

fn bulk(text: &str) -> String {
    format!("${}|{text}", text.len())
}

/// Runs commands and checks their replies. `A`, `B` and `C` expand to the long names, which are
/// bulk strings in replies.
#[track_caller]
fn check(fixture: &mut TestEngine, rows: &[(&str, &str)]) {
    let names = names();
    let of = |word: &str| match word {
        "A" | "B" | "C" => Some(&names[usize::from(word.as_bytes()[0] - b'A')]),
        _ => None,
    };
    for (command, wanted) in rows {
        let words: Vec<String> = command
            .split(' ')
            .map(|word| match word.split_at_checked(1) {
                Some((bound @ ("[" | "("), name)) if of(name).is_some() => {
                    format!("{bound}{}", of(name).expect("just seen"))
                }
                _ => of(word).map_or(word, String::as_str).to_owned(),
            })
            .collect();
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        let lines =
            wanted.split('|').map(|line| of(line).map_or(line.to_owned(), |name| bulk(name)));
        let wanted = lines.collect::<Vec<_>>().join("|").replace('|', "\r\n") + "\r\n";
        let reply = String::from_utf8(fixture.run(&words)).expect("text");
        assert!(
            reply == wanted,
            "{command}: {} bytes, {}",
            reply.len(),
            &reply[..reply.len().min(80)]
        );
    }
}

#[test]
fn keys_are_found_moved_and_listed() {
    let mut fixture = TestEngine::new();
    check(
        &mut fixture,
        &[
            ("SET A 1", "+OK"),
            ("INCR A", ":2"),
            ("GET A", "$1|2"),
            ("GET B", "$-1"),
            ("KEYS *", "*1|A"),
            ("KEYS *b", "*0"),
            ("SCAN 0 MATCH n*a", "*2|$1|0|*1|A"),
            ("RANDOMKEY", "A"),
            ("MSET B 5 C 6", "+OK"),
            ("MGET A B C", "*3|$1|2|$1|5|$1|6"),
            ("RENAME A short", "+OK"),
            ("RENAMENX B C", ":0"),
            ("RENAME short A", "+OK"),
            ("COPY A B REPLACE", ":1"),
            ("MOVE C 1", ":1"),
            ("EXISTS A B C", ":2"),
            ("APPEND B 34", ":3"),
            ("DEL A B C", ":2"),
            ("DBSIZE", ":0"),
        ],
    );
}

#[test]
fn members_are_found_and_ordered() {
    let mut fixture = TestEngine::new();
    check(
        &mut fixture,
        &[
            ("ZADD z 1 B 1 A 1 C 1 n", ":4"),
            ("ZRANGE z 0 -1", "*4|$1|n|A|B|C"),
            ("ZRANGE z [A (C BYLEX", "*2|A|B"),
            ("ZLEXCOUNT z (A +", ":2"),
            ("ZRANK z C", ":3"),
            ("ZINCRBY z -1 C", "$1|0"),
            ("ZRANGE z 0 0 WITHSCORES", "*2|C|$1|0"),
            ("ZRANGESTORE copy z 0 2", ":3"),
            ("ZREM copy n A", ":2"),
            ("ZPOPMIN copy", "*2|C|$1|0"),
            ("EXISTS copy", ":0"),
            ("SADD s A B x", ":3"),
            ("SADD s A", ":0"),
            ("SMOVE s t A", ":1"),
            ("SMEMBERS t", "*1|A"),
            ("SMISMEMBER s A B C", "*3|:0|:1|:0"),
            ("SUNIONSTORE u s t", ":3"),
            ("SINTER u t", "*1|A"),
            ("SREM u x B", ":2"),
            ("SPOP u", "A"),
            ("EXISTS u", ":0"),
            ("HSET h A 1 B B", ":2"),
            ("HINCRBY h A 4", ":5"),
            ("HGET h B", "B"),
            ("HDEL h B", ":1"),
            ("HSCAN h 0", "*2|$1|0|*2|A|$1|5"),
            ("HRANDFIELD h", "A"),
            ("SORT t ALPHA", "*1|A"),
        ],
    );
}

#[test]
fn long_members_are_dumped_and_restored() {
    let mut fixture = TestEngine::new();
    check(&mut fixture, &[("SADD s A B x", ":3"), ("HSET h A 1", ":1"), ("ZADD z 1 B 1 A", ":2")]);
    let before = state_hash(fixture.engine.store().view()).unwrap();
    for key in [&b"s"[..], b"h", b"z"] {
        let reply = fixture.run(&[b"DUMP", key]);
        let from = reply.iter().position(|&byte| byte == b'\n').unwrap() + 1;
        let payload = &reply[from..reply.len() - 2];
        assert_eq!(fixture.run(&[b"RESTORE", key, b"0", payload, b"REPLACE"]), b"+OK\r\n");
    }
    assert_eq!(state_hash(fixture.engine.store().view()).unwrap(), before);
}

#[test]
fn expired_keys_are_listed_for_reclamation() {
    let mut fixture = TestEngine::new();
    check(&mut fixture, &[("SET A 1 PX 5", "+OK"), ("SET B 1 PX 5", "+OK"), ("SET C 1", "+OK")]);
    fixture.advance_ms(5);
    check(&mut fixture, &[("EXISTS A B C", ":1")]);
    let expired = fixture.engine.expired(fixture.now_ms(), &mut ExpiryCursor::default(), 64);
    let mut lengths = Vec::new();
    expired.encode(|encode| {
        let mut op = Vec::new();
        encode(&mut op);
        lengths.push(op.len());
    });
    assert_eq!(lengths.iter().sum::<usize>() / 40_000, 2, "{lengths:?}");
}

/// Older builds reject these commands entirely, so replicas that apply the same entries must too.
#[test]
fn legacy_engine_rejects_long_names() {
    let mut fixture = TestEngine::legacy();
    let what = |what| format!("-ERR {what} of 40001 bytes is longer than the 15000 allowed");
    let (key, field, member) = (what("a key"), what("a field"), what("a member"));
    check(
        &mut fixture,
        &[
            ("SET A 1", &key),
            ("MSET x 1 A 1", &key),
            ("SADD A x", &key),
            ("SADD s x A", &member),
            ("ZADD z 1 x 1 A", &member),
            ("HSET h x 1 A 1", &field),
            ("HSETNX h A 1", &field),
            ("HINCRBY h A 1", &field),
            ("GET A", "$-1"),
            ("DEL A", ":0"),
            ("DBSIZE", ":0"),
        ],
    );
}
