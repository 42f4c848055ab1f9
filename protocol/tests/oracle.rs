//! Differential tests of the command table and the request decoder against redis-server.
//!
//! Debian's redis-server is 7.0 and Cairn implements 7.2. Each accepted difference is listed here
//! with its reason.

mod redis;

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cairn_needs::needs;
use cairn_protocol::command::spec::{Group, Spec};
use cairn_protocol::command::{TABLE, describe, lookup_full, resolve};
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{
    Argv, Frames, Limits, Proto, RequestDecoder, Value, ValueDecoder, Writer,
};

use redis::Server;

struct Redis {
    server: Server,
}

impl Redis {
    fn start() -> Self {
        let mut redis = Self { server: Server::start() };
        redis.ask(&["HELLO", "3"]);
        redis
    }

    fn ask(&mut self, words: &[&str]) -> Value {
        let mut request = Vec::new();
        push_request(&mut request, words.iter().map(|w| w.as_bytes()));
        self.send(&request)
    }

    /// Sends raw bytes and returns the first reply.
    fn send(&mut self, bytes: &[u8]) -> Value {
        self.send_all(bytes, 1).remove(0)
    }

    /// Sends a pipeline and returns its replies.
    fn ask_all(&mut self, requests: &[Vec<&str>]) -> Vec<Value> {
        let mut bytes = Vec::new();
        for words in requests {
            push_request(&mut bytes, words.iter().map(|w| w.as_bytes()));
        }
        self.send_all(&bytes, requests.len())
    }

    fn send_all(&mut self, bytes: &[u8], count: usize) -> Vec<Value> {
        self.server.stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        self.server.stream.write_all(bytes).unwrap();
        let mut decoder = ValueDecoder::new(Limits::default());
        let (mut buf, mut piece, mut values) = (Vec::new(), [0; 65536], Vec::new());
        loop {
            let (taken, value) = decoder.decode(&buf).unwrap();
            buf.drain(..taken);
            values.extend(value);
            if values.len() == count {
                return values;
            }
            if taken > 0 {
                continue;
            }
            let len = match self.server.stream.read(&mut piece) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read.unwrap(),
            };
            assert_ne!(len, 0, "redis-server closed the connection");
            buf.extend_from_slice(&piece[..len]);
        }
    }
}

impl Redis {
    /// Reconnects after a protocol error. The new connection uses RESP2.
    fn reconnect(&mut self) {
        self.server.stream = UnixStream::connect(&self.server.socket).unwrap();
    }
}

/// Returns Cairn's reply.
fn ours(words: &[&str]) -> Value {
    let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
    let full_name = format!("{}|{}", words[0], words[1]).to_lowercase();
    let mut bytes = Vec::new();
    let spec = lookup_full(full_name.as_bytes()).unwrap();
    let mut out = Writer::new(&mut bytes, Proto::Resp3);
    if let Err(error) = describe::answer(spec.id, Argv::from(&args[..]), &mut out) {
        return Value::from(&error);
    }
    ValueDecoder::new(Limits::default()).decode(&bytes).unwrap().1.unwrap()
}

fn names() -> impl Iterator<Item = &'static str> {
    let is_known = |spec: &&Spec| {
        let ours_alone = matches!(spec.group, Group::Cairn | Group::Internal);
        // Debian's redis-server is 7.0, and has no modules.
        let is_of_a_module = matches!(spec.group, Group::Search | Group::Suggestion | Group::Json);
        !ours_alone && !is_of_a_module && spec.docs.since < "7.2"
    };
    TABLE.iter().filter(is_known).map(|spec| spec.name)
}

/// Commands that gained an argument in Redis 7.2.
const REVISED: [&str; 2] = ["zrank", "zrevrank"];

