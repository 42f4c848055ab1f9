//! Tenants: lifecycle, isolation of messages, and connection limits.

use std::time::{Duration, Instant};

use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::http;
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

use crate::databases::{TIMEOUT, pipeline};
use crate::shards::{call_text, check};

/// A tenant's AUTH command.
pub(crate) struct Login(pub String);

impl Login {
    /// Runs CAIRN.TENANT CREATE or RENEW and returns the resulting login.
    pub fn of(operator: &mut Conn, words: &str) -> Login {
        let reply = call(operator, &format!("CAIRN.TENANT {words}"));
        let field = |name| reply.field(name).unwrap_or_else(|| panic!("{words}: {reply:?}")).text();
        Login(format!("AUTH {} {}", field("name"), field("token")))
    }

    /// Opens an authenticated RESP3 connection.
    pub fn at(&self, node: &Node) -> Conn {
        let mut conn = node.connect();
        check(&mut conn, &[(&format!("HELLO 3 {}", self.0), "")]);
        conn
    }
}

pub(crate) fn call(conn: &mut Conn, line: &str) -> Reply {
    pipeline(conn, [line]).remove(0)
}

/// Creates two tenants without time limits, which a busy machine would exceed.
pub(crate) fn two_tenants(node: &Node) -> [Login; 2] {
    ["a", "b"].map(|name| {
        Login::of(&mut node.connect(), &format!("CREATE {name} MAXMEMORY 4mb CPU 0 TIMELIMIT 0"))
    })
}

pub(crate) fn tenant_info_field(operator: &mut Conn, name: &str, field: &str) -> i64 {
    let all = call(operator, &format!("CAIRN.TENANT INFO {name}"));
    all.field(field).and_then(Reply::int).unwrap_or_else(|| panic!("{field}: {all:?}"))
}

/// Returns the last element of the next message.
fn next_payload(conn: &mut Conn) -> String {
    let mut message = &conn.receive().expect("a message");
    while let Some(last) = message.items().last() {
        message = last;
    }
    message.text()
}

#[track_caller]
fn assert_closes(conn: &Conn) {
    assert!(eventually(TIMEOUT, || conn.is_closed()));
}

// Promise: reference/tenants.md#commands
#[test]
fn a_tenant_is_made_changed_suspended_renewed_and_deleted() {
    let (_scratch, node) = standalone_node();
    let op = &mut node.connect();
    let warning = call(op, "CAIRN.TENANT CREATE other").field("warning").map(Reply::text);
    assert!(warning.is_some_and(|text| text.contains("no password")));
    let login = Login::of(op, "CREATE acme OPS 5000");
    let conn = &mut login.at(&node);
    check(
        conn,
        &[
            ("SET k v", "OK"),
            ("CAIRN.TENANT SET acme OPS 0", "NOPERM*"),
            ("CAIRN.TENANT INFO other", "NOSUCHTENANT*"),
        ],
    );
    check(
        op,
        &[
            ("CAIRN.IN @acme GET k", "v"),
            ("CAIRN.IN acme EXISTS k", "0"),
            ("CAIRN.TENANT CREATE acme", "TENANTEXISTS*"),
            ("CAIRN.TENANT CREATE default", "TENANTEXISTS*"),
            ("CAIRN.TENANT CREATE a:b", "ERR a tenant's name*"),
            ("CAIRN.TENANT CREATE x POLICY none", "ERR the POLICY*"),
            ("CAIRN.TENANT CREATE x OPS", "ERR OPS must be a number*"),
            ("CAIRN.IN @x SET k v", "NOSUCHDB*"),
            ("CAIRN.TENANT SET x OPS 1", "NOSUCHTENANT*"),
            ("CAIRN.TENANT SET acme MAXMEMORY 2mb", "OK"),
            ("ACL DELUSER acme", "ERR this user is a tenant*"),
            ("ACL SETUSER acme nohome", "ERR Error in ACL SETUSER*"),
            ("ACL SETUSER x home=@acme", "ERR Error in ACL SETUSER*"),
            ("ACL SETUSER acme -keys", "OK"),
        ],
    );
    check(conn, &[("KEYS *", "NOPERM*")]);
    assert!(call_text(conn, "INFO").contains("maxmemory:2097152\r"));
    assert_eq!(
        ["ops-max", "keys", "connections"].map(|it| tenant_info_field(op, "acme", it)),
        [5000, 1, 1]
    );
    assert_eq!(format!("{:?}", call(op, "CAIRN.TENANT LIST 0")), "*[$1:0, *[$4:acme, $5:other]]");

    check(op, &[("CAIRN.TENANT SUSPEND acme", "OK")]);
    assert_closes(conn);
    let node = node.kill9().start();
    let op = &mut node.connect();
    check(
        op,
        &[(&login.0, "WRONGPASS this tenant is suspended*"), ("CAIRN.TENANT RESUME acme", "OK")],
    );
    let conn = &mut login.at(&node);
    let second = Login::of(op, "RENEW acme KEEP");
    for conn in [&mut *conn, &mut login.at(&node), &mut second.at(&node)] {
        check(conn, &[("GET k", "v")]);
    }
    let third = Login::of(op, "RENEW acme");
    assert_closes(conn);
    let conn = third.at(&node);
    check(
        op,
        &[
            (&second.0, "WRONGPASS*"),
            ("CAIRN.TENANT DELETE acme", "1"),
            ("CAIRN.TENANT DELETE acme", "0"),
        ],
    );
    assert_closes(&conn);
    check(&mut Login::of(op, "CREATE acme").at(&node), &[("DBSIZE", "0"), ("SET k new", "OK")]);
    check(op, &[(&third.0, "WRONGPASS*"), ("CAIRN.IN @acme GET k", "new")]);
}

