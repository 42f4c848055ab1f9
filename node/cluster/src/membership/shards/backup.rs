//! Backup of sharded data: each shard's pool in turn, all from one point in time.
//!
//! That point is a cluster-wide snapshot, which the coordinator takes like a user's
//! ([`super::operation`]). It is dropped once some node of each shard has pinned a checkpoint that
//! contains it. From then on the backup holds space only on those nodes, and yields to their
//! writers. If this node crashes first, the shards drop the snapshot themselves
//! ([`crate::background::abandoned_snapshots`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_host::backoff::Backoff;
use cairn_host::{clock, entropy};
use cairn_protocol::Cause;
use cairn_protocol::cluster::forward::{BackupStep, PeerRequest};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::operation::Action;
use cairn_replica::backup::{Backup, BackupPoint, SNAPSHOT_TIMEOUT, WRITTEN_BY};
use cairn_replica::replica::Replica;
use cairn_store::layout::backup::{backup_snapshot_name, header};
use cairn_store::{BackupError, BackupHeader, FrameWriter};
use cairn_transport::{Call, Class, SharedTransport};
use futures_util::future::join_all;

use super::ShardManager;
use super::coordinator::STATUS_MAX_AGE;
use super::operation::Failure;

/// How long a backup waits for a migration to finish.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for fetching one chunk from another node.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between keepalives to the nodes whose pools are still to be read.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// A backup stream of all shards. Dropping it releases the nodes' pins.
pub struct ShardedBackup {
    metadata: BackupHeader,
    /// The header, until it is taken.
    header: Option<Vec<u8>>,
    frame: Option<FrameWriter>,
    /// The remaining pools, in reverse order.
    parts: Vec<ShardBackup>,
    kept: Instant,
    took: Duration,
}

/// A backup stream of one shard's pool. Dropping it releases the pin.
pub struct ShardBackup {
    shard: ShardId,
    metadata: BackupHeader,
    source: BackupSource,
    /// Chunks read so far.
    taken: u64,
    took: Duration,
}

impl ShardBackup {
    fn new(shard: ShardId, metadata: BackupHeader, source: BackupSource) -> ShardBackup {
        ShardBackup { shard, metadata, source, taken: 0, took: Duration::ZERO }
    }

    /// Returns the number of chunks, including the header and the trailer.
    fn chunk_count(&self) -> u64 {
        self.metadata.chunks + 2
    }

    /// Returns how long the last chunk took to produce.
    pub fn last_chunk_duration(&self) -> Duration {
        self.took
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// Why the backup cannot continue, with the remedy.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        if self.is_complete() {
            return Ok(None);
        }
        let start = clock::now();
        let chunk = self.source.ask(self.shard, self.metadata.id, BackupStep::Next).await?;
        (self.taken, self.took) = (self.taken + 1, start.elapsed());
        Ok(chunk)
    }

    /// The source releases the pool with its last chunk.
    fn is_complete(&self) -> bool {
        self.taken == self.chunk_count()
    }
}

impl std::fmt::Debug for ShardBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardBackup").field("shard", &self.shard).finish_non_exhaustive()
    }
}

#[derive(Clone)]
enum BackupSource {
    Local(Arc<Replica>, Arc<Backup>),
    Remote(SharedTransport, NodeId),
}

impl std::fmt::Debug for ShardedBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SpreadBackup").field("about", &self.metadata).finish_non_exhaustive()
    }
}

impl ShardManager {
    /// Starts a backup of all shards that includes every acknowledged write.
    ///
    /// # Errors
    /// Why no backup is possible now, with the remedy.
    pub async fn begin_backup(&self) -> Result<ShardedBackup, String> {
        let first = self.shards.first().replica();
        first.backups.check_none_running()?;
        let started_ms = first.wall_ms();
        let (id, taken) = take_backup_snapshot(|action| self.operate(action)).await;
        let started = match taken {
            Ok(()) => self.begin_parts(id).await,
            Err(why) => Err(why),
        };
        // If this fails, the shards drop the snapshot in the background.
        let dropped = self.operate(Action::Drop(backup_snapshot_name(&id))).await;
        if let (Ok(_), Err(why)) = (&started, dropped) {
            tracing::warn!("a backup's snapshot is temporarily retaining space: {why}");
        }
        let mut parts = started?;
        let sum = |of: fn(&BackupHeader) -> u64| parts.iter().map(|part| of(&part.metadata)).sum();
        let metadata = BackupHeader {
            id,
            written_by: WRITTEN_BY.to_owned(),
            begun_ms: started_ms,
            keys: sum(|metadata| metadata.keys),
            live_bytes: sum(|metadata| metadata.live_bytes),
            chunks: sum(|metadata| metadata.chunks),
            shards: parts.len() as u64,
            ..parts[0].metadata.clone()
        };
        parts.reverse();
        let (frame, header) = FrameWriter::begin(&metadata);
        Ok(ShardedBackup {
            metadata,
            header: Some(header),
            frame: Some(frame),
            parts,
            kept: clock::now(),
            took: Duration::ZERO,
        })
    }

