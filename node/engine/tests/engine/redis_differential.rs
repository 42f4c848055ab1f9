//! Differential tests: random valid and invalid commands must get identical RESP2 and RESP3 replies
//! from the engine and Debian's redis-server 7.0.
//!
//! Not compared: MEMORY USAGE and OBJECT IDLETIME, which are implementation-specific; the order of
//! KEYS and SCAN, which depends on the hash; and PTTL and TTL more precisely than a second, since
//! the server's clock keeps running.

#[path = "../../../../protocol/tests/redis/mod.rs"]
mod redis;

use std::io::{Read, Write};

use cairn_needs::needs;
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Limits, Proto, Value, ValueDecoder};
use cairn_store::Db;

use crate::harness::{Replica, Rng, seeds};
use redis::Server;

struct Redis {
    server: Server,
}

impl Redis {
    fn start() -> Redis {
        Redis { server: Server::start() }
    }

    /// Sends a command and returns the raw reply.
    fn ask(&mut self, argv: &[Vec<u8>]) -> Vec<u8> {
        let mut request = Vec::new();
        push_request(&mut request, argv.iter().map(Vec::as_slice));
        self.server.stream.write_all(&request).unwrap();
        let (mut reply, mut piece) = (Vec::new(), [0; 65536]);
        while !is_whole(&reply) {
            let len = match self.server.stream.read(&mut piece) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read.unwrap(),
            };
            assert_ne!(len, 0, "redis-server closed the connection");
            reply.extend_from_slice(&piece[..len]);
        }
        reply
    }

    fn now_ms(&mut self) -> u64 {
        let reply = String::from_utf8(self.ask(&[b"TIME".to_vec()])).unwrap();
        let lines: Vec<&str> = reply.split("\r\n").collect();
        lines[2].parse::<u64>().unwrap() * 1000 + lines[4].parse::<u64>().unwrap() / 1000
    }
}

fn decode(reply: &[u8]) -> Option<Value> {
    ValueDecoder::new(Limits::default()).decode(reply).unwrap().1
}

fn is_whole(reply: &[u8]) -> bool {
    !reply.is_empty() && decode(reply).is_some()
}

/// Two keys too long for a block, whose lengths differ by one byte.
const LONG: [&str; 2] = [long(&[b'a'; 20_000]), long(&[b'a'; 20_001])];

const fn long(name: &'static [u8]) -> &'static str {
    match std::str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => panic!("ASCII is UTF-8"),
    }
}

const KEYS: &[&str] = &["a", "b", "c", "{t}1", "{t}2", "number", "text", "", LONG[0], LONG[1]];
const VALUES: &[&str] = &[
    "",
    "0",
    "1",
    "-1",
    "10",
    "007",
    "-0",
    "+5",
    "3.0e3",
    "1.5",
    " 1",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "hello world",
    "ohmytext",
    "mynewtext",
    "x",
    "abcabba",
    "cbabac",
    "0x1p-3",
    "1e-17",
    "inf",
    "nan",
    "1e4000",
    "0123456789012345678901234567890123456789abcd",
    "0123456789012345678901234567890123456789abcde",
];
const INTEGERS: &[&str] = &[
    "0",
    "1",
    "-1",
    "3",
    "-3",
    "5",
    "100",
    "-100",
    "1000",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "2147483648",
    "536870911",
    "536870912",
    "1.0",
    "abc",
    "",
    "+1",
    "01",
];
/// TTLs that are long enough to ignore the server's clock, invalid, or in the past.
const SECONDS: &[&str] = &[
    "100000",
    "200000",
    "300000",
    "0",
    "-1",
    "-100000",
    "9223372036854775",
    "9223372036854775807",
    "-9223372036854775808",
    "abc",
    "1.5",
    "",
];
const UNIX: &[&str] = &[
    "4102444800",
    "4102444800000",
    "5102444800000",
    "0",
    "-1",
    "1",
    "9223372036854775",
    "9223372036854775807",
    "abc",
];
/// Excludes databases 16 and up, which only Cairn has.
const DBS: &[&str] = &["0", "1", "2", "15", "-1", "abc", "2147483648"];
const PATTERNS: &[&str] =
    &["*", "a", "?", "[a-b]", "[^a]", "{t}*", "*t*", "\\a", "[", "[]", "n[u", "t?x[a-z]", ""];

