//! A cluster with its network and clients, and the final checks.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_protocol::ids::NodeId;
use serde_json::Value;

use super::clients::{Clients, Recorded, gap};
use super::minority_check::{Minority, check_minorities};
use super::namespaces::{Namespaces, peer_address, peer_ip};
use super::shard_map_check::{self, MapWatch};
use super::sharding_checks::{self, Ballast, ReplicaMove};
use super::switch::Switch;
use crate::cluster::{Cluster, SECRET, call_ok};
use crate::linearize;
use crate::mount::{self, Mounted};
use crate::node::NodeOptions;
use crate::process;
use crate::queue_workload::Queues;
use crate::resp::{Conn, Reply};
use crate::rng::Rng;
use crate::scratch::{Medium, Scratch};

/// Time allowed for recovery after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A sharded cluster is stable once its placement has not changed for this long.
const STABLE_PERIOD: Duration = Duration::from_secs(3);
/// Timeout for becoming stable. Replicas move one at a time.
const STABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum delay until applied entries are checkpointed.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(1500);
/// Two clients for each of three nodes.
const CLIENTS: usize = 6;
/// Maximum lag, in entries, of a caught-up follower.
const LAG: i64 = 2000;

/// The initial configuration of a scenario.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The random seed.
    pub seed: u64,
    /// Initial number of nodes.
    pub nodes: usize,
    /// Number of nodes that may be added later.
    pub spare: usize,
    /// The storage for the nodes' data.
    pub medium: Medium,
    /// Size of each node's private ext4 image, if any.
    pub disk_mib: Option<u64>,
}

/// The results of a scenario.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of operations checked.
    pub operations: usize,
    /// Number of reads served by followers, as counted by each node since its last start.
    pub follower_reads: u64,
    /// Number of requests that got an error reply.
    pub failed: u64,
    /// Number of requests that got no reply.
    pub unknown: u64,
    /// The longest time without an acknowledged write around each fault.
    pub gaps: Vec<Duration>,
    /// A sample of the error replies.
    pub errors: Vec<String>,
    /// Other observations.
    pub notes: Vec<String>,
}

impl Report {
    /// Merges another scenario's results.
    pub fn add(&mut self, other: Report) {
        self.operations += other.operations;
        self.follower_reads += other.follower_reads;
        self.failed += other.failed;
        self.unknown += other.unknown;
        self.gaps.extend(other.gaps);
        self.errors.extend(other.errors);
        self.notes.extend(other.notes);
    }
}

/// A node's view of its Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The node's id.
    pub node: String,
    /// Whether it is the leader.
    pub leads: bool,
    /// The leader's id; empty if unknown.
    pub leader: String,
    /// The node's current term.
    pub term: i64,
    /// Each member's address, voter status, and lag in entries (-1 if unknown).
    pub members: Vec<(String, bool, i64)>,
}

/// A cluster under load.
pub struct Scenario {
    // Field order matters: nodes must be dropped before their networks.
    clients: Option<Clients>,
    queues: Option<Queues>,
    watch: MapWatch,
    /// The nodes.
    pub cluster: Cluster,
    /// The switch between the nodes.
    pub switch: Switch,
    namespaces: Arc<Namespaces>,
    disks: Vec<Mounted>,
    scratch: Scratch,
    /// The random source for fault injection.
    pub rng: Rng,
    spans: Vec<(u64, u64)>,
    minorities: Vec<Minority>,
    notes: Vec<String>,
    ballast: Ballast,
}

impl Scenario {
    /// Starts a cluster under load. `adapt` adjusts each node's options.
    ///
    /// # Errors
    /// If network namespaces cannot be created on this machine.
    pub fn start(
        setup: &Setup,
        adapt: impl Fn(usize, NodeOptions) -> NodeOptions,
    ) -> Result<Scenario, String> {
        let scratch = Scratch::new(setup.medium);
        let namespaces = Arc::new(Namespaces::new(setup.nodes + setup.spare)?);
        let switch = Switch::start(Arc::clone(&namespaces), setup.seed);
        let switch = switch.map_err(|error| format!("the switch: {error}"))?;
        let (clients, queues, rng) = (None, None, Rng::new(setup.seed));
        let cluster = Cluster::of(Vec::new());
        let (disks, spans, minorities, notes, ballast) = Default::default();
        let mut scene = Scenario {
            clients,
            queues,
            watch: MapWatch::default(),
            cluster,
            switch,
            namespaces,
            disks,
            scratch,
            rng,
            spans,
            minorities,
            notes,
            ballast,
        };
        for at in 0..setup.nodes {
            if let Some(mib) = setup.disk_mib {
                scene.disks.push(disk(&scene.dir(at), mib)?);
            }
            let options = adapt(at, scene.options(at, setup.nodes));
            scene.cluster.add(options);
        }
        let cluster = std::mem::replace(&mut scene.cluster, Cluster::of(Vec::new()));
        scene.cluster = cluster.started();
        scene.steady();
        scene.start_load(setup.seed);
        Ok(scene)
    }

