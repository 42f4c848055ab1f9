//! Each tenant has its own scripts, functions and Lua state.

use std::net::SocketAddr;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok, open};
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{back_up, restore, text};
use crate::databases::{TIMEOUT, pipeline, texts};
use crate::import_export::cairn;
use crate::shards::{call_text, check};

pub(crate) const ENDLESS: &str = "repeat\tuntil(false)";
const ENCODED: &str = "EVAL return(cjson.encode(123456)) 0";
const RANDOM: &str = "EVAL return(math.random(1e9)) 0";

pub(crate) struct Tenant {
    name: String,
    token: String,
}

impl Tenant {
    /// Creates a tenant with no time limits, unless `limits` sets them.
    pub(crate) fn new(at: SocketAddr, name: &str, limits: &str) -> Tenant {
        let line = format!("CAIRN.TENANT CREATE {name} CPU 0 TIMELIMIT 0 {limits}");
        let mut token = None;
        assert!(eventually(TIMEOUT, || {
            let made = call_ok(at, &line.split_whitespace().collect::<Vec<_>>());
            token = made.field("token").map(|token| token.text());
            token.is_some()
        }));
        Tenant { name: name.to_owned(), token: token.unwrap_or_default() }
    }

    pub(crate) fn at(&self, address: SocketAddr) -> Conn {
        let mut conn = open(address, TIMEOUT).expect("connected");
        assert!(eventually(TIMEOUT, || call_text(
            &mut conn,
            &format!("AUTH {} {}", self.name, self.token)
        ) == "OK"));
        conn
    }
}

pub(crate) fn tenant(node: &Node, name: &str, limits: &str) -> Conn {
    Tenant::new(node.address(), name, limits).at(node.address())
}

pub(crate) fn send(conn: &mut Conn, line: &str) {
    conn.queue(&line.split(' ').collect::<Vec<_>>());
    conn.flush().expect("sent");
}

/// Returns INFO's description of the long-running command on shard 0, or an empty string.
pub(crate) fn long_command(conn: &mut Conn) -> String {
    let info = call_text(conn, "INFO cairn");
    info.lines().find_map(|line| line.strip_prefix("long_command0:")).unwrap_or_default().to_owned()
}

/// Loads a function `f` and a script that both return `word`. Returns the command that runs the
/// script.
fn load(conn: &mut Conn, word: &str) -> String {
    let code = format!(
        "#!lua name=lib\nredis.register_function{{function_name='f', flags={{'no-writes'}}, \
         callback=function() return '{word}' end}}"
    );
    assert_eq!(ask(conn, &["FUNCTION", "LOAD", "REPLACE", &code]).text(), "lib");
    format!("EVALSHA {} 0", call_text(conn, &format!("SCRIPT LOAD return'{word}'")))
}

fn at_home(node: &Node, home: u64) -> Conn {
    let mut conn = node.connect();
    let made = format!("ACL SETUSER u{home} on nopass ~* +@all home={home}");
    check(&mut conn, &[(&made, "OK"), (&format!("AUTH u{home} x"), "OK")]);
    conn
}

