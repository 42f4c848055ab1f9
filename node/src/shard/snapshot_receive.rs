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
pub struct Arriving {
    id: SnapshotId,
    stage: Stage,
}

enum Stage {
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
    pub(crate) async fn receive(self: Arc<Self>, request: Request) -> Result<Reply, Refused> {
        match request {
            Request::SnapshotBegin(begin) => self.begin_arrival(begin).map(Reply::SnapshotBegin),
            Request::SnapshotChunk(piece) => self.take_piece(&piece).map(Reply::SnapshotChunk),
            Request::SnapshotEnd(end) => self.end_arrival(end).await.map(Reply::SnapshotEnd),
            other => Err(refused(RefusedCode::Malformed, format!("{:?}", other.kind()))),
        }
    }

    fn begin_arrival(&self, begin: SnapshotBegin) -> Result<SnapshotProgress, Refused> {
        let mut arriving = self.arriving.lock();
        let head =
            Head::decode(&begin.head).map_err(|error| self.refuse_pool(error.to_string()))?;
        let chunks = head.chunks();
        if arriving.as_ref().is_none_or(|arriving| arriving.id != begin.id) {
            if let Some(Arriving { stage: Stage::Finishing, .. }) = &*arriving {
                return Err(refused(RefusedCode::Busy, "another snapshot is being installed"));
            }
            if let Err(error) = self.location().check_replaceable() {
                // Stop before a futile transfer: this member could never catch up.
                self.stop(format!("cannot accept a full sync from a peer: {error}"));
                return Err(failed(error));
            }
            // Free the space of an earlier transfer first.
            *arriving = None;
            let import = self.location().arrive(head, &self.pool_options());
            let import = import.map_err(|error| self.refuse_pool(error))?;
            tracing::info!("receiving a snapshot of {} bytes from a peer", begin.reserve_bytes);
            *arriving = Some(Arriving { id: begin.id, stage: Stage::Coming(import) });
        }
        let next_chunk = match arriving.as_ref().map(|arriving| &arriving.stage) {
            Some(Stage::Coming(import)) => import.wanted(),
            _ => chunks,
        };
        Ok(SnapshotProgress { vote: begin.vote, next_chunk, installed: false })
    }

    /// Builds the refusal, and logs it with throttling.
    fn refuse_pool(&self, why: String) -> Refused {
        if self.refused_pool.is_news(self.executor().now(), &why) {
            tracing::warn!("rejected a peer's snapshot: {why}");
        }
        failed(why)
    }

    fn take_piece(&self, piece: &SnapshotChunk) -> Result<SnapshotProgress, Refused> {
        let mut arriving = self.arriving.lock();
        let arriving = arriving.as_mut().filter(|arriving| arriving.id == piece.id);
        let Some(Arriving { stage: Stage::Coming(import), .. }) = arriving else {
            return Err(not_here());
        };
        let put = import.put(piece.chunk, &piece.payload);
        put.map_err(|error| failed(error.to_string()))?;
        let next_chunk = import.wanted();
        Ok(SnapshotProgress { vote: piece.vote, next_chunk, installed: false })
    }

    /// Verifies and installs the snapshot. Idempotent, since a reply may be lost: a repeated
    /// request reports the progress or the result.
    async fn end_arrival(self: Arc<Self>, end: SnapshotEnd) -> Result<SnapshotProgress, Refused> {
        let SnapshotEnd { id, vote, chunks } = end;
        let import = {
            let mut arriving = self.arriving.lock();
            let arriving = arriving.as_mut().filter(|arriving| arriving.id == id);
            let arriving = arriving.ok_or_else(not_here)?;
            match std::mem::replace(&mut arriving.stage, Stage::Finishing) {
                Stage::Coming(import) => import,
                Stage::Finishing => {
                    return Ok(SnapshotProgress { vote, next_chunk: chunks, installed: false });
                }
                Stage::Installed(vote) => {
                    arriving.stage = Stage::Installed(vote);
                    return Ok(SnapshotProgress { vote, next_chunk: chunks, installed: true });
                }
            }
        };
        let finishing = Finishing { group: &self, installed: None };
        finishing.finish(import, id, vote).await?;
        let vote = self.installed(id).ok_or_else(not_here)?;
        Ok(SnapshotProgress { vote, next_chunk: chunks, installed: true })
    }

    /// Discards a partial snapshot that the log has overtaken. With `is_settled`, also discards one
    /// left from before this start.
    pub fn forget_arrival(&self, is_settled: bool) {
        if self.stuck().is_some() {
            // The file may be that of a pool which the replica fetches by itself.
            return;
        }
        let mut arriving = self.arriving.lock();
        let is_over = match arriving.as_ref().map(|arriving| &arriving.stage) {
            Some(Stage::Coming(import)) => import.head().applied().1 <= self.applied(),
            Some(Stage::Finishing) => false,
            Some(Stage::Installed(_)) | None => is_settled,
        };
        if !is_over {
            return;
        }
        if let Some(Arriving { stage: Stage::Coming(_), .. }) = &*arriving {
            *arriving = None;
        }
        self.location().discard_arriving();
    }

    fn installed(&self, id: SnapshotId) -> Option<Vote> {
        match &*self.arriving.lock() {
            Some(Arriving { id: own, stage: Stage::Installed(vote) }) if *own == id => Some(*vote),
            _ => None,
        }
    }
}

/// A guard for an installation, which unblocks the next transfer however it ends.
struct Finishing<'a> {
    group: &'a Arc<Replica>,
    installed: Option<Arriving>,
}

impl Drop for Finishing<'_> {
    fn drop(&mut self) {
        *self.group.arriving.lock() = self.installed.take();
    }
}

impl Finishing<'_> {
    async fn finish(mut self, import: Import, id: SnapshotId, vote: Vote) -> Result<(), Refused> {
        let finish = move || import.finish(&mut |_, _| {}).map_err(|error| error.to_string());
        let finished: Option<Result<Imported, String>> = self.group.executor().aside(finish).await;
        let finished = finished.unwrap_or_else(|| Err("internal error; see the node's log".into()));
        let imported = finished.map_err(failed)?;
        let index = imported.head().applied().1;
        let vote = self.group.take_over(imported, vote).await.map_err(failed)?;
        tracing::info!("a peer's pool with entries up to {index} took the place of this node's");
        self.installed = Some(Arriving { id, stage: Stage::Installed(vote) });
        Ok(())
    }
}

fn not_here() -> Refused {
    refused(RefusedCode::Unavailable, "no such snapshot transfer is in progress")
}