#[test]
fn a_file_of_users_leaves_tenants_alone() {
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("users");
    std::fs::write(&file, "user default on nopass ~* &* +@all\n").expect("written");
    let node = NodeOptions::new(&scratch.path().join("node"))
        .unauthenticated()
        .set("aclfile", &file.to_string_lossy())
        .start();
    let login = Login::of(&mut node.connect(), "CREATE acme");
    check(&mut node.connect(), &[("ACL SAVE", "OK"), ("ACL LOAD", "OK")]);
    check(&mut login.at(&node.kill9().start()), &[("SET k v", "OK")]);
}

/// `b` always acts first, so a leaked message would reach `a` before its own.
fn assert_messages_isolated([a, b]: &[Login; 2], listens: &Node, writes: &Node) {
    let (mut ear, mut cache, mut all) = (a.at(listens), a.at(listens), a.at(listens));
    let (mut own, mut other) = (a.at(writes), b.at(writes));
    check(&mut ear, &[("CONFIG SET notify-keyspace-events E$", "OK"), ("PSUBSCRIBE *", "")]);
    assert!(eventually(TIMEOUT, || call_text(&mut own, "PUBSUB NUMPAT") == "1"));
    check(&mut other, &[("PUBSUB NUMPAT", "0"), ("PUBLISH c b", "0")]);
    check(&mut writes.connect(), &[("PUBLISH c operator", "0")]);
    check(&mut own, &[("PUBLISH c a", "*")]);
    assert_eq!(next_payload(&mut ear), "a");
    check(&mut cache, &[("CLIENT TRACKING ON", "OK"), ("MGET j k", "")]);
    check(&mut all, &[("CLIENT TRACKING ON BCAST", "OK")]);
    check(
        &mut other,
        &[("SET j b", "OK"), ("FLUSHALL", "OK"), ("EVAL redis.call('PUBLISH','c','b') 0", "")],
    );
    check(&mut own, &[("SET k a", "OK"), ("EVAL redis.call('PUBLISH','c','script') 0", "")]);
    assert_eq!([&mut cache, &mut all, &mut ear].map(next_payload), ["k", "k", "k"]);
    assert_eq!(next_payload(&mut ear), "script");
    assert!(call_text(&mut cache, "INFO keyspace").contains("db0:keys=1,"));
    drop(ear);
    assert!(eventually(TIMEOUT, || call_text(&mut own, "PUBSUB NUMPAT") == "0"));
}

