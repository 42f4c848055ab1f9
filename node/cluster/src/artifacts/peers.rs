//! Artifact requests to and from other nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::cluster::artifacts::{
    ArtifactReply, ArtifactRequest, NeededArtifacts, TRANSFER_CHUNK_BYTES,
};
use cairn_protocol::cluster::forward::{ARTIFACTS, PeerRequest};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_transport::{Call, Class};
use futures_util::future::{join, join_all};

use super::file_store::{FileStore, Requester};
use super::references::CATCH_UP_TIMEOUT;
use super::{Artifacts, run_blocking, strip_error_code};

/// After this long, a node replies that the fetch is still in progress.
const FETCH_WAIT: Duration = Duration::from_secs(1);
/// Timeout of a request to a peer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

impl Artifacts {
    /// Sends a request to a peer.
    pub(super) async fn ask(
        &self,
        to: NodeId,
        encoded: ArtifactRequest,
    ) -> Result<ArtifactReply, String> {
        let peers = self.peers.as_ref().ok_or("this node is standalone")?;
        let deadline = match encoded {
            ArtifactRequest::Needs { .. } => 2 * CATCH_UP_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        let request = Request::Forward(PeerRequest::Artifacts(encoded.encode()).into());
        let call = Call { to, class: Class::Snapshot, shard: ShardId::FIRST, request, deadline };
        let reply = match peers.call(call).await.map_err(|error| error.to_string())? {
            Reply::Forward(Forwarded::Done { count, payload, .. }) => {
                ArtifactReply::decode(count, payload)
            }
            _ => None,
        };
        reply.ok_or_else(|| format!("node {to} sent an invalid reply"))
    }

    /// Collects the artifacts needed by this node and by every peer that responds.
    pub(super) async fn collect_needs(
        self: &Arc<Self>,
        is_linearizable: bool,
    ) -> Result<BTreeMap<NodeId, NeededArtifacts>, String> {
        let of = async |node| match self.ask(node, ArtifactRequest::Needs { is_linearizable }).await
        {
            Ok(ArtifactReply::Needs(needs)) => Some((node, needs)),
            _ => None,
        };
        let (own, others) =
            join(self.needs(is_linearizable), join_all(self.other_members().into_iter().map(of)))
                .await;
        Ok(others.into_iter().flatten().chain([(self.shards.node(), own?)]).collect())
    }

    /// Handles a member's request. Returns `None` if it is malformed or this node is not serving.
    pub async fn answer(self: Arc<Self>, from: NodeId, request: &[u8]) -> Option<Reply> {
        let (request, runtime) = (ArtifactRequest::decode(request)?, self.runtime.get()?.clone());
        let answered = runtime.spawn(async move {
            match request {
                ArtifactRequest::Fetch(artifact) => {
                    match tokio::time::timeout(FETCH_WAIT, self.fetch(artifact, Some(from))).await {
                        Ok(fetched) => fetched.map(|()| ArtifactReply::Stored),
                        Err(_) => Ok(ArtifactReply::InProgress),
                    }
                }
                ArtifactRequest::Read(id, offset) => {
                    self.serve_chunk(id, move |store| {
                        store.bytes_by_id(id, offset, TRANSFER_CHUNK_BYTES)
                    })
                    .await
                }
                ArtifactRequest::ReadChecked(it, offset) => {
                    let end = offset.saturating_add(TRANSFER_CHUNK_BYTES).min(it.len_bytes);
                    let range = offset.min(end)..end;
                    self.serve_chunk(it.id, move |store| {
                        store.checked_bytes(&it, range, Requester::Node)
                    })
                    .await
                }
                ArtifactRequest::Needs { is_linearizable } => {
                    self.needs(is_linearizable).await.map(ArtifactReply::Needs)
                }
            }
        });
        let answer = answered
            .await
            .ok()?
            .unwrap_or_else(|why| ArtifactReply::Failed(strip_error_code(&why).to_owned()));
        let (count, payload) = answer.encode();
        Some(Reply::Forward(Forwarded::Done { count, flags: ARTIFACTS, payload }))
    }

    async fn serve_chunk(
        &self,
        id: ArtifactId,
        read: impl FnOnce(&FileStore) -> io::Result<Option<Vec<u8>>> + Send + 'static,
    ) -> Result<ArtifactReply, String> {
        let store = Arc::clone(&self.artifact_store);
        match run_blocking(move || read(&store).map_err(|error| error.to_string())).await? {
            Some(chunk) => Ok(ArtifactReply::Chunk(chunk.into())),
            None if self.artifact_store.is_corrupt(id) => Err("its file is damaged".to_owned()),
            None => Err("it lacks the file".to_owned()),
        }
    }

    /// Checks that a majority of the remaining replicas have fetched a departing node's artifacts.
    ///
    /// # Errors
    /// Returns the reason why the node cannot leave yet.
    pub async fn check_may_leave(self: &Arc<Self>, node: NodeId) -> Result<(), String> {
        let mut all = self.collect_needs(false).await?;
        // Nothing can be fetched from an unreachable node.
        if all.remove(&node).is_none() {
            return Ok(());
        }
        let mut holders_ahead = BTreeMap::<ArtifactId, i32>::new();
        for need in all.values().flat_map(|needs| &needs.artifacts).filter(|need| need.has_key) {
            *holders_ahead.entry(need.artifact.id).or_default() +=
                if need.is_held { 1 } else { -1 };
        }
        for (id, _) in holders_ahead.into_iter().filter(|(_, by)| *by <= 0) {
            let is_present = match node == self.shards.node() {
                true => self.artifact_store.touch(id),
                false => matches!(
                    self.ask(node, ArtifactRequest::Read(id, u64::MAX)).await,
                    Ok(ArtifactReply::Chunk(_))
                ),
            };
            if is_present {
                return Err(format!(
                    "node {node} has artifacts that other nodes are still fetching: try again \
                     when INFO says artifacts_missing:0 on all nodes"
                ));
            }
        }
        Ok(())
    }
}
