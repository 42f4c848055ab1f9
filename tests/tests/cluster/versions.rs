//! Mixed-version clusters. These tests run only through `tests/rigs/versions/run`, which makes the
//! other builds: a release, or this build with a constant or two changed.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_protocol::cluster::envelope::FEATURES;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout, open};
use cairn_tests::node::{binary, is_healthy};
use cairn_tests::process::eventually;
use cairn_tests::queue_workload::Queues;
use cairn_tests::rng::seeds;
use cairn_tests::scratch::{Medium, Scratch};

use super::fill;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Enough keys to outgrow the retained log, which forces a snapshot transfer.
const KEYS: u64 = 1000;

/// A build, and the lines of its `--version` output.
struct Build {
    program: PathBuf,
    says: Vec<String>,
}

impl Build {
    fn of(program: &Path) -> Build {
        let told = Command::new(program).arg("--version").output().expect("the build can be run");
        // A copy of the source does not know its commit, which is in parentheses.
        let without_commit = |line: &str| line.split(" (").next().unwrap_or(line).to_owned();
        let says = String::from_utf8_lossy(&told.stdout).lines().map(without_commit).collect();
        Build { program: program.to_owned(), says }
    }

    fn ours() -> Build {
        Build::of(binary())
    }

    /// Returns the previous release, fb6c0cc3.
    fn released() -> Build {
        Build::named_by("CAIRN_RELEASED")
    }

    /// Returns 7dc2bc77, which is too old for a rolling upgrade.
    fn too_old() -> Build {
        Build::named_by("CAIRN_TOO_OLD")
    }

    fn named_by(variable: &str) -> Build {
        let program = std::env::var_os(variable);
        let program = program.unwrap_or_else(|| panic!("tests/rigs/versions/run sets {variable}"));
        Build::of(Path::new(&program))
    }

    /// Returns the build that `variable` names. Its version lines must differ from ours exactly
    /// where they start with one of `differs_in`.
    fn other(variable: &str, differs_in: &[&str]) -> Build {
        let (ours, other) = (Build::ours(), Build::named_by(variable));
        assert_eq!(ours.says.len(), other.says.len());
        for (ours, theirs) in ours.says.iter().zip(&other.says) {
            let wanted = differs_in.iter().any(|line| theirs.starts_with(line));
            assert_eq!(
                ours != theirs,
                wanted,
                "this build says \"{ours}\", the other \"{theirs}\""
            );
            if wanted {
                println!("this build: {ours}; the other: {theirs}");
            }
        }
        other
    }
}

/// Configures three nodes with a short log retention.
fn plan(scratch: &Scratch) -> Cluster {
    let mut plan = Cluster::plan(scratch.path());
    plan.set("log-keep", "1mb");
    plan.set("epoch-ms", "50");
    plan
}

/// One client's writes to its own key.
struct Written {
    key: String,
    last: u64,
    slowest: Duration,
    /// Connections closed because a write's outcome was unknown.
    closed: u64,
}

/// Writes increasing numbers and reads each back until stopped. Its node stays up, so no error is
/// allowed, except a closed connection for a write in flight to a stopping leader.
fn write(key: String, node: SocketAddr, stop: &AtomicBool) -> Written {
    let connect = || open(node, Duration::from_secs(15)).expect("a connection");
    let mut conn = connect();
    let mut written = Written { key, last: 0, slowest: Duration::ZERO, closed: 0 };
    while !stop.load(Ordering::Relaxed) {
        let since = Instant::now();
        let value = (written.last + 1).to_string();
        let is_known = match conn.call(&["SET", &written.key, &value]) {
            Ok(reply) => {
                assert_eq!(reply.text(), "OK");
                true
            }
            Err(_) => {
                written.closed += 1;
                conn = connect();
                false
            }
        };
        let got = conn.call(&["GET", &written.key]).expect("reads are tried again");
        let got: u64 = got.text().parse().unwrap_or(0);
        let excused = !is_known && got == written.last;
        assert!(got == written.last + 1 || excused, "{}: {got} is no {value}", written.key);
        written.last = got;
        written.slowest = written.slowest.max(since.elapsed());
    }
    written
}

/// A cluster in a rolling upgrade, and its acknowledged writes.
struct RollingUpgrade {
    cluster: Cluster,
    written: Vec<Written>,
}

impl RollingUpgrade {
    fn of(cluster: Cluster) -> RollingUpgrade {
        cluster.leader();
        call_ok(cluster.addresses()[0], &["SET", "probe", "x"]);
        RollingUpgrade { cluster, written: Vec::new() }
    }

