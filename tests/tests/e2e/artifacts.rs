//! Writing, adopting, mapping, retaining and deleting artifacts, on a standalone node and in a
//! cluster.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use cairn_needs::needs;
use cairn_protocol::command::TABLE;
use cairn_tests::artifacts::{Sealer, content, files, put, read, read_ok};
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, open};
use cairn_tests::http;
use cairn_tests::mount::Mounted;
use cairn_tests::node::{Node, NodeOptions, is_healthy, standalone_node};
use cairn_tests::node_log::Fault;
use cairn_tests::process::eventually;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::unix_client::Local;

use crate::backup::{back_up, cairn, ok, restore, text};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which an unreferenced file has been deleted.
const SWEPT: Duration = Duration::from_secs(6);

fn await_file_count(node: &Node, count: usize) {
    let has =
        || files(node.dir()).len() == count && node.info("artifacts_hot") == count.to_string();
    assert!(eventually(TIMEOUT, has), "not {count}: {:?}\n{}", files(node.dir()), node.log());
}

pub fn mapped(local: &mut Local, key: &str) -> (File, Vec<u8>) {
    let ((reply, file), mut bytes) = (local.call(&["CAIRN.MAP", key]), Vec::new());
    let mut file = file.unwrap_or_else(|| panic!("no descriptor came with {reply}"));
    file.read_to_end(&mut bytes).expect("readable");
    assert_eq!(reply, format!(":{}", bytes.len()));
    (file, bytes)
}

/// Runs `cairn check --deep` and returns its exit code and output.
fn check(dir: &Path) -> (Option<i32>, String) {
    let output = cairn(&["check", "--deep", "--dir", text(dir)], &[]);
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

// Promise: reference/artifacts.md#writing
#[test]
fn a_draft_is_filled_in_place_and_sealed_only_without_writers() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("artifacts-size", "1mb").start();
    let mut local = Local::of(&node);
    let file = local.call(&["CAIRN.CREATE", "k", "7"]).1.expect("a descriptor");
    file.write_all_at(b"weig", 0).expect("writable");
    assert!(local.call(&["CAIRN.SEAL", "k"]).0.contains("still open or mapped for writing"));
    let inode = file.metadata().expect("a file").ino();
    drop(file);
    for (words, refusal) in [
        (&["CAIRN.WRITE", "k", "4", "htsx"][..], "past the end of the draft"),
        (&["CAIRN.WRITE", "k", "9223372036854775807", "x"], "past the end of the draft"),
        (&["CAIRN.WRITE", "other", "0", "x"], "no draft"),
        (&["CAIRN.SEAL", "k", "XX"], "syntax"),
        (&["CAIRN.CREATE", "k", "-1"], "not an integer"),
        (&["CAIRN.CREATE", &"k".repeat(1025), "1"], "limited to 1024 bytes"),
    ] {
        assert!(local.call(words).0.contains(refusal), "{words:?}");
    }
    assert_eq!(local.call(&["CAIRN.WRITE", "k", "4", "hts"]).0, "+OK");
    assert_eq!(local.call(&["EXISTS", "k"]).0, ":0");
    // Retry: a child forked by another test may briefly hold the descriptor.
    assert!(eventually(TIMEOUT, || local.call(&["CAIRN.SEAL", "k"]).0 == "+OK"));
    let (file, bytes) = mapped(&mut local, "k");
    assert_eq!((file.metadata().expect("a file").ino(), &bytes[..]), (inode, &b"weights"[..]));
    assert!(file.write_all_at(b"x", 0).is_err());
    let mut conn = node.connect();
    let stat = conn.call(&["CAIRN.STAT", "k"]).expect("answered");
    let stat: Vec<String> = stat.items().iter().map(|item| item.text()).collect();
    assert_eq!(
        stat[2..],
        ["bytes", "7", "crc32", &crc32fast::hash(b"weights").to_string(), "tier", "hot"]
    );
    assert_eq!(ok(&mut conn, &["CAIRN.READ", "k", "5", "99999999999", "ID", &stat[1]]), "ts");
    put(&mut conn, "k", b"").expect("an empty one");
    assert!(local.call(&["CAIRN.READ", "k", "0", "1", "ID", &stat[1]]).0.starts_with("-CHANGED"));
    ok(&mut conn, &["CAIRN.CREATE", "k", "1"]);
    assert!(conn.call(&["CAIRN.SEAL", "k", "NX"]).expect("answered").is_null());
    assert_eq!(mapped(&mut local, "k").1, b"");
    // A draft reserves its space until its connection closes.
    ok(&mut conn, &["CAIRN.CREATE", "large", "1000000"]);
    assert!(local.call(&["CAIRN.CREATE", "large", "1000000"]).0.starts_with("-OOM"));
    drop(conn);
    assert!(eventually(TIMEOUT, || local.call(&["CAIRN.CREATE", "large", "1000000"]).0 == "+OK"));
    assert!(local.call(&["CAIRN.CREATE", "large", "9223372036854775807"]).0.starts_with("-OOM"));
}

