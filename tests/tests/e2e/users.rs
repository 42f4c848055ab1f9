//! ACL users: enforcement on every node, in scripts and transactions, and after restarts and
//! rollbacks.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_tests::cluster::{Cluster, call_ok, open};
use cairn_tests::http;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::call_text;

pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs commands and checks each reply.
#[track_caller]
fn check(conn: &mut Conn, rows: &[(&str, &str)]) {
    for (command, wanted) in rows {
        assert_eq!(call_text(conn, command), *wanted, "{command}");
    }
}

fn logged_in(address: SocketAddr, name: &str, password: &str) -> Conn {
    let mut conn = open(address, TIMEOUT).expect("it listens");
    check(&mut conn, &[(&format!("AUTH {name} {password}"), "OK")]);
    conn
}

#[test]
fn a_user_is_limited_to_its_permissions() {
    let (_scratch, node) = standalone_node();
    let mut admin = node.connect();
    check(
        &mut admin,
        &[
            ("ACL SETUSER app on >pw ~app:* &app:* +@all -@dangerous -@admin +acl|whoami", "OK"),
            ("SET other x", "OK"),
            ("ACL WHOAMI", "default"),
        ],
    );
    let mut app = logged_in(node.address(), "app", "pw");
    let no_key = "NOPERM No permissions to access a key";
    let no_get = "ERR ACL failure in script: No permissions to access a key";
    check(
        &mut app,
        &[
            ("ACL WHOAMI", "app"),
            ("SET app:a 1", "OK"),
            ("GET app:a", "1"),
            ("GET other", no_key),
            ("FLUSHALL", "NOPERM User app has no permissions to run the 'flushall' command"),
            ("ACL LIST", "NOPERM User app has no permissions to run the 'acl|list' command"),
            ("PUBLISH other x", "NOPERM No permissions to access a channel"),
            ("MULTI", "OK"),
            ("GET other", no_key),
            ("EXEC", "EXECABORT Transaction discarded because of previous errors."),
        ],
    );
    // ACLs apply to scripts, for both declared and undeclared keys.
    let get = "return redis.pcall('get', ARGV[1])";
    let mut eval = |command: &[&str]| app.call(command).expect("answered").text();
    assert_eq!(eval(&["EVAL", get, "0", "app:a"]), "1");
    assert_eq!(eval(&["EVAL", get, "0", "other"]), no_get);
    assert_eq!(eval(&["EVAL", get, "1", "other", "x"]), no_key);
    let may = "return {redis.acl_check_cmd('get', 'app:a'), redis.acl_check_cmd('get', 'other')}";
    let may = app.call(&["EVAL", may, "0"]).expect("answered");
    assert_eq!((may.items()[0].int(), may.items()[1].is_null()), (Some(1), true));
    for command in [&["MULTI"][..], &["EVAL", get, "0", "other"], &["GET", "app:a"]] {
        app.call(command).expect("answered");
    }
    let done = app.call(&["EXEC"]).expect("answered");
    assert_eq!([done.items()[0].text(), done.items()[1].text()], [no_get, "1"]);
    let log = admin.call(&["ACL", "LOG", "1"]).expect("answered");
    let entry: Vec<String> = log.items()[0].items().iter().map(|part| part.text()).collect();
    assert_eq!(
        entry[2..10],
        ["reason", "key", "context", "lua", "object", "other", "username", "app"]
    );
    // The ACL log names the command.
    check(&mut app, &[("GET other", no_key)]);
    let log = admin.call(&["ACL", "LOG", "1"]).expect("answered");
    let client = log.items()[0].items().iter().map(Reply::text).find(|part| part.contains("addr="));
    assert!(client.as_ref().is_some_and(|client| client.contains("cmd=get ")), "{client:?}");
    // The last of several AUTH clauses in a HELLO wins.
    let hello = app.call(&["HELLO", "2", "AUTH", "app", "wrong", "AUTH", "app", "pw"]);
    assert!(!hello.expect("answered").is_error());
    // ACL changes apply to existing connections.
    check(&mut admin, &[("ACL SETUSER app ~other", "OK")]);
    check(&mut app, &[("GET other", "x")]);
    check(&mut admin, &[("CLIENT KILL USER nobody", "ERR No such user 'nobody'")]);
    check(&mut admin, &[("ACL DELUSER app nobody", "1")]);
    assert!(eventually(TIMEOUT, || app.call(&["PING"]).is_err()), "who is gone is let in");
    let again =
        open(node.address(), TIMEOUT).and_then(|mut conn| conn.call(&["AUTH", "app", "pw"]));
    assert!(again.expect("answered").text().starts_with("WRONGPASS"));
}

