//! Member identity: certificates instead of a secret, and the refusal of removed members and of
//! voters that lost their state.

use std::path::Path;
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::certificate_authority::Authority;
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::{NodeOptions, is_healthy};
use cairn_tests::node_log::Fault;
use cairn_tests::process;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a field of a map reply.
fn field(fields: &Reply, name: &str) -> Reply {
    fields.field(name).cloned().expect("the field")
}

/// Returns the members in a CAIRN.RAFT STATUS reply, and whether each is a voter.
fn members(status: &Reply) -> Vec<(String, bool)> {
    let members = field(status, "members");
    let member = |m: &Reply| (field(m, "node").text(), field(m, "voter").int() == Some(1));
    members.items().iter().map(member).collect()
}

/// Returns the voters' ids according to a node.
pub(crate) fn voters(cluster: &Cluster, at: usize) -> Vec<String> {
    let status = call_ok(cluster.node(at).address(), &["CAIRN.RAFT", "STATUS"]);
    members(&status).into_iter().filter(|(_, votes)| *votes).map(|(node, _)| node).collect()
}

/// Waits until a node reports `count` voters. It may lag, since a majority can commit the change
/// without it.
#[track_caller]
pub(crate) fn await_voters(cluster: &Cluster, at: usize, count: usize) {
    let is_known = process::eventually(TIMEOUT, || voters(cluster, at).len() == count);
    assert!(is_known, "node {at} names the voters {:?}", voters(cluster, at));
}

/// Waits until a node has persisted that it is a voter.
fn wait_until_it_votes(dir: &Path) {
    let votes = || {
        let file = std::fs::read_to_string(dir.join("node.json")).unwrap_or_default();
        file.contains("\"has_voted\": true")
    };
    assert!(process::eventually(TIMEOUT, votes), "{} has not voted", dir.display());
}

// Promise: reference/failure-modes.md#lost-raft-state
#[test]
fn certificates_can_replace_the_secret() {
    let (scratch, keys) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let authority = Authority::new(keys.path());
    for id in [11, 12, 13] {
        authority.issue(&id.to_string(), &[&format!("node-{id}.cairn")]);
    }
    let path = |name: String| keys.path().join(name).display().to_string();
    let mut plan = Cluster::plan(scratch.path());
    plan.set("cluster-secret", "");
    plan.set("peer-ca", &path("ca.pem".into()));
    for at in 0..3 {
        plan.set_for(at, "peer-cert", &path(format!("{}.pem", at + 11)));
        plan.set_for(at, "peer-key", &path(format!("{}.key", at + 11)));
    }
    let mut cluster = plan.started();
    call_ok(cluster.node(0).address(), &["SET", "key", "value"]);
    assert_eq!(call_ok(cluster.node(2).address(), &["GET", "key"]).text(), "value");
    await_voters(&cluster, 1, 3);
    let mut found = voters(&cluster, 1);
    found.sort();
    assert_eq!(found, ["11", "12", "13"]);

    // A node with the same certificate but an empty disk is refused, because it has lost the votes
    // and log of that node id.
    cluster.kill9(2);
    cluster.wipe(2);
    let refusal = cluster.options(2).try_start().expect_err("it is refused");
    assert!(refusal.text.contains("certificate with another ID"), "{}", refusal.text);

    let both = cluster.options(2).set("cluster-secret", cairn_tests::cluster::SECRET);
    let refusal = both.try_start().expect_err("it is refused");
    assert!(refusal.text.contains("not both"), "{}", refusal.text);
}

/// LXC and systemd-nspawn report a new boot id at each container start, although the host keeps
/// running and retains unsynced writes.
// Promise: reference/failure-modes.md#lost-raft-state
#[needs(mount)]
#[test]
fn a_container_restart_is_not_a_reboot() {
    let (scratch, ids) = (Scratch::new(Medium::File), Scratch::new(Medium::Memory));
    let mut plan = Cluster::plan(scratch.path());
    plan.set("durability", "everysec");
    let mut cluster = plan.started();
    let dir = cluster.node(1).dir().to_owned();
    wait_until_it_votes(&dir);
    let boot = |number: u8| {
        let file = ids.path().join(number.to_string());
        let id = format!("{number:08}-1111-4111-8111-111111111111\n");
        std::fs::write(&file, id).expect("written");
        let show = format!(
            "mount --bind {} /proc/sys/kernel/random/boot_id && exec \"$0\" \"$@\"",
            file.display()
        );
        ["unshare", "-m", "sh", "-c", &show].map(str::to_owned)
    };
    for (number, in_order) in [(1, false), (2, true), (3, false)] {
        call_ok(cluster.node(0).address(), &["SET", "key", &number.to_string()]);
        if in_order {
            cluster.stop(1)
        } else {
            cluster.kill9(1)
        }
        let words = boot(number);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        cluster.nodes[1] = Some(cluster.options(1).within(&words).start());
        let is_ready = || is_healthy(cluster.node(1).address(), &["--ready"]);
        assert!(process::eventually(TIMEOUT, is_ready), "{}", cluster.node(1).log());
    }
    // Without the `running` file, the node cannot tell a container restart from a reboot.
    cluster.kill9(1);
    std::fs::remove_file(dir.join("running")).expect("removed");
    let words = boot(4);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let refusal =
        cluster.options(1).within(&words).try_start().expect_err("in doubt it is refused");
    assert!(refusal.text.contains("--durability always"), "{}", refusal.text);
}

