//! A tenant's commands are aborted at its time limit, while other clients make progress. The
//! aborted work would take minutes or more, so no test depends on the machine's speed.

use cairn_tests::cluster::Cluster;
use cairn_tests::http;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::text;
use crate::databases::{TIMEOUT, pipeline};
use crate::import_export::cairn;
use crate::shards::{call_text, check};
use crate::tenant_scripts::{ENDLESS, Tenant, long_command, send, tenant};
use crate::tenants::tenant_info_field;

/// Builds the set `s` of 10,000 numbers with fast commands.
fn fill(conn: &mut Conn) {
    let part = |part: u32| {
        (0..500).fold("SADD s".to_owned(), |line, n| format!("{line} {}", part * 500 + n))
    };
    assert!(pipeline(conn, (0..20).map(part)).iter().all(|added| added.int() == Some(500)));
}

/// Runs a transaction that sets `k` and then repeats `command`. Returns its replies.
fn transaction(conn: &mut Conn, command: &str, times: usize) -> Vec<Reply> {
    let lines = ["MULTI", "SET k changed"].into_iter().chain(std::iter::repeat_n(command, times));
    let replies = pipeline(conn, lines.chain(["EXEC"]));
    replies[times + 2].items().to_vec()
}

#[track_caller]
fn assert_all(replies: &[Reply], code: &str) {
    let is_refused = |reply: &Reply| reply.is_error() && reply.text().starts_with(code);
    assert!(
        !replies.is_empty() && replies.iter().all(is_refused),
        "{:.300}",
        format!("{:?}", replies.first())
    );
}

fn assert_slow_commands_abort(a: &mut Conn) {
    fill(a);
    check(a, &[("SET k kept", "OK")]);
    let union = format!("ZINTERSTORE k 5000{}", " s".repeat(5000));
    check(
        a,
        &[(&union, "TIMELIMIT*"), (&format!("SUNIONSTORE k{}", " s".repeat(5000)), "TIMELIMIT*")],
    );
    for script in [
        ENDLESS,
        "while true do pcall(function() while true do end end) end",
        "pcall(string.find, string.rep('a', 200), string.rep('a*', 30) .. 'b')",
        "local s = string.rep('a', 5e5) while true do s:upper() end",
        "loadstring(('a = ' .. ('a or '):rep(3e4) .. 'a '):rep(20))",
        "string.rep('a', 1e6):gsub('', string.rep('%0', 1e5))",
        "redis.pcall(unpack(ARGV)) return 1",
    ] {
        let script = format!("redis.call('SET', 'k', 'changed') {script}");
        let words: Vec<&str> = ["EVAL", &script, "0"].into_iter().chain(union.split(' ')).collect();
        assert_all(&[a.call(&words).expect("answered")], "TIMELIMIT");
    }
    for command in ["SORT s STORE l", "COPY s t REPLACE", "SINTERCARD 2 s s"] {
        assert_all(&transaction(a, command, 3000), "TIMELIMIT");
    }
    // Fast commands in the same pipeline are executed exactly once.
    let endless = format!("EVAL {ENDLESS} 0");
    let replies = pipeline(a, ["INCR n", &endless, &endless, &endless, "INCR n"]);
    assert_all(&replies[1..4], "TIMELIMIT");
    check(a, &[("GET n", "2"), ("GET k", "kept"), ("DBSIZE", "3")]);
}

// Promise: reference/tenants.md#rate-and-time-quotas
#[test]
#[ignore = "slow"]
fn slow_commands_are_aborted_and_rolled_back() {
    let (_scratch, node) = standalone_node();
    let a = &mut tenant(&node, "a", "TIMELIMIT 30");
    assert_slow_commands_abort(a);
    let long = "a".repeat(400_000);
    check(a, &[(&format!("SET {long} v"), "OK")]);
    check(
        a,
        &[
            (&format!("KEYS *{}b", &long[..200_000]), "TIMELIMIT*"),
            (&format!("SCAN 0 MATCH *{}b", &long[..200_000]), "TIMELIMIT*"),
        ],
    );
    let replies = pipeline(
        a,
        ["CAIRN.DB SNAPSHOT s", "MULTI", "CAIRN.DB ROLLBACK s", "SORT s STORE l", "EXEC"],
    );
    assert_all(replies[4].items(), "TIMELIMIT");
    check(&mut node.connect(), &[("CAIRN.TENANT SET a TIMELIMIT 60000", "OK")]);
    check(a, &[("SORT s STORE l", "10000"), ("LINDEX l -1", "9999")]);
    assert!(!node.log().contains("panic"));
    cairn(&["check", "--deep", "--dir", text(node.stop().0.dir())]).expect("the pool is sound");
}

