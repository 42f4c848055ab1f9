//! A file until it is sealed: made for a client or for a fetch, or adopted from elsewhere on the hot tier's medium.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_store::media::{allocate, has_writers};
use rustix::fs::{AtFlags, CWD, linkat};

use super::shelf::{Entry, SEALED_MODE, Shelf, crc32_of, put_in_place};
use super::tiers::create;
use crate::ops::entropy;

/// The one place within the node's directory from which files are adopted. That directory is often a mount of its own.
const INCOMING: &str = "incoming";

/// An unfinished file, with its room. Both go when this is dropped.
#[derive(Debug)]
pub struct Draft {
    shelf: Arc<Shelf>,
    path: PathBuf,
    len_bytes: u64,
    /// Another process has had a way to write to it.
    is_shared: AtomicBool,
}

/// The place from which a file was adopted. The file stays there, too, until a key has it.
#[derive(Debug)]
pub struct Source {
    path: PathBuf,
    file: File,
    before: Metadata,
}

impl Draft {
    /// Makes a file of zeros. Its room is allocated, since a mapped hole that finds none ends its writer.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn create(shelf: &Arc<Shelf>, len_bytes: u64) -> Result<Draft, String> {
        let path = shelf.reserve(len_bytes, false, |path| {
            let made = create(path).and_then(|file| {
                allocate(&file, 0, len_bytes)?;
                file.set_len(len_bytes)
            });
            made.map_err(|error| failed(path, &error))
        })?;
        Ok(Draft { shelf: Arc::clone(shelf), path, len_bytes, is_shared: false.into() })
    }

    /// Puts a file of this node's user on the shelf, by a second link.
    ///
    /// # Errors
    /// The reply for the client: `NOADOPT` where a copy would do.
    pub fn adopt(shelf: &Arc<Shelf>, from: &Path) -> Result<(Artifact, Source), String> {
        let shown = from.display();
        let refuse = |why: &str| format!("NOADOPT {shown} {why}: copy it with CAIRN.CREATE");
        // A pipe would else keep the open waiting.
        let opened = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(from);
        let found = opened.and_then(|file| Ok((file.metadata()?, fs::canonicalize(from)?, file)));
        let (before, path, file) =
            found.map_err(|error| refuse(&format!("cannot be opened by the node ({error})")))?;
        let own_dirs = shelf.tiers[1..].iter().map(PathBuf::as_path).chain(shelf.tiers[0].parent());
        match () {
            () if !from.is_absolute() => return Err(refuse("is no absolute path")),
            () if !before.is_file() => return Err(refuse("is no plain file")),
            () if before.uid() != rustix::process::geteuid().as_raw() => {
                return Err(refuse(
                    "belongs to another user than the node, who could change it later",
                ));
            }
            () if before.nlink() != 1 => return Err(refuse("has another name, too")),
            () if own_dirs
                .flat_map(fs::canonicalize)
                .any(|dir| path.starts_with(&dir) && !path.starts_with(dir.join(INCOMING))) =>
            {
                return Err(refuse("lies in one of the node's own directories"));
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
        let draft =
            shelf.reserve(len_bytes, true, link).map_err(|why| match why.strip_prefix("OOM ") {
                Some(why) if shelf.tiers.len() > 1 => {
                    refuse(&format!("does not fit into the hot tier ({why})"))
                }
                _ => why,
            })?;
        let draft =
            Draft { shelf: Arc::clone(shelf), path: draft, len_bytes, is_shared: true.into() };
        let sealed = draft.seal();
        drop(draft);
        // A refused file has one name again before its owner hears of it.
        shelf.remove_abandoned();
        Ok((sealed?, Source { path, file, before }))
    }

    /// A descriptor for a client that writes in place.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn writer(&self) -> Result<File, String> {
        self.is_shared.store(true, Ordering::Relaxed);
        OpenOptions::new()
            .read(true)
            .write(true)
            .open(&self.path)
            .map_err(|error| failed(&self.path, &error))
    }

    /// Writes bytes from `offset` on.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        if offset.saturating_add(bytes.len() as u64) > self.len_bytes {
            return Err(format!(
                "ERR these bytes would end behind the draft, which has {}",
                self.len_bytes
            ));
        }
        let written = OpenOptions::new()
            .write(true)
            .open(&self.path)
            .and_then(|file| file.write_all_at(bytes, offset));
        written.map_err(|error| failed(&self.path, &error))
    }

    /// Puts the file on the shelf as a new artifact. After a refusal the draft stays as it was.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn seal(&self) -> Result<Artifact, String> {
        let broken = |error: io::Error| failed(&self.path, &error);
        let file = File::open(&self.path).map_err(broken)?;
        let mode = file.metadata().map_err(broken)?.permissions();
        // From here on nobody opens it for writing anew.
        file.set_permissions(Permissions::from_mode(SEALED_MODE)).map_err(broken)?;
        let sealed = self.check_quiet(&file).and_then(|()| {
            let (id, crc32) = (ArtifactId(entropy::random_16()), crc32_of(&file).map_err(broken)?);
            self.shelve(&file, id).map(|()| Artifact { id, len_bytes: self.len_bytes, crc32 })
        });
        if sealed.is_err() {
            // A draft that stays read-only refuses further writes, and says so.
            let _ = file.set_permissions(mode);
        }
        sealed
    }

    fn check_quiet(&self, file: &File) -> Result<(), String> {
        let broken = |error: io::Error| failed(&self.path, &error);
        if self.is_shared.load(Ordering::Relaxed) && has_writers(file).map_err(broken)? {
            return Err(
                "ERR the file is still open or mapped for writing: close it, and try again"
                    .to_owned(),
            );
        }
        match file.metadata().map_err(broken)?.len() {
            len if len == self.len_bytes => Ok(()),
            len => Err(format!(
                "ERR the file had {} bytes, and has {len} now: its length must stay",
                self.len_bytes
            )),
        }
    }

    /// Puts a fetched file on the shelf.
    pub(super) fn finish(&self, id: ArtifactId) -> Result<(), String> {
        self.shelve(&File::open(&self.path).map_err(|error| failed(&self.path, &error))?, id)
    }

    fn shelve(&self, file: &File, id: ArtifactId) -> Result<(), String> {
        let broken = |error: io::Error| failed(&self.path, &error);
        // The long part of the sync holds up nobody else.
        file.sync_data().map_err(broken)?;
        let placed = put_in_place(file, &self.path, id);
        let mut index = self.shelf.index.lock();
        if let Err(error) = placed {
            index.abandon(self.path.with_file_name(id.to_string()));
            return Err(broken(error));
        }
        let tier = index.drafts.remove(&self.path).map_or(0, |(tier, _)| tier);
        index.files.insert(id, Entry::new(self.len_bytes, tier));
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let mut index = self.shelf.index.lock();
        if index.drafts.remove(&self.path).is_some() {
            index.abandon(std::mem::take(&mut self.path));
        }
    }
}

impl Source {
    /// Removes the file's former name, since a key has the file now.
    pub fn give_up(self) {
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
    }

    /// Gives the file back as it was, since no key will have it.
    pub fn give_back(self, shelf: &Shelf, sealed: ArtifactId) {
        shelf.remove(&[sealed], None);
        // Its owner can do the same.
        let _ = self.file.set_permissions(self.before.permissions());
    }
}

fn failed(path: &Path, error: &io::Error) -> String {
    let dir = path.parent().unwrap_or(path).display();
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::OutOfMemory => {
            format!("OOM {dir} has no room for the artifact ({error}): free space there")
        }
        _ => format!("ERR the artifact cannot be written in {dir}: {error}"),
    }
}
