//! The artifact file store: one directory per tier, with one read-only file per id.
//!
//! A file gets its final name only when it is complete and durable. Each reader gets its own
//! descriptor with a shared lock. The kernel holds that lock until the reader's last mapping is
//! gone, however the reader exits.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use cairn_host::clock;
use cairn_protocol::artifact::ArtifactId;
use cairn_store::media::try_lock;
use parking_lot::{Mutex, MutexGuard};

use super::checksums::VerificationState;
use super::cold_tiers;

/// The hot tier's directory, inside the data directory.
pub const DIR: &str = "artifacts";
/// Extension of an incomplete file.
const DRAFT_EXTENSION: &str = "draft";
/// Extension of a quarantined corrupt file.
const CORRUPT_EXTENSION: &str = "damaged";
/// World-readable, because readers under another user reopen their descriptor through /proc. The
/// directory's mode denies access by path.
pub const SEALED_MODE: u32 = 0o444;

/// A stored file.
#[derive(Clone, Debug)]
pub(super) struct FileEntry {
    pub(super) len_bytes: u64,
    pub(super) tier: usize,
    /// Time of the last request for the file.
    pub(super) wanted: Instant,
    /// Times of the last two local client reads, latest first.
    pub(super) used: [Option<Instant>; 2],
    checks: Arc<VerificationState>,
}

/// The party on whose behalf a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    /// A client read, which counts for tier placement.
    Client,
    /// Internal use, which delays garbage collection.
    Node,
    /// A scrub, which prevents neither a move nor removal.
    Scrub,
}

#[derive(Debug, Default)]
pub(super) struct Index {
    /// Add, move or remove entries only through [`Index::insert`] and [`Index::remove`].
    pub(super) files: HashMap<ArtifactId, FileEntry>,
    /// Totals per tier.
    pub(super) sums: Vec<TierUsage>,
    /// The tier and length of each unfinished file.
    pub(super) drafts: HashMap<PathBuf, (usize, u64)>,
    /// Files awaiting removal. Unlinking a large file is slow, so connections never do it.
    pub(super) abandoned: Vec<PathBuf>,
    /// Artifacts whose file was quarantined and not yet replaced.
    damaged: HashSet<ArtifactId>,
    /// Bytes reserved for drafts but not yet allocated on the device.
    pub(super) reserved_bytes: u64,
}

impl Index {
    /// Adds a file, and returns the one that it replaces.
    pub(super) fn insert(&mut self, id: ArtifactId, entry: FileEntry) -> Option<FileEntry> {
        let (old, sum) = (self.remove(&id), &mut self.sums[entry.tier]);
        (sum.files, sum.bytes) = (sum.files + 1, sum.bytes + entry.len_bytes);
        self.files.insert(id, entry);
        old
    }

    fn remove(&mut self, id: &ArtifactId) -> Option<FileEntry> {
        let entry = self.files.remove(id)?;
        let sum = &mut self.sums[entry.tier];
        (sum.files, sum.bytes) = (sum.files - 1, sum.bytes - entry.len_bytes);
        Some(entry)
    }
}

/// The space usage of one tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// Number of sealed files.
    pub files: u64,
    /// Total size of the sealed files.
    pub bytes: u64,
}

/// Space used by a node's artifacts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The tier in the node's directory.
    pub hot: TierUsage,
    /// All cold tiers combined.
    pub cold: TierUsage,
    /// Total size of the files being written or fetched.
    pub draft_bytes: u64,
    /// Artifacts whose corrupt files have not been replaced.
    pub damaged: u64,
    /// Limit of the hot tier; 0 if only the device limits it.
    pub hot_limit_bytes: u64,
}

/// Limits of the hot tier, in addition to the device's size.
#[derive(Clone, Copy, Debug, Default)]
pub struct HotTierLimits {
    /// Maximum total size of its files.
    pub hot_limit_bytes: Option<u64>,
    /// Space on its device that the pools may grow to use.
    pub pools_bytes: u64,
}

/// Guard of [`FileStore::path_lock`].
pub(super) type NamingGuard<'s> = MutexGuard<'s, ()>;

/// Stores a node's artifact files.
#[derive(Debug)]
pub struct FileStore {
    /// The directory of each tier, the hot one first.
    pub(super) tiers: Vec<PathBuf>,
    pub(super) bounds: HotTierLimits,
    /// The in-memory file index. Never hold this lock across a file system call, because I/O
    /// threads take it.
    pub(super) index: Mutex<Index>,
    /// Held while a file is opened through its index entry, or that entry is moved or removed.
    /// Acquired before `index`.
    pub(super) path_lock: Mutex<()>,
    /// Held while moving files between tiers, which is slow. Acquired before the other locks.
    pub(super) move_lock: Mutex<()>,
    /// Held from the free-space check until the reservation is recorded. Acquired before `index`.
    pub(super) reserve_lock: Mutex<()>,
    /// Locks on the cold tier directories. They prevent a node started on a copy of the data
    /// directory from removing this node's files.
    _cold_locks: Vec<File>,
}

