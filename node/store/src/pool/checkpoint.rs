//! Checkpointing: makes sealed epochs durable in the background.
//!
//! A checkpoint of epoch E:
//! 1. Fill in the CRCs of E's blocks, write each changed slab record over its older copy, flush and
//!    fence. A crash up to here leaves the old root, and records of later epochs, which are
//!    permanently ignored (see `CheckpointedEpochs`).
//! 2. Write the older superblock copy, and fence. If a crash tears it, the other copy remains.
//! 3. Publish: blocks that died before the *previous* root may be reused.
//!
//! Record bitmaps are computed from the epochs' event lists, because the writer's bitmaps are
//! already ahead.

use super::{EPOCHS_AHEAD, Superblock};
use crate::alloc::slab_record::{self, Bits, CheckpointedEpochs, SlabRecord};
use crate::alloc::{event, slab_at, slab_of};
use crate::error::{Result, StoreError};
use crate::layout::pool::{
    BIRTH_MASK, CLASS_BYTES, OFFSET_MASK, PAGE, SLAB, SLABS_PER_EXTENT, file_bytes, sb,
};
use crate::persist::Mem;
use crate::resume::resume_path;
use cairn_protocol::ids::{LogIndex, Term};
use std::sync::Arc;

/// Bytes to prefetch per block. Most nodes on a key's path are shorter.
const PREFETCH_BYTES: usize = 192;
/// The pages that a pool on disk syncs at a time. The log's syncs wait behind them in the device's
/// queue: about 2 ms on a disk that writes 250 MB/s.
const SYNCED_PAGES: u32 = 128;
const _: () = assert!(SLAB / PAGE <= u16::BITS as u64);

/// An immutable epoch awaiting its checkpoint.
pub struct SealedEpoch {
    /// UUID of its pool.
    pub(super) uuid: [u8; 16],
    pub(super) epoch: u64,
    pub(super) events: Vec<(u64, Vec<u64>)>,
    pub(super) root: u64,
    pub(super) snapshots: u64,
    pub(super) applied: (Term, LogIndex),
    pub(super) clock_ms: u64,
    pub(super) membership: Vec<u8>,
    pub(super) limit_bytes: u64,
    pub(super) features: u32,
    pub(super) extents: u64,
    pub(super) live_bytes: u64,
}

impl SealedEpoch {
    /// Returns the last log entry that the epoch includes.
    pub fn applied(&self) -> (Term, LogIndex) {
        self.applied
    }
}

/// A checkpointed epoch, to be passed to [`super::Store::release`].
pub struct DurableEpoch {
    /// Its superblock.
    pub(super) state: Superblock,
    pub(super) dead: Vec<(u64, Vec<u64>)>,
    /// The last entry in the previous root. The log may be purged up to it and still cover a
    /// fallback after superblock corruption.
    pub purge_upto: (Term, LogIndex),
    /// The last log entry that the durable root includes.
    pub applied: (Term, LogIndex),
}

/// The durable state of a slab's bitmap.
struct SlabImage {
    record: SlabRecord,
    /// Changed by the current checkpoint.
    touched: bool,
    /// The current checkpoint includes a block here that lacks its CRC.
    has_unsealed: bool,
    /// A bit for each page that the current checkpoint's blocks have been written to.
    written_pages: u16,
}

impl AsRef<SlabRecord> for SlabImage {
    fn as_ref(&self) -> &SlabRecord {
        &self.record
    }
}

/// Writes a pool's checkpoints.
pub struct Checkpointer {
    mem: Arc<Mem>,
    last: Superblock,
    /// The superblock copy (0 or 1) that holds `last`.
    copy: usize,
    committed: CheckpointedEpochs,
    /// Indexed by slab; set once a checkpoint has touched it.
    images: Vec<Option<SlabImage>>,
    /// Slabs touched by the current checkpoint.
    touched: Vec<u64>,
    /// The extents below this index have not been swept yet, and may hold slab records from an
    /// interrupted checkpoint.
    unswept: u64,
    /// Whether the pool may be modified, which [`Checkpointer::begin`] enables.
    is_begun: bool,
}

impl Checkpointer {
    /// Creates the checkpointer for a newly opened pool, which must not be modified before
    /// [`Checkpointer::begin`].
    pub(super) fn for_opened_pool(
        mem: Arc<Mem>,
        superblock: Superblock,
        committed: CheckpointedEpochs,
        copy: usize,
    ) -> Checkpointer {
        let ceiling = superblock.ceiling + EPOCHS_AHEAD;
        Checkpointer {
            mem,
            unswept: if committed.voids.is_empty() { 0 } else { superblock.extents },
            last: Superblock { ceiling, voids: committed.voids.clone(), ..superblock },
            copy,
            committed,
            images: Vec::new(),
            touched: Vec::new(),
            is_begun: false,
        }
    }

