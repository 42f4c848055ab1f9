//! Writes RDB files from a running node, for SAVE, BGSAVE, save points, graceful shutdown and SYNC.
//!
//! The node never needs these files itself. They are for backup jobs, and for switching back to
//! Redis.

mod point_in_time;
mod write;

use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_cluster::routing::Shards;
use cairn_config::redis_files::{DetectedFiles, FileId, Origin, RdbRecord, move_aside};
use cairn_engine::ExportStats;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_host::temp_dir::{self, TempDir};
use cairn_host::{atomic_file, clock};
use parking_lot::{Condvar, Mutex};
use tokio::sync::{OwnedMutexGuard, oneshot};

use self::write::Written;
use super::Shared;

/// The working directories of a save and of SYNC, inside `--dir`.
const SAVE_DIR: &str = "rdb-save.tmp";
const SYNC_DIR: &str = "rdb-sync.tmp";
/// How long automatic saves back off after a failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(30);

/// Tracks a node's RDB saves.
#[derive(Debug)]
pub struct Saves {
    state: Mutex<State>,
    ended: Condvar,
    /// Metrics for the thread that pins a root.
    stats: Mutex<Arc<Stats>>,
    /// Serializes SYNC commands, since each needs disk space for a whole file.
    sync_lock: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct State {
    record: Option<RdbRecord>,
    /// When the running save began.
    started_at: Option<Instant>,
    /// When the last save ended, or the node started.
    ended: Instant,
    /// The position covered by the file. `earlier_changes` estimates the unsaved changes that
    /// precede it.
    saved: Position,
    earlier_changes: u64,
    /// Describes the file, if the last save of this process succeeded.
    contents: Option<ExportStats>,
    /// The SAVE or NOSAVE argument of SHUTDOWN.
    saves_at_stop: Option<bool>,
    status: Status,
}

/// The save status reported by INFO and LASTSAVE.
#[derive(Clone, Copy, Debug, Default)]
pub struct Status {
    /// Number of operations since the last save.
    pub changes: u64,
    /// How long the running save has taken so far.
    pub running: Option<Duration>,
    /// When the last save succeeded, in Unix seconds. Without a file it is the startup time, as in
    /// Redis.
    pub saved_at: u64,
    /// Whether the last save failed.
    pub has_failed: bool,
    /// How long the last save took.
    pub took: Option<Duration>,
    /// Number of successful saves since startup.
    pub count: u64,
}

/// The applied position, summed over this node's replicas.
#[derive(Clone, Copy, Debug)]
struct Position {
    ops: u64,
    /// The log index. Tracked too, because a snapshot transfer advances it without applying
    /// operations.
    entries: u64,
}

impl Position {
    fn of(shards: &Shards) -> Position {
        let routers = shards.local();
        let replicas = || routers.iter().map(|router| router.replica());
        Position {
            ops: replicas().map(|replica| replica.pool.pace.applied_ops()).sum(),
            entries: replicas().map(|replica| replica.applied().0).sum(),
        }
    }
}

impl Saves {
    /// Creates the state from the previous process's `record`, the RDB `file`, and the number of
    /// `keys` at startup.
    pub fn new(
        record: Option<RdbRecord>,
        file: &Path,
        (shards, keys): (&Shards, u64),
        stats: Arc<Stats>,
    ) -> Saves {
        for name in [SAVE_DIR, SYNC_DIR] {
            // Ignore errors: the removal is retried before the directory is next used.
            let _ = temp_dir::remove(&file.with_file_name(name));
        }
        let last = record.filter(|record| record.saved_at > 0 && file.exists());
        let saved_at = last.map_or(clock::wall_ms() / 1000, |last| last.saved_at);
        let state = State {
            record,
            started_at: None,
            ended: clock::now(),
            saved: Position::of(shards),
            earlier_changes: if last.is_some_and(|last| last.is_current) { 0 } else { keys.max(1) },
            contents: None,
            saves_at_stop: None,
            status: Status { saved_at, ..Status::default() },
        };
        Saves {
            state: Mutex::new(state),
            ended: Condvar::new(),
            stats: Mutex::new(stats),
            sync_lock: Arc::default(),
        }
    }

    /// The current status.
    pub fn status(&self, shards: &Shards) -> Status {
        let now = Position::of(shards);
        // Changes in shards without a local replica are not visible, so assume there are some.
        let unseen = u64::from(shards.is_sharded() && !shards.are_all_local());
        let state = self.state.lock();
        let (ops, entries) =
            (now.ops.abs_diff(state.saved.ops), now.entries.abs_diff(state.saved.entries));
        Status {
            changes: (ops.max(entries) + state.earlier_changes).max(unseen),
            running: state.started_at.map(|started_at| started_at.elapsed()),
            ..state.status
        }
    }

    /// Records SHUTDOWN SAVE or SHUTDOWN NOSAVE.
    pub fn set_saves_at_stop(&self, saves: bool) {
        self.state.lock().saves_at_stop = Some(saves);
    }