impl FileStore {
    /// Opens the store in `dir` and in the node's subdirectories of `cold`.
    ///
    /// # Errors
    /// A directory is unusable. The message includes the remedy.
    pub fn open(dir: &Path, cold: &[PathBuf], bounds: HotTierLimits) -> Result<FileStore, String> {
        let (cold, cold_locks): (Vec<_>, _) = cold_tiers::claim(dir, cold)?.into_iter().unzip();
        let tiers: Vec<PathBuf> = [dir.join(DIR)].into_iter().chain(cold).collect();
        let mut index = Index { sums: vec![TierUsage::default(); tiers.len()], ..Index::default() };
        for (tier, path) in tiers.iter().enumerate() {
            let listed = list(path).map_err(|error| format!("{}: {error}", path.display()))?;
            for (path, id, len_bytes) in listed {
                // If a file is in two tiers, keep the longer copy. An interrupted move leaves two
                // copies, and one may be truncated if the move was manual.
                let is_best = |id: &ArtifactId| {
                    index.files.get(id).is_none_or(|other| other.len_bytes < len_bytes)
                };
                let entry = FileEntry::new(len_bytes, tier, VerificationState::default());
                let surplus = match id.filter(is_best).map(|id| (id, index.insert(id, entry))) {
                    Some((_, None)) => continue,
                    Some((id, Some(cut))) => tiers[cut.tier].join(id.to_string()),
                    None => path,
                };
                index.abandoned.extend(rename_for_removal(&surplus));
            }
            index.damaged.extend(list_quarantined(path));
        }
        index.damaged.retain(|id| !index.files.contains_key(id));
        let (index, (path_lock, move_lock, reserve_lock)) = (Mutex::new(index), Default::default());
        Ok(FileStore {
            tiers,
            bounds,
            index,
            path_lock,
            move_lock,
            reserve_lock,
            _cold_locks: cold_locks,
        })
    }

    pub(super) fn path(&self, tier: usize, id: ArtifactId) -> PathBuf {
        self.tiers[tier].join(id.to_string())
    }

    /// Returns the tier that holds the file; 0 is the hot tier.
    pub fn tier_of(&self, id: ArtifactId) -> Option<usize> {
        self.index.lock().files.get(&id).map(|entry| entry.tier)
    }

    /// Returns whether the file is present, and cancels any removal decided before this call.
    pub(super) fn touch(&self, id: ArtifactId) -> bool {
        self.index.lock().files.get_mut(&id).map(|entry| entry.wanted = clock::now()).is_some()
    }

    /// Returns a descriptor that pins the file in its tier, or `None` if it is absent. Unverified:
    /// do not read from it.
    pub fn pin_file(&self, id: ArtifactId) -> io::Result<Option<File>> {
        Ok(self.open_file(id, Requester::Node)?.map(|(file, _)| file))
    }