#[test]
#[ignore = "slow"]
fn no_other_command_takes_an_artifact_for_its_own_type() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    put(&mut conn, "kept", b"bytes").expect("sealed");
    let has_keys = TABLE.iter().filter(|spec| !spec.is_internal() && !spec.keys.is_empty());
    for spec in has_keys
        .filter(|spec| !spec.name.starts_with("cairn.") && !spec.name.ends_with("subscribe"))
    {
        for other in ["1", "k"] {
            ok(&mut conn, &["COPY", "kept", "k", "REPLACE"]);
            let mut words: Vec<&str> = spec.name.split('|').chain(["k"]).collect();
            words.resize(words.len().max(spec.arity.unsigned_abs().into()), other);
            conn.call(&words).unwrap_or_else(|error| panic!("{words:?}: {error}\n{}", node.log()));
            // After `PEXPIRE k 1`, the key could expire between the next two commands.
            ok(&mut conn, &["PERSIST", "k"]);
            if ok(&mut conn, &["TYPE", "k"]) == "artifact" {
                assert_eq!(
                    read(&mut conn, "k").expect("readable").as_deref(),
                    Some(&b"bytes"[..]),
                    "{words:?}"
                );
            }
        }
    }
    ok(&mut conn, &["DEBUG", "DIGEST"]);
    assert_eq!(check(node.stop().0.dir()).0, Some(0));
}

// Promise: reference/artifacts.md#writing
#[test]
fn a_file_is_adopted_without_a_copy_or_stays_as_it_was() {
    let (scratch, beside, disk) =
        (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory), Scratch::new(Medium::File));
    let node = NodeOptions::new(scratch.path()).start();
    let (mut local, path) = (Local::of(&node), beside.path().join("model"));
    let [link, far, own] =
        [beside.path().join("link"), disk.path().join("far"), scratch.path().join("own")];
    [&path, &far, &own].iter().for_each(|path| fs::write(path, "weights").expect("written"));
    std::os::unix::fs::symlink(&path, &link).expect("a link");
    let before = path.metadata().expect("a file");
    let is_untouched =
        || path.metadata().is_ok_and(|now| (now.mode(), now.nlink()) == (before.mode(), 1));
    assert!(
        node.connect()
            .call(&["CAIRN.ADOPT", "k", text(&path)])
            .expect("answered")
            .text()
            .starts_with("NOADOPT")
    );
    for other in [&link, &far, &own, beside.path(), Path::new("model")] {
        assert!(
            local.call(&["CAIRN.ADOPT", "k", text(other)]).0.starts_with("-NOADOPT"),
            "{other:?}"
        );
    }
    let writer = File::options().append(true).open(&path).expect("writable");
    assert!(
        local.call(&["CAIRN.ADOPT", "k", text(&path)]).0.contains("still open") && is_untouched()
    );
    drop(writer);
    local.call(&["SET", "k", "taken"]);
    assert!(eventually(TIMEOUT, || local.call(&["CAIRN.ADOPT", "k", text(&path), "NX"]).0 == "$-1"));
    assert!(is_untouched());
    assert_eq!(local.call(&["CAIRN.ADOPT", "k", text(&path)]).0, "+OK");
    let node = node.kill9().start();
    let (file, bytes) = mapped(&mut Local::of(&node), "k");
    assert_eq!(
        (file.metadata().expect("a file").ino(), &bytes[..], path.exists()),
        (before.ino(), &b"weights"[..], false)
    );
}

// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn a_file_stays_for_keys_snapshots_branches_and_readers_and_no_longer() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    for key in ["renamed", "mapped", "expires", "in snapshot"] {
        put(&mut conn, key, key.as_bytes()).expect("sealed");
    }
    let reader = mapped(&mut Local::of(&node), "mapped").0;
    ok(&mut conn, &["DEL", "mapped"]);
    ok(&mut conn, &["COPY", "renamed", "copy"]);
    ok(&mut conn, &["DEL", "renamed"]);
    ok(&mut conn, &["RENAME", "copy", &"long".repeat(256)]);
    ok(&mut conn, &["PEXPIRE", "expires", "1"]);
    await_file_count(&node, 3);
    ok(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "s"]);
    ok(&mut conn, &["DEL", "in snapshot"]);
    ok(&mut conn, &["SELECT", "100"]);
    put(&mut conn, "k", b"in branch").expect("sealed");
    let branch = ok(&mut conn, &["CAIRN.DB", "BRANCH"]);
    ok(&mut conn, &["FLUSHDB"]);
    // The file that a reader still has open must survive a restart: the new process learns from the
    // kernel that it is in use.
    let node = node.kill9().start();
    std::thread::sleep(SWEPT);
    assert_eq!(files(node.dir()).len(), 4);
    let mut conn = node.connect();
    ok(&mut conn, &["SELECT", &branch]);
    assert_eq!(read(&mut conn, "k").expect("readable").as_deref(), Some(&b"in branch"[..]));
    ok(&mut conn, &["SELECT", "0"]);
    ok(&mut conn, &["CAIRN.SNAPSHOT", "ROLLBACK", "s"]);
    assert_eq!(
        read(&mut conn, "in snapshot").expect("readable").as_deref(),
        Some(&b"in snapshot"[..])
    );
    drop(reader);
    await_file_count(&node, 2);
    ok(&mut conn, &["CAIRN.SNAPSHOT", "DROP", "s"]);
    ok(&mut conn, &["FLUSHALL"]);
    await_file_count(&node, 0);
}

// Promise: reference/artifacts.md#tiers
#[test]
#[ignore = "slow"]
fn files_move_between_the_tiers_by_use() {
    let (scratch, cold) = (Scratch::new(Medium::Memory), Scratch::new(Medium::File));
    let options =
        NodeOptions::new(scratch.path()).set("artifacts-size", "6mb").set("http-port", "0");
    let node = options.set("artifacts-cold", text(cold.path())).start();
    let (mut conn, keys) = (node.connect(), ["7", "14", "21"]);
    keys.iter().for_each(|key| {
        put(&mut conn, key, &content(key.parse().expect("a number"))).expect("sealed")
    });
    let tiers = |node: &Node| {
        keys.map(|key| call_ok(node.address(), &["CAIRN.STAT", key]).items()[7].text())
    };
    assert_eq!(tiers(&node), ["cold", "hot", "hot"]);
    let metrics = http::get(node.console(), "/metrics", &[]).expect("answered").body;
    assert!(metrics.contains("cairn_artifacts_bytes{tier=\"cold\"} 2500008"), "{metrics}");
    for key in ["14", "7", "7"] {
        assert!(read_ok(node.address(), key) == Some(content(key.parse().expect("a number"))));
    }
    assert!(eventually(TIMEOUT, || tiers(&node) == ["hot", "hot", "cold"]), "{:?}", tiers(&node));
    let options = node.kill9();
    assert!(check(options.dir()).1.contains("artifacts: 3 of"));
    assert!(
        options
            .clone()
            .without("artifacts-cold")
            .try_start()
            .is_err_and(|why| why.text.contains("has artifacts"))
    );
    assert!(mapped(&mut Local::of(&options.start()), "21").1 == content(21));
}

// Promise: reference/artifacts.md#guarantees
#[needs(mount)]
#[test]
fn a_full_device_refuses_the_artifact_and_loses_nothing() {
    let small = Mounted::tmpfs(Scratch::new(Medium::Memory), 96).expect("it is mounted");
    let scratch = Scratch::new(Medium::Memory);
    let mut plan = Cluster::plan(scratch.path());
    plan.set("memory", "16mb");
    let first = plan.options(0).in_dir(&small.at().join("data"));
    let mut cluster = Cluster::of(vec![first, plan.options(1), plan.options(2)]).started();
    let connect =
        |cluster: &Cluster, at| open(cluster.node(at).address(), TIMEOUT).expect("it listens");
    call_ok(cluster.node(0).address(), &["SET", "a", "1"]);
    put(&mut connect(&cluster, 0), "old", &content(1)).expect("room");
    let ballast = File::create(small.at().join("ballast")).expect("a file");
    let free = rustix::fs::statvfs(small.at())
        .map(|stat| stat.f_bavail * stat.f_frsize)
        .expect("its room");
    rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, free - (8 << 20))
        .expect("room");
    assert!(
        put(&mut connect(&cluster, 0), "new", &content(7))
            .is_err_and(|why| why.to_string().starts_with("OOM"))
    );
    put(&mut connect(&cluster, 1), "new", &content(7)).expect("the other two are a majority");
    assert!(read_ok(cluster.node(0).address(), "new") == Some(content(7)));
    assert!(eventually(TIMEOUT, || cluster.node(0).info("artifacts_missing") == "1"));
    cluster.kill9(2);
    call_ok(cluster.node(1).address(), &["SET", "a", "2"]);
    let refusal =
        put(&mut connect(&cluster, 1), "old", &content(14)).expect_err("no majority").to_string();
    assert!(refusal.starts_with("NOREPLICAS 1 of 3") && refusal.contains("no space"), "{refusal}");
    assert!(read_ok(cluster.node(1).address(), "old") == Some(content(1)));
    ballast.set_len(0).expect("room again");
    await_file_count(cluster.node(0), 2);
}

// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn kills_at_any_moment_leave_no_key_without_bytes_and_no_file_without_a_key() {
    for (seed, count) in seeds(1).into_iter().flat_map(|seed| [(seed, 1), (seed, 3)]) {
        let (scratch, mut rng, sealer) =
            (Scratch::new(Medium::Memory), Rng::new(seed), Sealer::default());
        let mut cluster = match count {
            1 => Cluster::of(vec![NodeOptions::new(scratch.path())]).started(),
            _ => Cluster::start(scratch.path()),
        };
        for _ in 0..if count == 1 { 30 } else { 6 } {
            let [asked, killed] = [0; 2].map(|_| rng.below(count) as usize);
            let (address, before) = (cluster.node(asked).address(), sealer.acknowledged());
            call_ok(address, &["SET", "a", "1"]);
            let is_down = std::sync::atomic::AtomicBool::new(false);
            std::thread::scope(|scope| {
                let sealing = scope.spawn(|| {
                    sealer.run(address, || !is_down.load(std::sync::atomic::Ordering::SeqCst))
                });
                let has_begun =
                    eventually(TIMEOUT, || sealer.acknowledged() > before || sealing.is_finished());
                std::thread::sleep(Duration::from_micros(rng.below(20_000)));
                cluster.kill9(killed);
                is_down.store(true, std::sync::atomic::Ordering::SeqCst);
                assert!(has_begun, "no artifact was sealed");
            });
            let (code, said) = check(cluster.options(killed).dir());
            assert!(matches!(code, Some(0 | 1)), "{said}");
            if count == 1 {
                cluster.up(killed);
            }
            // The surviving nodes must have every acknowledged artifact.
            let stays = cluster.node((killed + 1) % count as usize).address();
            Sealer::assert_holds(stays, sealer.acknowledged(), sealer.acknowledged());
            if count == 3 {
                cluster.up(killed);
            }
        }
        assert!(sealer.acknowledged() > 3, "hardly anything was sealed");
        (0..count as usize).for_each(|at| await_file_count(cluster.node(at), 3));
    }
}

// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn a_majority_has_the_bytes_at_the_reply_and_corruption_does_not_spread() {
    let scratch = Scratch::new(Medium::Memory);
    let plan = Cluster::plan(scratch.path());
    let mut cluster =
        Cluster::of((0..3).map(|at| plan.options(at).expecting(Fault::Corruption)).collect())
            .started();
    call_ok(cluster.node(0).address(), &["SET", "a", "1"]);
    cluster.kill9(2);
    call_ok(cluster.node(0).address(), &["SET", "a", "1"]);
    put(&mut cluster.node(0).connect(), "k", &content(7)).expect("sealed");
    assert!(fs::read(&files(cluster.node(1).dir())[0]).expect("it is there") == content(7));
    cluster.stop(0);
    let damaged = files(cluster.options(0).dir()).remove(0);
    fs::set_permissions(&damaged, fs::Permissions::from_mode(0o644)).expect("its mode");
    File::options()
        .write(true)
        .open(&damaged)
        .and_then(|file| file.write_all_at(b"rot", 5000))
        .expect("written");
    let (code, said) = check(cluster.options(0).dir());
    assert!(code == Some(4) && said.contains("content has changed since it was sealed"), "{said}");
    cluster.up_all([0, 2]);
    assert!(eventually(TIMEOUT, || is_healthy(cluster.node(2).address(), &["--ready"])));
    assert_eq!(cluster.node(2).info("artifacts_hot"), "1", "it is ready without the file");
    assert!(mapped(&mut Local::of(cluster.node(2)), "k").1 == content(7));
    assert!(mapped(&mut Local::of(cluster.node(0)), "k").1 == content(7));
}