#[test]
fn subscribers_are_disconnected_when_they_lose_a_channel() {
    let (_scratch, node) = standalone_node();
    let mut admin = node.connect();
    check(&mut admin, &[("ACL SETUSER s on nopass resetchannels &a &b* +@all ~*", "OK")]);
    let mut conn = logged_in(node.address(), "s", "x");
    check(&mut conn, &[("SUBSCRIBE c", "NOPERM No permissions to access a channel")]);
    conn.call(&["SUBSCRIBE", "a"]).expect("answered");
    conn.call(&["PSUBSCRIBE", "b*"]).expect("answered");
    check(&mut admin, &[("ACL SETUSER s resetchannels &a &b* &c", "OK")]);
    conn.call(&["PING"]).expect("it may still listen to what it does");
    check(&mut admin, &[("ACL SETUSER s resetchannels &a", "OK")]);
    assert!(eventually(TIMEOUT, || conn.call(&["PING"]).is_err()));
}

#[test]
fn users_outlive_restarts_and_rollbacks() {
    let (_scratch, node) = standalone_node();
    let mut admin = node.connect();
    check(
        &mut admin,
        &[
            ("ACL SETUSER gone on >pw +@all ~*", "OK"),
            ("CAIRN.SNAPSHOT CREATE s", "OK"),
            ("ACL DELUSER gone", "1"),
            ("ACL SETUSER stays on >pw +@all ~*", "OK"),
            ("CAIRN.SNAPSHOT ROLLBACK s", "OK"),
        ],
    );
    let users =
        |address| call_ok(address, &["ACL", "USERS"]).items().iter().map(|u| u.text()).collect();
    let wanted = ["default".to_owned(), "stays".to_owned()];
    let is_so =
        |address| -> bool { Vec::<String>::from_iter::<Vec<String>>(users(address)) == wanted };
    assert!(is_so(node.address()));
    let node = node.kill9().start();
    assert!(is_so(node.address()));
    logged_in(node.address(), "stays", "pw");
    // The default user persists too, and its password is then replicated state.
    let mut admin = node.connect();
    check(&mut admin, &[("ACL SETUSER default resetpass >secret", "OK"), ("PING", "PONG")]);
    let node = node.kill9().start();
    let mut conn = open(node.address(), TIMEOUT).expect("it listens");
    check(
        &mut conn,
        &[
            ("PING", "NOAUTH Authentication required."),
            ("AUTH secret", "OK"),
            ("CONFIG SET requirepass other", "OK"),
        ],
    );
    let mut conn = open(node.address(), TIMEOUT).expect("it listens");
    check(&mut conn, &[("AUTH other", "OK")]);
}

/// A rollback never restores a deleted user, even briefly, and does not undo an ACL change
/// pipelined right after it.
// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn a_rollback_restores_no_deleted_user() {
    for round in 0..5 {
        let (_scratch, node) = standalone_node();
        let mut admin = node.connect();
        check(
            &mut admin,
            &[
                ("ACL SETUSER evil on >pw ~* +@all", "OK"),
                ("ACL SETUSER tom on >pw ~* +@all", "OK"),
                ("CAIRN.SNAPSHOT CREATE s", "OK"),
                ("ACL DELUSER evil", "1"),
                ("ACL SETUSER default resetpass >root", "OK"),
            ],
        );
        admin.queue(&["CAIRN.SNAPSHOT", "ROLLBACK", "s"]);
        admin.queue(&["ACL", "DELUSER", "tom"]);
        admin.flush().expect("sent");
        assert_eq!(admin.receive().expect("answered").text(), "OK");
        assert_eq!(admin.receive().expect("answered").int(), Some(1));
        std::thread::sleep(Duration::from_millis(round * 20));
        let node = node.kill9().start();
        let mut conn = open(node.address(), TIMEOUT).expect("it listens");
        let no = "WRONGPASS invalid username-password pair or user is disabled.";
        check(
            &mut conn,
            &[
                ("PING", "NOAUTH Authentication required."),
                ("AUTH evil pw", no),
                ("AUTH tom pw", no),
                ("AUTH root", "OK"),
            ],
        );
    }
}

