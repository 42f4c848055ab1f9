//! Iterates over all partitions of a level, roughly in order of distance from a point.
//!
//! A partition's distance is first estimated from its code in the parent, then measured from its
//! centroid, and then the partition is yielded. Each stage runs well ahead of the next.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use cairn_store::Result;

use super::layout::{PartitionId, PartitionView, Reader};
use super::quantized_block::Probe;

/// Number of partitions whose distance is estimated before the first partition is yielded. Each
/// further one requires `ESTIMATED_EACH` more estimates.
const ESTIMATED_FIRST: usize = 1536;
const ESTIMATED_EACH: usize = 24;
/// Number of partitions whose exact centroid distance is computed before the first partition is
/// yielded.
const MEASURED_FIRST: usize = 10;

/// Min-heap of partitions by rank. Rank and ID are packed into one order-preserving word.
#[derive(Default)]
struct Queue {
    heap: BinaryHeap<Reverse<i64>>,
    pushed: usize,
}

/// Maps the bits of an f32 to an integer with the same ordering. It is its own inverse.
fn ordered(bits: i32) -> i32 {
    bits ^ (bits >> 31 & i32::MAX)
}

impl Queue {
    #[inline]
    fn push(&mut self, id: PartitionId, rank: f32) {
        self.heap.push(Reverse(i64::from(ordered(rank.to_bits() as i32)) << 32 | i64::from(id)));
        self.pushed += 1;
    }

    fn pop(&mut self) -> Option<(PartitionId, f32)> {
        let Reverse(word) = self.heap.pop()?;
        Some((word as u32, f32::from_bits(ordered((word >> 32) as i32) as u32)))
    }
}

#[derive(Default)]
struct Level<'w> {
    estimated: Queue,
    opened: Vec<PartitionView<'w>>,
    /// Partitions ordered by exact centroid distance, as indexes into `opened`.
    measured: Queue,
    given: usize,
}

pub(super) struct Walk<'w> {
    reader: &'w Reader<'w>,
    probe: &'w Probe<'w>,
    /// The state of each level, from the one being walked up to the root.
    levels: Vec<Level<'w>>,
}

impl<'w> Walk<'w> {
    pub(super) fn new(reader: &'w Reader<'w>, probe: &'w Probe<'w>, level: u8) -> Walk<'w> {
        let mut levels: Vec<_> = (level..=reader.state.top).map(|_| Level::default()).collect();
        if let Some(top) = levels.last_mut().filter(|_| reader.state.root != 0) {
            top.estimated.push(reader.state.root, 0.0);
        }
        Walk { reader, probe, levels }
    }

    /// Returns the next partition and the rank of its centroid.
    pub(super) fn next(&mut self) -> Result<Option<(PartitionView<'w>, f32)>> {
        next(self.reader, self.probe, &mut self.levels)
    }
}

fn next<'w>(
    reader: &Reader<'w>,
    probe: &Probe<'_>,
    levels: &mut [Level<'w>],
) -> Result<Option<(PartitionView<'w>, f32)>> {
    let Some((level, above)) = levels.split_first_mut() else { return Ok(None) };
    while level.estimated.pushed < ESTIMATED_FIRST + ESTIMATED_EACH * level.given
        && let Some((parent, rank)) = next(reader, probe, above)?
    {
        parent.blocks(None, |block| {
            for (lane, rank) in probe.estimates(&block, rank, 0.0)[..block.len()].iter().enumerate()
            {
                level.estimated.push(block.member(lane) as PartitionId, *rank);
            }
            Ok(())
        })?;
    }
    let wanted = MEASURED_FIRST + level.given + level.given / 4;
    // Open one extra partition, which prefetches its centroid for the next call.
    while level.opened.len() <= wanted
        && let Some((id, _)) = level.estimated.pop()
    {
        level.opened.push(reader.open(id)?);
    }
    for at in level.measured.pushed..wanted.min(level.opened.len()) {
        level.measured.push(at as u32, level.opened[at].rank(probe)?);
    }
    level.given += 1;
    Ok(level.measured.pop().map(|(at, rank)| (level.opened[at as usize], rank)))
}
