//! Writes a complete RDB file or fails, since a partial file could be mistaken for a backup.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use cairn_engine::{ExportOptions, ExportStats, export};

use super::point_in_time::{CANCELLED, PointInTime};
use crate::ops::file_ownership::{Owner, is_running_as_root};
use crate::ops::redis_files::{CAIRN_FIELD, TIME_FIELD};
use crate::server::Shared;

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
    pub(super) keys: u64,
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
    let aux_fields = [(CAIRN_FIELD, env!("CARGO_PKG_VERSION")), (TIME_FIELD, time.as_str())];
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
    let options = ExportOptions { has_field_ttls: true, ..ExportOptions::default() };
    let exported = export(&snapshot.shards(), snapshot.now_ms, &aux_fields, options, &mut put)?;
    drop(snapshot);
    check_complete(&exported)?;
    if exported.indexes > 0 {
        tracing::warn!(
            "the RDB file has all keys, but not the definitions of {} indexes",
            exported.indexes
        );
    }
    for (database, number) in exported.renumbered.iter().take(RENUMBERED_LOGGED_MAX) {
        tracing::warn!("Redis loads {database} from the RDB file as database {number}");
    }
    file.sync_all().map_err(failed)?;
    Ok(Written { path, len_bytes, keys: exported.keys, time_seconds })
}

fn check_complete(exported: &ExportStats) -> Result<(), String> {
    let lacking = [
        (exported.artifacts, "artifacts"),
        (exported.left_out, "snapshots and branches of databases"),
    ];
    match lacking.into_iter().find(|(count, _)| *count > 0) {
        None => Ok(()),
        Some((count, what)) => Err(format!(
            "an RDB file cannot hold {what}, and there are {count}: delete them, or use `cairn backup` and \
             start the node with `--save-rdb no`"
        )),
    }
}
