//! Detects that a member's directory is a copy, which may lack votes and entries that the member
//! has acknowledged.
//!
//! A stamp file in the log's directory records its own creation time, which no copy preserves and
//! which outlasts renames, remounts, reboots and changes of owner. The stamp is replaced by a new
//! file at each start and as the log grows, so that copying an older directory over the original is
//! detected too. A snapshot of a whole file system or machine cannot be told from the original.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cairn_protocol::ids::ShardId;
use cairn_replica::pool_file::{PoolFile, PoolLocation};
use cairn_replica::recovery::{LOG_DIR, other_pools, pool_path};
use cairn_replica::replica::Unready;
use cairn_store::log::Log;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// What distinguishes a file from its copies. The device number does not, since a reboot can change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    /// The creation time, or 0 if the file system does not report one.
    created_ns: u128,
}

impl Stamp {
    fn of(file: &Metadata) -> Stamp {
        let created = file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Stamp { inode: file.ino(), created_ns: created.unwrap_or_default().as_nanos() }
    }

    fn parse(text: &str) -> Option<Stamp> {
        let (inode, created_ns) = text.strip_suffix('\n')?.split_once(' ')?;
        Some(Stamp { inode: inode.parse().ok()?, created_ns: created_ns.parse().ok()? })
    }

    /// Inodes are the last resort: some file systems reuse them, and some renumber them at each mount.
    fn is_same_file(self, other: Stamp) -> bool {
        match self.created_ns != 0 && other.created_ns != 0 {
            true => self.created_ns == other.created_ns,
            false => self.inode == other.inode,
        }
    }
}

fn stamp_path(dir: &Path) -> PathBuf {
    dir.join(LOG_DIR).join("stamp")
}

/// A restore and an earlier release leave no stamp, and a power loss can leave an empty one. None of
/// these is a copy.
fn is_copy(dir: &Path) -> bool {
    let path = stamp_path(dir);
    let recorded = fs::read_to_string(&path).ok().and_then(|text| Stamp::parse(&text));
    let actual = fs::metadata(&path).ok().map(|file| Stamp::of(&file));
    recorded.zip(actual).is_some_and(|(recorded, actual)| !recorded.is_same_file(actual))
}

/// Needs no sync, because the previous stamp is valid too.
fn renew(dir: &Path) -> io::Result<()> {
    let path = stamp_path(dir);
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    let Stamp { inode, created_ns } = Stamp::of(&file.metadata()?);
    file.write_all(format!("{inode} {created_ns}\n").as_bytes())?;
    fs::rename(new, path)
}

fn pools(dir: &Path) -> impl Iterator<Item = PoolFile> {
    let others = other_pools(dir).into_iter().map(|(_, path)| path);
    others.chain([pool_path(dir, ShardId::FIRST)]).map(PoolFile::new)
}

/// Marks all replicas in a member's `dir` if it is a copy. Call before they start.
///
/// # Errors
/// A marker cannot be written.
pub(super) fn check(dir: &Path) -> Result<(), String> {
    if is_copy(dir) {
        pools(dir).try_for_each(|pool| pool.set_copy(true))?;
        tracing::warn!("{}: {}", dir.display(), Unready::COPY);
    }
    // A new member has no log yet, and a full disk must not prevent a start.
    let _ = renew(dir);
    Ok(())
}

/// Declares `dir` an original, because a new cluster starts from it.
///
/// # Errors
/// A file cannot be written or removed.
pub(super) fn reset(dir: &Path) -> Result<(), String> {
    pools(dir).try_for_each(|pool| pool.set_copy(false))?;
    renew(dir).map_err(|error| format!("cannot write to {}: {error}", dir.display()))
}

/// Renews the stamp whenever the log has grown. Never returns.
pub(super) async fn keep_current(dir: &Path, log: &Log) {
    let mut stamped = None;
    loop {
        let ends = Some(log.shards().into_iter().map(|shard| log.last(shard)).collect::<Vec<_>>());
        let dir = dir.to_owned();
        if ends != stamped
            && let Ok(Ok(())) = tokio::task::spawn_blocking(move || renew(&dir)).await
        {
            stamped = ends;
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    // Promise: reference/failure-modes.md#copied-directories
    #[test]
    fn only_a_copy_counts_as_one() {
        let root = tempfile::tempdir().expect("a directory");
        let [dir, moved] = ["dir", "moved"].map(|name| root.path().join(name));
        fs::create_dir_all(dir.join(LOG_DIR)).expect("made");
        assert!(!is_copy(&dir), "an earlier release");
        renew(&dir).expect("stamped");
        fs::rename(&dir, &moved).expect("renamed");
        let stamp = stamp_path(&moved);
        fs::set_permissions(&stamp, fs::Permissions::from_mode(0o660)).expect("changed");
        assert!(!is_copy(&moved));

        let older = fs::read(&stamp).expect("read");
        // Creation times advance with the kernel's tick.
        std::thread::sleep(Duration::from_millis(20));
        renew(&moved).expect("stamped");
        fs::write(&stamp, older).expect("overwritten in place");
        assert!(is_copy(&moved));
        fs::write(&stamp, "").expect("emptied");
        assert!(!is_copy(&moved), "a power loss");
    }

    #[test]
    fn inodes_count_only_without_creation_times() {
        let stamp = |inode, created_ns| Stamp { inode, created_ns };
        assert!(stamp(1, 5).is_same_file(stamp(2, 5)) && !stamp(1, 5).is_same_file(stamp(1, 6)));
        assert!(stamp(1, 5).is_same_file(stamp(1, 0)) && !stamp(1, 0).is_same_file(stamp(2, 0)));
    }
}
