//! Store, flush, fence: the only module that accesses mapped bytes and orders their persistence.
//!
//! Access rules:
//! - A block born in the current epoch is written only by the shard's writer, which holds the pool
//!   exclusively (`&mut`), so the live tree has no concurrent reader.
//! - A block of a sealed epoch is immutable, except for its four CRC bytes. The checkpointer fills
//!   those in, and nothing else reads them until the block is loaded from storage.
//! - Once the pool is open, only the checkpointer accesses slab records and superblocks.
//!
//! A block's checksum is verified whenever its data is read or the block is copied
//! ([`Mem::verify_data`]). Blocks that a lookup only passes through are verified until a scrub has
//! found them intact ([`Mem::verify`]).

use crate::error::{Result, StoreError};
use crate::layout::pool::{BIRTH_MASK, BLOCK_CRC, CLASS_BY_WORDS, CLASS_BYTES, HEADER, blob, kind};
use crate::media::{Media, Medium, non_temporal_copy};
use crate::paging::{RecentReads, RowCache};
use crate::transfer::Partial;
use cairn_protocol::checksum::{Checksums, update};
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The mapped bytes of one pool.
pub struct Mem {
    media: Box<dyn Media>,
    base: *mut u8,
    /// The medium's length, cached next to `base` so that a bounds check costs one load. It is 0 in a
    /// partial pool, so that only a failed check needs to look for missing slabs.
    len: AtomicU64,
    partial: Option<Arc<Partial>>,
    /// Whether the medium needs explicit flushes. Other media track dirty pages themselves.
    needs_flushes: bool,
    failed: AtomicBool,
    /// The pool has engine version 6. Kept here because a reader of a pinned root has no store.
    pub(crate) has_short_cursors: AtomicBool,
    /// Lookups pass through blocks below this offset unverified: they were scrubbed, or written by
    /// this process.
    verified_below: AtomicU64,
    /// `verified_below`, or 0 while the pool is paged, since residency must then be checked.
    trusted_below: AtomicU64,
    /// The size of the page cache if the pool exceeds it, and otherwise 0.
    cache_bytes: AtomicU64,
    pub(crate) recent_reads: RecentReads,
    /// The popular rows of a paged pool's tables.
    pub row_cache: RowCache,
    pub(crate) is_roomy: AtomicBool,
    /// The extra capacity of a pool on disk, in eighths of its limit.
    pub(crate) spare_eighths: AtomicU64,
    /// Held while `trusted_below` is derived.
    trust_update: parking_lot::Mutex<()>,
    /// Blocks born up to this epoch have a checksum.
    before: AtomicU64,
    /// From this epoch on, the writer keeps the checksums of value blocks current.
    values_sealed_from: AtomicU64,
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
            partial: None,
            needs_flushes,
            failed,
            has_short_cursors: AtomicBool::new(false),
            verified_below: AtomicU64::new(u64::MAX),
            trusted_below: AtomicU64::new(u64::MAX),
            cache_bytes: AtomicU64::new(0),
            recent_reads: RecentReads::default(),
            row_cache: RowCache::default(),
            is_roomy: AtomicBool::new(false),
            spare_eighths: AtomicU64::new(0),
            trust_update: parking_lot::Mutex::new(()),
            before: AtomicU64::new(0),
            values_sealed_from: AtomicU64::new(u64::MAX),
            now: AtomicU64::new(u64::MAX),
            records: parking_lot::Mutex::new(()),
        }
    }

    /// Takes ownership of the medium of a partial pool.
    pub(crate) fn of_partial(media: Box<dyn Media>, partial: Arc<Partial>) -> Mem {
        Mem { len: AtomicU64::new(0), partial: Some(partial), ..Mem::new(media) }
    }

    /// The source of a partial pool's slabs.
    pub(crate) fn partial(&self) -> Option<&Partial> {
        self.partial.as_deref()
    }

    fn update_len(&self) {
        if self.partial.is_none() {
            self.len.store(self.media.len(), Ordering::Release);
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
        self.update_len();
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
        self.update_len();
        shrunk
    }

    // Every access goes through here. The error is built out of line to keep this small enough to
    // inline.
    #[inline(always)]
    fn checked_ptr(&self, offset: u64, len: usize) -> Result<*mut u8> {
        let end = offset.checked_add(len as u64);
        if end.is_none_or(|end| end > self.len.load(Ordering::Acquire)) {
            self.check_partial(offset, len)?;
        }
        // SAFETY: offset + len is inside the mapping, which is one allocation.
        Ok(unsafe { self.base.add(offset as usize) })
    }

    /// Succeeds only for a range within a partial pool, after fetching its slab.
    #[cold]
    #[inline(never)]
    fn check_partial(&self, offset: u64, len: usize) -> Result<()> {
        match self.partial().filter(|_| offset.saturating_add(len as u64) <= self.media.len()) {
            Some(partial) => partial.require(self, offset),
            None => Err(out_of_bounds(offset, len)),
        }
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

    /// Like [`Mem::seal_block`], unless the writer has sealed the block. Readers may be verifying
    /// such a block, and a new checksum would hide its corruption.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the range is out of bounds.
    pub(crate) fn seal_for_checkpoint(&self, offset: u64, len: usize) -> Result<()> {
        match self.is_sealed_by_writer(self.word(offset)?) {
            true => Ok(()),
            false => self.seal_block(offset, len),
        }
    }

    /// Whether the block that starts with `word` has a valid checksum even before its checkpoint.
    #[inline]
    fn is_sealed_by_writer(&self, word: u64) -> bool {
        is_value_block(word) && word & BIRTH_MASK >= self.values_sealed_from()
    }

    /// The first epoch whose value blocks have a checksum from the moment they are written.
    #[inline]
    pub(crate) fn values_sealed_from(&self) -> u64 {
        self.values_sealed_from.load(Ordering::Relaxed)
    }

    /// Sets [`Mem::values_sealed_from`], while the pool is being opened.
    pub(crate) fn set_values_sealed_from(&self, epoch: u64) {
        self.values_sealed_from.store(epoch, Ordering::Relaxed);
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
    #[inline]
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
        self.before.fetch_max(epoch, Ordering::Release);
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

    /// Whether a lookup can pass through the block at `offset` without checking its checksum or its
    /// residency.
    #[inline]
    pub(crate) fn trusts(&self, offset: u64) -> bool {
        offset < self.trusted_below.load(Ordering::Relaxed)
    }

    /// Whether all blocks are known to have been intact, so that lookups verify only data.
    pub(crate) fn is_trusted(&self) -> bool {
        self.verified_below.load(Ordering::Relaxed) == u64::MAX
    }

    /// The last checkpointed epoch. All blocks born up to it have checksums.
    #[inline]
    pub(crate) fn checksummed_epoch(&self) -> u64 {
        self.before.load(Ordering::Acquire)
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
        self.verify_untrusted(block, len, block >= self.verified_below.load(Ordering::Relaxed))
    }

    /// Verifies the checksum of a block of `len` bytes whose contents will be returned or rewritten.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if verification fails.
    #[inline]
    pub(crate) fn verify_data(&self, block: u64, len: usize) -> Result<()> {
        match self.trusts(block) {
            true => self.check_checksum(block, len),
            false => self.verify_untrusted(block, len, true),
        }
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
    fn verify_untrusted(&self, block: u64, len: usize, needs_checksum: bool) -> Result<()> {
        // A checksum covers the padding too.
        let read_bytes = class_bytes(len).filter(|_| needs_checksum).unwrap_or(len);
        let is_only_probe = self.is_paged() && !self.check_resident(block, read_bytes)?;
        if is_only_probe || !needs_checksum {
            return Ok(());
        }
        self.check_checksum(block, len)
    }

    #[inline(always)]
    fn check_checksum(&self, block: u64, len: usize) -> Result<()> {
        match self.defect_of(block, len) {
            None => Ok(()),
            Some(defect) => Err(StoreError::corrupt(defect, block)),
        }
    }

    /// Returns what is wrong with a block, if anything. Unlike an error, that fits in registers.
    #[inline(never)]
    fn defect_of(&self, block: u64, len: usize) -> Option<&'static str> {
        const MISMATCH: Option<&str> = Some("a block whose checksum does not match");
        let Ok(word) = self.word(block) else { return Some("a block beyond the end of the pool") };
        let birth = word & BIRTH_MASK;
        if birth > self.checksummed_epoch() {
            if birth > self.now.load(Ordering::Relaxed) {
                return Some("a block from a future epoch");
            }
            if !self.is_sealed_by_writer(word) {
                // The block may still change, and gets its CRC at the checkpoint.
                return None;
            }
        }
        let Some(bytes) = class_bytes(len) else { return MISMATCH };
        if matches!(self.block_crc_matches(block, bytes), Ok(true)) { None } else { MISMATCH }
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

/// Returns the size of a block that holds `len` bytes, unless that is too large for one.
#[inline]
fn class_bytes(len: usize) -> Option<usize> {
    CLASS_BY_WORDS.get(len.div_ceil(8)).map(|&class| CLASS_BYTES[usize::from(class)].into())
}

/// Whether the block that starts with `word` is a *value block*: a chunk, or a blob without
/// pointers. Each change to one includes its checksum. Other blocks change in several steps.
#[inline]
pub(crate) fn is_value_block(word: u64) -> bool {
    let [.., kind, aux] = word.to_le_bytes();
    kind == kind::CHUNK || kind == kind::BLOB && aux & (blob::NESTED | blob::LONG_KEY) == 0
}

/// For each byte of a block's CRC field, the change of seed that has the same effect on a checksum
/// as that byte. A CRC is linear, so the two cancel.
static SEED_EQUIVALENTS: [[u32; 256]; 4] = {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let (mut table, mut at) = ([[0; 256]; 4], 0);
    while at < 4 * 256 {
        let (mut state, mut bits) = ((at as u32 % 256) << (at / 256 * 8), 0);
        // Run the shift register backward over the bytes before the field.
        while bits < 8 * BLOCK_CRC {
            state = if state >> 31 == 1 { (state ^ POLYNOMIAL) << 1 | 1 } else { state << 1 };
            bits += 1;
        }
        table[at / 256][at % 256] = state;
        at += 1;
    }
    table
};

/// Whether the CRC of `block`, which belongs at `offset`, matches its bytes. Takes one pass, because
/// the cost of a small block is mostly that of starting and ending one.
#[inline]
pub(crate) fn crc_matches(offset: u64, block: &[u8]) -> bool {
    let stored = &block[BLOCK_CRC..HEADER];
    let changes = SEED_EQUIVALENTS.iter().zip(stored).map(|(row, byte)| row[usize::from(*byte)]);
    let seed = changes.fold(offset as u32, |seed, change| seed ^ change);
    update(seed, block).to_le_bytes() == stored
}

/// A block's CRC, seeded with its offset to detect misdirected writes.
fn crc_at(offset: u64, block: &[u8]) -> u32 {
    update(offset as u32, block)
}
