//! The location of a replica's pool, and its replacement by a received snapshot.
//!
//! Installation renames the pool and then purges the log, and a crash can come in between. A marker
//! file records the snapshot's last entry, so that recovery does not treat the log as truncated.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_engine::system_records::{SHARD_MAP, USERS};
use cairn_host::{entropy, host};
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_raft::types::addresses;
use cairn_store::media::{Medium, medium_in};
use cairn_store::pool::{SuperblockCopy, inspect_superblocks};
use cairn_store::{Checkpointer, Head, Import, Imported, Opened, PoolOptions, Store, resume_path};

use super::access_metadata_file::RecencyFile;
use super::failed_operation_marker::StuckNote;

/// Extension of a pool whose replica has left its group.
pub const LEFT: &str = "left";

/// Extension of the [`StuckNote`] file.
const STUCK: &str = "stuck";

/// Extension of the marker of a replica that was started from a copy.
const COPIED: &str = "copied";

/// The term and index of the last entry applied to a pool.
pub type Applied = (Term, LogIndex);

/// The storage location of a pool.
pub trait PoolLocation: Send + Sync {
    /// Describes the location, for messages.
    fn describe(&self) -> String;

    /// Opens or creates the pool.
    ///
    /// # Errors
    /// A message with the problem, its location and the remedy.
    fn open(&self, options: &PoolOptions) -> Result<(Store, Checkpointer, Opened), String>;

    /// Starts or resumes receiving a snapshot beside the pool.
    ///
    /// # Errors
    /// There is no space, or the storage failed.
    fn begin_import(&self, head: Head, options: &PoolOptions) -> Result<Import, String>;

    /// Removes a partly received snapshot, if any.
    fn discard_incoming(&self);

    /// Checks that a snapshot can replace the pool.
    ///
    /// # Errors
    /// A message with the reason and the remedy.
    fn check_replaceable(&self) -> Result<(), String>;

    /// Durably replaces the pool with a received snapshot, and writes the install marker.
    ///
    /// # Errors
    /// The failure. The old pool is still in place.
    fn install(&self, imported: Imported) -> Result<(), String>;

    /// Whether the pool, at `applied`, is an installed snapshot without a later checkpoint. If so,
    /// the log is allowed to end before `applied`.
    fn is_installed_snapshot(&self, applied: Applied) -> bool;

    /// Removes the install marker, once the log continues after the snapshot.
    fn clear_install_marker(&self);

    /// Returns the space for a snapshot beside the pool, including what a partly received one takes.
    fn import_space_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Atomically and durably replaces the pool, which `store` has open, with a placeholder.
    ///
    /// # Errors
    /// The storage failed.
    fn discard(&self, _store: &Store) -> Result<(), String> {
        Err(format!("{} is not a file", self.describe()))
    }

    /// Returns the RAM that this process can still get, if the pool is on tmpfs. A container's limit
    /// may be lower than the size of the file system.
    fn free_ram_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether the replica's initial sync is incomplete.
    fn is_in_initial_sync(&self) -> bool {
        false
    }

    /// Durably records that the initial sync is complete.
    fn end_initial_sync(&self) {}

    /// Whether the replica's files are a copy that may lack acknowledged entries.
    fn is_copy(&self) -> bool {
        false
    }

    /// Durably sets [`Self::is_copy`].
    ///
    /// # Errors
    /// The storage failed.
    fn set_copy(&self, _is_copy: bool) -> Result<(), String> {
        Ok(())
    }

    /// Returns the access metadata file, if this location supports one.
    fn recency(&self) -> Option<RecencyFile> {
        None
    }

    /// Returns the record of the operation on which the replica is or was stuck.
    fn stuck(&self) -> Option<StuckNote> {
        None
    }

    /// Records or clears the stuck operation.
    fn set_stuck(&self, _note: Option<&StuckNote>) {}
}

/// The path of a pool: a file, or a symlink to a devdax device.
#[derive(Clone, Debug)]
pub struct PoolFile(PathBuf);

impl PoolFile {
    /// Creates a handle for the pool at `path`, without opening it.
    pub fn new(path: impl Into<PathBuf>) -> PoolFile {
        PoolFile(path.into())
    }

