//! Artifact requests to and from other nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::cluster::artifacts::{Answer, Needs, PIECE_BYTES, Question};
use cairn_protocol::cluster::forward::{ARTIFACTS, Ask};
use cairn_protocol::cluster::message::{Forwarded, RefusedCode};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use futures_util::future::{join, join_all};

use super::needs::PROVEN_WITHIN;
use super::shelf::{Asker, Shelf};
use super::{Artifacts, aside, reason};
use crate::transport::{Call, CallError, Class};

/// After this long, a node replies that the fetch is still in progress.
const FETCHED_WITHIN: Duration = Duration::from_secs(1);
/// Timeout of a request to a peer.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

impl Artifacts {
    /// Sends a request to a peer. A build without artifact support needs none, and fails all other
    /// requests.
    pub(super) async fn ask(&self, to: NodeId, question: Question) -> Result<Answer, String> {
        let peers = self.peers.as_ref().ok_or("this node is standalone")?;
        let deadline = match question {
            Question::Needs { .. } => 2 * PROVEN_WITHIN,
            _ => ANSWERED_WITHIN,
        };
        let request = Request::Forward(Ask::Artifacts(question.encode()).into());
        let call = Call { to, class: Class::Snapshot, shard: ShardId::FIRST, request, deadline };
        let reply = match peers.call(call).await {
            // A leader on an older build parses the request as malformed commands.
            Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Malformed => {
                None
            }
            reply => Some(reply.map_err(|error| error.to_string())?),
        };
        let answer = match reply {
            Some(Reply::Forward(Forwarded::Done { count, flags, payload }))
                if flags & ARTIFACTS != 0 =>
            {
                Answer::decode(count, payload)
                    .ok_or_else(|| format!("node {to} sent an invalid reply"))?
            }
            _ if matches!(question, Question::Needs { .. }) => Answer::Needs(Needs::default()),
            _ => Answer::Failed("it has not been upgraded yet".to_owned()),
        };
        Ok(answer)
    }

    /// The needs of this node, and of all others that answer.
    pub(super) async fn survey(
        self: &Arc<Self>,
        is_proven: bool,
    ) -> Result<BTreeMap<NodeId, Needs>, String> {
        let of = async |node| match self.ask(node, Question::Needs { is_proven }).await {
            Ok(Answer::Needs(needs)) => Some((node, needs)),
            _ => None,
        };
        let (own, others) =
            join(self.needs(is_proven), join_all(self.others().into_iter().map(of))).await;
        Ok(others.into_iter().flatten().chain([(self.shards.node(), own?)]).collect())
    }

    /// Handles a member's request. Returns `None` if it is malformed or this node is not serving.
    pub async fn answer(self: Arc<Self>, from: NodeId, question: &[u8]) -> Option<Reply> {
        let (question, runtime) = (Question::decode(question)?, self.runtime.get()?.clone());
        let answered = runtime.spawn(async move {
            match question {
                Question::Fetch(artifact) => {
                    match tokio::time::timeout(FETCHED_WITHIN, self.fetch(artifact, Some(from)))
                        .await
                    {
                        Ok(fetched) => fetched.map(|()| Answer::Held),
                        Err(_) => Ok(Answer::UnderWay),
                    }
                }
                Question::Read(id, offset) => {
                    self.piece(id, move |shelf| shelf.bytes_by_id(id, offset, PIECE_BYTES)).await
                }
                Question::ReadChecked(it, offset) => {
                    let end = offset.saturating_add(PIECE_BYTES).min(it.len_bytes);
                    let range = offset.min(end)..end;
                    self.piece(it.id, move |shelf| shelf.checked_bytes(&it, range, Asker::Node))
                        .await
                }
                Question::Needs { is_proven } => self.needs(is_proven).await.map(Answer::Needs),
            }
        });
        let answer =
            answered.await.ok()?.unwrap_or_else(|why| Answer::Failed(reason(&why).to_owned()));
        let (count, payload) = answer.encode();
        Some(Reply::Forward(Forwarded::Done { count, flags: ARTIFACTS, payload }))
    }

    async fn piece(
        &self,
        id: ArtifactId,
        read: impl FnOnce(&Shelf) -> io::Result<Option<Vec<u8>>> + Send + 'static,
    ) -> Result<Answer, String> {
        let shelf = Arc::clone(&self.shelf);
        match aside(move || read(&shelf).map_err(|error| error.to_string())).await? {
            Some(piece) => Ok(Answer::Piece(piece.into())),
            None if self.shelf.is_damaged(id) => Err("its file is damaged".to_owned()),
            None => Err("it lacks the file".to_owned()),
        }
    }

    /// Refuses while a node that is to leave has artifacts that most of the staying replicas have yet to fetch.
    ///
    /// # Errors
    /// The reason why the node should stay for now.
    pub async fn check_may_leave(self: &Arc<Self>, node: NodeId) -> Result<(), String> {
        let mut all = self.survey(false).await?;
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
            let is_there = match node == self.shards.node() {
                true => self.shelf.hold(id),
                false => matches!(
                    self.ask(node, Question::Read(id, u64::MAX)).await,
                    Ok(Answer::Piece(_))
                ),
            };
            if is_there {
                return Err(format!(
                    "node {node} has artifacts that other nodes are still fetching: try again \
                     when INFO says artifacts_missing:0 on all nodes"
                ));
            }
        }
        Ok(())
    }
}
