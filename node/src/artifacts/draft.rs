//! A file until it is sealed: made for a client or for a fetch, or adopted from elsewhere on the hot tier's medium.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_protocol::Cause;
use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_store::media::{allocate, has_writers};
use rustix::fs::{AtFlags, CWD, fstatfs, linkat};

use super::checks::{Checks, Sums};
use super::shelf::{Asker, SEALED_MODE, Shelf, put_in_place};
use super::tiers::create;
use crate::ops::entropy;

/// The one place within the node's directory from which files are adopted. That directory is often a mount of its own.
const INCOMING: &str = "incoming";

/// File systems that hand a mapping on to another one beneath them: overlayfs and FUSE. Their leases do not know of it.
const STACKED: [u32; 2] = [0x794c_7630, 0x6573_5546];

const HAS_WRITERS: &str =
    "ERR the file is still open or mapped for writing: close it, and try again";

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
        let draft = shelf.reserve(len_bytes, true, link).map_err(|why| match Cause::of(&why) {
            Some(Cause::NoRoom) if shelf.tiers.len() > 1 => {
                refuse(&format!("does not fit into the hot tier ({})", super::reason(&why)))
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
        let sealed = self.shut_out_writers(&file).and_then(|()| {
            let sums = File::open(&self.path).and_then(|own| Sums::of(&own)).map_err(broken)?;
            self.check_len(sums.len_bytes())?;
            let (id, crc32) = (ArtifactId(entropy::random_16()), sums.crc32());
            self.finish(id, sums).map(|()| Artifact { id, len_bytes: self.len_bytes, crc32 })
        });
        if sealed.is_err() {
            // A draft that stays read-only refuses further writes, and says so.
            let _ = file.set_permissions(mode);
        }
        sealed
    }

    /// Makes sure that nobody can write to the draft any more. Where the kernel cannot tell, a copy takes its place.
    fn shut_out_writers(&self, file: &File) -> Result<(), String> {
        let broken = |error: io::Error| failed(&self.path, &error);
        let is_certain = !self.is_shared.load(Ordering::Relaxed)
            || match has_writers(file) {
                Ok(true) => return Err(HAS_WRITERS.to_owned()),
                Ok(false) => fstatfs(file).is_ok_and(|it| !STACKED.contains(&(it.f_type as u32))),
                Err(_) => false,
            };
        self.check_len(file.metadata().map_err(broken)?.len())?;
        if is_certain { Ok(()) } else { self.shelf.replace_with_copy(&self.path).map_err(broken) }
    }

    fn check_len(&self, len_bytes: u64) -> Result<(), String> {
        if len_bytes == self.len_bytes {
            return Ok(());
        }
        Err(format!(
            "ERR the file had {} bytes, and has {len_bytes} now: its length must stay",
            self.len_bytes
        ))
    }

    /// Puts the file on the shelf. `sums` are those of all its bytes.
    pub(super) fn finish(&self, id: ArtifactId, sums: Sums) -> Result<(), String> {
        let broken = |error: io::Error| failed(&self.path, &error);
        let file = File::open(&self.path).map_err(broken)?;
        // A former file of this artifact has left the index, and may still be losing its name.
        drop(self.shelf.naming.lock());
        if let Err(error) = put_in_place(&file, &self.path, id) {
            let named = self.path.with_file_name(id.to_string());
            self.shelf.abandon(&self.shelf.naming.lock(), &named);
            return Err(broken(error));
        }
        self.shelf.enter(&self.path, id, Checks::proven(&file, sums));
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let mut index = self.shelf.index.lock();
        if index.drafts.remove(&self.path).is_some() {
            index.abandoned.push(std::mem::take(&mut self.path));
        }
    }
}

impl Source {
    /// Removes the file's former name, since a key has the file now.
    pub fn give_up(self, shelf: &Shelf, sealed: ArtifactId) {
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
        // The file's first reader need not read it through again for that.
        if let Ok(Some((file, checks))) = shelf.open_file(sealed, Asker::Scrub)
            && file.metadata().is_ok_and(|now| now.modified().ok() == self.before.modified().ok())
        {
            checks.note_renamed(&file);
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