#[test]
#[ignore = "slow"]
fn the_leader_enforces_the_limit_and_reports_the_duration() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let follower = cluster.node((cluster.leader() + 1) % 3);
    let a = &mut tenant(follower, "a", "TIMELIMIT 30");
    check(a, &[(&format!("EVAL {ENDLESS} 0"), "TIMELIMIT*")]);
    let slow = ask(a, &["SLOWLOG", "GET", "1"]);
    assert!(slow.items()[0].items()[2].int() >= Some(30_000), "{slow:?}");
    assert_slow_commands_abort(a);
    check(&mut follower.connect(), &[("CAIRN.TENANT SET a TIMELIMIT 60000", "OK")]);
    assert!(eventually(TIMEOUT, || call_text(a, "SORT s STORE l") == "10000"));
    // Otherwise the follower would store the usage as it stops, and not apply that write.
    let totals = |at: usize| {
        let fields = ["total-operations", "total-cpu-us", "total-bytes-out"];
        fields.map(|field| tenant_info_field(&mut cluster.node(at).connect(), "a", field))
    };
    assert!(eventually(TIMEOUT, || totals(0) == totals(1) && totals(1) == totals(2)));
    cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn no_reply_is_far_longer_than_the_memory_limit() {
    let (_scratch, node) = standalone_node();
    let (a, value) = (&mut tenant(&node, "a", "MAXMEMORY 2mb"), "v".repeat(200_000));
    pipeline(a, [format!("SET k {value}"), format!("SADD s {value}"), format!("HSET h f {value}")]);
    pipeline(a, ["FT.CREATE i SCHEMA f TAG", &format!("JSON.SET j $ [1{}]", ",1".repeat(5000))]);
    for line in [
        format!("JSON.GET j INDENT {value}"),
        format!(
            "FT.AGGREGATE i * LOAD 1 @f{} APPLY strlen(@f) AS f",
            " APPLY format('%s%s',@f,@f) AS f".repeat(8)
        ),
        format!("MGET{}", " k".repeat(500)),
        format!("HMGET h{}", " f".repeat(500)),
        format!("SORT s ALPHA{}", " GET #".repeat(400)),
        format!("EVAL return(redis.pcall('MGET',unpack(ARGV))) 0{}", " k".repeat(500)),
        "EVAL local\tv,t=redis.call('GET','k'),{};for\ti=1,500\tdo\tt[i]=v\tend;return(t) 0"
            .to_owned(),
        "SRANDMEMBER s -500".to_owned(),
    ] {
        assert_all(&pipeline(a, [line]), "OOM");
    }
    assert_all(&transaction(a, "HGET h f", 500), "OOM");
    assert_eq!(ask(a, &["MGET", "k", "k", "k"]).items()[2].text(), value);
}

#[test]
#[ignore = "slow"]
fn a_write_does_not_wait_for_all_scripts_of_another_tenant() {
    let (_scratch, node) = standalone_node();
    let (a, b) = (Tenant::new(node.address(), "a", "TIMELIMIT 300"), &mut tenant(&node, "b", ""));
    check(&mut node.connect(), &[("CONFIG SET busy-reply-threshold 1", "OK")]);
    let mut conns: Vec<Conn> = (0..200).map(|_| a.at(node.address())).collect();
    conns.iter_mut().for_each(|conn| send(conn, &format!("EVAL {ENDLESS} 0")));
    assert!(node.eventually_logs("EVAL of tenant a has held up the writes of shard 0"));
    check(b, &[("SET k v", "OK"), ("INCR n", "1")]);
    // The scripts take a minute in total, and most are still queued.
    assert!(eventually(TIMEOUT, || long_command(&mut node.connect()).contains("command=eval")));
    assert!(node.number("total_error_replies") < 100);
}

