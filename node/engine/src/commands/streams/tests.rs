//! Tests of the stream commands.

use cairn_protocol::resp::Proto;

use crate::commands::internal::encode_limits;
use crate::commands::test::TestEngine;
use crate::values::encoding_limits::LIMITS;

const INVALID: &str = "-ERR Invalid stream ID specified as stream command argument";
const NOT_GREATER: &str =
    "-ERR The ID specified in XADD is equal or smaller than the target stream top item";
const LAST: &str = "18446744073709551615-18446744073709551615";

/// Creates a stream `s` with entries 1-0, 2-0 ..., each with a value of `len` bytes.
fn filled(entries: u64, len: usize) -> TestEngine {
    let mut fixture = TestEngine::new();
    let value = "v".repeat(len);
    for n in 1..=entries {
        let reply =
            fixture.run(&[b"XADD", b"s", format!("{n}-0").as_bytes(), b"f", value.as_bytes()]);
        assert!(reply.starts_with(b"$"), "{}", reply.escape_ascii());
    }
    fixture
}

#[test]
fn ids_increase() {
    let mut fixture = TestEngine::new();
    let now = fixture.now_ms();
    fixture.check(&[
        ("XADD s * f v", &format!("$15|{now}-0")),
        ("XADD s * f v", &format!("$15|{now}-1")),
        ("XADD s 5 f v", NOT_GREATER),
        (&format!("XADD s {now}-* f v"), &format!("$15|{now}-2")),
        ("XADD s 5-* f v", NOT_GREATER),
        ("XADD t 0-0 f v", "-ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD t 0-* f v", "$3|0-1"),
        (&format!("XADD t {LAST} f v"), &format!("$41|{LAST}")),
        (
            "XADD t * f v",
            "-ERR The stream has exhausted the last possible ID, unable to add more items",
        ),
        ("XADD t", "-ERR wrong number of arguments for 'xadd' command"),
        ("XADD t * f v g", "-ERR wrong number of arguments for 'xadd' command"),
        ("XADD u NOMKSTREAM * f v", "$-1"),
        ("EXISTS u", ":0"),
    ]);
    // IDs stay unique when the clock goes back.
    fixture.check(&[("XADD u 99999999999999-7 f v", "$16|99999999999999-7")]);
    fixture.check(&[("XADD u * f v", "$16|99999999999999-8")]);
}

#[test]
fn ranges_of_both_forms() {
    for len in [1, 300] {
        let mut fixture = filled(30, len);
        let value = format!("${len}|{}", "v".repeat(len));
        let entry = |n: u64| format!("*2|${}|{n}-0|*2|$1|f|{value}", if n < 10 { 3 } else { 4 });
        fixture.check(&[
            ("XLEN s", ":30"),
            ("XRANGE s 5 5", &format!("*1|{}", entry(5))),
            ("XRANGE s (5-0 + COUNT 2", &format!("*2|{}|{}", entry(6), entry(7))),
            ("XREVRANGE s + - COUNT 2", &format!("*2|{}|{}", entry(30), entry(29))),
            ("XREVRANGE s (30 (28", &format!("*2|{}|{}", entry(30), entry(29))),
            ("XRANGE s 31 +", "*0"),
            ("XRANGE s 6 5", "*0"),
            ("XRANGE s - + COUNT 0", "*-1"),
            ("XRANGE none - +", "*0"),
            ("XRANGE s x +", INVALID),
            (&format!("XRANGE s ({LAST} +"), "-ERR invalid start ID for the interval"),
            ("XRANGE s - (0-0", "-ERR invalid end ID for the interval"),
            ("TYPE s", "+stream"),
            ("OBJECT ENCODING s", "$6|stream"),
        ]);
    }
}

#[test]
fn a_stream_without_entries_stays() {
    for len in [1, 300] {
        let mut fixture = filled(10, len);
        fixture.check(&[
            ("XDEL s 3 3 99", ":1"),
            ("XTRIM s MAXLEN 0", ":9"),
            ("XLEN s", ":0"),
            ("EXISTS s", ":1"),
            ("XADD s 10 f v", NOT_GREATER),
            ("XADD s MAXLEN 0 11 f v", "$4|11-0"),
            ("XLEN s", ":0"),
            ("COPY s t", ":1"),
            ("XADD t 11 f v", NOT_GREATER),
            ("XADD t 12 f v", "$4|12-0"),
        ]);
    }
}