    /// Returns a read-only descriptor and the file's verification state, or `None` if it is absent.
    pub(super) fn open_file(
        &self,
        id: ArtifactId,
        requester: Requester,
    ) -> io::Result<Option<(File, Arc<VerificationState>)>> {
        let _path_guard = self.path_lock.lock();
        let (tier, checks) = {
            let mut index = self.index.lock();
            let Some(entry) = index.files.get_mut(&id) else { return Ok(None) };
            if requester != Requester::Scrub {
                entry.wanted = clock::now();
            }
            if requester == Requester::Client {
                entry.used = [Some(entry.wanted), entry.used[0]];
            }
            (entry.tier, Arc::clone(&entry.checks))
        };
        let file = match File::open(self.path(tier, id)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // An operator removed the file. Forget it, so that it is refetched.
                self.index.lock().remove(&id);
                return Ok(None);
            }
            opened => opened?,
        };
        if requester != Requester::Scrub {
            // Fails only if another reader upgraded its lock to exclusive, which also pins the
            // file.
            let _ = file.try_lock_shared();
        }
        Ok(Some((file, checks)))
    }

    pub(super) fn checks_of(&self, id: ArtifactId) -> Option<Arc<VerificationState>> {
        self.index.lock().files.get(&id).map(|entry| Arc::clone(&entry.checks))
    }

    /// Indexes the sealed draft at `path`, and removes any quarantined copy of the artifact.
    pub(super) fn insert_sealed(&self, path: &Path, id: ArtifactId, checks: VerificationState) {
        let mut index = self.index.lock();
        let (tier, len_bytes) = index.drafts.remove(path).unwrap_or_default();
        index.insert(id, FileEntry::new(len_bytes, tier, checks));
        if index.damaged.remove(&id) {
            drop(index);
            tracing::info!("the damaged file of artifact {id} has been replaced");
            self.quarantine_paths(id).for_each(|path| remove_file(&path));
        }
    }

    /// Quarantines a corrupt file, unless it was already replaced. It is renamed rather than
    /// deleted, since it may be the only copy.
    pub(super) fn quarantine(
        &self,
        id: ArtifactId,
        checks: &Arc<VerificationState>,
        why: &io::Error,
    ) {
        let _path_guard = self.path_lock.lock();
        let mut index = self.index.lock();
        let same = index.files.get(&id).filter(|entry| Arc::ptr_eq(&entry.checks, checks));
        let Some(path) = same.map(|entry| self.path(entry.tier, id)) else { return };
        index.remove(&id);
        index.damaged.insert(id);
        drop(index);
        let quarantine_path = path.with_extension(CORRUPT_EXTENSION);
        let path = if fs::rename(&path, &quarantine_path).is_ok() { quarantine_path } else { path };
        tracing::error!(
            "{} is damaged and is no longer served: {why}. A cluster member fetches the artifact \
             again; on a standalone node put it again, and remove this file",
            path.display()
        );
    }

    /// Whether the local file was found corrupt and has not been replaced.
    pub(super) fn is_corrupt(&self, id: ArtifactId) -> bool {
        self.index.lock().damaged.contains(&id)
    }

    /// Stops tracking corrupt artifacts that are no longer needed. Their files are left to the
    /// operator.
    pub(super) fn forget_corrupt(&self, is_unneeded: impl Fn(ArtifactId) -> bool) {
        self.index.lock().damaged.retain(|id| !is_unneeded(*id));
    }

    fn quarantine_paths(&self, id: ArtifactId) -> impl Iterator<Item = PathBuf> {
        (0..self.tiers.len()).map(move |tier| self.path(tier, id).with_extension(CORRUPT_EXTENSION))
    }

    /// Whether any reader holds the file's shared lock. The check briefly locks the file
    /// exclusively, so `_path_guard` must keep new readers out.
    pub(super) fn has_readers(
        &self,
        _path_guard: &NamingGuard<'_>,
        tier: usize,
        id: ArtifactId,
    ) -> bool {
        File::open(self.path(tier, id)).is_ok_and(|file| try_lock(&file).is_err())
    }

    /// Returns the unneeded files that have no readers and were last requested before `since`.
    pub(super) fn idle(
        &self,
        since: Instant,
        is_unneeded: impl Fn(ArtifactId) -> bool,
    ) -> Vec<ArtifactId> {
        let mut unneeded: Vec<_> =
            self.index.lock().files.keys().copied().filter(|id| is_unneeded(*id)).collect();
        unneeded.retain(|id| {
            let path_lock = self.path_lock.lock();
            if self.tier_of(*id).is_some_and(|tier| self.has_readers(&path_lock, tier, *id)) {
                self.touch(*id);
            }
            self.index.lock().files.get(id).is_some_and(|entry| entry.wanted < since)
        });
        unneeded
    }

    /// Removes the files, except those requested after `since`.
    pub(super) fn remove(&self, ids: &[ArtifactId], since: Option<Instant>) {
        for id in ids {
            let path_lock = self.path_lock.lock();
            let mut index = self.index.lock();
            let is_idle = |entry: &&FileEntry| since.is_none_or(|since| entry.wanted < since);
            let Some(tier) = index.files.get(id).filter(is_idle).map(|it| it.tier) else {
                continue;
            };
            index.remove(id);
            drop(index);
            self.abandon(&path_lock, &self.path(tier, *id));
        }
        self.remove_abandoned();
    }

    /// Schedules a sealed file for removal.
    pub(super) fn abandon(&self, _path_guard: &NamingGuard<'_>, path: &Path) {
        let nameless = rename_for_removal(path);
        self.index.lock().abandoned.extend(nameless);
    }

    pub(super) fn remove_abandoned(&self) {
        let abandoned = std::mem::take(&mut self.index.lock().abandoned);
        abandoned.iter().for_each(|path| remove_file(path));
    }

    /// Whether the store has no sealed, abandoned or quarantined files.
    pub(super) fn is_empty(&self) -> bool {
        let index = self.index.lock();
        index.files.is_empty() && index.abandoned.is_empty() && index.damaged.is_empty()
    }

    /// Unlocks the cold tiers. Dropping the store is not enough, because a child forked by another
    /// test may have inherited the locks.
    #[cfg(test)]
    pub(super) fn unlock_cold(&self) {
        self._cold_locks.iter().for_each(|dir| dir.unlock().expect("it was locked"));
    }

    /// Returns the space in use.
    pub fn usage(&self) -> Usage {
        let index = self.index.lock();
        let draft_bytes = index.drafts.values().map(|(_, bytes)| bytes).sum();
        let cold = index.sums[1..].iter();
        Usage {
            hot: index.sums[0],
            cold: TierUsage {
                files: cold.clone().map(|it| it.files).sum(),
                bytes: cold.map(|it| it.bytes).sum(),
            },
            draft_bytes,
            damaged: index.damaged.len() as u64,
            hot_limit_bytes: self.bounds.hot_limit_bytes.unwrap_or(0),
        }
    }
}

