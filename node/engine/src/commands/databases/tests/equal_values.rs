//! DIFF compares logical values, regardless of encoding and history.

use super::{bench, create_db, reply_text};

/// Returns whether DIFF reports `k` as changed. Both arguments are `;`-separated commands that
/// create the key. `LONG` expands to a string too large for a packed collection, and `MANY` to
/// 3,000 numbers.
fn is_changed(before: &str, after: &str) -> bool {
    let many: Vec<String> = (0..3000).map(|number| number.to_string()).collect();
    let mut bench = bench();
    for (text, is_first) in [(before, true), (after, false)] {
        reply_text(&mut bench, "DEL k");
        for line in text.split("; ") {
            let whole = line.replace("LONG", &"x".repeat(40_000)).replace("MANY", &many.join(" "));
            let reply = reply_text(&mut bench, &whole);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        if is_first {
            create_db(&mut bench, "CAIRN.DB SNAPSHOT s");
        }
    }
    bench.advance_ms(10);
    match &reply_text(&mut bench, "CAIRN.DB DIFF 0 SNAPSHOT s")[..] {
        "*4|$1|0|*0|*0|*0" => false,
        "*4|$1|0|*0|*1|$1|k|*0" => true,
        other => panic!("{before} and {after}: {other}"),
    }
}

const STREAM: &str = "XADD k 1-1 f v; XADD k 2-1 f v";

fn read_by(first: &str, second: &str) -> String {
    let read = |consumer| format!("XREADGROUP GROUP g {consumer} COUNT 1 STREAMS k >");
    format!("XGROUP CREATE k g 0; {}; {}", read(first), read(second))
}

// Promise: reference/databases.md#diffs
#[test]
fn equal_values_are_unchanged_however_they_are_stored() {
    let (group, other) = (read_by("a", "b"), "XGROUP CREATE k h 0; XGROUP DESTROY k h");
    let late = group.replacen("; ", "; XGROUP CREATECONSUMER k g b; ", 1);
    for (before, after) in [
        ("HSET k a 1 b 2", "HSET k b 2 a 1"),
        ("HSET k a 1", "HSET k a 1 b LONG; HDEL k b"),
        ("HSET k a 1", "HSET k a 1; HEXPIRE k 9 FIELDS 1 a; HPERSIST k FIELDS 1 a"),
        ("HSET k a 1", "HSET k a 1 b 2; HPEXPIRE k 5 FIELDS 1 b"),
        ("HSET k MANY a LONG", "HSET k a LONG MANY"),
        ("SADD k a b", "SADD k b a"),
        ("SADD k a", "SADD k a MANY; SREM k MANY"),
        ("ZADD k 1 a", "ZADD k 1 a MANY; ZREM k MANY"),
        ("RPUSH k a b", "RPUSH k a b MANY; LTRIM k 0 1"),
        ("RPUSH k a LONG MANY", "RPUSH k MANY; LPUSH k LONG a"),
        ("SET k 12", "SET k 1; APPEND k 2"),
        ("SETRANGE k 99999 a", "SETRANGE k 50000 \0; SETRANGE k 99999 a"),
        (
            r#"JSON.SET k $ {"a":[1.5,"LONG"],"b":null}"#,
            r#"JSON.SET k $ {"b":null,"a":[1.5,"LONG"]}"#,
        ),
        (STREAM, &format!("{STREAM}; {other}")),
        (&format!("{STREAM}; {group}"), &format!("{STREAM}; {other}; {late}")),
    ] {
        assert!(!is_changed(before, after), "{before} and {after}");
        assert!(!is_changed(after, before), "{after} and {before}");
    }
}

// Promise: reference/databases.md#diffs
#[test]
fn the_least_difference_is_a_change() {
    let group = format!("{STREAM}; {}", read_by("a", "b"));
    for (before, after) in [
        ("HSET k a 1 b 2", "HSET k a 2 b 1"),
        ("HSET k a 1", "HSET k a 1 b 1"),
        ("HSET k a 1", "HSET k a 1; HEXPIRE k 9 FIELDS 1 a"),
        ("HSET k MANY a LONG1", "HSET k MANY a LONG2"),
        ("SADD k a b", "SADD k a c"),
        ("SADD k a", "RPUSH k a"),
        ("ZADD k 1 a MANY", "ZADD k 2 a MANY"),
        ("RPUSH k a b", "RPUSH k b a"),
        ("RPUSH k MANY a", "RPUSH k MANY b"),
        ("SET k LONGLONG1", "SET k LONGLONG2"),
        ("SET k v", "SET k v EX 9"),
        (r#"JSON.SET k $ {"a":[1]}"#, r#"JSON.SET k $ {"a":[1.0]}"#),
        (r#"JSON.SET k $ {"a":1}"#, r#"JSON.SET k $ {"b":1}"#),
        ("JSON.SET k $ [1,2]", "JSON.SET k $ [2,1]"),
        (STREAM, "XADD k 1-1 f v; XADD k 2-1 f w"),
        (STREAM, &format!("{STREAM}; XSETID k 3-1")),
        (STREAM, &group),
        (&group, &format!("{group}; XACK k g 1-1")),
        (&group, &format!("{STREAM}; {}", read_by("b", "a"))),
    ] {
        assert!(is_changed(before, after), "{before} and {after}");
        assert!(is_changed(after, before), "{after} and {before}");
    }
}