#[test]
fn approximate_trims_take_whole_nodes() {
    let mut fixture = filled(1050, 3);
    fixture.check(&[
        ("XTRIM s MAXLEN ~ 1000", ":0"),
        ("XTRIM s MAXLEN ~ 940", ":100"),
        ("XTRIM s MAXLEN = 920", ":30"),
        ("XTRIM s MAXLEN ~ 800 LIMIT 100", ":70"),
        ("XTRIM s MINID ~ 350 LIMIT 0", ":100"),
        ("XTRIM s MAXLEN ~ 0 LIMIT 99", ":0"),
        ("XTRIM s MAXLEN ~ 0", ":750"),
    ]);
}

#[test]
fn approximate_trims_go_by_the_size_of_nodes() {
    let mut fixture = filled(1000, 3);
    let node_of = |fixture: &mut TestEngine, entries| {
        let number = LIMITS.iter().position(|limit| limit.name == "stream-node-max-entries");
        let changes = [(number.expect("a limit"), entries)];
        assert_eq!(fixture.internal(|out| encode_limits(out, &changes)), b"+OK\r\n");
    };
    node_of(&mut fixture, 7);
    fixture.check(&[("XTRIM s MAXLEN ~ 980", ":14"), ("XTRIM s MAXLEN ~ 0", ":700")]);
    node_of(&mut fixture, 0);
    fixture.check(&[("XTRIM s MAXLEN ~ 100", ":186"), ("XLEN s", ":100")]);
}

#[test]
fn option_errors_match_redis() {
    let mut fixture = filled(3, 1);
    fixture.check(&[
        (
            "XTRIM s MAXLEN 1 LIMIT 5",
            "-ERR syntax error, LIMIT cannot be used without the special ~ option",
        ),
        ("XTRIM s MAXLEN -1", "-ERR The MAXLEN argument must be >= 0."),
        ("XTRIM s MAXLEN ~ 1 LIMIT -1", "-ERR The LIMIT argument must be >= 0."),
        (
            "XTRIM s MAXLEN 1 MINID 1",
            "-ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
        ),
        ("XTRIM s MAXLEN ~ 1 LIMIT 9223372036854775807", ":0"),
        ("XREAD STREAMS s", "-ERR wrong number of arguments for 'xread' command"),
        (
            "XREAD STREAMS s t 0",
            "-ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must \
             be specified.",
        ),
        ("XREAD BLOCK -1 STREAMS s 0", "-ERR timeout is negative"),
        ("XREAD BLOCK x STREAMS s 0", "-ERR timeout is not an integer or out of range"),
        ("XREAD STREAMS s $", "*-1"),
        (&format!("XREAD STREAMS s {LAST}"), "*-1"),
        ("XREAD BLOCK 0 COUNT 1 STREAMS t s 0 2", "*1|*2|$1|s|*1|*2|$3|3-0|*2|$1|f|$1|v"),
        ("XLEN s t", "-ERR wrong number of arguments for 'xlen' command"),
    ]);
    fixture.set_proto(Proto::Resp3);
    fixture.check(&[("XREAD STREAMS s 2", "%1|$1|s|*1|*2|$3|3-0|*2|$1|f|$1|v")]);
}

#[test]
fn plus_reads_the_last_existing_entry() {
    let mut fixture = filled(3, 1);
    let newest = |n: u64| format!("*1|*2|$1|s|*1|*2|$3|{n}-0|*2|$1|f|$1|v");
    fixture.check(&[
        ("XREAD COUNT 5 STREAMS none s + +", &newest(3)),
        ("XDEL s 3", ":1"),
        ("XREAD BLOCK 0 STREAMS s +", &newest(2)),
        ("XTRIM s MAXLEN 0", ":2"),
        ("XREAD STREAMS s +", "*-1"),
        ("XGROUP CREATE s g 0", "+OK"),
        (
            "XREADGROUP GROUP g c STREAMS s +",
            "-ERR The + ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The + ID would just return an empty result set.",
        ),
    ]);
}

