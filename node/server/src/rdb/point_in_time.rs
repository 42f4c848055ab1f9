//! A point-in-time view of all data, including every write acknowledged before it.
//!
//! With one shard it is a pinned root. Multiple shards may be on other nodes, so their view is a
//! backup, unpacked into pools in a working directory.

use std::fmt::Display;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::membership::shards::ShardedBackup;
use cairn_engine::{Units, read_shard_map};
use cairn_host::backoff::Backoff;
use cairn_host::{clock, entropy};
use cairn_replica::pinned_read::PinnedRoot;
use cairn_replica::pool_file::{PoolFile, PoolLocation};
use cairn_replica::recovery::pool_path;
use cairn_replica::replica::Replica;
use cairn_store::layout::backup::backup_snapshot_name;
use cairn_store::{BackupReader, Import, Pin, PoolOptions, Store, View};
use tokio::runtime::Runtime;

use crate::Shared;

/// How long a follower may take to apply all acknowledged writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const CANCELLED: &str = "the node is stopping, or the client has gone";

/// A point-in-time view of the data.
pub(super) struct PointInTime {
    /// The time of the capture.
    pub(super) now_ms: u64,
    /// The visible units. No migration was in progress, so no shard hides any keys.
    units: Units,
    data: Data,
}

enum Data {
    /// A pinned root, with the value of `Backups::pin_shortages` when it was pinned.
    Pinned(Arc<Replica>, Box<PinnedRoot>, usize),
    /// Pools unpacked from a backup: the first shard's, and pins on the others at the backup's
    /// point in time.
    Copied(Box<Store>, Vec<Pin>),
}

impl PointInTime {
    /// Captures the data. `on_capture` is called once later writes can no longer affect it.
    pub(super) fn capture(
        shared: &Shared,
        work_dir: &Path,
        on_capture: impl FnOnce(),
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<PointInTime, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
        let replica = shared.first_replica();
        if !shared.shards.is_sharded() {
            runtime.block_on(catch_up(shared, is_cancelled))?;
            let root = replica.pin(&shared.saves.stats.lock());
            // The data may have been sharded meanwhile.
            if read_shard_map(&root.view()).is_none() {
                on_capture();
                let now_ms = replica.wall_ms().max(replica.read_data().store().clock_ms());
                let data = Data::Pinned(
                    Arc::clone(replica),
                    Box::new(root),
                    replica.backups.pin_shortages(),
                );
                return Ok(PointInTime { now_ms, units: Units::default(), data });
            }
        }
        let backup = runtime.block_on(shared.shard_manager.begin_backup())?;
        on_capture();
        let now_ms = backup.metadata().begun_ms.max(backup.metadata().clock_ms);
        let chunk = Cursor::default();
        let mut chunks =
            BackupStream { runtime: &runtime, backup, chunk, is_cancelled, failed: None };
        let copied = copy(&mut chunks, work_dir);
        let data = copied.map_err(|why| chunks.failed.take().unwrap_or(why))?;
        Ok(PointInTime { now_ms, units: Units::default(), data })
    }

    /// Returns a view of each shard's data.
    pub(super) fn shards(&self) -> Vec<(View<'_>, &Units)> {
        let views = match &self.data {
            Data::Pinned(_, root, _) => vec![root.view()],
            Data::Copied(first, others) => {
                [first.view()].into_iter().chain(others.iter().map(Pin::view)).collect()
            }
        };
        views.into_iter().map(|view| (view, &self.units)).collect()
    }

    /// Whether writers are stalled on space that this view pins. Writers take priority, as with a
    /// backup.
    pub(super) fn blocks_writers(&self) -> bool {
        matches!(&self.data, Data::Pinned(replica, _, before) if replica.backups.pin_shortages() > *before)
    }
}

/// Waits until this node has applied every acknowledged write.
async fn catch_up(shared: &Shared, is_cancelled: &dyn Fn() -> bool) -> Result<(), String> {
    let (router, start) = (shared.shards.first(), clock::now());
    // A standalone node has applied every acknowledged write, even if it no longer accepts writes.
    if router.replica().is_standalone() {
        return Ok(());
    }
    let upto = router.find_acknowledged().await?;
    let mut backoff = Backoff::fast();
    while router.replica().applied() < upto || !router.replica().raft.is_populated() {
        if is_cancelled() {
            return Err(CANCELLED.to_owned());
        }
        if start.elapsed() > CATCH_UP_TIMEOUT {
            return Err("this node is behind its leader: retry, or ask another node".to_owned());
        }
        backoff.wait().await;
    }
    Ok(())
}

/// Unpacks a backup into pools in `dir`, and opens them.
fn copy(from: impl Read, dir: &Path) -> Result<Data, String> {
    fn failed(error: impl Display) -> String {
        format!("cannot copy the shards: {error}")
    }
    let mut backup = BackupReader::open(from).map_err(failed)?;
    let mut stores = Vec::new();
    loop {
        let (path, head) = (pool_path(dir, backup.shard()), backup.head().clone());
        let options = |capacity_bytes| PoolOptions {
            capacity_bytes,
            new_hash_key: [0; 2],
            new_uuid: entropy::random_16(),
        };
        let (file, pool_bytes) = (PoolFile::new(path), head.pool_bytes());
        let mut import =
            Import::begin(&file.incoming(), head, &options(u64::MAX)).map_err(failed)?;
        while let Some((number, chunk)) = backup.next_chunk().map_err(failed)? {
            import.put(number, chunk).map_err(failed)?;
        }
        file.install(import.finish(&mut |_, _| {}).map_err(failed)?)?;
        stores.push(file.open_early(&options(pool_bytes.saturating_mul(2)))?.0);
        if !backup.next_pool().map_err(failed)? {
            break;
        }
    }
    let (first, name) = (stores.remove(0), backup_snapshot_name(&backup.header().id));
    let pin = |store: &Store| {
        store.pin_snapshot(&name).map_err(failed)?.ok_or_else(|| failed("one lacks its snapshot"))
    };
    Ok(Data::Copied(Box::new(first), stores.iter().map(pin).collect::<Result<_, _>>()?))
}

/// Reads a backup as a byte stream.
struct BackupStream<'a> {
    runtime: &'a Runtime,
    backup: ShardedBackup,
    chunk: Cursor<Vec<u8>>,
    is_cancelled: &'a dyn Fn() -> bool,
    /// The error that ended the stream early, if any.
    failed: Option<String>,
}

impl Read for BackupStream<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let next = match (self.is_cancelled)() {
                true => Err(CANCELLED.to_owned()),
                false => self.runtime.block_on(self.backup.next()),
            };
            let next = next.inspect_err(|why| self.failed = Some(why.clone()));
            self.chunk = Cursor::new(next.map_err(io::Error::other)?.unwrap_or_default());
        }
        self.chunk.read(into)
    }
}