/// Request templates with placeholders. Each `(..)` is omitted half the time, and `a|b` picks one
/// at random.
const GRAMMAR: &[&str] = &[
    "GET K",
    "SET K V",
    "SET K V",
    "SET K V (NX|XX) (GET) (EX S|PX S|EXAT U|PXAT U|KEEPTTL)",
    "SET K V (EX S|PX S|EXAT U|PXAT U|KEEPTTL) (NX|XX) (GET|PERSIST)",
    "SET K V (GET) (NX|FOO) (EX|EX S)",
    "GETDEL K",
    "GETEX K",
    "GETEX K (EX S|PX S|EXAT U|PXAT U|PERSIST) (PERSIST|EX S|NX)",
    "GETSET K V",
    "SETNX K V",
    "SETEX K S V",
    "PSETEX K S V",
    "MGET K K (K) (K)",
    "MSET K V (K V) (K)",
    "MSETNX K V (K V) (K)",
    "APPEND K V",
    "STRLEN K",
    "INCR K",
    "DECR K",
    "INCRBY K I",
    "DECRBY K I",
    "INCRBYFLOAT K V",
    "INCRBYFLOAT number V",
    "SETRANGE K I V",
    "SETRANGE K 7 V",
    "GETRANGE K I I",
    "SUBSTR K I I",
    "LCS K K (LEN) (IDX) (MINMATCHLEN I) (WITHMATCHLEN) (FOO)",
    "SET text V",
    "LCS text K IDX (WITHMATCHLEN)",
    "DEL K (K) (K)",
    "UNLINK K (K)",
    "EXISTS K (K) (K)",
    "TYPE K",
    "EXPIRE K S (NX|XX|GT|LT) (XX|GT|LT|FOO)",
    "PEXPIRE K S (NX|XX|GT|LT) (GT)",
    "EXPIREAT K U (NX|XX|GT|LT) (LT)",
    "PEXPIREAT K U (NX|XX|GT|LT) (XX)",
    "PERSIST K",
    "RENAME K K",
    "RENAMENX K K",
    "COPY K K (DB D) (REPLACE) (DB)",
    "MOVE K D",
    "SWAPDB D D",
    "TOUCH K (K)",
    "DBSIZE",
    "FLUSHDB (ASYNC|SYNC|FOO)",
    "OBJECT ENCODING K",
    "OBJECT REFCOUNT K",
    "OBJECT FREQ K",
    "OBJECT FOO K",
    "MEMORY USAGE K SAMPLES abc",
    "KEYS P",
    "SCAN 0 COUNT 1000 (MATCH P) (TYPE string|TYPE list|TYPE foo)",
    "SCAN 0 (COUNT abc|COUNT 0|COUNT -1|COUNT|MATCH) COUNT 1000",
    "SCAN 0 COUNT 1000 (COUNT abc|COUNT 0|COUNT -1|COUNT|MATCH|FOO 1)",
    "SCAN (abc|1.0|-|+) COUNT 1000",
    "SCAN 18446744073709551616 (COUNT 1)",
    "NOSUCH K V",
    "TTL K",
    "PTTL K",
    "EXPIRETIME K",
    "PEXPIRETIME K",
];