#[test]
fn delivered_entries_are_pending_until_acknowledged() {
    let mut fixture = filled(3, 1);
    let entry = |n: u64| format!("*2|$3|{n}-0|*2|$1|f|$1|v");
    fixture.check(&[
        ("XGROUP CREATE s g 0", "+OK"),
        ("XGROUP CREATE s g 0", "-BUSYGROUP Consumer Group name already exists"),
        (
            "XREADGROUP GROUP g alice COUNT 2 STREAMS s >",
            &format!("*1|*2|$1|s|*2|{}|{}", entry(1), entry(2)),
        ),
        ("XREADGROUP GROUP g bob STREAMS s >", &format!("*1|*2|$1|s|*1|{}", entry(3))),
        ("XREADGROUP GROUP g bob STREAMS s >", "*-1"),
        ("XPENDING s g", "*4|:3|$3|1-0|$3|3-0|*2|*2|$5|alice|$1|2|*2|$3|bob|$1|1"),
        ("XACK s g 1 1 7", ":1"),
        ("XDEL s 2", ":1"),
        ("XREADGROUP GROUP g alice STREAMS s 0", "*1|*2|$1|s|*1|*2|$3|2-0|*-1"),
    ]);
    fixture.advance_ms(500);
    fixture.check(&[
        ("XPENDING s g IDLE 500 - + 10", "*2|*4|$3|2-0|$5|alice|:500|:1|*4|$3|3-0|$3|bob|:500|:1"),
        ("XPENDING s g - + 10 bob", "*1|*4|$3|3-0|$3|bob|:500|:1"),
        ("XCLAIM s g alice 501 3", "*0"),
        ("XCLAIM s g alice 500 3", &format!("*1|{}", entry(3))),
        ("XAUTOCLAIM s g bob 0 - COUNT 1", "*3|$3|3-0|*0|*1|$3|2-0"),
        ("XAUTOCLAIM s g bob 0 3 JUSTID", "*3|$3|0-0|*1|$3|3-0|*0"),
        ("XPENDING s g - + 10 alice", "*0"),
        (
            "XINFO CONSUMERS s g",
            "*2|*8|$4|name|$5|alice|$7|pending|:0|$4|idle|:0|$8|inactive|:0\
             |*8|$4|name|$3|bob|$7|pending|:1|$4|idle|:0|$8|inactive|:0",
        ),
        ("XGROUP DELCONSUMER s g bob", ":1"),
        ("XPENDING s g", "*4|:0|$-1|$-1|*-1"),
        ("XGROUP DESTROY s g", ":1"),
        ("XGROUP DESTROY s g", ":0"),
    ]);
    let store = fixture.engine.store();
    let record = store.get(fixture.db, &store.key(b"s")).unwrap().unwrap();
    let mut left = 0;
    let count = &mut |_: &[u8], _: &[u8]| {
        left += 1;
        Ok(true)
    };
    store.tree(&record).unwrap().named_from(b"", false, count).unwrap();
    assert_eq!(left, 0, "nothing is left of a group");
}

