//! A node never serves without a password that its operator meant to set.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cairn_tests::cluster::{Cluster, call_ok, open};
use cairn_tests::node::{Node, NodeOptions, binary};
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{restore, text};
use crate::shards::{call_text, check};
use crate::tenants::Login;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the first of `passwords` that the node accepts. An empty string means no password.
pub(crate) fn accepted_password<'a>(node: &Node, passwords: &[&'a str]) -> Option<&'a str> {
    passwords.iter().copied().find(|password| {
        let mut conn = open(node.address(), TIMEOUT).expect("it listens");
        if !password.is_empty() {
            call_text(&mut conn, &format!("AUTH {password}"));
        }
        call_text(&mut conn, "PING") == "PONG"
    })
}

pub(crate) fn with_conf(options: NodeOptions, text: &str) -> NodeOptions {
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
fn a_node_refuses_to_start_where_a_password_was_meant() {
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
        assert_refused(&options, evidence);
    }
}

// Promise: operations/security.md#missing-passwords
#[test]
fn data_keeps_its_password_until_the_operator_gives_it_up() {
    const ALL: [&str; 2] = ["", "sesame"];
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path());
    options.clone().set("requirepass", "sesame").start().kill9();
    for options in [options.clone(), options.clone().env("CAIRN_REQUIREPASS", "")] {
        assert_eq!(accepted_password(&options.start(), &ALL), Some("sesame"));
    }
    assert_eq!(accepted_password(&options.clone().unauthenticated().start(), &ALL), Some(""));
    assert_eq!(accepted_password(&options.start(), &ALL), Some(""));
}

// Promise: reference/configuration.md#passwords-and-acl-files
#[test]
fn config_get_shows_only_a_password_that_works() {
    let shown = |node: &Node, password: &str| {
        let mut conn = node.connect();
        check(&mut conn, &[(&format!("AUTH {password}"), "OK")]);
        let reply = conn.call(&["CONFIG", "GET", "requirepass"]).expect("answered");
        reply.field("requirepass").expect("it is listed").text()
    };
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("requirepass", "first").start();
    assert_eq!(shown(&node, "first"), "first");
    check(&mut node.connect(), &[("AUTH first", "OK"), ("CONFIG SET requirepass second", "OK")]);
    assert_eq!(shown(&node, "second"), "second");
    let node = node.kill9().start();
    assert_eq!(shown(&node, "second"), "");
    check(&mut node.connect(), &[("AUTH second", "OK"), ("ACL SETUSER default >first", "OK")]);
    assert_eq!(shown(&node, "second"), "first");
}

#[test]
fn config_rewrite_brings_back_no_revoked_password() {
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("redis.conf");
    fs::write(&file, "requirepass first\n").expect("written");
    let node = NodeOptions::new(&scratch.path().join("node")).set("config", text(&file)).start();
    let steps = [
        "AUTH first",
        "CONFIG SET requirepass second",
        "ACL SETUSER default resetpass >third",
        "CONFIG REWRITE",
    ];
    check(&mut node.connect(), &steps.map(|step| (step, "OK")));
    let node = node.kill9().start();
    assert_eq!(accepted_password(&node, &["first", "second", "third"]), Some("third"));
}

/// Older builds left only a marker file.
#[test]
fn a_directory_whose_password_was_not_stored_needs_it() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path());
    options.start().stop();
    let _ = fs::remove_file(scratch.path().join("configured-users.json"));
    fs::write(scratch.path().join("had-password"), "").expect("written");
    (0..2).for_each(|_| assert_refused(&options, "had a password"));
    options.clone().set("requirepass", "sesame").start().stop();
    assert_eq!(accepted_password(&options.start(), &["", "sesame"]), Some("sesame"));
}

// Promise: reference/configuration.md#passwords-and-acl-files
#[test]
#[ignore = "slow"]
fn a_changed_requirepass_replaces_any_stored_password() {
    const ALL: [&str; 5] = ["", "file", "first", "command", "new"];
    for (conf, command, before, restarted) in [
        ("user default on nopass ~* +@all", "PING", Some(""), Some("")),
        ("user default on >file ~* +@all", "PING", Some("file"), Some("file")),
        ("user default off", "PING", None, None),
        (
            "user default on nopass ~* +@all\nrequirepass first",
            "PING",
            Some("first"),
            Some("first"),
        ),
        ("timeout 0", "ACL SETUSER default -flushall", Some(""), Some("")),
        ("requirepass first", "ACL SETUSER default -flushall", Some("first"), Some("first")),
        ("requirepass first", "ACL SETUSER default nopass", Some(""), Some("first")),
        ("requirepass first", "CONFIG SET requirepass command", Some("command"), Some("command")),
        (
            "requirepass first",
            "ACL SETUSER default resetpass >command",
            Some("command"),
            Some("command"),
        ),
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
        let node = node.kill9().start();
        assert_eq!(accepted_password(&node, &ALL), restarted, "{conf}; {command}");
        let node = with_conf(node.kill9(), "requirepass new").start();
        assert_eq!(accepted_password(&node, &ALL), Some("new"), "{conf}; {command}");
        let flushed = if command.ends_with("-flushall") { "NOPERM*" } else { "OK" };
        check(&mut node.connect(), &[("AUTH new", "OK"), ("FLUSHALL", flushed)]);
    }
}

