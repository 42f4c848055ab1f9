//! LATENCY, MEMORY, MODULE, SAVE, REPLICAOF, CLUSTER and DEBUG, as tools and test suites use them.
//! Replies are compared with redis-server's unless they expose its internals.

use std::collections::BTreeMap;

use cairn_needs::needs;
use cairn_tests::external_programs;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

/// Commands whose replies must match byte for byte.
const ALIKE: &[&str] = &[
    "DEBUG PROTOCOL string",
    "DEBUG PROTOCOL integer",
    "DEBUG PROTOCOL double",
    "DEBUG PROTOCOL null",
    "DEBUG PROTOCOL array",
    "DEBUG PROTOCOL set",
    "DEBUG PROTOCOL map",
    "DEBUG PROTOCOL verbatim",
    "DEBUG PROTOCOL true",
    "DEBUG PROTOCOL false",
    "DEBUG PROTOCOL bignum",
    "DEBUG PROTOCOL other",
    "DEBUG ERROR wrong",
    "DEBUG OBJECT missing",
    "DEBUG RELOAD",
    "LATENCY LATEST",
    "LATENCY RESET",
    "LATENCY RESET command other",
    "LATENCY HISTORY command",
    "LATENCY GRAPH command",
    "LATENCY GRAPH",
    "MEMORY PURGE",
    "MEMORY NOSUCH",
    "SAVE",
    "BGSAVE now",
    "REPLICAOF NO ONE",
    "FAILOVER",
    "FAILOVER ABORT",
    "FAILOVER TO host",
    "FAILOVER TIMEOUT 0",
    "CLUSTER INFO",
    "CLUSTER SLOTS",
    "CLUSTER KEYSLOT key",
    "CLUSTER NOSUCH",
    "ASKING",
    "LOLWUT VERSION x",
];

#[needs(redis)]
#[test]
fn tools_are_answered_as_by_redis() {
    let redis = external_programs::program("redis-server");
    let scratch = Scratch::new(Medium::Memory);
    let dir = scratch.path().join("redis");
    std::fs::create_dir_all(&dir).expect("our own directory");
    let peer = Peer::start(&redis, &dir, &["--save", "", "--enable-debug-command", "yes"]);
    let node = NodeOptions::new(&scratch.path().join("cairn")).start();
    for version in [2, 3] {
        let open = |address| Conn::open_with(address, version).expect("it listens");
        let (mut ours, mut theirs) = (open(node.address()), open(peer.address()));
        for line in ALIKE {
            let words: Vec<&str> = line.split(' ').collect();
            let [ours, theirs] =
                [&mut ours, &mut theirs].map(|conn| conn.call(&words).expect("answered"));
            assert_eq!(ours, theirs, "{line} in RESP{version}");
        }
    }
}

/// Clients check the module list before they search. Redis without modules lists none.
#[test]
fn built_in_features_are_listed_as_modules() {
    let (_scratch, node) = standalone_node();
    let modules = node.connect().call(&["MODULE", "LIST"]).expect("answered");
    let is_search = |module: &Reply| module.items()[1].text() == "search";
    assert!(modules.items().iter().any(is_search), "{modules:?}");
}

/// Formats a reply with its sets and flags sorted.
fn ordered(reply: &Reply) -> String {
    let mut parts: Vec<String> = reply.items().iter().map(ordered).collect();
    // Ignore the notes of key specifications, whose wording differs between servers.
    if let Some(at) = reply.items().iter().position(|item| item.bytes() == Some(b"notes")) {
        parts[at + 1].clear();
    }
    if parts.is_empty() {
        return format!("{reply:?}");
    }
    parts.sort();
    parts.join(" ")
}

/// Returns the COMMAND entry of each command and subcommand, by name.
fn commands(conn: &mut Conn) -> BTreeMap<String, [Reply; 9]> {
    let mut found = BTreeMap::new();
    let mut left = conn.call(&["COMMAND"]).expect("answered").items().to_vec();
    while let Some(command) = left.pop() {
        let about: [Reply; 10] = command.items().to_vec().try_into().expect("ten parts");
        let [name, about @ .., subcommands] = about;
        left.extend_from_slice(subcommands.items());
        found.insert(name.text(), [vec![name], about.to_vec()].concat().try_into().expect("nine"));
    }
    found
}

/// Returns whether Redis 7.2 changed the command's flags and categories to allow it in scripts.
fn is_newly_for_scripts(name: &str) -> bool {
    let waits = ["blpop", "brpop", "blmove", "brpoplpush", "bzpopmin", "bzpopmax", "wait"];
    waits.contains(&name)
}

