//! Third-party clients: redis-cli, redis-benchmark and redis-py. Their writes are verified after a
//! kill -9.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cairn_needs::needs;
use cairn_tests::external_programs;
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::scratch::{Medium, Scratch};

fn output(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs a client, asserts that it succeeds, and returns its output.
fn printed(command: &mut Command) -> String {
    let output = output(command);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{text}\n{errors}", output.status);
    text
}

fn at(program: &Path, node: &Node) -> Command {
    let mut command = Command::new(program);
    command.args(["-h", "127.0.0.1", "-p", &node.address().port().to_string()]);
    command
}

#[needs(redis_tools)]
#[test]
#[ignore = "slow"]
fn redis_cli_works_in_both_protocols_and_its_writes_survive_a_kill() {
    let cli = external_programs::program("redis-cli");
    let (_scratch, mut node) = standalone_node();
    for flag in ["-2", "-3"] {
        let ask = |node: &Node, words: &[&str]| printed(at(&cli, node).arg(flag).args(words));
        assert_eq!(ask(&node, &["PING"]), "PONG\n");
        assert_eq!(ask(&node, &["SET", "greeting", "hello"]), "OK\n");
        assert_eq!(ask(&node, &["INCRBY", "counter", "41"]).trim(), "41");
        assert_eq!(ask(&node, &["APPEND", "greeting", " world"]).trim(), "11");
        assert_eq!(ask(&node, &["-n", "3", "SET", "elsewhere", "3"]), "OK\n");
        node = node.kill9().start();
        assert_eq!(ask(&node, &["GET", "greeting"]), "hello world\n");
        assert_eq!(ask(&node, &["GET", "counter"]), "41\n");
        assert_eq!(ask(&node, &["-n", "3", "GET", "elsewhere"]), "3\n");
        assert_eq!(ask(&node, &["GET", "elsewhere"]), "\n");
        assert_eq!(ask(&node, &["FLUSHALL"]), "OK\n");
    }
}

#[needs(redis_tools)]
#[test]
fn redis_cli_scans_and_takes_pipes_and_docs() {
    let cli = external_programs::program("redis-cli");
    let (scratch, node) = standalone_node();
    let lines: String = (0..500).map(|i| format!("SET key:{i} {i}\r\n")).collect();
    let input = scratch.path().join("commands.txt");
    std::fs::write(&input, lines).expect("our own directory");
    let file = std::fs::File::open(&input).expect("just written");
    let text = printed(at(&cli, &node).arg("--pipe").stdin(file));
    assert!(text.contains("errors: 0, replies: 500"), "{text}");
    let scanned = printed(at(&cli, &node).args(["--scan", "--pattern", "key:*"]));
    assert_eq!(scanned.lines().count(), 500);
    let docs = printed(at(&cli, &node).args(["COMMAND", "DOCS", "GET"]));
    assert!(docs.contains("summary"), "{docs}");
    let info = printed(at(&cli, &node).args(["INFO", "keyspace"]));
    assert!(info.contains("db0:keys=500"), "{info}");
}

#[needs(redis_tools)]
#[test]
#[ignore = "slow"]
fn redis_benchmark_runs_and_what_it_wrote_survives() {
    let benchmark = external_programs::program("redis-benchmark");
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        for pipeline in ["1", "16"] {
            let args =
                ["-t", "ping,set,get,incr,mset", "-n", "3000", "-c", "20", "-r", "500", "-q"];
            let text = printed(at(&benchmark, &node).args(args).args(["-P", pipeline]));
            let results = text.replace('\r', "\n");
            for test in ["PING_INLINE", "PING_MBULK", "SET:", "GET:", "INCR:", "MSET"] {
                let found = results
                    .lines()
                    .any(|line| line.starts_with(test) && line.contains("requests per second"));
                assert!(found, "no result for {test} in: {results}");
            }
            assert!(!results.contains("rror"), "{results}");
        }
        let before = state(&node);
        let node = node.kill9().start();
        assert!(!before.is_empty());
        assert_eq!(before, state(&node), "what redis-benchmark wrote has changed");
    }
}

