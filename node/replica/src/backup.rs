//! Streams a backup of this node's pool: one checkpoint, pinned until its last chunk is read.
//!
//! The pin holds space that writers may need. A backup is therefore aborted if its reader is idle
//! for too long, or if writers cannot get space otherwise: serving has priority, and a backup can
//! be retried.
//!
//! A node without a replica of the shard reads the backup remotely ([`Replica::serve_backup`]).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_engine::read_shard_map;
use cairn_host::backoff::Backoff;
use cairn_host::in_progress_guard::CountGuard;
use cairn_protocol::cluster::forward::BackupStep;
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_raft::runtime::{Executor, Instant};
use cairn_raft::snapshot::chunk_reader::read_chunk;
use cairn_store::layout::backup::backup_snapshot_name;
use cairn_store::{BackupHeader, BackupWriter, Export, Store, StoreError, TransferError};
use parking_lot::Mutex;

use super::replica::Replica;

/// How long the reader may take for one chunk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a checkpoint that covers the backup.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// The checkpoint timeout for a backup of a cluster-wide snapshot. It is shorter because the
/// snapshot holds space on all nodes during the wait.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// The build name recorded in a backup.
pub const WRITTEN_BY: &str = concat!("cairn ", env!("CARGO_PKG_VERSION"));

const BACKUP_IN_PROGRESS: &str =
    "another backup is being taken from this node: wait for it to finish, or ask another node";

/// A replica's backup state. Only one backup runs at a time, since each costs time and space.
pub struct Backups {
    executor: Arc<Executor>,
    current: Mutex<Weak<Backup>>,
    /// Number of backups waiting for a checkpoint.
    beginning: AtomicUsize,
    /// See [`Self::pin_shortages`].
    shortages: AtomicUsize,
    /// The current backup and its reader, if that is another node.
    remote: Mutex<Option<(NodeId, Arc<Backup>)>>,
}

/// The state that a backup must include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupPoint {
    /// All entries up to this index.
    Upto(LogIndex),
    /// The cluster-wide snapshot taken for the backup with this id.
    ClusterSnapshot([u8; 16]),
}

impl BackupPoint {
    /// Returns the state that a step asks for. Except for a cluster-wide snapshot, the low 64 bits of
    /// the backup's id are a log index.
    pub fn of(step: BackupStep, id: [u8; 16]) -> BackupPoint {
        match step {
            BackupStep::Begin => BackupPoint::ClusterSnapshot(id),
            _ => BackupPoint::Upto(LogIndex(u128::from_le_bytes(id) as u64)),
        }
    }

    /// Whether a pool at `applied` contains this state. `has` looks up a snapshot by name.
    fn is_in(self, applied: LogIndex, has: impl FnOnce(&[u8]) -> bool) -> bool {
        match self {
            BackupPoint::Upto(upto) => applied >= upto,
            BackupPoint::ClusterSnapshot(id) => has(&backup_snapshot_name(&id)),
        }
    }
}

/// A backup of one checkpoint. Dropping it releases the pin.
pub struct Backup {
    header: BackupHeader,
    state: Mutex<State>,
}

enum State {
    Running(ChunkCursor),
    /// Fully read.
    Complete,
    /// Aborted, for this reason.
    Aborted(String),
}

/// The read position of a running backup.
struct ChunkCursor {
    export: Arc<Export>,
    /// `None` before the first chunk.
    writer: Option<BackupWriter>,
    next: u64,
    /// When the last chunk was produced, and how long that took.
    used: Instant,
    took: Duration,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("about", &self.header).finish_non_exhaustive()
    }
}

impl Backups {
    pub(super) fn new(executor: &Arc<Executor>) -> Backups {
        Backups {
            executor: Arc::clone(executor),
            current: Mutex::default(),
            beginning: AtomicUsize::new(0),
            shortages: AtomicUsize::new(0),
            remote: Mutex::default(),
        }
    }

    /// Checks that a backup can start. Call it before any waiting, to fail fast.
    ///
    /// # Errors
    /// Another backup is running.
    pub fn check_none_running(&self) -> Result<(), String> {
        self.current().map_or(Ok(()), |_| Err(BACKUP_IN_PROGRESS.to_owned()))
    }

    /// Whether a backup is running or starting.
    pub fn is_running(&self) -> bool {
        self.current().is_some() || self.beginning.load(Ordering::Relaxed) > 0
    }

    /// Aborts a backup whose reader is gone or stuck.
    pub fn abort_idle(&self) {
        let Some(backup) = self.current() else { return };
        let is_silent = match &*backup.state.lock() {
            State::Running(cursor) => self.executor.now() - cursor.used > IDLE_TIMEOUT,
            _ => false,
        };
        if is_silent {
            let seconds = IDLE_TIMEOUT.as_secs();
            backup
                .abort(format!("the client read nothing for {seconds} s: start the backup again"));
            self.remote.lock().take_if(|(_, remote)| Arc::ptr_eq(remote, &backup));
        }
    }

