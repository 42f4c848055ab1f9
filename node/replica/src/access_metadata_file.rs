//! The file beside a pool that preserves its access metadata across restarts.
//!
//! On memory-backed storage the metadata is mapped from the file. On a disk the file is a copy,
//! because a store to a mapped page could block on I/O, which reads must not.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::PathBuf;

use cairn_host::host;
use cairn_store::{Bucket, Cells};

/// The path of the access metadata file.
#[derive(Clone, Debug)]
pub struct RecencyFile(PathBuf);

impl RecencyFile {
    /// Creates a handle for the file at `path`, without opening it.
    pub fn new(path: PathBuf) -> RecencyFile {
        RecencyFile(path)
    }

    /// Loads the access metadata of the previous process: mapped if `is_in_memory`, else copied.
    /// Returns `None` if the file is missing or exceeds `most_bytes`.
    pub fn open(&self, is_in_memory: bool, most_bytes: u64) -> Option<Cells> {
        let _ = std::fs::remove_file(self.draft());
        let file = OpenOptions::new().read(true).write(true).open(&self.0).ok()?;
        file.metadata().ok().filter(|found| found.len() <= most_bytes)?;
        if is_in_memory { Cells::map(&file) } else { Cells::read(&file) }.ok()
    }

    /// Maps a new file of `len` empty buckets, to be [installed](Self::install) later.
    ///
    /// # Errors
    /// I/O errors, or less than `spare_bytes` would stay free.
    pub fn create(&self, len: usize, spare_bytes: u64) -> io::Result<Cells> {
        self.with_draft(len, spare_bytes, |file| {
            file.set_len((len * size_of::<Bucket>()) as u64)?;
            Cells::map(file)
        })
    }

    /// Replaces the old file with the new one.
    ///
    /// # Errors
    /// I/O errors.
    pub fn install(&self) -> io::Result<()> {
        std::fs::rename(self.draft(), &self.0)
    }

    /// Replaces the file with a copy of `cells`.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub fn save(&self, cells: &Cells, spare_bytes: u64) -> io::Result<()> {
        self.with_draft(cells.len(), spare_bytes, |file| cells.write(file))?;
        self.install()
    }

    /// Deletes the file and its temporary copy, if they exist.
    pub fn remove(&self) {
        for path in [&self.0, &self.draft()] {
            let _ = std::fs::remove_file(path);
        }
    }

    fn draft(&self) -> PathBuf {
        self.0.with_added_extension("new")
    }

    fn with_draft<T>(
        &self,
        len: usize,
        spare_bytes: u64,
        fill: impl FnOnce(&File) -> io::Result<T>,
    ) -> io::Result<T> {
        let (draft, len_bytes) = (self.draft(), (len * size_of::<Bucket>()) as u64);
        // An old temporary file may still be mapped, so unlink it rather than truncate it.
        let _ = std::fs::remove_file(&draft);
        let folder = draft.parent().ok_or(io::ErrorKind::NotFound)?;
        if host::free_bytes(folder)? < len_bytes + spare_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&draft)?;
        fill(&file).inspect_err(|_| drop(std::fs::remove_file(&draft)))
    }
}
