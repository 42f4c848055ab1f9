//! The files of a node's artifacts: one directory for each tier, and in it one read-only file for each id.
//!
//! A file gets its name only when it is whole and on the medium. Each reader gets a descriptor of its own with a
//! shared lock. The kernel keeps that lock until the reader's last mapping is gone, however the reader ends.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_store::media::try_lock;
use parking_lot::Mutex;

use super::cold;
use crate::ops::clock;

/// The directory of the hot tier, in the node's own.
pub const DIR: &str = "artifacts";
/// The ending of a file that is not whole yet.
const UNFINISHED: &str = "draft";
/// Readers under another user open their descriptor anew through /proc. The directory keeps all others out.
pub const SEALED_MODE: u32 = 0o444;

/// A file on the shelf.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) len_bytes: u64,
    pub(super) tier: usize,
    /// The last time that anybody asked for it.
    pub(super) wanted: Instant,
    /// The last two times that a client here began to read it, the latest first.
    pub(super) used: [Option<Instant>; 2],
}

#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) files: HashMap<ArtifactId, Entry>,
    /// The tier and length of each unfinished file.
    pub(super) drafts: HashMap<PathBuf, (usize, u64)>,
    /// Files to be removed. That takes a while for a large one, so no connection does it.
    abandoned: Vec<PathBuf>,
    /// The bytes of drafts that their medium has yet to allocate.
    pub(super) promised_bytes: u64,
}