/// Commands whose arguments Redis 7.2 documents differently.
const REWORDED: [&str; 20] = [
    "acl|cat",
    "bitcount",
    "bitpos",
    "bitop",
    "bitfield",
    "bitfield_ro",
    "pfmerge",
    // Redis 8 and Valkey 9 added arguments to these.
    "xadd",
    "xtrim",
    "xread",
    "xreadgroup",
    "set",
    "hscan",
    "zunion",
    "zinter",
    "zunionstore",
    "zinterstore",
    "zscan",
    "geosearch",
    "geosearchstore",
];

/// Commands that scripts may call since Redis 7.2, and WAIT, which 7.2 flags as blocking.
const UNBLOCKED: [&str; 7] =
    ["wait", "blpop", "brpop", "blmove", "brpoplpush", "bzpopmin", "bzpopmax"];

/// Commands with more history entries than in 7.0.
const EXTENDED: [&str; 13] = [
    "acl|log",
    "xinfo|consumers",
    "xinfo|stream",
    "xadd",
    "xtrim",
    "set",
    "zunion",
    "zinter",
    "zunionstore",
    "zinterstore",
    "zscan",
    "geosearch",
    "geosearchstore",
];

/// Strips prose, since Cairn's wording differs. Only a text's presence and a history's versions are
/// compared.
fn without_prose(field: &Value, value: Value) -> Value {
    let version = |change| match change {
        Value::Array(mut pair) => pair.remove(0),
        other => other,
    };
    match (field.as_bytes(), value) {
        (Some(b"complexity" | b"notes" | b"replaced_by"), _) => field.clone(),
        (Some(b"history"), Value::Set(changes)) => {
            Value::Set(changes.into_iter().map(version).collect())
        }
        (_, value) => value,
    }
}

/// Normalizes a reply for comparison: sorts sets and maps, and removes the `drop` fields.
fn normalize(value: Value, drop: &[&str]) -> Value {
    let all = |items: Vec<Value>| items.into_iter().map(|i| normalize(i, drop)).collect::<Vec<_>>();
    match value {
        Value::Array(items) => Value::Array(all(items)),
        Value::Set(items) => {
            let mut items = all(items);
            items.sort_by_key(|item| format!("{item:?}"));
            Value::Set(items)
        }
        Value::Map(pairs) => {
            let kept = |key: &Value| !drop.iter().any(|d| key.as_bytes() == Some(d.as_bytes()));
            let pairs = pairs.into_iter().filter(|(key, _)| kept(key));
            let mut pairs: Vec<_> = pairs
                .map(|(k, v)| {
                    let v = without_prose(&k, v);
                    (k, normalize(v, drop))
                })
                .collect();
            pairs.sort_by_key(|(key, _)| format!("{key:?}"));
            Value::Map(pairs)
        }
        other => other,
    }
}

#[needs(redis)]
#[test]
fn command_info_matches_redis() {
    let mut redis = Redis::start();
    for name in names() {
        let words = ["command", "info", name];
        let [mut ours, mut theirs] = [ours(&words), redis.ask(&words)].map(|v| normalize(v, &[]));
        // Skip the last field, the subcommands: Cairn has fewer, and each is compared separately.
        for reply in [&mut ours, &mut theirs] {
            let Value::Array(rows) = reply else { panic!("{reply:?}") };
            let Value::Array(row) = &mut rows[0] else { panic!("{name}: {rows:?}") };
            row.pop();
            if REVISED.contains(&name) {
                row.remove(1);
            }
            if name == "msetnx" {
                // Skip the command tips. Cairn's differ on purpose, because Redis's make go-redis
                // split MSETNX across shards.
                row.remove(7);
            }
            if UNBLOCKED.contains(&name) {
                row.remove(6);
                row.remove(2);
            }
        }
        assert_eq!(ours, theirs, "{name}");
    }
}

