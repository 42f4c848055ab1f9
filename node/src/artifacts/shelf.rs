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

use crate::ops::clock;

/// The directory of the hot tier, in the node's own.
pub const DIR: &str = "artifacts";
/// A file beside it that lists the cold tiers, for tools that look at a stopped node.
const COLD_NOTE: &str = "artifacts.cold";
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
    pub(super) abandoned: Vec<PathBuf>,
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

/// All files of a node's artifacts.
#[derive(Debug)]
pub struct Shelf {
    /// The directory of each tier, the hot one first.
    pub(super) tiers: Vec<PathBuf>,
    pub(super) hot_limit_bytes: Option<u64>,
    pub(super) index: Mutex<Index>,
    /// Held by the thread that makes room, moves or removes files. It is taken before the index.
    pub(super) arranging: Mutex<()>,
    /// Two nodes in one directory would remove each other's files.
    _cold_locks: Vec<File>,
}

impl Shelf {
    /// Lists the files of the node in `dir`.
    ///
    /// # Errors
    /// A directory cannot be used, and what to do.
    pub fn open(
        dir: &Path,
        cold: &[PathBuf],
        hot_limit_bytes: Option<u64>,
    ) -> Result<Shelf, String> {
        let cold_locks = cold.iter().map(|tier| claim(tier)).collect::<Result<_, _>>()?;
        note_cold(dir, cold)?;
        let tiers: Vec<PathBuf> = [dir.join(DIR)].into_iter().chain(cold.to_vec()).collect();
        let mut index = Index::default();
        for (tier, path) in tiers.iter().enumerate() {
            let listed = list(path).map_err(|error| format!("{}: {error}", path.display()))?;
            for (path, id, len_bytes) in listed {
                // A move that was interrupted leaves a file in two tiers.
                match id.filter(|id| !index.files.contains_key(id)) {
                    Some(id) => drop(index.files.insert(id, Entry::new(len_bytes, tier))),
                    None => index.abandoned.push(path),
                }
            }
        }
        let (index, arranging) = (Mutex::new(index), Mutex::default());
        Ok(Shelf { tiers, hot_limit_bytes, index, arranging, _cold_locks: cold_locks })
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

    /// Removes those of these files that nobody has asked for since then.
    pub(super) fn remove(&self, ids: &[ArtifactId], since: Instant) {
        let _arranging = self.arranging.lock();
        for id in ids {
            let mut index = self.index.lock();
            let Some(entry) = index.files.get(id).copied().filter(|entry| entry.wanted < since)
            else {
                continue;
            };
            index.files.remove(id);
            index.abandoned.push(self.path(entry.tier, *id));
        }
        self.remove_abandoned();
    }

    /// To be called while arranging: no file gets an abandoned one's name meanwhile.
    pub(super) fn remove_abandoned(&self) {
        let abandoned = std::mem::take(&mut self.index.lock().abandoned);
        for path in abandoned {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(
                        "{} is not needed any more, and cannot be removed: {error}",
                        path.display()
                    );
                }
                _ => {}
            }
        }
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
            hot_limit_bytes: self.hot_limit_bytes.unwrap_or(0),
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

/// The name of a new unfinished file in a tier.
pub fn unfinished_in(tier: &Path) -> PathBuf {
    tier.join(ArtifactId(crate::ops::entropy::random_16()).to_string()).with_extension(UNFINISHED)
}

/// The files of a tier with their lengths; the unfinished ones have no id. Files with other names are not ours.
fn list(tier: &Path) -> io::Result<Vec<(PathBuf, Option<ArtifactId>, u64)>> {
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

fn claim(tier: &Path) -> Result<File, String> {
    let shown = tier.display();
    let opened = make_tier(tier).and_then(|()| File::open(tier));
    let dir =
        opened.map_err(|error| format!("{shown}: {error}; choose another --artifacts-cold"))?;
    try_lock(&dir).map_err(|_| {
        format!("{shown} is in use: give each node and each tier a directory of its own")
    })?;
    Ok(dir)
}

/// The directories of all tiers of the stopped node in `dir`.
pub fn tiers_of(dir: &Path) -> Vec<PathBuf> {
    let note = fs::read_to_string(dir.join(COLD_NOTE)).unwrap_or_default();
    [dir.join(DIR)].into_iter().chain(note.lines().map(PathBuf::from)).collect()
}

/// Notes the cold tiers. A former one that still has files is refused: its artifacts would be missing.
fn note_cold(dir: &Path, cold: &[PathBuf]) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", dir.join(COLD_NOTE).display());
    let cold: Vec<PathBuf> =
        cold.iter().map(fs::canonicalize).collect::<Result<_, _>>().map_err(failed)?;
    let before = tiers_of(dir).split_off(1);
    if before == cold {
        return Ok(());
    }
    let has_files =
        |tier: &&PathBuf| list(tier).is_ok_and(|files| files.iter().any(|(_, id, _)| id.is_some()));
    if let Some(left) = before.iter().filter(|tier| !cold.contains(tier)).find(has_files) {
        return Err(format!(
            "{} has artifacts of this node: name it with --artifacts-cold, or move its files into {} first",
            left.display(),
            dir.join(DIR).display()
        ));
    }
    let lines: String = cold.iter().map(|tier| format!("{}\n", tier.display())).collect();
    fs::write(dir.join(COLD_NOTE), lines).map_err(failed)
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
