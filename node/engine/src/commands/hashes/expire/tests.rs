//! Tests of the replies, events and effects of the field TTL commands.

use cairn_protocol::compat::Rule;
use cairn_store::Db;

use crate::commands::test::TestEngine;
use crate::observe::events::{EventClasses, EventPayload};
use crate::{ExpiryCursor, encode_fill_limit, encode_memory};

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// Reclaims expired keys and fields as the leader does. Returns the number of fields removed.
fn reclaim(fixture: &mut TestEngine, most: usize) -> u32 {
    let (now_ms, mut removed) = (fixture.now_ms(), 0);
    loop {
        let expired = fixture.engine.expired(now_ms, &mut ExpiryCursor::default(), most);
        assert!(expired.damage.is_none());
        let mut ops = Vec::new();
        let mut keep = |encode: &dyn Fn(&mut Vec<u8>)| {
            let mut op = Vec::new();
            encode(&mut op);
            ops.push(op);
        };
        expired.encode(&mut keep);
        expired.encode_fields(&mut keep);
        if ops.is_empty() {
            return removed;
        }
        for op in ops {
            fixture.internal(|out| out.extend_from_slice(&op));
            removed += fixture.effects.expired_fields;
        }
    }
}

#[test]
fn ttls_are_set_reported_and_cleared() {
    let mut fixture = TestEngine::new();
    fixture.check(&[
        ("HSET h a 1 b 2 c 3", ":3"),
        ("HEXPIRE h 10 FIELDS 2 a x", "*2|:1|:-2"),
        ("HPEXPIRE h 1500 FIELDS 1 b", "*1|:1"),
        ("HTTL h FIELDS 4 a b c x", "*4|:10|:2|:-1|:-2"),
        ("HPTTL h FIELDS 4 a b c x", "*4|:10000|:1500|:-1|:-2"),
        ("HEXPIRETIME h FIELDS 2 a b", "*2|:1700000010|:1700000002"),
        ("HPEXPIRETIME h FIELDS 2 a b", "*2|:1700000010000|:1700000001500"),
        ("HEXPIREAT h 1700000100 FIELDS 1 a", "*1|:1"),
        ("HTTL h FIELDS 1 a", "*1|:100"),
        ("HPEXPIREAT h 1700000000500 FIELDS 1 a", "*1|:1"),
        ("HPTTL h FIELDS 1 a", "*1|:500"),
        ("HPERSIST h FIELDS 3 a c x", "*3|:1|:-1|:-2"),
        ("HTTL h FIELDS 1 a", "*1|:-1"),
        ("HGETALL x", "*0"),
        ("HEXPIRE x 10 FIELDS 2 a b", "*2|:-2|:-2"),
        ("HPERSIST x FIELDS 1 a", "*1|:-2"),
        ("HTTL x FIELDS 1 a", "*1|:-2"),
        ("EXISTS x", ":0"),
        ("TTL h", ":-1"),
        ("OBJECT ENCODING h", "$10|listpackex"),
    ]);
}