/// Generates a request from the grammar, occasionally with a missing or extra argument.
fn request(rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut argv = Vec::new();
    let mut rest = rng.pick(GRAMMAR);
    while !rest.is_empty() {
        let (group, tail) = match rest.strip_prefix('(') {
            Some(group) => group.split_once(')').unwrap(),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        let optional = rest.starts_with('(');
        rest = tail.trim_start();
        if optional && rng.one_in(2) {
            continue;
        }
        let choices: Vec<&str> = group.split('|').collect();
        argv.extend(rng.pick(&choices).split(' ').map(|word| word_for(word, rng)));
    }
    match rng.below(60) {
        0 => drop(argv.pop()),
        1 => argv.push(b"extra".to_vec()),
        _ => {}
    }
    if argv.is_empty() {
        argv.push(b"GET".to_vec());
    }
    argv
}

fn word_for(placeholder: &str, rng: &mut Rng) -> Vec<u8> {
    let text = match placeholder {
        "K" => rng.pick(KEYS),
        "V" => rng.pick(VALUES),
        "I" => rng.pick(INTEGERS),
        "S" => rng.pick(SECONDS),
        "U" => rng.pick(UNIX),
        "D" => rng.pick(DBS),
        "P" => rng.pick(PATTERNS),
        literal if rng.one_in(10) => return literal.to_ascii_lowercase().into_bytes(),
        literal => literal,
    };
    text.as_bytes().to_vec()
}

/// Whether a huge SETRANGE offset would make redis-server zero-fill 512 MiB.
fn is_extravagant(argv: &[Vec<u8>]) -> bool {
    argv[0].eq_ignore_ascii_case(b"SETRANGE")
        && argv.get(2).is_some_and(|offset| offset == b"536870911")
}

#[needs(redis)]
#[test]
fn redis_server_gives_the_same_replies() {
    let mut redis = Redis::start();
    for seed in seeds(40) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed);
        let proto = if seed % 2 == 0 { Proto::Resp2 } else { Proto::Resp3 };
        redis.ask(&[b"HELLO".to_vec(), proto.number().to_string().into()]);
        redis.ask(&[b"FLUSHALL".to_vec()]);
        redis.ask(&[b"SELECT".to_vec(), b"0".to_vec()]);
        let mut replica = Replica::new(redis.now_ms());
        replica.proto = proto;
        for _ in 0..500 {
            if rng.one_in(40) {
                let db = rng.below(3);
                replica.db = Db(db);
                redis.ask(&[b"SELECT".to_vec(), db.to_string().into()]);
            }
            let argv = request(&mut rng);
            if is_extravagant(&argv) {
                continue;
            }
            if argv[0].eq_ignore_ascii_case(b"DBSIZE") {
                // Redis counts an expired key until it is accessed.
                redis.ask(&["SCAN", "0", "COUNT", "1000"].map(Vec::from));
            }
            replica.now_ms = redis.now_ms();
            compare(&argv, &replica.run(&argv), &redis.ask(&argv));
        }
    }
}

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn floats_add_as_at_redis_server() {
    let mut redis = Redis::start();
    for seed in seeds(4) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed);
        let mut replica = Replica::new(redis.now_ms());
        for _ in 0..1000 {
            for argv in [["SET", "f", &number(&mut rng)], ["INCRBYFLOAT", "f", &number(&mut rng)]] {
                let argv = argv.map(|word| word.as_bytes().to_vec());
                compare(&argv, &replica.run(&argv), &redis.ask(&argv));
            }
        }
    }
}

/// A command that fills a key of each type, and one that reads all of it.
const FILLED_AND_READ: [(&str, &[&[u8]]); 5] = [
    ("SET", &[b"GET", b"K"]),
    ("RPUSH", &[b"LRANGE", b"K", b"0", b"-1"]),
    ("SADD", &[b"SMEMBERS", b"K"]),
    ("HSET", &[b"HGETALL", b"K"]),
    ("ZADD", &[b"ZRANGE", b"K", b"0", b"-1", b"WITHSCORES"]),
];

