//! A node never serves without a password that its operator meant to set.

use std::fs;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, call_ok, open};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{back_up, restore, text};
use crate::shards::{call_text, check};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the first of `passwords` that the node accepts. An empty string means no password.
fn accepted_password<'a>(node: &Node, passwords: &[&'a str]) -> Option<&'a str> {
    passwords.iter().copied().find(|password| {
        let mut conn = open(node.address(), TIMEOUT).expect("it listens");
        if !password.is_empty() {
            call_text(&mut conn, &format!("AUTH {password}"));
        }
        call_text(&mut conn, "PING") == "PONG"
    })
}

fn with_conf(options: NodeOptions, text: &str) -> NodeOptions {
    let path = options.dir().join("redis.conf");
    fs::write(&path, text).expect("written");
    options.set("config", &path.display().to_string())
}

#[track_caller]
fn assert_refused(options: &NodeOptions, evidence: &str) {
    let told = options.try_start().expect_err(evidence).text;
    assert!(told.contains(evidence) && told.contains("--allow-unauthenticated yes"), "{told}");
    assert!(!told.contains("sesame"), "{told}");
}

#[test]
#[ignore = "slow"]
fn a_new_node_refuses_to_start_where_a_password_was_meant() {
    type Mistake = fn(NodeOptions) -> NodeOptions;
    let mistakes: [(Mistake, &str); 8] = [
        (|it| it.set("requirepass", ""), "--requirepass: the value is empty"),
        (|it| it.set("requirepass-file", ""), "--requirepass-file: the value is empty"),
        (|it| with_conf(it, "requirepass \"\""), "redis.conf:1: requirepass is empty"),
        (|it| with_conf(it, "user default on > ~* +@all"), "'default' is empty"),
        (|it| it.env("REDIS_PASSWORD", "sesame"), "REDIS_PASSWORD is set"),
        (|it| it.env("VALKEY_PASSWORD_FILE", "/sesame"), "VALKEY_PASSWORD_FILE is set"),
        (|it| it.env("REDIS_ARGS", "--requirepass sesame"), "REDIS_ARGS is set"),
        (|it| it.env("CAIRN_PASSWORD", "sesame"), "CAIRN_PASSWORD is set"),
    ];
    for (mistake, evidence) in mistakes {
        let scratch = Scratch::new(Medium::Memory);
        let options = mistake(NodeOptions::new(scratch.path()));
        // Try twice, as a restart policy would.
        (0..2).for_each(|_| assert_refused(&options, evidence));
        options.clone().env("CAIRN_ALLOW_UNAUTHENTICATED", "yes").start().stop();
        let upgraded = options.start();
        assert!(upgraded.eventually_logs("clients can connect without a password"), "{evidence}");
    }
}

#[test]
fn a_node_that_had_a_password_refuses_to_lose_it_by_accident() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).env("CAIRN_REQUIREPASS", "");
    assert_eq!(
        accepted_password(&options.start(), &[""]),
        Some(""),
        "compose sets the variable empty"
    );
    options.clone().set("requirepass", "sesame").env("REDIS_PASSWORD", "sesame").start().kill9();
    assert_refused(&options, "CAIRN_REQUIREPASS is empty");
    assert_refused(&options.clone().set("requirepass", ""), "the value is empty");
    let node = with_conf(options.clone(), "requirepass sesame\nrequirepass ''").start();
    assert_eq!(accepted_password(&node, &["", "sesame"]), Some("sesame"));
    node.stop();
    options.clone().set("allow-unauthenticated", "yes").start().stop();
    assert_eq!(accepted_password(&options.start(), &[""]), Some(""));
}