#[test]
fn published_attacks_are_answered() {
    let mut fixture = filled(3, 1);
    fixture.check(&[
        ("XGROUP CREATE s g 0", "+OK"),
        ("XREADGROUP GROUP g c COUNT 9223372036854775807 NOACK STREAMS s >", &{
            let entries: String = (1..=3).map(|n| format!("|*2|$3|{n}-0|*2|$1|f|$1|v")).collect();
            format!("*1|*2|$1|s|*3{entries}")
        }),
        ("XAUTOCLAIM s g c 0 0 COUNT 4611686018427387904", "-ERR COUNT must be > 0"),
        ("XAUTOCLAIM s g c 0 0 COUNT 576460752303423487", "*3|$3|0-0|*0|*0"),
        ("XTRIM s MAXLEN ~ 0 LIMIT 9223372036854775807", ":3"),
        (&format!("XADD s {LAST} f v"), &format!("$41|{LAST}")),
        (&format!("XREADGROUP GROUP g c NOACK STREAMS s {LAST}"), &{
            format!("*1|*2|$1|s|*1|*2|$41|{LAST}|*2|$1|f|$1|v")
        }),
        (&format!("XGROUP SETID s g {LAST}"), "+OK"),
        ("XREADGROUP GROUP g c STREAMS s >", "*-1"),
        (&format!("XCLAIM s g c 0 {LAST} FORCE JUSTID"), &format!("*1|$41|{LAST}")),
        (&format!("XPENDING s g ({LAST} + 10"), "-ERR invalid start ID for the interval"),
        ("XCLAIM s g c 0 1 TIME 9223372036854775807 IDLE -9223372036854775808", "*0"),
        (
            "XSETID s 0",
            "-ERR The ID specified in XSETID is smaller than the target stream top item",
        ),
        (
            "XINFO STREAM s FULL COUNT 9223372036854775808",
            "-ERR value is not an integer or out of range",
        ),
    ]);
    let name = vec![b'n'; 20_000];
    for words in [
        &[&b"XGROUP"[..], b"CREATE", b"s", &name, b"0"][..],
        &[b"XGROUP", b"CREATECONSUMER", b"s", b"g", &name],
        &[b"XREADGROUP", b"GROUP", b"g", &name, b"STREAMS", b"s", b">"],
        &[b"XCLAIM", b"s", b"g", &name, b"0", b"1"],
    ] {
        let reply = fixture.run(words);
        assert!(reply.starts_with(b"-ERR a name of 20000 bytes"), "{}", reply.escape_ascii());
    }
}

#[test]
fn emits_keyspace_events() {
    use crate::{EventClasses, EventPayload};
    let mut fixture = filled(3, 1);
    fixture.engine.watches().listen(EventClasses::STREAM.or(EventClasses::GENERIC));
    for (command, wanted) in [
        ("XADD s 4 f v", "xadd"),
        ("XADD s MAXLEN 1 5 f v", "xadd xtrim"),
        ("XDEL s 5", "xdel"),
        ("XGROUP CREATE s g 0", "xgroup-create"),
        ("XREADGROUP GROUP g c STREAMS s >", "xgroup-createconsumer"),
        ("XREADGROUP GROUP g c STREAMS s >", ""),
        ("XADD s 6 f v", "xadd"),
        ("XREADGROUP GROUP g c STREAMS s >", ""),
        ("XACK s g 6", ""),
        ("XGROUP DELCONSUMER s g c", "xgroup-delconsumer"),
        ("XGROUP SETID s g 0", "xgroup-setid"),
        ("XGROUP DESTROY s g", "xgroup-destroy"),
        ("XSETID s 9", "xsetid"),
    ] {
        fixture.run_line(command);
        let told: Vec<_> = fixture.engine.watches().events.take().key_events;
        let names = told.iter().map(|told| match &told.what {
            EventPayload::Event { name, .. } => &**name,
            _ => "?",
        });
        assert_eq!(names.collect::<Vec<_>>().join(" "), wanted, "{command}");
    }
}

#[test]
fn a_long_entry_is_found_by_its_id() {
    let mut fixture = filled(3, 1);
    let long = vec![b'x'; 100_000];
    fixture.run(&[b"XADD", b"s", b"4", b"f", &long]);
    fixture.run(&[b"XADD", b"s", b"5", b"f", b"v"]);
    assert!(fixture.run(&[b"XRANGE", b"s", b"4", b"4"]).len() > 100_000);
    fixture.check(&[
        ("XRANGE s 5 +", "*1|*2|$3|5-0|*2|$1|f|$1|v"),
        ("XDEL s 4", ":1"),
        ("XRANGE s (3 4", "*0"),
    ]);
}