#[test]
fn scripts_are_private_to_their_tenant() {
    let (_scratch, node) = standalone_node();
    let [a, b, operator] = &mut [tenant(&node, "a", ""), tenant(&node, "b", ""), node.connect()];
    let of_a = load(a, "a");
    let counts = |conn: &mut Conn| format!("{:?}", ask(conn, &["FUNCTION", "STATS"]));
    assert_ne!(counts(a), counts(b));
    for other in [&mut *b, &mut *operator] {
        check(other, &[(&of_a, "NOSCRIPT*"), ("FCALL f 0", "ERR Function not found")]);
        assert!(ask(other, &["FUNCTION", "LIST"]).items().is_empty());
        let own = load(other, "other");
        check(
            other,
            &[
                (&own, "other"),
                ("FCALL f 0", "other"),
                ("SCRIPT FLUSH", "OK"),
                ("FUNCTION FLUSH", "OK"),
            ],
        );
        check(other, &[(&own, "NOSCRIPT*"), ("FCALL f 0", "ERR Function not found")]);
        check(a, &[(&of_a, "a"), ("FCALL f 0", "a"), ("DBSIZE", "0")]);
    }
    check(operator, &[("CAIRN.IN @a FCALL f 0", "a")]);
    let dump = ask(a, &["FUNCTION", "DUMP"]);
    ask(b, &[&b"FUNCTION"[..], b"RESTORE", dump.bytes().expect("a payload")]);
    check(b, &[("FCALL f 0", "a")]);
    // Clients cannot SELECT the hidden database that stores a tenant's scripts and functions.
    let family =
        ask(a, &["CAIRN.DB", "INFO"]).field("db").and_then(|db| db.int()).expect("a number");
    check(a, &[(&format!("SELECT {}", (((1 << 21) - 2) << 32) + family), "ERR*")]);
    assert_eq!(ask(operator, &["CAIRN.DB", "LIST", "0"]).items()[1].items().len(), 2);
}

#[test]
#[ignore = "slow"]
fn tenants_and_homes_keep_their_settings_and_their_running_scripts_to_themselves() {
    let (_scratch, node) = standalone_node();
    let operator = &mut node.connect();
    check(operator, &[("CAIRN.IN 7 SET k v", "OK")]);
    let a = Tenant::new(node.address(), "a", "");
    let tenants = [a.at(node.address()), a.at(node.address()), tenant(&node, "b", "")];
    for (name, mut conns) in
        [("a", tenants), ("u20", [20, 20, 21].map(|home| at_home(&node, home)))]
    {
        let [a, also_a, b] = &mut conns;
        let set = "EVAL cjson.encode_number_precision(2);math.randomseed(5) 0";
        let drawn = pipeline(a, [set, RANDOM, set])[1].text();
        assert_ne!(call_text(b, RANDOM), drawn);
        check(b, &[(ENCODED, "123456")]);
        check(also_a, &[(ENCODED, "1.2e+05"), (RANDOM, &drawn)]);
        let info = call_text(a, "EVAL return(redis.call('INFO','keyspace')) 0");
        assert!(info.starts_with("# Keyspace") && !info.contains("db7"), "{info}");
        for killer in [also_a, &mut node.connect()] {
            send(a, &format!("EVAL {ENDLESS} 0"));
            let sees = |conn: &mut Conn| !ask(conn, &["FUNCTION", "STATS"]).items()[1].is_null();
            assert!(eventually(TIMEOUT, || sees(killer)) && !sees(b));
            assert!(long_command(operator).starts_with(&format!("user={name},")));
            check(b, &[("SCRIPT KILL", "NOTBUSY*"), ("FUNCTION KILL", "NOTBUSY*")]);
            check(killer, &[("SCRIPT KILL", "OK")]);
            assert!(a.receive().expect("answered").text().contains("killed"));
        }
    }
}

