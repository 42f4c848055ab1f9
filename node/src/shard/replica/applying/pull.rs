//! A member that cannot apply an entry pulls the pool of a member that has applied it, using the
//! backup protocol.
//!
//! openraft is unaware of this. It keeps delivering entries, and those the new pool already
//! includes are skipped.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, Bytes};
use cairn_protocol::cluster::forward::{BACKUP, BackupStep, PeerRequest};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_store::{BackupReader, Imported};

use crate::ops::entropy;
use crate::shard::replica::Replica;
use crate::shard::start::block_on;
use crate::transport::{Call, Class};

/// Timeout per request. The first request waits for a checkpoint.
const STEP_TIMEOUT: Duration = Duration::from_secs(70);

/// Reads a peer's pool in chunks.
struct PeerPoolReader<'r> {
    replica: &'r Replica,
    from: NodeId,
    id: [u8; 16],
    piece: Bytes,
}

impl PeerPoolReader<'_> {
    fn request(&self, step: BackupStep) -> Result<Bytes, String> {
        let transport = self.replica.transport().ok_or("this node is standalone")?;
        let request = Request::Forward(PeerRequest::Backup { id: self.id, step }.into());
        let (to, shard) = (self.from, self.replica.shard);
        let call = Call { to, class: Class::Snapshot, shard, request, deadline: STEP_TIMEOUT };
        match block_on(transport.call(call)).map_err(|error| error.to_string())? {
            Reply::Forward(Forwarded::Done { flags, payload, .. }) if flags & BACKUP != 0 => {
                Ok(payload)
            }
            other => Err(format!("{:?} came back", other.kind())),
        }
    }
}

impl Read for PeerPoolReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() {
            self.piece = self.request(BackupStep::Next).map_err(io::Error::other)?;
        }
        let len = into.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut into[..len]);
        Ok(len)
    }
}

/// Replaces the local pool with that of `from`, which must cover `upto`. On failure, logs the
/// reason and returns false. Must run on the executor.
pub(super) async fn pull_pool_from(replica: &Arc<Replica>, from: NodeId, upto: LogIndex) -> bool {
    if replica.leads() {
        replica.start_leadership_transfer(from);
    }
    replica.abandon_in_flight();
    let what = replica.shard_suffix();
    tracing::warn!("node {from} has applied log entry {upto}{what}: starting a full sync from it");
    let (executor, replica) = (&replica.executor, Arc::clone(replica));
    let take = move || {
        let imported = fetch_pool(&replica, from, upto)?;
        replica.failures.pulled_upto.store(imported.head().applied().1.0, Ordering::Relaxed);
        replica.progress.is_halfway.store(false, Ordering::Relaxed);
        replica.install_pool(imported)
    };
    let taken = executor.offload(take).await;
    let taken = taken.unwrap_or_else(|| Err("internal error".to_owned()));
    taken.inspect_err(|why| tracing::error!("the full sync from node {from} failed: {why}")).is_ok()
}

fn fetch_pool(replica: &Replica, from: NodeId, upto: LogIndex) -> Result<Imported, String> {
    replica.location.check_replaceable()?;
    // A snapshot transfer from the leader would use the same file.
    *replica.arriving.lock() = None;
    let mut id = entropy::random_16();
    id[..8].copy_from_slice(&upto.0.to_le_bytes());
    let mut pieces = PeerPoolReader { replica, from, id, piece: Bytes::new() };
    pieces.request(BackupStep::BeginBehind)?;
    let imported = import(replica, &mut pieces);
    // If this fails, the peer releases the backup after a minute.
    let _ = pieces.request(BackupStep::End);
    imported.map_err(|error| error.to_string())
}

fn import(
    replica: &Replica,
    pieces: &mut PeerPoolReader<'_>,
) -> Result<Imported, Box<dyn std::error::Error>> {
    let mut backup = BackupReader::open(pieces)?;
    let (head, mut options) = (backup.head().clone(), replica.pool_options());
    // The operation may have grown the peer's pool beyond the limit.
    options.capacity_bytes = options.capacity_bytes.max(head.pool_bytes());
    let mut import = replica.location.begin_import(head, &options)?;
    // The end marker is not read, because finishing the import verifies the whole pool.
    while import.next_chunk() < import.head().chunks()
        && let Some((number, chunk)) = backup.next_chunk()?
    {
        if number >= import.next_chunk() {
            import.put(number, chunk)?;
        }
    }
    Ok(import.finish(&mut |_, _| {})?)
}
