//! Takes over a Redis data directory.
//!
//! The data is loaded into a pool in a staging directory, so a failed or killed startup leaves no
//! pool behind. Three steps follow, each durable before the next:
//!
//! 1. The [`RdbRecord`] is written to the staging directory, marking the staged pool complete.
//! 2. Redis's files are moved aside, the loaded one last. This is the commit point. Until then
//!    Redis may run again and change them, so the next startup discards the staged pool.
//! 3. The log, pool and record move into the node's directory. If this is interrupted, the next
//!    startup completes it.
//!
//! If startup fails after that, Redis's files are restored, since the operator may return to Redis.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use cairn_cluster::membership::identity;
use cairn_config::Settings;
use cairn_config::redis_files::{
    DetectedFiles, ORIGINALS_DIR, Origin, RECORD_FILE, RdbRecord, Source, is_written_by_cairn,
    move_aside, writer_of,
};
use cairn_host::backoff::Backoff;
use cairn_host::lock_file::{LockError, LockFile};
use cairn_host::signals::Signals;
use cairn_host::temp_dir;
use cairn_host::units::human_bytes;
use cairn_host::{atomic_file, clock, entropy};
use cairn_protocol::ids::ShardId;
use cairn_replica::pool_file::PoolFile;
use cairn_replica::recovery::{LOG_DIR, pool_path};
use cairn_store::PoolOptions;
use cairn_store::media::is_device;

/// The staging directory, inside `--dir`.
const STAGING_DIR: &str = "redis-load.tmp";
/// How long to wait for a killed node's loader process to exit.
const LOADER_EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Loads a source into a new pool in a directory, and closes that pool.
pub type Loader = fn(&Settings, &Source, &Path) -> Result<(), String>;

/// The outcome of looking for Redis's files.
pub(super) struct Takeover {
    /// The record as the previous process left it.
    pub(super) record: Option<RdbRecord>,
    /// Whether the pool was created from Redis's files during this startup.
    pub(super) has_loaded: bool,
    /// The signal handlers, if they were installed for the load.
    pub(super) signals: Option<Signals>,
    /// Rolls the load back unless the node starts serving.
    pub(super) undo: Undo,
}

/// A guard that, on drop, restores Redis's files and deletes the pool created from them.
#[derive(Default)]
pub(super) struct Undo {
    dir: PathBuf,
    /// The paths to which Redis's files were moved.
    originals: Vec<PathBuf>,
}

impl Undo {
    /// Disarms the rollback: the node is about to accept writes.
    pub(super) fn cancel(mut self) {
        self.originals.clear();
    }

    /// Restores Redis's files, then deletes the pool. A crash in between leaves both, which startup
    /// rejects. The reverse order could leave neither, and the node would start empty.
    fn run(&self) -> io::Result<()> {
        for path in self.originals.iter().rev() {
            atomic_file::rename(path, &self.dir.join(path.file_name().unwrap_or_default()))?;
        }
        for entry in fs::read_dir(&self.dir)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with("shard-") {
                fs::remove_file(entry.path())?;
            }
        }
        fs::remove_dir_all(self.dir.join(LOG_DIR))?;
        fs::remove_file(self.dir.join(RECORD_FILE))?;
        self.originals[0].parent().map_or(Ok(()), fs::remove_dir)
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        // Keep the pool if a cluster has been bootstrapped from it.
        if self.originals.is_empty() || identity::is_in(&self.dir) {
            return;
        }
        match self.run() {
            Ok(()) => {
                tracing::warn!("this node does not start, so Redis's files are back in place")
            }
            Err(error) => tracing::error!("cannot roll back the load of Redis's files: {error}"),
        }
    }
}