#[test]
#[ignore = "slow"]
fn scripts_count_against_the_limit_and_are_never_evicted() {
    let (_scratch, node) = standalone_node();
    let padding = "x".repeat(20_000);
    let held = |conn: &mut Conn| {
        ask(conn, &["CAIRN.DB", "INFO"])
            .field("family-bytes")
            .and_then(|it| it.int())
            .expect("told")
    };
    for policy in ["noeviction", "allkeys-random"] {
        let a = &mut tenant(&node, policy, &format!("MAXMEMORY 1mb POLICY {policy}"));
        let script = load(a, "kept");
        (0..20)
            .for_each(|n| check(a, &[(&format!("EVAL return({n})--{padding} 0"), &n.to_string())]));
        assert!((20_000..80_000).contains(&held(a)));
        let loaded = pipeline(a, (0..40).map(|n| format!("SCRIPT LOAD return(-{n})--{padding}")));
        assert!(!loaded[10].is_error() && loaded[39].text().starts_with("OOM"));
        let library =
            format!("#!lua name=more\nredis.register_function('g', function() end)--{padding}");
        assert!(
            a.call(&["FUNCTION", "LOAD", &library]).expect("answered").text().starts_with("OOM")
        );
        (0..200).for_each(|n| drop(call_text(a, &format!("SET k{n} {padding}"))));
        assert!(eventually(TIMEOUT, || held(a) < 1_200_000));
        check(
            a,
            &[
                (&script, "kept"),
                ("FCALL f 0", "kept"),
                (&format!("EVALSHA {} 0", loaded[10].text()), "-10"),
            ],
        );
        assert!(call_text(a, "EVAL return#string.rep('x',1e7) 0").contains("not enough memory"));
        let deleting = format!("EVAL return(redis.call('FLUSHDB'))--{padding} 0");
        check(a, &[(&deleting, "OK"), ("SCRIPT FLUSH", "OK"), ("FUNCTION FLUSH", "OK")]);
        assert_eq!(held(a), 0);
    }
}

#[test]
#[ignore = "slow"]
fn scripts_persist_until_their_tenant_is_deleted() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(&scratch.path().join("first")).unauthenticated().start();
    let a = Tenant::new(node.address(), "a", "");
    let conn = &mut a.at(node.address());
    pipeline(conn, ["SET k v", "CAIRN.DB SNAPSHOT s"]);
    let script = load(conn, "kept");
    let kept = [(&script[..], "kept"), ("FCALL f 0", "kept")];
    for (line, keys) in [("FLUSHALL", "0"), ("CAIRN.DB ROLLBACK s", "1"), ("CAIRN.DB FORGET", "0")]
    {
        check(conn, &[(line, "OK"), ("DBSIZE", keys), kept[0], kept[1]]);
    }
    check(&mut node.connect(), &[("FLUSHALL", "OK")]);
    check(conn, &kept);
    // The leader notices when a rollback changes the stored scripts.
    ask(&mut node.connect(), &["CAIRN.SNAPSHOT", "CREATE", "all"]);
    let later = load(conn, "later");
    check(&mut node.connect(), &[("CAIRN.SNAPSHOT ROLLBACK all", "OK")]);
    check(conn, &[(&later, "NOSCRIPT*"), kept[1]]);
    let (backup, restored) =
        (back_up(node.address(), scratch.path()), scratch.path().join("restored"));
    restore(&["--from", text(&backup), "--dir", text(&restored)], &[]).expect("restored");
    let restored = NodeOptions::new(&restored).unauthenticated().start();
    check(&mut a.at(restored.address()), &kept);
    let node = node.kill9().start();
    check(&mut a.at(node.address()), &kept);
    ask(&mut node.connect(), &["CAIRN.TENANT", "DELETE", "a"]);
    check(
        &mut tenant(&node, "a", ""),
        &[(&script, "NOSCRIPT*"), ("FCALL f 0", "ERR Function not found")],
    );
    for node in [node, restored] {
        cairn(&["check", "--deep", "--dir", text(node.stop().0.dir())]).expect("the pool is sound");
    }
}

#[test]
#[ignore = "slow"]
fn scripts_survive_migration_and_failover() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let addresses = cluster.addresses();
    let tenants = ["a", "b", "c", "d", "e"].map(|name| {
        let tenant = Tenant::new(addresses[0], name, "");
        (load(&mut tenant.at(addresses[1]), name), tenant)
    });
    call_ok(addresses[0], &["CAIRN.CLUSTER", "SHARDS", "3"]);
    await_sharded(addresses[0], 3, TIMEOUT);
    for (_, tenant) in &tenants {
        let conn = &mut tenant.at(addresses[0]);
        let replies = pipeline(conn, ["MULTI", "SET k v", "SCRIPT LOAD return(1)", "EXEC"]);
        check(
            conn,
            &[
                (&format!("EVALSHA {} 0", replies[3].items()[1].text()), "1"),
                ("SCRIPT KILL", "NOTBUSY*"),
            ],
        );
    }
    cluster.kill9(0);
    for (script, tenant) in &tenants {
        let conn = &mut tenant.at(addresses[2]);
        assert!(eventually(TIMEOUT, || call_text(conn, "GET k") == "v"));
        check(conn, &[(script, &tenant.name), ("FCALL f 0", &tenant.name)]);
    }
}

