//! Unsealed files: created for a client or a fetch, or adopted from elsewhere on the hot tier's
//! file system.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_host::entropy;
use cairn_protocol::Cause;
use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_store::media::{allocate, has_writers};
use rustix::fs::{AtFlags, CWD, fstatfs, linkat};

use super::checksums::{RunningChecksums, VerificationState};
use super::file_store::{FileStore, Requester, SEALED_MODE, install_file};
use super::tiers::create;

/// The only place in the data directory from which files may be adopted. The data directory is
/// often a separate mount.
const INCOMING_DIR: &str = "incoming";

/// File systems that delegate mappings to an underlying one: overlayfs and FUSE. Their file leases
/// do not see those mappings.
const STACKED_FILE_SYSTEMS: [u32; 2] = [0x794c_7630, 0x6573_5546];

const HAS_WRITERS: &str =
    "ERR the file is still open or mapped for writing: close it, and try again";

/// An unsealed file and its space reservation. Both are released on drop.
#[derive(Debug)]
pub struct Draft {
    store: Arc<FileStore>,
    path: PathBuf,
    len_bytes: u64,
    /// Another process has had write access.
    is_shared: AtomicBool,
}

/// The original path of an adopted file. It stays linked until a key references the file.
#[derive(Debug)]
pub struct AdoptedFile {
    path: PathBuf,
    file: File,
    before: Metadata,
}

impl Draft {
    /// Creates a zero-filled file. Space is preallocated, because writing to a mapped hole on a
    /// full device kills the writer.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn create(store: &Arc<FileStore>, len_bytes: u64) -> Result<Draft, String> {
        let path = store.reserve(len_bytes, false, |path| {
            let created = create(path).and_then(|file| {
                allocate(&file, 0, len_bytes)?;
                file.set_len(len_bytes)
            });
            created.map_err(|error| write_error_reply(path, &error))
        })?;
        Ok(Draft { store: Arc::clone(store), path, len_bytes, is_shared: false.into() })
    }

    /// Hard-links a file owned by the node's user into the store.
    ///
    /// # Errors
    /// The reply for the client: `NOADOPT` if copying would work.
    pub fn adopt(store: &Arc<FileStore>, from: &Path) -> Result<(Artifact, AdoptedFile), String> {
        let shown = from.display();
        let refuse = |why: &str| format!("NOADOPT {shown} {why}: copy it with CAIRN.CREATE");
        // Without `O_NONBLOCK`, opening a FIFO would block.
        let opened = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(from);
        let found = opened.and_then(|file| Ok((file.metadata()?, fs::canonicalize(from)?, file)));
        let (before, path, file) =
            found.map_err(|error| refuse(&format!("cannot be opened by the node ({error})")))?;
        let own_dirs = store.tiers[1..].iter().map(PathBuf::as_path).chain(store.tiers[0].parent());
        match () {
            () if !from.is_absolute() => return Err(refuse("is not an absolute path")),
            () if !before.is_file() => return Err(refuse("is not a plain file")),
            () if before.uid() != rustix::process::geteuid().as_raw() => {
                return Err(refuse(
                    "is owned by a user other than the node's, who could change it later",
                ));
            }
            () if before.nlink() != 1 => return Err(refuse("has another hard link")),
            () if own_dirs
                .flat_map(fs::canonicalize)
                .any(|dir| path.starts_with(&dir) && !path.starts_with(dir.join(INCOMING_DIR))) =>
            {
                return Err(refuse("is in one of the node's own directories"));
            }
            () => {}
        }
        let link = |to: &Path| {
            let linked = linkat(
                CWD,
                format!("/proc/self/fd/{}", file.as_raw_fd()),
                CWD,
                to,
                AtFlags::SYMLINK_FOLLOW,
            );
            linked.map_err(|error| match io::Error::from(error) {
                error if error.kind() == ErrorKind::CrossesDevices => {
                    refuse("is on another mount than the node's directory")
                }
                error => refuse(&format!("cannot be linked ({error})")),
            })
        };
        let len_bytes = before.len();
        let draft = store.reserve(len_bytes, true, link).map_err(|why| match Cause::of(&why) {
            Some(Cause::NoSpace) if store.tiers.len() > 1 => refuse(&format!(
                "does not fit into the hot tier ({})",
                super::strip_error_code(&why)
            )),
            _ => why,
        })?;
        let draft =
            Draft { store: Arc::clone(store), path: draft, len_bytes, is_shared: true.into() };
        let sealed = draft.seal();
        drop(draft);
        // Remove the extra link of a rejected file before replying.
        store.remove_abandoned();
        Ok((sealed?, AdoptedFile { path, file, before }))
    }

    /// Opens a descriptor for a client that writes the file directly.
    ///
    /// # Errors
    /// Returns the error reply for the client.
    pub fn writer(&self) -> Result<File, String> {
        self.is_shared.store(true, Ordering::Relaxed);
        OpenOptions::new()
            .read(true)
            .write(true)
            .open(&self.path)
            .map_err(|error| write_error_reply(&self.path, &error))
    }

    /// Writes `bytes` at `offset`.
    ///
    /// # Errors
    /// Returns the error reply for the client.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        if offset.saturating_add(bytes.len() as u64) > self.len_bytes {
            return Err(format!(
                "ERR the write would extend past the end of the draft, whose length is {}",
                self.len_bytes
            ));
        }
        let written = OpenOptions::new()
            .write(true)
            .open(&self.path)
            .and_then(|file| file.write_all_at(bytes, offset));
        written.map_err(|error| write_error_reply(&self.path, &error))
    }

    /// Adds the file to the store as a new artifact. On failure the draft is unchanged.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn seal(&self) -> Result<Artifact, String> {
        let broken = |error: io::Error| write_error_reply(&self.path, &error);
        let file = File::open(&self.path).map_err(broken)?;
        let mode = file.metadata().map_err(broken)?.permissions();
        // Prevents new opens for writing.
        file.set_permissions(Permissions::from_mode(SEALED_MODE)).map_err(broken)?;
        let sealed = self.exclude_writers(&file).and_then(|()| {
            let sums = File::open(&self.path)
                .and_then(|own| RunningChecksums::of(&own))
                .map_err(broken)?;
            self.check_len(sums.len_bytes())?;
            let (id, crc32) = (ArtifactId(entropy::random_16()), sums.crc32());
            self.finish(id, sums).map(|()| Artifact { id, len_bytes: self.len_bytes, crc32 })
        });
        if sealed.is_err() {
            // Make the draft writable again. If that fails, later writes report the error.
            let _ = file.set_permissions(mode);
        }
        sealed
    }

    /// Ensures that the draft has no writers. If the kernel cannot tell, replaces it with a copy.
    fn exclude_writers(&self, file: &File) -> Result<(), String> {
        let broken = |error: io::Error| write_error_reply(&self.path, &error);
        let is_certain = !self.is_shared.load(Ordering::Relaxed)
            || match has_writers(file) {
                Ok(true) => return Err(HAS_WRITERS.to_owned()),
                Ok(false) => fstatfs(file)
                    .is_ok_and(|it| !STACKED_FILE_SYSTEMS.contains(&(it.f_type as u32))),
                Err(_) => false,
            };
        self.check_len(file.metadata().map_err(broken)?.len())?;
        if is_certain { Ok(()) } else { self.store.replace_with_copy(&self.path).map_err(broken) }
    }

    fn check_len(&self, len_bytes: u64) -> Result<(), String> {
        if len_bytes == self.len_bytes {
            return Ok(());
        }
        Err(format!(
            "ERR the file had {} bytes, and has {len_bytes} now: its length must not change",
            self.len_bytes
        ))
    }

    /// Adds the file to the store. `sums` must cover the whole file.
    pub(super) fn finish(&self, id: ArtifactId, sums: RunningChecksums) -> Result<(), String> {
        let broken = |error: io::Error| write_error_reply(&self.path, &error);
        let file = File::open(&self.path).map_err(broken)?;
        // Wait for a concurrent removal of this artifact's previous file.
        drop(self.store.path_lock.lock());
        if let Err(error) = install_file(&file, &self.path, id) {
            let named = self.path.with_file_name(id.to_string());
            self.store.abandon(&self.store.path_lock.lock(), &named);
            return Err(broken(error));
        }
        self.store.insert_sealed(&self.path, id, VerificationState::verified(&file, sums));
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let mut index = self.store.index.lock();
        if index.drafts.remove(&self.path).is_some() {
            index.abandoned.push(std::mem::take(&mut self.path));
        }
    }
}