/// Returns all keys and their values, sorted by key.
fn state(node: &Node) -> Vec<(String, String)> {
    let mut conn = node.connect();
    let keys = conn.call(&["KEYS", "*"]).expect("a reply");
    let mut names: Vec<String> = keys.items().iter().map(|key| key.text()).collect();
    names.sort();
    let values = names.iter().map(|name| conn.call(&["GET", name]).expect("a reply").text());
    let values: Vec<String> = values.collect();
    names.into_iter().zip(values).collect()
}

#[needs(python)]
#[test]
fn redis_py_works_in_both_protocols_and_its_writes_survive_a_kill() {
    let base = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let python = external_programs::python_with(base, "redis");
    let script = base.join("redis_py.py");
    std::fs::write(&script, include_str!("redis_py.py")).expect("cargo's own directory");
    for protocol in ["2", "3"] {
        let (_scratch, node) = standalone_node();
        let run = |node: &Node, phase: &str| {
            let port = node.address().port().to_string();
            printed(Command::new(&python).arg(&script).args([&port, protocol, phase]))
        };
        assert_eq!(run(&node, "methods").trim(), "ok");
        assert_eq!(run(&node, "leave").trim(), "ok");
        let node = node.kill9().start();
        assert_eq!(run(&node, "find").trim(), "ok");
    }
}

/// A script in this folder, and a Python environment with its dependencies.
struct Script {
    python: PathBuf,
    path: PathBuf,
}

impl Script {
    fn find(name: &str) -> Script {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/clients");
        let base = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let imports = "redis, flask_session, langchain_community.chat_message_histories.redis";
        let python =
            external_programs::python_with_all(base, &folder.join("requirements.txt"), imports);
        Script { python, path: folder.join(name) }
    }

    /// Runs the script and asserts that it succeeds.
    fn run(&self, node: &Node, words: &[&str]) {
        let port = node.address().port().to_string();
        let mut command = Command::new(&self.python);
        // `-B` keeps bytecode files out of the source tree.
        command.args(["-B".as_ref(), self.path.as_os_str()]).arg(port).args(words);
        assert_eq!(printed(&mut command).trim(), "ok");
    }
}

#[needs(python)]
#[test]
fn redis_py_knows_the_collections_and_transactions_in_both_protocols_also_after_a_kill() {
    let script = Script::find("redis_py_collections.py");
    for protocol in ["2", "3"] {
        let (_scratch, node) = standalone_node();
        script.run(&node, &[protocol, "methods"]);
        script.run(&node, &[protocol, "leave"]);
        let node = node.kill9().start();
        script.run(&node, &[protocol, "find"]);
    }
}

#[needs(python)]
#[test]
fn redis_py_publishes_and_subscribes_in_both_protocols() {
    let script = Script::find("redis_py_pubsub.py");
    let (_scratch, node) = standalone_node();
    ["2", "3"].iter().for_each(|protocol| script.run(&node, &[protocol]));
}

#[needs(python)]
#[test]
fn web_sessions_survive_a_kill() {
    let script = Script::find("sessions.py");
    let scratch = Scratch::new(Medium::Memory);
    let cookies = scratch.path().join("cookies.json").display().to_string();
    let node = NodeOptions::new(&scratch.path().join("data")).start();
    script.run(&node, &["leave", &cookies]);
    let node = node.kill9().start();
    script.run(&node, &["find", &cookies]);
}

#[needs(python)]
#[test]
fn conversations_survive_a_kill() {
    let script = Script::find("chat_history.py");
    let (_scratch, node) = standalone_node();
    script.run(&node, &["leave"]);
    let node = node.kill9().start();
    script.run(&node, &["find"]);
}
