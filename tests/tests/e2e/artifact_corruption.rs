//! Corrupt artifacts are never served.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::artifacts::{content, files, put, read};
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::mount::Mounted;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::node_log::Fault;
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::unix_client::Local;

use crate::artifacts::mapped;
use crate::backup::{back_up, cairn, restore, text};

const TIMEOUT: Duration = Duration::from_secs(60);
static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| content(7));

/// Flips a byte of the node's only artifact.
fn flip(node: &Node) {
    let path = files(node.dir()).remove(0);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("its mode");
    let (file, at) = (File::options().write(true).open(path).expect("writable"), 2_000_000);
    file.write_all_at(&[!BYTES[at]], at as u64).expect("written");
}

#[track_caller]
fn await_intact(node: &Node) {
    let is_whole = || match &files(node.dir())[..] {
        [only] if only.extension().is_none() => fs::read(only).is_ok_and(|it| it == *BYTES),
        _ => false,
    };
    assert!(eventually(TIMEOUT, is_whole), "{:?}\n{}", files(node.dir()), node.log());
}

// Promise: reference/artifacts.md#corruption
#[test]
#[ignore = "slow"]
fn a_flipped_byte_reaches_no_client_peer_or_backup_and_the_file_is_fetched_anew() {
    let [scratch, kept] = [0; 2].map(|_| Scratch::new(Medium::Memory));
    let plan = Cluster::plan(scratch.path());
    let options =
        (0..3).map(|at| plan.options(at).expecting(Fault::Corruption).set("scrub-rate", "0"));
    let mut cluster = Cluster::of(options.collect()).started();
    call_ok(cluster.node(0).address(), &["SET", "a", "1"]);
    put(&mut cluster.node(0).connect(), "k", &BYTES).expect("sealed");
    let all_are_whole = |cluster: &Cluster| (0..3).for_each(|at| await_intact(cluster.node(at)));
    all_are_whole(&cluster);
    // The first node tries to fetch from the second before the third.
    [0, 1].into_iter().for_each(|at| flip(cluster.node(at)));
    assert!(read(&mut cluster.node(0).connect(), "k").expect("readable") == Some(BYTES.clone()));
    assert!(mapped(&mut Local::of(cluster.node(1)), "k").1 == *BYTES);
    all_are_whole(&cluster);
    (0..2).for_each(|at| flip(cluster.node(at)));
    let (file, dir) = (back_up(cluster.node(0).address(), kept.path()), kept.path().join("new"));
    restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("restored");
    assert!(fs::read(&files(&dir)[0]).expect("it is there") == *BYTES);
    assert!(mapped(&mut Local::of(cluster.node(0)), "k").1 == *BYTES);
    assert!(mapped(&mut Local::of(cluster.node(1)), "k").1 == *BYTES);
    all_are_whole(&cluster);
    // No client reads this copy, so the scrubber must find it.
    cluster.kill9(2);
    cluster.set_for(2, "scrub-rate", "200");
    cluster.up(2);
    flip(cluster.node(2));
    await_intact(cluster.node(2));
    assert_eq!(cluster.node(2).info("artifacts_damaged"), "0");
}

// Promise: reference/artifacts.md#corruption
#[test]
#[ignore = "slow"]
fn a_standalone_node_refuses_and_reports_a_corrupt_artifact() {
    let [scratch, kept] = [0; 2].map(|_| Scratch::new(Medium::Memory));
    let mut node = NodeOptions::new(scratch.path()).expecting(Fault::Corruption).start();
    put(&mut node.connect(), "k", &BYTES).expect("sealed");
    flip(&node);
    assert!(eventually(TIMEOUT, || node.info("artifacts_damaged") == "1"), "{}", node.log());
    for _ in 0..2 {
        let refusal = read(&mut node.connect(), "k").expect_err("damaged").to_string();
        assert!(refusal.contains("has found it damaged"), "{refusal}");
        assert!(Local::of(&node).call(&["CAIRN.MAP", "k"]).0.contains("has found it damaged"));
        node = node.kill9().start();
    }
    let (port, to) = (node.address().port().to_string(), kept.path().to_owned());
    let said = cairn(&["backup", "--port", &port, "--to", text(&to)], &[]).stderr;
    assert!(String::from_utf8_lossy(&said).contains("damaged"), "{}", said.escape_ascii());
    put(&mut node.connect(), "k", &BYTES).expect("sealed again");
    assert!(eventually(TIMEOUT, || node.info("artifacts_damaged") == "0"));
}

/// A script that maps a file writable and closes it, then writes through the mapping once it reads
/// a line of input.
const LATE_WRITER: &str = "
import ctypes, os, sys
mmap = ctypes.CDLL(None).mmap
mmap.restype = ctypes.c_void_p
file = os.open(sys.argv[1], os.O_RDWR)
address = mmap(None, ctypes.c_size_t(7), 3, 1, file, ctypes.c_long(0))
os.close(file)
ctypes.memmove(address, b'weights', 7)
print(flush=True)
input()
ctypes.memmove(address, b'changed', 7)
";

// Promise: reference/artifacts.md#guarantees
#[needs(python, mount, overlayfs)]
#[test]
fn on_overlayfs_a_writable_mapping_does_not_reach_a_sealed_artifact() {
    let overlay = Mounted::overlay(Scratch::new(Medium::Memory)).expect("it is mounted");
    let node = NodeOptions::new(&overlay.at().join("data")).set("memory", "16mb").start();
    let (mut local, outside) = (Local::of(&node), overlay.at().join("model"));
    fs::write(&outside, [0; 7]).expect("written");
    drop(local.call(&["CAIRN.CREATE", "k", "7"]));
    let draft = files(node.dir()).remove(0);
    let mut seal = |path: &Path, words: &[&str]| {
        let mut python = Command::new("python3");
        python.args(["-c", LATE_WRITER, text(path)]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut writer = python.spawn().expect("python3");
        BufReader::new(writer.stdout.as_mut().expect("piped"))
            .read_line(&mut String::new())
            .expect("mapped");
        // Retry: a child forked by another test may briefly hold the descriptor.
        assert!(eventually(TIMEOUT, || local.call(words).0 == "+OK"));
        let file = mapped(&mut local, "k").0;
        writer.stdin.as_mut().expect("piped").write_all(b"\n").expect("it waits");
        assert!(writer.wait().expect("it ends").success());
        let mut bytes = [0; 7];
        file.read_exact_at(&mut bytes, 0).expect("readable");
        assert_eq!(&bytes, b"weights", "{words:?}");
    };
    seal(&draft, &["CAIRN.SEAL", "k"]);
    seal(&outside, &["CAIRN.ADOPT", "k", text(&outside)]);
    assert!(!outside.exists());
}
