//! Storage failures under a running node: truncated files and full file systems. The node stops or
//! refuses writes, names the file and the remedy, and never returns wrong data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_needs::needs;
use cairn_store::media::MEDIUM_FAILED_EXIT_CODE;
use cairn_tests::external_programs;
use cairn_tests::mount::Mounted;
use cairn_tests::node::{Node, NodeOptions, is_healthy, standalone_node};
use cairn_tests::node_log::Fault;
use cairn_tests::process;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use crate::startup_errors::truncate;

const KEYS: usize = 20_000;

fn value(i: usize) -> String {
    format!("value-of-{i}-{}", "x".repeat(80))
}

fn load(node: &Node) {
    let mut conn = node.connect();
    for i in 0..KEYS {
        conn.queue(&["SET", &format!("key:{i}"), &value(i)]);
    }
    conn.flush().expect("the node takes a pipeline");
    (0..KEYS).for_each(|_| assert_eq!(conn.receive().expect("a reply").text(), "OK"));
    let committed = || node.info("epoch_committed_index") == node.info("raft_applied_index");
    assert!(process::eventually(Duration::from_secs(20), committed), "{}", node.log());
}

/// Reads and verifies keys until the connection breaks. Returns whether it broke.
fn read_until_it_breaks(conn: &mut Conn) -> bool {
    for i in 0..KEYS {
        match conn.call(&["GET", &format!("key:{i}")]) {
            Ok(reply) => assert_eq!(reply.text(), value(i), "key:{i}"),
            Err(_) => return true,
        }
    }
    false
}

/// Asserts that the node exits with the storage failure code, and logs each of `parts`.
fn ended_saying(node: Node, parts: &[&str]) -> NodeOptions {
    let (options, status, log) = node.wait();
    assert_eq!(status.code(), Some(MEDIUM_FAILED_EXIT_CODE), "{status:?}: {log}");
    for part in parts {
        assert!(log.contains(part), "{part:?} is missing in: {log}");
    }
    options
}

// Promise: reference/failure-modes.md#storage-failure
#[test]
#[ignore = "slow"]
fn a_pool_cut_under_a_running_node_stops_it_with_file_and_offset() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).expecting(Fault::Corruption).start();
        load(&node);
        let pool = scratch.path().join("shard-0.pool");
        let whole = fs::metadata(&pool).expect("a pool").len();
        let mut conn = node.connect();
        truncate(&pool, whole / 2);
        assert!(read_until_it_breaks(&mut conn), "all is there, but half of the pool is gone");
        let name = pool.display().to_string();
        let len = (whole / 2).to_string();
        let options = ended_saying(node, &[&name, "at byte", "was truncated to", &len, "restore"]);
        let refusal = options.try_start().expect_err("a pool that is cut short");
        assert!(
            refusal.text.contains("is truncated") && refusal.text.contains(&name),
            "{refusal:?}"
        );
    }
}

/// Accessing a partial page past the end of a file raises no signal, so the next checkpoint must
/// notice.
#[test]
#[ignore = "slow"]
fn a_pool_truncated_inside_a_page_stops_checkpoints() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).expecting(Fault::Corruption).start();
    load(&node);
    let pool = scratch.path().join("shard-0.pool");
    let whole = fs::metadata(&pool).expect("a pool").len();
    truncate(&pool, whole - 100);
    // The write may be refused or logged; both are fine before the checkpoint.
    let _ = node.connect().call(&["SET", "one", "more"]);
    let (_, status, log) = node.wait();
    assert!(!status.success());
    for part in ["cut short while the node had it open", &(whole - 100).to_string()] {
        assert!(log.contains(part), "{part:?} is missing in: {log}");
    }
}

// Promise: reference/failure-modes.md#storage-failure
#[test]
#[ignore = "slow"]
fn a_log_cut_under_a_running_node_stops_it_with_file_and_offset() {
    let (scratch, node) = standalone_node();
    load(&node);
    let segment = scratch.path().join("log/000001.seg");
    truncate(&segment, 4096);
    let mut conn = node.connect();
    assert!(conn.call(&["SET", "one", "more"]).is_err(), "a write into what is gone is answered");
    let name = segment.display().to_string();
    let options = ended_saying(node, &[&name, "at byte", "was truncated to 4096 bytes"]);
    let refusal = options.try_start().expect_err("a log that is cut short");
    assert!(refusal.text.contains(&name), "{refusal:?}");
}