    /// Applies `change` to node `at`, and checks that clients of the other nodes are unaffected.
    fn under_load(&mut self, at: usize, what: &str, change: impl FnOnce(&mut Cluster)) {
        let leads =
            self.cluster.nodes[at].as_ref().is_some_and(|node| node.info("role") == "master");
        let others = [(at + 1) % 3, (at + 2) % 3].map(|other| self.cluster.node(other).address());
        let stop = AtomicBool::new(false);
        let round = self.written.len();
        let written = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..4)
                .map(|client| {
                    let (key, stop) = (format!("client-{}", round + client), &stop);
                    scope.spawn(move || write(key, others[client % 2], stop))
                })
                .collect();
            // Stop the clients even if `change` panics.
            let until_here = cairn_tests::process::SetOnDrop(&stop);
            std::thread::sleep(Duration::from_millis(300));
            change(&mut self.cluster);
            std::thread::sleep(Duration::from_millis(500));
            drop(until_here);
            clients.into_iter().map(|client| client.join().expect("nothing is lost")).collect()
        });
        let written: Vec<Written> = written;
        let calls: u64 = written.iter().map(|written| 2 * written.last).sum();
        let slowest = written.iter().map(|written| written.slowest).max().unwrap_or_default();
        let closed = written.iter().map(|written| written.closed).max().unwrap_or_default();
        println!(
            "{what}{}: {calls} calls through the others, the slowest two took {slowest:?}, at most \
             {closed} connections of a client closed",
            if leads { ", which led" } else { "" }
        );
        assert!(closed <= u64::from(leads), "{what}: no leader went that would explain it");
        self.written.extend(written);
    }

    /// Stops node `at` gracefully and restarts it as `build`.
    fn replace(&mut self, at: usize, build: &Build) {
        self.under_load(at, &format!("node {at} replaced"), |cluster| {
            cluster.stop(at);
            cluster.program_for(at, &build.program);
            cluster.up(at);
            assert!(catches_up(cluster, at), "{}", cluster.node(at).log());
        });
        self.assert_answered(at);
    }

    /// Wipes node `at`, which then gets a snapshot. Returns the leader.
    fn wipe(&mut self, at: usize) -> usize {
        fill(self.cluster.node(at).address(), KEYS, 5);
        let leader = self.cluster.leader();
        assert_ne!(leader, at, "who was started last follows");
        self.under_load(at, &format!("node {at} wiped"), |cluster| {
            cluster.kill9(at);
            cluster.wipe(at);
            cluster.up(at);
            assert!(catches_up(cluster, at), "{}", cluster.node(at).log());
        });
        let log = self.cluster.node(at).log();
        assert!(log.contains("took the place of this node's"), "{log}");
        self.assert_answered(at);
        leader
    }

    /// Asserts that a write through node `at` is visible through all nodes.
    fn assert_answered(&self, at: usize) {
        let addresses = self.cluster.addresses();
        let value = format!("through node {at}, {} before", self.written.len());
        call_ok(addresses[at], &["SET", "probe", &value]);
        for address in addresses {
            assert_eq!(call_ok(address, &["GET", "probe"]).text(), value);
        }
    }

    /// Asserts that all acknowledged writes are present and the replicas are equal.
    fn assert_kept(self) {
        let addresses = self.cluster.addresses();
        for (at, Written { key, last, .. }) in self.written.iter().enumerate() {
            let there = call_ok(addresses[at % 3], &["GET", key]).text();
            assert_eq!(there, last.to_string(), "{key}");
        }
        self.cluster.assert_equal();
    }
}

/// Waits until node `at` is a caught-up voter.
fn catches_up(cluster: &Cluster, at: usize) -> bool {
    let field = |status: &cairn_tests::resp::Reply, name: &str| {
        let pair = status.items().chunks(2).find(|pair| pair[0].text() == name);
        pair.map(|pair| pair[1].clone()).expect("the field")
    };
    let id = {
        let status = call_ok(cluster.node(at).address(), &["CAIRN.RAFT", "STATUS"]);
        field(&status, "node").text()
    };
    eventually(TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(50));
        let leader = call_ok(cluster.node(cluster.leader()).address(), &["CAIRN.RAFT", "STATUS"]);
        let members = field(&leader, "members");
        let is_it = |m: &&cairn_tests::resp::Reply| field(m, "node").text() == id;
        let member = members.items().iter().find(is_it);
        member.is_some_and(|member| {
            field(member, "voter").int() == Some(1)
                && field(member, "lag").int().is_some_and(|lag| (0..100).contains(&lag))
        })
    })
}