impl Index {
    /// Has a file removed soon. It loses its name at once, since the same artifact may be fetched again.
    pub(super) fn abandon(&mut self, path: PathBuf) {
        let nameless = unfinished_in(path.parent().unwrap_or(&path));
        match fs::rename(&path, &nameless) {
            Ok(()) => self.abandoned.push(nameless),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            // A full disk may have no room for a name.
            Err(_) => remove_file(&path),
        }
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

/// All files of a node's artifacts.
#[derive(Debug)]
pub struct Shelf {
    /// The directory of each tier, the hot one first.
    pub(super) tiers: Vec<PathBuf>,
    pub(super) bounds: Bounds,
    pub(super) index: Mutex<Index>,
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
        let mut index = Index::default();
        for (tier, path) in tiers.iter().enumerate() {
            let listed = list(path).map_err(|error| format!("{}: {error}", path.display()))?;
            for (path, id, len_bytes) in listed {
                // A move that was interrupted leaves a file in two tiers. An operator's may leave one of them cut.
                let is_best = |id: &ArtifactId| {
                    index.files.get(id).is_none_or(|other| other.len_bytes < len_bytes)
                };
                match id
                    .filter(is_best)
                    .map(|id| (id, index.files.insert(id, Entry::new(len_bytes, tier))))
                {
                    Some((_, None)) => {}
                    Some((id, Some(cut))) => index.abandon(tiers[cut.tier].join(id.to_string())),
                    None => index.abandon(path),
                }
            }
        }
        let (index, arranging, reserving) = (Mutex::new(index), Mutex::default(), Mutex::default());
        Ok(Shelf { tiers, bounds, index, arranging, reserving, _cold_locks: cold_locks })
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

    /// A read-only descriptor, which keeps the file where it is; None if the file is not here. A use is a client's
    /// beginning to read it.
    pub fn reader(&self, id: ArtifactId, is_use: bool) -> io::Result<Option<File>> {
        let mut index = self.index.lock();
        let Some(entry) = index.files.get_mut(&id) else { return Ok(None) };
        entry.wanted = clock::now();
        if is_use {
            entry.used = [Some(entry.wanted), entry.used[0]];
        }
        let file = match File::open(self.path(entry.tier, id)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // An operator has removed it, so that it is fetched anew.
                index.files.remove(&id);
                return Ok(None);
            }
            opened => opened?,
        };
        // It fails only if another reader has made its lock exclusive, and that keeps the file as well.
        let _ = file.try_lock_shared();
        Ok(Some(file))
    }

    /// The same for a file that must have the length of `artifact`. Another length is damage, and the file goes.
    pub fn whole_reader(&self, artifact: &Artifact, is_use: bool) -> io::Result<Option<File>> {
        let Some(file) = self.reader(artifact.id, is_use)? else { return Ok(None) };
        if file.metadata()?.len() == artifact.len_bytes {
            return Ok(Some(file));
        }
        self.set_aside(artifact.id);
        Ok(None)
    }

    /// Takes a damaged file off the shelf. It stays under another name, since no other node may have the bytes.
    pub(super) fn set_aside(&self, id: ArtifactId) {
        let mut index = self.index.lock();
        let Some(entry) = index.files.remove(&id) else { return };
        let path = self.path(entry.tier, id);
        let aside = path.with_extension("damaged");
        match fs::rename(&path, &aside) {
            Ok(()) => tracing::error!(
                "an artifact is damaged, and is now {}: remove it when you have looked at it",
                aside.display()
            ),
            Err(error) => {
                tracing::error!("{} is damaged, and cannot be set aside: {error}", path.display())
            }
        }
    }

    /// To be asked under the index's lock, since the look takes the file's own lock for a moment.
    pub(super) fn has_readers(&self, tier: usize, id: ArtifactId) -> bool {
        File::open(self.path(tier, id)).is_ok_and(|file| try_lock(&file).is_err())
    }

    /// Those of the files that `is_unneeded` names which have no readers, and that nobody has asked for since then.
    pub(super) fn idle(
        &self,
        since: Instant,
        is_unneeded: impl Fn(ArtifactId) -> bool,
    ) -> Vec<ArtifactId> {
        let mut index = self.index.lock();
        let unneeded = index.files.iter_mut().filter(|(id, _)| is_unneeded(**id));
        let idle = unneeded.filter_map(|(id, entry)| {
            if self.has_readers(entry.tier, *id) {
                entry.wanted = clock::now();
            }
            (entry.wanted < since).then_some(*id)
        });
        idle.collect()
    }

    /// Removes these files, but for those that anybody has asked for `since` then.
    pub(super) fn remove(&self, ids: &[ArtifactId], since: Option<Instant>) {
        for id in ids {
            let mut index = self.index.lock();
            let is_idle = |entry: &Entry| since.is_none_or(|since| entry.wanted < since);
            let Some(entry) = index.files.get(id).copied().filter(is_idle) else { continue };
            index.files.remove(id);
            index.abandon(self.path(entry.tier, *id));
        }
        self.remove_abandoned();
    }

    pub(super) fn remove_abandoned(&self) {
        let abandoned = std::mem::take(&mut self.index.lock().abandoned);
        abandoned.iter().for_each(|path| remove_file(path));
    }

    /// Whether there is no file at all.
    pub(super) fn is_empty(&self) -> bool {
        let index = self.index.lock();
        index.files.is_empty() && index.abandoned.is_empty()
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
        let mut usage = Usage {
            draft_bytes,
            hot_limit_bytes: self.bounds.hot_limit_bytes.unwrap_or(0),
            ..Usage::default()
        };
        for entry in index.files.values() {
            let tier = if entry.tier == 0 { &mut usage.hot } else { &mut usage.cold };
            (tier.files, tier.bytes) = (tier.files + 1, tier.bytes + entry.len_bytes);
        }
        usage
    }
}

impl Entry {
    pub(super) fn new(len_bytes: u64, tier: usize) -> Entry {
        Entry { len_bytes, tier, wanted: clock::now(), used: [None; 2] }
    }
}

fn remove_file(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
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

/// The checksum of all of a file.
///
/// # Errors
/// The system's.
pub fn crc32_of(mut file: &File) -> io::Result<u32> {
    let (mut sum, mut buffer) = (crc32fast::Hasher::new(), vec![0; 256 << 10]);
    loop {
        match cairn_store::media::uninterrupted(|| file.read(&mut buffer))? {
            0 => return Ok(sum.finalize()),
            read => sum.update(&buffer[..read]),
        }
    }
}

/// The bytes of a file from `offset` on, `len_bytes` at most.
pub(super) fn read_at(file: &File, offset: u64, len_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.metadata()?.len().saturating_sub(offset).min(len_bytes) as usize];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}