/// Mounts a tmpfs or an ext4 image of `mib` MiB.
fn small(medium: Medium, mib: u64) -> Mounted {
    let scratch = Scratch::new(medium);
    let mounted = match medium {
        Medium::Memory => Mounted::tmpfs(scratch, mib),
        Medium::File => Mounted::create(scratch, "ext4", mib),
    };
    mounted.expect("it is mounted")
}

/// Creates a file that fills a file system's free space, and returns its path.
fn ballast(at: &Path) -> PathBuf {
    use std::io::Write;
    let path = at.join("ballast");
    let mut file = fs::File::create(&path).expect("a file");
    let zeros = [0; 4096];
    while file.write_all(&zeros).is_ok() {}
    path
}

/// Writes values until one is rejected. Returns the number acknowledged and the error.
fn write_until_refused(conn: &mut Conn) -> (usize, String) {
    let value = "y".repeat(4000);
    for i in 0..100_000 {
        let reply = conn.call(&["SET", &format!("big:{i}"), &value]).expect("a reply");
        if reply.is_error() {
            return (i, reply.text());
        }
    }
    panic!("a small file system takes everything");
}

fn has_all(conn: &mut Conn, acknowledged: usize) {
    assert!(!read_until_it_breaks(conn), "reads go on");
    for i in 0..acknowledged {
        let reply = conn.call(&["STRLEN", &format!("big:{i}")]).expect("a reply");
        assert_eq!(reply.text(), "4000", "big:{i} was acknowledged");
    }
}

/// A full disk does not stop the node, which recovers without a restart.
// Promise: reference/failure-modes.md#disk-full
#[needs(mount, ext4)]
#[test]
fn a_full_file_system_refuses_writes_until_space_is_freed() {
    for medium in Medium::ALL {
        let small = small(medium, 96);
        let dir = small.at().join("data");
        let node = NodeOptions::new(&dir).start();
        load(&node);
        let is_ready = || is_healthy(node.address(), &["--ready"]);
        assert!(is_ready(), "{medium:?}");
        let mut conn = node.connect();
        assert_eq!(conn.call(&["SET", "spare", "1"]).expect("a reply").text(), "OK");
        let ballast = ballast(small.at());
        let (acknowledged, refusal) = write_until_refused(&mut conn);
        assert!(
            refusal.starts_with("OOM")
                && refusal.contains("No space left")
                && refusal.contains("shard-0.pool"),
            "{medium:?}: {refusal}"
        );
        assert!(!is_ready(), "{medium:?}: it takes no writes");
        has_all(&mut conn, acknowledged);
        assert_eq!(conn.call(&["DEL", "spare"]).expect("a reply").text(), "1", "{medium:?}");
        fs::remove_file(ballast).expect("the ballast goes");
        let mut takes = || conn.call(&["SET", "spare", "2"]).expect("a reply").text() == "OK";
        assert!(
            process::eventually(Duration::from_secs(5), &mut takes),
            "{medium:?}: {}",
            node.log()
        );
        assert!(process::eventually(Duration::from_secs(5), is_ready), "{medium:?}");
        let node = node.kill9().start();
        has_all(&mut node.connect(), acknowledged);
        node.stop();
    }
}

/// Writes until refused. Returns the used fraction of the memory limit, and the error.
fn fill(node: &Node) -> (f64, String) {
    let mut conn = node.connect();
    let value = "z".repeat(3000);
    let refusal = (0..).find_map(|batch| {
        (0..50).for_each(|i| conn.queue(&["SET", &format!("fill:{batch}:{i}"), &value]));
        conn.flush().expect("the node takes a pipeline");
        let replies: Vec<_> = (0..50).map(|_| conn.receive().expect("a reply")).collect();
        replies.into_iter().find(|reply| reply.is_error()).map(|reply| reply.text())
    });
    let bytes = |field| node.info(field).parse::<f64>().expect("a number");
    (bytes("used_memory") / bytes("maxmemory"), refusal.expect("it has a limit"))
}

