//! `cairn restore`: creates a node's directory from a backup.
//!
//! The result is a standalone node or the first member of a new cluster. It has its own pools, log
//! and membership, independent of the source cluster. The directory is marked as unfinished until
//! the restore completes, and no node starts on it before that.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use cairn_protocol::ids::ShardId;
use cairn_store::{BackupError, BackupReader, Import, PoolOptions, StoreError, TransferError};

use super::backup::{Progress, summary, verify};
use super::eprint_line;
use crate::artifacts::file_store;
use crate::cluster::identity::{self, IdentityFile};
use crate::ops::config::{Durability, MIN_MEMORY_BYTES, RestoreArgs};
use crate::ops::file_ownership::{Owner, is_running_as_root};
use crate::ops::lock_file::{LOCK_FILE, LockFile};
use crate::ops::units::human_bytes;
use crate::ops::{atomic_file, clock, entropy};
use crate::shard::convert_standalone::prepare_pools;
use crate::shard::pool_file::{PoolFile, PoolLocation};
use crate::shard::recovery::{RESTORED, STANDALONE_NODE, pool_path};

/// Restores or verifies a backup.
///
/// # Errors
/// The operation failed; the message gives the cause and a remedy.
pub fn restore(args: &RestoreArgs) -> Result<(), String> {
    let name =
        args.from.as_ref().map_or("standard input".to_owned(), |path| path.display().to_string());
    if args.once
        && !args.check
        && pool_path(&args.dir, ShardId::FIRST).exists()
        && !identity::is_unfinished(&args.dir)
    {
        return Ok(());
    }
    let from: Box<dyn Read> = match &args.from {
        Some(path) => {
            Box::new(File::open(path).map_err(|error| describe_open_error(&name, &error))?)
        }
        None => Box::new(io::stdin()),
    };
    let start = clock::now();
    let wrong = |error: BackupError| format!("{name}: {error}");
    let mut backup =
        BackupReader::open(io::BufReader::with_capacity(256 << 10, from)).map_err(wrong)?;
    let chunks = backup.header().chunks;
    let done = match args.check {
        true => verify(&mut backup, chunks, args.quiet).map_err(RestoreError::Backup),
        false => restore_into(&mut backup, args),
    };
    done.map_err(|failed| match failed {
        RestoreError::Backup(error) => wrong(error),
        RestoreError::Other(why) => why,
    })?;
    if !args.quiet {
        let what = if args.check { "whole: " } else { "" };
        eprint_line(&format!("{what}{}", summary(backup.header(), backup.bytes(), start)));
    }
    Ok(())
}

/// Formats an error from opening a backup file, with a remedy.
fn describe_open_error(name: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "{name}: {error}: only its owner may read a backup; chown it to this user, or pass it \
             on standard input with --from -"
        ),
        _ => format!("{name}: {error}"),
    }
}

/// An error in reading the backup, or in writing its contents.
pub(super) enum RestoreError {
    Backup(BackupError),
    Other(String),
}

impl From<BackupError> for RestoreError {
    fn from(error: BackupError) -> RestoreError {
        RestoreError::Backup(error)
    }
}

impl From<String> for RestoreError {
    fn from(why: String) -> RestoreError {
        RestoreError::Other(why)
    }
}

fn restore_into<R: Read>(
    backup: &mut BackupReader<R>,
    args: &RestoreArgs,
) -> Result<(), RestoreError> {
    let (dir, head, is_sharded) = (&args.dir, backup.head(), backup.header().shards > 0);
    let limit_bytes = match (args.memory, head.limit_bytes()) {
        (Some(given), _) => given,
        // Limits are per shard, and the node redistributes its memory at startup.
        _ if is_sharded => backup.header().live_bytes.max(MIN_MEMORY_BYTES),
        (None, 0) => head.pool_bytes().max(MIN_MEMORY_BYTES),
        (None, limit) => limit,
    };
    // Skip the check if the new limit is at least the one that the pool ran under. The pool then
    // fits, even if its snapshots take it over the limit.
    if is_sharded || !(1..=limit_bytes).contains(&head.limit_bytes()) {
        check_memory(backup.header().live_bytes, limit_bytes)?;
    }
    let owner = Owner::of(dir).filter(|_| is_running_as_root());
    fs::create_dir_all(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let _lock = LockFile::acquire(dir).map_err(|refusal| refusal.to_string())?;
    claim(dir)?;
    let made = make(backup, args, limit_bytes);
    if made.is_err() {
        // If this fails, the next restore cleans up.
        let _ = clear(dir);
    }
    made?;
    match owner {
        // The service user could not open files that root created.
        Some(owner) if !owner.is_root() => owner.chown_recursive(dir).map_err(|error| {
            format!("{} was restored, but its owner cannot be set: {error}", dir.display())
        })?,
        Some(_) if !args.quiet => eprint_line(&format!(
            "{} belongs to root: if the node runs as another user, change the owner: chown -R \
             USER {}",
            dir.display(),
            dir.display()
        )),
        _ => {}
    }
    Ok(())
}

/// Checks that the data fits in the memory limit. Allows 10% extra, since allocated blocks are up
/// to that much larger than the size counted against the limit.
fn check_memory(live_bytes: u64, limit_bytes: u64) -> Result<(), String> {
    if live_bytes <= limit_bytes / 10 * 11 {
        return Ok(());
    }
    let [live, limit] = [live_bytes, limit_bytes].map(human_bytes);
    Err(format!("the data needs {live}, and --memory is {limit}: raise it"))
}

/// Checks that the directory is empty and marks it as an unfinished restore.
fn claim(dir: &Path) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", dir.display());
    if identity::is_unfinished(dir) {
        clear(dir).map_err(failed)?;
    }
    for entry in fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        // Every ext4 root has `lost+found`.
        if ![LOCK_FILE, "lost+found"].iter().any(|own| name == *own) {
            return Err(format!(
                "{} is not empty, it has {}: restore into an empty directory",
                dir.display(),
                name.display()
            ));
        }
    }
    identity::mark_unfinished(dir).map_err(failed)
}

