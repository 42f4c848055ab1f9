//! The files of a node's artifacts: one directory for each tier, and in it one read-only file for each id.
//!
//! A file gets its name only when it is whole and on the medium. Each reader gets a descriptor of its own with a
//! shared lock. The kernel keeps that lock until the reader's last mapping is gone, however the reader ends.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use cairn_protocol::artifact::ArtifactId;
use cairn_store::media::try_lock;
use parking_lot::{Mutex, MutexGuard};

use super::checks::Checks;
use super::cold;
use crate::ops::clock;

/// The directory of the hot tier, in the node's own.
pub const DIR: &str = "artifacts";
/// The ending of a file that is not whole yet.
const UNFINISHED: &str = "draft";
/// The ending of a file that was found damaged.
const DAMAGED: &str = "damaged";
/// Readers under another user open their descriptor anew through /proc. The directory keeps all others out.
pub const SEALED_MODE: u32 = 0o444;

/// A file on the shelf.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) len_bytes: u64,
    pub(super) tier: usize,
    /// The last time that anybody asked for it.
    pub(super) wanted: Instant,
    /// The last two times that a client here began to read it, the latest first.
    pub(super) used: [Option<Instant>; 2],
    checks: Arc<Checks>,
}

/// On whose behalf a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asker {
    /// A client begins to read it. That counts for its tier.
    Client,
    /// It is needed for anything else, and stays for now.
    Node,
    /// It may move or go meanwhile.
    Scrub,
}

#[derive(Debug, Default)]
pub(super) struct Index {
    /// Only [`Index::insert`] and [`Index::remove`] add, move or take one.
    pub(super) files: HashMap<ArtifactId, Entry>,
    /// Their sums, by tier.
    pub(super) sums: Vec<TierUsage>,
    /// The tier and length of each unfinished file.
    pub(super) drafts: HashMap<PathBuf, (usize, u64)>,
    /// Files to be removed. That takes a while for a large one, so no connection does it.
    pub(super) abandoned: Vec<PathBuf>,
    /// The artifacts of which a damaged file was set aside, and no good one has come since.
    damaged: HashSet<ArtifactId>,
    /// The bytes of drafts that their medium has yet to allocate.
    pub(super) promised_bytes: u64,
}

impl Index {
    /// Adds a file, and returns the one that it replaces.
    pub(super) fn insert(&mut self, id: ArtifactId, entry: Entry) -> Option<Entry> {
        let (old, sum) = (self.remove(&id), &mut self.sums[entry.tier]);
        (sum.files, sum.bytes) = (sum.files + 1, sum.bytes + entry.len_bytes);
        self.files.insert(id, entry);
        old
    }

    fn remove(&mut self, id: &ArtifactId) -> Option<Entry> {
        let entry = self.files.remove(id)?;
        let sum = &mut self.sums[entry.tier];
        (sum.files, sum.bytes) = (sum.files - 1, sum.bytes - entry.len_bytes);
        Some(entry)
    }
}

/// The files and bytes of a tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// Sealed files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The room that a node's artifacts take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The tier in the node's directory.
    pub hot: TierUsage,
    /// All further tiers.
    pub cold: TierUsage,
    /// Files that are being written or fetched.
    pub draft_bytes: u64,
    /// Artifacts whose files were found damaged, and have not been replaced.
    pub damaged: u64,
    /// The limit of the hot tier; 0 if its medium is the only one.
    pub hot_limit_bytes: u64,
}

/// The bounds of the hot tier, beside the size of its medium.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// The most bytes of its files.
    pub hot_limit_bytes: Option<u64>,
    /// The bytes of its medium that the pools may come to take.
    pub pools_bytes: u64,
}

/// The hold of [`Shelf::naming`].
pub(super) type Naming<'s> = MutexGuard<'s, ()>;