// Promise: reference/failure-modes.md#lost-raft-state
#[test]
#[ignore = "slow"]
fn a_voter_whose_pool_and_log_are_gone_does_not_come_back_under_its_id() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["SET", "key", "value"]);
    let dir = cluster.node(1).dir().to_owned();
    wait_until_it_votes(&dir);
    cluster.kill9(1);
    std::fs::remove_dir_all(dir.join("log")).expect("removed");
    std::fs::remove_file(dir.join("shard-0.pool")).expect("removed");
    let refusal = cluster.options(1).try_start().expect_err("it is refused");
    assert!(refusal.text.contains("was a voter"), "{}", refusal.text);
    cluster.wipe(1);
    cluster.up(1);
    await_voters(&cluster, 1, 3);
    cluster.assert_equal();
}

/// A member with corrupt snapshots refuses to start, because it could only serve stale reads. It
/// can be resynced from its peers, or started as a standalone node to read its data.
#[test]
#[ignore = "slow"]
fn a_member_with_corrupt_snapshots_refuses_to_start() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let at = (cluster.leader() + 1) % 3;
    let name = "name-of-the-snapshot";
    call_ok(cluster.node(at).address(), &["SET", "key", "old"]);
    call_ok(cluster.node(at).address(), &["CAIRN.SNAPSHOT", "CREATE", name]);
    let dir = cluster.node(at).dir().to_owned();
    wait_until_it_votes(&dir);
    let applied = |at: usize| cluster.node(at).info("master_repl_offset");
    assert!(process::eventually(TIMEOUT, || applied(0) == applied(1) && applied(1) == applied(2)));
    cluster.stop(at);
    let pool = dir.join("shard-0.pool");
    let mut bytes = std::fs::read(&pool).expect("a pool");
    let place = bytes.windows(name.len()).position(|window| window == name.as_bytes());
    bytes[place.expect("the name is in the pool") + 3] ^= 4;
    std::fs::write(&pool, bytes).expect("the pool is writable");
    call_ok(cluster.node((at + 1) % 3).address(), &["SET", "key", "new"]);
    let refusal = cluster.options(at).try_start().expect_err("it is refused");
    for part in ["shard-0.pool", "the snapshots cannot be read", "an empty --dir", "node.json"] {
        assert!(refusal.text.contains(part), "{part}: {}", refusal.text);
    }
    let aside = scratch.path().join("aside");
    std::fs::rename(&dir, &aside).expect("moved");
    cluster.up(at);
    await_voters(&cluster, at, 3);
    assert_eq!(call_ok(cluster.node(at).address(), &["GET", "key"]).text(), "new");
    std::fs::remove_file(aside.join("node.json")).expect("removed");
    let lone = NodeOptions::new(&aside).expecting(Fault::Corruption).start();
    let mut conn = lone.connect();
    assert_eq!(conn.call(&["GET", "key"]).expect("answered").text(), "old");
    assert!(conn.call(&["SET", "key", "v"]).expect("answered").text().starts_with("MISCONF"));
}

/// Removes a member, retrying until the remaining members have answered the leader.
fn remove_member(conn: &mut Conn, id: &str) {
    let mut text = String::new();
    let mut is_out = || {
        text = conn.call(&["CAIRN.RAFT", "REMOVE", id]).expect("answered").text();
        text == "OK"
    };
    assert!(process::eventually(TIMEOUT, &mut is_out), "{text}");
}

#[test]
#[ignore = "slow"]
fn a_member_is_removed_and_a_new_one_joins() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = call_ok(cluster.node(gone).address(), &["CAIRN.RAFT", "STATUS"]);
    let id = field(&id, "node").text();
    // Removal works through any node, and accepts a client address.
    let mut conn = cluster.node(other).connect();
    assert!(
        conn.call(&["CAIRN.RAFT", "REMOVE", "7"]).expect("answered").text().contains("no member")
    );
    let address = cluster.node(gone).address().to_string();
    cluster.kill9(gone);
    remove_member(&mut conn, &address);
    assert!(!voters(&cluster, leader).contains(&id));
    call_ok(cluster.node(leader).address(), &["SET", "key", "two of two"]);
    // The node was down when it was removed.
    cluster.up(gone);
    let said = cluster.node(gone).connect().call(&["SET", "key", "old"]).expect("answered");
    assert!(said.text().contains("this node was taken out"), "{}", said.text());
    cluster.kill9(gone);
    cluster.wipe(gone);
    cluster.up(gone);
    await_voters(&cluster, leader, 3);
    cluster.assert_equal();
}

