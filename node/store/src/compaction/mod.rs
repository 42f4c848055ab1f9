//! Compaction: moves blocks out of nearly empty slabs to free them, and out of the last extents to
//! shrink the file.
//!
//! A pass surveys the slabs, marks the emptiest as victims ([`crate::alloc::compaction_victims`]), walks the
//! live data from the root, and copies each block in a victim slab, just as a write would. Like any
//! dead block, the old copy is freed two checkpoints later. Victims that are not empty by then are
//! reopened: a pass may miss blocks that move concurrently, and the next one finds them. When space
//! is low, a pass tries [lookups](lookup) first, and walks only if most victims remain.
//!
//! A pass runs in small steps with arbitrary writes in between, so its position is a slot, hash or
//! rank; block offsets are only hints. Compaction is not replicated and affects no replicated
//! state. A crash at any point recovers the last checkpoint.

mod database_table;
mod lookup;
mod walk;

use crate::alloc::Alloc;
use crate::alloc::compaction_victims::{Survey, Unmovable, VictimSelection};
use crate::error::{Result, StoreError};
use crate::heap::{Heap, Offset};
use crate::layout::pool::{EXTENT, SLAB};
use crate::paging::MissingPages;
use crate::pool::{MemorySharing, Store};
use walk::Cursor;

/// A pass starts when slab usage exceeds this percentage of the live data.
const TRIGGER_PERCENT: u64 = 120;
/// Target slab usage, as a percentage of the live data.
const TARGET_PERCENT: u64 = 108;
/// Extents processed per step when closing slabs to allocation or reopening them.
const EXTENTS_PER_STEP: u64 = 32;
/// Space counts as low when less than `capacity / LOW_SPACE_DIVISOR` is free. A pass then starts
/// sooner and compacts more tightly.
const LOW_SPACE_DIVISOR: u64 = 8;
const LOW_SPACE_TRIGGER_PERCENT: u64 = 106;
const LOW_SPACE_TARGET_PERCENT: u64 = 102;
/// `capacity / HEADROOM_DIVISOR` bytes are kept in free slabs, for writes during a pass.
const HEADROOM_DIVISOR: u64 = 20;
const PRESSURE_TRIGGER_PERCENT: u64 = 104;
/// Slab usage, as a percentage of the content, above which a full node's pool must return RAM.
const EXCESS_PERCENT: u64 = 110;
/// Dead blocks are worth waiting for once they take 1/N of the slabs in use.
const EXCESS_DEAD_DIVISOR: u64 = 32;
/// The trigger and the target of a pool that keeps its holes, since closing them costs far more disk
/// traffic than filling them.
const HOLES_TRIGGER_PERCENT: u64 = 250;
const HOLES_TARGET_PERCENT: u64 = 180;
/// Epochs to wait before compacting an over-capacity pool again. Retries are periodic because one
/// block at the end of the file can prevent truncation, and no counter shows when that block is
/// freed.
const RETRY_EPOCHS: u64 = 32;

/// The status of a pass after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionProgress {
    /// There is more to do.
    More,
    /// Waiting for checkpoints to free dead blocks.
    Waits,
    /// The pass has finished.
    Done,
}

/// Compaction statistics, for INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// Number of passes that moved at least one block.
    pub passes: u64,
    /// Blocks moved.
    pub blocks: u64,
    /// Bytes of the blocks moved.
    pub bytes: u64,
    /// Victim slabs that were not emptied, because of concurrently moved or corrupt blocks.
    pub missed_slabs: u64,
    /// Corrupt blocks left in place.
    pub damaged: u64,
    /// Offset of the first corrupt block.
    pub first_corrupt_at: Option<u64>,
}

/// A pool's compaction state: the current pass, if any, and statistics.
#[derive(Default)]
pub struct Compaction {
    stage: Phase,
    done: CompactionStats,
    everything: bool,
    /// UUID of the pool being compacted.
    pool: [u8; 16],
    /// The pool's usage when the pass began.
    began: UsageFingerprint,
    /// The pass ended early to leave space for writers.
    yielded: bool,
    /// Whether the pass can run as a last resort in a full pool, because the moved blocks fit in
    /// slabs that are already in use.
    is_last_resort: bool,
    /// During the lookup phase: the cursor for a full walk, and a victim count. The walk runs only
    /// if more victims than that remain after the lookups.
    walk: Option<(Box<Cursor>, u64)>,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Surveying(Survey),
    Closing(VictimSelection, u64),
    Walking(Box<Cursor>),
    /// Waiting for the old copies of moved blocks to be freed. That requires this epoch to be
    /// checkpointed, and recovery to no longer be able to fall back to it.
    Draining(u64),
    Reopening(u64),
}

