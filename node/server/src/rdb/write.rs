//! Writes an RDB file with all data that its server can hold.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use cairn_config::redis_files::{CAIRN_FIELD, ORIGIN_FIELD, Origin, TIME_FIELD};
use cairn_engine::{ExportOptions, ExportStats, export};
use cairn_host::file_ownership::{Owner, is_running_as_root};

use super::point_in_time::{CANCELLED, PointInTime};
use crate::Shared;

/// Bytes written between syncs of the file, so that log syncs never queue behind a large flush.
const SYNC_BYTES: u64 = 8 << 20;

const RENUMBERED_LOGGED_MAX: usize = 16;

const BLOCKS_WRITERS: &str = "writers needed the space of the values that were overwritten \
                              meanwhile: save under a lighter write load, or give this node more \
                              --memory";

/// A complete and durable file.
pub(super) struct Written {
    pub(super) path: PathBuf,
    pub(super) len_bytes: u64,
    pub(super) stats: ExportStats,
    /// When the data was captured, in Unix seconds.
    pub(super) time_seconds: u64,
}

/// Writes a file in `work_dir`. `on_capture` is called once later writes can no longer affect it.
pub(super) fn write(
    shared: &Shared,
    work_dir: &Path,
    on_capture: impl FnOnce(),
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Written, String> {
    let path = work_dir.join("rdb");
    let failed = |error| format!("cannot write {}: {error}", path.display());
    let mut file = File::create_new(&path).map_err(failed)?;
    // Only its owner can read the file, and Redis runs as the directory's. A container may deny this.
    if let Some(owner) = Owner::of(&shared.identity.dir).filter(|_| is_running_as_root()) {
        let _ = owner.chown(&path);
    }
    let snapshot = PointInTime::capture(shared, work_dir, on_capture, is_cancelled)?;
    let time_seconds = snapshot.now_ms / 1000;
    let time = time_seconds.to_string();
    let origin = shared.saves.state.lock().record.and_then(|record| record.origin);
    let origin_text = origin.map(|origin| origin.to_string());
    let mut aux_fields =
        vec![(CAIRN_FIELD, env!("CARGO_PKG_VERSION")), (TIME_FIELD, time.as_str())];
    aux_fields.extend(origin_text.as_deref().map(|text| (ORIGIN_FIELD, text)));
    let (mut len_bytes, mut synced_bytes) = (0, 0);
    let mut put = |chunk: &[u8], _| {
        if is_cancelled() {
            return Err(CANCELLED.to_owned());
        }
        if snapshot.blocks_writers() {
            return Err(BLOCKS_WRITERS.to_owned());
        }
        file.write_all(chunk).map_err(failed)?;
        len_bytes += chunk.len() as u64;
        if len_bytes - synced_bytes >= SYNC_BYTES {
            synced_bytes = len_bytes;
            file.sync_data().map_err(failed)?;
        }
        Ok(())
    };
    let server = shared.config.get().redis_files.save_for.or(origin.map(Origin::server));
    let options = ExportOptions { server: server.unwrap_or_default(), databases: None };
    let exported = export(&snapshot.shards(), snapshot.now_ms, &aux_fields, options, &mut put)?;
    drop(snapshot);
    for what in exported.omitted.list() {
        tracing::warn!("the RDB file cannot hold {what}; `cairn backup` can");
    }
    for (database, number) in exported.renumbered.iter().take(RENUMBERED_LOGGED_MAX) {
        tracing::warn!("Redis loads {database} from the RDB file as database {number}");
    }
    file.sync_all().map_err(failed)?;
    Ok(Written { path, len_bytes, stats: exported, time_seconds })
}

/// Fails if the file lacks keys, since it could be mistaken for a backup of them all. Snapshots,
/// branches and indexes are not part of the keyspace that Redis's tools expect in it.
pub(super) fn check_complete(shared: &Shared, stats: &ExportStats) -> Result<(), String> {
    if !stats.omitted.affects_keys() || shared.config.get().redis_files.accepts_loss {
        return Ok(());
    }
    Err(format!(
        "the RDB file cannot hold {}: use `cairn backup`, and accept a file without them with \
         `--save-rdb-accept-loss yes`",
        stats.omitted.list().join(", ")
    ))
}
