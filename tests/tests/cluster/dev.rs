//! `cairn dev` starts three nodes with one command, stops them all on Ctrl-C, and keeps their data
//! between runs.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_tests::cluster::call_ok;
use cairn_tests::node::binary;
use cairn_tests::node_log::NodeLog;
use cairn_tests::ports::{self, PEER_PORT_OFFSET};
use cairn_tests::process;
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `cairn dev` with `nodes` nodes, and reads its startup output.
fn dev(dir: &Path, base: u16, nodes: &str) -> (Child, Vec<String>) {
    // Under `nohup`, children would inherit an ignored SIGHUP.
    let mut child = Command::new("env")
        .arg("--default-signal=HUP")
        .arg(binary())
        .env("CAIRN_HTTP_PORT", "0")
        .args(["dev", "--nodes", nodes, "--memory", "64mb", "--port", &base.to_string(), "--dir"])
        .arg(dir)
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let out = BufReader::new(child.stdout.take().expect("its output"));
    let mut lines = Vec::new();
    for line in out.lines() {
        lines.push(line.expect("text"));
        if lines.last().is_some_and(|line| line.contains("Ctrl-C")) {
            break;
        }
    }
    (child, lines)
}

/// Extracts the pids from the output of `cairn dev`.
fn pids(lines: &[String]) -> Vec<u32> {
    let pid = |line: &String| line.split("pid ").nth(1)?.split(' ').next()?.parse().ok();
    lines.iter().filter_map(pid).collect()
}

fn is_there(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// Fails if one of the three nodes has logged a fault.
fn check_logs(dir: &Path) {
    for number in 1..=3 {
        let log = std::fs::File::open(dir.join(format!("node-{number}.log")));
        drop(NodeLog::collect(log.expect("a node's log"), &[]));
    }
}

fn assert_gone(pids: &[u32]) {
    pids.iter().for_each(|pid| assert!(!is_there(*pid), "{pid} is left behind"));
}

#[test]
fn one_command_runs_three_nodes_and_ctrl_c_ends_them() {
    let scratch = Scratch::new(Medium::Memory);
    let base = ports::claim(3);
    let address = |at: u16| SocketAddr::from(([127, 0, 0, 1], base + at));
    let (mut first, lines) = dev(scratch.path(), base, "3");
    let pids_found = pids(&lines);
    assert_eq!(pids_found.len(), 3, "{lines:?}");
    let console = lines.iter().find_map(|line| line.split_once("http://")?.1.strip_suffix('/'));
    let console =
        console.and_then(|at| at.parse::<SocketAddr>().ok()).expect("the console's address");
    TcpStream::connect(console).expect("it is there");
    call_ok(address(0), &["SET", "key", "value"]);
    assert_eq!(call_ok(address(2), &["GET", "key"]).text(), "value");
    process::signal(pids_found[1], "KILL");
    call_ok(address(2), &["SET", "key", "later"]);
    process::signal(first.id(), "INT");
    let status = process::wait(&mut first, TIMEOUT).expect("it ends");
    assert!(status.success(), "{status}");
    assert_gone(&pids_found);

    // A restart may use different ports.
    let base = ports::claim(3);
    let (mut again, lines) = dev(scratch.path(), base, "3");
    let second = SocketAddr::from(([127, 0, 0, 1], base + 1));
    assert_eq!(call_ok(second, &["GET", "key"]).text(), "later", "{lines:?}");
    // Simulate closing the terminal.
    process::signal(again.id(), "HUP");
    assert!(process::wait(&mut again, TIMEOUT).is_some_and(|status| status.success()));
    assert_gone(&pids(&lines));
    check_logs(scratch.path());
}

#[test]
#[ignore = "slow"]
fn one_node_grows_into_three_and_none_outlives_the_command() {
    let scratch = Scratch::new(Medium::Memory);
    let base = ports::claim(3);
    let address = |at: u16| SocketAddr::from(([127, 0, 0, 1], base + at));
    let end = |mut child: Child, signal: &str, lines: &[String]| {
        process::signal(child.id(), signal);
        process::wait(&mut child, TIMEOUT).expect("it ends");
        let are_gone = || pids(lines).iter().all(|pid| !is_there(*pid));
        assert!(process::eventually(TIMEOUT, are_gone), "{lines:?}");
    };
    let (child, lines) = dev(scratch.path(), base, "1");
    call_ok(address(0), &["SET", "key", "of one"]);
    end(child, "KILL", &lines);
    let (child, lines) = dev(scratch.path(), base, "3");
    assert_eq!(call_ok(address(2), &["GET", "key"]).text(), "of one");
    end(child, "KILL", &lines);
    check_logs(scratch.path());
    let said = dev_failure(scratch.path(), base, &["--nodes", "1"]);
    assert!(said.contains("--nodes 3"), "{said}");
}

/// Runs a `cairn dev` that must fail, and returns its standard error.
fn dev_failure(dir: &Path, base: u16, args: &[&str]) -> String {
    let out = Command::new(binary())
        .env("CAIRN_HTTP_PORT", "no")
        .args(["dev", "--port", &base.to_string()])
        .args(args)
        .arg("--dir")
        .arg(dir)
        .output()
        .expect("it runs");
    assert!(!out.status.success());
    String::from_utf8_lossy(&out.stderr).into_owned()
}

#[test]
fn a_node_that_does_not_start_is_shown_with_its_reason() {
    let scratch = Scratch::new(Medium::Memory);
    let said = dev_failure(scratch.path(), ports::claim(3), &["--memory", "1"]);
    // All nodes fail, and any may be reported first.
    let is_named = (1..=3).any(|node| said.contains(&format!("node-{node} exited")));
    assert!(is_named && said.contains("--memory"), "{said}");
}

#[test]
fn a_port_that_is_taken_is_named_before_anything_is_made() {
    let scratch = Scratch::new(Medium::Memory);
    let (base, dir) = (ports::claim(3), scratch.path().join("dev"));
    let taken = TcpListener::bind(("127.0.0.1", base + 1)).expect("a free port");
    let said = dev_failure(&dir, base, &[]);
    assert!(said.contains(&taken.local_addr().expect("an address").to_string()), "{said}");
    let base = ports::claim(3);
    let _taken = UdpSocket::bind(("127.0.0.1", base + 2 + PEER_PORT_OFFSET)).expect("a free port");
    let said = dev_failure(&dir, base, &[]);
    assert!(said.contains(&(base + 2 + PEER_PORT_OFFSET).to_string()) && !dir.exists(), "{said}");
}
