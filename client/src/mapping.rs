//! Zero-copy reads: maps the file that a node on this machine keeps for a value.

use std::fmt;
use std::fs::File;
use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;

use memmap2::{Mmap, MmapMut};
use rustix::fs::{SealFlags, fcntl_get_seals};

use crate::artifact_cache;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::dedicated_connections::{run_id, server_info};
use crate::error::{Error, io_error};
use crate::fd_passing::FileConnection;

/// The bytes of a string or artifact, from [`Client::map`]. They are page-aligned, and outlive the
/// key, the client and the node.
pub struct Mapping {
    bytes: Mmap,
    is_zero_copy: bool,
}

impl Client {
    /// Maps the key's string or artifact into memory, [without a copy](crate#zero-copy-reads) if
    /// the node is on this machine. Returns `None` if the key is missing.
    ///
    /// # Errors
    /// See [`Error`]. The code is `WRONGTYPE` for other types, and `CHANGED` if an artifact is
    /// replaced while it is being copied. The local cache fails if its disk is full, or if
    /// `CAIRN_CACHE_DIR` or `CAIRN_CACHE_SIZE` is unusable.
    pub async fn map(&self, key: impl AsRef<[u8]>) -> Result<Option<Mapping>, Error> {
        let key = key.as_ref();
        let file = if self.options().address.starts_with('/') {
            self.open_file(key).await?
        } else if let Some(local) = self.discover_socket().await
            && let Ok(file) = local.request(self, key).await
        {
            file
        } else {
            return self.download(key).await;
        };
        let Some(file) = file else { return Ok(None) };
        match map_if_immutable(&file, false).map_err(io_error)? {
            Some(bytes) => Ok(Some(Mapping { bytes, is_zero_copy: true })),
            None => {
                tracing::warn!("copying an artifact whose file is writable or has a hard link");
                self.download(key).await
            }
        }
    }

    /// Connects to the Unix socket of the node that the client reaches over TCP, if possible.
    async fn discover_socket(&self) -> Option<FileConnection> {
        let tcp = self.connection().await.ok()?;
        // A remote server must not choose which local socket receives the password.
        if !is_loopback(self.hosts().address(tcp.host)) {
            return None;
        }
        let discovering = async {
            let (path, wanted) = tokio::join!(server_info(&tcp, "unixsocket"), run_id(&tcp));
            let path = path.filter(|path| !path.is_empty())?;
            let local = FileConnection::open(&path, self.options()).await.ok()?;
            // For a node in a container, the same path may lead to another node here.
            (run_id(&local.connection).await? == wanted?).then_some(local)
        };
        tokio::time::timeout(self.options().connect_timeout, discovering).await.ok()?
    }

    /// Copies the value into the local cache, or else into anonymous memory, which is aligned like a
    /// mapped file.
    async fn download(&self, key: &[u8]) -> Result<Option<Mapping>, Error> {
        let mut copy;
        match self.call_slow::<Option<Vec<u8>>>(Cmd::new("GET").arg(key)).await {
            Err(error) if error.code() == Some("WRONGTYPE") => {
                let Some(artifact) = self.artifact(key).await? else { return Ok(None) };
                if let Some(file) = artifact_cache::fetch(&artifact).await? {
                    let bytes = map_if_immutable(&file, true).map_err(io_error)?;
                    return Ok(bytes.map(|bytes| Mapping { bytes, is_zero_copy: false }));
                }
                let len_bytes = usize::try_from(artifact.len_bytes).unwrap_or(usize::MAX);
                copy = MmapMut::map_anon(len_bytes).map_err(io_error)?;
                artifact.copy_to(Cursor::new(&mut copy[..])).await?;
            }
            string => {
                let Some(string) = string? else { return Ok(None) };
                copy = MmapMut::map_anon(string.len()).map_err(io_error)?;
                copy.copy_from_slice(&string);
            }
        }
        Ok(Some(Mapping { bytes: copy.make_read_only().map_err(io_error)?, is_zero_copy: false }))
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

/// Maps a file from the local cache or from CAIRN.MAP, unless it could be written or truncated.
#[expect(unsafe_code)]
fn map_if_immutable(file: &File, is_cached: bool) -> io::Result<Option<Mmap>> {
    let is_sealed =
        fcntl_get_seals(file).is_ok_and(|it| it.contains(SealFlags::WRITE | SealFlags::SHRINK));
    let metadata = file.metadata()?;
    let is_protected = metadata.permissions().readonly() && metadata.nlink() <= 1;
    if !is_sealed && !is_protected && !is_cached {
        return Ok(None);
    }
    // SAFETY: the file must neither change nor shrink while it is mapped.
    // 1. A string's file is sealed. The kernel refuses both to everyone, and seals are permanent.
    // 2. An artifact's file cannot be sealed. The node publishes it only once it has no writers, and
    //    then only renames or unlinks it. It has no write permission and no name outside the node's
    //    private directory. As with a shared library, root and its owner are trusted not to force it.
    // 3. A cached file is in this user's private directory, and likewise only renamed or unlinked.
    // 4. The length is the file's own, read after these checks, so no page lies beyond its end.
    unsafe { Mmap::map(file) }.map(Some)
}

impl Mapping {
    /// Whether the memory is the node's own, as opposed to a copy.
    #[must_use]
    pub fn is_zero_copy(&self) -> bool {
        self.is_zero_copy
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Mapping {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Mapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mapping")
            .field("len_bytes", &self.len())
            .field("is_zero_copy", &self.is_zero_copy)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, fcntl_add_seals, memfd_create};

    use super::*;

    #[test]
    fn a_writable_file_needs_both_seals() -> io::Result<()> {
        let (write, shrink) = (SealFlags::WRITE, SealFlags::SHRINK);
        for (seals, wanted) in [(write, false), (shrink, false), (write | shrink, true)] {
            let file = File::from(memfd_create("test", MemfdFlags::ALLOW_SEALING)?);
            fcntl_add_seals(&file, seals)?;
            assert_eq!(map_if_immutable(&file, false)?.is_some(), wanted, "{seals:?}");
        }
        Ok(())
    }

    #[test]
    fn only_loopback_addresses_are_local() {
        assert!(["localhost:1", "127.0.0.1:1", "[::1]:1"].into_iter().all(is_loopback));
        assert!(!["localhost.example:1", "192.0.2.1:1"].into_iter().any(is_loopback));
    }
}