impl Compaction {
    /// For tests: every pass moves all movable blocks, regardless of gain.
    pub fn exhaustive() -> Compaction {
        Compaction { everything: true, ..Compaction::default() }
    }

    /// Whether a pass is under way.
    pub fn is_running(&self) -> bool {
        !matches!(self.stage, Phase::Idle)
    }

    /// Returns the cumulative statistics.
    pub fn stats(&self) -> CompactionStats {
        self.done
    }
}

fn reopen(extents: u64) -> Phase {
    // Reopen slabs from the last extent backwards, since the file may be truncated in the meantime.
    Phase::Reopening(extents)
}

impl Store {
    /// Cheaply estimates whether a pass is worthwhile. With `last_resort`, considers a pass that
    /// does not yield to writers.
    pub fn should_compact(&self, last_resort: bool) -> bool {
        let state = self.usage_fingerprint();
        let is_due = |was: FutilePass| match last_resort {
            true => was.yielded,
            false => state.excess_bytes > 0 && self.heap.epoch >= was.epoch + RETRY_EPOCHS,
        };
        let is_futile = |was: FutilePass| are_alike(was.fingerprint, state) && !is_due(was);
        !self.futile_pass.is_some_and(is_futile) && self.is_fragmented()
    }

    /// Whether the pool holds RAM that the node's other pools need, and that checkpoints and
    /// compaction will free.
    pub fn holds_excess_ram(&self) -> bool {
        let usage = self.usage();
        let needed_bytes = (self.content_bytes() + usage.kept_bytes) / 100 * EXCESS_PERCENT
            + self.heap.alloc.slabs_being_filled() * SLAB;
        self.memory_sharing == MemorySharing::Low
            && self.is_in_memory()
            && usage.used_bytes > needed_bytes
            && (usage.dead_bytes > usage.used_bytes / EXCESS_DEAD_DIVISOR
                || self.has_dropped()
                || self.should_compact(false))
    }

    /// Returns the usage figures that determine whether a pass can gain anything.
    fn usage_fingerprint(&self) -> UsageFingerprint {
        let usage = self.usage();
        let extents_bytes = usage.extents_bytes.min(usage.capacity_bytes);
        UsageFingerprint {
            bytes: [usage.used_bytes, usage.live_bytes, usage.kept_bytes, extents_bytes],
            stuck: self.unmovable(),
            excess_bytes: self.excess_bytes(),
        }
    }

    fn unmovable(&self) -> Unmovable {
        Unmovable { upto: self.heap.keep_upto, any: self.has_snapshots_or_garbage() }
    }

    fn is_fragmented(&self) -> bool {
        let alloc = &self.heap.alloc;
        let usage = alloc.usage();
        let used = usage.used_bytes.saturating_sub(usage.dead_bytes);
        let is_wasteful = if self.heap.mem.keeps_holes() {
            usage.extents_bytes.saturating_sub(usage.dead_bytes)
                > self.target_bytes(HOLES_TRIGGER_PERCENT) + 4 * EXTENT
        } else {
            used > self.target_bytes(TRIGGER_PERCENT)
                || alloc.is_oversized(Alloc::extents_for(used.div_ceil(SLAB)))
                || self.is_low_on_space() && used > self.target_bytes(LOW_SPACE_TRIGGER_PERCENT)
        };
        is_wasteful
            || alloc.extents() > alloc.extents_allowed()
            || (self.pressure_percent() > 0 && used > self.target_bytes(PRESSURE_TRIGGER_PERCENT))
    }

    /// Whether slab usage far exceeds the live data when dead blocks count as used. Checkpoints
    /// free dead blocks without compaction.
    pub(crate) fn is_fragmented_with_dead(&self) -> bool {
        self.usage().used_bytes > self.target_bytes(TRIGGER_PERCENT)
    }