impl AdoptedFile {
    /// Unlinks the original path, now that a key references the file.
    pub fn unlink_original(self, store: &FileStore, sealed: ArtifactId) {
        let is_same =
            |now: Metadata| (now.dev(), now.ino()) == (self.before.dev(), self.before.ino());
        if fs::symlink_metadata(&self.path).is_ok_and(is_same)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(
                "{} is an artifact now, and cannot be removed: {error}",
                self.path.display()
            );
        }
        // The unlink changed the ctime, which should not force another full verification.
        if let Ok(Some((file, checks))) = store.open_file(sealed, Requester::Scrub)
            && file.metadata().is_ok_and(|now| now.modified().ok() == self.before.modified().ok())
        {
            checks.note_renamed(&file);
        }
    }

    /// Undoes the adoption, because no key will reference the file.
    pub fn restore(self, store: &FileStore, sealed: ArtifactId) {
        store.remove(&[sealed], None);
        // If this fails, the owner can restore the permissions.
        let _ = self.file.set_permissions(self.before.permissions());
    }
}

fn write_error_reply(path: &Path, error: &io::Error) -> String {
    let dir = path.parent().unwrap_or(path).display();
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::OutOfMemory => {
            format!("OOM {dir} has no space for the artifact ({error}): free space there")
        }
        _ => format!("ERR the artifact cannot be written in {dir}: {error}"),
    }
}