#[needs(redis)]
#[test]
fn values_round_trip_through_redis_server() {
    let mut redis = Redis::start();
    let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Vec<_>>();
    let payload = |reply: &[u8]| match decode(reply) {
        Some(Value::Bulk(payload)) => payload,
        other => panic!("no payload: {other:?}"),
    };
    for seed in seeds(300) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed);
        let mut replica = Replica::new(redis.now_ms());
        let (fill, read) = FILLED_AND_READ[rng.below(5) as usize];
        let len = if fill == "SET" { 1 } else { [1, 20, 130, 700][rng.below(4) as usize] };
        let mut filling = words(&[fill.as_bytes(), b"K"]);
        for n in 0..len {
            if fill == "ZADD" {
                filling.push(rng.pick(&["1", "-2.75", "inf", "1e17", "0.1"]).into());
            }
            filling.push(match rng.below(4) {
                1 if rng.one_in(50) => format!("{n:0>16000}").into(),
                0 => (rng.next() as i64 >> rng.below(64)).to_string().into(),
                1 => format!("{n}").repeat(1 + rng.below(100) as usize).into(),
                _ => format!("name:{n}").into(),
            });
            if fill == "HSET" {
                filling.push(rng.pick(VALUES).into());
            }
        }
        redis.ask(&words(&[b"FLUSHALL"]));
        redis.ask(&filling);
        let theirs = payload(&redis.ask(&words(&[b"DUMP", b"K"])));
        let before = elements(&redis.ask(&words(read)));
        assert_eq!(replica.run(&words(&[b"RESTORE", b"K", b"0", &theirs])), b"+OK\r\n");
        let ours = payload(&replica.run(&words(&[b"DUMP", b"K"])));
        let back = redis.ask(&words(&[b"RESTORE", b"K", b"0", &ours, b"REPLACE"]));
        assert_eq!(back, b"+OK\r\n");
        assert_eq!(elements(&redis.ask(&words(read))), before);
    }
}

/// Compares redis-server's view of a stream, its groups and pending entries before and after a
/// round trip.
#[needs(redis)]
#[test]
fn streams_round_trip_through_redis_server() {
    let mut redis = Redis::start();
    let words =
        |text: &str| text.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
    for seed in seeds(150) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed);
        let (mut replica, about) =
            (Replica::new(redis.now_ms()), words("XINFO STREAM K FULL COUNT 0"));
        redis.ask(&words("FLUSHALL"));
        redis.ask(&words("XGROUP CREATE K g 0 MKSTREAM"));
        for n in 1..=[3, 30, 400][rng.below(3) as usize] {
            let (id, value) = (format!("{}-{}", 1 + n / 3, n % 3), rng.pick(VALUES));
            let more = if rng.one_in(4) { &["other", "5"][..] } else { &[] };
            let mut entry = vec!["XADD", "K", &id, "field", value];
            entry.extend(more);
            redis.ask(&entry.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
            let asked = match rng.below(12) {
                0 => format!("XREADGROUP GROUP g c{} COUNT 3 STREAMS K >", rng.below(3)),
                1 => format!("XACK K g {}-0", 1 + rng.below(n)),
                2 => format!("XDEL K {}-1", 1 + rng.below(n)),
                3 => format!("XCLAIM K g c1 0 {}-2", 1 + rng.below(n)),
                4 if rng.one_in(10) => "XTRIM K MAXLEN 5".to_owned(),
                5 => format!("XGROUP CREATE K g{} $", rng.below(3)),
                _ => continue,
            };
            redis.ask(&words(&asked));
        }
        let before = stream_info_fields(&redis.ask(&about));
        let theirs = match decode(&redis.ask(&words("DUMP K"))) {
            Some(Value::Bulk(payload)) => payload,
            other => panic!("no payload: {other:?}"),
        };
        let restore = |payload: Vec<u8>| {
            let mut request = words("RESTORE K 0");
            request.extend([payload, b"REPLACE".to_vec()]);
            request
        };
        assert_eq!(replica.run(&restore(theirs)), b"+OK\r\n");
        let ours = match decode(&replica.run(&words("DUMP K"))) {
            Some(Value::Bulk(payload)) => payload,
            other => panic!("no payload: {other:?}"),
        };
        assert_eq!(redis.ask(&restore(ours)), b"+OK\r\n");
        assert_eq!(stream_info_fields(&redis.ask(&about)), before);
    }
}

/// Returns XINFO's fields, except the radix tree statistics.
fn stream_info_fields(reply: &[u8]) -> Vec<String> {
    let Some(Value::Array(fields)) = decode(reply) else { return vec![format!("{reply:?}")] };
    let fields = fields
        .chunks(2)
        .filter(|pair| !pair[0].as_bytes().is_some_and(|name| name.starts_with(b"radix")));
    fields.map(|pair| format!("{pair:?}")).collect()
}

