//! Zero-copy reads for local clients. Each value is copied once into a sealed in-memory file, which
//! all readers map.
//!
//! Each reader gets its own descriptor with a shared lock. The kernel holds that lock until the
//! reader's last mapping is gone, so the node knows exactly when a file has no readers, even if
//! they crashed.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use cairn_store::{Value, ValueId};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

/// How long a file without readers stays cached.
const IDLE_RETENTION: Duration = Duration::from_secs(3);
/// Usage is rounded up to whole pages.
const PAGE_BYTES: u64 = 4096;
/// Write buffer size; values are stored in 16 KiB chunks.
const WRITE_BYTES: usize = 256 << 10;

/// Identifies the value that a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Source {
    /// A value in the pool with this UUID.
    Pool([u8; 16], ValueId),
    /// A value fetched from another node. Changes are not visible here, so each reader gets a new
    /// file.
    Fetched(u64),
}

/// A value's copy in a sealed file.
#[derive(Debug)]
pub(crate) struct MappedValue {
    pub(crate) len_bytes: u64,
    file: OnceLock<Result<File, String>>,
}

impl MappedValue {
    /// Whether the copy has finished, successfully or not.
    pub(crate) fn is_filled(&self) -> bool {
        self.file.get().is_some()
    }

    /// Copies the value into the file, or waits for the thread that is already doing so.
    pub(crate) fn fill(&self, value: Value<'_>) {
        self.file.get_or_init(|| sealed(value).map_err(|error| error.to_string()));
    }

    /// Opens a read-only descriptor for a new reader.
    pub(crate) fn open(&self) -> Result<File, String> {
        let file = self.file.get().ok_or("it was not copied")?.as_ref().map_err(String::clone)?;
        let own = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let own = own.map_err(|error| format!("/proc/self/fd: {error}"))?;
        own.try_lock_shared().map_err(|error| error.to_string())?;
        Ok(own)
    }

    fn has_readers(&self) -> bool {
        let Some(Ok(file)) = self.file.get() else { return false };
        file.try_lock().is_err() || file.unlock().is_err()
    }
}

fn sealed(value: Value<'_>) -> io::Result<File> {
    let file = memfd_create("cairn-value", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
    let (mut out, mut written) =
        (io::BufWriter::with_capacity(WRITE_BYTES, File::from(file)), Ok(()));
    let read = value.read(0..value.len(), |chunk| {
        if written.is_ok() {
            written = out.write_all(chunk);
        }
    });
    read.map_err(io::Error::other).and(written)?;
    let file = out.into_inner()?;
    fcntl_add_seals(
        &file,
        SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL,
    )?;
    Ok(file)
}

/// Capacity or usage of mapped values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MappedSize {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

/// The limit that one more file would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapLimit {
    Bytes,
    Files,
}

#[derive(Debug, Default)]
struct Files {
    /// Each file, with the time it was last requested or seen to have readers.
    all: HashMap<Source, (Arc<MappedValue>, Instant)>,
    bytes: u64,
}

impl Files {
    /// Drops files that have had no readers for `kept`.
    fn drop_unread(&mut self, now: Instant, kept: Duration) {
        self.all.retain(|_, (value, used)| {
            // Another reference means that a connection is about to open the file.
            if Arc::strong_count(value) > 1 || value.has_readers() {
                *used = now;
                return true;
            }
            let is_fresh = now.saturating_duration_since(*used) < kept;
            self.bytes -= if is_fresh { 0 } else { value.len_bytes.next_multiple_of(PAGE_BYTES) };
            is_fresh
        });
    }
}

/// All mapped values of a node.
#[derive(Debug, Default)]
pub struct Mapped(Mutex<Files>);

impl Mapped {
    /// Returns a value's file, if it has already been copied.
    pub(crate) fn find(&self, source: Source, now: Instant) -> Option<Arc<MappedValue>> {
        let mut files = self.0.lock();
        let (value, used) = files.all.get_mut(&source)?;
        *used = now;
        Some(Arc::clone(value)).filter(|value| matches!(value.file.get(), Some(Ok(_))))
    }

