//! Repeated kill -9 under load loses no acknowledged write.
//!
//! `cairn_tests::crash_writers` describes the workload and the check.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_tests::crash_writers::Writer;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{pause, signal};
use cairn_tests::resp::{Conn, ask};
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

/// Runs the writers and kills the node while they are writing.
fn round(node: Node, writers: &mut [Writer], load: Duration) -> NodeOptions {
    let address = node.address();
    std::thread::scope(|scope| {
        for writer in writers.iter_mut() {
            scope.spawn(move || writer.run(address));
        }
        std::thread::sleep(load);
        node.kill9()
    })
}

fn rounds(medium: Medium, count: u64, seed: u64) {
    eprintln!("kill -9 on {medium:?}: seed {seed} (CAIRN_SEED={seed} repeats it)");
    let scratch = Scratch::new(medium);
    let mut rng = Rng::new(seed);
    let mut writers: Vec<Writer> = (0..4).map(|id| Writer::new(id, seed)).collect();
    let options = NodeOptions::new(scratch.path()).set("durability", "always");
    let mut node = options.start();
    let mut acknowledged = 0;
    for _ in 0..count {
        let load = Duration::from_millis(50 + rng.below(450));
        let options = round(node, &mut writers, load);
        acknowledged +=
            writers.iter().map(|writer| writer.progress().counts().acknowledged).sum::<usize>();
        node = options.start();
        let mut conn = node.connect();
        writers.iter_mut().for_each(|writer| writer.check(&mut conn, seed));
    }
    eprintln!(
        "kill -9 on {medium:?}: {count} rounds, {acknowledged} acknowledged writes, all there"
    );
    assert!(acknowledged > 0, "the writers wrote nothing");
    node.stop();
}

/// Writers record their acknowledged writes while the node is killed with SIGKILL under load.
// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn nothing_acknowledged_is_missing_on_memory() {
    seeds(1).into_iter().for_each(|seed| rounds(Medium::Memory, 8, seed));
}

// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn nothing_acknowledged_is_missing_on_a_file() {
    seeds(1).into_iter().for_each(|seed| rounds(Medium::File, 5, seed));
}

/// Negative control: the check detects a directory reverted to an older state.
#[test]
#[should_panic(expected = "no prefix from there on gives")]
#[ignore = "slow"]
fn an_older_state_is_noticed() {
    let scratch = Scratch::new(Medium::Memory);
    let (dir, copy) = (scratch.path().join("data"), scratch.path().join("copy"));
    let mut writers = vec![Writer::new(0, 1)];
    let options = NodeOptions::new(&dir);
    round(options.start(), &mut writers, Duration::from_millis(100));
    let copied = std::process::Command::new("cp").arg("-r").args([&dir, &copy]).status();
    assert!(copied.is_ok_and(|status| status.success()), "cp fails");
    round(options.start(), &mut writers, Duration::from_millis(100));
    std::fs::remove_dir_all(&dir).expect("our own directory");
    std::fs::rename(&copy, &dir).expect("our own directory");
    let node = options.start();
    writers[0].check(&mut node.connect(), 1);
}

/// A `cp` copy of a running node, restored over the same files, recovers from its checkpoint and
/// the log, never from the old process's half-finished state.
///
/// Each file is copied atomically, but at a different time.
// Promise: reference/guarantees.md#restart
#[test]
#[ignore = "slow"]
fn a_restored_copy_of_a_running_node_is_consistent() {
    let scratch = Scratch::new(Medium::Memory);
    let (dir, copy) = (scratch.path().join("data"), scratch.path().join("copy"));
    let mut writers: Vec<Writer> = (0..2).map(|id| Writer::new(id, 1)).collect();
    let mut options = NodeOptions::new(&dir);
    let files = ["shard-0.pool", "shard-0.pool.resume", "log"];
    let cp = |from: &Path, to: &Path, files: &[&str]| {
        for file in files.iter().map(|file| from.join(file)).filter(|file| file.exists()) {
            let copied = Command::new("cp").arg("-r").args([&file, to]).status();
            assert!(copied.is_ok_and(|status| status.success()), "cp fails");
        }
    };
    for round in 0..4 {
        // Run first with frequent checkpoints, so that the second run has checkpointed blocks to
        // replace.
        let node = options.set("epoch-ms", "20").start();
        let address = node.address();
        options = std::thread::scope(|scope| {
            for writer in &mut writers {
                scope.spawn(move || writer.run(address));
            }
            std::thread::sleep(Duration::from_millis(300));
            node.kill9()
        });
        // Avoid checkpoints while the files are copied. Two checkpoints would purge log entries
        // that the copied pool needs, and the node would refuse to start from the copy.
        let node = options.set("epoch-ms", "60000").set("epoch-ops", "100000000").start();
        let address = node.address();
        options = std::thread::scope(|scope| {
            for writer in &mut writers {
                scope.spawn(move || writer.run(address));
            }
            std::thread::sleep(Duration::from_millis(300));
            std::fs::create_dir_all(&copy).expect("our own directory");
            for file in &files {
                pause(node.pid());
                cp(&dir, &copy, &[file]);
                signal(node.pid(), "CONT");
                std::thread::sleep(Duration::from_millis(50));
            }
            node.kill9()
        });
        cp(&copy, &dir, &files);
        // The harness fails the test if the node logs corruption.
        let node = options.start();
        let mut conn = node.connect();
        ask(&mut conn, &["KEYS", "*"]);
        ask(&mut conn, &["SET", "another", "x"]);
        options = node.stop().0;
        let check = tool::check_deep(&dir);
        assert!(check.is_ok(), "round {round}: {}", check.said());
        // Start afresh: the writers are ahead of the restored state, and leftover segments would
        // belong to another node.
        for dir in [&dir, &copy] {
            std::fs::remove_dir_all(dir).expect("our own directory");
        }
        writers = (0..2).map(|id| Writer::new(id, round + 2)).collect();
    }
}

