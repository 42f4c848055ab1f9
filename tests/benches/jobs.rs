//! Job throughput of BullMQ, Celery and RQ on one node and on three, compared with redis-server.
//!
//! One Python process (`jobs.py`) enqueues and runs no-op jobs. That process is the bottleneck, so
//! server CPU time is the better measure. For three nodes it is their sum, and the client connects
//! to the leader.
//!
//! `cargo bench -p cairn-tests --bench jobs`; `CAIRN_BENCH_ROUNDS` (3), `CAIRN_BENCH_ONLY` (a
//! library's name), `CAIRN_VALKEY` and `CAIRN_OLD` as for `coordination`.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use cairn_tests::bench::servers::in_memory;
use cairn_tests::bench::{Table, conditions, is_wanted, median, rounds};
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::external_programs;
use cairn_tests::node::Node;
use cairn_tests::process::cpu_seconds;
use cairn_tests::scratch::{Medium, Scratch};

/// Each library, with its number of jobs per measurement.
const LIBRARIES: [(&str, u32); 3] = [("bullmq", 2000), ("celery", 600), ("rq", 400)];

fn main() {
    println!("{}\n", conditions(Medium::Memory));
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let requirements = tests.join("tests/e2e/clients/requirements.txt");
    let base = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let python = external_programs::python_with_all(base, &requirements, "bullmq, celery, rq");
    let Some(lone) = in_memory() else { return };
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let pids = cluster.nodes.iter().flatten().map(Node::pid).collect();
    let mut servers: Vec<_> =
        lone.iter().map(|one| (one.name, one.address, vec![one.pid])).collect();
    servers.push(("cairn, three nodes", cluster.node(cluster.leader()).address(), pids));

    let mut table = Table::new(&["", "server", "jobs/s", "CPU us/job"]);
    for (library, count) in LIBRARIES.into_iter().filter(|(name, _)| is_wanted(name)) {
        let mut samples = vec![Vec::new(); servers.len()];
        for round in 0..rounds(3) as usize {
            for at in (0..servers.len()).map(|turn| (round + turn) % servers.len()) {
                let mut program = Command::new(&python);
                program.arg(tests.join("benches/jobs.py")).arg(library);
                samples[at].push(work(program, servers[at].1, &servers[at].2, count));
            }
        }
        for ((name, ..), samples) in servers.iter().zip(samples) {
            let of =
                |at: usize| format!("{:.0}", median(samples.iter().map(|it| it[at]).collect()));
            table.row(vec![library.to_owned(), (*name).to_owned(), of(0), of(1)]);
        }
    }
    table.print();
}

/// Runs the program against an empty server. Returns jobs per second and server CPU microseconds
/// per job.
fn work(mut program: Command, address: SocketAddr, pids: &[u32], count: u32) -> [f64; 2] {
    call_ok(address, &["FLUSHALL"]);
    program.args([address.to_string(), count.to_string()]).stdout(Stdio::piped());
    let mut running = program.spawn().expect("Python runs");
    let mut lines = BufReader::new(running.stdout.take().expect("stdout is piped")).lines();
    let [(start, cpu_before), (end, cpu_after)] = ["ready", "done"].map(|word| {
        assert!(lines.any(|line| line.is_ok_and(|line| line == word)), "it never said {word}");
        (Instant::now(), pids.iter().map(|pid| cpu_seconds(*pid)).sum::<f64>())
    });
    assert!(running.wait().expect("it was started").success());
    let count = f64::from(count);
    [count / (end - start).as_secs_f64(), (cpu_after - cpu_before) * 1e6 / count]
}