/// Loads Redis's files if this node is new and standalone, and decides when it writes an RDB file.
/// Fails rather than ignore such files. The caller must hold the directory lock.
pub(super) fn take_over(settings: &mut Settings, load: Loader) -> Result<Takeover, String> {
    let dir = settings.dir.clone();
    let (mut has_loaded, mut signals) = (recover_staging(settings)?, None);
    let mut undo = Undo::default();
    let is_standalone = settings.join.is_empty() && !identity::is_in(&dir);
    let may_load = is_standalone && settings.redis_files.loads;
    let present = DetectedFiles::find(&dir, &settings.redis_files);
    if let Some(path) = present.paths().next()
        && settings.redis_files.loads
        && !is_standalone
        && !has_pool(&dir)
    {
        return Err(format!(
            "{} holds data that a node cannot load while it joins a cluster. To start a new cluster \
             with it, start this node with `--expect 1` and without --join, and let the others join \
             it with empty directories. To ignore the data, start with `--load-redis-files no`; \
             `cairn import` can load it later",
            path.display()
        ));
    }
    if may_load
        && !has_pool(&dir)
        && let Some(source) = present.choose(settings.redis_files.appendonly)?
    {
        let (load_signals, originals) = load_and_commit(settings, &present, source, load)?;
        (has_loaded, signals) = (true, Some(load_signals));
        (undo.dir, undo.originals) = (dir.clone(), originals);
    }
    let (present, mut record) =
        (DetectedFiles::find(&dir, &settings.redis_files), RdbRecord::read(&dir)?);
    if may_load && has_pool(&dir) {
        check_pool_is_newest(&dir, &present, record)?;
    }
    if let Some(record) = &mut record {
        // Older builds did not record the origin.
        record.origin = record.origin.or_else(|| {
            let originals = DetectedFiles::find(&dir.join(ORIGINALS_DIR), &settings.redis_files);
            originals.paths().find_map(Origin::of)
        });
        resume(&dir, &present, *record)?;
    }
    let files = &mut settings.redis_files;
    files.writes_rdb = files.save_rdb != Some(false);
    let is_expected = record.is_some_and(|record| record.is_kept) || files.asks_for_rdb();
    files.keeps_rdb = files.save_rdb.unwrap_or(is_expected);
    warn_of_unused(settings, record.is_some());
    Ok(Takeover { record, has_loaded, signals, undo })
}

/// Whether `dir` has a pool. A device link alone does not count, since it is created before the
/// pool.
fn has_pool(dir: &Path) -> bool {
    let pool = pool_path(dir, ShardId::FIRST);
    dir.join(LOG_DIR).exists() || pool.exists() && !is_device(&pool)
}

/// Completes a takeover that was interrupted after its commit point, and returns true. Discards any
/// other.
fn recover_staging(settings: &Settings) -> Result<bool, String> {
    let (dir, staging) = (&settings.dir, settings.dir.join(STAGING_DIR));
    if !staging.exists() {
        return Ok(false);
    }
    let start = clock::now();
    let mut backoff = Backoff::fast();
    while let Err(refusal @ LockError::Held { .. }) = LockFile::acquire_read_only(&staging) {
        if start.elapsed() > LOADER_EXIT_TIMEOUT {
            return Err(refusal.to_string());
        }
        backoff.wait_blocking();
    }
    let is_committed = match staging.join(LOG_DIR).exists() {
        true => {
            !has_pool(dir) && DetectedFiles::find(dir, &settings.redis_files).paths().count() == 0
        }
        false => dir.join(LOG_DIR).exists(),
    };
    if is_committed && staging.join(RECORD_FILE).exists() {
        return install(&staging, dir).map(|()| true);
    }
    // Remove the record first, so that a partly removed pool cannot look complete.
    let _ = fs::remove_file(staging.join(RECORD_FILE));
    let removed = temp_dir::remove(&staging);
    removed.map_err(|error| format!("cannot remove {}: {error}", staging.display()))?;
    Ok(false)
}