#[test]
#[ignore = "slow"]
fn a_slow_write_blocks_no_reader_and_its_owner_is_reported() {
    let scratch = Scratch::new(Medium::Memory);
    for (user, named) in [("a", "ZINTERSTORE of tenant a"), ("", "ZINTERSTORE in database 0")] {
        let node = NodeOptions::new(&scratch.path().join(named))
            .unauthenticated()
            .set("http-port", "0")
            .start();
        let (mut writer, reader) = (node.connect(), &mut node.connect());
        if !user.is_empty() {
            writer = tenant(&node, user, "");
            check(reader, &[("SELECT @a", "OK")]);
        }
        fill(&mut writer);
        check(&mut writer, &[("SET k old", "OK"), ("MULTI", "OK"), ("SET k new", "QUEUED")]);
        pipeline(&mut writer, vec![format!("ZINTERSTORE z 1000{}", " s".repeat(1000)); 300]);
        send(&mut writer, "EXEC");
        assert!(eventually(TIMEOUT, || http::get(node.console(), "/api/status", &[])
            .is_ok_and(|it| it.body.contains(named))));
        check(reader, &[("GET k", "old"), ("SINTERCARD 2 s s", "10000")]);
        assert!(long_command(&mut node.connect()).starts_with(&format!("user={user},")));
        node.kill9();
    }
}

#[test]
fn the_limit_covers_script_compilation() {
    let (_scratch, node) = standalone_node();
    let a = &mut tenant(&node, "a", "TIMELIMIT 30");
    let source = format!("a = {}a ", "a or ".repeat(30_000)).repeat(30);
    let library = format!("#!lua name=lib\n{source}");
    for request in
        [["EVAL", &source, "0"], ["SCRIPT", "LOAD", &source], ["FUNCTION", "LOAD", &library]]
    {
        assert_all(&[a.call(&request).expect("answered")], "TIMELIMIT");
    }
    check(&mut node.connect(), &[("CAIRN.TENANT SET a TIMELIMIT 60000", "OK")]);
    let sum = format!("local n = 0 {} return n", "n = n + 1 ".repeat(3000));
    for conn in [a, &mut node.connect()] {
        assert_eq!(ask(conn, &["EVAL", &sum, "0"]).int(), Some(3000));
        assert_eq!(
            ask(conn, &["EVAL", "return loadstring(ARGV[1])()", "0", &sum]).int(),
            Some(3000)
        );
    }
}

/// Each command here would run for many times the time limit.
#[test]
#[ignore = "slow"]
fn the_limit_covers_bitops_digests_restores_merges_searches_and_indexing() {
    let (_scratch, node) = standalone_node();
    let a = &mut tenant(&node, "a", "");
    let words = (0..8000).fold(String::new(), |text, n| text + &format!("w{n},"));
    fill(a);
    pipeline(
        a,
        ["SET k kept", "CAIRN.DB BRANCH NAME x", "FT.CREATE i PREFIX 1 d SCHEMA n NUMERIC"],
    );
    pipeline(a, (0..10_000).map(|n| format!("CAIRN.IN /x SET b{n} v")));
    pipeline(a, (0..2000).map(|n| format!("HSET d{n} n {n}")));
    pipeline(a, (0..20).map(|n| format!("FT.CREATE t{n} PREFIX 1 text SCHEMA t TEXT")));
    pipeline(
        a,
        [
            format!("SET bits {}", "b".repeat(4 << 20)),
            format!("HSET text1 t {words}"),
            format!("HSET plain t {words}"),
        ],
    );
    let (payload, keys) = (ask(a, &["DUMP", "s"]), call_text(a, "DBSIZE"));
    check(&mut node.connect(), &[("CAIRN.TENANT SET a TIMELIMIT 2", "OK")]);
    for command in [
        "BITOP XOR to bits bits",
        "DELEX bits IFDEQ 0123456789abcdef",
        "SET bits v IFDEQ 0123456789abcdef",
        "FT.SEARCH i * SORTBY n LIMIT 1900 1",
        "FT.AGGREGATE i * GROUPBY 1 @n LIMIT 0 1",
    ] {
        assert_all(&transaction(a, command, 200), "TIMELIMIT");
    }
    for command in
        [&format!("HSET text2 t {words}"), "DEL text1", "RENAME plain text2", "CAIRN.DB MERGE /x"]
    {
        check(a, &[(command, "TIMELIMIT*")]);
        assert_all(&transaction(a, command, 1), "TIMELIMIT");
    }
    check(a, &[("MULTI", "OK")]);
    for _ in 0..20 {
        ask(a, &[&b"RESTORE"[..], b"k", b"0", payload.bytes().expect("dumped"), b"REPLACE"]);
    }
    assert_all(ask(a, &["EXEC"]).items(), "TIMELIMIT");
    check(a, &[("GET k", "kept"), ("DBSIZE", &keys), ("HSET d1 n 5", "0")]);
    cairn(&["check", "--deep", "--dir", text(node.stop().0.dir())]).expect("the pool is sound");
}