    /// Pins a checkpoint with snapshot `id` for each shard, in shard order. The first shard's is
    /// local.
    async fn begin_parts(&self, id: [u8; 16]) -> Result<Vec<ShardBackup>, String> {
        let first = self.shards.first();
        let upto = first.find_acknowledged().await?;
        let replica = Arc::clone(first.replica());
        let backup = replica.begin_backup(id, BackupPoint::Upto(upto)).await?;
        let map = self.stored_map().ok_or("there is no shard map")?;
        let others = map.shards.iter();
        let others = others
            .map(|(shard, placed)| self.begin_part(*shard, &placed.nodes, id, BackupStep::Begin));
        let others = join_all(others).await;
        let metadata = backup.metadata().clone();
        let first =
            ShardBackup::new(ShardId::FIRST, metadata, BackupSource::Local(replica, backup));
        [Ok(first)].into_iter().chain(others).collect()
    }

    /// Starts a backup of one shard that includes the entry at `index`.
    ///
    /// # Errors
    /// Why no backup is possible now, with the remedy.
    pub async fn begin_base(&self, shard: ShardId, index: u64) -> Result<ShardBackup, String> {
        // The other replicas may have purged the log that would follow a stale pool.
        let index = match self.shards.by_id(shard).filter(|it| it.replica().raft.is_member()) {
            Some(router) => router.find_acknowledged().await?.0.max(index),
            None => index,
        };
        let id = (u128::from(entropy::random_u64()) << 64 | u128::from(index)).to_le_bytes();
        self.begin_part(shard, &self.backup_holders(shard), id, BackupStep::BeginRepair).await
    }

    /// Pins one shard, locally if possible. Tries `nodes` in reverse, since the first is the
    /// preferred leader. During a move, only a departing voter may have the data yet.
    async fn begin_part(
        &self,
        shard: ShardId,
        nodes: &[NodeId],
        id: [u8; 16],
        step: BackupStep,
    ) -> Result<ShardBackup, String> {
        let mut refusal = format!("no node has shard {shard}: see CAIRN.CLUSTER STATUS");
        let local = self.shards.by_id(shard).map(|router| Arc::clone(router.replica()));
        if let Some(replica) = local.filter(|own| own.raft.is_populated() && !own.raft.is_removed())
        {
            match replica.begin_backup(id, BackupPoint::of(step, id)).await {
                Ok(backup) => {
                    let metadata = backup.metadata().clone();
                    return Ok(ShardBackup::new(
                        shard,
                        metadata,
                        BackupSource::Local(replica, backup),
                    ));
                }
                Err(why) => refusal = why,
            }
        }
        let Some((transport, _)) = &self.peers else { return Err(refusal) };
        let led = self.statuses.shard_statuses(self.now(), STATUS_MAX_AGE).remove(&shard);
        let mut departing = led.map(|led| led.voters).unwrap_or_default();
        departing.retain(|node| !nodes.contains(node) && self.is_responsive(*node));
        for node in nodes.iter().rev().chain(&departing).filter(|it| **it != transport.node()) {
            let source = BackupSource::Remote(Arc::clone(transport), *node);
            let answer = source.ask(shard, id, step).await;
            let metadata = answer.and_then(|metadata| {
                let metadata = metadata.as_deref().and_then(|metadata| metadata.first_chunk());
                let metadata =
                    metadata.map(|metadata: &[u8; header::LEN]| BackupHeader::decode(metadata));
                let metadata = metadata.unwrap_or(Err(BackupError::NotABackup));
                metadata
                    .map_err(|error| format!("node {node} sent an invalid backup reply: {error}"))
            });
            match metadata {
                Ok(metadata) => return Ok(ShardBackup::new(shard, metadata, source)),
                Err(why) => refusal = why,
            }
        }
        Err(refusal)
    }
}

/// Takes an atomic snapshot of all shards. Returns the id and the result of the last attempt.
///
/// Each attempt has its own id: a failed one may have left its snapshot in some shards or
/// checkpoints, and a backup finds its snapshot by name alone.
async fn take_backup_snapshot<Done>(
    execute: impl Fn(Action) -> Done,
) -> ([u8; 16], Result<(), String>)
where
    Done: Future<Output = Result<(), String>>,
{
    let start = clock::now();
    let mut backoff = Backoff::slow();
    loop {
        let id = entropy::random_16();
        let Err(why) = execute(Action::Create(backup_snapshot_name(&id))).await else {
            return (id, Ok(()));
        };
        let is_late = start.elapsed() > MIGRATION_TIMEOUT;
        match why.split_once(' ').filter(|_| Cause::of(&why) == Some(Cause::TryAgain)) {
            Some((_, later)) if is_late => {
                return (id, Err(format!("{later}: take the backup when they have arrived")));
            }
            None if is_late || why != Failure::Deposed.into_text() => return (id, Err(why)),
            _ => backoff.wait().await,
        }
    }
}

