//! The age of the newest backup in INFO, the metrics and the console.

use cairn_tests::http::get;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::soak::now_ms;
use serde_json::Value;

use crate::backup::back_up;
use crate::databases::TIMEOUT;
use crate::shards::{call_text, check};
use crate::tenants::Login;

/// Returns whether INFO, the metrics and the console each show an age.
fn shows_age(node: &Node) -> [bool; 3] {
    let page = |path| get(node.console(), path, &[]).expect("an answer").body;
    let status: Value = serde_json::from_str(&page("/api/status")).expect("JSON");
    [
        node.info("backup_age_seconds") != "-1",
        page("/metrics").lines().any(|line| line.starts_with("cairn_backup_age_seconds")),
        status["nodes"][0]["report"]["backup"]["age_ms"].is_u64(),
    ]
}

#[track_caller]
fn await_age(node: &Node, is_shown: bool) {
    assert!(eventually(TIMEOUT, || shows_age(node) == [is_shown; 3]), "{:?}", shows_age(node));
}

// Promise: operations/monitoring.md#backup-age
#[test]
fn the_age_of_a_backup_survives_restarts_until_it_is_cleared() {
    let (data, files) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(data.path()).unauthenticated().set("http-port", "0").start();
    await_age(&node, false);

    let before_ms = now_ms();
    back_up(node.address(), files.path());
    await_age(&node, true);
    let time_ms = node.number("backup_last_time_ms");
    assert!((before_ms..=now_ms()).contains(&time_ms), "{time_ms}");
    assert_eq!(node.info("backup_continuous"), "0");
    assert_eq!(node.info("backup_last_error"), "");

    let mut tenant = node.connect();
    check(&mut tenant, &[(&Login::of(&mut node.connect(), "CREATE acme").0, "OK")]);
    let info = call_text(&mut tenant, "INFO persistence");
    assert!(info.contains("loading:0") && !info.contains("backup_"), "{info}");

    let node = node.stop().0.start();
    await_age(&node, true);
    assert_eq!(node.number("backup_last_time_ms"), time_ms);

    check(&mut node.connect(), &[("CAIRN.BACKUP FORGET", "OK")]);
    await_age(&node, false);
    assert_eq!(node.stop().0.start().number("backup_last_time_ms"), 0);
}