#[test]
fn expired_field_is_invisible_to_every_command() {
    let mut fixture = TestEngine::new();
    fixture.check(&[
        ("HSET h a 1 b 2 n 5", ":3"),
        ("HPEXPIRE h 10 FIELDS 2 a n", "*2|:1|:1"),
        ("HSET all a 1", ":1"),
        ("HPEXPIRE all 10 FIELDS 1 a", "*1|:1"),
    ]);
    fixture.advance_ms(9);
    fixture.check(&[("HGET h a", "$1|1"), ("HLEN h", ":3"), ("EXISTS all", ":1")]);
    fixture.advance_ms(1);
    fixture.check(&[
        ("HGET h a", "$-1"),
        ("HMGET h a b", "*2|$-1|$1|2"),
        ("HLEN h", ":1"),
        ("HEXISTS h a", ":0"),
        ("HSTRLEN h a", ":0"),
        ("HGETALL h", "*2|$1|b|$1|2"),
        ("HKEYS h", "*1|$1|b"),
        ("HVALS h", "*1|$1|2"),
        ("HSCAN h 0", "*2|$1|0|*2|$1|b|$1|2"),
        ("HRANDFIELD h", "$1|b"),
        ("HRANDFIELD h 5", "*1|$1|b"),
        ("HRANDFIELD h -2", "*2|$1|b|$1|b"),
        ("HTTL h FIELDS 1 a", "*1|:-2"),
        ("HPERSIST h FIELDS 1 a", "*1|:-2"),
        ("HEXPIRE h 10 FIELDS 1 a", "*1|:-2"),
        ("HDEL h a", ":0"),
        ("HINCRBY h n 1", ":1"),
        ("HTTL h FIELDS 1 n", "*1|:-1"),
        ("HSETNX h a 7", ":1"),
        ("EXISTS all", ":0"),
        ("TYPE all", "+none"),
        ("KEYS *", "*1|$1|h"),
        ("SCAN 0", "*2|$1|0|*1|$1|h"),
        ("RANDOMKEY", "$1|h"),
        ("HLEN all", ":0"),
        ("DUMP all", "$-1"),
        ("RENAME all other", "-ERR no such key"),
        ("SET all v NX", "+OK"),
        ("GET all", "$1|v"),
    ]);
}

#[test]
fn fully_expired_hash_counts_as_missing() {
    for (command, wanted) in [
        ("HSET h b 1", ":1"),
        ("HINCRBY h a 1", ":1"),
        ("SADD h a", ":1"),
        ("RPUSH h a", ":1"),
        ("APPEND h a", ":1"),
        ("DEL h", ":0"),
        ("PERSIST h", ":0"),
        ("HDEL h a", ":0"),
        ("RESTORE h 0 x", "-ERR DUMP payload version or checksum are wrong"),
    ] {
        let mut fixture = TestEngine::new();
        fixture.check(&[("HSET h a 1", ":1"), ("HPEXPIRE h 5 FIELDS 1 a", "*1|:1")]);
        fixture.check(&[("EXPIRE h 100", ":1")]);
        fixture.advance_ms(5);
        fixture.check(&[(command, wanted)]);
        assert_eq!(fixture.effects.expired_fields, 1, "{command}");
        let left = if wanted == ":1" { ":-1" } else { ":-2" };
        fixture.check(&[("TTL h", left), ("DBSIZE", if wanted == ":1" { ":1" } else { ":0" })]);
    }
}

#[test]
fn conditions_compare_with_the_current_ttl() {
    // Replies to setting a TTL of 50 and 200 s: first without a TTL, then with one of 100 s.
    let rows: &[(&str, [&str; 4])] = &[
        ("", [":1", ":1", ":1", ":1"]),
        ("NX ", [":1", ":1", ":0", ":0"]),
        ("XX ", [":0", ":0", ":1", ":1"]),
        ("GT ", [":0", ":0", ":0", ":1"]),
        ("LT ", [":1", ":1", ":1", ":0"]),
    ];
    let mut fixture = TestEngine::new();
    for (condition, wanted) in rows {
        for (case, wanted) in wanted.iter().enumerate() {
            fixture
                .check(&[("DEL h", if case == 0 && condition.is_empty() { ":0" } else { ":1" })]);
            fixture.check(&[("HSET h a 1", ":1")]);
            if case > 1 {
                fixture.check(&[("HEXPIRE h 100 FIELDS 1 a", "*1|:1")]);
            }
            let seconds = [50, 200][case % 2];
            let before = format!("HEXPIRE h {seconds} {condition}FIELDS 1 a");
            fixture.check(&[(&before, &format!("*1|{wanted}"))]);
        }
    }
    fixture.check(&[
        ("HEXPIRE h 300 FIELDS 1 a", "*1|:1"),
        ("HEXPIRE h 300 GT FIELDS 1 a", "*1|:0"),
        ("HEXPIRE h 300 FIELDS 1 a LT", "*1|:0"),
        ("HEXPIRE h 0 GT FIELDS 1 a", "*1|:0"),
        ("HEXPIRE h 0 LT FIELDS 2 a a", "*2|:2|:-2"),
        ("EXISTS h", ":0"),
    ]);
}