/// A blocked client is subject to the ACL rules in force when data arrives.
// Promise: reference/guarantees.md#users
#[test]
fn revoked_permissions_apply_to_blocked_clients() {
    let (_scratch, node) = standalone_node();
    let mut admin = node.connect();
    let waits = |admin: &mut Conn| {
        eventually(TIMEOUT, || call_text(admin, "CLIENT LIST").contains("flags=b"))
    };
    check(&mut admin, &[("XGROUP CREATE s g $ MKSTREAM", "OK")]);
    for (asks, ends, comes, is_there) in [
        ("BLPOP q 0", "-blpop", "RPUSH q x", "LLEN q"),
        ("BLMOVE q other LEFT LEFT 0", "resetkeys ~q", "RPUSH q x", "LLEN q"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "-@stream", "XADD s * f v", "XLEN s"),
        ("XREAD BLOCK 0 STREAMS s $", "resetkeys", "XADD s * f v", "XLEN s"),
    ] {
        check(&mut admin, &[("ACL SETUSER w reset on nopass ~* +@all", "OK")]);
        call_text(&mut admin, "DEL q");
        let mut conn = logged_in(node.address(), "w", "x");
        conn.queue(&asks.split(' ').collect::<Vec<_>>());
        conn.flush().expect("sent");
        assert!(waits(&mut admin), "{asks}");
        // Unrelated ACL changes leave the client blocked.
        check(&mut admin, &[("ACL SETUSER w -flushall", "OK"), ("ACL SETUSER z on", "OK")]);
        assert!(waits(&mut admin), "{asks}");
        let before = call_text(&mut admin, is_there).parse::<i64>().unwrap_or(0);
        let rules = format!("ACL SETUSER w {ends}");
        for command in [&rules[..], comes] {
            admin.queue(&command.split(' ').collect::<Vec<_>>());
        }
        admin.flush().expect("sent");
        assert_eq!(admin.receive().expect("answered").text(), "OK");
        admin.receive().expect("answered");
        let told = conn.receive().expect("answered").text();
        assert!(told.starts_with("NOPERM"), "{asks}, {ends}: {told}");
        assert_eq!(call_text(&mut admin, is_there), (before + 1).to_string(), "{asks}: it is gone");
    }
    // A deleted user is disconnected, and queued commands never run under rules that they were not
    // checked against.
    check(&mut admin, &[("ACL SETUSER w reset on nopass ~* +@all", "OK")]);
    let mut conn = logged_in(node.address(), "w", "x");
    check(&mut conn, &[("MULTI", "OK"), ("SET k v", "QUEUED")]);
    check(&mut admin, &[("ACL SETUSER w -set", "OK")]);
    check(
        &mut conn,
        &[("EXEC", "EXECABORT Transaction discarded because of previous errors."), ("GET k", "")],
    );
    conn.queue(&["BLPOP", "none", "0"]);
    conn.flush().expect("sent");
    assert!(waits(&mut admin));
    check(&mut admin, &[("ACL DELUSER w", "1"), ("RPUSH none x", "1"), ("LLEN none", "1")]);
    assert!(conn.receive().is_err(), "who is gone is answered");
}

#[test]
fn users_are_loaded_from_and_saved_to_the_aclfile() {
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("users.acl");
    std::fs::write(&file, "\u{feff}# ours\r\nuser default on >pw ~* &* +@all\r\nuser a on nopass ~a* (+get ~b) -@all +set\r\n")
        .expect("written");
    let options =
        NodeOptions::new(&scratch.path().join("node")).set("aclfile", &file.display().to_string());
    let node = options.start();
    let mut conn = open(node.address(), TIMEOUT).expect("it listens");
    check(
        &mut conn,
        &[
            ("PING", "NOAUTH Authentication required."),
            ("AUTH a x", "OK"),
            ("SET a1 x", "OK"),
            ("GET a1", "NOPERM No permissions to access a key"),
            ("DEL a1", "NOPERM User a has no permissions to run the 'del' command"),
            ("AUTH pw", "OK"),
            ("ACL SETUSER b on", "OK"),
            ("ACL SAVE", "OK"),
            ("ACL DELUSER a b", "2"),
            ("ACL LOAD", "OK"),
        ],
    );
    let users = conn.call(&["ACL", "USERS"]).expect("answered");
    assert_eq!(users.items().len(), 3);
    std::fs::write(&file, "user a on +nothing\nusr b\n").expect("written");
    let refused = call_text(&mut conn, "ACL LOAD");
    assert!(
        refused.contains("users.acl:1: '+nothing'") && refused.contains("users.acl:2:"),
        "{refused}"
    );
}