// Promise: reference/tenants.md#isolation
#[test]
fn a_tenant_has_its_own_channels_events_and_tracking() {
    let (_scratch, node) = standalone_node();
    let both = two_tenants(&node);
    assert_messages_isolated(&both, &node, &node);
    let [a, b] = both;
    let conn = &mut a.at(&node);
    check(conn, &[("SUBSCRIBE c", ""), (&b.0, "OK"), ("PUBLISH c m", "0")]);
    check(&mut a.at(&node), &[("PUBLISH c m", "0")]);
}

// Promise: reference/tenants.md#in-a-cluster
#[test]
#[ignore = "slow"]
fn messages_are_isolated_on_nodes_without_the_tenants_shard() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "1");
    call_ok(cluster.node(0).address(), &["CAIRN.IN", "named", "SET", "k", "v"]);
    for at in 0..3 {
        // Use new tenants, because a message from the previous round may still be in flight.
        let both = two_tenants(cluster.node(0));
        assert_messages_isolated(&both, cluster.node((at + 1) % 3), cluster.node(at));
        let conn = both[0].at(cluster.node(1));
        check(
            &mut cluster.node(2).connect(),
            &[("CAIRN.TENANT DELETE a", "1"), ("CAIRN.TENANT DELETE b", "1")],
        );
        assert_closes(&conn);
    }
}

// Promise: reference/tenants.md#in-a-cluster
#[test]
#[ignore = "slow"]
fn an_acknowledged_change_applies_on_every_node() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 3, 3, "1");
    call_ok(cluster.node(0).address(), &["CAIRN.IN", "named", "SET", "k", "v"]);
    let script = "EVAL return(redis.call('INCR','n')) 0";
    for n in 0..9 {
        let (op, node) = (&mut cluster.node(n % 3).connect(), cluster.node(n / 3));
        let login = Login::of(op, &format!("CREATE t{n} CPU 0 TIMELIMIT 0"));
        let conn = &mut login.at(node);
        check(conn, &[(script, "1")]);
        check(op, &[(&format!("ACL SETUSER t{n} -incr"), "OK")]);
        check(conn, &[(script, "ERR ACL failure*")]);
        check(op, &[(&format!("CAIRN.TENANT SET t{n} CONNECTIONS 1 TIMELIMIT 7"), "OK")]);
        check(&mut node.connect(), &[(&login.0, "ERR max number*")]);
        check(
            conn,
            &[(
                "EVAL repeat\tuntil(false) 0",
                "TIMELIMIT the request exceeded the tenant's limit of 7 ms*",
            )],
        );
        let renewed = Login::of(op, &format!("RENEW t{n}"));
        check(&mut node.connect(), &[(&login.0, "WRONGPASS*")]);
        check(op, &[(&format!("CAIRN.TENANT SUSPEND t{n}"), "OK")]);
        check(&mut node.connect(), &[(&renewed.0, "WRONGPASS this tenant is suspended*")]);
    }
}

#[test]
fn a_tenant_may_use_the_names_that_replies_give_it() {
    let (_scratch, node) = standalone_node();
    let a = &mut two_tenants(&node)[0].at(&node);
    pipeline(a, ["SET k old", "CAIRN.DB BRANCH NAME x"]);
    assert_eq!(call(a, "CAIRN.IN /x CAIRN.DB INFO").field("name").expect("told").text(), "@a/x");
    check(
        a,
        &[
            ("SELECT @a/x", "OK"),
            ("SET k new", "OK"),
            ("CAIRN.IN @a GET k", "old"),
            ("SELECT @a", "OK"),
            ("EVAL redis.call('SELECT','@a/x');return(redis.call('GET','k')) 0", "new"),
            ("CAIRN.DB ADOPT @a/x", "OK"),
            ("GET k", "new"),
            ("SELECT @b", "NOPERM*"),
            ("SELECT @b:ada", "NOPERM*"),
        ],
    );
}

