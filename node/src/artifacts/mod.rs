//! Artifacts: files that are written once, lie beside the pool, and are mapped in place by their readers.
//!
//! A key holds only an artifact's description. Two rules keep keys and files together, whatever dies:
//!
//! - **No key without its bytes.** A stage in the log names the artifact first. Then a majority of the shard fetches
//!   the file. Only then the key takes the stage's place, and that fails if the stage is gone.
//! - **No file without a key.** Each node fetches the files that its pools name, and removes the others once all
//!   shards have confirmed that nobody lacks them.
//!
//! So restarts, transfers of pools, moving keys, snapshots and branches need no code of their own.
//!
//! | file | job |
//! |---|---|
//! | [`shelf`] | the files of this node |
//! | `checks` | the checks before anybody gets a file's bytes |
//! | `cold` | the directories of the cold tiers |
//! | `tiers` | room for a file, and its moves between the tiers |
//! | `draft` | a file until it is sealed |
//! | `needs` | the artifacts that this node's pools name |
//! | `peers` | questions to other nodes, and answers to theirs |
//! | `fetch` | bytes from other nodes, and to a majority |
//! | `keeping` | the periodic work: fetching, removing and promoting files |
//! | `scrub` | the search for damage that no reader has met |
//! | `backup` | artifacts in a backup |

mod backup;
mod checks;
mod cold;
mod draft;
mod fetch;
mod keeping;
mod needs;
mod peers;
mod scrub;
pub mod shelf;
mod tiers;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::ids::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::ops::metrics::Shard as Stats;
use crate::routing::Shards;
use crate::shard::replica::Replica;
use crate::transport::SharedTransport;
pub use backup::ArtifactsBackup;
pub use checks::crc32_of;
pub use draft::{Draft, Source};
use fetch::Fetch;
use needs::Searches;
use shelf::Shelf;

/// A node's part in keeping artifacts.
pub struct Artifacts {
    /// The files.
    pub shelf: Arc<Shelf>,
    /// Bytes a second at which the files are scrubbed; 0 for never.
    scrub_rate: u64,
    shards: Shards,
    /// The way to the other nodes; None on a lone one.
    peers: Option<SharedTransport>,
    searches: Mutex<Searches>,
    fetches: Mutex<HashMap<ArtifactId, Fetch>>,
    /// The artifacts that backups of this node still have to read.
    borrowed: Mutex<Vec<std::sync::Weak<backup::Borrowed>>>,
    /// The artifacts that keys here name and whose files are not here.
    missing: AtomicU64,
    /// The shards whose files were fetched once, as far as any node had them, after the replica had caught up.
    filled: Mutex<HashSet<ShardId>>,
    /// Work for other nodes runs there, since it outlives their questions.
    runtime: OnceLock<Handle>,
}

impl std::fmt::Debug for Artifacts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Artifacts").field("shelf", &self.shelf).finish_non_exhaustive()
    }
}

impl Artifacts {
    /// Nothing is fetched or removed before [`Artifacts::keep`] runs.
    pub fn new(
        shelf: Shelf,
        scrub_rate: u64,
        shards: Shards,
        peers: Option<SharedTransport>,
        stats: Arc<Stats>,
    ) -> Arc<Artifacts> {
        let (fetches, borrowed, missing, filled, runtime) = Default::default();
        let (shelf, searches) = (Arc::new(shelf), Mutex::new(Searches::new(stats)));
        Arc::new(Artifacts {
            shelf,
            scrub_rate,
            shards,
            peers,
            searches,
            fetches,
            borrowed,
            missing,
            filled,
            runtime,
        })
    }

    /// How many artifacts this node should have and has not, as of a moment ago.
    pub fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }

    /// Whether a replica that has come, or come back, has yet to fetch its files. Nobody should stop another node then.
    pub fn is_behind(&self, replica: &Replica) -> bool {
        !replica.is_alone()
            && !self.filled.lock().contains(&replica.shard())
            && replica.may_have_artifacts()
    }

    /// The other members of the cluster.
    fn others(&self) -> Vec<NodeId> {
        let members = self.peers.iter().flat_map(|_| self.shards.first().replica().members());
        members.map(|member| member.node).filter(|node| *node != self.shards.node()).collect()
    }
}

/// Does work on files in a thread of its own.
///
/// # Errors
/// The work's, or that the node stops.
pub async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err("ERR the node stops, or has failed inside: see its log".to_owned()))
}

/// An error for a client without its code, to stand within another sentence.
fn reason(error: &str) -> &str {
    error.strip_prefix("ERR ").or(error.strip_prefix("OOM ")).unwrap_or(error)
}