    fn start_load(&mut self, seed: u64) {
        let addresses: Vec<_> = (0..self.cluster.nodes.len()).map(|at| self.address(at)).collect();
        let count = CLIENTS.max(addresses.len());
        self.queues = Some(Queues::start(addresses.clone(), 1, seed));
        self.clients = Some(Clients::start(addresses, count, seed));
        self.pause_for(300..301);
    }

    /// Stops the clients, because a rollback or a flush would change their keys. The final check
    /// starts new clients on empty data.
    ///
    /// # Panics
    /// If their history so far fails the checks.
    pub fn stop_load(&mut self) {
        let Some((clients, queues)) = self.clients.take().zip(self.queues.take()) else { return };
        queues.finish().expect("each element went to one client");
        let history = clients.finish().expect("the clients were answered").history();
        linearize::check(&history).unwrap_or_else(|violation| panic!("{violation}"));
    }

    fn dir(&self, at: usize) -> PathBuf {
        self.scratch.path().join(format!("node-{at}"))
    }

    /// Returns a node's options in a cluster bootstrapped by `expect` nodes.
    pub fn options(&self, at: usize, expect: usize) -> NodeOptions {
        let join: Vec<String> = (0..expect).map(|other| peer_address(other).to_string()).collect();
        NodeOptions::new(&self.dir(at))
            .unauthenticated()
            .set("port", &super::namespaces::CLIENT_PORT.to_string())
            .set("bind", &format!("{} {}", peer_ip(at), self.address(at).ip()))
            .set("protected-mode", "no")
            .set("join", &join.join(","))
            .set("expect", &expect.to_string())
            .set("cluster-secret", SECRET)
            .set("memory", "256mb")
            // All nodes share two CPUs.
            .set("io-threads", "1")
            .set("raft-workers", ["4", "3", "1"][at % 3])
            .within(&["ip", "netns", "exec", &self.namespaces.node(at)])
            .reached_at(self.address(at))
    }

    /// Returns a node's client address.
    pub fn address(&self, at: usize) -> SocketAddr {
        self.namespaces.client_address(at)
    }

    /// Starts `count` more nodes at once, and adds them to the clients. `expect` nodes bootstrapped
    /// the cluster.
    pub fn join(&mut self, count: usize, expect: usize) {
        let there = self.cluster.nodes.len();
        for at in there..there + count {
            self.cluster.add(self.options(at, expect));
        }
        self.cluster.up_all(there..there + count);
        for at in there..there + count {
            self.clients().add(self.address(at));
            self.queues.iter().for_each(|queues| queues.add(self.address(at)));
            // Poll the new node's shard map only if polling has already begun, since an unsharded
            // cluster has no map.
            if !self.watch.is_idle() {
                self.watch.add(self.address(at));
            }
        }
    }

    /// Writes static keys, so that shards have data to migrate. The final check verifies them.
    ///
    /// # Panics
    /// If a write is refused.
    pub fn load(&mut self, keys: u64) {
        self.ballast = Ballast { keys };
        self.ballast.write(self.address(self.leader())).expect("there is room for them");
    }

    /// Runs a CAIRN.CLUSTER subcommand, and starts watching the shard map.
    ///
    /// # Panics
    /// If the command fails.
    pub fn cluster_command(&mut self, words: &[&str]) {
        if self.watch.is_idle() {
            (0..self.cluster.nodes.len()).for_each(|at| self.watch.add(self.address(at)));
        }
        let words = [&["CAIRN.CLUSTER"], words].concat();
        call_ok(self.address(self.leader()), &words);
    }

    /// Returns a node's view of the shard placement, or `None` on failure.
    pub fn layout(&self, at: usize) -> Option<Value> {
        shard_map_check::fetch_status(
            &mut Conn::open_within(self.address(at), Duration::from_secs(2)).ok()?,
        )
    }

    /// Whether keys are migrating or replicas are moving.
    pub fn is_moving(&self) -> bool {
        let layout = self.layout(self.leader());
        layout.is_none_or(|layout| sharding_checks::is_settled(&layout).is_err())
    }

    /// Returns the replica moves in progress.
    pub fn moving_replicas(&self) -> Vec<ReplicaMove> {
        let layout = self.layout(self.leader());
        layout.map(|layout| sharding_checks::moving_replicas(&layout)).unwrap_or_default()
    }

