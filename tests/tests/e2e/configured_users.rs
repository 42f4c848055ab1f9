//! ACL files and `user` lines against the stored users: what the operator has changed wins, and
//! nothing else undoes a command.

use std::fs;
use std::path::Path;

use cairn_tests::cluster::Cluster;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{back_up, restore, text};
use crate::passwords::{accepted_password, with_conf};
use crate::shards::{call_text, check};

/// Returns lines for users whose password is `pw`.
fn lines(names: &str) -> String {
    names.split_whitespace().map(|name| format!("user {name} on >pw ~* +@all\n")).collect()
}

fn write(file: &Path, names: &str) {
    fs::write(file, lines(names)).expect("written");
}

/// Returns those of the users a to d who can log in.
fn logins(node: &Node) -> String {
    let mut conn = node.connect();
    let names = ["a", "b", "c", "d"].into_iter();
    Vec::from_iter(names.filter(|it| call_text(&mut conn, &format!("AUTH {it} pw")) == "OK"))
        .join(" ")
}

// Promise: reference/configuration.md#passwords-and-acl-files
#[test]
fn only_changed_lines_replace_stored_users() {
    let scratch = Scratch::new(Medium::Memory);
    let node = with_conf(NodeOptions::new(scratch.path()), &lines("a b")).start();
    check(&mut node.connect(), &[("ACL SETUSER a off", "OK"), ("ACL SETUSER d on >pw", "OK")]);
    let node = with_conf(node.kill9(), &lines("a b c")).start();
    assert_eq!(logins(&node), "b c d");
    assert!(node.eventually_logs("stay as they are: 'a', 'd'"), "{}", node.log());
    let node = with_conf(node.kill9(), "timeout 0").start();
    assert_eq!(logins(&node), "d");
    let node = with_conf(node.kill9(), &lines("a")).start();
    assert_eq!(logins(&node), "a d");
    write(&scratch.path().join("redis.conf"), "b");
    check(&mut node.connect(), &[("ACL LOAD", "OK")]);
    assert_eq!(logins(&node), "b");
}

#[test]
fn a_name_that_is_not_utf8_follows_its_line() {
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("users.acl");
    let mut options = NodeOptions::new(&scratch.path().join("node")).set("aclfile", text(&file));
    for (line, password) in [
        (&b"user j\xfc on >one\n"[..], "one"),
        (&b"user j\xfc on >two\n"[..], "two"),
        (&b""[..], "none"),
    ] {
        fs::write(&file, [lines("a").as_bytes(), line].concat()).expect("written");
        let node = options.start();
        let accepts = |name: &[u8], password: &str| {
            let reply = node.connect().call(&[&b"AUTH"[..], name, password.as_bytes()]);
            reply.expect("answered").text() == "OK"
        };
        for tried in ["one", "two"] {
            assert_eq!(accepts(b"j\xfc", tried), tried == password, "{tried}, {password}");
            assert!(!accepts("j\u{fffd}".as_bytes(), tried));
        }
        options = node.kill9();
    }
}

#[test]
#[ignore = "slow"]
fn a_file_that_the_node_wrote_is_no_change() {
    for (option, save) in [("aclfile", "ACL SAVE"), ("config", "CONFIG REWRITE")] {
        let scratch = Scratch::new(Medium::Memory);
        let file = scratch.path().join("users.conf");
        write(&file, "a");
        let node = NodeOptions::new(&scratch.path().join("node")).set(option, text(&file)).start();
        let added = ["b", "c"].map(|name| format!("ACL SETUSER {name} on >pw"));
        let rows = [(&*added[0], "OK"), (&added[1], "OK"), (save, "OK"), ("ACL DELUSER b", "1")];
        check(&mut node.connect(), &rows);
        let node = node.kill9().start();
        assert_eq!(logins(&node), "a c", "{save}");
        write(&file, "a");
        let node = node.kill9().start();
        assert_eq!(logins(&node), "a", "{save}");
    }
}

#[test]
#[ignore = "slow"]
fn an_absent_file_or_line_removes_no_password() {
    for option in ["aclfile", "config"] {
        let scratch = Scratch::new(Medium::Memory);
        let file = scratch.path().join("users.conf");
        write(&file, "default a");
        let options = NodeOptions::new(&scratch.path().join("node"));
        let with_file = options.clone().set(option, text(&file));
        with_file.start().stop();
        write(&file, "b");
        for (options, wanted) in [(options, "a"), (with_file, "b")] {
            let node = options.start();
            assert_eq!(logins(&node), wanted);
            assert_eq!(accepted_password(&node, &["", "pw"]), Some("pw"));
        }
    }
}