    /// Returns a value's file or reserves a new one, evicting files without readers if necessary.
    pub(crate) fn reserve(
        &self,
        (source, len_bytes): (Source, u64),
        capacity: MappedSize,
        now: Instant,
    ) -> Result<Arc<MappedValue>, MapLimit> {
        let (mut files, bytes) = (self.0.lock(), len_bytes.next_multiple_of(PAGE_BYTES));
        if let Some((value, _)) = files.all.get_mut(&source) {
            if matches!(value.file.get(), Some(Err(_))) {
                *value = Arc::new(MappedValue { len_bytes, file: OnceLock::new() });
            }
            return Ok(Arc::clone(value));
        }
        let exceeded_limit = |files: &Files| match () {
            () if files.bytes + bytes > capacity.bytes => Some(MapLimit::Bytes),
            () if files.all.len() as u64 >= capacity.files => Some(MapLimit::Files),
            () => None,
        };
        if exceeded_limit(&files).is_some() {
            files.drop_unread(now, Duration::ZERO);
            exceeded_limit(&files).map_or(Ok(()), Err)?;
        }
        let value = Arc::new(MappedValue { len_bytes, file: OnceLock::new() });
        files.all.insert(source, (Arc::clone(&value), now));
        files.bytes += bytes;
        Ok(value)
    }

    /// Frees the files whose last reader has been gone for a while.
    pub(crate) fn drop_idle(&self, now: Instant) {
        self.0.lock().drop_unread(now, IDLE_RETENTION);
    }

    /// Returns the number and total size of the files.
    pub(crate) fn usage(&self) -> MappedSize {
        let files = self.0.lock();
        MappedSize { bytes: files.bytes, files: files.all.len() as u64 }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use cairn_host::clock;

    use super::*;

    const CAPACITY: MappedSize = MappedSize { bytes: 2 * PAGE_BYTES, files: 10 };

    fn read(mapped: &Mapped, number: u64, capacity: MappedSize) -> Result<File, MapLimit> {
        let value = mapped.reserve((Source::Fetched(number), 5), capacity, clock::now())?;
        value.fill(Value::Inline(b"bytes"));
        Ok(value.open().expect("it was copied"))
    }

    #[test]
    fn a_reader_cannot_change_what_others_read() {
        let mapped = Mapped::default();
        let mut file = read(&mapped, 1, CAPACITY).expect("enough capacity");
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let reopened = File::options().write(true).open(path);
        assert!(
            reopened.and_then(|mut file| file.write(b"x").map(drop).or(file.set_len(0))).is_err()
        );
        let mut text = String::new();
        file.read_to_string(&mut text).expect("readable");
        assert_eq!(text, "bytes");
    }

    #[test]
    fn a_file_counts_until_its_last_reader_is_gone() {
        let mapped = Mapped::default();
        let readers =
            [1, 1, 2].map(|number| read(&mapped, number, CAPACITY).expect("enough capacity"));
        assert_eq!(read(&mapped, 3, CAPACITY).err(), Some(MapLimit::Bytes));
        assert_eq!(
            read(&mapped, 3, MappedSize { bytes: u64::MAX, files: 2 }).err(),
            Some(MapLimit::Files)
        );
        let [first, _second, third] = readers;
        // Another test may fork, and its child would share these descriptors for a moment.
        [first, third].iter().for_each(|file| file.unlock().expect("it was locked"));
        mapped.drop_idle(clock::now());
        assert_eq!(mapped.usage().files, 2, "the next reader may come soon");
        mapped.drop_idle(clock::now() + IDLE_RETENTION);
        assert_eq!((mapped.usage().files, mapped.usage().bytes), (1, PAGE_BYTES));
    }
}