// Promise: reference/configuration.md#passwords-and-acl-files
#[test]
#[ignore = "slow"]
fn all_members_have_one_password() {
    const ALL: [&str; 5] = ["", "first", "second", "third", "fourth"];
    #[track_caller]
    fn assert_all(cluster: &Cluster, wanted: &str) {
        // The first answer means that the node which has just started has applied its options.
        assert!((0..3).all(|at| accepted_password(cluster.node(at), &ALL).is_some()));
        for at in 0..3 {
            assert_eq!(accepted_password(cluster.node(at), &ALL), Some(wanted), "node {at}");
        }
    }
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path()).started();
    call_ok(cluster.addresses()[0], &["CONFIG", "SET", "requirepass", "first"]);
    assert_all(&cluster, "first");
    let restart = |cluster: &mut Cluster, at, password, keeps_disk: bool| {
        cluster.stop(at);
        if !keeps_disk {
            cluster.wipe(at);
        }
        cluster.set_for(at, "requirepass", password);
        cluster.up(at);
    };
    restart(&mut cluster, 0, "second", true);
    assert_all(&cluster, "second");
    // The same change, brought by the next node, does not undo a later one.
    let rows = [("AUTH second", "OK"), ("CONFIG SET requirepass third", "OK")];
    check(&mut cluster.node(2).connect(), &rows);
    restart(&mut cluster, 1, "second", true);
    assert_all(&cluster, "third");
    restart(&mut cluster, 2, "first", false);
    assert_all(&cluster, "third");
    restart(&mut cluster, 1, "fourth", true);
    assert_all(&cluster, "fourth");
    let set = |password| format!("ACL SETUSER default resetpass >{password}");
    let rows = [("AUTH fourth", "OK"), (&set("revoked"), "OK"), (&set("second"), "OK")];
    check(&mut cluster.node(1).connect(), &rows);
    restart(&mut cluster, 0, "revoked", false);
    assert_all(&cluster, "second");
}

#[test]
#[ignore = "slow"]
fn a_member_whose_file_needs_a_login_closes_an_open_cluster() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path()).started();
    call_ok(cluster.addresses()[0], &["ACL", "SETUSER", "default", "-flushall"]);
    let file = scratch.path().join("users");
    fs::write(&file, "user default off\nuser admin on >file ~* +@all").expect("written");
    cluster.stop(2);
    cluster.wipe(2);
    cluster.set_for(2, "aclfile", text(&file));
    cluster.up(2);
    for at in [2, 1, 0] {
        assert_eq!(accepted_password(cluster.node(at), &["", "admin file"]), Some("admin file"));
    }
}

// Promise: operations/security.md#missing-passwords
#[test]
#[ignore = "slow"]
fn restored_data_has_the_password_of_its_backup_or_a_new_one() {
    const ALL: [&str; 3] = ["", "sesame", "new"];
    let scratch = Scratch::new(Medium::Memory);
    let source =
        NodeOptions::new(&scratch.path().join("source")).set("requirepass", "sesame").start();
    let output = Command::new(binary())
        .args(["backup", "--quiet", "--to", text(scratch.path()), "--requirepass", "sesame"])
        .args(["--port", &source.address().port().to_string()])
        .output();
    let file = String::from_utf8(output.expect("it runs").stdout).expect("the backup's path");
    type Change = fn(NodeOptions) -> NodeOptions;
    let rows: [(Change, &str); 3] = [
        (|it| it, "sesame"),
        (|it| it.set("requirepass", "new"), "new"),
        (NodeOptions::unauthenticated, ""),
    ];
    for (change, wanted) in rows {
        let dir = scratch.path().join(format!("restored-{wanted}"));
        restore(&["--from", file.trim_end(), "--dir", text(&dir)], &[]).expect("it is restored");
        assert_eq!(accepted_password(&change(NodeOptions::new(&dir)).start(), &ALL), Some(wanted));
    }
}

