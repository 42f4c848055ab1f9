//! Four nodes on loopback: starting and stopping them, and checking their health and files.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_protocol::ids::NodeId;
use parking_lot::Mutex;
use serde_json::Value;

use super::TIMEOUT;
use super::client::Addresses;
use super::journal::Journal;
use crate::cluster::Cluster;
use crate::fault_injection::sharding_checks;
use crate::ports::{self, PEER_PORT_OFFSET};
use crate::resp::{Conn, Reply};
use crate::scratch::{Medium, Scratch};
use crate::tool;

/// Number of nodes: one more than the replication factor, so that replicas can move.
pub(super) const NODES: usize = 4;
const REPLICAS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The cluster is stable once its placement has not changed for this long. By then all applied
/// entries are checkpointed too.
const STABLE_PERIOD: Duration = Duration::from_millis(2500);

pub(super) struct Nodes<'j> {
    cluster: Cluster,
    addresses: Addresses,
    /// Target number of data shards; 0 before resharding.
    pub(super) shards: u64,
    journal: &'j Journal,
    /// Dropped after the nodes.
    _scratch: Scratch,
}

/// Retries `attempt` until it succeeds. Returns its last error after [`TIMEOUT`].
pub(super) fn retry<T>(mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < TIMEOUT => std::thread::sleep(POLL_INTERVAL),
            outcome => return outcome,
        }
    }
}

