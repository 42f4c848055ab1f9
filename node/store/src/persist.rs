//! Store, flush, fence: the only module that accesses mapped bytes and orders their persistence.
//!
//! Access rules:
//! - A block born in the current epoch is written only by the shard's writer, which holds the pool
//!   exclusively (`&mut`), so the live tree has no concurrent reader.
//! - A block of a sealed epoch is immutable, except for its four CRC bytes. The checkpointer fills
//!   those in, and nothing else reads them until the block is loaded from storage.
//! - Once the pool is open, only the checkpointer accesses slab records and superblocks.

use crate::error::{Result, StoreError};
use crate::layout::pool::{BIRTH_MASK, BLOCK_CRC, CLASS_BY_WORDS, CLASS_BYTES, HEADER};
use crate::media::{Media, Medium, non_temporal_copy};
use crate::paging::RecentReads;
use cairn_protocol::checksum::{Checksums, update};
use std::panic::Location;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The mapped bytes of one pool.
pub struct Mem {
    media: Box<dyn Media>,
    base: *mut u8,
    /// The medium's length, cached next to `base` so that a bounds check costs one load.
    len: AtomicU64,
    /// Whether the medium needs explicit flushes. Other media track dirty pages themselves.
    needs_flushes: bool,
    failed: AtomicBool,
    /// Blocks below this offset need no verification: they were verified, or written by this
    /// process.
    verified_below: AtomicU64,
    /// Blocks below this offset need no check at all: `verified_below`, or 0 while the pool is paged.
    trusted_below: AtomicU64,
    /// The size of the page cache if the pool exceeds it, and otherwise 0.
    cache_bytes: AtomicU64,
    pub(crate) recent_reads: RecentReads,
    /// The extra capacity of a pool on disk, in eighths of its limit.
    pub(crate) spare_eighths: AtomicU64,
    /// Held while `trusted_below` is derived.
    trust_update: parking_lot::Mutex<()>,
    /// Blocks born up to this epoch have a checksum.
    before: AtomicU64,
    /// The epoch that is being written.
    now: AtomicU64,
    /// Held while the writer reads or zeroes slab records, the checkpointer writes or zeroes them,
    /// or the file is truncated.
    pub(crate) records: parking_lot::Mutex<()>,
}

// SAFETY: the medium is Send and Sync; `base` is its mapping, valid while the medium lives; the
// module's access rules govern concurrent use.
unsafe impl Send for Mem {}
// SAFETY: as for Send.
unsafe impl Sync for Mem {}

impl Mem {
    /// Takes ownership of a medium.
    pub fn new(media: Box<dyn Media>) -> Mem {
        let (base, len) = (media.base(), AtomicU64::new(media.len()));
        let failed = AtomicBool::new(false);
        let needs_flushes = matches!(media.medium(), Medium::Dax | Medium::Crash);
        Mem {
            media,
            base,
            len,
            needs_flushes,
            failed,
            verified_below: AtomicU64::new(u64::MAX),
            trusted_below: AtomicU64::new(u64::MAX),
            cache_bytes: AtomicU64::new(0),
            recent_reads: RecentReads::default(),
            spare_eighths: AtomicU64::new(0),
            trust_update: parking_lot::Mutex::new(()),
            before: AtomicU64::new(0),
            now: AtomicU64::new(u64::MAX),
            records: parking_lot::Mutex::new(()),
        }
    }

    /// The underlying medium.
    pub fn media(&self) -> &dyn Media {
        &*self.media
    }

    /// The kind of storage, which determines durability.
    pub fn medium(&self) -> Medium {
        self.media.medium()
    }

    /// Grows the medium: [`Media::grow`].
    ///
    /// # Errors
    /// As [`Media::grow`].
    pub(crate) fn grow(&self, file_bytes: u64, backed: &[(u64, u64)]) -> Result<()> {
        self.media.grow(file_bytes, backed)?;
        self.len.store(self.media.len(), Ordering::Release);
        Ok(())
    }

    /// Preallocates space past the end: [`Media::preallocate`].
    ///
    /// # Errors
    /// As [`Media::preallocate`].
    pub(crate) fn preallocate(&self, ahead: &[(u64, u64)]) -> Result<()> {
        self.media.preallocate(ahead)
    }

    /// Truncates the medium to `file_bytes`: [`Media::shrink`]. Nothing past that may be
    /// referenced.
    ///
    /// # Errors
    /// As [`Media::shrink`].
    pub(crate) fn shrink(&self, file_bytes: u64) -> Result<()> {
        let _records = self.records.lock();
        self.len.fetch_min(file_bytes, Ordering::AcqRel);
        let shrunk = self.media.shrink(file_bytes);
        self.len.store(self.media.len(), Ordering::Release);
        shrunk
    }