    /// Returns how many times writers have needed space held by a pinned root. A save aborts when
    /// this increases.
    pub fn pin_shortages(&self) -> usize {
        self.shortages.load(Ordering::Relaxed)
    }

    /// Aborts the running backup to free space for writers. Returns false if there is none.
    pub(crate) fn abort_for_space(&self) -> bool {
        self.shortages.fetch_add(1, Ordering::Relaxed);
        let Some(backup) = self.current() else { return false };
        let text = "writers needed the space that the backup was retaining: retry under a lighter \
                    write load or from another node, or give this one more --memory";
        backup.abort(text.to_owned());
        true
    }

    fn current(&self) -> Option<Arc<Backup>> {
        self.current.lock().upgrade().filter(|backup| backup.is_running())
    }

    /// Returns the backup `id` that `node` is reading.
    fn read_by(&self, node: NodeId, id: [u8; 16]) -> Result<Arc<Backup>, String> {
        let remote = self.remote.lock();
        let found = remote.as_ref().filter(|(to, backup)| *to == node && backup.header.id == id);
        found.map(|(_, backup)| Arc::clone(backup)).ok_or_else(|| {
            "this node has restarted or released the backup: start the backup again".to_owned()
        })
    }
}

impl Backup {
    fn new(export: Export, replica: &Replica, id: [u8; 16]) -> Backup {
        let mut header = BackupHeader::of(&export, id, WRITTEN_BY, replica.wall_ms());
        if let Ok(Some(pin)) = replica.read().store().pin_snapshot(&backup_snapshot_name(&id)) {
            // Count the snapshot's keys, since later writes are not restored.
            header.keys = pin.view().all_keys();
        }
        let (export, used) = (Arc::new(export), replica.executor().now());
        let cursor = ChunkCursor { export, writer: None, next: 0, used, took: Duration::ZERO };
        Backup { header, state: Mutex::new(State::Running(cursor)) }
    }

    /// Returns the backup's metadata.
    pub fn metadata(&self) -> &BackupHeader {
        &self.header
    }

    /// Returns how long the last chunk took to produce.
    pub fn last_chunk_duration(&self) -> Duration {
        match &*self.state.lock() {
            State::Running(cursor) => cursor.took,
            _ => Duration::ZERO,
        }
    }

    /// Whether the data is sharded, so that this pool is only a part.
    pub fn is_sharded(&self) -> bool {
        match &*self.state.lock() {
            State::Running(cursor) => read_shard_map(&cursor.export.view()).is_some(),
            _ => false,
        }
    }

    /// Renews the idle timeout.
    pub fn keep_alive(&self, replica: &Replica) {
        if let State::Running(cursor) = &mut *self.state.lock() {
            cursor.used = replica.executor().now();
        }
    }

    fn is_running(&self) -> bool {
        matches!(*self.state.lock(), State::Running(_))
    }

    fn abort(&self, why: String) {
        let mut state = self.state.lock();
        if let State::Running(_) = *state {
            tracing::warn!("a backup was aborted: {why}");
            *state = State::Aborted(why);
        }
    }

    /// Returns the next chunk, or `None` at the end. Slow: call it on a blocking thread.
    ///
    /// # Errors
    /// Why the backup cannot continue, with the remedy.
    pub fn next(&self, replica: &Replica) -> Result<Option<Vec<u8>>, String> {
        let start = replica.executor().now();
        let (export, number) = match &*self.state.lock() {
            State::Running(ChunkCursor { export, writer, next, .. }) => {
                (Arc::clone(export), writer.is_some().then_some(*next))
            }
            State::Complete => return Ok(None),
            State::Aborted(why) => return Err(why.clone()),
        };
        let chunk = number.map_or(Ok(None), |number| read_chunk(&export, replica, number));
        let chunk =
            chunk.map_err(|error| failed(&error)).inspect_err(|why| self.abort(why.clone()))?;
        drop(export);
        let mut state = self.state.lock();
        let cursor = match &mut *state {
            State::Running(cursor) => cursor,
            State::Complete => return Ok(None),
            // Aborted while the chunk was gathered.
            State::Aborted(why) => return Err(why.clone()),
        };
        let mut out = Vec::with_capacity(chunk.as_ref().map_or(0, |chunk| chunk.len() + 4));
        cursor.used = replica.executor().now();
        cursor.took = cursor.used - start;
        match (cursor.writer.take(), chunk) {
            (None, _) => {
                let head = cursor.export.head();
                cursor.writer = Some(BackupWriter::begin(&self.header, head, &mut out));
            }
            (Some(mut writer), Some(chunk)) => {
                writer.put(&chunk, &mut out);
                cursor.writer = Some(writer);
                cursor.next += 1;
            }
            (Some(writer), None) => {
                writer.end(&mut out);
                *state = State::Complete;
            }
        }
        Ok(Some(out))
    }
}

