//! The local cache of artifacts from other machines, shared by the processes of one user.
//!
//! It follows `cairn_kv/_cache.py`, which explains the files and their locks, so that Rust
//! and Python programs use the same copies.

use std::fs::{self, DirBuilder, File, FileTimes, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, mem};

use cairn_protocol::checksum::update;
use rustix::fs::{FallocateFlags, StatVfsMountFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::artifacts::Artifact;
use crate::error::{Error, io_error};

/// A smaller file costs about as much to fetch as to look up.
const FILE_BYTES_MIN: u64 = 256 << 10;
/// Up to this size, a file that finds no space on the disk is kept in memory.
const MEMORY_BYTES_MAX: u64 = 16 << 20;
/// Bounds the dirty pages, which count toward a container's memory limit.
const SYNC_BYTES: u64 = 32 << 20;
const DAY_S: u64 = 86_400;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

enum Found {
    /// A verified file with a shared lock.
    Cached(File),
    /// The file to download into.
    Claimed(Part),
    /// Another process is downloading it.
    Busy,
    NoPlace,
}

/// Opens a local copy of an artifact, which no one evicts while it is open or mapped. Returns `None`
/// if the artifact is to be kept in memory.
pub(crate) async fn fetch(artifact: &Artifact) -> Result<Option<File>, Error> {
    let Artifact { len_bytes, crc32, .. } = *artifact;
    if !is_id(&artifact.id) {
        return Err(io_error(io::Error::other(format!("{:?} is no artifact ID", artifact.id))));
    }
    if len_bytes < FILE_BYTES_MIN {
        return Ok(None);
    }
    let mut part = loop {
        let id = artifact.id.clone();
        match offload(move || find(&id, len_bytes, crc32)).await? {
            Found::Cached(file) => return Ok(Some(file)),
            Found::Claimed(part) => break part,
            Found::Busy => tokio::time::sleep(POLL_INTERVAL).await,
            Found::NoPlace => return Ok(None),
        }
    };
    while part.written_bytes < len_bytes {
        let piece = artifact.next_piece(part.written_bytes).await?;
        part = offload(move || part.append(&piece).map(|()| part)).await?;
    }
    offload(move || part.publish(len_bytes, crc32).map(Some)).await
}

async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::from).flatten().map_err(io_error)
}

fn is_id(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn find(id: &str, len_bytes: u64, crc32: u32) -> io::Result<Found> {
    let Some(root) = directory()? else {
        tracing::warn!("copying an artifact into memory: set CAIRN_CACHE_DIR to a writable path");
        return Ok(Found::NoPlace);
    };
    if let Some(file) = unless_missing(open_cached(&root.join(id), len_bytes, crc32))?.flatten() {
        return Ok(Found::Cached(file));
    }
    let part = Part::claim(root.join(format!("{id}.part")))?;
    let Some(part) = part.filter(|_| !root.join(id).exists()) else { return Ok(Found::Busy) };
    match reserve(&root, &part.file, len_bytes) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            let why = format!(
                "the cache {} has no space for {len_bytes} bytes: free some, or set \
                 CAIRN_CACHE_DIR to a directory on another disk",
                root.display()
            );
            let is_small = len_bytes <= MEMORY_BYTES_MAX;
            is_small.then_some(Found::NoPlace).ok_or_else(|| io::Error::new(error.kind(), why))
        }
        reserved => reserved.map(|()| Found::Claimed(part)),
    }
}

fn directory() -> io::Result<Option<PathBuf>> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(chosen) = variable("CAIRN_CACHE_DIR") {
        return private_directory_in(&chosen).map(Some);
    }
    let home = variable("XDG_CACHE_HOME").or_else(|| Some(env::home_dir()?.join(".cache")));
    // A container's user often has no home. /tmp comes last, because it may be in memory.
    let parents = home.into_iter().chain(["/var/tmp".into(), env::temp_dir()]);
    Ok(parents.filter(|it| it.is_absolute()).find_map(|it| private_directory_in(&it).ok()))
}

