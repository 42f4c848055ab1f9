//! Atomic words shared between threads, grouped by cache line. They live on the heap, or in a
//! mapped file that outlives the process. They are only hints and are never synced.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::media::allocate;
use crate::media::huge_pages::{self, HUGE_PAGE_BYTES};
use crate::media::mmap::{Map, Sharing};

/// I/O buffer size.
const BUFFER_BYTES: usize = 256 << 10;

/// The words of one cache line.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Bucket(pub [AtomicU64; 8]);

/// A fixed number of buckets.
pub struct Cells(Backing);

enum Backing {
    Heap(Box<[Bucket]>),
    File(Map),
}

impl Cells {
    /// Allocates zeroed buckets on the heap.
    pub fn new(buckets: usize) -> Cells {
        Cells(Backing::Heap((0..buckets).map(|_| Bucket::default()).collect()))
    }

    /// Maps a file's buckets. The file must not be truncated while it is mapped.
    ///
    /// # Errors
    /// Any I/O error; [`io::ErrorKind::InvalidData`] for a file that is not made of buckets.
    pub fn map(file: &File) -> io::Result<Cells> {
        let len_bytes = buckets_in(file)? * size_of::<Bucket>();
        // A store into a hole on a full tmpfs would kill the process.
        allocate(file, 0, len_bytes as u64)?;
        let map = Map::reserve(len_bytes, HUGE_PAGE_BYTES as usize)?;
        map.map(file, 0, len_bytes as u64, Sharing::Shared)?;
        Ok(Cells(Backing::File(map)))
    }

    /// Reads a file's buckets into heap memory.
    ///
    /// # Errors
    /// As [`map`](Self::map).
    pub fn read(file: &File) -> io::Result<Cells> {
        let cells = Cells::new(buckets_in(file)?);
        let (mut reader, mut word) = (BufReader::with_capacity(BUFFER_BYTES, file), [0; 8]);
        for cell in cells.iter().flat_map(|bucket| &bucket.0) {
            reader.read_exact(&mut word)?;
            cell.store(u64::from_ne_bytes(word), Relaxed);
        }
        Ok(cells)
    }

    /// Writes a copy to a file. Other threads may modify words concurrently.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn write(&self, file: &File) -> io::Result<()> {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, file);
        for cell in self.iter().flat_map(|bucket| &bucket.0) {
            writer.write_all(&cell.load(Relaxed).to_ne_bytes())?;
        }
        writer.flush()
    }

    /// Requests huge pages for a mapped file, because access is random. Takes a few milliseconds.
    pub fn request_huge_pages(&self) {
        if let Backing::File(map) = &self.0 {
            huge_pages::collapse(map, 0, map.bytes() as u64);
        }
    }
}

fn buckets_in(file: &File) -> io::Result<usize> {
    let len_bytes = usize::try_from(file.metadata()?.len()).unwrap_or(0);
    match len_bytes > 0 && len_bytes.is_multiple_of(size_of::<Bucket>()) {
        true => Ok(len_bytes / size_of::<Bucket>()),
        false => Err(io::ErrorKind::InvalidData.into()),
    }
}

impl Deref for Cells {
    type Target = [Bucket];

    #[inline]
    fn deref(&self) -> &[Bucket] {
        match &self.0 {
            Backing::Heap(buckets) => buckets,
            // SAFETY: the mapping is page-aligned, readable and writable throughout, and lives as
            // long as `self`. Any bit pattern is a valid bucket, and all accesses are atomic.
            Backing::File(map) => unsafe {
                std::slice::from_raw_parts(map.base().cast(), map.bytes() / size_of::<Bucket>())
            },
        }
    }
}

impl std::fmt::Debug for Cells {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cells({} buckets)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Seek;

    use super::*;

    #[test]
    fn words_round_trip_through_a_mapped_or_read_file() {
        let mut file = tempfile::tempfile().unwrap();
        assert!(Cells::map(&file).is_err(), "it is empty");
        let cells = Cells::new(3);
        cells[2].0[7].store(5, Relaxed);
        cells.write(&file).unwrap();
        let mapped = Cells::map(&file).unwrap();
        mapped[0].0[1].store(mapped[2].0[7].load(Relaxed) + 1, Relaxed);
        file.rewind().unwrap();
        let read = Cells::read(&file).unwrap();
        assert_eq!((read.len(), read[0].0[1].load(Relaxed)), (3, 6));
    }
}