/// Removes the leftovers of an unfinished restore, with the marker last.
fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if [LOCK_FILE, "lost+found", identity::FILE].iter().any(|kept| name == *kept) {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    identity::remove(dir)
}

fn make<R: Read>(
    backup: &mut BackupReader<R>,
    args: &RestoreArgs,
    limit_bytes: u64,
) -> Result<(), RestoreError> {
    let dir = &args.dir;
    restore_pools(backup, dir, args.quiet)?;
    restore_artifacts(backup, &dir.join(file_store::DIR))?;
    let header = backup.header();
    let backup_id = Some(header.id).filter(|_| header.shards > 0);
    prepare_pools(dir, Durability::Always, limit_bytes, backup_id)?;
    // The first startup must check for a missing password, as it does for an empty directory.
    atomic_file::write(&dir.join(RESTORED), "")
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    let done = match args.new_cluster {
        true => {
            let mut first = IdentityFile::for_new_cluster(dir, STANDALONE_NODE);
            first.persist(first.identity.clone())
        }
        false => identity::remove(dir).map_err(|error| format!("{}: {error}", dir.display())),
    };
    Ok(done?)
}

/// Restores a backup's artifacts into a tier.
fn restore_artifacts<R: Read>(
    backup: &mut BackupReader<R>,
    tier: &Path,
) -> Result<(), RestoreError> {
    let (unfinished, mut open) = (file_store::new_draft_path(tier), None);
    backup.read_artifacts(|artifact, offset, piece| {
        let mut put = || {
            let mut file = match open.take() {
                Some(file) => file,
                None => file_store::make_tier(tier).and_then(|()| File::create_new(&unfinished))?,
            };
            file.write_all(piece)?;
            match offset + piece.len() as u64 == artifact.len_bytes {
                true => file_store::install_file(&file, &unfinished, artifact.id)?,
                false => open = Some(file),
            }
            Ok(())
        };
        put().map_err(|error: io::Error| {
            RestoreError::Other(format!(
                "{}: {error}; free space there, or choose another --dir",
                tier.display()
            ))
        })
    })
}

/// Restores a backup's pools into `dir`.
pub(super) fn restore_pools<R: Read>(
    backup: &mut BackupReader<R>,
    dir: &Path,
    quiet: bool,
) -> Result<(), RestoreError> {
    let mut progress = Progress::of(backup, backup.header().chunks, quiet);
    loop {
        let home = PoolFile::new(pool_path(dir, backup.shard()));
        restore_pool(backup, &home, &mut progress)?;
        if !backup.next_pool()? {
            return Ok(());
        }
    }
}

fn restore_pool<R: Read>(
    backup: &mut BackupReader<R>,
    home: &PoolFile,
    progress: &mut Progress,
) -> Result<(), RestoreError> {
    let failed = |error: TransferError| RestoreError::Other(describe_transfer_error(&error));
    let options = PoolOptions {
        // A pool may be larger than its data needs; it shrinks once the node runs.
        capacity_bytes: u64::MAX,
        new_hash_key: [0; 2],
        new_uuid: entropy::random_16(),
    };
    let mut import =
        Import::begin(&home.incoming(), backup.head().clone(), &options).map_err(failed)?;
    progress.follow(backup, |number, chunk| import.put(number, chunk).map_err(failed))?;
    Ok(home.install(import.finish(&mut |_, _| {}).map_err(failed)?)?)
}

/// Rewords a transfer error, whose usual text refers to a peer.
fn describe_transfer_error(error: &TransferError) -> String {
    match error {
        TransferError::DiskFull { need_bytes, have_bytes, path } => format!(
            "the pool takes {}, and the file system of {} has {} left: free space there, or choose \
             another --dir",
            human_bytes(*need_bytes),
            path.display(),
            human_bytes(*have_bytes)
        ),
        TransferError::Store(StoreError::Corrupt(damage)) => {
            format!("the backup's pool is corrupt, {}: use another backup", damage.what)
        }
        error => error.to_string(),
    }
}