/// All files of a node's artifacts.
#[derive(Debug)]
pub struct Shelf {
    /// The directory of each tier, the hot one first.
    pub(super) tiers: Vec<PathBuf>,
    pub(super) bounds: Bounds,
    /// Threads that serve clients take it, so it is never held during a call to the file system.
    pub(super) index: Mutex<Index>,
    /// Held while a file is opened by its place in the index, or loses that place. It is taken before the index.
    pub(super) naming: Mutex<()>,
    /// Held by the thread that moves files between tiers, which takes long. It is taken before the other locks.
    pub(super) arranging: Mutex<()>,
    /// Held from a look at the room until a draft has it. It is taken before the index.
    pub(super) reserving: Mutex<()>,
    /// A copy of the node's directory would remove the files of the original.
    _cold_locks: Vec<File>,
}

impl Shelf {
    /// Lists the files of the node in `dir`, and of its own directories below the `cold` ones.
    ///
    /// # Errors
    /// A directory cannot be used, and what to do.
    pub fn open(dir: &Path, cold: &[PathBuf], bounds: Bounds) -> Result<Shelf, String> {
        let (cold, cold_locks): (Vec<_>, _) = cold::claim(dir, cold)?.into_iter().unzip();
        let tiers: Vec<PathBuf> = [dir.join(DIR)].into_iter().chain(cold).collect();
        let mut index = Index { sums: vec![TierUsage::default(); tiers.len()], ..Index::default() };
        for (tier, path) in tiers.iter().enumerate() {
            let listed = list(path).map_err(|error| format!("{}: {error}", path.display()))?;
            for (path, id, len_bytes) in listed {
                // A move that was interrupted leaves a file in two tiers. An operator's may leave one of them cut.
                let is_best = |id: &ArtifactId| {
                    index.files.get(id).is_none_or(|other| other.len_bytes < len_bytes)
                };
                let entry = Entry::new(len_bytes, tier, Checks::default());
                let surplus = match id.filter(is_best).map(|id| (id, index.insert(id, entry))) {
                    Some((_, None)) => continue,
                    Some((id, Some(cut))) => tiers[cut.tier].join(id.to_string()),
                    None => path,
                };
                index.abandoned.extend(take_name(&surplus));
            }
            index.damaged.extend(list_damaged(path));
        }
        index.damaged.retain(|id| !index.files.contains_key(id));
        let (index, (naming, arranging, reserving)) = (Mutex::new(index), Default::default());
        Ok(Shelf { tiers, bounds, index, naming, arranging, reserving, _cold_locks: cold_locks })
    }

    pub(super) fn path(&self, tier: usize, id: ArtifactId) -> PathBuf {
        self.tiers[tier].join(id.to_string())
    }

    /// The tier that has the file, 0 being the hot one.
    pub fn tier_of(&self, id: ArtifactId) -> Option<usize> {
        self.index.lock().files.get(&id).map(|entry| entry.tier)
    }

    /// Whether the file is here. A removal that was decided before this call does not happen.
    pub(super) fn hold(&self, id: ArtifactId) -> bool {
        self.index.lock().files.get_mut(&id).map(|entry| entry.wanted = clock::now()).is_some()
    }

    /// A descriptor that keeps the file where it is; None if the file is not here. Nobody is to get bytes from it.
    pub fn keeper(&self, id: ArtifactId) -> io::Result<Option<File>> {
        Ok(self.open_file(id, Asker::Node)?.map(|(file, _)| file))
    }