fn failed(error: &TransferError) -> String {
    match error {
        TransferError::Replaced => {
            "this node had a full sync during the backup: start the backup again".to_owned()
        }
        TransferError::Store(StoreError::Corrupt(_)) => {
            format!("{error}; in a cluster, take the backup from another node")
        }
        error => error.to_string(),
    }
}

impl Replica {
    /// Starts a backup of this node's pool. A follower can serve it too, which offloads the leader.
    ///
    /// # Errors
    /// Why no backup is possible now, with the remedy.
    pub async fn begin_backup(
        self: &Arc<Self>,
        id: [u8; 16],
        point: BackupPoint,
    ) -> Result<Arc<Backup>, String> {
        let _begins = CountGuard::begin(&self.backups.beginning);
        let export = self.await_checkpoint(point).await?;
        let mut current = self.backups.current.lock();
        if current.upgrade().is_some_and(|backup| backup.is_running()) {
            return Err(BACKUP_IN_PROGRESS.to_owned());
        }
        let backup = Arc::new(Backup::new(export, self, id));
        *current = Arc::downgrade(&backup);
        Ok(backup)
    }

    /// Waits for a checkpoint that contains `point`, and pins it.
    async fn await_checkpoint(&self, point: BackupPoint) -> Result<Export, String> {
        let (start, mut is_requested) = (self.executor().now(), false);
        let mut backoff = Backoff::fast();
        loop {
            let export = self.read().store().export();
            let held = export.head().applied().1;
            let snapshots = || export.view().snapshots().unwrap_or_default();
            if point.is_in(held, |name| snapshots().iter().any(|there| there.name == name)) {
                return Ok(export);
            }
            drop(export);
            let is_applied = |store: &Store| {
                point.is_in(self.applied(), |name| matches!(store.pin_snapshot(name), Ok(Some(_))))
            };
            if !is_requested && is_applied(self.read().store()) {
                self.pool.pace.request_checkpoint();
                is_requested = true;
            }
            let within = match point {
                BackupPoint::Upto(_) => CHECKPOINT_TIMEOUT,
                BackupPoint::ClusterSnapshot(_) => SNAPSHOT_TIMEOUT,
            };
            if self.executor().now() - start > within || self.stop_reason().is_some() {
                let lacks = match point {
                    BackupPoint::Upto(upto) => format!("those up to {upto} were acknowledged"),
                    BackupPoint::ClusterSnapshot(_) => {
                        format!("the snapshot of shard {} was taken", self.shard())
                    }
                };
                return Err(format!(
                    "this node's pool holds entries up to {held}, and {lacks} before the backup began: try \
                     again, or ask another node"
                ));
            }
            self.executor().sleep(backoff.next_delay()).await;
        }
    }

    /// Runs one step of a backup that another node reads. Returns the metadata at the start, then
    /// each chunk, and `None` at the end.
    ///
    /// # Errors
    /// Why the backup cannot continue, with the remedy.
    pub async fn serve_backup(
        self: &Arc<Self>,
        to: NodeId,
        id: [u8; 16],
        step: BackupStep,
    ) -> Result<Option<Vec<u8>>, String> {
        if matches!(step, BackupStep::Begin | BackupStep::BeginRepair) {
            if !self.raft.is_populated() {
                return Err("this node has not synced the shard yet".to_owned());
            }
            // A node reads one backup at a time, so its previous one is over.
            self.backups.remote.lock().take_if(|(node, _)| *node == to);
            let backup = self.begin_backup(id, BackupPoint::of(step, id)).await?;
            let header = backup.metadata().encode().to_vec();
            *self.backups.remote.lock() = Some((to, backup));
            return Ok(Some(header));
        }
        let backup = self.backups.read_by(to, id)?;
        if step == BackupStep::KeepAlive {
            backup.keep_alive(self);
            return Ok(None);
        }
        let chunk = match step {
            BackupStep::Next => {
                let (backup, replica) = (Arc::clone(&backup), Arc::clone(self));
                let chunk = self.executor().offload(move || backup.next(&replica)).await;
                chunk.ok_or("internal error; see the server's log")?
            }
            _ => Ok(None),
        };
        if step == BackupStep::End || !backup.is_running() {
            self.backups.remote.lock().take_if(|(_, remote)| Arc::ptr_eq(remote, &backup));
        }
        chunk
    }
}
