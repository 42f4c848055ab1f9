//! The receiver: a file that becomes a pool only at the end.
//!
//! State after a crash at each step:
//! 1. While chunks arrive, the first superblock's location holds the progress and the second is
//!    blank. The file cannot be opened as a pool; [`Import::resume`] continues it.
//! 2. While [`Import::finish`] corrects the slab records after its walk, it is neither a pool nor
//!    resumable.
//! 3. Once the superblocks are written, after a fence, it is a complete pool or still none, under a
//!    temporary name.
//! 4. After the rename by [`Imported::install`], either the old or the new pool is in place.

use super::chunk::{self, Slab};
use super::{Head, Result, TransferError, word};
use crate::alloc::{slab_at, slab_record};
use crate::check::{self, ImportedSlab, Report};
use crate::error::{Corrupt, StoreError};
use crate::layout::pool::{
    EXTENT, PAGE, RECORD, RECORDS_PER_EXTENT_BYTES, SLAB, SLABS_PER_EXTENT, SUPERBLOCK_AT,
    extent_at, file_bytes, record_at, records_at,
};
use crate::layout::transfer::{SLABS_PER_CHUNK, VERSION, progress};
use crate::media::{FileMedia, free_bytes_in};
use crate::persist::Mem;
use crate::pool::{PoolOptions, Superblock, rename_durably};
use std::path::Path;
use std::sync::Arc;

/// Chunks between syncs on disk, and so the most that a resume must request again.
const CHUNKS_PER_SYNC: u64 = 64;

/// A pool being received.
pub struct Import {
    mem: Arc<Mem>,
    head: Head,
    head_crc: u32,
    next: u64,
    uuid: [u8; 16],
    /// In a sparse import, the slab at which the reserved space ends; 0 after a resume.
    reserved_upto: u64,
    is_resumable: bool,
}

/// A fully received pool, still under its temporary name.
pub struct Imported {
    mem: Arc<Mem>,
    head: Head,
    report: Report,
}

