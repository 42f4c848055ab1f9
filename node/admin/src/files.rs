//! Locates the files in a node's directory, for the tools.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_protocol::ids::ShardId;
use cairn_replica::pool_file::PoolFile;
use cairn_replica::recovery::{LOG_DIR, other_pools, pool_path};

/// The paths of a node's pools and log.
#[derive(Debug)]
pub struct Files {
    /// The first shard's pool file, which exists.
    pub pool: PathBuf,
    /// The log's directory.
    pub log: PathBuf,
    /// Whether the log directory exists.
    pub has_log: bool,
    /// The pools of all shards but the first.
    others: Vec<(ShardId, PathBuf)>,
}

impl Files {
    /// Locates the pools and the log in `dir`.
    ///
    /// # Errors
    /// Returns a message that says what is missing and how to fix it.
    pub fn find(dir: &Path) -> Result<Files, String> {
        let shown = dir.display();
        match std::fs::metadata(dir) {
            Ok(meta) if meta.is_dir() => {}
            Ok(_) => return Err(format!("{shown} is a file: --dir names a node's directory")),
            Err(error) => return Err(no_directory(dir, &error)),
        }
        let (pool, log) = (pool_path(dir, ShardId::FIRST), dir.join(LOG_DIR));
        let has_log = log.is_dir();
        match (std::fs::metadata(&pool), has_log) {
            (Ok(_), _) => Ok(Files { pool, log, has_log, others: other_pools(dir) }),
            (Err(error), _) if error.kind() != ErrorKind::NotFound => {
                Err(format!("cannot access {}: {error}", pool.display()))
            }
            (Err(_), true) => Err(format!(
                "{shown} has a log but no pool ({} is missing): restore both from one \
                 backup, or from a peer",
                file_name(&pool)
            )),
            (Err(_), false) => Err(format!(
                "there is no pool in {shown} ({} is missing): no node has run there; name \
                 its directory with --dir",
                file_name(&pool)
            )),
        }
    }
}

impl Files {
    /// Returns each shard's pool, starting with the first shard.
    pub fn pools(&self) -> Vec<(ShardId, PathBuf)> {
        [(ShardId::FIRST, self.pool.clone())].into_iter().chain(self.others.clone()).collect()
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns the path and disk usage of a partial snapshot transfer for this pool, if any.
pub(super) fn incoming(pool: &Path) -> Option<(PathBuf, u64)> {
    let path = PoolFile::new(pool).incoming();
    let meta = std::fs::metadata(&path).ok()?;
    Some((path, meta.blocks() * 512))
}

fn no_directory(dir: &Path, error: &std::io::Error) -> String {
    let shown = dir.display();
    match error.kind() {
        ErrorKind::NotFound => {
            format!("there is no directory {shown}: pass the node's data directory as --dir")
        }
        ErrorKind::PermissionDenied => {
            format!("this user may not read {shown}: run this as the node's user")
        }
        _ => format!("cannot access {shown}: {error}"),
    }
}
