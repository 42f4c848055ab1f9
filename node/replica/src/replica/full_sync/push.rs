//! Feeds the receiver from a leader's snapshot messages. openraft then installs the pool.

use std::sync::Arc;

use cairn_protocol::cluster::message::{
    Refused, RefusedCode, SnapshotBegin, SnapshotChunk, SnapshotEnd, SnapshotProgress, Vote,
};
use cairn_protocol::cluster::{Reply, Request};
use cairn_store::Head;
use cairn_transport::refused;

use super::receiver::{Phase, ReceiveError, TransferId, shares_ram, verify};
use crate::replica::Replica;

impl From<ReceiveError> for Refused {
    fn from(error: ReceiveError) -> Refused {
        let code = match error {
            ReceiveError::Busy => RefusedCode::Busy,
            ReceiveError::UnknownTransfer => RefusedCode::Unavailable,
            ReceiveError::Irreplaceable(_) | ReceiveError::Failed(_) => RefusedCode::Failed,
        };
        refused(code, error.to_string())
    }
}

impl Replica {
    /// Handles one message of a snapshot transfer.
    ///
    /// # Errors
    /// The message does not match the transfer, or there is no space.
    pub(crate) async fn receive_snapshot(
        self: Arc<Self>,
        request: Request,
    ) -> Result<Reply, Refused> {
        let progress =
            |vote, next_chunk, installed| SnapshotProgress { vote, next_chunk, installed };
        match request {
            Request::SnapshotBegin(SnapshotBegin { id, vote, head, reserve_bytes, .. }) => {
                let next_chunk =
                    self.begin_snapshot(TransferId::Pushed(id), &head, reserve_bytes).await;
                match &next_chunk {
                    // Stop before a futile transfer: this member could never catch up.
                    Err(ReceiveError::Irreplaceable(why)) => {
                        self.stop(format!("cannot accept a full sync from a peer: {why}"));
                    }
                    Err(ReceiveError::Failed(why)) => {
                        self.receiver.log_rejection(self.executor.now(), why);
                    }
                    _ => {}
                }
                Ok(Reply::SnapshotBegin(progress(vote, next_chunk?, false)))
            }
            Request::SnapshotChunk(SnapshotChunk { id, vote, chunk, payload, .. }) => {
                let next_chunk = self.receiver.put(TransferId::Pushed(id), chunk, &payload)?;
                Ok(Reply::SnapshotChunk(progress(vote, next_chunk, false)))
            }
            Request::SnapshotEnd(SnapshotEnd { id, vote, chunks }) => {
                let result = self.finish_snapshot(TransferId::Pushed(id), vote).await?;
                Ok(Reply::SnapshotEnd(progress(result.unwrap_or(vote), chunks, result.is_some())))
            }
            other => Err(refused(RefusedCode::Malformed, format!("{:?}", other.kind()))),
        }
    }

    /// Starts or resumes a transfer. Returns the number of the next chunk.
    async fn begin_snapshot(
        self: &Arc<Self>,
        id: TransferId,
        head: &[u8],
        reserve_bytes: u64,
    ) -> Result<u64, ReceiveError> {
        let head = Head::decode(head).map_err(|error| ReceiveError::Failed(error.to_string()))?;
        let head = if shares_ram(&self.pool) { head.sparse(reserve_bytes) } else { head };
        let is_new = !self.receiver.has_begun(id);
        let made_space = if is_new { self.make_space_for(&head).await } else { Ok(()) };
        let begun = self.receiver.begin(id, head, &self.pool);
        if let Some(fill) = self.receiver.filler(id).filter(|_| is_new) {
            // Its own thread, since applying an entry must not wait behind it. Without one, the
            // chunks allocate their pages.
            drop(cairn_host::threads::named("cairn-fill").spawn(fill));
        }
        match (begun, made_space) {
            (Err(ReceiveError::Failed(why)), Err(kept)) => {
                Err(ReceiveError::Failed(format!("{why}; the old pool is kept: {kept}")))
            }
            (begun, _) => begun,
        }
    }

    /// Verifies and installs the snapshot, and returns the resulting vote. Idempotent, since a
    /// reply may be lost: a repeated request gets `None` until the first has finished.
    async fn finish_snapshot(
        self: &Arc<Self>,
        id: TransferId,
        vote: Vote,
    ) -> Result<Option<Vote>, ReceiveError> {
        let import = match self.receiver.end(id)? {
            Phase::Receiving(import) => *import,
            Phase::Finishing => return Ok(None),
            Phase::Installed(vote) => return Ok(Some(vote)),
        };
        let guard = self.receiver.guard(id);
        let verified = self.executor.offload(move || verify(import)).await;
        let verified = verified.unwrap_or_else(|| Err("internal error; see the node's log".into()));
        let imported = verified.map_err(ReceiveError::Failed)?;
        let index = imported.head().applied().1;
        let install =
            self.with_consensus(move |raft| async move { raft.install(imported, vote).await });
        let installed = install.await.unwrap_or_else(|| Err("the Raft group has stopped".into()));
        let vote = installed.map_err(ReceiveError::Failed)?;
        tracing::info!("a peer's pool with entries up to {index} took the place of this node's");
        guard.mark_installed(vote);
        Ok(Some(vote))
    }

    /// Discards a partly received snapshot if the replica has already applied the entries that it
    /// covers. With `is_settled`, also discards one left from before a restart.
    pub fn discard_stale_snapshot(&self, is_settled: bool) {
        // A stuck replica may still need the file for a pull.
        if self.failures.stuck().is_none() {
            self.receiver.discard_stale(&self.pool, self.applied(), is_settled);
        }
    }
}
