//! Framing of a backup with artifacts: a header, the pools, then the artifact files.
//!
//! The files come last, so that no pool stays pinned while they are read. The backup itself holds
//! references to them instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::artifact::Artifact;
use cairn_protocol::cluster::artifacts::{
    ArtifactReply, ArtifactRequest, NeededArtifacts, TRANSFER_CHUNK_BYTES,
};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_store::{BackupHeader, FrameWriter};

use super::{Artifacts, strip_error_code};

/// The artifacts pinned by a backup. No node removes their files until this is dropped.
#[derive(Debug)]
pub(super) struct PinnedArtifacts(pub(super) Vec<Artifact>);

/// The header and artifact files that surround a backup's pools.
#[derive(Debug)]
pub struct ArtifactsBackup {
    artifacts: Arc<Artifacts>,
    pinned: Arc<PinnedArtifacts>,
    /// The header, until it is taken.
    header: Option<Vec<u8>>,
    frame: Option<FrameWriter>,
    /// Index of the current artifact, and the read offset in it.
    next: (usize, u64),
}

impl Artifacts {
    /// Keeps the files of deleted artifacts that are younger than `lag`, for an uploader.
    pub fn set_backup_lag(&self, lag: Duration) {
        *self.backup_lag.lock() = lag;
    }

    /// Reads the chunk of an artifact at `offset`.
    ///
    /// # Errors
    /// No node has an intact copy.
    pub async fn backup_chunk(&self, artifact: Artifact, offset: u64) -> Result<Vec<u8>, String> {
        let chunk = self.read(artifact, offset, TRANSFER_CHUNK_BYTES, false).await;
        chunk.map_err(|why| strip_error_code(&why).to_owned())
    }

    /// Returns at least the artifacts that some key references throughout the call.
    ///
    /// # Errors
    /// A shard has no current replica.
    pub async fn referenced_in_cluster(self: &Arc<Self>) -> Result<Vec<Artifact>, String> {
        let mut found = BTreeMap::new();
        // One round can miss a key that migrates to a shard that has already answered.
        for _ in 0..2 {
            let mut all = vec![self.needs(true).await?];
            if self.unlisted_shard(&all).is_some() {
                all.extend(self.collect_needs(true).await?.into_values());
            }
            if let Some(shard) = self.unlisted_shard(&all) {
                return Err(format!(
                    "shard {shard} cannot list its artifacts: see `cairn cluster status`"
                ));
            }
            let needs = all.iter().flat_map(|needs| &needs.artifacts).filter(|need| need.has_key);
            found.extend(needs.map(|need| (need.artifact.id, need.artifact)));
        }
        Ok(found.into_values().collect())
    }

    fn unlisted_shard(&self, lists: &[NeededArtifacts]) -> Option<ShardId> {
        let table = self.shards.table();
        let mut shards = table.map.shards.keys().copied().chain([ShardId::FIRST]);
        shards.find(|shard| !lists.iter().any(|needs| needs.shards.contains(shard)))
    }

    /// Starts framing a backup whose pools this node and `holders` have pinned. Returns `None` if
    /// they reference no artifact.
    ///
    /// # Errors
    /// The artifacts cannot be listed.
    pub async fn begin_backup(
        self: &Arc<Self>,
        metadata: &BackupHeader,
        holders: &[NodeId],
    ) -> Result<Option<ArtifactsBackup>, String> {
        let mut all = self.needs(false).await?.artifacts;
        for node in holders {
            match self.ask(*node, ArtifactRequest::Needs { is_linearizable: false }).await? {
                ArtifactReply::Needs(needs) => all.extend(needs.artifacts),
                _ => return Err(format!("node {node} cannot list its artifacts: see its log")),
            }
        }
        let named: BTreeMap<_, _> = all
            .iter()
            .filter(|need| need.has_key)
            .map(|need| (need.artifact.id, need.artifact))
            .collect();
        if named.is_empty() {
            return Ok(None);
        }
        let pinned = Arc::new(PinnedArtifacts(named.into_values().collect()));
        let mut all = self.pinned.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&pinned));
        let (frame, header) = FrameWriter::begin(&BackupHeader {
            artifacts: pinned.0.len() as u64,
            ..metadata.clone()
        });
        let (artifacts, header, frame) = (Arc::clone(self), Some(header), Some(frame));
        Ok(Some(ArtifactsBackup { artifacts, pinned, header, frame, next: (0, 0) }))
    }
}

impl ArtifactsBackup {
    /// Returns the number of chunks, excluding those of the pools.
    pub fn chunk_count(&self) -> u64 {
        2 + self
            .pinned
            .0
            .iter()
            .map(|artifact| artifact.len_bytes.div_ceil(TRANSFER_CHUNK_BYTES).max(1))
            .sum::<u64>()
    }

    /// Takes the header that precedes the pools.
    pub fn take_header(&mut self) -> Option<Vec<u8>> {
        self.header.take()
    }

    /// Records a pool chunk in the frame.
    pub fn record_pool_chunk(&mut self, chunk: &[u8]) {
        self.frame.iter_mut().for_each(|frame| frame.update(chunk));
    }

    /// Returns the next chunk after the pools, or `None` at the end.
    ///
    /// # Errors
    /// An artifact cannot be read.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        let (number, offset) = self.next;
        let (Some(frame), Some(artifact)) = (&mut self.frame, self.pinned.0.get(number)) else {
            let end = self.frame.take().map(FrameWriter::end);
            self.pinned = Arc::new(PinnedArtifacts(Vec::new()));
            return Ok(end);
        };
        let mut chunk = self.artifacts.backup_chunk(*artifact, offset).await?;
        let offset_after = offset + chunk.len() as u64;
        self.next = if offset_after < artifact.len_bytes {
            (number, offset_after)
        } else {
            (number + 1, 0)
        };
        let description = (offset == 0).then(|| frame.artifact(artifact));
        frame.update(&chunk);
        chunk.splice(..0, description.into_iter().flatten());
        Ok(Some(chunk))
    }
}