    /// Makes the pool writable. Raises the epoch ceiling in both superblocks before any epoch above
    /// the old one is used, so that a later open never mistakes this run's records for checkpointed
    /// ones. Waits only for the superblocks, since after a process crash most recent stores are
    /// still being written back. Idempotent.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`]: the storage failed; the pool is unchanged.
    pub fn begin(&mut self) -> Result<()> {
        if self.is_begun {
            return Ok(());
        }
        // The previous process may have died before syncing the newest superblock. Sync it before
        // overwriting the other copy, which may be the only durable one.
        Superblock::keep(&self.mem, self.copy)?;
        if self.last.voids.len() > sb::ABORTED_RANGES_MAX / 2 {
            while self.sweep(u64::MAX)? {}
            self.mem.fence()?;
        }
        self.write_superblock()?;
        self.write_superblock()?;
        self.is_begun = true;
        Ok(())
    }

    /// Whether the pool may be changed.
    pub fn is_writable(&self) -> bool {
        self.is_begun
    }

    #[track_caller]
    fn write_superblock(&mut self) -> Result<()> {
        self.last.sequence += 1;
        self.copy = 1 - self.copy;
        self.last.write(&self.mem, self.copy)
    }

    /// Zeroes slab records from interrupted checkpoints in up to `extents` extents. Returns whether
    /// more remain. The aborted ranges stay listed in the superblock until done, so this can run
    /// gradually.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a record is outside the pool.
    pub fn sweep(&mut self, extents: u64) -> Result<bool> {
        let stop = self.unswept.saturating_sub(extents);
        let (epoch, voids) = (self.last.epoch, self.last.voids.clone());
        let committed =
            CheckpointedEpochs { epoch, voids, is_fallback: self.committed.is_fallback };
        while self.unswept > stop {
            self.unswept -= 1;
            for within in 0..SLABS_PER_EXTENT {
                let slab = self.unswept * SLABS_PER_EXTENT + within;
                slab_record::wipe_aborted(&self.mem, slab, &committed, self.committed.epoch)?;
            }
        }
        // Complete this thread's flushes, because the next checkpoint's fence may run on another
        // thread.
        self.mem.drain();
        if self.unswept == 0 {
            // The aborted epoch ranges can be dropped now: the next checkpoint makes the zeroed
            // records durable before it writes the superblock.
            self.last.voids.clear();
        }
        Ok(self.unswept > 0)
    }

    /// Seals, checkpoints and releases the current epoch, for a caller with exclusive access to the
    /// store. Does nothing if nothing has changed.
    ///
    /// # Errors
    /// As [`checkpoint`](Self::checkpoint).
    pub fn checkpoint_now(&mut self, store: &mut super::Store) -> Result<()> {
        if let Some(sealed) = store.seal() {
            store.release(self.checkpoint(sealed)?);
        }
        Ok(())
    }

    /// Makes a sealed epoch durable.
    ///
    /// # Errors
    /// [`crate::StoreError::Io`] or [`crate::StoreError::Stopped`], both fatal. The stored pool
    /// remains at the last successful checkpoint.
    pub fn checkpoint(&mut self, sealed: SealedEpoch) -> Result<DurableEpoch> {
        self.checkpoint_gradually(sealed, &|| true)
    }