#[test]
fn server_commands_bound_a_tenants_work_and_memory() {
    let (_scratch, node) = standalone_node();
    let ([a, _], long) = (two_tenants(&node), "a".repeat(1000));
    let (conn, ear) = (&mut a.at(&node), &mut a.at(&node));
    for line in [
        format!("COMMAND LIST FILTERBY PATTERN *[{long}]z"),
        format!("CONFIG GET *[{long}]z"),
        format!("COMMAND DOCS{}", " client".repeat(100)),
        format!(
            "EVAL return(redis.call('COMMAND','INFO',unpack(ARGV))) 0{}",
            " cluster".repeat(100)
        ),
        format!("CLIENT LIST ID{}", " 1".repeat(2000)),
    ] {
        check(conn, &[(&line, "ERR a tenant has*")]);
    }
    pipeline(ear, (0..200).map(|n| format!("SUBSCRIBE {long}{n}")));
    check(conn, &[(&format!("PUBSUB CHANNELS *{long:.500}b"), "TIMELIMIT*")]);
    assert_eq!(call(conn, "PUBSUB CHANNELS *7").items().len(), 20);
    check(&mut node.connect(), &[(&format!("AUTH {} x", long.repeat(100)), "WRONGPASS*")]);
    check(conn, &[("EVAL return{err='MINE\\32x'} 0", "MINE x")]);
    call_text(&mut node.connect(), &format!("EVAL return{{err='MINE{long}\\32x'}} 0"));
    assert!(!call_text(&mut node.connect(), "INFO errorstats").contains("MINE"));
    pipeline(conn, ["MULTI"].into_iter().chain(["SET k v"; 300]));
    check(conn, &[("CLIENT TRACKING ON OPTIN", "QUEUED")]);
    let log = call(&mut node.connect(), "ACL LOG");
    assert_eq!(log.items()[0].field("username").expect("told").text().len(), 1024);
}

// Promise: reference/databases.md#homes
#[test]
fn homes_share_channels_and_hear_nothing_of_each_others_keys() {
    let (_scratch, node) = standalone_node();
    let [mut a, mut b] = ["a", "b"].map(|name| {
        let rules =
            format!("ACL SETUSER {name} on >pw ~* &{name}:* &all +@all -@admin home={name}");
        check(&mut node.connect(), &[(&rules, "OK")]);
        Login(format!("AUTH {name} pw")).at(&node)
    });
    let redirect = format!("CLIENT TRACKING ON REDIRECT {}", call_text(&mut b, "CLIENT ID"));
    check(
        &mut a,
        &[(&redirect, "ERR The client ID*"), ("CLIENT TRACKING ON", "OK"), ("MGET j k", "")],
    );
    check(
        &mut b,
        &[("SUBSCRIBE b:c", ""), ("SUBSCRIBE all", ""), ("SET j v", "OK"), ("FLUSHALL", "OK")],
    );
    check(&mut node.connect(), &[("CAIRN.IN a SET k v", "OK")]);
    assert_eq!(next_payload(&mut a), "k");
    assert_eq!(format!("{:?}", call(&mut a, "PUBSUB CHANNELS")), "*[$3:all]");
    check(&mut a, &[("PUBLISH all m", "1")]);
}

// Promise: reference/tenants.md#connections
#[test]
fn a_connection_flood_does_not_lock_out_the_operator() {
    let scratch = Scratch::new(Medium::Memory);
    let node =
        NodeOptions::new(scratch.path()).set("maxclients", "40").set("requirepass", "pw").start();
    let operator = Login("AUTH default pw".to_owned());
    let op = &mut operator.at(&node);
    let mut crowd = Vec::new();
    for (words, admitted) in [("CREATE a CONNECTIONS 5", 5), ("CREATE b CONNECTIONS 0", 31)] {
        let login = Login::of(op, words);
        crowd.extend((0..admitted).map(|_| login.at(&node)));
        let mut refused = node.connect();
        check(&mut refused, &[(&login.0, "ERR max number of clients*")]);
        crowd.push(refused);
    }
    for _ in 0..20 {
        let mut silent = node.connect();
        check(&mut silent, &[("PING", "NOAUTH*")]);
        crowd.push(silent);
    }
    assert_eq!(tenant_info_field(&mut operator.at(&node), "a", "refusals"), 1);
    check(&mut crowd[0], &[("PING", "PONG")]);
}