/// Older builds stored the users, and no record of the file.
#[test]
#[ignore = "slow"]
fn an_upgraded_standalone_node_applies_its_whole_file_once() {
    for (line, requirepass) in [("default", None), ("", Some("pw"))] {
        let scratch = Scratch::new(Medium::Memory);
        let (file, dir) = (scratch.path().join("users"), scratch.path().join("node"));
        let history = dir.join("configured-users.json");
        let node = NodeOptions::new(&dir).start();
        let rows = [
            ("ACL SETUSER a on >pw", "OK"),
            ("ACL SETUSER b on >old", "OK"),
            ("ACL SETUSER default >old", "OK"),
        ];
        check(&mut node.connect(), &rows);
        let mut options = node.kill9().set("aclfile", text(&file));
        if let Some(password) = requirepass {
            options = options.set("requirepass", password);
        }
        fs::remove_file(&history).expect("removed");
        write(&file, &format!("{line} b c"));
        let node = options.start();
        assert_eq!(logins(&node), "b c");
        assert_eq!(accepted_password(&node, &["", "old", "pw"]), Some("pw"));

        // Losing the history later is not another upgrade.
        check(&mut node.connect(), &[("AUTH pw", "OK"), ("ACL DELUSER c", "1")]);
        let options = node.kill9();
        fs::remove_file(&history).expect("removed");
        assert_eq!(logins(&options.start()), "b");
    }
}

/// Like a backup of an older build, this one has no record of a file.
#[test]
#[ignore = "slow"]
fn a_restore_is_not_taken_for_an_upgrade() {
    let scratch = Scratch::new(Medium::Memory);
    let (file, dir) = (scratch.path().join("users"), scratch.path().join("restored"));
    let source = NodeOptions::new(&scratch.path().join("source")).start();
    let rows = [("ACL SETUSER a off >pw", "OK"), ("ACL SETUSER b on >pw", "OK")];
    check(&mut source.connect(), &rows);
    let backup = back_up(source.address(), scratch.path());
    restore(&["--from", text(&backup), "--dir", text(&dir)], &[]).expect("it is restored");
    write(&file, "a");
    assert_eq!(logins(&NodeOptions::new(&dir).set("aclfile", text(&file)).start()), "b");
}

#[test]
#[ignore = "slow"]
fn a_restored_node_reports_its_file_and_undoes_no_revocation() {
    let scratch = Scratch::new(Medium::Memory);
    let (file, dir) = (scratch.path().join("users"), scratch.path().join("restored"));
    write(&file, "a b");
    let options = NodeOptions::new(&scratch.path().join("source")).set("aclfile", text(&file));
    let source = options.start();
    check(&mut source.connect(), &[("ACL DELUSER a", "1")]);
    let backup = back_up(source.address(), scratch.path());
    restore(&["--from", text(&backup), "--dir", text(&dir)], &[]).expect("it is restored");
    let node = options.in_dir(&dir).start();
    assert_eq!(logins(&node), "b");
    assert!(node.eventually_logs("stay as they are: 'a'. ACL LOAD"), "{}", node.log());
    write(&file, "a c");
    let node = node.kill9().start();
    assert_eq!(logins(&node), "c");
    check(&mut node.connect(), &[("ACL LOAD", "OK")]);
    assert_eq!(logins(&node), "a c");
}

// Promise: reference/configuration.md#passwords-and-acl-files
#[test]
#[ignore = "slow"]
fn a_cluster_applies_each_edit_of_its_file_once() {
    #[track_caller]
    fn assert_all(cluster: &Cluster, restarted: usize, wanted: &str) {
        for at in [restarted, 0, 1, 2] {
            assert_eq!(logins(cluster.node(at)), wanted, "node {at}");
        }
    }
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("users");
    write(&file, "a b");
    let mut plan = Cluster::plan(scratch.path());
    plan.set("aclfile", text(&file));
    let mut cluster = plan.started();
    assert_all(&cluster, 0, "a b");

    write(&file, "b c");
    (0..3).for_each(|at| cluster.stop(at));
    cluster.up_all(0..3);
    assert_all(&cluster, 0, "b c");

    // A revocation during a rolling restart outlasts it.
    write(&file, "b d");
    for at in 0..3 {
        cluster.stop(at);
        cluster.up(at);
        if at == 0 {
            assert_all(&cluster, at, "b d");
            check(&mut cluster.node(1).connect(), &[("ACL DELUSER d", "1")]);
        }
        assert_all(&cluster, at, "b");
    }

    write(&file, "a b");
    cluster.kill9(2);
    cluster.wipe(2);
    cluster.up(2);
    assert_all(&cluster, 2, "b");
    assert!(cluster.node(2).eventually_logs("stay as they are: 'a'"), "{}", cluster.node(2).log());
}