/// Returns a reply's elements sorted, since sets and hashes are unordered.
fn elements(reply: &[u8]) -> Vec<String> {
    let Some(Value::Array(elements)) = decode(reply) else { return vec![format!("{reply:?}")] };
    let mut elements: Vec<String> = elements.iter().map(|element| format!("{element:?}")).collect();
    elements.sort();
    elements
}

/// Generates input for `strtold`: of any magnitude, at the mantissa's limits, or halfway between
/// two representable numbers.
fn number(rng: &mut Rng) -> String {
    let sign = rng.pick(&["", "-", "+"]);
    let digits = |rng: &mut Rng, max: u64| -> String {
        (0..1 + rng.below(max)).map(|_| char::from(b'0' + rng.below(10) as u8)).collect()
    };
    let between = |rng: &mut Rng, low: i64, high: i64| low + rng.below((high - low) as u64) as i64;
    let text = match rng.below(9) {
        0 => digits(rng, 25),
        1 => format!("{}.{}", digits(rng, 20), digits(rng, 20)),
        2 => format!("0.{}{}", "0".repeat(rng.below(20) as usize), digits(rng, 22)),
        3 => format!("{}.{}e{}", digits(rng, 2), digits(rng, 30), between(rng, -40, 40)),
        4 => format!("{}E{}", digits(rng, 30), between(rng, -5000, 5000)),
        5 => format!("{}e{}", digits(rng, 3), rng.pick(&["-4951", "-4950", "4931", "4932"])),
        6 => format!("0x{:x}.{:x}p{}", rng.next(), rng.next(), between(rng, -16_600, 16_500)),
        7 => half_way(rng),
        _ => rng.pick(&["inf", "nan", "1e", ".", "5.", ".5", "0x", "18446744073709551617"]).into(),
    };
    format!("{sign}{text}")
}

/// Returns the exact decimal form of an odd 65- or 66-bit number scaled by a power of two.
fn half_way(rng: &mut Rng) -> String {
    let odd = u128::from(rng.next() | 1 << 63) << (1 + rng.below(2)) | 1;
    match rng.below(3) {
        0 => odd.to_string(),
        1 => (odd << rng.below(60)).to_string(),
        // A quarter of an odd number ends in exactly .25 or .75.
        _ => format!("{}.{:02}", odd / 4, odd % 4 * 25),
    }
}

fn compare(argv: &[Vec<u8>], ours: &[u8], theirs: &[u8]) {
    let has_same_names = sorted(argv, ours).is_some_and(|ours| Some(ours) == sorted(argv, theirs));
    if ours == theirs || has_same_names || is_near(argv, ours, theirs) {
        return;
    }
    let argv: Vec<String> = argv.iter().map(|arg| arg.escape_ascii().to_string()).collect();
    panic!("{argv:?}\n  ours {}\ntheirs {}", ours.escape_ascii(), theirs.escape_ascii());
}

/// Returns the sorted names of a KEYS or SCAN reply; None for other replies.
fn sorted(argv: &[Vec<u8>], reply: &[u8]) -> Option<Vec<String>> {
    let names = match (argv[0].to_ascii_uppercase().as_slice(), decode(reply)?) {
        (b"KEYS", Value::Array(names)) => names,
        (b"SCAN", Value::Array(mut parts)) => match parts.pop()? {
            Value::Array(names) => names,
            _ => return None,
        },
        _ => return None,
    };
    let mut names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    names.sort();
    Some(names)
}

/// Whether both replies are times that differ by at most a second.
fn is_near(argv: &[Vec<u8>], ours: &[u8], theirs: &[u8]) -> bool {
    let slack = match argv[0].to_ascii_uppercase().as_slice() {
        b"TTL" | b"EXPIRETIME" => 1,
        b"PTTL" | b"PEXPIRETIME" => 1000,
        _ => return false,
    };
    match (decode(ours), decode(theirs)) {
        (Some(Value::Int(ours)), Some(Value::Int(theirs))) => {
            ours > 0 && theirs > 0 && ours.abs_diff(theirs) <= slack
        }
        _ => false,
    }
}