#[test]
#[ignore = "slow"]
fn a_replaced_member_without_the_option_asks_for_the_password() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    let without = plan.options(2);
    plan.set("requirepass", "sesame");
    let mut cluster = plan.started();
    cluster.kill9(2);
    cluster.wipe(2);
    assert_eq!(accepted_password(&without.start(), &["", "sesame"]), Some("sesame"));
}

// Promise: operations/security.md#missing-passwords
#[test]
fn tenants_and_an_open_default_user_exclude_each_other() {
    const REFUSED: &str = "ERR tenants need a password*";
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("users");
    fs::write(&file, "user default on nopass ~* &* +@all").expect("written");
    let options = NodeOptions::new(&scratch.path().join("node")).set("aclfile", text(&file));
    let node = options.start();
    let op = &mut node.connect();
    check(
        op,
        &[
            ("CAIRN.TENANT CREATE acme", REFUSED),
            ("CAIRN.IN @acme SET k v", "NOSUCHDB*"),
            ("ACL SETUSER default >sesame", "OK"),
        ],
    );
    Login::of(op, "CREATE acme");
    check(
        op,
        &[
            ("ACL SETUSER default nopass", REFUSED),
            ("ACL SETUSER default nopass -@all +acl", REFUSED),
            ("ACL LOAD", REFUSED),
        ],
    );
    let reply = op.call(&["CONFIG", "SET", "timeout", "77", "requirepass", ""]).expect("answered");
    assert!(reply.text().starts_with("ERR tenants need"), "{reply:?}");
    assert_eq!(op.call(&["CONFIG", "GET", "timeout"]).expect("answered").items()[1].text(), "0");
    assert_eq!(accepted_password(&node, &["", "sesame"]), Some("sesame"));
    node.stop();

    let node = options.clone().unauthenticated().start();
    check(&mut node.connect(), &[("AUTH sesame", "OK"), ("ACL LOAD", "OK")]);
    node.stop();
    assert_refused(&options, "the data has tenants");
}

#[test]
fn a_tenant_is_not_created_while_the_password_is_removed() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let mut conns = [node.connect(), node.connect()];
    for _ in 0..20 {
        check(&mut conns[0], &[("ACL SETUSER default >sesame", "OK")]);
        conns[0].queue(&["CAIRN.TENANT", "CREATE", "acme"]);
        conns[1].queue(&["ACL", "SETUSER", "default", "nopass"]);
        conns.iter_mut().for_each(|conn| conn.flush().expect("sent"));
        let [is_created, is_open] =
            conns.each_mut().map(|it| !it.receive().expect("a reply").is_error());
        assert!(!(is_created && is_open));
        assert_eq!(accepted_password(&node, &[""]).is_some(), is_open);
        check(&mut conns[0], &[("CAIRN.TENANT DELETE acme", if is_created { "1" } else { "0" })]);
    }
}

#[test]
#[ignore = "slow"]
fn without_a_leader_a_rotated_password_admits_no_client() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("requirepass", "old");
    let mut cluster = plan.started();
    assert!((0..3).all(|at| accepted_password(cluster.node(at), &["old"]).is_some()));
    (0..3).for_each(|at| cluster.stop(at));
    cluster.set("requirepass", "new");
    cluster.up(0);
    assert!(cluster.node(0).eventually_logs("refuses all clients"), "{}", cluster.node(0).log());
    let mut early = cluster.node(0).connect();
    early.queue(&["AUTH", "old"]);
    early.flush().expect("sent");
    cluster.up(1);
    assert!(early.receive().expect("answered").is_error());
    assert_eq!(accepted_password(cluster.node(0), &["old", "new"]), Some("new"));
}

#[test]
fn a_line_break_in_a_password_is_explained() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).env("CAIRN_REQUIREPASS", "sesame\n").start();
    assert!(node.eventually_logs("requirepass ends in a line break"), "{}", node.log());
    let mut conn = node.connect();
    let mut call = |words: &[&str]| conn.call(words).expect("answered").text();
    let told = call(&["AUTH", "sesame"]);
    assert!(
        told.starts_with("WRONGPASS") && told.contains("server's password ends in a line break"),
        "{told}"
    );
    assert!(!call(&["AUTH", "other\n"]).contains("line break"));
    assert_eq!(call(&["AUTH", "sesame\n"]), "OK");
    assert_eq!(call(&["ACL", "SETUSER", "app", "on", ">pw"]), "OK");
    let told = call(&["HELLO", "3", "AUTH", "app", "pw\r\n"]);
    assert!(
        told.starts_with("WRONGPASS") && told.contains("was sent ends in a line break"),
        "{told}"
    );
}