    /// Returns the target slab usage: `percent` of the live and retained bytes, plus the slab that
    /// each size class is filling.
    fn target_bytes(&self, percent: u64) -> u64 {
        let usage = self.usage();
        (usage.live_bytes + usage.kept_bytes) / 100 * percent
            + self.heap.alloc.slabs_being_filled() * SLAB
    }

    /// Returns the slab usage that a pass aims for.
    fn wanted_bytes(&self) -> u64 {
        let tight_bytes = self.target_bytes(LOW_SPACE_TARGET_PERCENT);
        if self.heap.mem.keeps_holes() {
            let capacity_bytes = self.usage().capacity_bytes;
            let roomy_bytes = capacity_bytes - capacity_bytes / LOW_SPACE_DIVISOR;
            return roomy_bytes.clamp(tight_bytes, self.target_bytes(HOLES_TARGET_PERCENT));
        }
        if self.is_low_on_space() { tight_bytes } else { self.target_bytes(TARGET_PERCENT) }
    }

    /// Returns the pages that the next steps of `pass` would read from the disk.
    pub fn missing_for_compaction(&self, pass: &Compaction) -> MissingPages {
        match &pass.stage {
            Phase::Walking(cursor) if pass.pool == self.uuid() => {
                self.heap.mem.probe(|| self.want_for_walk(cursor)).err().unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// Whether little space is left for new slabs.
    fn is_low_on_space(&self) -> bool {
        let free_bytes = self.heap.alloc.free_slab_bytes().saturating_sub(self.excess_bytes());
        free_bytes < self.usage().capacity_bytes / LOW_SPACE_DIVISOR
            || self.memory_sharing == MemorySharing::Low
    }

    /// Percentage of the writers' free-slab headroom that is used up.
    pub fn pressure_percent(&self) -> u32 {
        let enough_bytes = (self.usage().capacity_bytes / HEADROOM_DIVISOR).max(1);
        (enough_bytes.saturating_sub(self.heap.alloc.free_slab_bytes()) * 100 / enough_bytes) as u32
    }

    /// Runs one step, starting a pass if needed. A step examines `budget` blocks or a few slabs.
    /// With `last_resort` it may use the writers' headroom, but not the delete reserve.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the pool cannot be traversed at all. Single corrupt blocks are
    /// counted and skipped.
    pub fn compact(
        &mut self,
        pass: &mut Compaction,
        budget: usize,
        last_resort: bool,
    ) -> Result<CompactionProgress> {
        if self.is_speculating() {
            return Ok(CompactionProgress::Waits);
        }
        if pass.pool != self.uuid() {
            // The pool has been replaced.
            pass.stage = Phase::Idle;
            pass.pool = self.uuid();
        }
        match std::mem::take(&mut pass.stage) {
            Phase::Idle => self.begin_pass(pass, last_resort),
            Phase::Surveying(survey) => self.survey_step(pass, survey),
            Phase::Closing(choice, next) => self.mark_victims_step(pass, choice, next),
            Phase::Walking(cursor) => return self.walk_step(pass, cursor, budget, last_resort),
            Phase::Draining(epoch) => return Ok(self.drain(pass, epoch, budget)),
            Phase::Reopening(next) => self.reopen_step(pass, next),
        }
        Ok(if pass.is_running() { CompactionProgress::More } else { CompactionProgress::Done })
    }

    fn begin_pass(&mut self, pass: &mut Compaction, last_resort: bool) {
        // The end of the file is often free already, and truncating it is all that is needed.
        self.truncate_tail();
        if pass.everything || self.is_fragmented() {
            pass.began = self.usage_fingerprint();
            (pass.yielded, pass.is_last_resort, pass.walk) = (false, last_resort, None);
            pass.stage = Phase::Surveying(Survey::default());
        }
    }

    /// Cancels a pass and reopens its victim slabs.
    pub fn stop_compaction(&mut self, pass: &mut Compaction) {
        pass.stage = Phase::Idle;
        self.draining = false;
        if self.heap.alloc.has_victims() {
            let missed = (0..self.heap.alloc.extents()).map(|at| self.heap.alloc.reopen(at));
            pass.done.missed_slabs += missed.sum::<u64>();
        }
    }

    /// Cancels a pass after a failure that would recur. No new pass starts until the pool's usage
    /// changes.
    pub fn abandon_compaction(&mut self, pass: &mut Compaction) {
        self.stop_compaction(pass);
        self.record_futile_pass(false);
    }

    fn record_futile_pass(&mut self, yielded: bool) {
        let (fingerprint, epoch) = (self.usage_fingerprint(), self.heap.epoch);
        self.futile_pass = Some(FutilePass { fingerprint, epoch, yielded });
    }

    fn survey_step(&mut self, pass: &mut Compaction, mut survey: Survey) {
        let stuck = self.unmovable();
        match self.heap.alloc.survey(&mut survey, stuck) {
            Ok(true) => pass.stage = Phase::Surveying(survey),
            Ok(false) => self.choose(pass, &survey),
            Err(error) => {
                pass.record_error(&error);
                pass.stage = Phase::Surveying(survey);
            }
        }
    }

    fn choose(&mut self, pass: &mut Compaction, survey: &Survey) {
        let chosen = match pass.everything {
            true => Some(VictimSelection::everything()),
            false => self.heap.alloc.choose_victims(survey, self.wanted_bytes() / SLAB),
        };
        match chosen {
            Some(choice) => {
                pass.is_last_resort |=
                    !pass.everything && !choice.needs_slabs(self.heap.alloc.extents());
                pass.stage = Phase::Closing(choice, 0);
            }
            None => self.end_pass(pass),
        }
    }

    fn mark_victims_step(&mut self, pass: &mut Compaction, mut choice: VictimSelection, next: u64) {
        let end = (next + EXTENTS_PER_STEP).min(self.heap.alloc.extents());
        (next..end).for_each(|extent| self.heap.alloc.mark_victims(&mut choice, extent));
        pass.stage = if end < self.heap.alloc.extents() {
            Phase::Closing(choice, end)
        } else if self.heap.alloc.has_victims() {
            let (alloc, keep_upto) = (&self.heap.alloc, self.heap.keep_upto);
            let walk = Box::new(Cursor::new(keep_upto));
            // Lookups may miss blocks, so they come first only in a pass that moves everything, or
            // when a walk is costly and no free slabs are needed. The file shrinks only if every slab
            // at its end is emptied.
            let is_walk_costly = self.is_low_on_space() || self.heap.mem.is_paged();
            if pass.everything || is_walk_costly && !choice.needs_slabs(alloc.extents()) {
                let tolerated = if pass.everything { 0 } else { alloc.victim_count() / 2 };
                pass.walk = Some((walk, tolerated));
                Phase::Walking(Box::new(Cursor::of_lookups(keep_upto)))
            } else {
                Phase::Walking(walk)
            }
        } else {
            self.end_pass(pass);
            Phase::Idle
        };
    }

    /// Ends a pass. Another can start immediately only if usage has changed since this one began.
    fn end_pass(&mut self, pass: &Compaction) {
        self.truncate_tail();
        self.futile_pass = None;
        if are_alike(pass.began, self.usage_fingerprint()) {
            self.record_futile_pass(pass.yielded);
        }
    }

    fn walk_step(
        &mut self,
        pass: &mut Compaction,
        mut cursor: Box<Cursor>,
        budget: usize,
        last_resort: bool,
    ) -> Result<CompactionProgress> {
        if cursor.is_stale(self.heap.keep_upto) {
            // A snapshot taken during the pass pins every block not yet moved.
            pass.stage = reopen(self.heap.alloc.extents());
            return Ok(CompactionProgress::More);
        }
        let mut left = budget;
        while left > 0 {
            let alloc = &mut self.heap.alloc;
            let is_low = alloc.is_low_on_slabs();
            let mut may_begin =
                || last_resort && (alloc.has_slabs_for_deletes() || alloc.add_emergency_extent());
            if is_low && last_resort && !pass.is_last_resort {
                // Stop the pass: writers have taken the free slabs that it counted on. Continuing
                // would use up the rest, and leave none for a cheaper pass.
                pass.yielded = true;
                self.end_walk(pass);
                return Ok(CompactionProgress::More);
            }
            if is_low && !may_begin() {
                pass.yielded |= !last_resort;
                return Ok(self.wait_for_space(pass, cursor));
            }
            match self.compact_next(&mut cursor, &mut pass.done, &mut left) {
                Ok(true) => {}
                Ok(false) => {
                    self.end_walk(pass);
                    return Ok(CompactionProgress::More);
                }
                // The file system may be full before the limit is reached.
                Err(StoreError::Full | StoreError::Io { .. }) => {
                    return Ok(self.wait_for_space(pass, cursor));
                }
                Err(error @ StoreError::Corrupt(_)) => {
                    pass.record_error(&error);
                    cursor.skip();
                }
                Err(error) => return Err(error),
            }
        }
        pass.stage = Phase::Walking(cursor);
        Ok(CompactionProgress::More)
    }

    /// Waits for dead blocks to be freed, or ends the walk if there are none.
    fn wait_for_space(&mut self, pass: &mut Compaction, cursor: Box<Cursor>) -> CompactionProgress {
        if self.usage().dead_bytes == 0 {
            self.end_walk(pass);
            return CompactionProgress::More;
        }
        self.draining = true;
        pass.stage = Phase::Walking(cursor);
        CompactionProgress::Waits
    }

    fn end_walk(&mut self, pass: &mut Compaction) {
        self.draining = true;
        pass.stage = Phase::Draining(self.heap.epoch);
    }

    /// Waits until the old copies are freed.
    fn drain(&mut self, pass: &mut Compaction, epoch: u64, budget: usize) -> CompactionProgress {
        // Free dead blocks here instead of only waiting. Each checkpoint adds more, so the backlog
        // might otherwise never be seen empty.
        self.recycle(budget);
        // Without dead blocks there is nothing to wait for, and no checkpoint would come.
        let is_over = self.is_released(epoch) || self.usage().dead_bytes == 0;
        if is_over || !self.heap.alloc.has_victims() {
            self.draining = false;
            pass.stage = match pass.walk.take() {
                Some((walk, tolerated)) if self.heap.alloc.victim_count() > tolerated => {
                    Phase::Walking(walk)
                }
                _ => {
                    pass.done.passes += 1;
                    reopen(self.heap.alloc.extents())
                }
            };
            return CompactionProgress::More;
        }
        pass.stage = Phase::Draining(epoch);
        CompactionProgress::Waits
    }

    fn reopen_step(&mut self, pass: &mut Compaction, next: u64) {
        let begin = next.saturating_sub(EXTENTS_PER_STEP);
        let missed = (begin..next).map(|extent| self.heap.alloc.reopen(extent));
        pass.done.missed_slabs += missed.sum::<u64>();
        if begin > 0 && self.heap.alloc.has_victims() {
            pass.stage = Phase::Reopening(begin);
            return;
        }
        self.end_pass(pass);
    }
}

/// The usage figures that determine a pass's gain. While they are unchanged, an unproductive pass
/// is not repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageFingerprint {
    /// Used, live, retained and file bytes.
    bytes: [u64; 4],
    /// The blocks that snapshots and pins make unmovable. The retained bytes do not show this,
    /// since they exclude blocks shared with live data.
    stuck: Unmovable,
    /// Bytes above capacity.
    excess_bytes: u64,
}

/// The state after a pass that gained nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FutilePass {
    fingerprint: UsageFingerprint,
    epoch: u64,
    /// The pass ended early to leave space for writers.
    yielded: bool,
}

fn are_alike(was: UsageFingerprint, is: UsageFingerprint) -> bool {
    let is_similar = |(was, is): (u64, u64)| is.abs_diff(was) <= was / 32 + SLAB;
    let is_same = was.stuck == is.stuck && was.excess_bytes == is.excess_bytes;
    is_same && was.bytes.into_iter().zip(is.bytes).all(is_similar)
}

impl Compaction {
    fn record_error(&mut self, error: &StoreError) {
        self.done.record_error(error);
    }
}

impl CompactionStats {
    fn record_error(&mut self, error: &StoreError) {
        if let StoreError::Corrupt(corrupt) = error {
            self.damaged += 1;
            self.first_corrupt_at.get_or_insert(corrupt.offset);
        }
    }

    fn record_move(&mut self, len: usize) {
        self.blocks += 1;
        self.bytes += Alloc::block_bytes(len) as u64;
    }
}

/// Whether any of the blocks has to move.
fn any_must_move(heap: &Heap, blocks: &[Offset]) -> bool {
    blocks.iter().any(|&block| block != 0 && heap.must_move(block))
}
