//! Artifacts: write-once files that are stored beside the pool and memory-mapped by their readers.
//!
//! A key holds only an artifact's description. Two invariants keep keys and files consistent across
//! crashes:
//!
//! - **No key without its bytes.** The artifact is first staged through the log. Then a majority of
//!   the shard fetches the file. Only then does the key replace the stage, which fails if the stage
//!   is gone.
//! - **No file without a key.** Each node fetches the files that its pools reference, and removes
//!   the others once all shards have confirmed that no node is missing them.
//!
//! So restarts, snapshot transfers, key migration, snapshots and branches need no special handling.
//!
//! | file | job |
//! |---|---|
//! | [`file_store`] | this node's file store |
//! | `checksums` | checksum verification before reads |
//! | `cold_tiers` | the directories of the cold tiers |
//! | `tiers` | space reservation, and moves between tiers |
//! | `unsealed_file` | unsealed files |
//! | `references` | the artifacts that this node's pools reference |
//! | `peers` | requests to and from other nodes |
//! | `fetch` | fetching, and replication to a majority |
//! | `maintenance` | periodic fetching, garbage collection and promotion |
//! | `scrub` | background detection of corruption |
//! | `backup` | artifacts in a backup |

mod backup;
mod checksums;
mod cold_tiers;
mod fetch;
pub mod file_store;
mod maintenance;
mod peers;
mod references;
mod scrub;
mod tiers;
mod unsealed_file;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::runtime::Instant;
use cairn_replica::replica::Replica;
use cairn_transport::SharedTransport;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::routing::Shards;
pub use backup::ArtifactsBackup;
pub use checksums::crc32_of;
use fetch::Fetch;
use file_store::FileStore;
use references::ReferenceCache;
pub use unsealed_file::{AdoptedFile, Draft};

/// A node's artifact service.
pub struct Artifacts {
    /// The local file store.
    pub artifact_store: Arc<FileStore>,
    /// Scrub rate in bytes per second; 0 disables scrubbing.
    scrub_rate: u64,
    shards: Shards,
    /// The peer transport; `None` on a standalone node.
    peers: Option<SharedTransport>,
    reference_cache: Mutex<ReferenceCache>,
    fetches: Mutex<HashMap<ArtifactId, Fetch>>,
    /// The artifacts that backups of this node still have to read.
    pinned: Mutex<Vec<std::sync::Weak<backup::PinnedArtifacts>>>,
    /// See [`Artifacts::set_backup_lag`].
    backup_lag: Mutex<std::time::Duration>,
    /// Number of artifacts that local keys reference but whose files are missing here.
    missing: AtomicU64,
    /// The shards whose replica has all available files, each with the start of the pass that found
    /// so.
    fetched_shards: Mutex<HashMap<ShardId, Instant>>,
    /// Runs work for other nodes, which can outlive their requests.
    runtime: OnceLock<Handle>,
}

impl std::fmt::Debug for Artifacts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Artifacts").field("shelf", &self.artifact_store).finish_non_exhaustive()
    }
}

impl Artifacts {
    /// Creates the artifact service. Nothing is fetched or removed until
    /// [`Artifacts::run_maintenance`] runs.
    pub fn new(
        store: FileStore,
        scrub_rate: u64,
        shards: Shards,
        peers: Option<SharedTransport>,
        stats: Arc<Stats>,
    ) -> Arc<Artifacts> {
        let (fetches, pinned, missing, filled, runtime) = Default::default();
        let (store, reference_cache) = (Arc::new(store), Mutex::new(ReferenceCache::new(stats)));
        Arc::new(Artifacts {
            artifact_store: store,
            scrub_rate,
            shards,
            peers,
            reference_cache,
            fetches,
            pinned,
            missing,
            backup_lag: Mutex::default(),
            fetched_shards: filled,
            runtime,
        })
    }

    /// Returns the number of missing artifacts, as of the last fetch pass.
    pub fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }

    /// Whether a new, restarted or reconnected replica has yet to fetch its files. No other node
    /// should be stopped meanwhile.
    pub fn is_behind(&self, replica: &Replica) -> bool {
        !replica.is_standalone() && !self.has_fetched(replica) && replica.pool.may_have_artifacts()
    }

    fn has_fetched(&self, replica: &Replica) -> bool {
        let fetched_at = self.fetched_shards.lock().get(&replica.shard()).copied();
        fetched_at > replica.view().reconnected_at()
    }

    /// The other members of the cluster.
    fn other_members(&self) -> Vec<NodeId> {
        let members = self.peers.iter().flat_map(|_| self.shards.first().replica().members());
        members.map(|member| member.node).filter(|node| *node != self.shards.node()).collect()
    }
}

/// Runs file I/O on a blocking thread.
///
/// # Errors
/// `work` fails or panics, or the node is stopping.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| {
        Err("ERR the node is shutting down or had an internal error: see its log".to_owned())
    })
}

/// Strips the code from an error reply, for embedding in another message.
fn strip_error_code(error: &str) -> &str {
    error.strip_prefix("ERR ").or(error.strip_prefix("OOM ")).unwrap_or(error)
}