/// Each build follows the other's leader and installs its snapshot. Rolling upgrade and downgrade
/// both work.
// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn a_build_with_a_feature_more_runs_beside_this_one() {
    let differs_in = ["node protocol", "log format", "pool format"];
    let (ours, other) = (Build::ours(), Build::other("CAIRN_OTHER_FEATURE", &differs_in));
    let scratch = Scratch::new(Medium::Memory);
    let mut roll = RollingUpgrade::of(plan(&scratch).started());
    roll.replace(0, &other);
    // Restarting node 0 left the leadership with a node of this build, which therefore sends the
    // snapshot.
    assert_ne!(roll.wipe(0), 0);
    roll.replace(1, &other);
    roll.replace(2, &ours);
    // The leader now runs the other build.
    assert_ne!(roll.wipe(2), 2);
    let peers = ["peer0", "peer1"].map(|peer| roll.cluster.node(2).info(peer));
    let features = format!("{:#x}", FEATURES | (FEATURES + 1));
    let is_other = |peer: &String| peer.contains(&format!("wire_features={features}"));
    assert!(peers.iter().any(is_other), "{peers:?}");
    roll.replace(2, &other);
    for at in 0..3 {
        roll.replace(at, &ours);
    }
    roll.assert_kept();
}

/// Whether a log line names both this protocol version and the next.
fn both_named(log: &str) -> bool {
    let versions = log.lines().filter(|line| line.contains("of the node protocol"));
    versions.into_iter().any(|line| {
        let number = |n: u16| line.contains(&format!("version {n}"));
        let ours = cairn_protocol::cluster::envelope::VERSION;
        number(ours) && number(ours + 1)
    })
}

/// A protocol version mismatch is detected before any other data is read. Both sides count and log
/// it. The cluster treats the newer node as down, and readmits it after a downgrade.
// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn a_newer_wire_is_refused_with_both_versions_named() {
    let (ours, newer) = (Build::ours(), Build::other("CAIRN_OTHER_WIRE", &["node protocol"]));
    let scratch = Scratch::new(Medium::Memory);
    let mut roll = RollingUpgrade::of(plan(&scratch).started());
    roll.cluster.stop(2);
    let leader = roll.cluster.leader();
    let term = roll.cluster.node(leader).info("raft_term");
    roll.cluster.program_for(2, &newer.program);
    roll.cluster.up(2);
    roll.under_load(2, "a newer wire at the door", |cluster| {
        for at in 0..3 {
            let told = || both_named(&cluster.node(at).log());
            assert!(eventually(TIMEOUT, told), "{}", cluster.node(at).log());
        }
        let counted = || (0..2).all(|at| refused(cluster, at) > 0);
        assert!(eventually(TIMEOUT, counted), "nobody counts it");
        // Longer than any election would take.
        std::thread::sleep(Duration::from_secs(3));
    });
    roll.cluster.kill9(2);
    roll.cluster.wipe(2);
    // A joining node logs why its peers refuse it after ten seconds.
    let newcomer = roll.cluster.options(2).within(&["timeout", "15"]);
    roll.under_load(2, "a newcomer of a newer wire", |_| {
        let told = newcomer.try_start().expect_err("it is not let in").text;
        assert!(both_named(&told), "{told}");
    });
    let undisturbed = roll.cluster.node(leader).info("raft_term");
    assert_eq!((roll.cluster.leader(), undisturbed), (leader, term));
    roll.cluster.program_for(2, &ours.program);
    roll.cluster.up(2);
    assert!(catches_up(&roll.cluster, 2), "{}", roll.cluster.node(2).log());
    roll.assert_kept();
}

/// Returns the number of connections that node `at` has rejected for a version mismatch.
fn refused(cluster: &Cluster, at: usize) -> u64 {
    cluster.node(at).info("peers_refused_versions").parse().expect("a number")
}

const POOL_REFUSED: &str =
    "pool format 1 with features 0x80000000, this build reads format 1 without them";

fn assert_refused(cluster: &Cluster, with: &str) {
    let refusal = cluster.options(0).try_start().expect_err("it is refused");
    assert!(refusal.text.contains(with), "{}", refusal.text);
    println!("{}", refusal.text.trim());
}

