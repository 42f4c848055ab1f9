//! Operations per CPU second, from a standalone node to 16 shards on three nodes, compared with
//! Redis Cluster.
//!
//! All servers run throughout and get short slices of load in turn. A ratio compares slices of the
//! same round, since the machine's speed drifts. `CAIRN_OLD` names a second build.
//! `CAIRN_BENCH_ROUNDS` (5) and `CAIRN_BENCH_SECONDS` (0.3) set the number and duration of slices.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use cairn_protocol::slot::slot_of;
use cairn_tests::bench::{self, Table, median};
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout};
use cairn_tests::load::{self, Command, Sample, Shape};
use cairn_tests::node::{NodeOptions, binary};
use cairn_tests::process::eventually;
use cairn_tests::redis_process::Peer;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::{external_programs, ports};

const KEYS: u64 = 100_000;
const CONNECTIONS: u64 = 50;
const TIMEOUT: Duration = Duration::from_secs(120);
const REDIS_SHARDS: usize = 6;
const SLOTS: usize = 16384;

/// The columns: name, number of writing connections, and pipeline depth.
const LOADS: [(&str, u64, u64); 5] = [
    ("SET x 1", CONNECTIONS, 1),
    ("SET x 16", CONNECTIONS, 16),
    ("GET x 1", 0, 1),
    ("GET x 16", 0, 16),
    ("5 SET, 45 GET x 16", 5, 16),
];

const LEADER: &str = "at the leader";
const FOLLOWER: &str = "at a follower";
const REDIS: &str = "Redis Cluster, 6 shards";

/// The servers that a row's clients connect to.
#[derive(Clone, Copy)]
enum Clients {
    /// A single server that receives the requests for all keys.
    At(SocketAddr),
    /// Whichever of these nodes has the given role.
    ByRole([SocketAddr; 3], &'static str),
    /// All masters of the cluster at this address, each for its own keys.
    OfCluster(SocketAddr),
}

impl Clients {
    /// Returns each target address with its key numbers. Resolved on every call, since leaders may
    /// change between time slices.
    fn targets(self) -> Vec<(SocketAddr, Rc<[u64]>)> {
        let address = match self {
            Clients::At(address) => address,
            Clients::OfCluster(address) => return masters(address),
            Clients::ByRole(all, role) => {
                let has_it = |at: &SocketAddr| call_ok(*at, &["ROLE"]).items()[0].text() == role;
                all.into_iter().find(has_it).expect("a node has that role")
            }
        };
        vec![(address, (0..KEYS).collect())]
    }
}

fn masters(address: SocketAddr) -> Vec<(SocketAddr, Rc<[u64]>)> {
    let mut ports = vec![0; SLOTS];
    for range in call_ok(address, &["CLUSTER", "SLOTS"]).items() {
        let [from, to, master, ..] = range.items() else { panic!("{range:?}") };
        let [from, to, port] = [from, to, &master.items()[1]].map(|it| it.int().expect("a number"));
        ports[from as usize..=to as usize].fill(port as u16);
    }
    let mut keys = BTreeMap::<u16, Vec<u64>>::new();
    for number in 0..KEYS {
        keys.entry(ports[usize::from(slot_of(&load::key(number)).get())]).or_default().push(number);
    }
    keys.into_iter()
        .map(|(port, keys)| (SocketAddr::new(address.ip(), port), keys.into()))
        .collect()
}

struct Row {
    name: String,
    is_old: bool,
    clients: Clients,
    pids: Vec<u32>,
    /// One sample per load and round.
    samples: [Vec<Sample>; LOADS.len()],
}

impl Row {
    fn fill(&self) {
        for (address, keys) in self.clients.targets() {
            let set =
                |number: &u64| vec![b"SET".to_vec(), load::key(*number), bench::value(*number, 0)];
            bench::send_pipelined(address, keys.iter().map(set)).expect("all keys are taken");
        }
    }

