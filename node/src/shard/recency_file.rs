//! The file beside a pool that keeps its record of use over a restart.
//!
//! In memory the record lies in the file itself. On a disk a store into a mapped page could wait for the disk, and no
//! read may do that: there the file is a copy.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::PathBuf;

use cairn_store::{Bucket, Cells};

use crate::ops::host;

/// The place of that file.
#[derive(Clone, Debug)]
pub struct RecencyFile(PathBuf);

impl RecencyFile {
    /// The file at `path`.
    pub fn new(path: PathBuf) -> RecencyFile {
        RecencyFile(path)
    }

    /// The cells that the last process has left: in place if `is_in_memory`, else a copy. None if there are none, or more
    /// than `most_bytes`.
    pub fn open(&self, is_in_memory: bool, most_bytes: u64) -> Option<Cells> {
        let _ = std::fs::remove_file(self.draft());
        let file = OpenOptions::new().read(true).write(true).open(&self.0).ok()?;
        file.metadata().ok().filter(|found| found.len() <= most_bytes)?;
        if is_in_memory { Cells::map(&file) } else { Cells::read(&file) }.ok()
    }

    /// Maps a new file of `len` empty buckets, which is to be [put](Self::put) in place.
    ///
    /// # Errors
    /// The system's, or the medium would not have `spare_bytes` left.
    pub fn create(&self, len: usize, spare_bytes: u64) -> io::Result<Cells> {
        self.with_draft(len, spare_bytes, |file| {
            file.set_len((len * size_of::<Bucket>()) as u64)?;
            Cells::map(file)
        })
    }

    /// Has the new file take the place of the old one.
    ///
    /// # Errors
    /// The system's.
    pub fn put(&self) -> io::Result<()> {
        std::fs::rename(self.draft(), &self.0)
    }

    /// Has a copy of `cells` take the place of the file.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub fn save(&self, cells: &Cells, spare_bytes: u64) -> io::Result<()> {
        self.with_draft(cells.len(), spare_bytes, |file| cells.write(file))?;
        self.put()
    }

    /// Removes it, if it is there.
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
        // An old draft may still be mapped, so it must not be cut.
        let _ = std::fs::remove_file(&draft);
        let folder = draft.parent().ok_or(io::ErrorKind::NotFound)?;
        if host::free_bytes(folder)? < len_bytes + spare_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&draft)?;
        fill(&file).inspect_err(|_| drop(std::fs::remove_file(&draft)))
    }
}