    /// Like [`Self::checkpoint`], but syncs a pool on disk in parts until it `is_awaited`, so that other
    /// writes get their turn.
    ///
    /// # Errors
    /// As [`Self::checkpoint`].
    pub fn checkpoint_gradually(
        &mut self,
        sealed: SealedEpoch,
        is_awaited: &dyn Fn() -> bool,
    ) -> Result<DurableEpoch> {
        assert!(self.is_same_pool(&sealed), "an epoch of another pool");
        assert!(self.is_begun, "the pool was changed too early");
        assert!(sealed.epoch > self.last.epoch, "epochs are checkpointed in order");
        // The log is purged by the checkpoints' indexes, so an older one could not be replayed.
        assert!(sealed.applied.1 >= self.last.applied.1, "a checkpoint loses no applied entry");
        let last_root = sealed.root.max(sealed.snapshots) & OFFSET_MASK;
        assert!(last_root < file_bytes(sealed.extents), "roots lie within the pool");
        self.check_ceiling(sealed.epoch)?;
        let dead = self.apply_events(&sealed)?;
        self.seal_blocks(&sealed)?;
        let mut touched = std::mem::take(&mut self.touched);
        touched.sort_unstable();
        let (mut part_ends, mut pages) = (Vec::new(), 0);
        for slab in touched.drain(..) {
            pages += self.write_record(slab, sealed.epoch)?;
            if pages >= SYNCED_PAGES && self.mem.media().page_cache().is_some() {
                part_ends.push(slab_at(slab) + SLAB);
                pages = 0;
            }
        }
        self.touched = touched;
        self.sync(&part_ends, is_awaited)?;
        let purge_upto = self.last.applied;
        let applied = sealed.applied;
        let ahead = self.last.ceiling.saturating_sub(sealed.epoch);
        let is_near = ahead < EPOCHS_AHEAD / 2;
        let ceiling = if is_near { sealed.epoch + EPOCHS_AHEAD } else { self.last.ceiling };
        self.last = Superblock {
            epoch: sealed.epoch,
            ceiling,
            root: sealed.root,
            snapshots: sealed.snapshots,
            applied,
            clock_ms: sealed.clock_ms,
            membership: sealed.membership,
            limit_bytes: sealed.limit_bytes,
            features: sealed.features,
            extents: sealed.extents,
            live_bytes: sealed.live_bytes,
            ..std::mem::take(&mut self.last)
        };
        self.write_superblock()?;
        Ok(DurableEpoch { state: self.last.clone(), dead, purge_upto, applied })
    }

    /// Syncs each part of the file once. A final sync of all would also write the next epoch's pages.
    fn sync(&self, part_ends: &[u64], is_awaited: &dyn Fn() -> bool) -> Result<()> {
        let (len_bytes, mut from) = (self.mem.media().len(), 0);
        for &end in part_ends.iter().take_while(|end| **end < len_bytes && !is_awaited()) {
            self.mem.fence_within(from, end - from)?;
            from = end;
        }
        if from == 0 { self.mem.fence() } else { self.mem.fence_within(from, len_bytes - from) }
    }

    /// Rejects an epoch above the ceiling (the highest reserved epoch number) of either superblock,
    /// because a restart after a crash would reuse its number. Checkpoints normally raise the
    /// ceiling in time. The entries of a rejected epoch remain in the log.
    fn check_ceiling(&self, epoch: u64) -> Result<()> {
        let ceiling = self.last.ceiling;
        if epoch <= ceiling {
            return Ok(());
        }
        Err(StoreError::Stopped(format!(
            "epoch {epoch} is beyond {ceiling}, the last one reserved: restart the node"
        )))
    }

    /// Whether a sealed epoch belongs to this checkpointer's pool, rather than to a replacement.
    pub fn is_same_pool(&self, sealed: &SealedEpoch) -> bool {
        self.last.uuid == sealed.uuid
    }

    /// Records a clean shutdown, which tells the next open that no epoch after the last checkpoint
    /// was used.
    ///
    /// # Errors
    /// As [`Checkpointer::checkpoint`].
    pub fn close(&mut self) -> Result<()> {
        while self.sweep(u64::MAX)? {}
        self.mem.fence()?;
        self.last.ceiling = self.last.epoch;
        self.write_superblock()?;
        if let Some(path) = self.mem.media().path() {
            // Everything is checkpointed. Removal is best-effort, since a stale resume file is
            // ignored.
            let _ = std::fs::remove_file(resume_path(path));
        }
        Ok(())
    }

