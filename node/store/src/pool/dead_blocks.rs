//! Dead blocks awaiting reuse.
//!
//! A block is visible to the roots from its birth until its death. So a block that died after the
//! oldest pin can still be freed if it was also born after that pin. Otherwise one slow reader or
//! snapshot transfer would eventually hold the whole pool. This requires reading each block's birth
//! epoch, so it is done only when space is needed.

use crate::layout::pool::{BIRTH_MASK, OFFSET_MASK};
use crate::persist::Mem;
use std::collections::VecDeque;

/// The queues of dead blocks.
#[derive(Default)]
pub(super) struct DeadBlocks {
    /// Blocks that may still be visible, by epoch of death.
    dying: VecDeque<(u64, Vec<u64>)>,
    /// Blocks known to be visible to the oldest pin.
    stuck: Vec<(u64, Vec<u64>)>,
    /// Blocks that may be reused.
    free: VecDeque<Vec<u64>>,
    /// Epochs pinned at the last release. Later pins see none of these blocks.
    pinned: Vec<u64>,
    /// The epoch of the previous checkpoint, which is kept as a fallback. It may still reference
    /// blocks that died after this epoch.
    fallback_epoch: u64,
    /// Position of the per-block scan of `dying`, while space is needed.
    at: Option<(usize, usize)>,
}

/// The result of examining the next dead block.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextDead {
    /// A reusable block.
    Free(u64),
    /// A block that a pin may see.
    Held,
    /// No dead block is currently available.
    Nothing,
}

impl DeadBlocks {
    /// Queues a checkpoint's dead blocks, grouped by the epoch in which they died. Blocks become
    /// reusable once neither the `pinned` epochs (ascending) nor `fallback_epoch` can reference
    /// them. If `is_needed` is set, space is short, so the remaining blocks are then checked
    /// individually.
    pub(super) fn release(
        &mut self,
        dead: Vec<(u64, Vec<u64>)>,
        fallback_epoch: u64,
        pinned: Vec<u64>,
        is_needed: bool,
    ) {
        self.dying.extend(dead);
        if pinned.first() != self.pinned.first() {
            self.dying.extend(self.stuck.drain(..));
            self.dying.make_contiguous().sort_by_key(|(died, _)| *died);
        }
        let last = last_unseen(fallback_epoch, &pinned);
        while self.dying.front().is_some_and(|(died, blocks)| blocks.is_empty() || *died <= last) {
            self.free.extend(self.dying.pop_front().map(|(_, blocks)| blocks));
        }
        (self.pinned, self.fallback_epoch) = (pinned, fallback_epoch);
        self.at = is_needed.then_some((0, 0));
    }

    /// Returns the next reusable block, examining at most one.
    pub(super) fn next(&mut self, mem: &Mem) -> NextDead {
        while let Some(blocks) = self.free.front_mut() {
            match blocks.pop() {
                Some(block) => return NextDead::Free(block),
                None => drop(self.free.pop_front()),
            }
        }
        self.scan_next(mem)
    }

    /// Looks ahead: returns the block that [`next`](Self::next) will yield after `others` other
    /// blocks, if it is already known.
    #[inline]
    pub(super) fn peek(&self, others: usize) -> Option<u64> {
        let blocks = self.free.front()?;
        blocks.len().checked_sub(others + 1).map(|at| blocks[at])
    }

    fn scan_next(&mut self, mem: &Mem) -> NextDead {
        while let Some((at, passed)) = self.at {
            let Some((died, blocks)) = self.dying.get_mut(at) else { break };
            if *died > self.fallback_epoch {
                break;
            }
            let Some(&block) = blocks.get(passed) else {
                self.at = Some((at + 1, 0));
                continue;
            };
            // Treat an unreadable block as visible to all pins.
            let birth = mem.word(block & OFFSET_MASK).map_or(0, |word| word & BIRTH_MASK);
            let is_visible_to = |held: &u64| (birth..*died).contains(held);
            if self.pinned.first().is_some_and(is_visible_to) {
                blocks.swap_remove(passed);
                match self.stuck.last_mut() {
                    Some((epoch, stuck)) if epoch == died => stuck.push(block),
                    _ => self.stuck.push((*died, vec![block])),
                }
                return NextDead::Held;
            }
            if self.pinned.iter().any(is_visible_to) {
                self.at = Some((at, passed + 1));
                return NextDead::Held;
            }
            return NextDead::Free(blocks.swap_remove(passed));
        }
        self.at = None;
        NextDead::Nothing
    }

