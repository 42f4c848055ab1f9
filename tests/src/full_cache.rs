//! Keeps a cache full under a mix of all types, drifting value sizes, an index, snapshots and
//! kills. Checks that no write gets `OOM`, no replica halts, and memory stays within the documented
//! bounds.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use crate::cluster::{Cluster, call_ok, open};
use crate::node::NodeOptions;
use crate::process::eventually;
use crate::rng::Rng;
use crate::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);
const CLIENTS: u64 = 4;
/// Typical value sizes in bytes. Each is used for several rounds.
const SIZES: [u64; 6] = [3000, 200, 30_000, 800, 12_000, 60];
/// Each round writes `1 / ROUND_PART` of the memory limit, but at most `PIPELINES_MAX` pipelines
/// per client.
const ROUND_PART: u64 = 3;
const PIPELINES_MAX: u64 = 400;
const SCRIPT: &str =
    "redis.call('HSET', KEYS[1], 'f', ARGV[1]) return redis.call('EXPIRE', KEYS[1], 600)";

/// A full cache and the progress of its workload.
pub struct FullCache {
    cluster: Cluster,
    nodes: usize,
    limit_bytes: u64,
    rng: Rng,
    /// Number of rounds so far.
    pub rounds: u64,
    /// Number of successful commands.
    pub commands: AtomicU64,
    /// Number of times that a node was killed.
    pub kills: u64,
    /// The largest pool size at the end of any round.
    pub pool_bytes_max: u64,
    _scratch: Scratch,
}

impl FullCache {
    /// Starts a standalone node, or three nodes with `is_cluster`.
    pub fn start(is_cluster: bool, limit_bytes: u64, seed: u64) -> FullCache {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let scratch = Scratch::new(Medium::Memory);
        let (mut cluster, nodes) = match is_cluster {
            true => (Cluster::plan(scratch.path()), 3),
            false => (Cluster::of(vec![NodeOptions::new(scratch.path())]), 1),
        };
        cluster.set("memory", &limit_bytes.to_string());
        cluster.set("maxmemory-policy", "allkeys-lrfu");
        cluster.up_all(0..nodes);
        let create = "FT.CREATE i PREFIX 1 doc: SCHEMA t TEXT n NUMERIC";
        call_ok(cluster.node(0).address(), &Vec::from_iter(create.split(' ')));
        let (rng, commands) = (Rng::new(seed), AtomicU64::new(0));
        FullCache {
            cluster,
            nodes,
            limit_bytes,
            rng,
            rounds: 0,
            commands,
            kills: 0,
            pool_bytes_max: 0,
            _scratch: scratch,
        }
    }

    /// Runs a round. Every fifth takes a snapshot, and every fourth kills a node.
    pub fn round(&mut self) {
        self.rounds += 1;
        let size = SIZES[(self.rounds / 4) as usize % SIZES.len()];
        let (has_snapshot, has_kill) = (self.rounds.is_multiple_of(5), self.rounds % 4 == 3);
        if has_snapshot {
            call_ok(self.cluster.node(0).address(), &["CAIRN.SNAPSHOT", "CREATE", "round"]);
        }
        let (bytes, commands) = (self.limit_bytes / ROUND_PART / CLIENTS, &self.commands);
        let victim = has_kill.then(|| self.rng.below(self.nodes as u64) as usize);
        scope(|threads| {
            for client in 0..CLIENTS as usize {
                let (address, rng) =
                    (self.cluster.node(client % self.nodes).address(), Rng::new(self.rng.bits()));
                threads.spawn(move || {
                    commands
                        .fetch_add(write(address, rng, size, bytes, has_kill), Ordering::Relaxed)
                });
            }
            if let Some(victim) = victim {
                sleep(Duration::from_millis(self.rng.below(200)));
                self.cluster.kill9(victim);
            }
        });
        if let Some(victim) = victim {
            self.cluster.up(victim);
            self.kills += 1;
        }
        if has_snapshot {
            call_ok(self.cluster.node(0).address(), &["CAIRN.SNAPSHOT", "DROP", "round"]);
        }
        (0..self.nodes).for_each(|at| self.check_node(at));
    }

