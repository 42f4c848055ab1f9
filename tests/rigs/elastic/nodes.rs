//! The cluster, resized with the commands that an operator would use.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_tests::cluster::{Cluster, call_ok, call_retrying, layout};
use cairn_tests::fault_injection::sharding_checks::{is_settled, placement};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::ports::{self, PEER_PORT_OFFSET};
use cairn_tests::scratch::{Medium, Scratch};

use crate::dataset::Dataset;
use crate::options::{Options, REPLICAS};
use crate::ram::RamWatch;

/// Rebalancing is complete once nothing has moved for this long. The wait is not measured.
const STABLE_PERIOD: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Nodes<'o> {
    options: &'o Options,
    nodes: Vec<Node>,
    /// The options that added nodes start from.
    joining: NodeOptions,
    /// Keys evicted by nodes that have left.
    evicted_by_removed: u64,
    pub(crate) ram: RamWatch,
    scratch: Scratch,
}

fn evicted_by(node: &Node) -> u64 {
    let stats = call_ok(node.address(), &["INFO", "stats"]).text();
    let count = stats.lines().find_map(|line| line.strip_prefix("evicted_keys:")?.parse().ok());
    count.expect("INFO has evicted_keys")
}

impl<'o> Nodes<'o> {
    pub(crate) fn start(options: &'o Options) -> Nodes<'o> {
        let (scratch, count) = (Scratch::new(Medium::Memory), options.steps[0]);
        let mut cluster = Cluster::plan_of(scratch.path(), count as u16);
        cluster.set("maxmemory-policy", &options.policy);
        cluster.set("shards", &options.shards_at(0).map_or("auto".to_owned(), |it| it.to_string()));
        if let Dataset::Numbered(db @ 1..) = options.dataset {
            cluster.set("shard-databases", &db.to_string());
        }
        for at in 0..count {
            cluster.set_for(at, "memory", &format!("{}mb", options.memory_mib_of(at)));
        }
        let (joining, ram) = (cluster.options(0).without("expect"), RamWatch::default());
        let nodes: Vec<Node> = cluster.started().nodes.into_iter().flatten().collect();
        nodes.iter().enumerate().for_each(|(at, node)| ram.add(at, node));
        let nodes = Nodes { options, nodes, joining, evicted_by_removed: 0, ram, scratch };
        nodes.await_rebalance().expect("an empty cluster settles");
        nodes
    }

    pub(crate) fn count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.nodes[0].address()
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Returns the number of shards that hold keys.
    pub(crate) fn shards(&self) -> usize {
        placement(&layout(self.address())).len().max(1)
    }

    /// Returns the accounted size of all data, times its intended number of replicas.
    pub(crate) fn used_bytes(&self) -> u64 {
        let layout = layout(self.address());
        let shards = layout["shards"].as_array().into_iter().flatten();
        shards.filter_map(|shard| shard["bytes"].as_u64()).sum::<u64>() * REPLICAS as u64
    }

    /// Returns the number of keys evicted since the start.
    pub(crate) fn evicted_keys(&self) -> u64 {
        match self.options.evicts() {
            true => self.evicted_by_removed + self.nodes.iter().map(evicted_by).sum::<u64>(),
            false => 0,
        }
    }

    fn command(&self, name: &str, argument: impl ToString) -> Result<(), String> {
        let words = ["CAIRN.CLUSTER", name, &argument.to_string()];
        match self.nodes[0].connect().call(&words) {
            Ok(reply) if !reply.is_error() => Ok(()),
            Ok(reply) => Err(format!("{}: {}", words.join(" "), reply.text())),
            Err(error) => panic!("{words:?}: {error}"),
        }
    }

    /// Adds or removes nodes, and sets the number of shards. Returns when rebalancing ended.
    pub(crate) fn resize(
        &mut self,
        count: usize,
        shards: Option<usize>,
    ) -> Result<Instant, String> {
        (self.count()..count).for_each(|at| self.join(at));
        self.await_voters()?;
        self.nodes[count..].iter().try_for_each(|node| self.command("DRAIN", node.address()))?;
        if let Some(shards) = shards.filter(|shards| *shards != self.shards()) {
            self.command("SHARDS", shards)?;
        }
        let end = self.await_rebalance()?;
        for node in self.nodes.split_off(count) {
            self.evicted_by_removed += evicted_by(&node);
            let remove = ["CAIRN.RAFT", "REMOVE", &node.address().to_string()];
            call_retrying(self.address(), &["TRYAGAIN"], &remove);
            std::fs::remove_dir_all(node.kill9().dir()).expect("its directory can be removed");
        }
        Ok(end)
    }

    fn join(&mut self, at: usize) {
        let port = ports::claim(1);
        let node = self
            .joining
            .clone()
            .in_dir(&self.scratch.path().join(format!("node-{at}")))
            .set("port", &port.to_string())
            .set("peer-port", &(port + PEER_PORT_OFFSET).to_string())
            .set("memory", &format!("{}mb", self.options.memory_mib_of(at)))
            .start();
        self.ram.add(at, &node);
        self.nodes.push(node);
    }

    /// Waits until every node votes. A new node accepts connections before it has joined.
    fn await_voters(&self) -> Result<(), String> {
        let start = Instant::now();
        loop {
            let layout = layout(self.address());
            if layout["shards"][0]["voters"].as_array().is_some_and(|it| it.len() == self.count()) {
                return Ok(());
            }
            if start.elapsed() > self.options.timeout {
                return Err(format!("joining timed out: {layout}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether draining all but `count` nodes is refused. Cancels the drains that were accepted.
    pub(crate) fn refuses_shrink(&self, count: usize) -> bool {
        let leaving = &self.addresses()[count..];
        let drain =
            |node: &SocketAddr| self.command("DRAIN", node).inspect_err(|why| eprintln!("{why}"));
        let accepted = leaving.iter().take_while(|node| drain(node).is_ok()).count();
        for node in &leaving[..accepted] {
            self.command("UNDRAIN", node).expect("a drain can be canceled");
        }
        accepted < leaving.len()
    }

    /// Waits until all keys and replicas stay in place. Returns when they arrived.
    pub(crate) fn await_rebalance(&self) -> Result<Instant, String> {
        let (start, mut before, mut since) = (Instant::now(), Vec::new(), Instant::now());
        while since.elapsed() < STABLE_PERIOD {
            let layout = layout(self.address());
            let places = placement(&layout);
            let is_draining = layout["nodes"].as_array().into_iter().flatten().any(|node| {
                let mut replicas = places.iter().filter_map(|it| it.as_array()).flatten();
                node["is_draining"] == true && replicas.any(|it| *it == node["node"])
            });
            if places != before || is_draining || is_settled(&layout).is_err() {
                (before, since) = (places, Instant::now());
            }
            if since - start > self.options.timeout {
                self.nodes
                    .iter()
                    .for_each(|it| eprintln!("--- {} ---\n{}", it.address(), it.log()));
                return Err(format!("rebalancing timed out: {layout}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(since)
    }
}