impl Import {
    /// Starts a new import at `path`, replacing any file there, and allocates its space, unless
    /// [`Import::filler`] does. `capacity_bytes` limits its size and `new_uuid` becomes its identity; the hash key
    /// comes with the data.
    ///
    /// # Errors
    /// [`TransferError::NoSpace`], [`TransferError::DiskFull`]; [`TransferError::Store`] when the
    /// medium fails.
    pub fn begin(path: &Path, head: Head, options: &PoolOptions) -> Result<Import> {
        check_capacity(&head, options)?;
        match std::fs::remove_file(path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                let operation = format!("removing an unfinished {}", path.display());
                return Err(StoreError::io(operation, e).into());
            }
            _ => {}
        }
        check_disk(path, &head)?;
        // Release the allocated space on failure.
        Import::begin_on(open(path, &head)?, head, options)
            .inspect_err(|_| drop(std::fs::remove_file(path)))
    }

    /// Resumes the import at `path` if it has valid progress for this head, or else starts over.
    /// See [`Import::next_chunk`].
    ///
    /// # Errors
    /// As [`Import::begin`].
    pub fn resume(path: &Path, head: Head, options: &PoolOptions) -> Result<Import> {
        if path.exists() {
            check_capacity(&head, options)?;
            if let Some(import) = Import::resume_on(open(path, &head)?, head.clone(), options)? {
                return Ok(import);
            }
        }
        Import::begin(path, head, options)
    }

    /// Like [`Import::begin`], but on an empty medium.
    ///
    /// # Errors
    /// As [`Import::begin`].
    pub fn begin_on(mem: Arc<Mem>, head: Head, options: &PoolOptions) -> Result<Import> {
        check_capacity(&head, options)?;
        let mut backed: Vec<_> = SUPERBLOCK_AT.into_iter().map(|at| (at, PAGE)).collect();
        let reserved_upto = match mem.media().holes() {
            Some(_) => head.sparse_slabs().unwrap_or(0),
            None => head.state().extents * SLABS_PER_EXTENT,
        };
        for extent in 0..head.state().extents {
            backed.push((records_at(extent), RECORDS_PER_EXTENT_BYTES));
            let bytes = (reserved_upto * SLAB).saturating_sub(extent * EXTENT).min(EXTENT);
            if bytes > 0 {
                backed.push((extent_at(extent), bytes));
            }
        }
        mem.grow(file_bytes(head.state().extents), &backed)?;
        let uuid = options.new_uuid;
        let import = Import {
            mem,
            head_crc: head.crc(),
            head,
            next: 0,
            uuid,
            reserved_upto,
            is_resumable: true,
        };
        import.record_progress()?;
        Ok(import)
    }

    /// Resumes an import on a medium. Returns `None` unless it holds part of this pool.
    ///
    /// # Errors
    /// As [`Import::begin`].
    pub fn resume_on(mem: Arc<Mem>, head: Head, options: &PoolOptions) -> Result<Option<Import>> {
        check_capacity(&head, options)?;
        if mem.media().len() != file_bytes(head.state().extents) {
            return Ok(None);
        }
        let Some(next) = read_progress(&mem, &head)? else { return Ok(None) };
        let uuid = options.new_uuid;
        Ok(Some(Import {
            mem,
            head_crc: head.crc(),
            head,
            next,
            uuid,
            reserved_upto: 0,
            is_resumable: true,
        }))
    }

    /// Whether the pool is in RAM and has no holes in the end. Allocating that takes a third of a
    /// transfer's time, so it is not done first.
    fn is_filled_later(&self) -> bool {
        self.mem.media().holes().is_some() && self.head.sparse_slabs().is_none()
    }

    /// Returns optional work for another thread, which allocates the pages ahead of the chunks.
    pub fn filler(&self) -> Option<impl FnOnce() + Send + use<>> {
        let (mem, extents) = (Arc::downgrade(&self.mem), self.head.state().extents);
        self.is_filled_later().then_some(move || {
            for (extent, mem) in (0..extents).map_while(|it| Some((it, mem.upgrade()?))) {
                mem.media().holes().inspect(|holes| holes.fill(extent_at(extent), EXTENT));
            }
        })
    }

    /// Omits the periodic syncs on disk, so that writeback overlaps with receiving.
    #[must_use]
    pub fn without_resume(self) -> Import {
        Import { is_resumable: false, ..self }
    }

    /// The next expected chunk; equals the chunk count when complete.
    pub fn next_chunk(&self) -> u64 {
        self.next
    }

    /// The head of the pool being received.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Validates and stores a chunk. Duplicates are ignored.
    ///
    /// # Errors
    /// [`TransferError::Corrupt`], [`TransferError::OutOfOrder`]: nothing has changed; [`TransferError::Store`] when the medium failed: final.
    pub fn put(&mut self, number: u64, bytes: &[u8]) -> Result<()> {
        let given = number;
        if number > self.next || number >= self.head.chunks() {
            return Err(TransferError::OutOfOrder { wanted: self.next, given });
        }
        let slabs = chunk::parse(bytes, number, self.head_crc, self.head.epoch().0)?;
        if number < self.next {
            return Ok(());
        }
        if self.is_filled_later() {
            let first = chunk::slabs_of(number).start;
            self.mem.preallocate(&[(slab_at(first), SLABS_PER_CHUNK * SLAB)])?;
        }
        for number in chunk::slabs_of(number) {
            match slabs.iter().find(|slab| slab.slab == number) {
                Some(slab) => self.put_slab(slab)?,
                None => {
                    // An earlier run may have written this slab and torn its record.
                    self.wipe_record(number)?;
                    self.leave_hole(number)?;
                }
            }
        }
        self.next += 1;
        if self.mem.medium().is_memory()
            || self.is_resumable && self.next.is_multiple_of(CHUNKS_PER_SYNC)
        {
            self.sync()?;
        }
        Ok(())
    }

    /// Syncs the received chunks and records the progress, so that a resume does not request them
    /// again. Runs periodically; call it for a clean stop.
    ///
    /// # Errors
    /// [`TransferError::Store`] when the medium failed: final.
    pub fn sync(&self) -> Result<()> {
        self.mem.fence()?;
        self.record_progress()
    }

    /// Stores a slab and marks all its received blocks as in use. [`Import::finish`] later frees
    /// the unreachable ones.
    fn put_slab(&self, slab: &Slab<'_>) -> Result<()> {
        if self.mem.media().holes().is_some() && !self.is_filled_later() {
            // A store into a hole would kill the process if the file system is full.
            self.mem.preallocate(&[(slab_at(slab.slab), SLAB)])?;
        }
        for (at, block) in slab.blocks() {
            self.mem.store(at, block)?;
        }
        self.mem.flush(slab_at(slab.slab), SLAB);
        slab_record::write(&self.mem, slab.slab, 0, self.head.epoch().0, slab.class, &slab.bits)?;
        Ok(())
    }

    /// In a sparse import, moves a free slab's pages to the end of the reserved space. The slabs
    /// still to come thus keep their space, which concurrent imports could otherwise take.
    fn leave_hole(&mut self, slab: u64) -> Result<()> {
        let Some(holes) = self.head.sparse_slabs().and(self.mem.media().holes()) else {
            return Ok(());
        };
        holes.punch(slab_at(slab), SLAB);
        if (slab + 1..self.head.state().extents * SLABS_PER_EXTENT).contains(&self.reserved_upto) {
            self.mem.preallocate(&[(slab_at(self.reserved_upto), SLAB)])?;
            self.reserved_upto += 1;
        }
        Ok(())
    }

    /// Records the progress, which the next fence makes durable.
    fn record_progress(&self) -> Result<()> {
        self.mem.store(SUPERBLOCK_AT[0], &progress_bytes(&self.head, self.next))?;
        self.mem.flush(SUPERBLOCK_AT[0], progress::LEN as u64);
        Ok(())
    }

    /// Turns the received data into a pool: walks it, verifying every checksum, frees the
    /// unreachable blocks, and writes the superblocks. `seen` receives the keys walked so far and
    /// the total.
    ///
    /// # Errors
    /// [`TransferError::Incomplete`]; [`TransferError::Store`] if the data is corrupt, in which
    /// case a resume starts over, or if the storage failed.
    pub fn finish(self, seen: &mut dyn FnMut(u64, u64)) -> Result<Imported> {
        if self.next < self.head.chunks() {
            let chunks = self.head.chunks();
            return Err(TransferError::Incomplete { wanted: self.next, chunks });
        }
        let walked = self.walk(seen);
        // Disable resuming before rewriting slab records: a crash could tear a record, which a
        // resumed import would mistake for corruption.
        self.clear_progress()?;
        let (report, slabs) = walked?;
        slabs.iter().try_for_each(|slab| self.mark(slab))?;
        self.mem.fence()?;
        let state = Superblock { uuid: self.uuid, sequence: 1, ..self.head.state().clone() };
        state.write(&self.mem, 1)?;
        Superblock { sequence: 2, ..state }.write(&self.mem, 0)?;
        Ok(Imported { mem: self.mem, head: self.head, report })
    }

    /// Checks the received pool. Returns the slabs with unreachable blocks.
    fn walk(&self, seen: &mut dyn FnMut(u64, u64)) -> Result<(Report, Vec<ImportedSlab>)> {
        let (report, slabs) = check::check_imported(self.mem.clone(), self.head.state(), seen)?;
        match report.problems.first() {
            None => Ok((report, slabs)),
            Some(first) => Err(TransferError::Store(StoreError::Corrupt(Corrupt {
                what: format!(
                    "the pool that a peer sent failed verification ({} problems, the first: {first})",
                    report.problem_count
                ),
                offset: 0,
                path: self.mem.media().path().map(Into::into),
            }))),
        }
    }

    /// Marks only a slab's reachable blocks as in use.
    fn mark(&self, slab: &ImportedSlab) -> Result<()> {
        if slab.needed.iter().all(|&word| word == 0) {
            return self.wipe_record(slab.number);
        }
        let epoch = self.head.epoch().0;
        slab_record::write(&self.mem, slab.number, 0, epoch, slab.class, &slab.needed)?;
        Ok(())
    }

    fn wipe_record(&self, slab: u64) -> Result<()> {
        let at = record_at(slab, 0);
        if self.mem.bytes(at, RECORD)?.iter().all(|&byte| byte == 0) {
            return Ok(());
        }
        self.mem.store(at, &[0; RECORD])?;
        self.mem.flush(at, RECORD as u64);
        Ok(())
    }

    /// Clears the progress, so that a resume starts over.
    fn clear_progress(&self) -> Result<()> {
        self.mem.store(SUPERBLOCK_AT[0], &[0; progress::LEN])?;
        self.mem.flush(SUPERBLOCK_AT[0], progress::LEN as u64);
        self.mem.fence()?;
        Ok(())
    }
}