    /// Whether this process has begun a save.
    pub fn has_begun(&self) -> bool {
        let state = self.state.lock();
        state.started_at.is_some() || state.status.took.is_some()
    }
}

/// A handle to a save running on its own thread.
#[derive(Debug)]
pub struct RunningSave {
    /// Fires once the point-in-time view is captured. Closed if the save fails before that.
    pub captured: oneshot::Receiver<()>,
    /// Receives the result.
    pub done: oneshot::Receiver<Result<(), String>>,
}

/// Starts a save in the background.
///
/// # Errors
/// A save is already running, or its thread cannot be spawned.
pub fn begin_save(shared: &Arc<Shared>) -> Result<RunningSave, String> {
    {
        let mut state = shared.saves.state.lock();
        if state.started_at.is_some() {
            return Err("Background save already in progress".to_owned());
        }
        state.started_at = Some(clock::now());
    }
    let ((on_capture, captured), (on_end, done)) = (oneshot::channel(), oneshot::channel());
    let own = Arc::clone(shared);
    let started = spawn(move || {
        // Ignore send errors: a client awaits at most one of the two channels.
        let on_capture = || on_capture.send(()).unwrap_or_default();
        let _ = on_end.send(save(&own, on_capture, &|| own.stop.is_draining()).map(drop));
    });
    started.inspect_err(|_| shared.saves.state.lock().started_at = None)?;
    Ok(RunningSave { captured, done })
}

/// Begins a save if a save point has been reached.
pub fn save_if_due(shared: &Arc<Shared>) {
    if !shared.config.get().redis_files.saves_automatically() {
        return;
    }
    let Status { changes, running, has_failed, .. } = shared.saves.status(&shared.shards);
    let elapsed = shared.saves.state.lock().ended.elapsed();
    let settings = shared.config.get();
    let mut points = settings.redis_files.save_points().iter();
    if running.is_none()
        && (!has_failed || elapsed >= RETRY_BACKOFF)
        && points.any(|point| elapsed.as_secs() >= point.seconds && changes >= point.changes)
        && let Err(why) = begin_save(shared)
    {
        tracing::warn!("a save point is skipped: {why}");
    }
}

/// Writes the files from which Redis can load all data. Called after the last client has gone.
///
/// # Errors
/// The files are stale or missing.
pub fn save_at_stop(shared: &Shared) -> Result<(), String> {
    let (saves, settings) = (&shared.saves, shared.config.get());
    let (dir, files) = (&settings.dir, &settings.redis_files);
    // A cluster member does not save by default: either the cluster keeps taking writes, which
    // makes the file stale, or it has already lost its majority.
    let by_default = files.saves_automatically() && shared.first_replica().is_standalone();
    let mut state = saves.state.lock();
    // Shutdown cancels a running save; wait for it to end.
    saves.ended.wait_while(&mut state, |state| state.started_at.is_some());
    if !files.writes_rdb || !state.saves_at_stop.unwrap_or(by_default) {
        return Ok(());
    }
    drop(state);
    let (rdb, aof) = (dir.join(&files.dbfilename), dir.join(&files.appendfilename));
    let present = DetectedFiles::find(dir, files);
    let known = saves.state.lock().record;
    let is_intact = known.is_some_and(|record| record.is_own_file(&rdb, dir))
        && present.foreign().next().is_none();
    let is_current = is_intact && saves.status(&shared.shards).changes == 0;
    let contents =
        saves.state.lock().contents.clone().filter(|stats| {
            is_current && files.save_for.is_none_or(|server| server == stats.server)
        });
    let stats = contents.map_or_else(|| save(shared, || (), &|| false), Ok).map_err(|why| {
        format!(
            "{} is NOT up to date, so Redis must not take over: {why}. The pool has all data",
            rdb.display()
        )
    })?;
    let record = saves.state.lock().record.unwrap_or_default();
    // With `appendonly yes` Redis ignores the RDB file, but loads it as the preamble of a
    // single-file AOF.
    if files.appendonly.unwrap_or(record.had_aof) {
        link_or_copy(&rdb, &aof, dir)?;
    }
    let omitted = stats.omitted.list();
    RdbRecord { is_current: omitted.is_empty(), ..record }.write(dir)?;
    let (name, needs) = (rdb.display(), stats.requirements());
    let has = match omitted.is_empty() {
        true => "all data".to_owned(),
        false => format!("all data except {}", omitted.join(", ")),
    };
    // No file is for Redis before 7.0, so an operator who came from there upgrades anyway.
    let is_too_old = |origin: &Origin| origin.version.max([7, 0]) < stats.min_version();
    match record.origin.filter(|origin| files.save_for.is_none() && is_too_old(origin)) {
        Some(origin) => {
            tracing::warn!("{name} has {has}, but {origin} cannot load it: it needs {needs}")
        }
        None => tracing::info!("{name} has {has}: Redis can take over. The file needs {needs}"),
    }
    Ok(())
}

fn link_or_copy(from: &Path, to: &Path, dir: &Path) -> Result<(), String> {
    let work = temp_dir::named(dir, SAVE_DIR)?;
    let new = work.path().join("aof");
    let copy = |_| fs::copy(from, &new).and_then(|_| File::open(&new)?.sync_all());
    let created =
        fs::hard_link(from, &new).or_else(copy).and_then(|()| atomic_file::rename(&new, to));
    created.map_err(|error| format!("cannot write {}: {error}", to.display()))
}

/// Writes the RDB file, and records the outcome.
fn save(
    shared: &Shared,
    on_capture: impl FnOnce(),
    is_cancelled: &dyn Fn() -> bool,
) -> Result<ExportStats, String> {
    let (start, position) = (clock::now(), Position::of(&shared.shards));
    let published = without_panic(|| {
        let work = temp_dir::named(&shared.identity.dir, SAVE_DIR)?;
        let written = write::write(shared, work.path(), on_capture, is_cancelled)?;
        publish(shared, &written).map(|()| written.stats)
    });
    let is_published = published.is_ok();
    // A file that lacks some keys is still better than the previous one, which lacks them too.
    let outcome = published.and_then(|stats| write::check_complete(shared, &stats).map(|()| stats));
    let mut state = shared.saves.state.lock();
    (state.started_at, state.ended) = (None, clock::now());
    (state.status.has_failed, state.status.took) = (outcome.is_err(), Some(start.elapsed()));
    state.contents = outcome.as_ref().ok().cloned();
    if is_published {
        (state.saved, state.earlier_changes) = (position, 0);
    }
    match &outcome {
        Ok(_) => {
            state.status.saved_at = clock::wall_ms() / 1000;
            state.status.count += 1;
        }
        Err(why) => tracing::error!("the save failed: {why}"),
    }
    shared.saves.ended.notify_all();
    outcome
}

/// Renames a completed file into place as the RDB file.
fn publish(shared: &Shared, written: &Written) -> Result<(), String> {
    let settings = shared.config.get();
    let (dir, files) = (&settings.dir, &settings.redis_files);
    let (present, record) = (DetectedFiles::find(dir, files), shared.saves.state.lock().record);
    // Data that this node has not loaded must not be overwritten, and Redis would prefer a stale AOF.
    let unloaded: Vec<&Path> = match record {
        Some(_) => present.foreign().collect(),
        None => present.paths().collect(),
    };
    if !unloaded.is_empty() {
        let kept = move_aside(dir, &unloaded)?;
        tracing::warn!(
            "Redis's files, which this node has not loaded, are now in {}",
            kept.display()
        );
    }
    let path = dir.join(&files.dbfilename);
    let had_aof = record.is_some_and(|record| record.had_aof)
        || present.aof_dir.or(present.aof_file).is_some();
    let file = FileId::of(&written.path, dir);
    // After a crash around the rename, both the old and the new file must be recognized as this
    // node's.
    let record = record.unwrap_or_default();
    let is_kept = record.is_kept || files.save_rdb == Some(true);
    let record = RdbRecord { is_kept, had_aof, is_current: false, next: file, ..record };
    record.write(dir)?;
    let renamed = atomic_file::rename(&written.path, &path);
    renamed.map_err(|error| format!("cannot replace {}: {error}", path.display()))?;
    let record = RdbRecord { saved_at: written.time_seconds, saved: file, next: None, ..record };
    record.write(dir)?;
    shared.saves.state.lock().record = Some(record);
    tracing::info!("saved {} keys in {}", written.stats.keys, path.display());
    Ok(())
}

/// A temporary RDB file for one client, deleted on drop.
#[derive(Debug)]
pub struct Snapshot {
    /// The file, open for reading.
    pub file: File,
    /// The file's length.
    pub len_bytes: u64,
    _work: TempDir,
    _sync_guard: OwnedMutexGuard<()>,
}

/// Writes a snapshot, once the previous one has been dropped.
///
/// # Errors
/// The snapshot cannot be written.
pub async fn snapshot(shared: &Arc<Shared>) -> Result<Snapshot, String> {
    let sync_guard = Arc::clone(&shared.saves.sync_lock).lock_owned().await;
    let (shared, (sender, outcome)) = (Arc::clone(shared), oneshot::channel());
    spawn(move || {
        let created = without_panic(|| {
            let work = temp_dir::named(&shared.identity.dir, SYNC_DIR)?;
            let is_cancelled = || shared.stop.is_draining() || sender.is_closed();
            let Written { path, len_bytes, stats, .. } =
                write::write(&shared, work.path(), || (), &is_cancelled)?;
            write::check_complete(&shared, &stats)?;
            let file = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            Ok(Snapshot { file, len_bytes, _work: work, _sync_guard: sync_guard })
        });
        // The client may have disconnected.
        let _ = sender.send(created);
    })?;
    outcome.await.map_err(|_| PANICKED.to_owned())?
}

/// The error reported when a save's thread exits without a result.
pub const PANICKED: &str = "an internal error occurred; see the server's log";

fn without_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(PANICKED.to_owned()))
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let started = cairn_host::threads::named("cairn-rdb").spawn(work);
    started.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}
