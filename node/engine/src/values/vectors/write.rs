//! Insertion and removal. Every partition except the root stays within its size limits.

use cairn_store::{Edit, Result};

use super::layout::{Partition, PartitionId, Reader, State};
use super::nearest_partitions::Walk;
use super::point::Rotation;
use super::quantized_block::{Probe, Rank, block_bytes};
use super::{Member, Partitions, VectorId, VectorSource, corrupt_vector_index};

impl Partitions {
    /// Adds a new vector, which `source` must already provide.
    pub(crate) fn insert(
        self,
        edit: &mut Edit<'_>,
        id: VectorId,
        source: VectorSource<'_>,
    ) -> Result<()> {
        let mut writer = Writer::new(self, edit, source)?;
        let point = writer.point(0, id.member())?;
        writer.state.vectors = writer.state.vectors.saturating_add(1);
        if writer.state.root == 0 {
            self.put_state(writer.edit, writer.state)?;
            writer.state.root = writer.allocate()?;
            Partition::new(writer.state.root, point.clone()).save(self, writer.edit)?;
        }
        writer.place(0, id.member(), &point)?;
        self.put_state(writer.edit, writer.state)
    }

    /// Removes a vector and returns whether it existed. `source` is only called for other vectors.
    pub(crate) fn remove(
        self,
        edit: &mut Edit<'_>,
        id: VectorId,
        source: VectorSource<'_>,
    ) -> Result<bool> {
        if self.partition_of(&edit.tree()?, 0, id.member())?.is_none() {
            return Ok(false);
        }
        let mut writer = Writer::new(self, edit, source)?;
        let home = writer.take(0, id.member())?;
        writer.state.vectors = writer.state.vectors.saturating_sub(1);
        writer.dissolve_if_small(0, home)?;
        self.put_state(writer.edit, writer.state).map(|()| true)
    }

    /// Estimates the bytes added by an insert that creates a partition. The average insert adds a
    /// hundredth of that.
    pub(crate) fn added_bytes(self) -> u64 {
        6 * block_bytes(self.width()) as u64
    }

    /// Estimates the pool bytes copied by a write, including the amortized cost of splits.
    pub(crate) fn copied_bytes(self) -> u64 {
        (16 << 10) + 3 * block_bytes(self.width()) as u64
    }
}

/// State of one insertion or removal.
pub(super) struct Writer<'w, 's> {
    pub(super) index: Partitions,
    pub(super) edit: &'w mut Edit<'s>,
    pub(super) state: State,
    place: u64,
    source: VectorSource<'w>,
    rotation: Rotation,
}

impl<'w, 's> Writer<'w, 's> {
    fn new(index: Partitions, edit: &'w mut Edit<'s>, source: VectorSource<'w>) -> Result<Self> {
        let (state, place) = index.state(&edit.tree()?)?;
        Ok(Writer { index, edit, state, place, source, rotation: Rotation::new(index) })
    }

    pub(super) fn reader(&self) -> Result<Reader<'_>> {
        Ok(Reader {
            index: self.index,
            tree: self.edit.tree()?,
            state: self.state,
            place: self.place,
        })
    }

    pub(super) fn point(&mut self, level: u8, member: Member) -> Result<Vec<f32>> {
        match level {
            0 => self.rotation.read(&self.edit.tree()?, member, self.source),
            _ => self.reader()?.open(member as PartitionId)?.centre(),
        }
    }

    pub(super) fn allocate(&mut self) -> Result<PartitionId> {
        if self.state.free != 0 {
            let next = self.reader()?.open(self.state.free)?.next_free()?;
            return Ok(std::mem::replace(&mut self.state.free, next));
        }
        self.state.last = self
            .state
            .last
            .checked_add(1)
            .ok_or_else(|| corrupt_vector_index("no numbers left"))?;
        self.index.put_free(self.edit, self.state.last, 0).map(|()| self.state.last)
    }

    fn free(&mut self, id: PartitionId) -> Result<()> {
        self.index.put_free(self.edit, id, std::mem::replace(&mut self.state.free, id))
    }

    /// Returns up to `count` partitions of `level`, nearest first.
    pub(super) fn nearest(&self, level: u8, point: &[f32], count: usize) -> Result<Vec<Partition>> {
        let (reader, probe) = (self.reader()?, Probe::new(point, Rank::SquaredDistance));
        let mut walk = Walk::new(&reader, &probe, level);
        let found = std::iter::from_fn(|| walk.next().transpose()).take(count);
        found.map(|found| found?.0.load()).collect()
    }

    /// Adds a member to the nearest partition of a level.
    pub(super) fn place(&mut self, level: u8, member: Member, point: &[f32]) -> Result<()> {
        let mut home = self
            .nearest(level, point, 1)?
            .pop()
            .ok_or_else(|| corrupt_vector_index("an empty level"))?;
        self.join(level, &mut home, member, point)?;
        match home.len < self.index.members_max() {
            true => home.save(self.index, self.edit),
            false => self.split(level, &home),
        }
    }

    /// Adds a member to `home`, which the caller must save.
    pub(super) fn join(
        &mut self,
        level: u8,
        home: &mut Partition,
        member: Member,
        point: &[f32],
    ) -> Result<()> {
        home.push(member, point);
        self.index.set_partition_of(self.edit, level, member, Some(home.id))
    }

    /// Loads a member's partition and removes the member from it. The caller must save the result.
    pub(super) fn without(&self, level: u8, member: Member) -> Result<Partition> {
        let reader = self.reader()?;
        let home = self.index.partition_of(&reader.tree, level, member)?;
        let mut home = reader
            .open(home.ok_or_else(|| corrupt_vector_index("a partition without a parent"))?)?
            .load()?;
        home.remove(member).map(|()| home)
    }

    fn take(&mut self, level: u8, member: Member) -> Result<Partition> {
        let home = self.without(level, member)?;
        home.save(self.index, self.edit)?;
        self.index.set_partition_of(self.edit, level, member, None).map(|()| home)
    }

    /// Merges an undersized partition into its neighbours. A root with one child is replaced by
    /// that child.
    fn dissolve_if_small(&mut self, level: u8, small: Partition) -> Result<()> {
        if level == self.state.top {
            if let Some(child) = small.members().next().filter(|_| level > 0 && small.len == 1) {
                (self.state.root, self.state.top) = (child as PartitionId, level - 1);
                self.index.set_partition_of(self.edit, level, child, None)?;
                self.free(small.id)?;
            }
        } else if small.len < self.index.members_min() {
            let parent = self.take(level + 1, small.id.into())?;
            self.free(small.id)?;
            self.dissolve_if_small(level + 1, parent)?;
            for member in small.members() {
                let point = self.point(level, member)?;
                self.place(level, member, &point)?;
            }
        }
        Ok(())
    }
}