impl Imported {
    /// The head of the received pool.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The result of the check.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Renames the received pool over the pool at `over`, which must be in the same directory. A
    /// store that has the old pool open keeps using the old file.
    ///
    /// # Errors
    /// [`TransferError::Store`] if the rename fails or the medium is not a file.
    pub fn install(self, over: &Path) -> Result<()> {
        let path = self.mem.media().path().map(Path::to_path_buf).unwrap_or_default();
        drop(self.mem);
        rename_durably(&path, over).map_err(|e| {
            let operation = format!("renaming {} to {}", path.display(), over.display());
            StoreError::io(operation, e).into()
        })
    }
}

fn check_capacity(head: &Head, options: &PoolOptions) -> Result<()> {
    let (need_bytes, have_bytes) = (head.pool_bytes(), options.capacity_bytes);
    if need_bytes > have_bytes {
        return Err(TransferError::NoSpace { need_bytes, have_bytes });
    }
    Ok(())
}

/// Checks the free space before allocating, since the file system is shared.
fn check_disk(path: &Path, head: &Head) -> Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let have_bytes = free_bytes_in(dir)
        .map_err(|e| StoreError::io(format!("querying the free space in {}", dir.display()), e))?;
    let need_bytes = head.space_bytes();
    if need_bytes > have_bytes {
        return Err(TransferError::DiskFull { need_bytes, have_bytes, path: path.to_path_buf() });
    }
    Ok(())
}

/// Maps the file of an import.
fn open(path: &Path, head: &Head) -> Result<Arc<Mem>> {
    let (media, _) = FileMedia::open(path, file_bytes(head.state().extents))?;
    Ok(Arc::new(Mem::new(Box::new(media))))
}

fn progress_bytes(head: &Head, next: u64) -> [u8; progress::LEN] {
    let mut bytes = [0; progress::LEN];
    bytes[..8].copy_from_slice(&progress::MAGIC);
    bytes[progress::VERSION..progress::CRC].copy_from_slice(&VERSION.to_le_bytes());
    bytes[progress::UUID..progress::UUID + 16].copy_from_slice(&head.state().uuid);
    for (at, value) in [(progress::HEAD_CRC, u64::from(head.crc())), (progress::NEXT, next)] {
        bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes);
    bytes[progress::CRC..progress::CRC + 4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns how many chunks of `head` the medium holds, or `None` without a matching progress
/// marker.
fn read_progress(mem: &Mem, head: &Head) -> Result<Option<u64>> {
    let bytes = mem.bytes(SUPERBLOCK_AT[0], progress::LEN)?;
    let next = word(bytes, progress::NEXT).min(head.chunks());
    Ok((bytes == progress_bytes(head, next)).then_some(next))
}