#[test]
fn producer_retries_are_deduplicated() {
    let mut fixture = TestEngine::new();
    let now = fixture.now_ms();
    let [first, second, third] = [0, 1, 2].map(|seq| format!("$15|{now}-{seq}"));
    let only_new = "-ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs";
    let twice = "-ERR syntax error, IDMP/IDMPAUTO specified multiple times";
    let clear = "idmp-duration|:100|$12|idmp-maxsize|:100|$12|pids-tracked|:0|$12|iids-tracked|:0";
    fixture.check(&[
        ("XADD s NOMKSTREAM IDMP p i * a 1", "$-1"),
        ("XADD s IDMP p i * a 1", &first),
        ("XADD s IDMP p i MAXLEN 0 * a 2", &first),
        ("XADD s IDMPAUTO p * a 2 b 3", &second),
        ("XADD s NOMKSTREAM IDMPAUTO p * b 3 a 2", &second),
        ("XADD s IDMPAUTO q * a 2 b 3", &third),
        ("XLEN s", ":3"),
        ("XTRIM s MAXLEN 0", ":3"),
        ("XADD s IDMP p i * a 1", &first),
        ("COPY s t", ":1"),
        ("XADD t IDMP p i * a 1", &first),
        ("XADD s IDMP p i 5-5 a 2", only_new),
        ("XADD s IDMP p i 5-* a 2", only_new),
        ("XADD s IDMP p * a 2", INVALID),
        ("XADD s IDMP p i IDMPAUTO p * a 1", twice),
        ("XADD s IDMPAUTO p IDMP p i * a 1", twice),
        ("XCFGSET s", "-ERR At least one parameter must be specified"),
        ("XCFGSET s IDMP-DURATION 0", "-ERR IDMP-DURATION must be between 1 and 86400 seconds"),
        ("XCFGSET s IDMP-MAXSIZE 10001", "-ERR IDMP-MAXSIZE must be between 1 and 10000 entries"),
        ("XCFGSET s IDMP-MAXSIZE", "-ERR syntax error"),
        ("XCFGSET none FOO 1", "-ERR no such key"),
    ]);
    for (arguments, text) in [
        ([&b"IDMP"[..], b"", b"i", b"*"], "IDMP requires a non-empty producer ID"),
        ([b"IDMP", b"p", b"", b"*"], "IDMP requires a non-empty idempotent ID"),
        ([b"IDMPAUTO", b"", b"*", b"f"], "IDMPAUTO requires a non-empty producer ID"),
    ] {
        let reply = fixture.run(&[&[&b"XADD"[..], b"s"][..], &arguments, &[b"f", b"v"]].concat());
        assert_eq!(reply, format!("-ERR syntax error, {text}\r\n").as_bytes());
    }
    let told = fixture.run(&[b"XINFO", b"STREAM", b"s"]);
    let told = String::from_utf8(told).expect("text").replace("\r\n", "|");
    let counted = "pids-tracked|:2|$12|iids-tracked|:3|$10|iids-added|:3|$15|iids-duplicates|:3";
    assert!(told.contains(counted), "{told}");
    fixture.advance_ms(100_000);
    let told = fixture.run(&[b"XINFO", b"STREAM", b"s"]);
    let told = String::from_utf8(told).expect("text").replace("\r\n", "|");
    assert!(told.contains(clear), "{told}");
    let later = format!("$15|{}-0", now + 100_000);
    fixture.check(&[("XADD s IDMP p i * a 1", &later), ("XADD s IDMP p i * a 1", &later)]);
}

#[test]
fn a_stream_forgets_the_oldest_ids_of_its_producers() {
    let mut fixture = TestEngine::new();
    fixture.check(&[("XGROUP CREATE s g $ MKSTREAM", "+OK"), ("XCFGSET s IDMP-MAXSIZE 2", "+OK")]);
    let mut add = |producer: &str, id: &str| {
        fixture.advance_ms(1);
        let before = fixture.run(&[b"XLEN", b"s"]);
        let id = id.as_bytes();
        fixture.run(&[b"XADD", b"s", b"IDMP", producer.as_bytes(), id, b"*", b"a", b"1"]);
        fixture.run(&[b"XLEN", b"s"]) != before
    };
    let long = "p".repeat(5000);
    for producer in ["p", &long] {
        // redis-server 8.8 adds the same entries when it retains the same number of IDs.
        let added = ["1", "2", "3", "2", "1", "3", "2"].map(|id| add(producer, id));
        assert_eq!(added, [true, true, true, false, true, false, true], "{}", producer.len());
    }
    // An idle producer expires while others send.
    (0..50).for_each(|number| assert!(add(&format!("once:{number}"), "1")));
    fixture.advance_ms(100_000);
    for number in 0..200 {
        let id = format!("{number}");
        fixture.run(&[b"XADD", b"s", b"IDMP", b"p", id.as_bytes(), b"*", b"a", b"1"]);
    }
    let cx = &mut fixture.engine;
    let record = cx.record(cairn_store::Db(0), b"s").expect("a stream");
    let stream = crate::values::stream::Stream::of(&cx.store().view(), &record).expect("sound");
    let tree = stream.groups().expect("in trees").0;
    assert_eq!(
        crate::values::stream::idempotent_producers::Producers::stored(tree).expect("sound"),
        2
    );
}