#[test]
fn writes_clear_or_keep_ttls() {
    let mut fixture = TestEngine::new();
    fixture.check(&[
        ("HSETEX h EX 10 FIELDS 4 a 1 b 2 c 3 d 4", ":1"),
        ("HSET h a 5", ":0"),
        ("HINCRBY h b 1", ":3"),
        ("HINCRBYFLOAT h c 1.5", "$3|4.5"),
        ("HSETNX h d 1", ":0"),
        ("HTTL h FIELDS 4 a b c d", "*4|:-1|:10|:10|:10"),
        ("RENAME h moved", "+OK"),
        ("COPY moved copy", ":1"),
        ("MOVE copy 3", ":1"),
        ("HTTL moved FIELDS 4 a b c d", "*4|:-1|:10|:10|:10"),
        ("HDEL moved d", ":1"),
        ("HSET moved d 1", ":1"),
        ("HTTL moved FIELDS 1 d", "*1|:-1"),
    ]);
    fixture.db = Db(3);
    fixture.check(&[("HTTL copy FIELDS 4 a b c d", "*4|:-1|:10|:10|:10")]);
    fixture.advance_ms(10_000);
    fixture.check(&[("HGETALL copy", "*2|$1|a|$1|5")]);
}

#[test]
fn hsetex_sets_all_or_nothing() {
    let mut fixture = TestEngine::new();
    fixture.check(&[
        ("HSETEX h FXX FIELDS 1 a 1", ":0"),
        ("EXISTS h", ":0"),
        ("HSETEX h FNX EX 10 FIELDS 2 a 1 b 2", ":1"),
        ("HSETEX h FNX FIELDS 2 b 3 c 3", ":0"),
        ("HSETEX h FXX FIELDS 2 b 3 c 3", ":0"),
        ("HGETALL h", "*4|$1|a|$1|1|$1|b|$1|2"),
        ("HSETEX h FIELDS 1 a 3 FXX KEEPTTL", ":1"),
        ("HTTL h FIELDS 1 a", "*1|:10"),
        ("HSETEX h FIELDS 1 a 4", ":1"),
        ("HTTL h FIELDS 1 a", "*1|:-1"),
        ("HSETEX h PXAT 1700000000500 FIELDS 1 a 4", ":1"),
        ("HPTTL h FIELDS 1 a", "*1|:500"),
        ("HSETEX h EXAT 1 FIELDS 2 a 4 c 5", ":1"),
        ("HKEYS h", "*1|$1|b"),
        ("HSETEX h PXAT 1 FIELDS 1 b 4", ":1"),
        ("EXISTS h", ":0"),
        ("HSETEX h PXAT 1 FIELDS 1 b 4", ":1"),
        ("EXISTS h", ":0"),
        ("SET s v", "+OK"),
        ("HSETEX s FIELDS 1 b 4", WRONG_TYPE),
    ]);
}

#[test]
fn hgetex_and_hgetdel_answer_values() {
    let mut fixture = TestEngine::new();
    fixture.check(&[
        ("HSET h a 1 b 2 c 3", ":3"),
        ("HGETEX h FIELDS 2 a x", "*2|$1|1|$-1"),
        ("HTTL h FIELDS 1 a", "*1|:-1"),
        ("HGETEX h EX 10 FIELDS 2 a x", "*2|$1|1|$-1"),
        ("HTTL h FIELDS 1 a", "*1|:10"),
        ("HGETEX h FIELDS 1 a", "*1|$1|1"),
        ("HTTL h FIELDS 1 a", "*1|:10"),
        ("HGETEX h PERSIST FIELDS 2 a b", "*2|$1|1|$1|2"),
        ("HTTL h FIELDS 1 a", "*1|:-1"),
        ("HGETEX h PX 0 FIELDS 2 a a", "*2|$1|1|$-1"),
        ("HGETEX x PX 5 FIELDS 2 a a", "*2|$-1|$-1"),
        ("HGETDEL h FIELDS 3 b b x", "*3|$1|2|$-1|$-1"),
        ("HGETDEL h FIELDS 1 c", "*1|$1|3"),
        ("EXISTS h", ":0"),
        ("HGETDEL h FIELDS 1 c", "*1|$-1"),
    ]);
}