    /// Returns the index of the running node with this id.
    pub fn node_of(&self, id: &str) -> Option<usize> {
        self.up().into_iter().find(|at| self.status(*at).is_some_and(|status| status.node == id))
    }

    fn clients(&self) -> &Clients {
        self.clients.as_ref().expect("they are at work until the end")
    }

    /// Brings a node's client link up or down.
    pub fn set_reachable(&self, at: usize, reachable: bool) {
        self.namespaces.set_reachable(at, reachable);
    }

    /// Returns the indexes of the running nodes.
    pub fn up(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|at| self.cluster.nodes[*at].is_some()).collect()
    }

    /// Returns a node's Raft status, or `None` on failure.
    pub fn status(&self, at: usize) -> Option<Status> {
        let mut conn = Conn::open_within(self.address(at), Duration::from_millis(500)).ok()?;
        let reply = conn.call(&["CAIRN.RAFT", "STATUS"]).ok()?;
        let members = reply.field("members")?.items().iter().map(|member| {
            let lag = member.field("lag")?.int()?;
            let votes = member.field("voter")?.int()? == 1;
            Some((member.field("address")?.text(), votes, lag))
        });
        Some(Status {
            node: reply.field("node")?.text(),
            leads: reply.field("role")?.text() == "leader",
            leader: reply.field("leader")?.text(),
            term: reply.field("term")?.int()?,
            members: members.collect::<Option<_>>()?,
        })
    }

    /// Waits for a leader, and returns the one with the highest term.
    ///
    /// # Panics
    /// On timeout.
    pub fn leader(&self) -> usize {
        let start = Instant::now();
        loop {
            let all = self.up().into_iter().filter_map(|at| Some((at, self.status(at)?)));
            let leader = all.filter(|(_, s)| s.leads).max_by_key(|(_, s)| s.term);
            if let Some((leader, _)) = leader {
                return leader;
            }
            assert!(start.elapsed() < RECOVERY_TIMEOUT, "nobody leads");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Picks a random running follower.
    pub fn follower(&mut self) -> usize {
        let leader = self.leader();
        let others: Vec<usize> = self.up().into_iter().filter(|at| *at != leader).collect();
        *self.rng.pick(&others)
    }

    /// Waits until all nodes are caught-up voters with the same leader, and accept writes.
    ///
    /// # Panics
    /// On timeout.
    pub fn steady(&mut self) {
        let start = Instant::now();
        let mut last = String::new();
        while let Err(why) = self.is_steady() {
            last = why;
            if start.elapsed() > RECOVERY_TIMEOUT {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(start.elapsed() < RECOVERY_TIMEOUT, "the cluster does not come together: {last}");
    }

    fn is_steady(&self) -> Result<(), String> {
        let nodes = self.cluster.nodes.len();
        let mut all = Vec::new();
        for at in 0..nodes {
            all.push(self.status(at).ok_or_else(|| format!("node {at} does not answer"))?);
        }
        let mut leaders = all.iter().filter(|status| status.leads);
        let leader = leaders.next().ok_or("nobody leads")?;
        let follow = all.iter().all(|status| status.leader == leader.node);
        if leaders.next().is_some() || !follow {
            return Err(format!("they do not agree who leads: {all:?}"));
        }
        let there = |member: &&(String, bool, i64)| member.1 && (0..LAG).contains(&member.2);
        if leader.members.iter().filter(there).count() < nodes {
            return Err(format!("members lag behind: {:?}", leader.members));
        }
        let at = (0..nodes).find(|at| all[*at].leads).expect("one was found");
        let layout = self.layout(at).ok_or("the leader does not say how the data lie")?;
        sharding_checks::is_settled(&layout)?;
        let keys = sharding_checks::key_of_each(&layout);
        for (at, key) in (0..nodes).flat_map(|at| keys.iter().map(move |key| (at, key))) {
            let conn = Conn::open_within(self.address(at), Duration::from_secs(2));
            let reply = conn.and_then(|mut conn| conn.call(&["SET", key, "x"]));
            match reply {
                Ok(reply) if !reply.is_error() => {}
                other => return Err(format!("node {at} takes no writes of {key}: {other:?}")),
            }
        }
        Ok(())
    }

    /// Sleeps for a random number of milliseconds in the range.
    pub fn pause_for(&mut self, ms: std::ops::Range<u64>) {
        let ms = ms.start + self.rng.below(ms.end - ms.start);
        std::thread::sleep(Duration::from_millis(ms));
    }

    /// Runs `act`, and measures the longest gap between acknowledged writes around it.
    pub fn measured(&mut self, act: impl FnOnce(&mut Scenario)) {
        let from = self.clients().now();
        act(self);
        self.spans.push((from, self.clients().now()));
    }

    /// Runs `wait` while `nodes` cannot reach a majority. They must acknowledge nothing meanwhile.
    pub fn in_minority(&mut self, nodes: &[usize], wait: impl FnOnce(&mut Scenario)) {
        let from = self.clients().now();
        wait(self);
        let until = self.clients().now();
        self.minorities.push(Minority { nodes: nodes.to_vec(), from, until });
    }

    /// Adds a note to the report.
    pub fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// Sends a signal to a node.
    pub fn signal(&self, at: usize, name: &str) {
        process::signal(self.cluster.node(at).pid(), name);
    }

    /// Pauses a node until it receives SIGCONT.
    pub fn freeze(&self, at: usize) {
        process::pause(self.cluster.node(at).pid());
    }

    /// Sends one request to a node.
    pub fn call(&self, at: usize, args: &[&str]) -> std::io::Result<Reply> {
        Conn::open_within(self.address(at), Duration::from_secs(30))?.call(args)
    }

    /// Heals all faults and waits for recovery. Then stops the clients and nodes, and checks the
    /// history and the data.
    ///
    /// # Errors
    /// The first failed check.
    pub fn check(mut self) -> Result<Report, String> {
        self.switch.heal();
        self.steady();
        if self.clients.is_none() {
            call_ok(self.address(self.leader()), &["FLUSHALL"]);
            let seed = self.rng.bits();
            self.start_load(seed);
        }
        self.pause_for(300..301);
        let waited = self.queues.take().expect("they are at work").finish()?;
        if waited.gone > 0 {
            self.note(format!(
                "{} elements were given to clients that waited, {} are gone with {} connections",
                waited.taken, waited.gone, waited.broken
            ));
        }
        let epochs = self.watch.check()?;
        let nodes = self.cluster.nodes.iter().flatten();
        let follower_reads = nodes.map(|node| node.number("follower_reads")).sum();
        let recorded = self.clients.take().expect("they are at work").finish()?;
        let history = recorded.history();
        linearize::check(&history).map_err(|violation| violation.to_string())?;
        check_minorities(&self.minorities, &recorded.records)?;
        let acknowledged = recorded.acknowledged();
        if acknowledged.is_empty() {
            return Err("no write was ever acknowledged".to_owned());
        }
        let gaps = self.spans.iter().map(|(from, until)| gap(&acknowledged, *from, *until));
        let Recorded { failed, unknown, errors, .. } = recorded;
        let gaps = gaps.collect();
        // These checks panic with a description of the states that differ.
        match self.watch.is_idle() {
            true => std::mem::replace(&mut self.cluster, Cluster::of(Vec::new())).assert_equal(),
            false => {
                self.note(format!("{epochs} epochs of the map were told"));
                self.check_shards()?;
            }
        }
        let notes = std::mem::take(&mut self.notes);
        Ok(Report {
            operations: history.len(),
            follower_reads,
            failed,
            unknown,
            gaps,
            errors,
            notes,
        })
    }

    /// Waits until all keys and replicas are in place, and the placement has been stable for a
    /// while.
    ///
    /// # Panics
    /// On timeout.
    pub fn await_stable(&self) {
        let (start, mut before, mut since) = (Instant::now(), Vec::new(), Instant::now());
        while since.elapsed() < STABLE_PERIOD {
            let layout = self.layout(self.leader()).unwrap_or_default();
            let places = sharding_checks::placement(&layout);
            let settled = sharding_checks::is_settled(&layout);
            if places != before || settled.is_err() {
                (before, since) = (places, Instant::now());
            }
            let waits = start.elapsed() < STABLE_TIMEOUT;
            assert!(waits, "the cluster does not come to rest: {settled:?} in {layout:#}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until the cluster is stable, checks the keys, kills all nodes and checks their pools.
    fn check_shards(&mut self) -> Result<(), String> {
        self.await_stable();
        let keys = sharding_checks::check_keys(&self.cluster.addresses(), self.ballast)?;
        self.watch.check()?;
        let id = |at| self.status(at)?.node.parse().ok().map(NodeId);
        let ids: Option<Vec<NodeId>> = (0..self.cluster.nodes.len()).map(id).collect();
        let ids = ids.ok_or("a node does not say who it is")?;
        std::thread::sleep(CHECKPOINT_DELAY);
        (0..ids.len()).for_each(|at| self.cluster.kill9(at));
        let stopped = (0..).zip(ids).map(|(at, id)| (id, self.dir(at)));
        sharding_checks::check_pools(&stopped.collect::<Vec<_>>(), keys)
    }
}

/// Creates an ext4 image and mounts it at a node's directory.
fn disk(dir: &Path, mib: u64) -> Result<Mounted, String> {
    let image = dir.with_extension("ext4");
    mount::make("ext4", mib, &image)?;
    Mounted::file(&image, dir)
}
