//! Rewinds to the end of the last epoch after an operation was aborted midway.
//!
//! Sealed blocks are immutable, and a dead block is not reused until its death is checkpointed, so
//! the last sealed state is always intact. The checkpointer is not involved, and may still be
//! writing that epoch.

use std::collections::BTreeSet;

use cairn_protocol::ids::{LogIndex, Term};

use crate::alloc::{event, slab_of};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::{OFFSET_MASK, SLABS_PER_EXTENT};
use crate::pool::{Store, Superblock};

/// The writer's in-memory state at the end of an epoch.
#[derive(Clone, Debug)]
pub(crate) struct SealState {
    root: u64,
    catalogue: u64,
    applied: (Term, LogIndex),
    clock_ms: u64,
    limit_bytes: u64,
    features: u32,
    live_bytes: u64,
    /// Blocks retained for a snapshot but not yet recorded, for lack of space.
    kept: Vec<Offset>,
}

impl SealState {
    /// The state of a checkpoint.
    pub(crate) fn of(committed: &Superblock) -> SealState {
        let Superblock { root, applied, clock_ms, limit_bytes, features, live_bytes, .. } =
            *committed;
        let (catalogue, kept) = (committed.snapshots, Vec::new());
        SealState { root, catalogue, applied, clock_ms, limit_bytes, features, live_bytes, kept }
    }
}

impl Store {
    /// Captures the current state, at the end of an epoch.
    pub(crate) fn seal_state(&self) -> SealState {
        SealState {
            root: self.root,
            catalogue: self.catalogue,
            applied: self.applied(),
            clock_ms: self.clock_ms(),
            limit_bytes: self.limit_bytes,
            features: self.features,
            live_bytes: self.usage().live_bytes,
            kept: self.heap.kept.clone(),
        }
    }

    /// Returns the last entry of the last sealed epoch, which [`rewind`](Self::rewind) restores.
    pub fn sealed_applied(&self) -> (Term, LogIndex) {
        self.last_seal.applied
    }

    /// Clears the transient state of an aborted operation. Its writes remain until the speculation
    /// is undone or the pool is rewound.
    pub fn abort_operation(&mut self) {
        self.entered = None;
        self.heap.shared_upto = 0;
        self.heap.left.clear();
        self.set_applying_committed(false);
    }

    /// Undoes all writes since the last epoch ended, except the membership. Pinned roots stay
    /// readable. The cost is proportional to the writes, not to the data size.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] if the writer's own lists are inconsistent; the pool must be
    /// reopened.
    pub fn rewind(&mut self) -> Result<()> {
        if let Some(resume) = &mut self.heap.resume {
            resume.invalidate_upto(self.heap.epoch);
        }
        self.abort_operation();
        self.is_applying_entry = false;
        self.undo_generation()?;
        self.retire_sealed_generations()?;
        let last = self.last_seal.clone();
        (self.root, self.catalogue) = (last.root, last.catalogue);
        (self.limit_bytes, self.features) = (last.limit_bytes, last.features);
        self.set_applied(last.applied.0, last.applied.1, 0);
        self.set_clock_ms(last.clock_ms);
        self.heap.kept = last.kept;
        self.heap.alloc.set_live_bytes(last.live_bytes);
        self.heap.alloc.set_retained_bytes(0);
        self.futile_pass = None;
        self.load_snapshot_state()
    }

    /// Undoes the current generation. No reader can have pinned it, so its blocks are freed
    /// immediately.
    fn undo_generation(&mut self) -> Result<()> {
        let alloc = &mut self.heap.alloc;
        alloc.release_freed();
        let (mut events, slabs) = (alloc.take_events(), alloc.extents() * SLABS_PER_EXTENT);
        // Compaction may have truncated an extent that became empty again.
        events.retain(|what| slab_of(what & OFFSET_MASK).is_some_and(|(slab, _)| slab < slabs));
        alloc.undo(&events)
    }

    /// Undoes the generations that ended since the last seal. Readers may have pinned them, so
    /// their blocks are marked dead instead of freed immediately. Older blocks that died in them
    /// become live again.
    fn retire_sealed_generations(&mut self) -> Result<()> {
        let (mut born, mut revived) = (BTreeSet::new(), Vec::new());
        for (_, events) in &mut self.sealed {
            events.retain(|what| {
                let (block, tag) = (what & OFFSET_MASK, what & event::TAG);
                let is_older = match tag {
                    event::ALLOC | event::ALLOC_SEALED => !born.insert(block),
                    event::FREE | event::DEAD => !born.remove(&block),
                    _ => false,
                };
                let lives_again = is_older && tag == event::DEAD;
                revived.extend(lives_again.then_some(block));
                !lives_again
            });
        }
        revived.into_iter().try_for_each(|block| self.heap.alloc.revive(block))?;
        born.into_iter().try_for_each(|block| self.heap.alloc.release_retained(block).map(drop))
    }
}