    // Every access goes through here. The error is built out of line to keep this small enough to
    // inline.
    #[inline(always)]
    fn checked_ptr(&self, offset: u64, len: usize) -> Result<*mut u8> {
        let end = offset.checked_add(len as u64);
        if end.is_none_or(|end| end > self.len.load(Ordering::Acquire)) {
            return Err(out_of_bounds(offset, len));
        }
        // SAFETY: offset + len is inside the mapping, which is one allocation.
        Ok(unsafe { self.base.add(offset as usize) })
    }

    /// Returns the bytes at `offset`, which must be in a block's body, a superblock or a slab
    /// record.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline(always)]
    pub fn bytes(&self, offset: u64, len: usize) -> Result<&[u8]> {
        let at = self.checked_ptr(offset, len)?;
        // SAFETY: in bounds (checked); u8 needs no alignment and has no invalid values; by the
        // rules above nobody writes these bytes while a reader may hold them.
        Ok(unsafe { std::slice::from_raw_parts(at, len) })
    }

    /// Reads the little-endian word at `offset`, which may be unaligned in a corrupt pool.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline(always)]
    pub fn word(&self, offset: u64) -> Result<u64> {
        let at = self.checked_ptr(offset, 8)?;
        // SAFETY: in bounds (checked); an unaligned read of plain bytes; not written meanwhile.
        Ok(u64::from_le(unsafe { at.cast::<u64>().read_unaligned() }))
    }

    /// The little-endian half word at `offset`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline(always)]
    pub fn half(&self, offset: u64) -> Result<u32> {
        let at = self.checked_ptr(offset, 4)?;
        // SAFETY: as for `word`.
        Ok(u32::from_le(unsafe { at.cast::<u32>().read_unaligned() }))
    }