#[test]
#[ignore = "slow"]
fn each_script_of_a_pipeline_has_the_whole_limit() {
    let (_scratch, node) = standalone_node();
    let a = &mut tenant(&node, "a", "TIMELIMIT 300");
    let endless = format!("EVAL {ENDLESS} 0");
    let replies = pipeline(a, [&endless, &endless, "EVAL return(7) 0"]);
    assert_eq!(replies[2].text(), "7");
}

#[test]
#[ignore = "slow"]
fn the_waiting_scripts_of_a_suspended_or_deleted_tenant_are_not_executed() {
    let (_scratch, node) = standalone_node();
    let op = &mut node.connect();
    for (name, end) in [("a", "SUSPEND"), ("b", "DELETE")] {
        let tenant = Tenant::new(node.address(), name, "TIMELIMIT 300");
        let mut conns: Vec<Conn> = (0..200).map(|_| tenant.at(node.address())).collect();
        conns.iter_mut().for_each(|conn| send(conn, &format!("EVAL {ENDLESS} 0")));
        assert!(eventually(TIMEOUT, || !long_command(op).is_empty()));
        assert!(tenant_info_field(op, name, "refusals") < 100, "INFO does not wait behind them");
        ask(op, &["CAIRN.TENANT", end, name]);
        // Running the queued scripts would take two minutes.
        assert!(eventually(TIMEOUT, || node.number("connected_clients") < 5));
    }
    check(op, &[("CAIRN.IN @a EVAL return(1) 0", "1")]);
}

#[test]
#[ignore = "slow"]
fn long_scripts_of_many_connections_are_each_executed_once() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let a = Tenant::new(cluster.node(0).address(), "a", "");
    let mut conns: Vec<Conn> = (0..12).map(|n| a.at(cluster.node(n % 3).address())).collect();
    let script = "EVAL for\ti=1,3e6\tdo\tend;return(redis.call('INCR','n')) 0";
    conns.iter_mut().for_each(|conn| send(conn, script));
    let mut counts =
        Vec::from_iter(conns.iter_mut().map(|it| it.receive().expect("answered").int()));
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter((1..=12).map(Some)));
}

#[test]
#[ignore = "slow"]
fn all_blocked_clients_are_served_in_batches() {
    let (_scratch, node) = standalone_node();
    let (a, long) = (Tenant::new(node.address(), "a", ""), "v".repeat(900_000));
    for (waits, brings) in [
        ("BLPOP q 0", format!("RPUSH q{}", " v".repeat(30))),
        ("BRPOPLPUSH l# l+ 0", format!("RPUSH l0 {long}")),
        ("XREAD BLOCK 0 STREAMS s 0", format!("XADD s * f {long}")),
    ] {
        let mut conns: Vec<Conn> = (0..30).map(|_| a.at(node.address())).collect();
        for (n, conn) in conns.iter_mut().enumerate() {
            send(conn, &waits.replace('#', &n.to_string()).replace('+', &(n + 1).to_string()));
        }
        assert!(eventually(TIMEOUT, || node.number("blocked_clients") == 30));
        call_text(&mut a.at(node.address()), &brings);
        assert!(conns.iter_mut().all(|it| !it.receive().expect("served").is_error()), "{waits}");
    }
}