    /// Returns all blocks, in no order.
    pub(super) fn all(&self) -> Vec<u64> {
        let held = self.dying.iter().chain(&self.stuck).map(|(_, blocks)| blocks);
        held.chain(&self.free).flatten().copied().collect()
    }

    /// Whether any block may be reusable now.
    pub(super) fn has_reusable(&self) -> bool {
        !self.free.is_empty() || self.at.is_some()
    }

    /// Whether a release with these epochs would free any blocks.
    pub(super) fn would_free(&self, fallback_epoch: u64, pinned: &[u64]) -> bool {
        self.holds_upto(last_unseen(fallback_epoch, pinned))
    }

    /// Whether any blocks are waiting for pins or the fallback root.
    pub(super) fn is_held(&self) -> bool {
        !self.dying.is_empty() || !self.stuck.is_empty()
    }

    /// Whether the scan found blocks held by the oldest pin.
    pub(super) fn is_stuck(&self) -> bool {
        !self.stuck.is_empty()
    }

    /// Whether any blocks that died up to `epoch` are not yet freed.
    pub(super) fn awaits(&self, epoch: u64) -> bool {
        !self.free.is_empty() || self.holds_upto(epoch)
    }

    /// Whether any blocks that died up to `epoch` are still held for a pin or the fallback
    /// checkpoint.
    fn holds_upto(&self, epoch: u64) -> bool {
        let is_old = |(died, blocks): &(u64, Vec<u64>)| *died <= epoch && !blocks.is_empty();
        self.dying.iter().chain(&self.stuck).any(is_old)
    }
}

/// Returns the latest epoch whose dead blocks are referenced by neither a pin nor the fallback
/// checkpoint.
fn last_unseen(fallback_epoch: u64, pinned: &[u64]) -> u64 {
    pinned.first().map_or(fallback_epoch, |oldest| fallback_epoch.min(*oldest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heap::testing::heap;
    use crate::layout::pool::kind;

    #[test]
    fn pin_retains_only_blocks_visible_to_it() {
        let mut heap = heap();
        let mut born = |epoch: u64| {
            heap.epoch = epoch;
            heap.make(kind::LEAF, 0, 0, 128).expect("room")
        };
        let (old, middle, young) = (born(3), born(6), born(8));
        let all_free = |dead: &mut DeadBlocks| {
            let mut free = Vec::new();
            while dead.has_reusable() {
                if let NextDead::Free(block) = dead.next(&heap.mem) {
                    free.push(block);
                }
            }
            free.sort_unstable();
            free
        };
        let mut dead = DeadBlocks::default();
        dead.release(vec![(9, vec![old, middle, young])], 8, vec![5, 7], true);
        assert!(all_free(&mut dead).is_empty(), "the root to fall back to sees them");
        dead.release(vec![], 9, vec![5, 7], false);
        assert!(all_free(&mut dead).is_empty(), "nobody needs the room");
        dead.release(vec![], 10, vec![5, 7], true);
        assert_eq!(all_free(&mut dead), [young]);
        dead.release(vec![], 11, vec![5], true);
        assert_eq!(all_free(&mut dead), [middle]);
        assert!(dead.awaits(9) && dead.is_held());
        dead.release(vec![], 12, vec![9], false);
        assert_eq!(all_free(&mut dead), [old]);
        assert!(!dead.awaits(9) && !dead.is_held());
    }
}