    /// A read-only descriptor, and what is known of the bytes behind it; None if the file is not here.
    pub(super) fn open_file(
        &self,
        id: ArtifactId,
        asked: Asker,
    ) -> io::Result<Option<(File, Arc<Checks>)>> {
        let _naming = self.naming.lock();
        let (tier, checks) = {
            let mut index = self.index.lock();
            let Some(entry) = index.files.get_mut(&id) else { return Ok(None) };
            if asked != Asker::Scrub {
                entry.wanted = clock::now();
            }
            if asked == Asker::Client {
                entry.used = [Some(entry.wanted), entry.used[0]];
            }
            (entry.tier, Arc::clone(&entry.checks))
        };
        let file = match File::open(self.path(tier, id)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // An operator has removed it, so that it is fetched anew.
                self.index.lock().remove(&id);
                return Ok(None);
            }
            opened => opened?,
        };
        if asked != Asker::Scrub {
            // It fails only if another reader has made its lock exclusive, and that keeps the file as well.
            let _ = file.try_lock_shared();
        }
        Ok(Some((file, checks)))
    }

    pub(super) fn checks_of(&self, id: ArtifactId) -> Option<Arc<Checks>> {
        self.index.lock().files.get(&id).map(|entry| Arc::clone(&entry.checks))
    }

    /// Enters the file that the draft at `path` has become. A damaged one of the same artifact is of no more use.
    pub(super) fn enter(&self, path: &Path, id: ArtifactId, checks: Checks) {
        let mut index = self.index.lock();
        let (tier, len_bytes) = index.drafts.remove(path).unwrap_or_default();
        index.insert(id, Entry::new(len_bytes, tier, checks));
        if index.damaged.remove(&id) {
            drop(index);
            tracing::info!("the damaged file of artifact {id} has been replaced");
            self.damaged_paths(id).for_each(|path| remove_file(&path));
        }
    }

    /// Takes a damaged file off the shelf, unless another has taken its place. It stays under another name, since no
    /// other node may have the bytes.
    pub(super) fn set_aside(&self, id: ArtifactId, checks: &Arc<Checks>, why: &io::Error) {
        let _naming = self.naming.lock();
        let mut index = self.index.lock();
        let same = index.files.get(&id).filter(|entry| Arc::ptr_eq(&entry.checks, checks));
        let Some(path) = same.map(|entry| self.path(entry.tier, id)) else { return };
        index.remove(&id);
        index.damaged.insert(id);
        drop(index);
        let aside = path.with_extension(DAMAGED);
        let path = if fs::rename(&path, &aside).is_ok() { aside } else { path };
        tracing::error!(
            "{} is damaged, and is served no more: {why}. A member of a cluster fetches the artifact anew; on a lone \
             node put it again, and remove this file",
            path.display()
        );
    }

    /// Whether this node's file was found damaged, and no good one has come since.
    pub(super) fn is_damaged(&self, id: ArtifactId) -> bool {
        self.index.lock().damaged.contains(&id)
    }

    /// Forgets the damage of artifacts that nobody needs any more. Their files are left to the operator.
    pub(super) fn forget_damage(&self, is_unneeded: impl Fn(ArtifactId) -> bool) {
        self.index.lock().damaged.retain(|id| !is_unneeded(*id));
    }

    fn damaged_paths(&self, id: ArtifactId) -> impl Iterator<Item = PathBuf> {
        (0..self.tiers.len()).map(move |tier| self.path(tier, id).with_extension(DAMAGED))
    }

    /// The look takes the file's own lock for a moment, so no reader may come meanwhile.
    pub(super) fn has_readers(&self, _naming: &Naming<'_>, tier: usize, id: ArtifactId) -> bool {
        File::open(self.path(tier, id)).is_ok_and(|file| try_lock(&file).is_err())
    }

    /// Those of the files that `is_unneeded` names which have no readers, and that nobody has asked for since then.
    pub(super) fn idle(
        &self,
        since: Instant,
        is_unneeded: impl Fn(ArtifactId) -> bool,
    ) -> Vec<ArtifactId> {
        let mut unneeded: Vec<_> =
            self.index.lock().files.keys().copied().filter(|id| is_unneeded(*id)).collect();
        unneeded.retain(|id| {
            let naming = self.naming.lock();
            if self.tier_of(*id).is_some_and(|tier| self.has_readers(&naming, tier, *id)) {
                self.hold(*id);
            }
            self.index.lock().files.get(id).is_some_and(|entry| entry.wanted < since)
        });
        unneeded
    }

    /// Removes these files, but for those that anybody has asked for `since` then.
    pub(super) fn remove(&self, ids: &[ArtifactId], since: Option<Instant>) {
        for id in ids {
            let naming = self.naming.lock();
            let mut index = self.index.lock();
            let is_idle = |entry: &&Entry| since.is_none_or(|since| entry.wanted < since);
            let Some(tier) = index.files.get(id).filter(is_idle).map(|it| it.tier) else {
                continue;
            };
            index.remove(id);
            drop(index);
            self.abandon(&naming, &self.path(tier, *id));
        }
        self.remove_abandoned();
    }

    /// Has a file with an artifact's name removed soon.
    pub(super) fn abandon(&self, _naming: &Naming<'_>, path: &Path) {
        let nameless = take_name(path);
        self.index.lock().abandoned.extend(nameless);
    }

    pub(super) fn remove_abandoned(&self) {
        let abandoned = std::mem::take(&mut self.index.lock().abandoned);
        abandoned.iter().for_each(|path| remove_file(path));
    }

    /// Whether there is no file at all.
    pub(super) fn is_empty(&self) -> bool {
        let index = self.index.lock();
        index.files.is_empty() && index.abandoned.is_empty() && index.damaged.is_empty()
    }

    /// A child that another test forks would keep the locks of a shelf that is dropped.
    #[cfg(test)]
    pub(super) fn unlock_cold(&self) {
        self._cold_locks.iter().for_each(|dir| dir.unlock().expect("it was locked"));
    }

    /// The room that is taken.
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