/// A build with a newer format interoperates as long as it sends no snapshot. This build refuses
/// its files, names both formats, and leaves them intact.
// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn a_newer_format_is_refused_with_both_formats_named() {
    let newer = Build::other("CAIRN_OTHER_FORMAT", &["log format", "pool format"]);
    let ours = Build::ours();
    let scratch = Scratch::new(Medium::Memory);
    let mut roll = RollingUpgrade::of(plan(&scratch).started());
    roll.replace(0, &newer);
    roll.under_load(0, "the way back is refused", |cluster| {
        cluster.stop(0);
        cluster.program_for(0, &ours.program);
        assert_refused(cluster, POOL_REFUSED);
        // The log is refused too.
        let pool = cluster.options(0).dir().join("shard-0.pool");
        let aside = pool.with_extension("aside");
        std::fs::rename(&pool, &aside).expect("moved");
        assert_refused(
            cluster,
            "has log format 1 with incompatible features 0x1, this build reads format 1 with \
             incompatible features 0x0",
        );
        std::fs::rename(&aside, &pool).expect("moved back");
        cluster.program_for(0, &newer.program);
        cluster.up(0);
        assert!(catches_up(cluster, 0), "{}", cluster.node(0).log());
    });
    roll.replace(1, &newer);
    roll.replace(2, &ours);
    // The leader runs the newer build, whose snapshots this build cannot install.
    fill(roll.cluster.node(2).address(), KEYS, 5);
    roll.under_load(2, "a pool is refused", |cluster| {
        cluster.kill9(2);
        cluster.wipe(2);
        cluster.up(2);
        let told = || cluster.node(2).log().contains(POOL_REFUSED);
        assert!(eventually(TIMEOUT, told), "{}", cluster.node(2).log());
    });
    roll.cluster.kill9(2);
    roll.cluster.program_for(2, &newer.program);
    roll.cluster.up(2);
    assert!(catches_up(&roll.cluster, 2), "{}", roll.cluster.node(2).log());
    roll.assert_answered(2);
}

/// Starts three members that run `build`.
fn running(build: &Build, scratch: &Scratch) -> Cluster {
    let mut plan = plan(scratch);
    (0..3).for_each(|at| plan.program_for(at, &build.program));
    plan.started()
}

fn sharded(cluster: Cluster) -> Cluster {
    call_ok(cluster.node(0).address(), &["CAIRN.CLUSTER", "SHARDS", "4"]);
    await_sharded(cluster.node(0).address(), 4, TIMEOUT);
    cluster
}

/// Upgrades one node at a time. This build must open each data directory and work with the
/// remaining old nodes.
fn upgrade_under_load(cluster: Cluster) {
    let (mut roll, ours) = (RollingUpgrade::of(cluster), Build::ours());
    fill(roll.cluster.node(0).address(), KEYS, 1);
    for at in 0..3 {
        let address = roll.cluster.node(at).address();
        assert!(eventually(TIMEOUT, || is_healthy(address, &["--safe-to-stop"])));
        assert!((0..at).all(|upgraded| !has_switched(&roll.cluster, upgraded)));
        roll.replace(at, &ours);
    }
    await_switch(&roll.cluster);
    let filled = call_ok(roll.cluster.node(0).address(), &["KEYS", "fill-*"]);
    assert_eq!(filled.items().len() as u64, KEYS);
    roll.assert_kept();
}

fn has_switched(cluster: &Cluster, at: usize) -> bool {
    cluster.node(at).info("engine_switched") == "1"
}

fn await_switch(cluster: &Cluster) {
    let switched = || (0..3).all(|at| has_switched(cluster, at));
    assert!(eventually(TIMEOUT, switched), "{}", cluster.node(0).log());
}

// Promise: operations/upgrading.md#rolling-upgrade
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn no_write_is_lost_while_the_released_build_is_replaced() {
    let scratch = Scratch::new(Medium::Memory);
    upgrade_under_load(running(&Build::released(), &scratch));
}

// Promise: operations/upgrading.md#rolling-upgrade
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn no_sharded_write_is_lost_while_the_released_build_is_replaced() {
    let scratch = Scratch::new(Medium::Memory);
    upgrade_under_load(sharded(running(&Build::released(), &scratch)));
}

fn upgrade(cluster: &mut Cluster, at: usize) {
    cluster.stop(at);
    cluster.program_for(at, binary());
    cluster.up(at);
    assert!(catches_up(cluster, at), "{}", cluster.node(at).log());
}

// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn snapshots_work_whether_or_not_the_released_build_coordinates() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded(running(&Build::released(), &scratch));
    let mut coordinators = std::collections::BTreeSet::new();
    for upgraded in 0..3 {
        upgrade(&mut cluster, upgraded);
        for through in (0..3).chain(0..3) {
            let address = cluster.node(through).address();
            coordinators.insert((upgraded, cluster.leader() <= upgraded));
            call_ok(address, &["MSET", "a", "1", "b", "1", "c", "1", "d", "1"]);
            call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "s"]);
            call_ok(address, &["FLUSHALL"]);
            assert_eq!(call_ok(address, &["DBSIZE"]).int(), Some(0));
            call_ok(address, &["CAIRN.SNAPSHOT", "ROLLBACK", "s"]);
            assert_eq!(call_ok(address, &["EXISTS", "a", "b", "c", "d"]).int(), Some(4));
            call_ok(address, &["CAIRN.SNAPSHOT", "DROP", "s"]);
            call_ok(cluster.node(cluster.leader()).address(), &["FAILOVER"]);
        }
    }
    println!("upgraded nodes less one, and whether this build coordinated: {coordinators:?}");
    assert!(coordinators.iter().any(|(upgraded, is_ours)| *upgraded < 2 && *is_ours));
    assert!(coordinators.iter().any(|(_, is_ours)| !is_ours));
}

/// 7dc2bc77 leaves a snapshot in some shards if its drop is interrupted. A rollback past
/// that snapshot then blocks all clients permanently.
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn a_rollback_that_a_too_old_build_cannot_finish_is_completed() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = sharded(running(&Build::too_old(), &scratch));
    let address = cluster.node(0).address();
    call_ok(address, &["CAIRN.CLUSTER", "REPLICAS", "1"]);
    let voters = || {
        layout(address)["shards"]
            .as_array()
            .map(|all| all[1..].iter().map(|it| it["voters"].clone()).collect::<Vec<_>>())
    };
    let is_apart = || {
        voters().is_some_and(|all| {
            all.iter().all(|it| it[0].is_string() && it[1].is_null())
                && all.iter().any(|it| *it != all[0])
        })
    };
    // Wait for a stable placement: rebalancing continues for a while after each shard is reduced to
    // one replica.
    let is_settled = || {
        let before = voters();
        std::thread::sleep(Duration::from_secs(4));
        is_apart() && voters() == before
    };
    assert!(eventually(Duration::from_secs(120), is_settled), "{:?}", voters());
    let voters = voters().expect("they were told");
    let id_of = |at: usize| {
        call_ok(cluster.node(at).address(), &["CAIRN.RAFT", "STATUS"])
            .field("node")
            .map(|it| it.text())
    };
    let has_later_shard = |at: &usize| {
        let own: Vec<bool> =
            voters.iter().map(|it| it[0].as_str() == id_of(*at).as_deref()).collect();
        !own[0] && own.contains(&true)
    };
    let down = (0..3).find(has_later_shard).expect("the shards lie on several nodes");
    let address = cluster.node((down + 1) % 3).address();
    call_ok(address, &["MSET", "a", "1", "b", "1", "c", "1", "d", "1"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "a"]);
    call_ok(address, &["DEL", "a", "b", "c", "d"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "b"]);
    cluster.stop(down);
    let ask = |words: &[&str]| {
        open(address, Duration::from_secs(60))
            .and_then(|mut conn| conn.call(words))
            .expect("answered")
    };
    assert!(ask(&["CAIRN.SNAPSHOT", "DROP", "b"]).is_error());
    // Kill the other nodes, or the coordinator would keep retrying the unavailable shard.
    (0..3).filter(|at| *at != down).for_each(|at| cluster.kill9(at));
    cluster.up_all(0..3);
    call_ok(address, &["DBSIZE"]);
    let refusal = ask(&["CAIRN.SNAPSHOT", "ROLLBACK", "a"]).text();
    assert!(refusal.starts_with("LATERSNAPSHOTS"), "{refusal}: {}", layout(address));
    assert!(ask(&["GET", "a"]).is_error(), "the old build is stuck");
    (0..3).for_each(|at| cluster.kill9(at));
    (0..3).for_each(|at| cluster.program_for(at, binary()));
    cluster.up_all(0..3);
    assert_eq!(call_ok(address, &["EXISTS", "a", "b", "c", "d"]).int(), Some(4));
}

