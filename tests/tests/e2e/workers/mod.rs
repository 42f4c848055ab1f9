//! Workers built on third-party libraries, one program each in this folder. No task may be lost, on
//! a standalone node or when the leader of three nodes is killed.
//!
//! By default each program runs a few tasks while its leader is killed. `CAIRN_WORKERS_ROUNDS`
//! enables longer runs. `CAIRN_WORKERS_ON=redis` runs the programs against redis-server, to
//! identify failures that are not Cairn's.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::balancer::Balancer;
use cairn_tests::cluster::Cluster;
use cairn_tests::external_programs;
use cairn_tests::node::standalone_node;
use cairn_tests::process;
use cairn_tests::process::setting;
use cairn_tests::redis_process::Peer;
use cairn_tests::scratch::{Medium, Scratch};

/// Timeout for one program with the default number of tasks.
const TIMEOUT: Duration = Duration::from_secs(240);

#[needs(python)]
#[test]
fn celery_works() {
    work("celery_tasks.py");
}

#[needs(python)]
#[test]
fn dramatiq_works() {
    work("dramatiq_tasks.py");
}

#[needs(python)]
#[test]
fn huey_works() {
    work("huey_tasks.py");
}

#[needs(python)]
#[test]
fn rq_works() {
    work("rq_jobs.py");
}

#[needs(python)]
#[test]
fn bullmq_works() {
    work("bullmq_jobs.py");
}

#[needs(python)]
#[test]
fn taskiq_works_on_streams() {
    work("taskiq_tasks.py");
}

#[needs(python)]
#[test]
fn redis_py_locks_and_listens() {
    work("redis_py_locks.py");
}

#[needs(python)]
#[test]
fn redlock_locks() {
    work("pottery_redlock.py");
}

#[needs(python)]
#[test]
fn socket_io_reaches_clients_of_other_servers() {
    work("socketio_rooms.py");
}

#[needs(python)]
#[test]
fn rate_limits_are_enforced() {
    work("limits_windows.py");
}

/// Runs a program with a leader kill. With `CAIRN_WORKERS_ROUNDS`, each round runs it first without
/// faults and then with the kill, using `CAIRN_WORKERS_TASKS` tasks.
fn work(name: &str) {
    let program = Program::find(name);
    let on_redis = std::env::var("CAIRN_WORKERS_ON").is_ok_and(|server| server == "redis");
    let rounds = setting("CAIRN_WORKERS_ROUNDS").unwrap_or(usize::from(on_redis));
    if rounds == 0 {
        return on_a_cluster(&program, 0);
    }
    for round in 0..rounds {
        if on_redis {
            on_redis_server(&program);
        } else {
            on_a_node(&program);
            on_a_cluster(&program, round);
        }
    }
}

fn on_a_node(program: &Program) {
    let (_scratch, node) = standalone_node();
    program.run(node.address(), "calm", || {});
}

/// Kills the leader halfway. In even rounds the program is connected to the leader and loses its
/// connections. In odd rounds it is connected to a follower, which must find the new leader.
fn on_a_cluster(program: &Program, round: usize) {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let mut addresses = cluster.addresses();
    addresses.rotate_left((leader + round % 2) % 3);
    let balancer = Balancer::start(addresses);
    program.run(balancer.address(), "trouble", || cluster.kill9(leader));
    cluster.up(leader);
    cluster.assert_equal();
}

/// Kills redis-server halfway too, and restarts it with all acknowledged writes.
fn on_redis_server(program: &Program) {
    let redis = external_programs::program("redis-server");
    let scratch = Scratch::new(Medium::Memory);
    let start = |mood: &str| {
        let dir = scratch.path().join(mood);
        std::fs::create_dir_all(&dir).expect("our own directory");
        Peer::start(&redis, &dir, &["--appendonly", "yes", "--appendfsync", "always"])
    };
    let peer = start("calm");
    program.run(peer.address(), "calm", || {});
    let mut peer = Some(start("trouble"));
    let address = |peer: &Option<Peer>| peer.iter().map(Peer::address).collect();
    let balancer = Balancer::start(address(&peer));
    program.run(balancer.address(), "trouble", || {
        peer.take().expect("it runs").kill9();
        peer = Some(start("trouble"));
        balancer.set_servers(address(&peer));
    });
}

/// A program in this folder, and a Python environment with its dependencies.
struct Program {
    python: PathBuf,
    path: PathBuf,
}

impl Program {
    fn find(name: &str) -> Program {
        let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e");
        let base = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let requirements = tests.join("clients/requirements.txt");
        let imports = "bullmq, celery, dramatiq, huey, limits, pottery, redis, rq, socketio, taskiq_redis, werkzeug";
        let python = external_programs::python_with_all(base, &requirements, imports);
        Program { python, path: tests.join("workers").join(name) }
    }

    /// Runs the program, calls `trouble` halfway, and asserts that the program succeeds.
    fn run(&self, server: SocketAddr, mood: &str, trouble: impl FnOnce()) {
        let tasks = setting("CAIRN_WORKERS_TASKS").unwrap_or(60).to_string();
        let mut command = Command::new(&self.python);
        command.args(["-B".as_ref(), self.path.as_os_str()]);
        command.args([&server.to_string(), &tasks, mood]);
        // Its workers share its process group and are killed with it.
        command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = Running(command.spawn().expect("Python runs"));
        let mut errors = running.0.stderr.take().expect("stderr is piped");
        let collector = std::thread::spawn(move || {
            let mut text = Vec::new();
            // A read error only truncates the diagnostics.
            let _ = errors.read_to_end(&mut text);
            String::from_utf8_lossy(&text).into_owned()
        });
        let mut lines = BufReader::new(running.0.stdout.take().expect("stdout is piped")).lines();
        let is_half_way = lines.any(|line| line.is_ok_and(|line| line == "half way"));
        if is_half_way {
            trouble();
        }
        let status = process::wait(&mut running.0, TIMEOUT);
        drop(running);
        let errors = collector.join().expect("the collector does not panic");
        let is_well = is_half_way && status.is_some_and(|status| status.success());
        assert!(is_well, "{} ({mood}): {status:?}\n{errors}", self.path.display());
    }
}

/// Kills a program's process group on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Usually all processes have already exited.
        let kill = format!("kill -KILL -{} 2>/dev/null", self.0.id());
        let _ = Command::new("sh").args(["-c", &kill]).status();
        let _ = self.0.wait();
    }
}
