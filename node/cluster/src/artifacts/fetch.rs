//! Transfer of artifact files between nodes. The receiver always pulls.

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::artifact::Artifact;
use cairn_protocol::cluster::artifacts::{ArtifactReply, ArtifactRequest, TRANSFER_CHUNK_BYTES};
use cairn_protocol::ids::NodeId;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};

use super::checksums::RunningChecksums;
use super::file_store::Requester;
use super::{Artifacts, Draft, run_blocking, strip_error_code};
use crate::routing::ShardRoute;

/// Maximum number of chunk requests in flight.
const MAX_CHUNKS_IN_FLIGHT: usize = 4;
/// A node that cannot be reached for this long does not count towards a majority.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A fetch in progress, shared by all tasks that need the file.
pub(super) struct Fetch {
    pub(super) artifact: Artifact,
    done: Shared<BoxFuture<'static, Result<(), String>>>,
}

impl Artifacts {
    /// Returns once the file is in the local store. `hint` is a node that has it.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        artifact: Artifact,
        hint: Option<NodeId>,
    ) -> Result<(), String> {
        let done = {
            let mut fetches = self.fetches.lock();
            if self.artifact_store.touch(artifact.id) {
                return Ok(());
            }
            let runtime = self.runtime.get().ok_or("ERR this node is not serving yet")?;
            let begin = || {
                let this = Arc::clone(self);
                let task = runtime.spawn(async move {
                    let fetched = this.fetch_from_any(artifact, hint).await;
                    this.fetches.lock().remove(&artifact.id);
                    fetched
                });
                let done = task.map(|done| {
                    done.unwrap_or_else(|_| Err("ERR this node is shutting down".to_owned()))
                });
                Fetch { artifact, done: done.boxed().shared() }
            };
            fetches.entry(artifact.id).or_insert_with(begin).done.clone()
        };
        done.await
    }

    async fn fetch_from_any(&self, artifact: Artifact, hint: Option<NodeId>) -> Result<(), String> {
        let (mut refusals, mut draft) = (Vec::new(), None);
        for node in hint
            .into_iter()
            .chain(self.other_members().into_iter().filter(|node| Some(*node) != hint))
        {
            // Check that the peer has the file before reserving space.
            if let Err(why) = self.fetch_chunk(node, &artifact, artifact.len_bytes).await {
                refusals.push(why);
                continue;
            }
            let store = Arc::clone(&self.artifact_store);
            let into = match draft.take() {
                Some(draft) => draft,
                None => {
                    run_blocking(move || Draft::create(&store, artifact.len_bytes).map(Arc::new))
                        .await?
                }
            };
            match self.fill_from(node, &artifact, &into).await {
                Ok(sums) => return run_blocking(move || into.finish(artifact.id, sums)).await,
                Err(why) => refusals.push(why),
            }
            draft = Some(into);
        }
        Err(self.unavailable(&artifact, &refusals))
    }

    /// Whether every other member has answered that it lacks an intact file.
    pub(super) async fn is_lost(&self, artifact: Artifact) -> bool {
        for node in self.other_members() {
            let probe = ArtifactRequest::ReadChecked(artifact, artifact.len_bytes);
            if !matches!(self.ask(node, probe).await, Ok(ArtifactReply::Failed(_))) {
                return false;
            }
        }
        true
    }

    async fn fill_from(
        &self,
        node: NodeId,
        artifact: &Artifact,
        draft: &Arc<Draft>,
    ) -> Result<RunningChecksums, String> {
        let mut chunks = std::pin::pin!(self.fetch_chunks(node, artifact, 0..artifact.len_bytes));
        let mut sums = RunningChecksums::default();
        while let Some(chunk) = chunks.next().await {
            let (chunk, draft) = (chunk?, Arc::clone(draft));
            sums = run_blocking(move || {
                draft.write(sums.len_bytes(), &chunk)?;
                sums.add(&chunk);
                Ok(sums)
            })
            .await?;
        }
        match sums.crc32() == artifact.crc32 {
            true => Ok(sums),
            false => Err(format!("the file at node {node} is damaged")),
        }
    }

    /// Streams the chunks that cover a range, in order.
    fn fetch_chunks<'a>(
        &'a self,
        node: NodeId,
        artifact: &'a Artifact,
        range: Range<u64>,
    ) -> impl Stream<Item = Result<Bytes, String>> + 'a {
        let offsets = stream::iter(range.step_by(TRANSFER_CHUNK_BYTES as usize));
        offsets
            .map(move |offset| self.fetch_chunk(node, artifact, offset))
            .buffered(MAX_CHUNKS_IN_FLIGHT)
    }

    async fn fetch_chunk(
        &self,
        node: NodeId,
        artifact: &Artifact,
        offset: u64,
    ) -> Result<Bytes, String> {
        let due_bytes = (artifact.len_bytes - offset).min(TRANSFER_CHUNK_BYTES);
        match self.ask(node, ArtifactRequest::ReadChecked(*artifact, offset)).await? {
            ArtifactReply::Chunk(chunk) if chunk.len() as u64 == due_bytes => Ok(chunk),
            ArtifactReply::Failed(why) => Err(format!("node {node}: {why}")),
            _ => Err(format!("the file at node {node} has the wrong length")),
        }
    }

    /// Returns a read-only descriptor for a client. Fetches the file first if it is missing or
    /// corrupt.
    ///
    /// # Errors
    /// The reply for the client.
    pub async fn open(self: &Arc<Self>, artifact: Artifact) -> Result<File, String> {
        let open = || {
            let store = Arc::clone(&self.artifact_store);
            run_blocking(move || {
                store.checked_reader(&artifact).map_err(|error| unreadable(&artifact, &error))
            })
        };
        if let Some(file) = open().await? {
            return Ok(file);
        }
        self.fetch(artifact, None).await?;
        open().await?.ok_or_else(|| "TRYAGAIN the artifact was removed meanwhile".to_owned())
    }

    /// Reads up to `count` bytes at `offset`, from the local file or else from a peer.
    ///
    /// # Errors
    /// The reply for the client.
    pub async fn read(
        &self,
        artifact: Artifact,
        offset: u64,
        count: u64,
        is_use: bool,
    ) -> Result<Vec<u8>, String> {
        let range =
            offset.min(artifact.len_bytes)..offset.saturating_add(count).min(artifact.len_bytes);
        let (store, len_bytes) = (Arc::clone(&self.artifact_store), range.end - range.start);
        let (wanted, requested) =
            (range.clone(), if is_use { Requester::Client } else { Requester::Node });
        let local = run_blocking(move || {
            let read = store.checked_bytes(&artifact, wanted, requested);
            read.map_err(|error| unreadable(&artifact, &error))
        });
        if let Some(bytes) = local.await? {
            return Ok(bytes);
        }
        let mut refusals = Vec::new();
        'nodes: for node in self.other_members() {
            let (mut chunks, mut bytes) =
                (std::pin::pin!(self.fetch_chunks(node, &artifact, range.clone())), Vec::new());
            while let Some(chunk) = chunks.next().await {
                match chunk {
                    Ok(chunk) => bytes.extend_from_slice(&chunk),
                    Err(why) => {
                        refusals.push(why);
                        continue 'nodes;
                    }
                }
            }
            bytes.truncate(len_bytes as usize);
            return Ok(bytes);
        }
        Err(self.unavailable(&artifact, &refusals))
    }

    fn unavailable(&self, artifact: &Artifact, refusals: &[String]) -> String {
        let others: String =
            refusals.iter().map(|why| format!("; {}", strip_error_code(why))).collect();
        let own = if self.artifact_store.is_corrupt(artifact.id) {
            "has found it damaged"
        } else {
            "lacks it"
        };
        format!(
            "ERR no node that answers has the file of artifact {}: this node {own}{others}. Start the nodes that are \
             down, or put the artifact again",
            artifact.id
        )
    }

    /// Asks a shard's voters to fetch a local file, and returns once a majority has stored it
    /// durably.
    ///
    /// # Errors
    /// The reply for the client.
    pub async fn replicate(&self, artifact: Artifact, route: &ShardRoute) -> Result<(), String> {
        const NO_LEADER: &str = "NOREPLICAS no leader is available to say which nodes must store the artifact: \
               check which nodes are down";
        let mut targets = route.voters().await.ok_or(NO_LEADER)?;
        loop {
            let outcome = self.replicate_to_majority(artifact, &targets).await;
            // The voters may change during a long transfer.
            match route.voters().await {
                Some(voters) if voters != targets => targets = voters,
                Some(_) => return outcome,
                None => return outcome.and(Err(NO_LEADER.to_owned())),
            }
        }
    }

    async fn replicate_to_majority(
        &self,
        artifact: Artifact,
        nodes: &[NodeId],
    ) -> Result<(), String> {
        let mut answers: FuturesUnordered<_> =
            nodes.iter().map(|node| self.replicate_to(*node, artifact)).collect();
        let (mut held, mut refusals) = (0, Vec::new());
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(()) => held += 1,
                Err(why) => refusals.push(why),
            }
            if held > nodes.len() / 2 {
                return Ok(());
            }
        }
        Err(format!(
            "NOREPLICAS {held} of {} nodes have stored the artifact, which is not a majority: {}",
            nodes.len(),
            refusals.join("; ")
        ))
    }

    async fn replicate_to(&self, node: NodeId, artifact: Artifact) -> Result<(), String> {
        if node == self.shards.node() {
            return self
                .artifact_store
                .touch(artifact.id)
                .then_some(())
                .ok_or_else(|| "its file is gone".to_owned());
        }
        let mut last_reply = clock::now();
        let mut backoff = Backoff::request();
        // Wait until the local replica, which may lag, lists the peer as a member. Until then this
        // node would reject the peer's chunk requests.
        while !self.shards.first().replica().raft.has_member(node)
            && last_reply.elapsed() < UNREACHABLE_TIMEOUT
        {
            backoff.wait().await;
        }
        loop {
            // Protect the file from garbage collection. While replication waits for a slow node,
            // the pool may hold no staged reference to it.
            self.artifact_store.touch(artifact.id);
            match self.ask(node, ArtifactRequest::Fetch(artifact)).await {
                Ok(ArtifactReply::Stored) => return Ok(()),
                Ok(ArtifactReply::Failed(why)) => return Err(format!("node {node}: {why}")),
                Ok(_) => last_reply = clock::now(),
                Err(why) if last_reply.elapsed() > UNREACHABLE_TIMEOUT => return Err(why),
                Err(_) => backoff.wait().await,
            }
        }
    }
}

fn unreadable(artifact: &Artifact, error: &std::io::Error) -> String {
    format!("ERR the file of artifact {} cannot be read: {error}", artifact.id)
}
