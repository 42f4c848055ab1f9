//! Removes all deleted data from this node's files: pools, log, artifacts and RDB file.
//!
//! Each request advances the wipe by a bounded amount, so an abandoned wipe costs nothing, and one
//! that a restart interrupts starts over.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_cluster::routing::router::Router;
use cairn_config::redis_files::{DetectedFiles, is_written_by_cairn};
use cairn_host::clock;
use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::ids::LogIndex;
use cairn_replica::wipe::{Awaited, PoolWipe};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot::error::TryRecvError;

use super::{LogEnds, log_ends};
use crate::Shared;
use crate::rdb::{self, RunningSave};

/// How long one request overwrites free space.
const TIME_SLICE: Duration = Duration::from_millis(200);
/// A wipe is forgotten this long after its last request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Prefixes of the directories in which a takeover from Redis and `cairn repair` keep old data for
/// the operator.
const KEPT_DIRS: [&str; 2] = ["redis-original", "log.damaged"];

/// The wipes in progress, by ID, each with the time of its last request.
#[derive(Debug, Default)]
pub struct Wipes(Mutex<BTreeMap<i64, (Instant, NodeWipe)>>);

#[derive(Debug)]
struct NodeWipe {
    after: LogEnds,
    /// By UUID, since a full sync or a move brings a pool that needs a wipe of its own.
    pools: BTreeMap<[u8; 16], PoolWipe>,
    /// What follows the pools.
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Pools,
    /// The segments that hold the log up to these entries must be deleted.
    Log(LogEnds),
    /// These files must be removed.
    Artifacts(Vec<ArtifactId>),
    /// The RDB file must be replaced.
    Saving(Option<RunningSave>),
    Done,
}

/// Advances a wipe, starting it if it is new. Blocks the thread.
pub(super) fn advance(shared: &Arc<Shared>, id: i64, after: LogEnds) -> Result<Awaited, String> {
    let (mut wipes, now) = (shared.wipes.0.lock(), clock::now());
    wipes.retain(|_, (used, _)| now - *used < IDLE_TIMEOUT);
    let new = || NodeWipe { after, pools: BTreeMap::new(), stage: Stage::Pools };
    let mut wipe = wipes.remove(&id).map_or_else(new, |(_, wipe)| wipe);
    let awaited = match wipe.advance_pools(shared, now + TIME_SLICE)? {
        None => wipe.advance_files(shared)?,
        awaited => awaited,
    };
    wipes.insert(id, (clock::now(), wipe));
    Ok(awaited)
}

impl NodeWipe {
    fn advance_pools(&mut self, shared: &Shared, deadline: Instant) -> Result<Awaited, String> {
        let mut awaited = None;
        for router in shared.shards.running() {
            let replica = router.replica();
            let uuid = replica.read().store().uuid();
            let index = LogIndex(self.after.get(&replica.shard().0).copied().unwrap_or(0));
            let wipe = self.pools.entry(uuid).or_insert_with(|| {
                self.stage = Stage::Pools;
                PoolWipe::Applying(index)
            });
            awaited = awaited.or(wipe.advance(replica, deadline).map_err(|it| it.to_string())?);
        }
        Ok(awaited)
    }

    fn advance_files(&mut self, shared: &Arc<Shared>) -> Result<Awaited, String> {
        let log = shared.first_replica().log();
        let garbage = || Handle::current().block_on(shared.artifacts.garbage());
        loop {
            self.stage = match &mut self.stage {
                // Only now, because the log relocates entries that are not yet purged.
                Stage::Pools => {
                    shared.command_logs.reset();
                    log.begin_wipe().map_err(|error| error.to_string())?;
                    Stage::Log(log_ends(shared))
                }
                Stage::Log(ends) => {
                    let purge = |router: &Arc<Router>| {
                        let replica = router.replica();
                        replica.purge_for_wipe(LogIndex(*ends.get(&replica.shard().0)?))
                    };
                    let awaited = shared.shards.running().iter().map(purge).fold(None, Option::or);
                    if !log.finish_wipe().map_err(|error| error.to_string())? {
                        return Ok(awaited.or(Some("old log segments to be released")));
                    }
                    Stage::Artifacts(garbage()?)
                }
                Stage::Artifacts(files) => {
                    if !files.is_empty() && garbage()?.iter().any(|file| files.contains(file)) {
                        return Ok(Some("artifacts to be removed, after their last reader"));
                    }
                    if needs_save(shared)? { Stage::Saving(None) } else { Stage::Done }
                }
                Stage::Saving(save) => match save.as_mut().map(|save| save.done.try_recv()) {
                    Some(Ok(saved)) => saved.map(|()| Stage::Done)?,
                    Some(Err(TryRecvError::Empty)) => return Ok(Some("a new RDB file")),
                    // A save that is already running may have begun before the deletions.
                    None | Some(Err(TryRecvError::Closed)) => {
                        *save = rdb::begin_save(shared).ok();
                        return Ok(Some("a new RDB file"));
                    }
                },
                Stage::Done => return Ok(None),
            };
        }
    }
}

/// Whether the node has an RDB file to replace.
///
/// # Errors
/// Its directory has copies of old data that only the operator may delete.
fn needs_save(shared: &Shared) -> Result<bool, String> {
    let settings = shared.config.get();
    let (dir, names) = (&settings.dir, &settings.redis_files);
    let found = DetectedFiles::find(dir, names);
    let is_replaced = |path: &PathBuf| names.writes_rdb && found.foreign().all(|it| it != path);
    let unreplaced = found.rdb.clone().filter(|path| !is_replaced(path));
    let mut kept = Vec::from_iter([unreplaced, found.aof_dir.clone()].into_iter().flatten());
    if let Some(aof) = &found.aof_file {
        match is_replaced(aof) {
            // The last shutdown left this copy of the RDB file, and the next one writes it again.
            true => std::fs::remove_file(aof)
                .map_err(|error| format!("cannot remove {}: {error}", aof.display()))?,
            false => kept.push(aof.clone()),
        }
    }
    let unreadable = |error| format!("cannot read {}: {error}", dir.display());
    for entry in std::fs::read_dir(dir).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let name = entry.file_name();
        let (path, name) = (entry.path(), name.as_encoded_bytes());
        let is_other_rdb = || {
            path.is_file() && found.paths().all(|known| known != path) && is_written_by_cairn(&path)
        };
        if KEPT_DIRS.iter().any(|prefix| name.starts_with(prefix.as_bytes())) || is_other_rdb() {
            kept.push(path);
        }
    }
    if kept.is_empty() {
        return Ok(found.rdb.is_some());
    }
    let paths: Vec<_> = kept.iter().map(|path| path.display().to_string()).collect();
    Err(format!("old data may remain in {}, which you must delete", paths.join(" and ")))
}