/// Kills soon after startup, during the new process's first checkpoints.
#[test]
#[ignore = "slow"]
fn kills_in_quick_succession_lose_nothing() {
    for seed in seeds(1) {
        let scratch = Scratch::new(Medium::Memory);
        let mut writers: Vec<Writer> = (0..2).map(|id| Writer::new(id, seed)).collect();
        let options = NodeOptions::new(scratch.path()).set("epoch-ms", "5");
        let mut node = options.start();
        for round_number in 0..15 {
            let options = round(node, &mut writers, Duration::from_millis(7 * round_number % 40));
            node = options.start();
            let mut conn = node.connect();
            writers.iter_mut().for_each(|writer| writer.check(&mut conn, seed));
        }
    }
}

/// Expiry times survive a kill to the millisecond.
#[test]
fn expiry_times_survive_a_kill() {
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let mut conn = node.connect();
        let far = "4102444800123";
        ask(&mut conn, &["SET", "far", "x", "PXAT", far]);
        ask(&mut conn, &["SET", "near", "x", "PX", "30"]);
        ask(&mut conn, &["SET", "none", "x", "EX", "100"]);
        ask(&mut conn, &["PERSIST", "none"]);
        let node = node.kill9().start();
        std::thread::sleep(Duration::from_millis(40));
        let mut conn = node.connect();
        assert_eq!(ask(&mut conn, &["PEXPIRETIME", "far"]).text(), far);
        assert_eq!(ask(&mut conn, &["PTTL", "none"]).int(), Some(-1));
        assert_eq!(ask(&mut conn, &["EXISTS", "near"]).int(), Some(0));
    }
}

/// A value staged in chunks is either complete or, if unacknowledged, absent.
// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn a_large_set_is_atomic() {
    let scratch = Scratch::new(Medium::Memory);
    let mut options = NodeOptions::new(scratch.path());
    let value = vec![b'v'; 48 << 20];
    for delay in [20, 45, 70, 1000] {
        let node = options.start();
        let address = node.address();
        let sender = std::thread::spawn({
            let value = value.clone();
            move || -> bool {
                let Ok(mut conn) = Conn::open(address) else { return false };
                conn.call(&[b"SET".as_slice(), b"long", &value]).is_ok_and(|r| !r.is_error())
            }
        });
        let start = Instant::now();
        while start.elapsed() < Duration::from_millis(delay) && !sender.is_finished() {
            std::thread::sleep(Duration::from_millis(1));
        }
        options = node.kill9();
        let acknowledged = sender.join().expect("the sender does not panic");
        let node = options.start();
        let len = ask(&mut node.connect(), &["STRLEN", "long"]).int().expect("STRLEN is a number");
        assert!(len == value.len() as i64 || (len == 0 && !acknowledged), "{len} bytes");
        ask(&mut node.connect(), &["DEL", "long"]);
        options = node.kill9();
    }
}

/// fb6c0cc3 wrote the fixture, and was killed before its first checkpoint. The log has writes that
/// engine version 6 would apply differently. The expected values are that build's replies.
#[test]
fn an_engine_5_log_replays_by_its_own_rules() {
    let scratch = Scratch::new(Medium::File);
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/engine_5.tar.gz");
    let mut tar = Command::new("tar");
    let unpacked =
        tar.args(["--no-same-owner", "-xzf", fixture, "-C"]).arg(scratch.path()).status();
    assert!(unpacked.expect("tar runs").success());
    let mut node = NodeOptions::new(scratch.path()).set("requirepass", "fixture-password").start();
    for _ in ["replayed", "switched and restarted"] {
        let mut conn = node.connect();
        let mut call = |line: &str| ask(&mut conn, &line.split(' ').collect::<Vec<_>>());
        call("AUTH reader reader-password");
        assert_eq!(call("GET string").text(), "text");
        call("AUTH default fixture-password");
        assert_eq!(call("HEXPIRETIME hash FIELDS 1 field").items()[0].int(), Some(4_102_444_800));
        let sizes = ["LLEN list", "SCARD set", "ZCARD zset", "XLEN stream", "CAIRN.IN ada DBSIZE"];
        assert_eq!(sizes.map(|line| call(line).int()), [3, 3, 2, 2, 1].map(Some));
        assert_eq!(call("JSON.GET json").text(), r#"{"a":[1,2]}"#);
        assert_eq!(call("FT.SEARCH docs tea NOCONTENT").items()[1].text(), "doc:1");
        let groups = call("XINFO GROUPS stream");
        assert_eq!(groups.items()[0].field("entries-read").and_then(|it| it.int()), Some(2));
        let snapshots = call("CAIRN.IN @acme CAIRN.DB SNAPSHOTS");
        let names = snapshots.items().iter().filter_map(|it| Some(it.field("name")?.text()));
        assert_eq!(names.collect::<Vec<_>>(), ["three", "two"]);
        call("SET other value");
        assert!(call("INFO").text().contains("engine_switched:1"));
        node = node.kill9().start();
    }
}