    /// Opens or creates the pool without waiting for the disk. It must not be modified until its
    /// checkpointer has started.
    ///
    /// # Errors
    /// A message with the problem, its location and the remedy.
    pub fn open_early(
        &self,
        options: &PoolOptions,
    ) -> Result<(Store, Checkpointer, Opened), String> {
        Store::open_file_early(&self.0, options).map_err(|error| error.to_string())
    }

    /// Returns the members and their addresses at the last checkpoint; empty if unknown. O(1),
    /// without opening the pool.
    pub fn members(&self) -> Vec<(NodeId, String)> {
        let copies = inspect_superblocks(&self.0).into_iter().flatten();
        let good = copies.filter_map(|copy| match copy.content {
            SuperblockCopy::Good(state) => Some(state),
            SuperblockCopy::Bad(_) => None,
        });
        good.max_by_key(|state| state.sequence).map_or(Vec::new(), |s| addresses(&s.membership))
    }

    /// Returns the path of an incoming snapshot.
    pub fn incoming(&self) -> PathBuf {
        self.sibling_path("incoming")
    }

    /// Returns the path of the install marker, which holds the snapshot's last entry.
    fn install_marker(&self) -> PathBuf {
        self.sibling_path("brought")
    }

    /// Returns the path of the marker for an incomplete initial sync.
    fn initial_sync_marker(&self) -> PathBuf {
        self.sibling_path("filling")
    }

    /// Durably marks the initial sync as incomplete. Call before creating the pool.
    ///
    /// # Errors
    /// The marker cannot be written.
    pub fn begin_initial_sync(&self) -> Result<(), String> {
        let path = self.initial_sync_marker();
        let written = File::create(&path).and_then(|file| file.sync_all());
        let written = written.and_then(|()| self.sync_folder());
        written.map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Durably renames the pool of a replica that has left its group, so that it is never opened
    /// again.
    ///
    /// # Errors
    /// The storage failed.
    pub fn leave(&self) -> Result<(), String> {
        let renamed = std::fs::rename(&self.0, self.sibling_path(LEFT));
        let renamed = renamed.and_then(|()| self.sync_folder());
        renamed.map_err(|error| format!("{}: {error}", self.0.display()))
    }

    /// Records the operation at which the replica is stuck.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_stuck(&self, note: &StuckNote) -> Result<(), String> {
        let path = self.sibling_path(STUCK);
        std::fs::write(&path, note.to_string())
            .map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Whether a removed replica's pool still exists.
    pub fn is_left(&self) -> bool {
        self.sibling_path(LEFT).exists()
    }

    /// Deletes a removed replica's pool and its auxiliary files.
    ///
    /// # Errors
    /// The pool cannot be deleted.
    pub fn remove_left(&self) -> Result<(), String> {
        self.set_stuck(None);
        self.recency().iter().for_each(RecencyFile::remove);
        for beside in [
            self.incoming(),
            self.install_marker(),
            self.initial_sync_marker(),
            self.sibling_path(COPIED),
            resume_path(&self.0),
        ] {
            // Ignore errors: these files usually do not exist.
            let _ = std::fs::remove_file(beside);
        }
        let left = self.sibling_path(LEFT);
        std::fs::remove_file(&left).map_err(|error| format!("{}: {error}", left.display()))
    }

    fn folder(&self) -> &Path {
        self.0.parent().unwrap_or(Path::new("."))
    }

    fn sync_folder(&self) -> std::io::Result<()> {
        File::open(self.folder())?.sync_all()
    }

    fn sibling_path(&self, extension: &str) -> PathBuf {
        let mut name = self.0.as_os_str().to_owned();
        name.push(".");
        name.push(extension);
        name.into()
    }

    /// Durably writes the install marker.
    fn write_install_marker(&self, applied: Applied) -> Result<(), String> {
        let path = self.install_marker();
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(text(applied).as_bytes())?;
            file.sync_all()?;
            self.sync_folder()
        };
        write().map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Whether the install marker exists.
    #[cfg(test)]
    pub(crate) fn has_install_marker(&self) -> bool {
        self.install_marker().exists()
    }
}

fn text((term, index): Applied) -> String {
    format!("{} {}\n", term.0, index.0)
}

impl PoolLocation for PoolFile {
    fn describe(&self) -> String {
        self.0.display().to_string()
    }