/// The limit from `--memory auto` fits next to the log, and a full node can restart even if other
/// files take the remaining space.
// Promise: reference/failure-modes.md#disk-full
#[needs(mount, ext4)]
#[test]
fn the_automatic_limit_fits_a_small_device_and_allows_restarts() {
    let sizes = [
        (Medium::Memory, 48),
        (Medium::Memory, 64),
        (Medium::Memory, 100),
        (Medium::File, 64),
        (Medium::File, 100),
        (Medium::Memory, 256),
    ];
    for (medium, mib) in sizes {
        let small = small(medium, mib);
        let options = NodeOptions::new(&small.at().join("data")).without("memory");
        let node = options.start();
        let limit = node.info("maxmemory");
        let (taken, refusal) = fill(&node);
        println!("{mib} MiB, {medium:?}: {taken:.2} of {limit} bytes");
        assert!(taken > 0.9 && !refusal.contains("No space left"), "{taken:.2}: {refusal}");
        let keys = node.connect().call(&["DBSIZE"]).expect("a reply").text();
        let is_whole = |node: &Node| {
            assert_eq!(node.info("maxmemory"), limit, "{mib} MiB, {medium:?}");
            assert_eq!(node.connect().call(&["DBSIZE"]).expect("a reply").text(), keys);
        };
        let node = node.kill9().start();
        is_whole(&node);
        let ballast = ballast(small.at());
        let node = node.kill9().start();
        is_whole(&node);
        let node = node.stop().0.start();
        is_whole(&node);
        let mut conn = node.connect();
        assert_eq!(conn.call(&["DEL", "fill:0:0"]).expect("a reply").text(), "1");
        fs::remove_file(ballast).expect("the ballast goes");
        assert_eq!(conn.call(&["FLUSHALL"]).expect("a reply").text(), "OK");
        let mut takes = || conn.call(&["SET", "a", "1"]).expect("a reply").text() == "OK";
        assert!(process::eventually(Duration::from_secs(5), &mut takes), "{}", node.log());
        node.stop();
    }
}

/// NFS and some FUSE file systems return EOPNOTSUPP.
#[needs(strace)]
#[test]
#[ignore = "slow"]
fn a_file_system_without_fallocate_serves_and_keeps_its_data() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path())
            .injecting("fallocate", "error=EOPNOTSUPP", Path::new("/dev/null"))
            .start();
        load(&node);
        let digest =
            |node: &Node| node.connect().call(&["DEBUG", "DIGEST"]).expect("a reply").text();
        let before = digest(&node);
        let node = node.stop().0.start();
        assert_eq!(digest(&node), before, "{medium:?}");
        assert_eq!(digest(&node.kill9().start()), before, "{medium:?}");
    }
}

/// Debuggers, profilers and SIGSTOP cause EINTR.
// Promise: reference/failure-modes.md#slow-disks-commands-and-networks
#[needs(strace)]
#[test]
#[ignore = "slow"]
fn interrupted_system_calls_are_retried() {
    let strace = external_programs::program("strace");
    let calls = "fallocate,msync,madvise,fstatfs,statfs,statx,recvfrom,sendto,writev";
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let mut tracer = Command::new(&strace)
            .args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")])
            // Interrupt every second call in each thread.
            .args(["-e", &format!("inject={calls}:error=EINTR:when=1+2")])
            .args(["-p", &node.pid().to_string()])
            .spawn()
            .expect("strace can be run");
        let status = format!("/proc/{}/status", node.pid());
        let is_traced =
            || fs::read_to_string(&status).is_ok_and(|text| !text.contains("TracerPid:\t0\n"));
        assert!(process::eventually(Duration::from_secs(10), is_traced), "strace is not let in");
        load(&node);
        assert!(is_healthy(node.address(), &["--ready"]), "{medium:?}: {}", node.log());
        process::terminate(tracer.id());
        assert!(process::wait(&mut tracer, Duration::from_secs(10)).is_some(), "strace stays");
        node.stop();
    }
}

/// systemd deletes `RUNTIME_DIRECTORY` when the service stops.
#[test]
fn a_node_warns_of_data_that_systemd_will_delete() {
    let scratch = Scratch::new(Medium::Memory);
    let dir = scratch.path().canonicalize().expect("it is there");
    let threatened = "systemd will delete the data in";
    let options = NodeOptions::new(&dir.join("node"));
    let node = options.clone().env("RUNTIME_DIRECTORY", &dir.to_string_lossy()).start();
    assert!(node.eventually_logs(threatened));
    node.stop();
    let node = options.start();
    assert!(!node.log().contains(threatened), "{}", node.log());
}