fn private_directory_in(parent: &Path) -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let path = parent.join(format!("cairn-{user}"));
    let is_usable = || {
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let (about, flags) = (fs::symlink_metadata(&path)?, statvfs(&path)?.f_flag);
        let is_own = about.is_dir() && about.uid() == user && about.mode() & 0o077 == 0;
        match is_own && !flags.contains(StatVfsMountFlags::RDONLY) {
            true => Ok(()),
            false => Err(io::Error::from(ErrorKind::PermissionDenied)),
        }
    };
    let explain = |error: io::Error| {
        let rule = "must be a writable directory of this user, with mode 700";
        io::Error::new(error.kind(), format!("the cache {} {rule}: {error}", path.display()))
    };
    is_usable().map_err(explain).map(|()| path.clone())
}

/// Opens and locks a cached file. A corrupt one is deleted.
fn open_cached(path: &Path, len_bytes: u64, crc32: u32) -> io::Result<Option<File>> {
    let file = File::open(path)?;
    file.lock_shared()?;
    if !is_at(&file, path) {
        return Ok(None);
    }
    let about = file.metadata()?;
    if about.len() != len_bytes || about.modified()? != today() && crc32_of(&file)? != crc32 {
        return fs::remove_file(path).map(|()| None);
    }
    mark_verified(&file).map(|()| Some(file))
}

/// A locked, partial file. It is deleted unless it gets published.
struct Part {
    file: File,
    path: PathBuf,
    written_bytes: u64,
    crc32: u32,
}

impl Part {
    /// Returns `None` if another process has the lock.
    fn claim(path: PathBuf) -> io::Result<Option<Part>> {
        let file = writable().create(true).open(&path)?;
        let is_claimed = try_lock(&file)? && is_at(&file, &path);
        Ok(is_claimed.then(|| Part { file, path, written_bytes: 0, crc32: 0 }))
    }

    fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        self.file.write_all(piece)?;
        self.crc32 = update(self.crc32, piece);
        let end = self.written_bytes + piece.len() as u64;
        match mem::replace(&mut self.written_bytes, end) / SYNC_BYTES == end / SYNC_BYTES {
            true => Ok(()),
            false => self.file.sync_data(),
        }
    }

    fn publish(self, len_bytes: u64, crc32: u32) -> io::Result<File> {
        if (self.written_bytes, self.crc32) != (len_bytes, crc32) {
            return Err(io::Error::other("an artifact was corrupted in transit: map it again"));
        }
        self.file.sync_all()?;
        mark_verified(&self.file)?;
        match unless_missing(self.rename())?.flatten() {
            Some(file) => Ok(file),
            // Someone has deleted the file, and its name may now be that of another download.
            None => self.file.lock_shared().and_then(|()| self.file.try_clone()),
        }
    }

    /// Gives the file its final name, and opens it for reading.
    fn rename(&self) -> io::Result<Option<File>> {
        // No eviction may run while the file passes from one lock to the other.
        let _lock = lock(&self.path.with_file_name("lock"))?;
        if !is_at(&self.file, &self.path) {
            return Ok(None);
        }
        let whole = self.path.with_extension("");
        fs::rename(&self.path, &whole)?;
        let file = File::open(whole)?;
        if inode(&file.metadata()?) != inode(&self.file.metadata()?) {
            return Ok(None);
        }
        self.file.unlock()?;
        file.lock_shared().map(|()| Some(file))
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if is_at(&self.file, &self.path) {
            // The next eviction deletes whatever remains.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Evicts unused files, and allocates the new one.
fn reserve(root: &Path, part: &File, len_bytes: u64) -> io::Result<()> {
    part.set_len(0)?;
    let (_lock, mut files) = (lock(&root.join("lock"))?, Vec::new());
    for entry in fs::read_dir(root)? {
        let (path, name) = entry.map(|it| (it.path(), it.file_name().display().to_string()))?;
        let (id, is_whole) = name.strip_suffix(".part").map_or((&*name, true), |id| (id, false));
        if is_id(id)
            && let Some(about) = unless_missing(path.metadata())?
        {
            files.push((is_whole, about.accessed()?, path, about.len()));
        }
    }
    let disk = statvfs(root)?;
    let used_bytes: u64 = files.iter().map(|(.., file_bytes)| file_bytes).sum();
    let left_bytes =
        i128::from(limit_bytes(disk.f_blocks * disk.f_frsize)?) - i128::from(used_bytes);
    let mut free_bytes = left_bytes.min((disk.f_bavail * disk.f_frsize).into());
    // The partial files of killed processes go first, and in any case.
    files.sort_unstable();
    for (is_whole, _, path, file_bytes) in files {
        if is_whole && free_bytes >= len_bytes.into() {
            break;
        }
        if let Some(file) = unless_missing(writable().open(&path))?
            && try_lock(&file)?
            && is_at(&file, &path)
        {
            unless_missing(fs::remove_file(&path))?;
            free_bytes += i128::from(file_bytes);
        }
    }
    match fallocate(part, FallocateFlags::empty(), 0, len_bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP) => part.set_len(len_bytes),
        Err(error) => Err(error.into()),
    }
}

fn limit_bytes(disk_bytes: u64) -> io::Result<u64> {
    let text = env::var("CAIRN_CACHE_SIZE").unwrap_or_default().to_lowercase();
    let (digits, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    let power = ["", "kb", "mb", "gb", "tb"].iter().position(|known| *known == unit);
    match (digits.parse::<u64>(), power) {
        _ if text.is_empty() => Ok(disk_bytes / 4),
        (Ok(count), Some(power)) => Ok(count.saturating_mul(1 << (10 * power))),
        _ => Err(io::Error::new(
            ErrorKind::InvalidInput,
            format!("CAIRN_CACHE_SIZE must be a size such as 500mb or 20gb, got {text:?}"),
        )),
    }
}

fn writable() -> OpenOptions {
    OpenOptions::new().read(true).write(true).mode(0o600).clone()
}

fn lock(path: &Path) -> io::Result<File> {
    let file = writable().create(true).open(path)?;
    file.lock().map(|()| file)
}

fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Whether a file has kept its name while it was being locked.
fn is_at(file: &File, path: &Path) -> bool {
    path.metadata().is_ok_and(|named| file.metadata().is_ok_and(|own| inode(&own) == inode(&named)))
}

fn inode(about: &fs::Metadata) -> (u64, u64) {
    (about.dev(), about.ino())
}

/// Other processes may delete a file at any time.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn crc32_of(file: &File) -> io::Result<u32> {
    let (mut reader, mut crc32) = (BufReader::with_capacity(1 << 20, file), 0);
    while let piece @ [_, ..] = reader.fill_buf()? {
        let len_bytes = piece.len();
        crc32 = update(crc32, piece);
        reader.consume(len_bytes);
    }
    Ok(crc32)
}

fn mark_verified(file: &File) -> io::Result<()> {
    file.set_times(FileTimes::new().set_accessed(now()).set_modified(today()))
}

#[expect(clippy::disallowed_methods, reason = "the files' times are compared across processes")]
fn now() -> SystemTime {
    SystemTime::now()
}

fn today() -> SystemTime {
    let now_s = now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    UNIX_EPOCH + Duration::from_secs(now_s / DAY_S * DAY_S)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_download_whose_file_was_deleted_keeps_its_own_bytes() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("id.part");
        let mut first = Part::claim(path.clone())?.expect("it is free");
        assert!(Part::claim(path.clone())?.is_none());
        first.append(b"bytes")?;
        fs::remove_file(&path)?;
        fs::write(&path, [0; 5])?;
        let mut bytes = [0; 5];
        first.publish(5, update(0, b"bytes"))?.read_exact_at(&mut bytes, 0)?;
        assert_eq!((&bytes, path.exists()), (b"bytes", true));
        Ok(())
    }
}