/// Returns the signal handlers and the new paths of Redis's files.
fn load_and_commit(
    settings: &Settings,
    present: &DetectedFiles,
    source: Source,
    load: Loader,
) -> Result<(Signals, Vec<PathBuf>), String> {
    let (dir, start, name) = (&settings.dir, clock::now(), source.path.display().to_string());
    let not_loaded = |why: String| {
        format!(
            "cannot load {name}: {why}. This node does not start without Redis's data, which are unchanged"
        )
    };
    if is_device(&pool_path(dir, ShardId::FIRST)) {
        return Err(not_loaded(
            "a pool on a device is not loaded at start; start with `--load-redis-files no`, and run `cairn import`"
                .to_owned(),
        ));
    }
    if let Some(pid) = present.paths().find_map(writer_of) {
        return Err(not_loaded(format!(
            "process {pid} still writes to Redis's files; stop it first"
        )));
    }
    tracing::info!("loading {name}; clients are accepted afterwards");
    let mut paths: Vec<&Path> = present.paths().collect();
    paths.sort_by_key(|path| *path == source.path);
    let origin = paths.iter().rev().find_map(|path| Origin::of(path));
    let record =
        RdbRecord { is_kept: true, origin, had_aof: source.is_aof, ..RdbRecord::default() };
    let staging = temp_dir::named(dir, STAGING_DIR)?;
    let (own_settings, own_dir) = (settings.clone(), staging.path().to_owned());
    let signals = unless_signalled(move || load(&own_settings, &source, &own_dir));
    let signals = signals.map_err(not_loaded)?;
    check_fits(staging.path(), settings.memory.unwrap_or(u64::MAX)).map_err(not_loaded)?;
    record.write(staging.path())?;
    let _ = staging.keep();
    let kept = move_aside(dir, &paths)?;
    install(&dir.join(STAGING_DIR), dir)?;
    let seconds = start.elapsed().as_secs_f64();
    tracing::info!("loaded {name} in {seconds:.1} s; Redis's files are now in {}", kept.display());
    Ok((
        signals,
        paths.iter().map(|path| kept.join(path.file_name().unwrap_or_default())).collect(),
    ))
}

/// Runs `work` until it finishes or a stop signal arrives. Handlers are needed because a
/// container's PID 1 ignores unhandled signals.
fn unless_signalled(
    work: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> Result<Signals, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| format!("cannot start a runtime: {error}"))?.block_on(async {
        let mut signals = Signals::install()?;
        let (sender, outcome) = tokio::sync::oneshot::channel();
        let thread = cairn_host::threads::named("cairn-load");
        let started = thread.spawn(move || sender.send(work()));
        started.map_err(|error| format!("cannot start a thread: {error}"))?;
        tokio::select! {
            outcome = outcome => outcome.map_err(|_| "loading has panicked".to_owned())??,
            name = signals.recv() => return Err(format!("{name} interrupted it")),
        }
        Ok(signals)
    })
}

/// Checks that the staged pool fits the memory limit. Otherwise the node would reject all writes,
/// or evict the data it just loaded.
fn check_fits(staging: &Path, limit_bytes: u64) -> Result<(), String> {
    let pool = pool_path(staging, ShardId::FIRST);
    let pool_bytes =
        fs::metadata(&pool).map_err(|error| format!("{}: {error}", pool.display()))?.len();
    let options = PoolOptions {
        capacity_bytes: pool_bytes.saturating_mul(2),
        new_hash_key: [0; 2],
        new_uuid: entropy::random_16(),
    };
    let (store, _checkpointer, _) = PoolFile::new(pool).open_early(&options)?;
    match store.overflow_bytes(limit_bytes, 0) {
        0 => Ok(()),
        excess_bytes => Err(format!(
            "the data needs {}, and the memory limit is {}; raise --memory (maxmemory)",
            human_bytes(limit_bytes + excess_bytes),
            human_bytes(limit_bytes)
        )),
    }
}