#[test]
fn errors_match_redis() {
    let misplaced = "-ERR Mandatory argument FIELDS is missing or not at the right position";
    let not_positive = "-ERR Number of fields must be a positive integer";
    let mismatch = "-ERR The `numfields` parameter must match the number of arguments";
    let twice = "-ERR FIELDS keyword specified multiple times";
    let set_one = "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
    let get_one = "-ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified";
    let mut fixture = TestEngine::new();
    fixture.check(&[
        ("SET s v", "+OK"),
        ("HTTL s FOO 1 a", WRONG_TYPE),
        ("HEXPIRE s x FOO 1 a", WRONG_TYPE),
        ("HPERSIST s FOO 1 a", WRONG_TYPE),
        ("HGETEX s FOO 1 a", WRONG_TYPE),
        ("HGETDEL s FOO 1 a", WRONG_TYPE),
        ("HTTL h FOO 1 a", misplaced),
        ("HPERSIST h FIELDS 0 a", not_positive),
        ("HGETDEL h FIELDS x a", not_positive),
        ("HPTTL h FIELDS 2 a", mismatch),
        ("HEXPIRETIME h FIELDS 1 a b", mismatch),
        ("HEXPIRE h x FIELDS 1 a", "-ERR value is not an integer or out of range"),
        ("HEXPIRE h -1 FIELDS 1 a", "-ERR invalid expire time, must be >= 0"),
        ("HEXPIRE h 70368744178 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
        (
            "HPEXPIREAT h 70368744177664 FIELDS 1 a",
            "-ERR invalid expire time in 'hpexpireat' command",
        ),
        ("HPEXPIREAT h 70368744177663 FIELDS 1 a", "*1|:-2"),
        ("HEXPIRE h 1 FIELDS 0 a", "-ERR Parameter `numFields` should be greater than 0"),
        ("HEXPIRE h 1 FIELDS 2 a", "-ERR wrong number of arguments"),
        ("HEXPIRE h 1 FIELDS 1 a b", "-ERR unknown argument: b"),
        ("HEXPIRE h 1 FIELDS 1 a NX XX", "-ERR Multiple condition flags specified"),
        ("HEXPIRE h 1 NX XX GT", "-ERR missing FIELDS argument"),
        (
            "HEXPIRE h 1 NX FIELDS 1",
            "-ERR FIELDS requires at least numfields and one field argument",
        ),
        ("HEXPIRE h 1 FIELDS 1 a FIELDS 1 b", twice),
        ("HSETEX h FIELDS 1 a 1 FIELDS 1 b 1", twice),
        ("HSETEX h EX 1 PX 1 FIELDS 1 a 1", set_one),
        ("HSETEX h KEEPTTL EX 1 FIELDS 1 a 1", set_one),
        ("HGETEX h PERSIST EX 1 FIELDS 1 a", get_one),
        ("HSETEX h FNX FXX FIELDS 1 a 1", "-ERR Only one of FXX or FNX arguments can be specified"),
        ("HSETEX h FIELDS 1 a 1 EX", "-ERR missing expire time"),
        ("HSETEX h FIELDS 2 a 1 b", "-ERR wrong number of arguments"),
        ("HSETEX h FIELDS 0 a 1 b", "-ERR invalid number of fields"),
        ("HSETEX h PERSIST FIELDS 1 a b", "-ERR unknown argument: PERSIST"),
        ("HGETEX h FIELDS 1 a FXX", "-ERR unknown argument: FXX"),
        ("HGETEX h EX 1 PX", get_one),
        ("HGETEX h EX 0 FIELDS 1 a", "*1|$-1"),
        ("HGETEX h EX -1 FIELDS 1 a", "-ERR invalid expire time, must be >= 0"),
        ("EXISTS h", ":0"),
    ]);
}

#[test]
fn expired_fields_are_reclaimed_a_few_at_a_time() {
    for most in [1, 7, 1000] {
        let mut fixture = TestEngine::new();
        for n in 0..300 {
            let (key, field) = (format!("h{}", n % 3), format!("f{n}"));
            fixture.run(&[b"HSET", key.as_bytes(), field.as_bytes(), b"v"]);
            if n % 3 > 0 {
                let span = (n / 3 + 1).to_string();
                let words = [&b"HPEXPIRE"[..], key.as_bytes(), span.as_bytes(), b"FIELDS", b"1"];
                let reply = fixture.run(&[&words[..], &[field.as_bytes()]].concat());
                assert_eq!(reply, b"*1\r\n:1\r\n");
            }
        }
        fixture.check(&[("HSET h2 stays 1", ":1"), ("SET k v PX 10", "+OK"), ("DBSIZE", ":4")]);
        assert_eq!(reclaim(&mut fixture, most), 0);
        fixture.advance_ms(60);
        assert_eq!(reclaim(&mut fixture, most), 120);
        fixture.check(&[("HLEN h0", ":100"), ("HLEN h1", ":40"), ("HLEN h2", ":41")]);
        fixture.advance_ms(40);
        assert_eq!(reclaim(&mut fixture, most), 80);
        assert_eq!(fixture.engine.store().len(Db(0)), 2);
        fixture.check(&[("KEYS h[12]", "*1|$2|h2"), ("HLEN h2", ":1")]);
    }
}

#[test]
fn events_are_those_of_redis() {
    let mut fixture = TestEngine::new();
    fixture.engine.watches().listen(EventClasses::HASH.or(EventClasses::GENERIC));
    let told = |fixture: &TestEngine| {
        let happened = fixture.engine.watches().events.take().key_events;
        let names = happened.iter().map(|happening| match &happening.what {
            EventPayload::Event { name, .. } => &**name,
            other => panic!("{other:?}"),
        });
        names.collect::<Vec<_>>().join(" ")
    };
    for (command, wanted) in [
        ("HSET h a 1 b 2 c 3 d 4", "hset"),
        ("HEXPIRE h 10 FIELDS 1 a", "hexpire"),
        ("HEXPIRE h 10 NX FIELDS 1 a", ""),
        ("HPERSIST h FIELDS 1 b", ""),
        ("HPERSIST h FIELDS 1 a", "hpersist"),
        ("HGETEX h FIELDS 1 a", ""),
        ("HGETEX h PERSIST FIELDS 1 a", ""),
        ("HGETEX h EX 10 FIELDS 1 a", "hexpire"),
        ("HGETEX h PERSIST FIELDS 1 a", "hpersist"),
        ("HGETEX h EX 0 FIELDS 1 a", "hdel"),
        ("HEXPIRE h 0 FIELDS 1 b", "hdel"),
        ("HGETDEL h FIELDS 1 x", ""),
        ("HGETDEL h FIELDS 1 c", "hdel"),
        ("HSETEX h EX 10 FIELDS 1 a 1", "hset hexpire"),
        ("HSETEX h KEEPTTL FIELDS 1 a 1", "hset"),
        ("HSETEX h EX 0 FIELDS 1 a 1", "hset hdel"),
        ("HEXPIRE h 0 FIELDS 1 d", "hdel del"),
        ("HSETEX h PX 5 FIELDS 2 a 1 b 1", "hset hexpire"),
        ("HPEXPIRE h 3 FIELDS 1 a", "hexpire"),
    ] {
        fixture.run(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(told(&fixture), wanted, "{command}");
    }
    fixture.advance_ms(3);
    reclaim(&mut fixture, 100);
    assert_eq!(told(&fixture), "hexpired");
    fixture.advance_ms(2);
    fixture.check(&[("HSET h a 1", ":1")]);
    assert_eq!(told(&fixture), "hexpired del hset");
    fixture.check(&[("HPEXPIRE h 3 FIELDS 1 a", "*1|:1")]);
    fixture.advance_ms(3);
    reclaim(&mut fixture, 100);
    assert_eq!(told(&fixture), "hexpire hexpired del");
}

/// A command rejected with OOM changes nothing. Commands that only free memory are never rejected.
#[test]
fn full_store_rejects_new_ttls_but_clears_them() {
    let mut fixture = TestEngine::new();
    let value = vec![b'v'; 900];
    for n in 0..100 {
        fixture.run(&[b"HSET", b"h", format!("{n}").as_bytes(), &value]);
    }
    fixture.run(&[b"HSET", b"small", b"a", b"1"]);
    fixture.check(&[("HEXPIRE h 10 FIELDS 1 0", "*1|:1")]);
    fixture.internal(|out| encode_memory(out, 1));
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.";
    fixture.check(&[
        ("HEXPIRE small 10 FIELDS 1 a", refused),
        ("HEXPIRE h 10 FIELDS 1 1", refused),
        ("HSETEX h EX 10 FIELDS 1 x 1", refused),
        ("HGETEX h EX 10 FIELDS 1 1", refused),
        ("HTTL h FIELDS 2 1 x", "*2|:-1|:-2"),
        ("HTTL small FIELDS 1 a", "*1|:-1"),
        ("HPERSIST h FIELDS 1 0", "*1|:1"),
        ("HEXPIRE h 0 FIELDS 1 0", "*1|:2"),
        ("HEXPIRE small 0 FIELDS 1 a", "*1|:2"),
    ]);
}

/// Redis 7.4 dumps of {a: 70 times "v", b: "x"} and {a: "1", b: "x"}, where `a` expires in 2030.
const FROM_REDIS: [&str; 2] = [
    "1800b4c5dab8010000020001620178010161c3094046017676e039000176760c00cfec07cb326caa26",
    "1900b4c5dab80100001e1e00000006008161020101f400b4c5dab8010000098162028178020001ff0c008872b61dee49f947",
];

#[test]
fn ttls_round_trip_in_redis_dump_formats() {
    let mut fixture = TestEngine::new();
    let long = format!("$70|{}", "v".repeat(70));
    for (payload, (value, encoding)) in
        FROM_REDIS.iter().zip([(&long[..], "$9|hashtable"), ("$1|1", "$10|listpackex")])
    {
        let digits = payload.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
        let payload: Vec<u8> = digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect();
        let restore = [&b"RESTORE"[..], b"h", b"0", &payload, b"REPLACE"];
        if !fixture.engine.store().supports(Rule::RestoreFieldTtls) {
            let refused = b"-ERR DUMP payload version or checksum are wrong\r\n";
            assert_eq!(fixture.run(&restore), refused, "replicas of older builds would refuse it");
            fixture.internal(encode_fill_limit);
        }
        assert_eq!(fixture.run(&restore), b"+OK\r\n");
        fixture.check(&[
            ("HMGET h a b", &format!("*2|{value}|$1|x")),
            ("HPEXPIRETIME h FIELDS 2 a b", "*2|:1893456000000|:-1"),
            ("OBJECT ENCODING h", encoding),
        ]);
        let dumped = fixture.run(&[b"DUMP", b"h"]);
        let start = dumped.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let dumped = dumped[start..dumped.len() - 2].to_vec();
        assert_eq!(dumped[..10], payload_head(2));
        assert_eq!(fixture.run(&[b"RESTORE", b"again", b"0", &dumped, b"REPLACE"]), b"+OK\r\n");
        let [first, again] = [&b"h"[..], b"again"].map(|key| fixture.run(&[b"DUMP", key]));
        assert_eq!(first, again);
        fixture.check(&[("HPEXPIRETIME again FIELDS 2 a b", "*2|:1893456000000|:-1")]);
    }
}

/// Encodes the RDB type, the earliest expiry time and the field count.
fn payload_head(fields: u8) -> [u8; 10] {
    let mut head = [0; 10];
    head[0] = 24;
    head[1..9].copy_from_slice(&1_893_456_000_000u64.to_le_bytes());
    head[9] = fields;
    head
}