    /// Stores bytes. Only for blocks of the current epoch (writer), and superblocks and slab
    /// records (checkpointer).
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline]
    pub(crate) fn store(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        #[cfg(debug_assertions)]
        crate::kill_points::before_store();
        let at = self.checked_ptr(offset, bytes.len())?;
        // SAFETY: in bounds (checked), and the caller owns the block by the module's access rules.
        // The ranges cannot overlap, since no `&[u8]` ever refers to a block being written.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), at, bytes.len()) };
        Ok(())
    }

    /// Stores a little-endian word, as [`Mem::store`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline]
    pub(crate) fn store_word(&self, offset: u64, word: u64) -> Result<()> {
        #[cfg(debug_assertions)]
        crate::kill_points::before_store();
        let at = self.checked_ptr(offset, 8)?;
        // SAFETY: as for `store`.
        unsafe { at.cast::<u64>().write_unaligned(word.to_le()) };
        Ok(())
    }

    /// Stores a little-endian half word, as [`Mem::store`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline]
    pub(crate) fn store_half(&self, offset: u64, half: u32) -> Result<()> {
        #[cfg(debug_assertions)]
        crate::kill_points::before_store();
        let at = self.checked_ptr(offset, 4)?;
        // SAFETY: as for `store`.
        unsafe { at.cast::<u32>().write_unaligned(half.to_le()) };
        Ok(())
    }

    /// Stores `len` zeros, as [`Mem::store`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    #[inline]
    pub(crate) fn zero(&self, offset: u64, len: usize) -> Result<()> {
        #[cfg(debug_assertions)]
        crate::kill_points::before_store();
        let at = self.checked_ptr(offset, len)?;
        // SAFETY: as for `store`.
        unsafe { at.write_bytes(0, len) };
        Ok(())
    }

    /// Moves bytes inside a block of the current epoch; ranges may overlap.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a range is out of bounds.
    pub(crate) fn shift(&self, from: u64, to: u64, len: usize) -> Result<()> {
        #[cfg(debug_assertions)]
        crate::kill_points::before_store();
        let source = self.checked_ptr(from, len)?;
        let target = self.checked_ptr(to, len)?;
        // SAFETY: both in bounds (checked); `copy` allows overlap; the writer owns the block.
        unsafe { std::ptr::copy(source, target, len) };
        Ok(())
    }

    /// Copies the body (not the header) of a block to a fresh one.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a range is out of bounds.
    #[inline]
    pub(crate) fn copy_body(&self, from: u64, to: u64, len: usize) -> Result<()> {
        #[cfg(debug_assertions)]
        crate::kill_points::before_store();
        let body = len - HEADER;
        let source = self.checked_ptr(from + HEADER as u64, body)?;
        let target = self.checked_ptr(to + HEADER as u64, body)?;
        // SAFETY: both in bounds (checked); distinct blocks of the allocator do not overlap.
        unsafe { std::ptr::copy_nonoverlapping(source, target, body) };
        Ok(())
    }

    /// Prefetches the cache line at `offset`. An invalid offset is ignored.
    #[inline]
    pub fn prefetch(&self, offset: u64) {
        if offset < self.len.load(Ordering::Relaxed) {
            // SAFETY: the offset is inside the mapping, which is one allocation.
            prefetch(unsafe { self.base.add(offset as usize) });
        }
    }

    /// Prefetches `len` bytes.
    #[inline]
    pub(crate) fn prefetch_bytes(&self, offset: u64, len: usize) {
        (0..len as u64).step_by(64).for_each(|line| self.prefetch(offset + line));
    }

    /// Fills in a block's CRC. The writer calls this for a block that it just wrote, and the
    /// checkpointer for the rest of a sealed epoch.
    ///
    /// The CRC field counts as zeros, so the checksum covers the block in one pass.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    pub(crate) fn seal_block(&self, offset: u64, len: usize) -> Result<()> {
        self.store_half(offset + BLOCK_CRC as u64, 0)?;
        let crc = crc_at(offset, self.bytes(offset, len)?);
        self.store_half(offset + BLOCK_CRC as u64, crc)
    }

    /// Writes the body of a new block of `len` bytes with non-temporal stores, and fills in its
    /// CRC.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the block is out of bounds.
    pub(crate) fn stream_body(
        &self,
        offset: u64,
        body: &[u8],
        len: usize,
        known: Option<&Checksums>,
    ) -> Result<()> {
        self.store_half(offset + BLOCK_CRC as u64, 0)?;
        let at = self.checked_ptr(offset + HEADER as u64, body.len())?;
        // SAFETY: as for `store`.
        unsafe { non_temporal_copy::copy(body, at) };
        let block = self.bytes(offset, len)?;
        let crc = crc_at(offset, &block[..HEADER]);
        let crc = known.and_then(|it| it.update(crc, body)).unwrap_or_else(|| update(crc, body));
        self.store_half(offset + BLOCK_CRC as u64, update(crc, &block[HEADER + body.len()..]))
    }

    /// Whether a block's CRC matches its bytes.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    pub fn block_crc_matches(&self, offset: u64, len: usize) -> Result<bool> {
        Ok(crc_matches(offset, self.bytes(offset, len)?))
    }

    /// Makes reads verify the checksums of blocks allocated up to epoch `before`, until
    /// [`Mem::trust`] marks those blocks as verified.
    pub(crate) fn verify_on_access(&self, before: u64) {
        self.before.store(before, Ordering::Relaxed);
        self.trust(0);
    }

    /// Records that blocks born up to `epoch` have checksums, so they are verified like those from
    /// earlier runs.
    pub(crate) fn note_sealed(&self, epoch: u64) {
        self.before.fetch_max(epoch, Ordering::Relaxed);
    }

    /// Marks the blocks below `offset` as verified.
    pub(crate) fn trust(&self, offset: u64) {
        self.verified_below.store(offset, Ordering::Relaxed);
        self.update_trust();
    }

    /// Sets the size of the page cache if the pool exceeds it, which makes the pool
    /// [paged](crate::paging). Call once a second, since the kernel evicts pages without notice.
    pub fn set_paged(&self, cache_bytes: Option<u64>) {
        let Some(cache) = self.media.page_cache() else { return };
        cache.start_period(cache_bytes.unwrap_or(u64::MAX));
        self.cache_bytes.store(cache_bytes.map_or(0, |bytes| bytes.max(1)), Ordering::Relaxed);
        self.update_trust();
    }

    fn update_trust(&self) {
        let _update = self.trust_update.lock();
        let below = if self.is_paged() { 0 } else { self.verified_below.load(Ordering::Relaxed) };
        self.trusted_below.store(below, Ordering::Relaxed);
    }

    /// Whether the pool is larger than memory.
    #[inline]
    pub fn is_paged(&self) -> bool {
        self.cache_bytes().is_some()
    }

    /// Returns the size of the page cache, if the pool exceeds it.
    #[inline]
    pub(crate) fn cache_bytes(&self) -> Option<u64> {
        Some(self.cache_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Whether the block at `offset` can be read without checking its checksum or its residency.
    #[inline]
    pub(crate) fn trusts(&self, offset: u64) -> bool {
        offset < self.trusted_below.load(Ordering::Relaxed)
    }

    /// Whether the block at `offset` can be read without checking its checksum.
    pub(crate) fn is_verified(&self, offset: u64) -> bool {
        offset < self.verified_below.load(Ordering::Relaxed)
    }

    /// Whether all blocks are verified, so that none is verified on access.
    pub(crate) fn is_trusted(&self) -> bool {
        self.verified_below.load(Ordering::Relaxed) == u64::MAX
    }

    /// The last checkpointed epoch. All blocks born up to it have checksums.
    pub(crate) fn checksummed_epoch(&self) -> u64 {
        self.before.load(Ordering::Relaxed)
    }

    /// Sets the current epoch.
    pub(crate) fn set_current_epoch(&self, epoch: u64) {
        self.now.store(epoch, Ordering::Relaxed);
    }

    /// Verifies the checksum of a block of `len` bytes, unless it is already trusted.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if verification fails.
    #[inline]
    pub(crate) fn verify(&self, block: u64, len: usize) -> Result<()> {
        if self.trusts(block) {
            return Ok(());
        }
        self.verify_block(block, len)
    }

    /// Precedes reading the header of a block whose length is still unknown, but usually `len`.
    ///
    /// # Errors
    /// [`StoreError::NotResident`], within a probe.
    #[inline(always)]
    pub(crate) fn enter(&self, block: u64, len: Option<usize>) -> Result<()> {
        if self.trusts(block) { Ok(()) } else { self.check_header(block, len) }
    }

    #[cold]
    fn verify_block(&self, block: u64, len: usize) -> Result<()> {
        if self.is_paged() {
            // A checksum covers the padding too.
            let is_verified = self.is_verified(block);
            let padded = CLASS_BY_WORDS.get(len.div_ceil(8)).filter(|_| !is_verified);
            let len = padded.map_or(len, |class| CLASS_BYTES[*class as usize].into());
            if !self.check_resident(block, len)? || is_verified {
                return Ok(());
            }
        }
        let birth = self.word(block)? & BIRTH_MASK;
        if birth > self.now.load(Ordering::Relaxed) {
            return Err(StoreError::corrupt("a block from a future epoch", block));
        }
        if birth > self.checksummed_epoch() {
            // The block is still being written and may not have a CRC yet.
            return Ok(());
        }
        let class = CLASS_BY_WORDS.get(len.div_ceil(8)).map(|&class| CLASS_BYTES[class as usize]);
        if let Some(bytes) = class
            && self.block_crc_matches(block, bytes as usize)?
        {
            return Ok(());
        }
        Err(StoreError::corrupt("a block whose checksum does not match", block))
    }

    /// Whether the medium needs explicit flushes.
    pub(crate) fn needs_flushes(&self) -> bool {
        self.needs_flushes
    }

    /// Flushes a range, which the next fence makes durable.
    #[track_caller]
    #[inline]
    pub(crate) fn flush(&self, offset: u64, len: u64) {
        if !self.needs_flushes {
            return;
        }
        self.media.set_call_site(Location::caller());
        self.media.flush(offset, len);
    }

    /// Makes another thread's fence cover this thread's flushes: [`Media::drain`].
    pub(crate) fn drain(&self) {
        self.media.drain();
    }

    /// Makes all flushed ranges durable.
    ///
    /// # Errors
    /// [`StoreError::Io`] the first time, [`StoreError::Stopped`] ever after: after a failed sync
    /// the kernel may drop the pages and report the next one as good.
    #[track_caller]
    pub(crate) fn fence(&self) -> Result<()> {
        self.media.set_call_site(Location::caller());
        self.run_sync(|media| media.fence())
    }

    /// Makes the flushed part of `len` bytes at `offset` durable, without waiting for other ranges.
    ///
    /// # Errors
    /// As [`fence`](Self::fence).
    #[track_caller]
    pub(crate) fn fence_within(&self, offset: u64, len: u64) -> Result<()> {
        self.media.set_call_site(Location::caller());
        self.run_sync(|media| media.fence_within(offset, len))
    }

    fn run_sync(&self, sync: impl FnOnce(&dyn Media) -> Result<()>) -> Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StoreError::Stopped("an earlier sync of the pool failed".into()));
        }
        sync(&*self.media).inspect_err(|_| self.failed.store(true, Ordering::Release))
    }
}

/// Prefetches the cache line at `at`.
#[inline]
pub fn prefetch<T>(at: *const T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch affects only caches, for any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(at.cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

#[cold]
#[inline(never)]
fn out_of_bounds(offset: u64, len: usize) -> StoreError {
    StoreError::corrupt(format!("a pointer to {len} bytes beyond the end of the pool"), offset)
}

/// Whether the CRC of `block`, which belongs at `offset`, matches its bytes.
pub(crate) fn crc_matches(offset: u64, block: &[u8]) -> bool {
    let mut header = [0; HEADER];
    header[..BLOCK_CRC].copy_from_slice(&block[..BLOCK_CRC]);
    let mut crc = crc32fast::Hasher::new_with_initial(offset as u32);
    crc.update(&header);
    crc.update(&block[HEADER..]);
    crc.finalize().to_le_bytes() == block[BLOCK_CRC..HEADER]
}

/// A block's CRC, seeded with its offset to detect misdirected writes.
fn crc_at(offset: u64, block: &[u8]) -> u32 {
    update(offset as u32, block)
}