#[needs(redis)]
#[test]
fn command_docs_match_redis() {
    let mut redis = Redis::start();
    // Summaries are our own. 7.2 added display_text, and deprecated SETNX, SETEX, PSETEX and QUIT.
    let drop = ["summary", "display_text", "subcommands"];
    let newly_deprecated = ["doc_flags", "deprecated_since", "replaced_by"];
    for name in names() {
        let words = ["command", "docs", name];
        let mut drop = drop.to_vec();
        if ["setnx", "setex", "psetex", "quit"].contains(&name) {
            drop.extend(newly_deprecated);
        }
        if REVISED.contains(&name) {
            drop.extend(["arguments", "history"]);
        }
        if REWORDED.contains(&name) {
            drop.push("arguments");
        }
        if EXTENDED.contains(&name) {
            drop.push("history");
        }
        let [ours, theirs] = [ours(&words), redis.ask(&words)].map(|v| normalize(v, &drop));
        assert_eq!(ours, theirs, "{name}");
    }
}

#[needs(redis)]
#[test]
fn keys_are_those_redis_finds() {
    let mut redis = Redis::start();
    for request in [
        "get a",
        "set a b",
        "set a b ex 10 get",
        "mget a b c",
        "mset a 1 b 2 c 3",
        "mset a 1 b",
        "msetnx a 1 b 2",
        "lcs a b idx",
        "del a b",
        "rename a b",
        "copy a b db 1 replace",
        "object encoding a",
        "object nosuch a",
        "object help",
        "memory usage a samples 5",
        "ping a",
        "nosuch a",
        "get a b",
        "set a",
        "getex a persist",
        "move a 1",
        "config get a",
        "zadd a 1 b",
        "zrangestore a b 0 -1",
        "zunionstore a 2 b c weights 1 2",
        "zinterstore a 2 b c aggregate max",
        "zdiff 1 a",
        "zintercard 2 a b limit 1",
        "zmpop 2 a b min",
        "xread count 2 streams a b 0 0",
        "xreadgroup group g c streams a >",
        "xgroup create a g 0",
    ] {
        for form in ["getkeys", "getkeysandflags"] {
            let words: Vec<&str> =
                ["command", form].into_iter().chain(request.split(' ')).collect();
            assert_eq!(ours(&words), redis.ask(&words), "{form} {request}");
        }
    }
}

/// Covers invalid requests too: excessive or zero key counts, and too few arguments.
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn keys_of_any_request_are_those_redis_finds() {
    const WORDS: [&str; 7] = ["a", "0", "1", "2", "3", "-1", "store"];
    /// Commands that are new in 7.2, or whose arguments differ from 7.0.
    const LATER: [&str; 2] = ["zrank", "zrevrank"];
    let mut redis = Redis::start();
    let known = strings(&redis.ask(&["command", "list"]));
    let mut tails: Vec<Vec<&str>> = WORDS.iter().map(|word| vec![*word]).collect();
    let mut from = 0;
    for _ in 0..2 {
        let to = tails.len();
        let longer = tails[from..to].iter().flat_map(|tail| {
            WORDS.iter().map(move |word| tail.iter().copied().chain([*word]).collect())
        });
        let longer: Vec<Vec<&str>> = longer.collect();
        tails.extend(longer);
        from = to;
    }
    let has_keys = |spec: &&Spec| !spec.keys.is_empty() && !LATER.contains(&spec.name);
    for spec in TABLE.iter().filter(|spec| !spec.is_internal()).filter(has_keys) {
        if !known.iter().any(|name| name == spec.name) {
            continue;
        }
        let requests: Vec<Vec<&str>> = tails
            .iter()
            .map(|tail| {
                let name = spec.name.split('|');
                ["command", "getkeysandflags"].into_iter().chain(name).chain(tail.clone()).collect()
            })
            .collect();
        let theirs = redis.ask_all(&requests);
        for (request, theirs) in requests.iter().zip(theirs) {
            assert_eq!(ours(request), theirs, "{}", request.join(" "));
        }
    }
}

fn strings(list: &Value) -> Vec<String> {
    let Value::Array(items) = list else { panic!("{list:?} is no list") };
    let text = |item: &Value| match item {
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("{other:?} is no string"),
    };
    items.iter().map(text).collect()
}