/// A removed member refuses commands, even after a restart, until it rejoins.
// Promise: reference/failure-modes.md#lost-raft-state
#[test]
#[ignore = "slow"]
fn a_removed_member_reports_its_removal() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let gone = (leader + 1) % 3;
    let id = call_ok(cluster.node(gone).address(), &["CAIRN.RAFT", "STATUS"]);
    let id = field(&id, "node").text();
    let mut conn = cluster.node(leader).connect();
    remove_member(&mut conn, &id);
    let is_out = |cluster: &Cluster| {
        let reply = cluster.node(gone).connect().call(&["SET", "key", "1"]).expect("answered");
        reply.text().starts_with("CLUSTERDOWN this node was taken out")
            && cluster.node(gone).info("raft_member") == "0"
    };
    let log = || cluster.node(gone).log();
    assert!(process::eventually(TIMEOUT, || is_out(&cluster)), "{}", log());
    assert!(cluster.node(gone).eventually_logs("was removed from its cluster"), "{}", log());
    cluster.kill9(gone);
    cluster.up(gone);
    assert!(process::eventually(TIMEOUT, || is_out(&cluster)), "{}", cluster.node(gone).log());
    assert_eq!(voters(&cluster, leader).len(), 2);
    cluster.kill9(gone);
    cluster.wipe(gone);
    cluster.up(gone);
    await_voters(&cluster, leader, 3);
    cluster.assert_equal();
}

/// The leader gives up its lease before it is removed, so it serves no stale reads.
#[test]
#[ignore = "slow"]
fn a_leader_removes_itself() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("reads", "lease");
    let mut cluster = plan.started();
    call_ok(cluster.node(0).address(), &["SET", "key", "1"]);
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    let id =
        field(&call_ok(cluster.node(leader).address(), &["CAIRN.RAFT", "STATUS"]), "node").text();
    let mut conn = cluster.node(leader).connect();
    remove_member(&mut conn, &id);
    let status = call_ok(cluster.node(leader).address(), &["CAIRN.RAFT", "STATUS"]);
    assert_eq!(field(&status, "lease_ms").int(), Some(0));
    let is_out = || {
        let voters = voters(&cluster, other);
        voters.len() == 2 && !voters.contains(&id)
    };
    assert!(process::eventually(TIMEOUT, is_out), "{}", cluster.node(other).log());
    call_ok(cluster.node(other).address(), &["SET", "key", "2"]);
    let read = conn.call(&["GET", "key"]);
    assert!(
        read.as_ref().map_or(true, |reply| reply.is_error() || reply.text() == "2"),
        "{read:?}"
    );
    cluster.kill9(leader);
    cluster.wipe(leader);
    cluster.up(leader);
    await_voters(&cluster, other, 3);
    cluster.assert_equal();
}

// Promise: reference/failure-modes.md#lost-raft-state
#[test]
#[ignore = "slow"]
fn a_removal_that_would_lose_quorum_is_refused() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["SET", "key", "1"]);
    let leader = cluster.leader();
    let (needed, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let id =
        field(&call_ok(cluster.node(needed).address(), &["CAIRN.RAFT", "STATUS"]), "node").text();
    cluster.kill9(dead);
    // A dead member counts as available for another second.
    std::thread::sleep(Duration::from_millis(1500));
    let mut conn = cluster.node(leader).connect();
    let refused = conn.call(&["CAIRN.RAFT", "REMOVE", &id]).expect("answered").text();
    assert!(refused.contains("would lose the quorum"), "{refused}");
    call_ok(cluster.node(leader).address(), &["SET", "key", "2"]);
    cluster.up(dead);
    cluster.assert_equal();
}

/// A node that dies while joining can join again with another empty disk.
#[test]
#[ignore = "slow"]
fn a_failed_join_does_not_block_later_joins() {
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("log-keep", "1mb");
    plan.set("epoch-ms", "50");
    let mut cluster = plan.started();
    let leader = cluster.leader();
    let at = (leader + 1) % 3;
    super::fill(cluster.node(leader).address(), 20_000, 3);
    for _ in 0..3 {
        cluster.kill9(at);
        cluster.wipe(at);
        cluster.up(at);
    }
    let is_in = || {
        let status = call_ok(cluster.node(leader).address(), &["CAIRN.RAFT", "STATUS"]);
        let members = members(&status);
        members.len() == 3 && members.iter().all(|(_, votes)| *votes)
    };
    assert!(process::eventually(Duration::from_secs(60), is_in), "{}", cluster.node(leader).log());
    cluster.assert_equal();
}

/// Uses `cairn health --ready` to decide when to proceed, as an operator's script would.
// Promise: reference/failure-modes.md#bootstrap-and-addresses
#[test]
#[ignore = "slow"]
fn disks_are_replaced_one_after_the_other() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    cluster.leader();
    call_ok(cluster.addresses()[0], &["SET", "k", "v"]);
    for at in 0..3 {
        cluster.kill9(at);
        cluster.wipe(at);
        cluster.up(at);
        let address = cluster.node(at).address();
        let is_ready = || is_healthy(address, &["--ready"]);
        assert!(process::eventually(TIMEOUT, is_ready), "{}", cluster.node(at).log());
    }
    assert_eq!(call_ok(cluster.addresses()[1], &["GET", "k"]).text(), "v");
    cluster.assert_equal();
}
