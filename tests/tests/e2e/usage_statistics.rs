//! COMMANDLOG, CLUSTER SLOT-STATS and HOTKEYS: resource usage by command, slot and key. The
//! expected numbers come from valkey-server 9.1 and redis-server 8.8.

use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::ports;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

/// Returns a field of a reply with alternating names and values.
fn field(reply: &Reply, name: &str) -> Reply {
    reply.field(name).unwrap_or_else(|| panic!("no {name} in {reply:?}")).clone()
}

fn start(scratch: &Scratch) -> (Node, Conn) {
    let node = NodeOptions::new(scratch.path()).start();
    let conn = node.connect();
    (node, conn)
}

#[test]
fn large_requests_and_replies_are_logged() {
    let scratch = Scratch::new(Medium::Memory);
    let (_node, mut conn) = start(&scratch);
    let sizes = |conn: &mut Conn, log: &str| {
        let entries = conn.say(&format!("COMMANDLOG GET -1 {log}"));
        let told = entries.items().iter().rev().map(|entry| {
            let entry = entry.items();
            (entry[3].items()[0].text(), entry[2].int().expect("bytes"))
        });
        told.collect::<Vec<_>>()
    };
    // The default threshold is a megabyte.
    let value = "v".repeat(2 << 20);
    conn.say(&format!("SET long {value}"));
    conn.say("GET long");
    conn.say("SET short v");
    let sent = "*3\r\n$3\r\nSET\r\n$4\r\nlong\r\n$2097152\r\n".len() + value.len() + 2;
    assert_eq!(sizes(&mut conn, "LARGE-REQUEST"), [("SET".to_owned(), sent as i64)]);
    let answered = "$2097152\r\n".len() + value.len() + 2;
    assert_eq!(sizes(&mut conn, "large-reply"), [("GET".to_owned(), answered as i64)]);
    for log in ["LARGE-REQUEST", "LARGE-REPLY"] {
        assert_eq!(conn.say(&format!("COMMANDLOG RESET {log}")).text(), "OK");
        assert_eq!(conn.say(&format!("COMMANDLOG LEN {log}")).int(), Some(0));
    }
    let set = "CONFIG SET commandlog-request-larger-than 100 commandlog-reply-larger-than 100";
    assert_eq!(conn.say(set).text(), "OK");
    let value = "a".repeat(73);
    let requests = [
        format!("SET a {value}"),
        format!("SET a {}", &value[1..]),
        "GET a".to_owned(),
        "MGET a a".to_owned(),
        format!("NOSUCH {value}{value}"),
        format!("SETRANGE other 0 {value}{value}"),
    ];
    let words: Vec<Vec<&str>> =
        requests.iter().map(|request| request.split(' ').collect()).collect();
    // One at a time, then pipelined.
    for at_once in [false, true] {
        conn.say("COMMANDLOG RESET LARGE-REQUEST");
        conn.say("COMMANDLOG RESET LARGE-REPLY");
        match at_once {
            true => drop(conn.call_all(&words).expect("answered")),
            false => requests.iter().for_each(|request| drop(conn.say(request))),
        }
        let wanted = |rows: &[(&str, i64)]| {
            rows.iter().map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&mut conn, "LARGE-REPLY"), wanted(&[("MGET", 162)]));
        assert_eq!(sizes(&mut conn, "LARGE-REQUEST"), wanted(&[("SET", 100), ("SETRANGE", 190)]));
    }
    // The slow log is also available through COMMANDLOG.
    conn.say("CONFIG SET commandlog-execution-slower-than 0");
    let shown = conn.say("CONFIG GET slowlog-log-slower-than");
    assert_eq!(shown.items()[1].text(), "0");
    assert!(conn.say("COMMANDLOG LEN SLOW").int() > Some(0));
}

#[test]
fn slot_stats_report_usage() {
    let scratch = Scratch::new(Medium::Memory);
    let port = ports::claim(1);
    let options = NodeOptions::new(scratch.path()).set("direct-port", &port.to_string());
    let _node = options.start();
    let mut conn = Conn::open(([127, 0, 0, 1], port).into()).expect("it listens");
    let of_foo = |conn: &mut Conn| {
        conn.say("CLUSTER SLOT-STATS SLOTSRANGE 12182 12182").items()[0].items()[1].clone()
    };
    conn.say("SET foo bar");
    assert_eq!(of_foo(&mut conn).items().len(), 2, "keys alone, unless somebody wants more");
    assert!(conn.say("CLUSTER SLOT-STATS ORDERBY CPU-USEC").is_error());
    assert_eq!(conn.say("CONFIG SET cluster-slot-stats-enabled yes").text(), "OK");
    for request in ["SET foo bar", "GET foo", "GET foo", "GET nosuch", "PING"] {
        assert!(!conn.say(request).is_error());
    }
    let told = of_foo(&mut conn);
    assert_eq!(field(&told, "key-count").int(), Some(1));
    assert_eq!(field(&told, "network-bytes-in").int(), Some(31 + 22 + 22));
    assert_eq!(field(&told, "network-bytes-out").int(), Some(5 + 9 + 9));
    assert!(field(&told, "cpu-usec").int() >= Some(0));
    let first = conn.say("CLUSTER SLOT-STATS ORDERBY NETWORK-BYTES-IN LIMIT 2");
    let slots: Vec<_> = first.items().iter().map(|slot| slot.items()[0].int()).collect();
    assert_eq!(slots, [Some(12182), Some(14872)]);
    conn.say("CONFIG RESETSTAT");
    let told = of_foo(&mut conn);
    assert_eq!(field(&told, "network-bytes-in").int(), Some(0));
    assert_eq!(field(&told, "key-count").int(), Some(1));
}

#[test]
fn hot_keys_are_found() {
    let scratch = Scratch::new(Medium::Memory);
    let (_node, mut conn) = start(&scratch);
    for request in ["HOTKEYS GET", "HOTKEYS STOP"] {
        assert!(conn.say(request).is_null(), "{request}");
    }
    assert_eq!(conn.say("HOTKEYS START METRICS 2 CPU NET COUNT 3").text(), "OK");
    assert!(conn.say("HOTKEYS START METRICS 1 CPU").is_error());
    assert!(conn.say("HOTKEYS RESET").is_error());
    let requests = [
        "SET foo bar",
        "SET foo2 bar",
        "MGET foo foo2",
        "MSET a 1 b 2 c 3",
        "GET foo",
        "GET foo",
        "GET nosuch",
        "GET nosuch",
        "PING",
        "LPUSH foo 4",
    ];
    let words: Vec<Vec<&str>> = requests.map(|request| request.split(' ').collect()).into();
    conn.call_all(&words).expect("answered");
    assert_eq!(conn.say("HOTKEYS STOP").text(), "OK");
    conn.say("GET late");
    let told = conn.say("HOTKEYS GET").items()[0].clone();
    assert_eq!(field(&told, "tracking-active").int(), Some(0));
    assert_eq!(field(&told, "net-bytes-all-commands-all-slots").int(), Some(410));
    assert_eq!(field(&told, "total-net-bytes").int(), Some(408));
    let keys = field(&told, "by-net-bytes");
    let keys: Vec<String> = keys.items().iter().map(Reply::text).collect();
    assert_eq!(keys, ["foo", "224", "foo2", "64", "nosuch", "60"]);
    assert!(field(&told, "by-cpu-time-us").items().len() <= 6);
    assert_eq!(conn.say("HOTKEYS RESET").text(), "OK");
    assert!(conn.say("HOTKEYS GET").is_null());
}