/// Moves the staged files into `dir`. The log goes first, so that a crash leaves a log without a
/// pool, which every build refuses to start on.
fn install(staging: &Path, dir: &Path) -> Result<(), String> {
    let failed = |error| format!("cannot move the pool out of {}: {error}", staging.display());
    let pool = pool_path(staging, ShardId::FIRST);
    for from in [staging.join(LOG_DIR), pool, staging.join(RECORD_FILE)] {
        if from.exists() {
            atomic_file::rename(&from, &dir.join(from.file_name().unwrap_or_default()))
                .map_err(failed)?;
        }
    }
    temp_dir::remove(staging).map_err(failed)
}

/// Rejects a pool that may be stale: Redis has run here since, or a backup was copied in.
fn check_pool_is_newest(
    dir: &Path,
    present: &DetectedFiles,
    record: Option<RdbRecord>,
) -> Result<(), String> {
    let is_replaced = |rdb: &&Path| record.is_some_and(|record| !record.is_own_file(rdb, dir));
    let unknown = present.rdb.as_deref().filter(is_replaced);
    let Some(path) = present.foreign().next().or(unknown) else { return Ok(()) };
    let warning = match record.is_some_and(|record| record.is_current) {
        true => "",
        false => {
            " This node's last run did not end with a complete save, so its pool may have data that no file has."
        }
    };
    Err(format!(
        "{} is not what this node last saved: Redis has run here since, or a backup was put here.{warning} To load \
         it, move shard-* and {LOG_DIR} out of {}. To keep this node's data instead, start with \
         `--load-redis-files no`",
        path.display(),
        dir.display()
    ))
}

/// Invalidates the files that a clean shutdown left for Redis, since they are about to become
/// stale.
fn resume(dir: &Path, present: &DetectedFiles, record: RdbRecord) -> Result<(), String> {
    for aof in [&present.aof_file, &present.aof_dir].into_iter().flatten() {
        if is_written_by_cairn(aof) {
            let removed = if aof.is_dir() { fs::remove_dir_all(aof) } else { fs::remove_file(aof) };
            removed.map_err(|error| format!("cannot remove {}: {error}", aof.display()))?;
        }
    }
    if let Some(rdb) = present.rdb.as_deref().filter(|_| !has_pool(dir)) {
        // The new pool lacks this file's data, so a save must not overwrite the file.
        let kept = move_aside(dir, &[rdb])?;
        tracing::warn!("{} is not loaded, and is now in {}", rdb.display(), kept.display());
    }
    match record.is_current {
        true => RdbRecord { is_current: false, ..record }.write(dir),
        false => Ok(()),
    }
}

/// Warns about Redis files that were not loaded, and about directives that have no effect.
fn warn_of_unused(settings: &Settings, has_record: bool) {
    let (dir, files) = (&settings.dir, &settings.redis_files);
    let present = DetectedFiles::find(dir, files);
    let is_unused = |path: &&Path| !has_record || !is_written_by_cairn(path);
    let mut unused: Vec<PathBuf> = present.paths().filter(is_unused).map(Path::to_owned).collect();
    if !has_pool(dir) {
        let is_dump = |path: &PathBuf| {
            path.ends_with("appendonlydir") && files.appenddirname != "appendonlydir"
                || path.extension().is_some_and(|it| it == "rdb" || it == "aof")
        };
        let entries = dir.read_dir().into_iter().flatten().flatten();
        unused.extend(entries.map(|entry| entry.path()).filter(is_dump));
        unused.sort();
        unused.dedup();
    }
    for path in unused {
        tracing::warn!(
            "{} is not loaded: `cairn import` loads it into a running node",
            path.display()
        );
    }
    if files.keeps_rdb {
        return;
    }
    if let Some(rdb) = present.rdb.filter(|_| has_record && !files.writes_rdb) {
        tracing::warn!("with `--save-rdb no`, {} is no longer updated", rdb.display());
    }
    if !files.given.is_empty() {
        let names: Vec<&str> = files.given.iter().map(String::as_str).collect();
        tracing::warn!(
            "ignored, because every write is kept in the log and the pool, and no RDB file is \
             kept up to date (`--save-rdb yes` does that): {}",
            names.join(", ")
        );
    }
}