impl FileEntry {
    fn new(len_bytes: u64, tier: usize, checks: VerificationState) -> FileEntry {
        FileEntry {
            len_bytes,
            tier,
            wanted: clock::now(),
            used: [None; 2],
            checks: Arc::new(checks),
        }
    }
}

/// Gives a file that awaits removal a temporary name, so that the removal cannot hit a newly
/// fetched copy of the artifact. Returns the new path.
fn rename_for_removal(path: &Path) -> Option<PathBuf> {
    let nameless = new_draft_path(path.parent().unwrap_or(path));
    match fs::rename(path, &nameless) {
        Ok(()) => return Some(nameless),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        // A rename can fail on a full disk.
        Err(_) => remove_file(path),
    }
    None
}

fn remove_file(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("{} is not needed any more, and cannot be removed: {error}", path.display());
    }
}

/// Returns a random path for a new draft in `tier`.
pub fn new_draft_path(tier: &Path) -> PathBuf {
    tier.join(ArtifactId(cairn_host::entropy::random_16()).to_string())
        .with_extension(DRAFT_EXTENSION)
}

/// Lists a tier's files with their ids and lengths. Drafts have no id, and unrecognized names are
/// skipped.
pub(super) fn list(tier: &Path) -> io::Result<Vec<(PathBuf, Option<ArtifactId>, u64)>> {
    let entries = match fs::read_dir(tier) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let (entry, path) = entry.map(|entry| (entry.metadata(), entry.path()))?;
        let Some(id) = path.file_stem().and_then(|stem| ArtifactId::parse(stem.to_str()?)) else {
            continue;
        };
        match path.extension() {
            None => found.push((path, Some(id), entry?.len())),
            Some(ending) if ending == DRAFT_EXTENSION => found.push((path, None, 0)),
            Some(_) => {}
        }
    }
    Ok(found)
}

/// Lists the artifacts that have a quarantined file in a tier.
fn list_quarantined(tier: &Path) -> impl Iterator<Item = ArtifactId> + use<> {
    let paths = fs::read_dir(tier).into_iter().flatten().flatten().map(|entry| entry.path());
    let corrupt =
        paths.filter(|path| path.extension().is_some_and(|ending| ending == CORRUPT_EXTENSION));
    corrupt.filter_map(|path| ArtifactId::parse(path.file_stem()?.to_str()?))
}

/// Durably creates a tier's directory if it is missing. Its mode alone protects the files.
///
/// # Errors
/// I/O errors.
pub fn make_tier(tier: &Path) -> io::Result<()> {
    if !tier.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(tier)?;
        File::open(tier.join(".."))?.sync_all()?;
    }
    cairn_host::private_files::narrow(tier);
    Ok(())
}

/// Renames a complete file to its final name, and syncs it and its directory.
///
/// # Errors
/// I/O errors.
pub fn install_file(file: &File, from: &Path, id: ArtifactId) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(SEALED_MODE))?;
    file.sync_all()?;
    fs::rename(from, from.with_file_name(id.to_string()))?;
    File::open(from.parent().unwrap_or(Path::new(".")))?.sync_all()
}

/// Returns the tier directories of the stopped node in `dir`.
///
/// # Errors
/// The list of cold tiers cannot be read.
pub fn tiers_of(dir: &Path) -> Result<Vec<PathBuf>, String> {
    Ok([dir.join(DIR)].into_iter().chain(cold_tiers::recorded_tiers(dir)?).collect())
}
