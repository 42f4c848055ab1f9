//! `cairn backup` and `cairn restore` on a standalone node: backups under load are point-in-time
//! consistent, and incomplete ones are not restored.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cairn_tests::node::{Node, NodeOptions, binary};
use cairn_tests::point_in_time::{Writers, assert_point_in_time};
use cairn_tests::process;
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

/// Runs the binary with nothing in its environment but `env`.
pub(crate) fn cairn(args: &[&str], env: &[(&str, &str)]) -> Output {
    tool::command(args).envs(env.iter().copied()).output().expect("the cairn binary can be run")
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("it is text")
}

/// Returns the `--host` and `--port` flags for a node.
fn at(address: SocketAddr) -> [String; 4] {
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    ["--host".into(), host, "--port".into(), port]
}

/// Backs the node at `address` up into `dir`, and returns the file.
pub(crate) fn back_up(address: SocketAddr, dir: &Path) -> PathBuf {
    let at = at(address);
    let mut args = vec!["backup", "--quiet", "--to", text(dir)];
    args.extend(at.iter().map(String::as_str));
    let output = cairn(&args, &[]);
    assert!(output.status.success(), "{output:?}");
    PathBuf::from(String::from_utf8_lossy(&output.stdout).trim_end())
}

pub(crate) fn restore(args: &[&str], env: &[(&str, &str)]) -> Result<String, String> {
    let output = cairn(&[&["restore"][..], args].concat(), env);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(said) } else { Err(said) }
}

/// Writes about 20 MB, so that a backup takes a while.
fn fill(node: &Node) {
    let (mut conn, value) = (node.connect(), "x".repeat(400));
    for part in 0..50 {
        (0..1000).for_each(|n| conn.queue(&["SET", &format!("old:{part}:{n}"), &value]));
        conn.settle(1000);
    }
}

pub(crate) fn ok(conn: &mut Conn, args: &[&str]) -> String {
    ask(conn, args).text()
}

// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn a_backup_under_load_is_point_in_time_consistent() {
    let (here, there, files) =
        (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(here.path()).set("requirepass", "secret").start();
    let address = node.address();
    let refused = node.connect().call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered");
    assert!(refused.text().starts_with("NOAUTH"), "{refused:?}");
    let mut conn = node.connect();
    ok(&mut conn, &["AUTH", "secret"]);
    ok(&mut conn, &["CONFIG", "SET", "requirepass", ""]);
    fill(&node);
    ok(&mut conn, &["SELECT", "3"]);
    ok(&mut conn, &["RPUSH", "list", "a", "b"]);
    ok(&mut conn, &["SET", "brief", "x", "PX", "300"]);
    ok(&mut conn, &["SET", "long", &"z".repeat(2_000_000), "EX", "1000"]);
    ok(&mut conn, &["CONFIG", "SET", "hash-max-listpack-entries", "3"]);
    ok(&mut conn, &["CAIRN.SNAPSHOT", "CREATE", "early"]);

    let writers = Writers::start(&[address, address]);
    assert!(process::eventually(Duration::from_secs(20), || {
        writers.acknowledged().iter().all(|done| *done > 500)
    }));
    let least = writers.acknowledged();
    let file = back_up(address, files.path());
    let most = writers.acknowledged();
    let kept = fs::metadata(&file).expect("it is there");
    assert!(kept.len() > 20_000_000, "{kept:?}");
    writers.stop();

    let dir = there.path().join("new");
    restore(&["--from", text(&file), "--dir", text(&dir)], &[]).expect("it is restored");
    // A second restore would overwrite a node's data. With `--once` it is a no-op.
    let refused = restore(&["--from", text(&file), "--dir", text(&dir)], &[]);
    assert!(refused.expect_err("it has a node").contains("is not empty"));
    restore(&["--from", text(&file), "--dir", text(&dir), "--once"], &[]).expect("nothing to do");

    let new = NodeOptions::new(&dir).start();
    // Each writer may have had one more transaction in flight.
    let most: Vec<u64> = most.iter().map(|most| most + 1).collect();
    assert_point_in_time(new.address(), &least, &most);
    let mut conn = new.connect();
    assert_eq!(ok(&mut conn, &["GET", "old:49:999"]), "x".repeat(400));
    assert_eq!(ok(&mut conn, &["DBSIZE"]), (50_000 + 2 * 401 + 1).to_string());
    ok(&mut conn, &["SELECT", "3"]);
    assert_eq!(ok(&mut conn, &["LLEN", "list"]), "2");
    assert_eq!(ok(&mut conn, &["EXISTS", "brief"]), "0", "it has expired since");
    assert_eq!(ok(&mut conn, &["STRLEN", "long"]), "2000000");
    assert!(ok(&mut conn, &["TTL", "long"]).parse::<i64>().expect("a number") > 900);
    assert_eq!(new.info("snapshots"), "1");
    let limit = conn.call(&["CONFIG", "GET", "hash-max-listpack-entries"]).expect("answered");
    assert_eq!(limit.items()[1].text(), "3");
    ok(&mut conn, &["SELECT", "0"]);
    ok(&mut conn, &["SET", "new", "life"]);
    let options = new.kill9();
    assert_eq!(ok(&mut options.start().connect(), &["GET", "new"]), "life");
}

// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn corrupt_truncated_or_oversized_backups_are_not_restored() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(&scratch.path().join("here")).start();
    fill(&node);
    let file = back_up(node.address(), scratch.path());
    let whole = fs::read(&file).expect("it is there");
    assert!(
        restore(&["--check", "--from", text(&file)], &[]).expect("it is whole").contains("whole")
    );
    let dir = scratch.path().join("there");
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    for (bytes, said) in [(&whole[..whole.len() - 1], "is truncated"), (&damaged[..], "is damaged")]
    {
        assert_no_node(bytes, said, &dir);
    }
    // Use environment variables, as an image without a shell does.
    let env = [("CAIRN_RESTORE_FROM", text(&file)), ("CAIRN_DIR", text(&dir))];
    let refused = restore(&[], &[&env[..], &[("CAIRN_MEMORY", "16mb")]].concat());
    assert!(refused.expect_err("it does not fit").contains("--memory"));
    restore(&[], &[&env[..], &[("CAIRN_MEMORY", "64mb")]].concat()).expect("it fits");
    let small = NodeOptions::new(&dir).set("memory", "64mb").start();
    assert_eq!(ok(&mut small.connect(), &["DBSIZE"]), "50000");
    ok(&mut small.connect(), &["SET", "there is", "room"]);
}

/// Asserts that restoring `bytes` fails with `said` and leaves no node in `dir`.
#[track_caller]
pub(crate) fn assert_no_node(bytes: &[u8], said: &str, dir: &Path) {
    let bad = dir.with_extension("bad");
    fs::write(&bad, bytes).expect("written");
    for args in [&["--check"][..], &["--dir", text(dir)]] {
        let refused = restore(&[&["--from", text(&bad)][..], args].concat(), &[]);
        let refused = refused.expect_err("it is no backup");
        assert!(refused.contains(said) && refused.contains(text(&bad)), "{refused}");
    }
    // The directory is unchanged, except for the lock file.
    let left = fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.file_name());
    assert_eq!(left.collect::<Vec<_>>(), ["cairn.lock"]);
}

/// Simulates a machine failure during a restore.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn an_interrupted_restore_is_refused_and_can_be_retried() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(&scratch.path().join("here")).start();
    fill(&node);
    let file = back_up(node.address(), scratch.path());
    let dir = scratch.path().join("there");
    // The restore hangs, because its stdin never reaches EOF.
    let mut stuck = Command::new(binary())
        .args(["restore", "--quiet", "--from", "-", "--dir", text(&dir)])
        .env_clear()
        .stdin(Stdio::piped())
        .spawn()
        .expect("it starts");
    let bytes = fs::read(&file).expect("it is there");
    let mut input = stuck.stdin.take().expect("piped");
    std::io::Write::write_all(&mut input, &bytes[..bytes.len() / 2]).expect("taken");
    let has_begun = || dir.join("shard-0.pool.incoming").exists();
    assert!(process::eventually(Duration::from_secs(20), has_begun));
    stuck.kill().expect("a child of ours");
    stuck.wait().expect("it ends");
    for options in [NodeOptions::new(&dir), NodeOptions::new(&dir).set("join", "127.0.0.1:1")] {
        let refusal = options.set("cluster-secret", "x").try_start().expect_err("it is not whole");
        assert!(refusal.text.contains("did not finish"), "{}", refusal.text);
    }
    restore(&["--once", "--from", text(&file), "--dir", text(&dir)], &[]).expect("it is restored");
    assert_eq!(ok(&mut NodeOptions::new(&dir).start().connect(), &["DBSIZE"]), "50000");
}

/// A stalled backup pins overwritten blocks. It is aborted rather than cause evictions.
#[test]
#[ignore = "slow"]
fn a_stalled_backup_yields_to_writers() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path())
        .set("memory", "32mb")
        .set("maxmemory-policy", "allkeys-lru")
        .start();
    fill(&node);
    let mut taker = node.connect();
    let about = taker.call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered");
    assert!(!about.is_error(), "{about:?}");
    let second = node.connect().call(&["CAIRN.BACKUP", "BEGIN"]).expect("answered");
    assert!(second.text().contains("another backup"), "{second:?}");
    assert_eq!(
        taker.call(&["CAIRN.BACKUP", "NEXT"]).expect("answered").bytes().map(<[u8]>::len),
        Some(4368)
    );
    // The pinned and the new data do not both fit.
    let (mut conn, value) = (node.connect(), "y".repeat(400));
    for _ in 0..2 {
        for part in 0..50 {
            (0..1000).for_each(|n| conn.queue(&["SET", &format!("old:{part}:{n}"), &value]));
            conn.flush().expect("the node takes a pipeline");
            (0..1000).for_each(|_| assert_eq!(conn.receive().expect("a reply").text(), "OK"));
        }
    }
    assert_eq!(ok(&mut conn, &["DBSIZE"]), "50000", "nothing had to go for a backup's sake");
    let over = taker.call(&["CAIRN.BACKUP", "NEXT"]).expect("answered");
    assert!(over.text().contains("writers needed the space"), "{over:?}");
    let none = taker.call(&["CAIRN.BACKUP", "NEXT"]).expect("answered");
    assert!(none.text().contains("CAIRN.BACKUP BEGIN"), "{none:?}");
    restore(&["--check", "--from", text(&back_up(node.address(), scratch.path()))], &[])
        .expect("another one is whole");
}