/// The released build would halt at the first entry that it receives.
// Promise: operations/upgrading.md#mixed-version-clusters
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn the_released_build_is_not_taken_in_after_the_switch() {
    let released = Build::released().program;
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = plan(&scratch).started();
    let leader = cluster.leader();
    await_switch(&cluster);
    let at = (leader + 1) % 3;
    cluster.kill9(at);
    cluster.wipe(at);
    // The new node logs the reason for its wait every ten seconds.
    let newcomer = cluster.options(at).program(&released).within(&["timeout", "15"]);
    let told = newcomer.try_start().expect_err("it is not let in").text;
    assert!(told.contains("switched to engine version 6"), "{told}");
    assert!(cluster.node(leader).eventually_logs("switched to engine version 6"));
    cluster.up(at);
    assert!(catches_up(&cluster, at), "{}", cluster.node(at).log());
    cluster.assert_equal();
}

#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn blocked_clients_are_served_while_the_released_build_is_replaced() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = running(&Build::released(), &scratch);
    let seed = seeds(1)[0];
    println!("CAIRN_SEED={seed}");
    call_ok(cluster.node(0).address(), &["SET", "warm", "up"]);
    let queues = Queues::start(cluster.addresses(), 2, seed);
    for at in 0..3 {
        std::thread::sleep(Duration::from_secs(1));
        upgrade(&mut cluster, at);
    }
    std::thread::sleep(Duration::from_secs(1));
    let outcome = queues.finish().unwrap_or_else(|wrong| panic!("{wrong}"));
    println!("{outcome:?}");
    assert!(outcome.taken > 100, "{outcome:?}");
    cluster.assert_equal();
}

/// Returns a checksum of each file below `dir`, except the lock, which names the last process.
fn files_in(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else if !path.ends_with("cairn.lock") {
            let bytes = std::fs::read(&path).expect("a file");
            files.insert(path, BuildHasherDefault::<DefaultHasher>::default().hash_one(bytes));
        }
    }
    files
}

fn members(cluster: &Cluster) -> usize {
    let status = call_ok(cluster.node(cluster.leader()).address(), &["CAIRN.RAFT", "STATUS"]);
    status.field("members").expect("the field").items().len()
}

fn assert_names_remedy(text: &str) {
    let remedy = "stop all nodes, and start the new build on the same directories";
    assert!(text.contains("older than fb6c0cc3") && text.contains(remedy), "{text}");
}

/// Tries a rolling upgrade, then a join, then the remedy, and then joins the old build.
// Promise: operations/upgrading.md#upgrading-from-an-older-release
#[test]
#[ignore = "tests/rigs/versions/run runs it"]
fn a_too_old_build_is_refused_and_nothing_changes() {
    let (scratch, old) = (Scratch::new(Medium::Memory), Build::too_old());
    let mut roll = RollingUpgrade::of(running(&old, &scratch));
    fill(roll.cluster.node(0).address(), KEYS, 1);
    let spare = Scratch::new(Medium::Memory);
    roll.under_load(0, "a rolling upgrade is refused", |cluster| {
        cluster.stop(0);
        let ours = cluster.options(0).program(binary());
        let before = files_in(ours.dir());
        assert_names_remedy(&ours.try_start().expect_err("its peers are too old").text);
        assert_eq!(files_in(ours.dir()), before);
        let joining = ours.in_dir(&spare.path().join("new"));
        assert_names_remedy(&joining.try_start().expect_err("the cluster is too old").text);
        cluster.up(0);
        assert!(catches_up(cluster, 0), "{}", cluster.node(0).log());
    });
    assert_eq!(members(&roll.cluster), 3);

    let cluster = &mut roll.cluster;
    (0..3).for_each(|at| cluster.stop(at));
    (0..3).for_each(|at| cluster.program_for(at, binary()));
    cluster.up_all(0..3);
    await_switch(cluster);
    let filled = call_ok(cluster.node(0).address(), &["KEYS", "fill-*"]);
    assert_eq!(filled.items().len() as u64, KEYS);

    cluster.stop(0);
    // The old build logs the reason for its wait within ten seconds.
    let joining = cluster.options(0).program(&old.program).in_dir(&spare.path().join("old"));
    let refusal = joining.within(&["timeout", "15"]).try_start().expect_err("it is not let in");
    assert_names_remedy(&refusal.text);
    assert_names_remedy(&cluster.node(1).log());
    assert!(refused(cluster, 1) > 0);
    cluster.up(0);
    assert!(catches_up(cluster, 0), "{}", cluster.node(0).log());
    assert_eq!(members(cluster), 3);
    roll.assert_kept();
}