    fn measure(&mut self, column: usize, seed: u64) {
        let ((_, writers, pipeline), targets) = (LOADS[column], self.clients.targets());
        let (seconds, connections) = (bench::seconds(0.3).as_secs_f64(), CONNECTIONS);
        let shape =
            Shape { command: Command::Get, connections, pipeline, keys: KEYS, seconds, seed };
        let mut turns = targets.iter().cycle().zip(0..);
        let open = |_, shape| {
            let ((address, keys), number) = turns.next().expect("there is a server");
            let command = if number < writers { Command::Set } else { Command::Get };
            load::resp_among(*address, Shape { command, ..shape }, Rc::clone(keys))
        };
        self.samples[column].push(load::run(targets[0].0, &self.pids, open, shape));
    }
}

#[derive(Default)]
struct Contestants {
    rows: Vec<Row>,
    /// Processes, each with its directory.
    running: Vec<(Box<dyn Any>, Scratch)>,
}

impl Contestants {
    fn add(&mut self, name: &str, is_old: bool, clients: Clients, pids: &[u32]) {
        let (name, pids, samples) = (name.to_owned(), pids.to_vec(), Default::default());
        let row = Row { name, is_old, clients, pids, samples };
        if self.rows.iter().all(|other| other.pids != row.pids) {
            row.fill();
        }
        // Keep the two builds' rows adjacent, so that their time slices run back to back.
        let twin = self.rows.iter().position(|other| other.name == row.name);
        self.rows.insert(twin.map_or(self.rows.len(), |at| at + 1), row);
    }

    fn start_cairn(&mut self, program: &Path, is_old: bool) {
        let dir = Scratch::new(Medium::Memory);
        let node = NodeOptions::new(dir.path()).set("memory", "256mb").program(program).start();
        self.add("a lone node", is_old, Clients::At(node.address()), &[node.pid()]);
        self.running.push((Box::new(node), dir));
        for shards in [1, 6, 16] {
            let (dir, direct) = (Scratch::new(Medium::Memory), ports::claim(3));
            let mut cluster = Cluster::plan(dir.path());
            cluster.set("shards", &shards.to_string());
            for at in 0..3 {
                cluster.program_for(at, program);
                cluster.set_for(at, "direct-port", &(direct + at as u16).to_string());
            }
            let cluster = cluster.started();
            let all = [0, 1, 2].map(|at| cluster.node(at).address());
            let pids = [0, 1, 2].map(|at| cluster.node(at).pid());
            if shards == 1 {
                cluster.leader();
                self.add(LEADER, is_old, Clients::ByRole(all, "master"), &pids);
                self.add(FOLLOWER, is_old, Clients::ByRole(all, "slave"), &pids);
            } else {
                await_sharded(all[0], shards, TIMEOUT);
                assert!(eventually(TIMEOUT, || is_balanced(all[0])), "{:#}", layout(all[0]));
                let direct = Clients::OfCluster(SocketAddr::new(all[0].ip(), direct));
                self.add(&any_client(shards), is_old, Clients::At(all[0]), &pids);
                self.add(&cluster_client(shards), is_old, direct, &pids);
            }
            self.running.push((Box::new(cluster), dir));
        }
    }

    /// Starts a Redis Cluster in which each shard has a master and two asynchronous replicas.
    fn start_redis(&mut self, program: &Path) {
        let mut peers = Vec::new();
        for _ in 0..3 * REDIS_SHARDS {
            let (dir, bus) = (Scratch::new(Medium::Memory), ports::claim(1).to_string());
            let args = [
                "--save",
                "",
                "--cluster-enabled",
                "yes",
                "--cluster-port",
                &bus,
                "--repl-diskless-sync-delay",
                "0",
            ];
            let peer = Peer::start(program, dir.path(), &args);
            let (address, port) = (peer.address(), peer.address().port().to_string());
            for (other, _) in &peers {
                call_ok(*other, &["CLUSTER", "MEET", "127.0.0.1", &port, &bus]);
            }
            peers.push((address, peer.pid()));
            self.running.push((Box::new(peer), dir));
        }
        for (shard, three) in peers.chunks(3).enumerate() {
            let [from, end] = [shard, shard + 1].map(|shard| shard * SLOTS / REDIS_SHARDS);
            call_ok(
                three[0].0,
                &["CLUSTER", "ADDSLOTSRANGE", &from.to_string(), &(end - 1).to_string()],
            );
            let master = call_ok(three[0].0, &["CLUSTER", "MYID"]).text();
            for (replica, _) in &three[1..] {
                call_ok(*replica, &["CLUSTER", "REPLICATE", &master]);
            }
        }
        let is_ready = |(address, _): &(SocketAddr, u32)| {
            call_ok(*address, &["CLUSTER", "INFO"]).text().contains("cluster_state:ok")
                && !call_ok(*address, &["INFO", "replication"]).text().contains("status:down")
        };
        assert!(eventually(TIMEOUT, || peers.iter().all(is_ready)), "Redis Cluster does not form");
        let pids: Vec<u32> = peers.iter().map(|(_, pid)| *pid).collect();
        self.add(REDIS, false, Clients::OfCluster(peers[0].0), &pids);
    }