// Promise: reference/limits.md#data-and-commands
#[test]
fn names_of_groups_and_consumers_are_served_up_to_their_limit() {
    for len in [1000, 1001, 14_990, 15_000] {
        let mut fixture = filled(3, 1);
        let [group, a, b, c, d] = ["g", "a", "b", "c", "d"].map(|letter| letter.repeat(len));
        let one = |name: &str| format!("*2|${len}|{name}|$1|1");
        let pending = format!("*4|:3|$3|1-0|$3|3-0|*3|{}|{}|{}", one(&b), one(&c), one(&d));
        fixture.check(&[
            (&format!("XGROUP CREATE s {group} 0"), "+OK"),
            (&format!("XGROUP CREATECONSUMER s {group} {a}"), ":1"),
        ]);
        let read = format!("XREADGROUP GROUP {group} {b} STREAMS s >");
        assert!(fixture.run_line(&read).starts_with(b"*1"));
        fixture.check(&[
            (&format!("XCLAIM s {group} {c} 0 1-0 JUSTID"), "*1|$3|1-0"),
            (&format!("XAUTOCLAIM s {group} {d} 0 3-0 JUSTID"), "*3|$3|0-0|*1|$3|3-0|*0"),
            (&format!("XPENDING s {group}"), &pending),
        ]);
        assert_eq!(restored_copy(&mut fixture), b"+OK\r\n");
        fixture.check(&[
            (&format!("XPENDING copy {group}"), &pending),
            (&format!("XPENDING copy {group} - + 1"), &format!("*1|*4|$3|1-0|${len}|{c}|:0|:1")),
            (&format!("XACK copy {group} 1-0"), ":1"),
            (&format!("XGROUP DELCONSUMER copy {group} {b}"), ":1"),
            (&format!("XGROUP DESTROY copy {group}"), ":1"),
        ]);
    }
    let (mut fixture, name) = (filled(1, 1), "n".repeat(15_001));
    fixture.check(&[("XGROUP CREATE s g 0", "+OK")]);
    for command in [
        "XGROUP CREATE s NAME 0",
        "XGROUP CREATECONSUMER s g NAME",
        "XREADGROUP GROUP g NAME STREAMS s >",
        "XCLAIM s g NAME 0 1-0 FORCE",
        "XAUTOCLAIM s g NAME 0 0",
    ] {
        fixture
            .check(&[(&command.replace("NAME", &name), TOO_LONG), ("XINFO CONSUMERS s g", "*0")]);
    }
}

const TOO_LONG: &str = "-ERR a name of 15001 bytes is longer than the 15000 allowed";

/// Dumps `s` and restores it as `copy`.
fn restored_copy(fixture: &mut TestEngine) -> Vec<u8> {
    let dumped = fixture.run(&[b"DUMP", b"s"]);
    let start = dumped.iter().position(|byte| *byte == b'\n').expect("a line") + 1;
    fixture.run(&[b"RESTORE", b"copy", b"0", &dumped[start..dumped.len() - 2]])
}

/// Engine version 3 halted on a long consumer name, so its log may end with one. Names that it
/// rejected must still be rejected.
#[test]
fn long_names_in_an_older_log_replay() {
    let mut fixture = TestEngine::before_upgrade();
    fixture.check(&[
        ("XGROUP CREATE s g $ MKSTREAM", "+OK"),
        (&format!("XGROUP CREATE s {} $", "g".repeat(15_000)), TOO_LONG),
        (&format!("XGROUP CREATECONSUMER s g {}", "c".repeat(1001)), ":1"),
    ]);
    assert_eq!(restored_copy(&mut fixture), b"+OK\r\n");
}