/// Arity, flags, keys, categories and hints must match, since proxies and clients rely on them.
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn every_command_and_parameter_of_redis_is_known() {
    let redis = external_programs::program("redis-server");
    let scratch = Scratch::new(Medium::Memory);
    let dir = scratch.path().join("redis");
    std::fs::create_dir_all(&dir).expect("our own directory");
    let peer = Peer::start(&redis, &dir, &["--save", ""]);
    let node = NodeOptions::new(&scratch.path().join("cairn")).start();
    let (mut ours, mut theirs) = (node.connect(), Conn::open(peer.address()).expect("it listens"));
    let known = commands(&mut ours);
    for (name, wanted) in commands(&mut theirs) {
        let about = known.get(&name).unwrap_or_else(|| panic!("{name} is not known"));
        for (part, (about, wanted)) in about.iter().zip(&wanted).enumerate() {
            // Debian's Redis predates 7.2, which added WITHSCORE and allowed blocking commands in
            // scripts. Redis also hints that clients may split an atomic multi-key set: MSETNX
            // before version 8, and MSETEX since.
            let is_known = match part {
                1 => ["zrank", "zrevrank"].contains(&&*name),
                2 | 6 => is_newly_for_scripts(&name),
                7 => ["msetnx", "msetex"].contains(&&*name),
                _ => false,
            };
            if !is_known {
                assert_eq!(ordered(about), ordered(wanted), "{name}, part {part}");
            }
        }
    }
    let mut ask = |args: &[&str]| ours.call(args).expect("answered");
    let parameters = theirs.call(&["CONFIG", "GET", "*"]).expect("answered");
    for pair in parameters.items().chunks(2) {
        let name = pair[0].text();
        let found = ask(&["CONFIG", "GET", &name]);
        assert_eq!(found.items().len(), 2, "{name} is not known");
        let again = ask(&["CONFIG", "SET", &name, &found.items()[1].text()]);
        let is_fixed = again.text().ends_with("can't set immutable config");
        assert!(again.text() == "OK" || is_fixed, "{name}: {again:?}");
    }
}

#[test]
fn latency_events_are_reported_by_type() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let mut ask = |line: &str| conn.say(line);
    assert_eq!(ask("CONFIG SET latency-monitor-threshold 10000").text(), "OK");
    ask("SET a 1");
    assert_eq!(ask("DEBUG SLEEP 0.05").text(), "OK");
    assert!(ask("LATENCY LATEST").items().is_empty(), "an event below the threshold");
    assert_eq!(ask("CONFIG SET latency-monitor-threshold 50").text(), "OK");
    assert_eq!(ask("DEBUG SLEEP 0.05").text(), "OK");
    let latest = ask("LATENCY LATEST");
    // On a busy machine, background work may exceed the threshold too.
    let event = latest.items().iter().find(|event| event.items()[0].text() == "command");
    let event = event.expect("the command is reported").items();
    assert!((50..5000).contains(&event[2].int().expect("milliseconds")), "{event:?}");
    assert_eq!(ask("LATENCY HISTORY command").items().len(), 1);
    assert!(ask("LATENCY DOCTOR").text().contains("SLOWLOG GET"));
    assert_eq!(ask("LATENCY RESET command").int(), Some(1));
    let histogram = ask("LATENCY HISTOGRAM set nosuch");
    assert_eq!(histogram.items()[0].text(), "set");
    let before = ask("DEBUG DIGEST").text();
    assert_eq!(before, ask("DEBUG DIGEST").text());
    ask("SET a 2");
    assert_ne!(before, ask("DEBUG DIGEST").text());
    assert!(ask("REPLICAOF 127.0.0.1 1").text().contains("cairn import redis://127.0.0.1:1"));
    assert!(ask("PSYNC ? -1").is_error());
    assert!(ask("LASTSAVE").int().expect("a time") > 1_700_000_000);
}

/// Client-side caching libraries require version 7.4 or later.
#[test]
fn the_version_is_the_same_everywhere() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let mut ask = |line: &str| conn.say(line);
    assert_eq!(ask("HELLO").items()[3].text(), "8.8.0");
    assert!(ask("LOLWUT").text().contains("Redis ver. 8.8.0"));
    assert_eq!(ask("EVAL return(redis.REDIS_VERSION) 0").text(), "8.8.0");
    assert_eq!(node.info("redis_version"), "8.8.0");
}

/// As in Redis, a rejected command does not count as a call.
#[test]
fn rejected_calls_are_counted() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let mut ask = |line: &str| conn.say(line);
    ask("ACL SETUSER reader on nopass ~a* +@all -set");
    assert!(ask("GET").is_error());
    assert!(ask("BLPOP l x").is_error());
    assert!(ask("LPUSH a").is_error());
    ask("AUTH reader any");
    assert!(ask("SET a 1").text().starts_with("NOPERM"));
    assert!(ask("GET b").text().starts_with("NOPERM"));
    assert!(ask("GET a").is_null());
    let stats = ask("INFO commandstats").text();
    let of = |name: &str| {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:")));
        let fields = line.expect(name).split([':', ',']).skip(1);
        let fields = fields.filter(|field| !field.starts_with("usec"));
        fields.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(of("get"), "calls=1 rejected_calls=2 failed_calls=0");
    assert_eq!(of("set"), "calls=0 rejected_calls=1 failed_calls=0");
    assert_eq!(of("lpush"), "calls=0 rejected_calls=1 failed_calls=0");
    assert_eq!(of("blpop"), "calls=1 rejected_calls=0 failed_calls=1");
}
