//! Splits a full partition. The two new centroids shift the boundaries, so members are reassigned
//! to and from neighbouring partitions.
//!
//! Reassignment never fills or empties a partition, so a split triggers at most one more, on the
//! next level.

use cairn_store::Result;

use super::kmeans::{Halves, set_to_mean};
use super::layout::Partition;
use super::point::squared_distance;
use super::quantized_block::{Probe, Rank};
use super::write::Writer;

/// Number of nearby partitions considered for reassignment.
const NEIGHBOURS: usize = 32;
/// Error margin, in standard deviations, when estimating whether a member is nearer to a new
/// partition than to its own. Its full vector is read only if it may be nearer.
const DEVIATIONS: f32 = 0.5;

impl Writer<'_, '_> {
    pub(super) fn split(&mut self, level: u8, full: &Partition) -> Result<()> {
        let points = full.members().map(|member| self.point(level, member));
        let points = points.collect::<Result<Vec<_>>>()?;
        let Halves { centres, sides } = Halves::of(&points, level == 0);
        let mut middle = full.centre.clone();
        set_to_mean(&mut middle, centres.iter());
        let mut around = self.nearest(level, &middle, NEIGHBOURS)?;
        around.retain(|other| other.id != full.id);
        let [first, second] = centres;
        let mut halves = [Partition::new(full.id, first), Partition::new(self.allocate()?, second)];
        let mut left = [0, 1].map(|half| sides.iter().filter(|side| **side == half).count());
        for ((member, point), side) in full.members().zip(&points).zip(sides) {
            let half = &mut halves[side];
            if left[side] > self.index.members_min() * 3 / 2
                && let Some(nearer) = self.nearer(point, half, &mut around)
            {
                left[side] -= 1;
                self.join(level, nearer, member, point)?;
            } else if half.id == full.id {
                half.push(member, point);
            } else {
                self.join(level, half, member, point)?;
            }
        }
        self.attract(level, &mut halves, &mut around)?;
        halves.iter().chain(&around).try_for_each(|changed| changed.save(self.index, self.edit))?;
        self.link(level + 1, &halves, middle)
    }

    /// Returns the nearest of `others` with spare capacity, if it is nearer to `point` than `own`.
    fn nearer<'p>(
        &self,
        point: &[f32],
        own: &Partition,
        others: &'p mut [Partition],
    ) -> Option<&'p mut Partition> {
        let to_own = squared_distance(point, &own.centre);
        let open = others.iter_mut().filter(|other| other.len + 1 < self.index.members_max());
        let measured = open.map(|other| (squared_distance(point, &other.centre), other));
        let (distance, nearest) = measured.min_by(|a, b| a.0.total_cmp(&b.0))?;
        (distance < to_own).then_some(nearest)
    }

    /// Moves members of neighbouring partitions to the two new ones if those are nearer. Distances
    /// are first estimated from the binary codes, so that few full vectors are read.
    fn attract(
        &mut self,
        level: u8,
        halves: &mut [Partition; 2],
        around: &mut [Partition],
    ) -> Result<()> {
        let probes = halves.each_ref().map(|half| Probe::new(&half.centre, Rank::SquaredDistance));
        let mut drawn = Vec::new();
        for (at, other) in around.iter().enumerate() {
            let apart = probes.each_ref().map(|probe| squared_distance(probe.point, &other.centre));
            for block in other.blocks() {
                let [first, second] = [0, 1].map(|half| {
                    let margin = DEVIATIONS * probes[half].deviation(apart[half]);
                    probes[half].estimates(&block, apart[half], margin)
                });
                for lane in 0..block.len() {
                    let gain = block.square(lane) - first[lane].min(second[lane]);
                    drawn.extend((gain > 0.0).then(|| (gain, at, block.member(lane))));
                }
            }
        }
        drawn.sort_by(|a, b| b.0.total_cmp(&a.0));
        for (_, at, member) in drawn.into_iter().take(self.index.members_max() / 2) {
            let (from, point) = (&mut around[at], self.point(level, member)?);
            if from.len > self.index.members_min()
                && let Some(half) = self.nearer(&point, from, halves)
            {
                from.remove(member)?;
                self.join(level, half, member, &point)?;
            }
        }
        Ok(())
    }

    /// Inserts both halves into the parent level. The first reuses the ID of the split partition.
    fn link(
        &mut self,
        level: u8,
        [first, second]: &[Partition; 2],
        middle: Vec<f32>,
    ) -> Result<()> {
        let mut parent = if level > self.state.top {
            (self.state.root, self.state.top) = (self.allocate()?, level);
            Partition::new(self.state.root, middle)
        } else {
            self.without(level, first.id.into())?
        };
        self.join(level, &mut parent, first.id.into(), &first.centre)?;
        parent.save(self.index, self.edit)?;
        self.place(level, second.id.into(), &second.centre)
    }
}
