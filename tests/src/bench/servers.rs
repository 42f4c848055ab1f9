//! Compares the cost of operations across servers, with interleaved measurements.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use super::{Table, median, rounds, valkey};
use crate::external_programs::{self, REDIS_REMEDY};
use crate::node::{Node, NodeOptions, binary};
use crate::process::cpu_seconds;
use crate::redis_process::Peer;
use crate::scratch::{Medium, Scratch};

/// A server under measurement.
#[derive(Debug)]
pub struct Server {
    /// A short name for result tables.
    pub name: &'static str,
    /// The client address.
    pub address: SocketAddr,
    /// The TLS port to measure, or 0.
    pub tls_port: u16,
    /// The server's process id.
    pub pid: u32,
    _process: Process,
    _dir: Scratch,
}

/// Keeps the server running until dropped.
#[derive(Debug)]
enum Process {
    Cairn { _node: Node },
    Peer { _peer: Peer },
}

impl Server {
    /// Starts Cairn with its data in `dir`.
    pub fn cairn(dir: Scratch, options: &NodeOptions) -> Server {
        let node = options.start();
        let (address, pid) = (node.address(), node.pid());
        let _process = Process::Cairn { _node: node };
        Server { name: "cairn", address, tls_port: 0, pid, _process, _dir: dir }
    }

    /// Starts redis-server or valkey-server with these options and its data in `dir`.
    pub fn peer(name: &'static str, program: &Path, dir: Scratch, args: &[&str]) -> Server {
        let peer = Peer::start(program, dir.path(), args);
        let (address, pid) = (peer.address(), peer.pid());
        Server {
            name,
            address,
            tls_port: 0,
            pid,
            _process: Process::Peer { _peer: peer },
            _dir: dir,
        }
    }
}

/// `maxclients` of the [`in_memory`] servers.
const CLIENTS: &str = "11000";

/// Starts the servers to compare in memory: Cairn with its log, the older build in `CAIRN_OLD` if
/// set, and redis-server and Valkey without persistence. Valkey is optional. If redis-server is
/// missing, prints why and returns `None`.
pub fn in_memory() -> Option<Vec<Server>> {
    let redis = external_programs::find("redis-server", REDIS_REMEDY)?;
    let cairn = |name, program: &Path| {
        let dir = Scratch::new(Medium::Memory);
        let options = NodeOptions::new(dir.path()).set("maxclients", CLIENTS).set("memory", "2gb");
        Server { name, ..Server::cairn(dir, &options.program(program)) }
    };
    let mut servers = vec![cairn("cairn", binary())];
    servers.extend(std::env::var_os("CAIRN_OLD").map(|old| cairn("old", Path::new(&old))));
    for (name, program) in [("redis", Some(redis)), ("valkey", valkey())] {
        let args = ["--save", "", "--appendonly", "no", "--maxclients", CLIENTS];
        let start =
            |program: &Path| Server::peer(name, program, Scratch::new(Medium::Memory), &args);
        servers.extend(program.as_deref().map(start));
    }
    Some(servers)
}

/// The result of a run.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Operations per second.
    pub per_second: f64,
    /// Server CPU time per operation.
    pub cpu_us: f64,
}

impl Sample {
    /// Measures `work`, which runs `operations` operations on `server`.
    pub fn of<T>(server: &Server, operations: u64, work: impl FnOnce() -> T) -> (T, Sample) {
        let (start, cpu) = (Instant::now(), cpu_seconds(server.pid));
        let worked = work();
        let (took, cpu) = (start.elapsed().as_secs_f64(), cpu_seconds(server.pid) - cpu);
        let operations = operations as f64;
        (worked, Sample { per_second: operations / took, cpu_us: cpu * 1e6 / operations })
    }
}

/// A table that compares the cost of operations in Cairn and other servers.
#[derive(Debug, Default)]
pub struct Comparison(Option<Table>);

impl Comparison {
    /// Measures all servers, rotating their order each round. Adds a row with the first server's
    /// medians, and its throughput and operations per CPU second relative to each other server.
    pub fn add(&mut self, name: &str, servers: &[Server], run: impl Fn(&Server) -> Sample) {
        let mut samples: Vec<Vec<Sample>> = vec![Vec::new(); servers.len()];
        for round in 0..rounds(3) as usize {
            for turn in 0..servers.len() {
                let at = (round + turn) % servers.len();
                samples[at].push(run(&servers[at]));
            }
        }
        let own = median_of(&samples[0]);
        // The machine's speed drifts, so only samples of the same round are compared.
        let ratios = samples[1..].iter().flat_map(|other| {
            let pairs = || samples[0].iter().zip(other);
            let speeds = pairs().map(|(own, other)| own.per_second / other.per_second);
            let costs = pairs().map(|(own, other)| other.cpu_us / own.cpu_us);
            [median(speeds.collect()), median(costs.collect())]
        });
        let numbers = [own.per_second / 1e3, own.cpu_us].into_iter().chain(ratios);
        let row: Vec<String> =
            [name.to_owned()].into_iter().chain(numbers.map(|it| format!("{it:.2}"))).collect();
        eprintln!("{}", row.join("  "));
        self.0.get_or_insert_with(|| heading(servers)).row(row);
    }

    /// Prints the comparison with [`Table::print`].
    pub fn print(&self) {
        self.0.iter().for_each(Table::print);
    }
}

fn median_of(samples: &[Sample]) -> Sample {
    let of = |field: fn(&Sample) -> f64| median(samples.iter().map(field).collect());
    Sample { per_second: of(|sample| sample.per_second), cpu_us: of(|sample| sample.cpu_us) }
}

fn heading(servers: &[Server]) -> Table {
    let others: Vec<String> =
        servers[1..].iter().map(|other| format!("vs {}", other.name)).collect();
    let others = others.iter().flat_map(|other| [other, "per CPU"]);
    Table::new(&["", "k ops/s", "CPU us/op"].into_iter().chain(others).collect::<Vec<_>>())
}