#[needs(redis)]
#[test]
fn command_list_filters_agree() {
    let mut redis = Redis::start();
    for words in [
        &["command", "list", "filterby", "pattern", "nosuch*"][..],
        &["command", "list", "filterby", "module", "x"],
        &["command", "list", "filterby", "aclcat", "nosuch"],
        &["command", "list", "filterby", "x", "y"],
        &["command", "list", "x"],
    ] {
        assert_eq!(ours(words), redis.ask(words), "{words:?}");
    }
}

#[needs(redis)]
#[test]
fn requests_without_a_row_get_the_same_error() {
    let mut redis = Redis::start();
    let long = "x".repeat(300);
    let requests: [&[&str]; 16] = [
        &["nosuch"],
        &["nosuch", "a", "b"],
        &["nosuch", &long, "b"],
        &[&long, &long],
        &["no\r\nsuch", "a\r\nb"],
        &["", ""],
        &["get"],
        &["GET", "a", "b"],
        &["mset"],
        &["config"],
        &["Config", "nosuch"],
        &["config", &long],
        &["config", "SET", "a"],
        &["object", "encoding"],
        &["client", "kill"],
        &["SLOWLOG", "len", "x"],
    ];
    for words in requests {
        let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
        let mut bytes = Vec::new();
        let error = resolve(Argv::from(&args[..])).map(|spec| spec.name).unwrap_err();
        Writer::new(&mut bytes, Proto::Resp3).error(&error);
        let ours = ValueDecoder::new(Limits::default()).decode(&bytes).unwrap().1.unwrap();
        assert_eq!(ours, redis.ask(words), "{words:.40?}");
    }
}

#[needs(redis)]
#[test]
fn broken_requests_get_the_same_error() {
    let mut redis = Redis::start();
    let long = |head: &str| format!("{head}{}", "1".repeat(70_000));
    let requests = [
        "*x\r\n",
        "*\r\n",
        "*-1x\r\n",
        "*01\r\n",
        "*99999999999999999999\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$\r\n",
        "*1\r\n$+1\r\n",
        "*1\r\n$536870913\r\n",
        "*1\r\n:3\r\n",
        "*1\r\nPING\r\n",
        "\"a\r\n",
        "get 'a'b\r\n",
        &long("a"),
        &long("*"),
        &long("*1\r\n$"),
    ];
    for bytes in requests {
        redis.reconnect();
        let theirs = redis.send(bytes.as_bytes());
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        let ours = decoder.decode(bytes.as_bytes(), &mut Frames::new(), 1).unwrap_err();
        assert_eq!(Value::Error(ours.to_string()), theirs, "{bytes:.20}");
    }
}

#[needs(redis)]
#[test]
fn tolerated_requests_mean_the_same() {
    let mut redis = Redis::start();
    // Each input ends with an ECHO, whose argument Redis and Cairn must parse identically. A NUL
    // within a line is not tested: Redis waits forever for the line's end, whereas Cairn continues.
    let requests: [&[u8]; 8] = [
        b"*0\r\n*-5\r\n\r\n   \r\necho a\r\n",
        b"*2\r\n$4\r\nECHOxx$1\r\na\r\n",
        b"*2\rx$4\ryecho\r\n$1\r\na\r\n",
        b"echo \"\\x61\\n\\\"b\" \n",
        b"echo 'a\\'b\\n'\r\n",
        b"echo a\"b\"\r\n",
        b"echo \x0ba\x0bb\r\n",
        b"*2\r\n$4\r\necho\r\n$3\r\n\r\n*\r\n",
    ];
    for bytes in requests {
        redis.reconnect();
        let theirs = redis.send(bytes);
        let mut frames = Frames::new();
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        decoder.decode(bytes, &mut frames, 1).unwrap();
        let ours = Value::Bulk(frames.argv(0, bytes)[1].to_vec());
        assert_eq!(ours, theirs, "{}", bytes.escape_ascii());
    }
}