#[test]
fn a_script_can_neither_forge_nor_flood_the_log() {
    let (_scratch, node) = standalone_node();
    ask(
        &mut tenant(&node, "a", ""),
        &["EVAL", r"for i = 1, 2000 do redis.log(3, 'again') end", "0"],
    );
    ask(&mut node.connect(), &["EVAL", r"redis.log(3, 'one\nforged')", "0"]);
    assert!(node.eventually_logs(r"a script says: one\nforged"));
    assert!((1..500).contains(&node.log().matches("a script of @a says: again").count()));
}

// Promise: reference/databases.md#homes
#[test]
#[ignore = "slow"]
fn a_bound_user_sees_and_ends_only_the_scripts_of_its_databases() {
    let (_scratch, node) = standalone_node();
    let bound = |db: u64| {
        let mut conn = node.connect();
        let made = format!("ACL SETUSER u{db} on nopass ~* +@all db={db}");
        pipeline(&mut conn, [made, format!("AUTH u{db} x")]);
        check(&mut conn, &[("SCRIPT KILL", if db == 0 { "NOTBUSY*" } else { "NOPERM*" })]);
        check(&mut conn, &[(&format!("SELECT {db}"), "OK")]);
        conn
    };
    let sees = |conn: &mut Conn| !ask(conn, &["FUNCTION", "STATS"]).items()[1].is_null();
    for dbs in [[3, 3, 0], [0, 0, 3], [20, 20, 3]] {
        let [runner, own, other] = &mut dbs.map(bound);
        check(own, &[("SET k v", "OK")]);
        send(runner, &format!("EVAL {ENDLESS} 0"));
        assert!(eventually(TIMEOUT, || sees(own)) && !sees(other));
        let replies = pipeline(other, ["GET k", "SCRIPT KILL", "FUNCTION KILL"]);
        assert!(replies[1..].iter().all(|it| it.text().starts_with("NOTBUSY")), "{replies:?}");
        assert_eq!(texts(&pipeline(own, ["GET k", "SCRIPT KILL", "GET k"])), ["v", "OK", "v"]);
        assert!(runner.receive().expect("answered").text().contains("killed"));
    }
}

// Promise: reference/tenants.md#backups
#[test]
#[ignore = "slow"]
fn an_export_has_the_keys_and_functions_of_each_tenant() {
    let ((scratch, node), (_other, target)) = (standalone_node(), standalone_node());
    let a = &mut tenant(&node, "a", "");
    pipeline(a, ["SET k zero", "CAIRN.IN 3 SET k three"]);
    load(a, "a");
    load(&mut tenant(&node, "b", ""), "b");
    load(&mut node.connect(), "operator");
    let (file, port) = (scratch.path().join("rdb"), node.address().port().to_string());
    cairn(&["export", text(&file), "--host", "127.0.0.1", "--port", &port]).expect("exported");
    let import = || cairn(&["import", text(&file), "--to", &target.address().to_string()]);
    assert!(import().is_err_and(|why| why.contains("CAIRN.TENANT CREATE")));
    let [a, b] = &mut ["a", "b"].map(|name| tenant(&target, name, ""));
    import().expect("imported");
    check(a, &[("GET k", "zero"), ("CAIRN.IN 3 GET k", "three"), ("FCALL f 0", "a")]);
    check(b, &[("DBSIZE", "0"), ("FCALL f 0", "b")]);
    check(&mut target.connect(), &[("FCALL f 0", "operator")]);
}