    fn print(&self, title: &str, figure: fn(&Sample) -> f64) {
        let rows = self.rows.iter().map(|row| {
            let name = format!("{}{}", row.name, if row.is_old { " (old)" } else { "" });
            (name, row.samples.each_ref().map(|all| cell(all.iter().map(figure).collect(), 0)))
        });
        print_table(title, rows);
    }

    fn print_ratios(&self) {
        let find = |name: &str| self.rows.iter().find(|row| row.name == name && !row.is_old);
        let mut names = vec![(FOLLOWER.to_owned(), LEADER.to_owned())];
        for shards in [6, 16] {
            names.push((cluster_client(shards), LEADER.to_owned()));
            names.push((any_client(shards), cluster_client(shards)));
        }
        names.push((cluster_client(REDIS_SHARDS), REDIS.to_owned()));
        let aims = names.iter().map(|(one, other)| find(one).zip(find(other)));
        let builds =
            self.rows.iter().filter(|row| row.is_old).map(|old| find(&old.name).zip(Some(old)));
        let rows = aims.chain(builds).flatten().map(|(one, other)| {
            let cells = std::array::from_fn(|column| {
                let pairs = one.samples[column].iter().zip(&other.samples[column]);
                cell(pairs.map(|(one, other)| other.cpu_us / one.cpu_us).collect(), 2)
            });
            (format!("{} / {}", one.name, if other.is_old { "old" } else { &other.name }), cells)
        });
        print_table("ratios, per CPU second", rows);
    }
}

fn any_client(shards: usize) -> String {
    format!("{shards} shards, any client")
}

fn cluster_client(shards: usize) -> String {
    format!("{shards} shards, cluster client")
}

/// Returns whether each shard has three voters and the leaders are balanced.
fn is_balanced(address: SocketAddr) -> bool {
    let (layout, mut led) = (layout(address), BTreeMap::<String, usize>::new());
    let shards = &layout["shards"].as_array().expect("shards")[1..];
    shards.iter().for_each(|shard| *led.entry(shard["leader"].to_string()).or_default() += 1);
    shards.iter().all(|shard| shard["voters"].as_array().is_some_and(|voters| voters.len() == 3))
        && led.len() == 3
        && led.values().all(|count| *count >= shards.len() / 3)
}

/// Formats the median, minimum and maximum.
fn cell(mut values: Vec<f64>, digits: usize) -> String {
    values.sort_by(f64::total_cmp);
    let (least, most) = (values[0], values[values.len() - 1]);
    format!("{:.digits$} ({least:.digits$}-{most:.digits$})", median(values))
}

fn print_table(title: &str, rows: impl Iterator<Item = (String, [String; LOADS.len()])>) {
    let mut table = Table::new(&[&[title][..], &LOADS.map(|(name, ..)| name)].concat());
    rows.for_each(|(name, cells)| table.row([name].into_iter().chain(cells).collect()));
    table.print();
    println!();
}

pub fn run() {
    let (mut field, rounds) = (Contestants::default(), bench::rounds(5).max(1));
    field.start_cairn(binary(), false);
    if let Some(old) = std::env::var_os("CAIRN_OLD") {
        field.start_cairn(Path::new(&old), true);
    }
    if let Some(redis) = external_programs::find("redis-server", external_programs::REDIS_REMEDY) {
        field.start_redis(&redis);
    }
    for (column, (name, ..)) in LOADS.iter().enumerate() {
        eprintln!("{name}");
        for round in 0..rounds {
            let measure = |row: &mut Row| row.measure(column, round + 1);
            match round % 2 {
                0 => field.rows.iter_mut().for_each(measure),
                _ => field.rows.iter_mut().rev().for_each(measure),
            }
        }
    }
    println!("{CONNECTIONS} connections, {KEYS} keys; median (least-most) of {rounds} slices\n");
    field.print("thousands per CPU second", |sample| 1e3 / sample.cpu_us);
    field.print("thousands a second", |sample| sample.per_second / 1e3);
    field.print_ratios();
}