impl BackupSource {
    /// Runs a backup step at the source and returns the next bytes, if any.
    async fn ask(
        &self,
        shard: ShardId,
        id: [u8; 16],
        step: BackupStep,
    ) -> Result<Option<Vec<u8>>, String> {
        let (transport, to) = match self {
            BackupSource::Remote(transport, to) => (transport, *to),
            BackupSource::Local(replica, backup) => {
                let (replica, backup) = (Arc::clone(replica), Arc::clone(backup));
                if step != BackupStep::Next {
                    backup.keep_alive(&replica);
                    return Ok(None);
                }
                let chunk = tokio::task::spawn_blocking(move || backup.next(&replica)).await;
                return chunk.map_err(|_| "internal error; see the server's log")?;
            }
        };
        let deadline = match step {
            BackupStep::Begin | BackupStep::BeginRepair => SNAPSHOT_TIMEOUT + CHUNK_TIMEOUT,
            _ => CHUNK_TIMEOUT,
        };
        let request = Request::Forward(PeerRequest::Backup { id, step }.into());
        let call = Call { to, class: Class::Snapshot, shard, request, deadline };
        match transport.call(call).await.map_err(|error| error.to_string())? {
            Reply::Forward(Forwarded::Done { count, payload, .. }) => {
                Ok((count > 0).then(|| payload.to_vec()))
            }
            _ => Err(format!("node {to} sent an invalid reply")),
        }
    }
}

impl ShardedBackup {
    /// Returns the backup's metadata.
    pub fn metadata(&self) -> &BackupHeader {
        &self.metadata
    }

    /// Returns the other nodes that hold pools for this backup.
    pub fn holders(&self) -> Vec<NodeId> {
        let remote = self.parts.iter().filter_map(|part| match part.source {
            BackupSource::Remote(_, node) => Some(node),
            BackupSource::Local(..) => None,
        });
        remote.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the total number of chunks.
    pub fn chunk_count(&self) -> u64 {
        // Each pool, and the backup as a whole, has a header and a trailer.
        self.metadata.chunks + 2 * self.metadata.shards + 2
    }

    /// Returns how long the last chunk took to produce.
    pub fn last_chunk_duration(&self) -> Duration {
        self.took
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// Why the backup cannot continue, with the remedy.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        let start = clock::now();
        self.send_keepalives().await;
        let chunk = self.next_chunk().await;
        self.took = start.elapsed();
        chunk
    }

    async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, String> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }
        let Some(frame) = &mut self.frame else { return Ok(None) };
        let Some(part) = self.parts.last_mut() else {
            return Ok(self.frame.take().map(FrameWriter::end));
        };
        let chunk = part.next().await;
        let chunk = chunk.and_then(|chunk| chunk.ok_or_else(|| "it ended too soon".to_owned()));
        let mut chunk = chunk.map_err(|why| format!("shard {}: {why}", part.shard))?;
        let number = (part.taken == 1).then(|| frame.shard(part.shard));
        frame.update(&chunk);
        chunk.splice(..0, number.into_iter().flatten());
        if part.is_complete() {
            self.parts.pop();
        }
        Ok(Some(chunk))
    }

    /// Sends keepalives for the remaining pools.
    async fn send_keepalives(&mut self) {
        if self.kept.elapsed() < KEEPALIVE_INTERVAL {
            return;
        }
        self.kept = clock::now();
        let id = self.metadata.id;
        let parts = self.parts.iter();
        // A failure surfaces when that pool is read.
        join_all(parts.map(|part| part.source.ask(part.shard, id, BackupStep::KeepAlive))).await;
    }
}

impl Drop for ShardBackup {
    fn drop(&mut self) {
        // Without a runtime nothing can be sent, and a remote pin times out.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if matches!(self.source, BackupSource::Remote(..)) && !self.is_complete() {
            let (source, shard, id) = (self.source.clone(), self.shard, self.metadata.id);
            runtime.spawn(async move { source.ask(shard, id, BackupStep::End).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn each_snapshot_attempt_has_a_new_name() {
        let actions = RefCell::new(Vec::new());
        let (id, taken) = take_backup_snapshot(|action| {
            actions.borrow_mut().push(action);
            std::future::ready(match actions.borrow().len() {
                1 => Err("TRYAGAIN the shards had no common moment".to_owned()),
                2 => Err(Failure::Deposed.into_text()),
                _ => Ok(()),
            })
        })
        .await;
        let actions = actions.into_inner();
        assert_eq!((taken, &actions[2]), (Ok(()), &Action::Create(backup_snapshot_name(&id))));
        assert_ne!(actions[0], actions[1]);
    }
}
