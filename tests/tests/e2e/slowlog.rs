//! SLOWLOG compared with redis-server's: every executed command, in order, with passwords redacted.

use cairn_needs::needs;
use cairn_tests::node::standalone_node;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply};

const COMMANDS: &[&str] = &[
    "PING",
    "PING message",
    "SET a 1",
    "GET a",
    "MGET a b c",
    "NOSUCH a",
    "GET",
    "INCR a",
    "LPUSH a x",
    "CLIENT SETNAME me",
    "MULTI",
    "SET b 1",
    "PING",
    "GET b",
    "EXEC",
    "MULTI",
    "GET a",
    "GET b",
    "EXEC",
    "MULTI",
    "INCR a",
    "LPUSH b x",
    "EXEC",
    "WATCH a",
    "MULTI",
    "INCR a",
    "AUTH default hidden",
    "ECHO last",
    "EXEC",
    "MULTI",
    "SET dropped 1",
    "DISCARD",
    "AUTH hidden",
    "AUTH default hidden",
    "HELLO 2 AUTH default hidden SETNAME other",
    "CONFIG SET maxclients 100 requirepass hidden",
    "CONFIG SET requirepass hidden masterauth hidden",
    "AUTH wrong-hidden",
    "CONFIG SET requirepass hidden timeout x",
    "KEYS *",
    "TIME",
    "SELECT 0",
    "DEL a b",
];

/// Returns the logged commands, oldest first, each with its client's name.
fn slowlog_entries(conn: &mut Conn) -> Vec<(String, String)> {
    let entries = conn.call(&["SLOWLOG", "GET", "-1"]).expect("answered");
    let mut kept: Vec<_> = entries
        .items()
        .iter()
        .map(|entry| {
            let fields = entry.items();
            let args: Vec<String> = fields[3].items().iter().map(Reply::text).collect();
            (args.join(" "), fields[5].text())
        })
        .collect();
    kept.reverse();
    kept
}

#[needs(redis)]
#[test]
fn slowlog_matches_redis_and_redacts_passwords() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    let long = format!("SET long {}", "x".repeat(200));
    let many = format!("MGET{}", " key".repeat(40));
    let rows = COMMANDS.iter().copied().chain([long.as_str(), many.as_str()]);
    let requests: Vec<Vec<&str>> = rows.map(|row| row.split(' ').collect()).collect();
    // One at a time, then pipelined.
    for at_once in [false, true] {
        let [ours, theirs] = [node.address(), oracle.address()].map(|address| {
            let mut conn = Conn::open(address).expect("it listens");
            let mut ask = |request: &[&str]| conn.call(request).expect("answered");
            ask(&["CONFIG", "SET", "slowlog-log-slower-than", "0", "slowlog-max-len", "1000"]);
            ask(&["SLOWLOG", "RESET"]);
            match at_once {
                true => drop(conn.call_all(&requests).expect("answered")),
                false => requests.iter().for_each(|request| drop(ask(request))),
            }
            let kept = slowlog_entries(&mut conn);
            conn.call(&["CONFIG", "SET", "requirepass", ""]).expect("answered");
            kept
        });
        assert_eq!(ours, theirs, "at once: {at_once}");
        assert!(ours.len() > COMMANDS.len() / 2);
        assert!(!ours.iter().any(|(command, _)| command.contains("hidden")), "{ours:?}");
    }
}