    fn open(&self, options: &PoolOptions) -> Result<(Store, Checkpointer, Opened), String> {
        Store::open_file(&self.0, options).map_err(|error| error.to_string())
    }

    fn begin_import(&self, head: Head, options: &PoolOptions) -> Result<Import, String> {
        Import::resume(&self.incoming(), head, options).map_err(|error| error.to_string())
    }

    fn discard_incoming(&self) {
        // Ignore errors: the file usually does not exist, and a failed removal is retried later.
        let _ = std::fs::remove_file(self.incoming());
    }

    fn check_replaceable(&self) -> Result<(), String> {
        match self.0.is_symlink() {
            false => Ok(()),
            true => Err(format!(
                "{} links to a device: a peer's snapshot cannot be installed there; stop the \
                 node, wipe the device and let the node join again",
                self.0.display()
            )),
        }
    }

    fn install(&self, imported: Imported) -> Result<(), String> {
        self.write_install_marker(imported.head().applied())?;
        imported.install(&self.0).map_err(|error| error.to_string())
    }

    fn is_installed_snapshot(&self, applied: Applied) -> bool {
        std::fs::read_to_string(self.install_marker()).is_ok_and(|brought| brought == text(applied))
    }

    fn clear_install_marker(&self) {
        // A leftover marker is harmless: it only matches an unchanged pool.
        let _ = std::fs::remove_file(self.install_marker());
    }

    fn free_ram_bytes(&self) -> Option<u64> {
        (medium_in(self.folder()).ok()? == Medium::Tmpfs).then(host::free_memory_bytes)?
    }

    fn import_space_bytes(&self) -> u64 {
        let free_bytes = host::free_bytes(self.folder()).into_iter().chain(self.free_ram_bytes());
        let received_bytes = self.incoming().metadata().map_or(0, |meta| meta.blocks() * 512);
        free_bytes.min().unwrap_or(u64::MAX).saturating_add(received_bytes)
    }

    fn discard(&self, store: &Store) -> Result<(), String> {
        self.discard_incoming();
        // The node must still authenticate clients and start its other replicas.
        let keeps = |name: &[u8]| name.starts_with(USERS) || name == SHARD_MAP;
        let replaced = store.replace_with_placeholder(
            [&self.incoming(), &self.0],
            entropy::random_16(),
            &keeps,
        );
        replaced.map_err(|error| error.to_string())
    }

    fn recency(&self) -> Option<RecencyFile> {
        Some(RecencyFile::new(self.sibling_path("recency")))
    }

    fn stuck(&self) -> Option<StuckNote> {
        StuckNote::parse(&std::fs::read_to_string(self.sibling_path(STUCK)).ok()?)
    }

    fn set_stuck(&self, note: Option<&StuckNote>) {
        match note.map(|note| self.write_stuck(note)) {
            Some(Err(error)) => {
                tracing::warn!("{error}: `cairn repair` will not know of the operation")
            }
            Some(Ok(())) => {}
            // Ignore errors: the file usually does not exist, and a leftover is harmless because
            // its entry has been applied.
            None => drop(std::fs::remove_file(self.sibling_path(STUCK))),
        }
    }

    fn is_copy(&self) -> bool {
        self.sibling_path(COPIED).exists()
    }

    fn set_copy(&self, is_copy: bool) -> Result<(), String> {
        let path = self.sibling_path(COPIED);
        let changed = match is_copy {
            true => File::create(&path).and_then(|file| file.sync_all()),
            false if self.is_copy() => std::fs::remove_file(&path),
            false => return Ok(()),
        };
        let changed = changed.and_then(|()| self.sync_folder());
        changed.map_err(|error| format!("{}: {error}", path.display()))
    }

    fn is_in_initial_sync(&self) -> bool {
        self.initial_sync_marker().exists()
    }

    fn end_initial_sync(&self) {
        // A leftover marker only prevents campaigning after the next start, until a leader is
        // heard.
        let _ = std::fs::remove_file(self.initial_sync_marker()).and_then(|()| self.sync_folder());
    }
}
