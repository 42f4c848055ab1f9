//! Stores the chunks of a peer's pool beside the local pool, so that an interrupted transfer can
//! resume, and verifies the result.

use cairn_protocol::cluster::message::{SnapshotId, Vote};
use cairn_protocol::ids::LogIndex;
use cairn_raft::runtime::Instant;
use cairn_store::{Head, Import, Imported};
use parking_lot::Mutex;

use crate::logging_throttle::MessageThrottle;
use crate::replica::pool::Pool;

/// Identifies a transfer. A replica pulls from one peer at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferId {
    Pushed(SnapshotId),
    Pulled,
    /// The incoming file is used to build a placeholder.
    Discard,
}

/// The state of a transfer.
pub(super) enum Phase {
    Receiving(Box<Import>),
    /// Being verified and installed.
    Finishing,
    /// Installed by openraft, with the resulting vote.
    Installed(Vote),
}

/// Why a step of a transfer failed.
#[derive(Debug)]
pub(super) enum ReceiveError {
    Busy,
    UnknownTransfer,
    /// The local pool can never be replaced.
    Irreplaceable(String),
    Failed(String),
}

impl std::fmt::Display for ReceiveError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ReceiveError::Busy => "another snapshot is being installed",
            ReceiveError::UnknownTransfer => "no such snapshot transfer is in progress",
            ReceiveError::Irreplaceable(why) | ReceiveError::Failed(why) => why,
        })
    }
}

impl std::error::Error for ReceiveError {}

/// Owns the incoming file, which one transfer uses at a time.
#[derive(Default)]
pub(crate) struct Receiver {
    transfer: Mutex<Option<(TransferId, Phase)>>,
    rejection_log: MessageThrottle,
}

impl Receiver {
    /// Starts or resumes a transfer. Returns the number of the next chunk.
    pub(super) fn begin(
        &self,
        id: TransferId,
        head: Head,
        pool: &Pool,
    ) -> Result<u64, ReceiveError> {
        let mut transfer = self.transfer.lock();
        match &*transfer {
            Some((own, Phase::Receiving(import))) if *own == id => return Ok(import.next_chunk()),
            Some((own, _)) if *own == id => return Ok(head.chunks()),
            Some((_, Phase::Finishing)) => return Err(ReceiveError::Busy),
            _ => {}
        }
        pool.location().check_replaceable().map_err(ReceiveError::Irreplaceable)?;
        // Free the space of an earlier transfer first.
        *transfer = None;
        let (options, pool_bytes) = (pool.import_options(&head), head.space_bytes());
        let space_bytes = pool.location().import_space_bytes();
        // Sparse pools reserve nothing, so their committed entries need free space.
        let margin_bytes = if shares_ram(pool) { cairn_store::SPARSE_MARGIN_BYTES / 2 } else { 0 };
        if pool_bytes + margin_bytes > space_bytes {
            return Err(ReceiveError::Failed(format!(
                "a full sync needs {} MiB beside {}, more than is free: add space there, or RAM \
                 if it is on tmpfs",
                (pool_bytes + margin_bytes).div_ceil(1 << 20),
                pool.location().describe()
            )));
        }
        let import = pool.location().begin_import(head, &options).map_err(ReceiveError::Failed)?;
        tracing::info!("receiving a snapshot of {pool_bytes} bytes from a peer");
        let next_chunk = import.next_chunk();
        *transfer = Some((id, Phase::Receiving(Box::new(import))));
        Ok(next_chunk)
    }

    /// Returns the [filler](Import::filler) of a transfer.
    pub(super) fn filler(&self, id: TransferId) -> Option<impl FnOnce() + Send + use<>> {
        match &*self.transfer.lock() {
            Some((own, Phase::Receiving(import))) if *own == id => import.filler(),
            _ => None,
        }
    }