    fn check_node(&mut self, at: usize) {
        let (node, limit_bytes) = (self.cluster.node(at), self.limit_bytes);
        call_ok(node.address(), &["SET", "alive", "1"]);
        assert_eq!(node.info("stopped"), "", "round {}", self.rounds);
        assert_eq!(node.info("last_voided"), "", "round {}", self.rounds);
        self.pool_bytes_max = self.pool_bytes_max.max(node.number("pool_bytes"));
        assert!(
            self.pool_bytes_max <= 2 * cairn_store::pool_bytes(limit_bytes),
            "round {}",
            self.rounds
        );
    }

    /// Waits until every pool has shrunk to within its limit.
    pub fn settle(&self) {
        for node in (0..self.nodes).map(|at| self.cluster.node(at)) {
            let is_within = || {
                call_ok(node.address(), &["SET", "alive", "1"]);
                // Allow 4 MiB extra, since compaction may temporarily grow the pool by two extents.
                node.number("pool_bytes") <= cairn_store::pool_bytes(self.limit_bytes) + (4 << 20)
            };
            let info = || call_ok(node.address(), &["INFO", "cairn"]).text();
            assert!(eventually(TIMEOUT, is_within), "round {}: {}", self.rounds, info());
        }
    }

    /// Asserts that the cache is still full and its replicas are equal.
    pub fn end(self) {
        let used_bytes = self.cluster.node(0).number("used_memory");
        assert!(used_bytes > self.limit_bytes / 2, "only {used_bytes} bytes are left");
        if self.nodes > 1 {
            self.cluster.assert_equal();
        }
    }
}

/// Runs one client's share of a round and returns the number of successful commands.
fn write(address: SocketAddr, mut rng: Rng, size: u64, mut bytes: u64, has_kill: bool) -> u64 {
    let (mut conn, mut done) = (open(address, TIMEOUT), 0);
    for _ in 0..PIPELINES_MAX {
        let commands = Vec::from_iter((0..16).flat_map(|_| commands(&mut rng, size)));
        let Some(replies) = conn.as_mut().ok().and_then(|conn| conn.call_all(&commands).ok())
        else {
            assert!(has_kill, "no reply, though nobody was killed");
            break;
        };
        for (command, reply) in commands.iter().zip(&replies) {
            match reply.items().iter().chain([reply]).find(|reply| reply.is_error()) {
                Some(error) => assert!(
                    has_kill && !error.text().contains("OOM"),
                    "{}: {}",
                    command[0],
                    error.text()
                ),
                None => done += 1,
            }
        }
        bytes = bytes.saturating_sub(commands.iter().flatten().map(|word| word.len() as u64).sum());
        if bytes == 0 {
            break;
        }
    }
    done
}

/// Generates a random command, or the commands of a transaction.
fn commands(rng: &mut Rng, size: u64) -> Vec<Vec<String>> {
    let (new, some) = (rng.below(1 << 40), rng.below(20_000));
    let line = match rng.below(16) {
        0..=2 => format!("SET s:{new} VALUE"),
        3..=5 => format!("SET s:{new} VALUE PX {}", 1 + rng.below(600_000)),
        6 => format!("HSET h:{some} {new} VALUE"),
        7 => format!("LPUSH l:{some} VALUE|LTRIM l:{some} 0 20"),
        8 => format!("ZADD z:{} {new} {new}|SADD set:{some} {new}", some % 100),
        9 => format!("XADD x:{some} MAXLEN 20 * f VALUE"),
        10 => format!("JSON.SET j:{new} $ DOCUMENT"),
        11 => format!("HSET doc:{new} t w{some},w{},w{} n {some} v VALUE", new % 500, new % 7),
        12 => format!("EVAL SCRIPT 1 e:{new} VALUE"),
        13 => format!("MULTI|SET m:{some} VALUE|COPY m:{some} c:{new}|INCR n:{some}|EXEC"),
        14 => format!("CAIRN.IN {} SET s:{new} VALUE EX 300", 16 + some % 50),
        _ => format!("GETEX m:{some} EX 100|DEL h:{some}|FT.SEARCH i w{some} NOCONTENT"),
    };
    let value = "v".repeat((size / 2 + rng.below(size)) as usize);
    let word = |word: &str| match word {
        "VALUE" => value.clone(),
        "DOCUMENT" => format!(r#"{{"v":"{value}"}}"#),
        "SCRIPT" => SCRIPT.to_owned(),
        _ => word.to_owned(),
    };
    line.split('|').map(|command| command.split(' ').map(word).collect()).collect()
}