// Promise: reference/tenants.md#memory
#[test]
#[ignore = "slow"]
fn connection_buffers_stay_within_the_limit() {
    let (_scratch, node) = standalone_node();
    let ([a, b], op) = (two_tenants(&node), &mut node.connect());
    let long = "x".repeat(1000);
    check(&mut a.at(&node), &[("FT.CREATE i SCHEMA n NUMERIC", "OK")]);
    pipeline(&mut a.at(&node), (0..50).map(|n| format!("HSET d{n} n {n} text {long}")));
    for (first, each, count) in [
        ("PING", format!("SUBSCRIBE #{long}"), 4200),
        ("PING", format!("WATCH #{long}"), 4200),
        ("MULTI", format!("SET # {long}"), 4200),
        ("PING", "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1".to_owned(), 90),
    ] {
        assert!(
            eventually(TIMEOUT, || tenant_info_field(op, "a", "buffer-bytes") == 0),
            "before {each:.9}"
        );
        let mut conns = [a.at(&node), a.at(&node)];
        let [taken, refused] = conns.each_mut().map(|conn| {
            call_text(conn, first);
            pipeline(conn, (0..count / 2).map(|n| each.replace('#', &n.to_string())))
                .pop()
                .expect("some")
        });
        assert!(
            !taken.is_error() && refused.text().starts_with("OOM this tenant"),
            "{each:.9}: {taken:?} {refused:?}"
        );
        assert!((3 << 20..5 << 20).contains(&tenant_info_field(op, "a", "buffer-bytes")));
        check(&mut b.at(&node), &[(&format!("WATCH {long}"), "OK")]);
    }
    let senders: Vec<_> = (0..4).map(|_| begin_request(a.at(&node), 3 << 20)).collect();
    assert!(eventually(TIMEOUT, || senders.iter().filter(|it| it.is_closed()).count() == 2));
    let conn = &mut b.at(&node);
    pipeline(conn, ["MULTI"].into_iter().chain(["COMMAND DOCS"; 100]));
    assert!(conn.call(&["EXEC"]).is_err(), "its reply would have 30 MB");
}

/// Sends `bytes` bytes of a request without completing it.
fn begin_request(mut conn: Conn, bytes: usize) -> Conn {
    // The node may close the connection during the write.
    let _ = conn.send_raw(&[&b"*2\r\n$4\r\nECHO\r\n$9000000\r\n"[..], &vec![0; bytes]].concat());
    conn
}

#[test]
fn maxmemory_clients_closes_the_largest() {
    let (_scratch, node) = standalone_node();
    let mut spared = node.connect();
    check(&mut spared, &[("CONFIG SET maxmemory-clients 1mb", "OK"), ("CLIENT NO-EVICT ON", "OK")]);
    let others = [begin_request(spared, 3 << 20), begin_request(node.connect(), 1 << 10)];
    assert_closes(&begin_request(node.connect(), 2 << 20));
    assert!(eventually(TIMEOUT, || node.number("evicted_clients") == 1));
    assert!(!others.iter().any(Conn::is_closed));
}

// Promise: reference/tenants.md#rate-and-time-quotas
#[test]
#[ignore = "slow"]
fn a_tenant_above_its_rate_limits_is_throttled_and_reported() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).unauthenticated().set("http-port", "0").start();
    let op = &mut node.connect();
    let (conn, start) = (&mut Login::of(op, "CREATE a OPS 100").at(&node), Instant::now());
    assert!(pipeline(conn, ["PING"; 300]).iter().all(|reply| reply.text() == "PONG"));
    assert!(start.elapsed() > Duration::from_secs(1));
    assert_eq!(
        ["operations", "bytes-in"].map(|it| tenant_info_field(op, "a", it)),
        [300, 300 * 14]
    );
    assert!(tenant_info_field(op, "a", "bytes-out") > 200 * 7);

    let conn = &mut Login::of(op, "CREATE b CPU 1 TIMELIMIT 0").at(&node);
    ask(conn, &["EVAL", "for i = 1, 2e7 do end", "0"]);
    conn.send_raw(b"PING\r\n").expect("sent");
    assert!(eventually(TIMEOUT, || tenant_info_field(op, "b", "throttled-ms") > 300));
    assert_eq!(tenant_info_field(op, "b", "operations"), 1);
    check(op, &[("CAIRN.TENANT SET b CPU 0", "OK")]);
    assert_eq!(next_payload(conn), "PONG");
    let metrics = http::get(node.console(), "/metrics", &[]).expect("answered").body;
    assert!(metrics.contains("cairn_tenant_operations_total{tenant=\"a\"} 300"), "{metrics}");
}
