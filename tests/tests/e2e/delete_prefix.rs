//! CAIRN.DELPREFIX deletes exactly its keys, wherever they are.

use std::process::Command;
use std::time::Duration;

use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const KEYS: i64 = 5000;
const TIMEOUT: Duration = Duration::from_secs(60);

fn populate(conn: &mut Conn, prefixes: &[&str]) {
    for prefix in prefixes {
        assert_eq!(conn.say(&format!("DEBUG POPULATE {KEYS} {prefix}")).text(), "OK");
    }
}

fn start(scratch: &Scratch) -> Node {
    NodeOptions::new(scratch.path()).set("enable-debug-command", "yes").start()
}

// Promise: guides/cache.md#delete-by-prefix
#[test]
fn a_prefix_is_plain_text_and_covers_one_database() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let conn = &mut node.connect();
    populate(conn, &["a*[b]\\", "axb"]);
    conn.say("CAIRN.IN ada SET axb:1 v");
    let long = format!("axb:{}", "k".repeat(3_000_000));
    conn.call_all(&[vec!["SET", &long, "v"], vec!["RPUSH", &format!("{long}2"), "v"]]).unwrap();
    assert_eq!(conn.say("CAIRN.DELPREFIX a*").int(), Some(KEYS));
    assert_eq!(conn.say("CAIRN.DELPREFIX a*").int(), Some(0));
    assert!(conn.call(&["CAIRN.DELPREFIX", ""]).unwrap().text().contains("FLUSHDB"));
    assert_eq!(conn.say("CAIRN.IN ada CAIRN.DELPREFIX axb:").int(), Some(1));
    assert_eq!(conn.say("CAIRN.DELPREFIX axb:").int(), Some(KEYS + 2));
    assert_eq!(conn.say("DBSIZE").int(), Some(0));
}

#[test]
fn a_user_deletes_only_what_it_could_unlink() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let (admin, ada) = (&mut node.connect(), &mut node.connect());
    populate(admin, &["ada", "adam"]);
    admin.say("ACL SETUSER ada on >secret ~ada:* %R~* +@all");
    ada.say("AUTH ada secret");
    assert!(ada.say("CAIRN.DELPREFIX ada").text().starts_with("NOPERM"));
    assert_eq!(admin.say("DBSIZE").int(), Some(2 * KEYS));
    assert_eq!(ada.say("CAIRN.DELPREFIX ada:").int(), Some(KEYS));
    // This pattern passes the first check, and no real key.
    admin.say("ACL SETUSER ada ~adam:??");
    assert!(ada.say("CAIRN.DELPREFIX adam:").text().starts_with("NOPERM"));
    assert_eq!(admin.say("EXISTS adam:1 adam:100 adam:1000").int(), Some(3));
}

// Promise: guides/cache.md#delete-by-prefix
#[test]
fn it_outlasts_its_client_but_not_its_permissions() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let (admin, mut ada) = (&mut node.connect(), node.connect());
    admin.say("DEBUG POPULATE 50000 gone");
    for command in ["HELLO 3", "CLIENT TRACKING ON BCAST"] {
        assert!(!ada.say(command).is_error());
    }
    ada.queue(&["CAIRN.DELPREFIX", "gone:"]);
    ada.flush().expect("sent");
    assert!(eventually(TIMEOUT, || admin.say("DBSIZE").int() < Some(50_000)));
    drop(ada);
    assert!(eventually(TIMEOUT, || admin.say("DBSIZE").int() == Some(0)));

    (0..200_000 / KEYS).for_each(|part| populate(admin, &[&format!("gone:{part}")]));
    admin.say("ACL SETUSER bob on >secret ~* +@all");
    let mut bob = node.connect();
    bob.say("AUTH bob secret");
    bob.queue(&["CAIRN.DELPREFIX", "gone:"]);
    bob.flush().expect("sent");
    assert!(eventually(TIMEOUT, || admin.say("DBSIZE").int() < Some(200_000)));
    admin.say("ACL SETUSER bob resetkeys");
    let refusal = bob.receive().expect("a reply").text();
    assert!(refusal.starts_with("NOPERM") && refusal.contains("keys were deleted"), "{refusal}");
}

// Promise: guides/cache.md#delete-by-prefix
#[test]
#[ignore = "slow"]
fn every_key_is_deleted_and_counted_once_while_shards_change() {
    let scratch = Scratch::new(Medium::Memory);
    let node = start(&scratch);
    let (conn, port) = (&mut node.connect(), node.address().port().to_string());
    populate(conn, &["kept"]);
    for change in ["shards 3", "add-group gone:1*", "shards 5", "unshard-db 0", "shard-db 0"] {
        let mut tool = Command::new(cairn_tests::node::binary());
        tool.args(["cluster", "--port", &port]).args(change.split(' '));
        let changing = std::thread::spawn(move || tool.output().expect("it runs"));
        let mut is_last = false;
        while !std::mem::replace(&mut is_last, changing.is_finished()) {
            populate(conn, &["gone"]);
            assert_eq!(conn.say("CAIRN.DELPREFIX gone:").text(), KEYS.to_string(), "{change}");
            assert_eq!(conn.say("DBSIZE").int(), Some(KEYS), "{change}");
        }
        let output = changing.join().expect("no panic");
        assert!(output.status.success(), "{change}: {output:?}");
    }
}