/// Seals twelve artifacts, then kills node 2 and empties its directory.
fn lose_a_disk(cluster: &mut Cluster) {
    call_ok(cluster.node(0).address(), &["SET", "a", "1"]);
    for number in 1..=12 {
        put(&mut cluster.node(0).connect(), &number.to_string(), &[7; 100_000]).expect("sealed");
    }
    (0..3).for_each(|at| await_file_count(cluster.node(at), 12));
    cluster.kill9(2);
    cluster.wipe(2);
}

// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn a_replaced_node_is_ready_only_with_all_its_files() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start_sharded(scratch.path(), 4, 3, "3");
    lose_a_disk(&mut cluster);
    cluster.up(2);
    assert!(eventually(TIMEOUT, || is_healthy(cluster.node(2).address(), &["--ready"])));
    assert_eq!(cluster.node(2).info("artifacts_hot"), "12", "{}", cluster.node(2).log());
}

// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn a_failed_fetch_keeps_a_node_unready_and_the_others_unsafe_to_stop() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    lose_a_disk(&mut cluster);
    cluster.set_for(2, "artifacts-size", "1mb");
    cluster.up(2);
    let passes = |at: usize, check| is_healthy(cluster.node(at).address(), &[check]);
    assert!(eventually(TIMEOUT, || cluster.node(2).log().contains("an artifact is missing")));
    let is_trusted = || passes(2, "--ready") || passes(0, "--safe-to-stop");
    assert!(!eventually(Duration::from_secs(2), is_trusted));
    (1..=8).for_each(|key| drop(call_ok(cluster.node(0).address(), &["DEL", &key.to_string()])));
    assert!(eventually(TIMEOUT, || passes(2, "--ready") && passes(0, "--safe-to-stop")));
    assert_eq!(cluster.node(2).info("artifacts_missing"), "0");
}

#[test]
#[ignore = "slow"]
fn a_file_that_no_node_has_keeps_none_unready() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    call_ok(cluster.node(0).address(), &["SET", "a", "1"]);
    put(&mut cluster.node(0).connect(), "k", b"bytes").expect("sealed");
    (0..3).for_each(|at| await_file_count(cluster.node(at), 1));
    for at in 0..3 {
        cluster.kill9(at);
        fs::remove_file(&files(cluster.options(at).dir())[0]).expect("removed");
    }
    cluster.up_all(0..3);
    for node in (0..3).map(|at| cluster.node(at)) {
        assert!(eventually(TIMEOUT, || is_healthy(node.address(), &["--ready"])));
        assert_eq!(node.info("artifacts_missing"), "1");
    }
}

// Promise: reference/artifacts.md#guarantees
#[test]
#[ignore = "slow"]
fn files_follow_their_keys_to_other_nodes_and_into_a_backup() {
    let [scratch, kept, restored] = [0; 3].map(|_| Scratch::new(Medium::Memory));
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("replicas", "1");
    let cluster = cluster.started();
    let (address, numbers) = (cluster.node(0).address(), 1..=12);
    call_ok(address, &["SET", "a", "1"]);
    let seal = |number: u64| {
        put(
            &mut cluster.node(number as usize % 3).connect(),
            &number.to_string(),
            &content(number),
        )
        .expect("it is sealed");
    };
    (1..=4).for_each(seal);
    let whole = back_up(address, kept.path());
    call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "4"]);
    (5..=8).for_each(seal);
    await_sharded(address, 4, TIMEOUT);
    (9..=12).for_each(seal);
    let held = || (0..3).map(|at| files(cluster.node(at).dir()).len()).collect::<Vec<_>>();
    assert!(
        eventually(TIMEOUT, || held().iter().sum::<usize>() == 12),
        "one node has each: {:?}",
        held()
    );
    for (number, at) in numbers.clone().flat_map(|number| (0..3).map(move |at| (number, at))) {
        assert!(read_ok(cluster.node(at).address(), &number.to_string()) == Some(content(number)));
    }
    let spread = back_up(address, kept.path());
    for number in numbers {
        assert!(mapped(&mut Local::of(cluster.node(1)), &number.to_string()).1 == content(number));
    }
    for (file, count) in [(whole, 4), (spread, 12)] {
        let dir = restored.path().join(count.to_string());
        let said = restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("restored");
        assert!(said.contains(" artifacts as of"), "{said}");
        assert_eq!(check(&dir).0, Some(0));
        let node = NodeOptions::new(&dir).start();
        (1..=count)
            .for_each(|n| assert!(read_ok(node.address(), &n.to_string()) == Some(content(n))));
        await_file_count(&node, count as usize);
        fs::remove_file(&files(node.stop().0.dir())[0]).expect("removed");
        assert!(check(&dir).1.contains("is missing"));
    }
}
