//! Tenants' usage counters across restarts and nodes.

use cairn_tests::cluster::Cluster;
use cairn_tests::node::standalone_node;
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};

use crate::databases::{TIMEOUT, pipeline};
use crate::shards::check;
use crate::tenants::{Login, tenant_info_field, two_tenants};

// Promise: reference/tenants.md#usage
#[test]
fn counters_survive_restarts_and_rollbacks_but_not_deletion() {
    let (_scratch, mut node) = standalone_node();
    let [login, _] = two_tenants(&node);
    check(&mut node.connect(), &[("CAIRN.SNAPSHOT CREATE before", "OK")]);
    for round in 1..=2 {
        pipeline(&mut login.at(&node), ["INCR n"; 10]);
        node = node.stop().0.start();
        let op = &mut node.connect();
        check(op, &[("FLUSHALL", "OK"), ("CAIRN.SNAPSHOT ROLLBACK before", "OK")]);
        let counts = ["operations", "total-operations"].map(|it| tenant_info_field(op, "a", it));
        assert_eq!(counts, [10 * round; 2]);
    }
    let op = &mut node.connect();
    check(op, &[("CAIRN.TENANT DELETE a", "1")]);
    Login::of(op, "CREATE a");
    assert_eq!(tenant_info_field(op, "a", "total-operations"), 0);
}

// Promise: reference/tenants.md#usage
#[test]
#[ignore = "slow"]
fn a_followers_refusals_are_counted_and_outlive_it() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let [login, _] = two_tenants(cluster.node(leader));
    for at in 0..3 {
        let lines = [("SETRANGE k 9000000 x", "OOM*"), ("SET k -OOM", "OK"), ("GET k", "-OOM")];
        check(&mut login.at(cluster.node(at)), &lines);
        assert_eq!(tenant_info_field(&mut cluster.node(at).connect(), "a", "refusals"), 1);
    }
    let op = &mut cluster.node(leader).connect();
    assert!(eventually(TIMEOUT, || tenant_info_field(op, "a", "total-refusals") == 3));
    let follower = (leader + 1) % 3;
    cluster.kill9(follower);
    assert_eq!(tenant_info_field(op, "a", "total-refusals"), 3);
    cluster.up(follower);
    assert_eq!(tenant_info_field(&mut cluster.node(follower).connect(), "a", "refusals"), 1);
}
