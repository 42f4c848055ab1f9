//! The server: listeners, connections and the commands about them.
//!
//! One acceptor deals connections to the [`tasks::io_threads`], single-threaded runtimes all. A
//! connection's task reads what is there, decodes all complete requests without copying, runs reads
//! itself under the shard's read lock, hands its writes to the shard as one batch, and writes
//! all replies at once, in order ([`connection`]). Everything is bounded: request bytes, requests a
//! batch, time under a lock, reply bytes, clients.
//!
//! Imports every room below; the composition root builds [`Shared`] and runs [`tasks::listener`].

pub mod acl;
pub mod clients;
pub mod commands;
pub mod connection;
pub mod http;
pub mod messages;
pub mod net;
pub mod rdb;
pub mod sentinel;
pub mod stats;
pub mod stop;
pub mod tasks;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use cairn_protocol::command::Spec;
use cairn_store::media::Dax;
use parking_lot::Mutex;

use crate::artifacts::Artifacts;
use crate::cluster::shards::Keeper;
use crate::ops::config::Config;
use crate::ops::metrics::Metrics;
use crate::ops::telemetry::LogControl;
use crate::routing::Shards;
use crate::routing::names::NameCache;
use crate::server::clients::cursors::Cursors;
use crate::server::clients::mapped::Mapped;
use crate::server::clients::pause::Pause;
use crate::server::clients::registry::Registry;
use crate::server::messages::feeds::Feeds;
use crate::server::messages::monitor::Monitors;
use crate::server::messages::pubsub::PubSub;
use crate::server::messages::tracking::Tracking;
use crate::server::net::certificate::Certificate;
use crate::server::stats::command_log::AllCommandLogs;
use crate::server::stats::hot_keys::HotKeys;
use crate::server::stats::latency::LatencyMonitor;
use crate::server::stats::slot_stats::SlotStats;
use crate::server::tasks::io_threads::IoThreads;
use crate::shard::commits::AllCommits;
use crate::shard::recovery::Found;
use crate::shard::replica::Replica;
use crate::shard::threads::scrubber::ScrubStats;
use crate::transport::SharedTransport;
use acl::Acl;
use stop::Stop;

/// What does not change while the process runs.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Forty hexadecimal digits, new at each start.
    pub run_id: String,
    /// Forty hexadecimal digits, the same on all nodes that hold the same data.
    pub replication_id: String,
    /// When `main` began.
    pub started: Instant,
    /// The port that clients reach.
    pub port: u16,
    /// The one where TLS is spoken, or 0.
    pub tls_port: u16,
    /// The one where Redis Cluster is spoken, or 0.
    pub direct_port: u16,
    /// The one where Redis Sentinel is spoken, or 0.
    pub sentinel_port: u16,
    /// Where HTTP is answered.
    pub http: Vec<SocketAddr>,
    /// The medium's name: tmpfs, file, dax.
    pub medium: &'static str,
    /// The log's, which may be another.
    pub log_medium: &'static str,
    /// How the pool is reached, when it is on DAX.
    pub dax: Option<Dax>,
    /// What `--durability` means on it.
    pub durability: &'static str,
    /// The node's directory.
    pub dir: PathBuf,
    /// What recovery found.
    pub found: Found,
    /// Microseconds from the start of `main` until the listeners were bound.
    pub ready_us: u64,
}

/// What all connections share.
#[derive(Debug)]
pub struct Shared {
    /// The options as they are now.
    pub config: Config,
    /// The counters.
    pub metrics: Arc<Metrics>,
    /// What was counted lately.
    pub history: http::history::History,
    /// What the memory is full of, as far as somebody looked.
    pub holders: http::holders::Holders,
    /// What holds the data.
    pub shards: Shards,
    /// What keeps this node's replicas, and knows those of others.
    pub keeper: Arc<Keeper>,
    /// The way to the other nodes; None of a lone one.
    pub peers: Option<SharedTransport>,
    /// What commits of the pools have cost.
    pub commits: Arc<AllCommits>,
    /// For how long writes have been waiting.
    pub waits: stats::readiness::Waits,
    /// How far scrubbing has come.
    pub scrubbing: Arc<ScrubStats>,
    /// Replies that are copied out of the pool.
    pub copied_out: connection::CopiedOut,
    /// Bytes of requests that clients have sent before taking replies.
    pub sent_ahead: connection::SentAhead,
    /// What it proves itself with to clients under TLS; None where it speaks none.
    pub certificate: Option<Arc<Certificate>>,
    /// The threads that serve connections.
    pub io_threads: IoThreads,
    /// Who is connected.
    pub clients: Registry,
    /// The tenants among them.
    pub accounts: Arc<clients::accounts::Accounts>,
    /// Who may do what.
    pub acl: Acl,
    /// The numbers of databases whose names were asked for lately.
    pub name_cache: NameCache,
    /// Who subscribes to what.
    pub pubsub: Arc<PubSub>,
    /// Who keeps what it has read.
    pub tracking: Arc<Tracking>,
    /// What happens in shards that are not here.
    pub feeds: Feeds,
    /// Who is shown what is executed.
    pub monitors: Arc<Monitors>,
    /// Whether clients are to wait.
    pub pause: Pause,
    /// Held by whoever changes what the engine takes note of.
    pub listening: Mutex<()>,
    /// Commands that took long, and large ones.
    pub command_logs: AllCommandLogs,
    /// The cost of the commands on each slot.
    pub slot_stats: SlotStats,
    /// Which keys take the most, while somebody wants to know.
    pub hot_keys: HotKeys,
    /// The rows of aggregations that clients take page by page.
    pub cursors: Cursors,
    /// The values that clients read in place.
    pub mapped: Mapped,
    /// The files that keys name.
    pub artifacts: Arc<Artifacts>,
    /// The state of the RDB file.
    pub saves: rdb::Saves,
    /// What took long, by kind.
    pub latency: LatencyMonitor,
    /// The most bytes that the data have taken since the start, as far as somebody looked.
    pub memory_peak: AtomicU64,
    /// When it was last logged that a client sends HTTP, in Unix milliseconds.
    pub http_told_ms: AtomicU64,
    /// The log's level.
    pub log: LogControl,
    /// What does not change.
    pub identity: Identity,
    /// How the process is told to end.
    pub stop: Arc<Stop>,
    /// Set once clients are to move to another node.
    pub departure: OnceLock<messages::departure::Departure>,
    /// Whether expired keys are reclaimed (DEBUG SET-ACTIVE-EXPIRE).
    pub active_expire: Arc<AtomicBool>,
}

impl Shared {
    /// Takes note of how many bytes the data take, and says how many it were at most.
    pub fn note_memory(&self, bytes: u64) -> u64 {
        self.memory_peak.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// Forgets what this node knows of a tenant that was deleted.
    fn forget_tenant(&self, db: u64) {
        self.accounts.remove(db);
        self.command_logs.remove(db);
    }

    /// This node's replica of shard 0, which every node has. It holds the users and the map of the shards, and all
    /// keys until they are spread.
    #[inline]
    pub fn first_replica(&self) -> &Arc<Replica> {
        self.shards.first().replica()
    }
}

/// The place of a command in the table: its row in the statistics.
#[inline]
fn row(spec: &'static Spec) -> usize {
    spec.id.row()
}