#[test]
#[ignore = "slow"]
fn users_are_replicated() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let addresses = cluster.addresses();
    let leader = cluster.leader();
    let follower = addresses[(leader + 1) % 3];
    call_ok(addresses[leader], &["SET", "other", "x"]);
    call_ok(follower, &["ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all"]);
    let mut app = logged_in(follower, "app", "pw");
    let get = "return redis.pcall('get', ARGV[1])";
    let text = app.call(&["EVAL", get, "0", "other"]).expect("answered").text();
    assert_eq!(text, "ERR ACL failure in script: No permissions to access a key");
    let logs_in = |address: SocketAddr| {
        let reply = open(address, TIMEOUT).and_then(|mut conn| conn.call(&["AUTH", "app", "pw"]));
        reply.is_ok_and(|reply| reply.text() == "OK")
    };
    assert!(addresses.iter().all(|address| logs_in(*address)));
    cluster.kill9(leader);
    call_ok(follower, &["ACL", "DELUSER", "app"]);
    assert!(eventually(TIMEOUT, || app.call(&["PING"]).is_err()));
    cluster.up(leader);
    assert!(eventually(TIMEOUT, || !logs_in(addresses[leader])));
    cluster.assert_equal();
}

/// Sends each command on its own connection at the same time, and returns the replies.
fn race<const N: usize>(conns: &mut [Conn; N], commands: [&str; N]) -> [String; N] {
    for (conn, command) in conns.iter_mut().zip(commands) {
        conn.queue(&command.split(' ').collect::<Vec<_>>());
        conn.flush().expect("sent");
    }
    conns.each_mut().map(|conn| match conn.receive().expect("answered") {
        reply if reply.is_error() => panic!("{commands:?}: {reply:?}"),
        reply => reply.int().map_or_else(|| reply.text(), |count| count.to_string()),
    })
}

/// Revokes a user at the first address while a client at the second grants it a command.
fn assert_revocations_hold(addresses: [SocketAddr; 3], rounds: usize) {
    let connect = |address| open(address, TIMEOUT).expect("it listens");
    let (mut pair, mut all) = ([addresses[0], addresses[1]].map(connect), addresses.map(connect));
    let mut clients = addresses.map(connect);
    let token = call_ok(addresses[0], &["CAIRN.TENANT", "CREATE", "t"]).items()[3].text();
    let tenant_login = format!("AUTH t {token}");
    let user = "ACL SETUSER u reset on >pw";
    for _ in 0..rounds {
        for (grant, revoke, other, login) in [
            (user, "ACL SETUSER u off", "ACL SETUSER u +get", "AUTH u pw"),
            (user, "ACL DELUSER u", "ACL SETUSER u +get", "AUTH u pw"),
            (
                "ACL SETUSER t on -get",
                "CAIRN.TENANT SUSPEND t",
                "ACL SETUSER t +get",
                &tenant_login,
            ),
        ] {
            check(&mut pair[0], &[(grant, "OK")]);
            race(&mut pair, [revoke, other]);
            for client in &mut clients {
                assert!(call_text(client, login).starts_with("WRONGPASS"), "{revoke}");
            }
        }
        check(&mut pair[0], &[(user, "OK")]);
        race(&mut all, ["ACL SETUSER u +get", "ACL SETUSER u +set", "ACL SETUSER u ~k"]);
        check(&mut pair[1], &[("ACL DRYRUN u GET k", "OK"), ("ACL DRYRUN u SET k v", "OK")]);
        let mut counts = race(&mut all, ["ACL DELUSER u"; 3]);
        counts.sort();
        assert_eq!(counts, ["0", "0", "1"]);
    }
}

// Promise: reference/guarantees.md#users
#[test]
fn a_concurrent_grant_undoes_no_revocation() {
    let (_scratch, node) = standalone_node();
    assert_revocations_hold([node.address(); 3], 20);
}

// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn a_change_is_on_all_nodes_when_it_returns() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let addresses = [0, 1, 2].map(|at| cluster.addresses()[at]);
    let mut conns = addresses.map(|address| open(address, TIMEOUT).expect("it listens"));
    for at in 0..9 {
        check(&mut conns[at % 3], &[("ACL SETUSER u reset on >pw", "OK")]);
        logged_in(addresses[(at + 1) % 3], "u", "pw");
        check(&mut conns[at % 3], &[("ACL SETUSER u off", "OK")]);
        assert!(call_text(&mut conns[(at + 1) % 3], "AUTH u pw").starts_with("WRONGPASS"));
        check(&mut conns[(at + 2) % 3], &[("ACL SETUSER u +get", "OK")]);
        assert!(call_text(&mut conns[at % 3], "AUTH u pw").starts_with("WRONGPASS"));
    }
    assert_revocations_hold(addresses, 5);
    // A follower that has just restarted may not be connected to the other one yet.
    let leader = cluster.leader();
    let (told, late) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill9(late);
    check(&mut conns[told], &[("ACL SETUSER u on >pw", "OK")]);
    cluster.up(late);
    let mut conn = logged_in(addresses[late], "u", "pw");
    check(&mut conns[told], &[("ACL SETUSER u off", "OK")]);
    assert!(call_text(&mut conn, "AUTH u pw").starts_with("WRONGPASS"));
}