/// Returns the strings in a JSON array.
pub(super) fn texts(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Returns the ids of all members in a layout.
pub(super) fn members(layout: &Value) -> Vec<&str> {
    let nodes = layout["nodes"].as_array().into_iter().flatten();
    nodes.filter_map(|node| node["node"].as_str()).collect()
}

impl<'j> Nodes<'j> {
    pub(super) fn start(journal: &'j Journal) -> Nodes<'j> {
        let scratch = Scratch::new(Medium::Memory);
        let mut cluster = Cluster::plan_of(scratch.path(), NODES as u16).unauthenticated();
        // All nodes share a few CPUs.
        cluster.set("io-threads", "1");
        let cluster = cluster.started();
        let addresses = Arc::new(Mutex::new(cluster.addresses()));
        Nodes { cluster, addresses, shards: 0, journal, _scratch: scratch }
    }

    pub(super) fn addresses(&self) -> Addresses {
        Arc::clone(&self.addresses)
    }

    pub(super) fn note(&self, what: impl AsRef<str>) {
        self.journal.note("cluster", what);
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, at: usize) {
        self.note(format!("node {at} is killed"));
        self.journal.add_log(at, &self.cluster.node(at).log());
        self.cluster.kill9(at);
    }

    /// Shuts a node down gracefully.
    pub(super) fn stop(&mut self, at: usize) {
        self.note(format!("node {at} is stopped"));
        self.journal.add_log(at, &self.cluster.node(at).log());
        self.cluster.stop(at);
    }

    /// Starts nodes that are down.
    pub(super) fn up(&mut self, which: &[usize]) {
        self.note(format!("nodes {which:?} start"));
        self.cluster.up_all(which.iter().copied());
    }

    /// Erases a stopped node's disk.
    pub(super) fn wipe(&mut self, at: usize) {
        self.note(format!("node {at} loses its disk"));
        self.cluster.wipe(at);
    }

    /// Assigns a new address to a stopped node.
    pub(super) fn readdress(&mut self, at: usize) {
        let port = ports::claim(1);
        self.note(format!("node {at} gets the port {port}"));
        self.cluster.set_for(at, "port", &port.to_string());
        self.cluster.set_for(at, "peer-port", &(port + PEER_PORT_OFFSET).to_string());
        let mut addresses = self.addresses.lock();
        addresses[at] = (Ipv4Addr::LOCALHOST, port).into();
        let peer = |node: &SocketAddr| format!("{}:{}", node.ip(), node.port() + PEER_PORT_OFFSET);
        self.cluster.set("join", &addresses.iter().map(peer).collect::<Vec<_>>().join(","));
    }

    /// Sends a command to node `at`. An error reply becomes an `Err`.
    fn call_at(&self, at: usize, words: &[&str]) -> Result<Reply, String> {
        let address = self.addresses.lock()[at];
        match Conn::open(address).and_then(|mut conn| conn.call(words)) {
            Ok(reply) if !reply.is_error() => Ok(reply),
            other => Err(format!("node {at} answers {words:?} with {other:?}")),
        }
    }

    /// Sends a command to the first running node.
    pub(super) fn call(&self, words: &[&str]) -> Result<Reply, String> {
        let at = self.cluster.nodes.iter().position(Option::is_some).ok_or("no node is up")?;
        self.call_at(at, words)
    }

    /// Returns the placement of shards on nodes.
    pub(super) fn layout(&self) -> Result<Value, String> {
        let reply = self.call(&["CAIRN.CLUSTER", "STATUS"])?;
        serde_json::from_str(&reply.text()).map_err(|error| format!("{reply:?}: {error}"))
    }

    /// Returns a node's id.
    pub(super) fn id_of(&self, at: usize) -> Result<String, String> {
        let status = self.call_at(at, &["CAIRN.RAFT", "STATUS"])?;
        status.field("node").map(Reply::text).ok_or_else(|| format!("node {at} says {status:?}"))
    }

    /// Returns the index of the node with this id.
    pub(super) fn node_of(&self, id: &str) -> Option<usize> {
        (0..NODES).find(|at| self.id_of(*at).is_ok_and(|own| own == id))
    }

    /// Waits until the cluster is healthy and all nodes are ready, or `goes_on` returns false.
    pub(super) fn heal(&self, goes_on: impl Fn() -> bool) -> Result<(), String> {
        let healed = retry(|| {
            if !goes_on() {
                return Ok(());
            }
            self.healthy_layout()?;
            (0..NODES).try_for_each(|at| self.is_ready(at))
        });
        self.note(format!(
            "the round ends with {healed:?} in {}",
            self.layout().unwrap_or_default()
        ));
        healed.map_err(|why| format!("the cluster does not heal: {why}"))
    }

    /// Returns the layout if nothing is migrating and every shard has a leader and all its replicas
    /// on running nodes.
    fn healthy_layout(&self) -> Result<Value, String> {
        let layout = self.layout()?;
        sharding_checks::is_settled(&layout)?;
        let running: Vec<String> = (0..NODES).map(|at| self.id_of(at)).collect::<Result<_, _>>()?;
        let running: BTreeSet<&str> = running.iter().map(String::as_str).collect();
        if running != members(&layout).into_iter().collect() {
            return Err(format!("the members are {:?}, and {running:?} run", members(&layout)));
        }
        let shards = layout["shards"].as_array().map_or(&[][..], Vec::as_slice);
        if shards.len() as u64 != 1 + self.shards {
            return Err(format!("there are {} shards, not 1 + {}", shards.len(), self.shards));
        }
        for shard in shards {
            let (voters, is_led) = (texts(&shard["voters"]), shard["leader"].is_string());
            let wanted = if shard["shard"] == 0 { NODES } else { REPLICAS };
            if !is_led || voters.len() != wanted || voters.iter().any(|id| !running.contains(id)) {
                return Err(format!("a shard lacks its leader or a replica: {shard}"));
            }
        }
        Ok(layout)
    }

    fn is_ready(&self, at: usize) -> Result<(), String> {
        let port = self.addresses.lock()[at].port().to_string();
        let words = ["health", "--ready", "--host", "127.0.0.1", "--port", &port];
        let ran = tool::run(&words);
        if ran.is_ok() { Ok(()) } else { Err(format!("node {at}: {}", ran.said())) }
    }

    /// Waits until the cluster is stable, kills all nodes and checks their files. Database 0 must
    /// have `keys` keys.
    pub(super) fn check(mut self, keys: usize) -> Result<(), String> {
        let (mut before, mut since) = (Vec::new(), Instant::now());
        retry(|| {
            let places = self.healthy_layout().map(|layout| sharding_checks::placement(&layout));
            if places.as_ref() != Ok(&before) {
                (since, before) = (Instant::now(), places?);
            }
            (since.elapsed() > STABLE_PERIOD).then_some(()).ok_or("replicas keep moving".to_owned())
        })
        .map_err(|why| format!("the cluster does not come to rest: {why}"))?;
        let mut stopped = Vec::new();
        for at in 0..NODES {
            let id = self.id_of(at)?.parse().map_err(|_| format!("node {at} has no number"))?;
            stopped.push((NodeId(id), self.cluster.options(at).dir().to_owned()));
        }
        (0..NODES).for_each(|at| self.kill(at));
        if let Some(line) = self.journal.first_panic() {
            return Err(format!("a node has logged: {line}"));
        }
        stopped.iter().try_for_each(|(_, dir)| check_deeply(dir))?;
        sharding_checks::check_pools(&stopped, keys as i64)
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        for (at, node) in self.cluster.nodes.iter().enumerate() {
            node.iter().for_each(|node| self.journal.add_log(at, &node.log()));
        }
    }
}

fn check_deeply(dir: &Path) -> Result<(), String> {
    let checked = tool::check_deep(dir);
    // Exit code 1 means that the next start repairs something, which is normal after a kill. But a
    // ready node must have all artifacts.
    match matches!(checked.code, Some(0 | 1)) && !checked.said().contains("is not here") {
        true => Ok(()),
        false => {
            Err(format!("cairn check --deep ends with {:?}: {}", checked.code, checked.said()))
        }
    }
}
