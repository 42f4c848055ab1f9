//! A member that cannot apply an entry pulls the pool of a member that has applied it, using the
//! backup protocol.
//!
//! openraft is unaware of this. It keeps delivering entries, and those the new pool already
//! includes are skipped.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use cairn_host::entropy;
use cairn_protocol::cluster::forward::{BACKUP, BackupStep, PeerRequest};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_store::{BackupReader, Imported};
use cairn_transport::{Call, Class};

use super::receiver::{Phase, Receiver, TransferId, verify};
use crate::replica::pool::Pool;
use crate::replica::{Replica, shard_suffix};
use crate::start::block_on;

/// Timeout per request. The first request waits for a checkpoint.
const STEP_TIMEOUT: Duration = Duration::from_secs(70);

/// Reads a peer's pool in chunks.
struct PeerPoolReader<'r> {
    replica: &'r Replica,
    from: NodeId,
    id: [u8; 16],
    chunk: Bytes,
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
        if self.chunk.is_empty() {
            self.chunk = self.request(BackupStep::Next).map_err(io::Error::other)?;
        }
        let len = into.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut into[..len]);
        Ok(len)
    }
}

/// Replaces the local pool with that of `from`, which must cover `upto`. On failure, logs the
/// reason and returns false. Must run on the executor.
pub(crate) async fn pull_pool_from(replica: &Arc<Replica>, from: NodeId, upto: LogIndex) -> bool {
    if replica.leads() {
        replica.raft.start_leadership_transfer(from);
    }
    replica.in_flight.abandon(|submission| replica.abandon_submission(submission));
    let what = shard_suffix(replica.shard);
    tracing::warn!("node {from} has applied log entry {upto}{what}: starting a full sync from it");
    let (executor, replica) = (&replica.executor, Arc::clone(replica));
    let take = move || {
        let imported = fetch_pool(&replica, from, upto)?;
        replica.failures.set_pulled_upto(imported.head().applied().1);
        replica.progress.abandon_entry();
        replica.install_pool(imported)
    };
    let taken = executor.offload(take).await;
    let taken = taken.unwrap_or_else(|| Err("internal error".to_owned()));
    taken.inspect_err(|why| tracing::error!("the full sync from node {from} failed: {why}")).is_ok()
}

fn fetch_pool(replica: &Replica, from: NodeId, upto: LogIndex) -> Result<Imported, String> {
    replica.location().check_replaceable()?;
    // A pushed snapshot cannot be installed: openraft queues it behind the stuck entry.
    replica.receiver.cancel();
    let mut id = entropy::random_16();
    id[..8].copy_from_slice(&upto.0.to_le_bytes());
    let mut stream = PeerPoolReader { replica, from, id, chunk: Bytes::new() };
    stream.request(BackupStep::BeginRepair)?;
    let imported = receive(&replica.receiver, &replica.pool, &mut stream);
    // If this fails, the peer releases the backup after a minute.
    let _ = stream.request(BackupStep::End);
    imported.map_err(|error| error.to_string())
}

/// Feeds the receiver from a backup stream.
fn receive(
    receiver: &Receiver,
    pool: &Pool,
    stream: impl Read,
) -> Result<Imported, Box<dyn std::error::Error>> {
    let (id, mut backup) = (TransferId::Pulled, BackupReader::open(stream)?);
    let mut next_chunk = receiver.begin(id, backup.head().clone(), pool)?;
    let _guard = receiver.guard(id);
    // The end marker is not read, because the whole pool is verified.
    while next_chunk < backup.head().chunks()
        && let Some((number, chunk)) = backup.next_chunk()?
    {
        if number >= next_chunk {
            next_chunk = receiver.put(id, number, chunk)?;
        }
    }
    let Phase::Receiving(import) = receiver.end(id)? else { unreachable!("a pull ends once") };
    Ok(verify(*import)?)
}