#[test]
#[ignore = "slow"]
fn requirepass_wins_unless_a_command_gave_the_default_user_a_password() {
    const ALL: [&str; 5] = ["", "file", "first", "command", "new"];
    for (conf, command, before, after) in [
        ("user default on nopass ~* +@all", "PING", Some(""), "new"),
        ("user default on >file ~* +@all", "PING", Some("file"), "new"),
        ("user default on >file ~* +@all", "ACL SETUSER default -flushall", Some("file"), "new"),
        ("user default off", "PING", None, "new"),
        ("user default on nopass ~* +@all\nrequirepass first", "PING", Some("first"), "new"),
        ("timeout 0", "ACL SETUSER default -flushall", Some(""), "new"),
        ("requirepass first", "ACL SETUSER default -flushall", Some("first"), "new"),
        ("requirepass first", "ACL SETUSER default nopass", Some(""), "new"),
        ("requirepass first", "ACL SETUSER default resetpass >command", Some("command"), "command"),
    ] {
        let scratch = Scratch::new(Medium::Memory);
        let node = with_conf(NodeOptions::new(scratch.path()), conf).start();
        let mut conn = node.connect();
        call_text(
            &mut conn,
            &format!("AUTH {}", accepted_password(&node, &ALL).unwrap_or_default()),
        );
        call_text(&mut conn, command);
        assert_eq!(accepted_password(&node, &ALL), before, "{conf}; {command}");
        let node = with_conf(node.kill9(), "requirepass new").start();
        assert_eq!(accepted_password(&node, &ALL), Some(after), "{conf}; {command}");
        assert_eq!(accepted_password(&node, &["file", "first"]), None, "{conf}; {command}");
        let mut conn = node.connect();
        let flushed = if command.ends_with("-flushall") { "NOPERM*" } else { "OK" };
        let login = format!("AUTH {after}");
        check(
            &mut conn,
            &[(&login, "OK"), ("FLUSHALL", flushed), ("CONFIG SET requirepass first", "OK")],
        );
        assert_eq!(accepted_password(&node, &ALL), Some("first"), "{conf}; {command}");
    }
}

#[test]
#[ignore = "slow"]
fn a_member_asks_for_the_password_of_its_options_although_its_cluster_has_users() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    call_ok(cluster.addresses()[0], &["ACL", "SETUSER", "default", "-flushall"]);
    let file = scratch.path().join("users");
    fs::write(&file, "user default on >file ~* +@all").expect("written");
    for (at, option, value, password) in
        [(1, "requirepass", "new", "new"), (2, "aclfile", &*file.display().to_string(), "file")]
    {
        cluster.stop(at);
        cluster.set_for(at, option, value);
        cluster.up(at);
        assert_eq!(accepted_password(cluster.node(at), &["", password]), Some(password));
    }
}

#[test]
#[ignore = "slow"]
fn a_restored_node_refuses_to_start_where_a_password_was_meant() {
    let scratch = Scratch::new(Medium::Memory);
    let source = NodeOptions::new(&scratch.path().join("source")).start();
    let (file, dir) = (back_up(source.address(), scratch.path()), scratch.path().join("restored"));
    restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("it is restored");
    let options = NodeOptions::new(&dir);
    (0..2).for_each(|_| {
        assert_refused(&options.clone().set("requirepass", ""), "the value is empty")
    });
    assert_eq!(accepted_password(&options.env("CAIRN_REQUIREPASS", "").start(), &[""]), Some(""));
}

#[test]
#[ignore = "slow"]
fn a_member_with_a_new_disk_and_an_empty_password_rejects_all_clients() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    let without = plan.options(2).env("CAIRN_REQUIREPASS", "");
    plan.set("requirepass", "sesame");
    let mut cluster = plan.started();
    cluster.kill9(2);
    cluster.wipe(2);
    let node = without.start();
    assert!(eventually(TIMEOUT, || node.log().contains("refuses all clients")), "{}", node.log());
    let mut conn = open(node.address(), Duration::from_secs(1)).expect("it listens");
    let reply = conn.call(&["DBSIZE"]);
    assert!(reply.as_ref().map_or(true, |reply| reply.is_error()), "{reply:?}");
    let node = node.kill9().set("allow-unauthenticated", "yes").start();
    assert_eq!(accepted_password(&node, &[""]), Some(""));
}