/// Asserts that a node that has just started rejects unauthenticated requests and the stale
/// `logins`.
fn assert_rejects_at_startup(address: SocketAddr, console: SocketAddr, logins: &[&str]) {
    let start = Instant::now();
    while start.elapsed() < Duration::from_millis(500) {
        if let Ok(answer) = http::get(console, "/metrics", &[]) {
            assert!([401, 503].contains(&answer.status), "{}", answer.status);
        }
        let mut conn = open(address, TIMEOUT).expect("it listens");
        check(&mut conn, &[("GET k", "NOAUTH Authentication required.")]);
        for login in logins {
            let told = call_text(&mut conn, login);
            assert!(told.starts_with("WRONGPASS"), "{login}: {told}");
        }
    }
}

/// A member that restarts or joins never authenticates a client with stale ACL rules.
// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn a_member_syncs_its_users_before_it_admits_clients() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("http-port", "0");
    let mut cluster = cluster.started();
    let addresses = cluster.addresses();
    let late = (cluster.leader() + 1) % 3;
    let told = addresses[(late + 1) % 3];
    call_ok(told, &["SET", "k", "v"]);
    call_ok(told, &["ACL", "SETUSER", "tom", "on", ">pw", "~*", "+@all"]);
    call_ok(told, &["ACL", "SETUSER", "admin", "on", ">pw", "~*", "&*", "+@all"]);
    let mut admin = logged_in(told, "admin", "pw");
    check(&mut admin, &[("ACL SETUSER default resetpass >old", "OK")]);
    for has_disk in [true, false] {
        cluster.kill9(late);
        check(&mut admin, &[("ACL SETUSER tom resetpass >new", "OK")]);
        check(&mut admin, &[("ACL SETUSER default resetpass >root", "OK")]);
        if !has_disk {
            cluster.wipe(late);
        }
        cluster.up(late);
        let node = cluster.node(late);
        assert_rejects_at_startup(node.address(), node.console(), &["AUTH tom pw", "AUTH old"]);
        let mut conn = open(node.address(), TIMEOUT).expect("it listens");
        check(&mut conn, &[("AUTH root", "OK"), ("GET k", "v")]);
        check(&mut admin, &[("ACL SETUSER tom resetpass >pw", "OK")]);
        check(&mut admin, &[("ACL SETUSER default resetpass >old", "OK")]);
    }
}

/// A member without a leader uses its last known ACL rules until it catches up.
// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn a_leaderless_member_uses_stale_users_and_later_disconnects_them() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let addresses = cluster.addresses();
    let leader = cluster.leader();
    let (late, told) = ((leader + 1) % 3, addresses[leader]);
    call_ok(told, &["SET", "k", "v"]);
    for name in ["tom", "ann"] {
        call_ok(told, &["ACL", "SETUSER", name, "on", ">pw", "~*", "+@all"]);
    }
    let knows = || {
        let users = call_ok(addresses[late], &["ACL", "USERS"]);
        users.items().len() == 3
    };
    assert!(eventually(TIMEOUT, knows));
    cluster.stop(late);
    call_ok(told, &["ACL", "SETUSER", "tom", "resetpass", ">new"]);
    let others: Vec<usize> = (0..3).filter(|at| *at != late).collect();
    others.iter().for_each(|at| cluster.kill9(*at));
    cluster.up(late);
    let mut conns = ["tom", "ann"].map(|name| logged_in(addresses[late], name, "pw"));
    for conn in &mut conns {
        check(conn, &[("READONLY", "OK"), ("GET k", "v")]);
    }
    cluster.up_all(others);
    let [tom, ann] = &mut conns;
    assert!(eventually(TIMEOUT, || tom.call(&["PING"]).is_err()), "he came in by an old password");
    check(ann, &[("PING", "PONG")]);
}

/// Protected mode rejects remote clients until a password is set.
#[test]
fn an_exposed_node_without_a_password_logs_a_warning() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("bind", "0.0.0.0");
    let node = options.start();
    assert!(node.eventually_logs("no password is set"), "{}", node.log());
    let node = node.kill9().set("requirepass", "pw").start();
    // Any warning has been logged by the time the node accepts connections.
    drop(open(node.address(), TIMEOUT).expect("it listens"));
    assert_eq!(node.log().matches("no password is set").count(), 0, "{}", node.log());
}