    /// Applies the sealed epoch's events to the slab images. Returns the dead blocks, grouped by
    /// epoch.
    fn apply_events(&mut self, sealed: &SealedEpoch) -> Result<Vec<(u64, Vec<u64>)>> {
        let mut dead = Vec::new();
        let first = sealed.events.first().map_or(0, |(epoch, _)| *epoch);
        for (epoch, events) in &sealed.events {
            let mut died = Vec::new();
            for (number, &what) in events.iter().enumerate() {
                slab_record::prefetch_ahead(&self.mem, &self.images, events, number);
                let offset = what & OFFSET_MASK;
                let (slab, within) =
                    slab_of(offset).ok_or_else(|| slab_record::misplaced(offset))?;
                let (
                    SlabImage { record, touched: is_touched, has_unsealed, written_pages },
                    touched,
                ) = self.image(slab)?;
                if !std::mem::replace(is_touched, true) {
                    touched.push(slab);
                }
                if what & event::TAG == event::FORMAT {
                    record.class = (what >> 48) as u8;
                    record.bits = slab_record::empty_bitmap(record.class);
                    continue;
                }
                let Some(index) = slab_record::index_of(record.class, within) else {
                    return Err(slab_record::misplaced(offset));
                };
                let (class, word) = (record.class, &mut record.bits[index / 64]);
                *has_unsealed |= what & event::TAG == event::ALLOC;
                match what & event::TAG {
                    event::ALLOC | event::ALLOC_SEALED => {
                        *word |= 1 << (index % 64);
                        let end = within + u64::from(CLASS_BYTES[class as usize]);
                        *written_pages |=
                            ((1u32 << end.div_ceil(PAGE)) - (1 << (within / PAGE))) as u16;
                    }
                    event::DEAD => {
                        *word &= !(1 << (index % 64));
                        died.push(offset);
                        // A block that was both allocated and freed since the last checkpoint still
                        // needs a CRC, because pinned readers may see it and scrubbing verifies it.
                        // Its birth is read only if necessary, since the block may be on disk.
                        if *epoch > first
                            && *has_unsealed
                            && self.mem.word(offset)? & BIRTH_MASK >= first
                        {
                            let bytes = CLASS_BYTES[class as usize];
                            self.mem.seal_for_checkpoint(offset, bytes.into())?;
                        }
                    }
                    _ => *word &= !(1 << (index % 64)),
                }
            }
            if !died.is_empty() {
                dead.push((*epoch, died));
            }
        }
        Ok(dead)
    }

    /// Fills in missing CRCs and flushes each of the epoch's blocks that is still allocated.
    fn seal_blocks(&mut self, sealed: &SealedEpoch) -> Result<()> {
        let flushes = self.mem.needs_flushes();
        for (_, events) in &sealed.events {
            for (number, &what) in events.iter().enumerate() {
                self.prefetch_block(events, number);
                let tag = what & event::TAG;
                // A block that already has its CRC only needs a flush, if the medium requires them.
                let is_due = tag == event::ALLOC || tag == event::ALLOC_SEALED && flushes;
                if !is_due {
                    continue;
                }
                let offset = what & OFFSET_MASK;
                let (slab, within) =
                    slab_of(offset).ok_or_else(|| slab_record::misplaced(offset))?;
                let (SlabImage { record, .. }, _) = self.image(slab)?;
                // A slab freed and reused within the epoch may have changed its class.
                let Some(index) = slab_record::index_of(record.class, within) else { continue };
                if record.bits[index / 64] >> (index % 64) & 1 == 0 {
                    continue;
                }
                let bytes = usize::from(CLASS_BYTES[record.class as usize]);
                if tag == event::ALLOC {
                    self.mem.seal_for_checkpoint(offset, bytes)?;
                }
                self.mem.flush(offset, bytes as u64);
            }
        }
        Ok(())
    }

    /// Prefetches a block that will soon be checksummed, since another thread wrote it.
    #[inline]
    fn prefetch_block(&self, events: &[u64], number: usize) {
        if let Some(&what) = events.get(number + slab_record::EVENTS_AHEAD)
            && what & event::TAG == event::ALLOC
        {
            let offset = what & OFFSET_MASK;
            self.mem.prefetch_bytes(offset, PREFETCH_BYTES);
        }
    }

    /// Returns a slab's image and the list of touched slabs.
    #[inline(always)]
    fn image(&mut self, slab: u64) -> Result<(&mut SlabImage, &mut Vec<u64>)> {
        let index = slab as usize;
        if index >= self.images.len() {
            self.images.resize_with(index + 1, || None);
        }
        let place = &mut self.images[index];
        if place.is_none() {
            let found = slab_record::read(&self.mem, slab, &self.committed)?;
            let nothing = || SlabRecord { class: 0, bits: Bits::default(), copy: 1 };
            let record = found.unwrap_or_else(nothing);
            *place =
                Some(SlabImage { record, touched: false, has_unsealed: false, written_pages: 0 });
        }
        let image = place.as_mut().expect("filled above");
        Ok((image, &mut self.touched))
    }

    /// Returns the number of the slab's pages that the checkpoint's blocks have been written to.
    fn write_record(&mut self, slab: u64, epoch: u64) -> Result<u32> {
        let mem = self.mem.clone();
        let (SlabImage { record, touched, has_unsealed, written_pages }, _) = self.image(slab)?;
        (*touched, *has_unsealed) = (false, false);
        record.copy = 1 - record.copy;
        slab_record::write(&mem, slab, record.copy, epoch, record.class, &record.bits)?;
        Ok(std::mem::take(written_pages).count_ones())
    }
}