    /// Stores a chunk. Returns the number of the next one.
    pub(super) fn put(
        &self,
        id: TransferId,
        number: u64,
        chunk: &[u8],
    ) -> Result<u64, ReceiveError> {
        match &mut *self.transfer.lock() {
            Some((own, Phase::Receiving(import))) if *own == id => {
                import
                    .put(number, chunk)
                    .map_err(|error| ReceiveError::Failed(error.to_string()))?;
                Ok(import.next_chunk())
            }
            _ => Err(ReceiveError::UnknownTransfer),
        }
    }

    /// Stops accepting chunks, and returns the previous phase. The caller that gets the import must
    /// hold a [guard](Self::guard).
    pub(super) fn end(&self, id: TransferId) -> Result<Phase, ReceiveError> {
        match self.transfer.lock().as_mut().filter(|(own, _)| *own == id) {
            Some((_, Phase::Installed(vote))) => Ok(Phase::Installed(*vote)),
            Some((_, phase)) => Ok(std::mem::replace(phase, Phase::Finishing)),
            None => Err(ReceiveError::UnknownTransfer),
        }
    }

    pub(super) fn guard(&self, id: TransferId) -> TransferGuard<'_> {
        TransferGuard { receiver: self, id, vote: None }
    }

    /// Ends an incomplete transfer, and blocks others while the guard lives.
    pub(super) fn lock_for_discard(&self) -> Result<TransferGuard<'_>, ReceiveError> {
        let mut transfer = self.transfer.lock();
        if let Some((_, Phase::Finishing)) = &*transfer {
            return Err(ReceiveError::Busy);
        }
        *transfer = Some((TransferId::Discard, Phase::Finishing));
        Ok(self.guard(TransferId::Discard))
    }

    /// Whether this transfer has begun, and so has its space.
    pub(super) fn has_begun(&self, id: TransferId) -> bool {
        self.transfer.lock().as_ref().is_some_and(|(own, _)| *own == id)
    }

    /// Forgets the current transfer, whatever its phase.
    pub(super) fn cancel(&self) {
        *self.transfer.lock() = None;
    }

    /// Deletes the incoming file if the replica, at `applied`, no longer needs the transfer. With
    /// `is_settled`, also deletes a file that no transfer uses.
    pub(super) fn discard_stale(&self, pool: &Pool, applied: LogIndex, is_settled: bool) {
        let mut transfer = self.transfer.lock();
        match transfer.as_ref().map(|(_, phase)| phase) {
            Some(Phase::Receiving(import)) if import.head().applied().1 <= applied => {
                *transfer = None
            }
            Some(Phase::Installed(_)) | None if is_settled => {}
            _ => return,
        }
        pool.location().discard_incoming();
    }

    /// Logs why a transfer was rejected. Rate-limited, because the leader keeps retrying.
    pub(super) fn log_rejection(&self, now: Instant, why: &str) {
        if self.rejection_log.should_log(now, why) {
            tracing::warn!("rejected a peer's snapshot: {why}");
        }
    }
}

/// Whether the pool is one of several on tmpfs, and so is sparse.
pub(super) fn shares_ram(pool: &Pool) -> bool {
    pool.space.memory.get().is_some() && pool.location().free_ram_bytes().is_some()
}

/// Verifies a complete pool. Slow: call it on a blocking thread.
pub(super) fn verify(import: Import) -> Result<Imported, String> {
    import.finish(&mut |_, _| {}).map_err(|error| error.to_string())
}

/// A guard that allows the next transfer when dropped, whether this transfer succeeded or not.
pub(super) struct TransferGuard<'r> {
    receiver: &'r Receiver,
    id: TransferId,
    vote: Option<Vote>,
}

impl TransferGuard<'_> {
    /// Keeps the result for a sender that repeats its last request.
    pub(super) fn mark_installed(mut self, vote: Vote) {
        self.vote = Some(vote);
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        let mut transfer = self.receiver.transfer.lock();
        // A pull may have taken over in the meantime.
        if transfer.as_ref().is_none_or(|(id, _)| *id == self.id) {
            *transfer = self.vote.map(|vote| (self.id, Phase::Installed(vote)));
        }
    }
}
