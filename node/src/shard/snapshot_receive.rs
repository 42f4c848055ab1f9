//! Receives a snapshot, on a member that is new or behind the start of the leader's log.
//!
//! Received chunks are stored beside the pool, so that an interrupted transfer can resume. The
//! complete snapshot is verified, and openraft then installs it.

use std::sync::Arc;

use cairn_protocol::cluster::message::{
    Refused, RefusedCode, SnapshotBegin, SnapshotChunk, SnapshotEnd, SnapshotId, SnapshotProgress,
    Vote,
};
use cairn_protocol::cluster::{Reply, Request};
use cairn_store::{Head, Import, Imported};

use super::replica::Replica;
use crate::transport::refused;
/// A snapshot being received.
pub struct IncomingSnapshot {
    id: SnapshotId,
    stage: TransferPhase,
}

enum TransferPhase {
    /// Receiving chunks.
    Coming(Import),
    /// Being verified and installed.
    Finishing,
    /// Installed, with the resulting vote.
    Installed(Vote),
}

fn failed(text: impl Into<String>) -> Refused {
    refused(RefusedCode::Failed, text)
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
        match request {
            Request::SnapshotBegin(begin) => {
                self.begin_snapshot_transfer(begin).map(Reply::SnapshotBegin)
            }
            Request::SnapshotChunk(piece) => {
                self.store_snapshot_chunk(&piece).map(Reply::SnapshotChunk)
            }
            Request::SnapshotEnd(end) => {
                self.finish_snapshot_transfer(end).await.map(Reply::SnapshotEnd)
            }
            other => Err(refused(RefusedCode::Malformed, format!("{:?}", other.kind()))),
        }
    }

    fn begin_snapshot_transfer(&self, begin: SnapshotBegin) -> Result<SnapshotProgress, Refused> {
        let mut arriving = self.arriving.lock();
        let head =
            Head::decode(&begin.head).map_err(|error| self.refuse_snapshot(error.to_string()))?;
        let chunks = head.chunks();
        if arriving.as_ref().is_none_or(|arriving| arriving.id != begin.id) {
            if let Some(IncomingSnapshot { stage: TransferPhase::Finishing, .. }) = &*arriving {
                return Err(refused(RefusedCode::Busy, "another snapshot is being installed"));
            }
            if let Err(error) = self.location().check_replaceable() {
                // Stop before a futile transfer: this member could never catch up.
                self.stop(format!("cannot accept a full sync from a peer: {error}"));
                return Err(failed(error));
            }
            // Free the space of an earlier transfer first.
            *arriving = None;
            let import = self.location().begin_import(head, &self.pool_options());
            let import = import.map_err(|error| self.refuse_snapshot(error))?;
            tracing::info!("receiving a snapshot of {} bytes from a peer", begin.reserve_bytes);
            *arriving =
                Some(IncomingSnapshot { id: begin.id, stage: TransferPhase::Coming(import) });
        }
        let next_chunk = match arriving.as_ref().map(|arriving| &arriving.stage) {
            Some(TransferPhase::Coming(import)) => import.next_chunk(),
            _ => chunks,
        };
        Ok(SnapshotProgress { vote: begin.vote, next_chunk, installed: false })
    }

    /// Builds the refusal, and logs it with throttling.
    fn refuse_snapshot(&self, why: String) -> Refused {
        if self.refused_pool.should_log(self.executor().now(), &why) {
            tracing::warn!("rejected a peer's snapshot: {why}");
        }
        failed(why)
    }

    fn store_snapshot_chunk(&self, piece: &SnapshotChunk) -> Result<SnapshotProgress, Refused> {
        let mut arriving = self.arriving.lock();
        let arriving = arriving.as_mut().filter(|arriving| arriving.id == piece.id);
        let Some(IncomingSnapshot { stage: TransferPhase::Coming(import), .. }) = arriving else {
            return Err(unknown_snapshot());
        };
        let put = import.put(piece.chunk, &piece.payload);
        put.map_err(|error| failed(error.to_string()))?;
        let next_chunk = import.next_chunk();
        Ok(SnapshotProgress { vote: piece.vote, next_chunk, installed: false })
    }

    /// Verifies and installs the snapshot. Idempotent, since a reply may be lost: a repeated
    /// request reports the progress or the result.
    async fn finish_snapshot_transfer(
        self: Arc<Self>,
        end: SnapshotEnd,
    ) -> Result<SnapshotProgress, Refused> {
        let SnapshotEnd { id, vote, chunks } = end;
        let import = {
            let mut arriving = self.arriving.lock();
            let arriving = arriving.as_mut().filter(|arriving| arriving.id == id);
            let arriving = arriving.ok_or_else(unknown_snapshot)?;
            match std::mem::replace(&mut arriving.stage, TransferPhase::Finishing) {
                TransferPhase::Coming(import) => import,
                TransferPhase::Finishing => {
                    return Ok(SnapshotProgress { vote, next_chunk: chunks, installed: false });
                }
                TransferPhase::Installed(vote) => {
                    arriving.stage = TransferPhase::Installed(vote);
                    return Ok(SnapshotProgress { vote, next_chunk: chunks, installed: true });
                }
            }
        };
        let finishing = InstallGuard { group: &self, installed: None };
        finishing.finish(import, id, vote).await?;
        let vote = self.installed(id).ok_or_else(unknown_snapshot)?;
        Ok(SnapshotProgress { vote, next_chunk: chunks, installed: true })
    }

    /// Discards a partial snapshot that the log has overtaken. With `is_settled`, also discards one
    /// left from before this start.
    pub fn discard_stale_snapshot(&self, is_settled: bool) {
        if self.stuck().is_some() {
            // The file may belong to a pool that the replica is pulling from a peer.
            return;
        }
        let mut arriving = self.arriving.lock();
        let is_over = match arriving.as_ref().map(|arriving| &arriving.stage) {
            Some(TransferPhase::Coming(import)) => import.head().applied().1 <= self.applied(),
            Some(TransferPhase::Finishing) => false,
            Some(TransferPhase::Installed(_)) | None => is_settled,
        };
        if !is_over {
            return;
        }
        if let Some(IncomingSnapshot { stage: TransferPhase::Coming(_), .. }) = &*arriving {
            *arriving = None;
        }
        self.location().discard_incoming();
    }

    fn installed(&self, id: SnapshotId) -> Option<Vote> {
        match &*self.arriving.lock() {
            Some(IncomingSnapshot { id: own, stage: TransferPhase::Installed(vote) })
                if *own == id =>
            {
                Some(*vote)
            }
            _ => None,
        }
    }
}

/// A guard for an installation, which unblocks the next transfer however it ends.
struct InstallGuard<'a> {
    group: &'a Arc<Replica>,
    installed: Option<IncomingSnapshot>,
}

impl Drop for InstallGuard<'_> {
    fn drop(&mut self) {
        *self.group.arriving.lock() = self.installed.take();
    }
}

impl InstallGuard<'_> {
    async fn finish(mut self, import: Import, id: SnapshotId, vote: Vote) -> Result<(), Refused> {
        let finish = move || import.finish(&mut |_, _| {}).map_err(|error| error.to_string());
        let finished: Option<Result<Imported, String>> =
            self.group.executor().offload(finish).await;
        let finished = finished.unwrap_or_else(|| Err("internal error; see the node's log".into()));
        let imported = finished.map_err(failed)?;
        let index = imported.head().applied().1;
        let vote = self.group.install_through_raft(imported, vote).await.map_err(failed)?;
        tracing::info!("a peer's pool with entries up to {index} took the place of this node's");
        self.installed = Some(IncomingSnapshot { id, stage: TransferPhase::Installed(vote) });
        Ok(())
    }
}

fn unknown_snapshot() -> Refused {
    refused(RefusedCode::Unavailable, "no such snapshot transfer is in progress")
}