impl Entry {
    fn new(len_bytes: u64, tier: usize, checks: Checks) -> Entry {
        Entry { len_bytes, tier, wanted: clock::now(), used: [None; 2], checks: Arc::new(checks) }
    }
}

/// Takes its name from a file that is to go, since the same artifact may be fetched again; returns where it lies now.
fn take_name(path: &Path) -> Option<PathBuf> {
    let nameless = unfinished_in(path.parent().unwrap_or(path));
    match fs::rename(path, &nameless) {
        Ok(()) => return Some(nameless),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        // A full disk may have no room for a name.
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

/// The name of a new unfinished file in a tier.
pub fn unfinished_in(tier: &Path) -> PathBuf {
    tier.join(ArtifactId(crate::ops::entropy::random_16()).to_string()).with_extension(UNFINISHED)
}

/// The files of a tier with their lengths; the unfinished ones have no id. Files with other names are not ours.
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
            Some(ending) if ending == UNFINISHED => found.push((path, None, 0)),
            Some(_) => {}
        }
    }
    Ok(found)
}

/// The artifacts of which a tier has a damaged file.
fn list_damaged(tier: &Path) -> impl Iterator<Item = ArtifactId> + use<> {
    let paths = fs::read_dir(tier).into_iter().flatten().flatten().map(|entry| entry.path());
    let damaged = paths.filter(|path| path.extension().is_some_and(|ending| ending == DAMAGED));
    damaged.filter_map(|path| ArtifactId::parse(path.file_stem()?.to_str()?))
}

/// Makes a tier's directory, if it is not there, so that it survives a power loss.
///
/// # Errors
/// The system's.
pub fn make_tier(tier: &Path) -> io::Result<()> {
    if !tier.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(tier)?;
        File::open(tier.join(".."))?.sync_all()?;
    }
    Ok(())
}

/// Gives a whole file its name in its directory. Both are on the medium afterwards.
///
/// # Errors
/// The system's.
pub fn put_in_place(file: &File, from: &Path, id: ArtifactId) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(SEALED_MODE))?;
    file.sync_all()?;
    fs::rename(from, from.with_file_name(id.to_string()))?;
    File::open(from.parent().unwrap_or(Path::new(".")))?.sync_all()
}

/// The directories of all tiers of the stopped node in `dir`.
///
/// # Errors
/// The note of its cold tiers cannot be read.
pub fn tiers_of(dir: &Path) -> Result<Vec<PathBuf>, String> {
    Ok([dir.join(DIR)].into_iter().chain(cold::noted(dir)?).collect())
}
