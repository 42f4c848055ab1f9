//! Storage layout of an index. Each element name starts with the index's prefix. Integers in names
//! are big-endian.
//!
//! | name | value |
//! |---|---|
//! | `a` | the [`State`] |
//! | `b` partition u32, 0 | the centroid: a step f32 and an i16 per dimension. If free: the next free partition, u32 |
//! | `b` partition u32, 1 and up | a [block](super::quantized_block) of members, or empty. Only the last block has unused lanes |
//! | `c` level u8, member / 32 as u64 | the partitions of 32 members, each a u32; 0 for none |
//!
//! Partition IDs are consecutive from 1, and all partitions have the same number of elements, so a
//! reader computes their positions without comparing names.

use cairn_store::binary_dot_product::LANES;
use cairn_store::{Edit, LocatedElements, Result, Tree};

use super::point::sum;
use super::quantized_block::{Block, Code, Probe, Rank, block_bytes, scanned_bytes};
use super::{Member, Partitions, corrupt_vector_index};

const STATE: u8 = b'a';
const PARTITION: u8 = b'b';
const ASSIGNMENTS: u8 = b'c';
const ASSIGNMENTS_PER_ELEMENT: usize = 32;
const MEMBERS_MAX: usize = 256;
const LEVEL_MAX: u64 = 24;

pub(super) type PartitionId = u32;

/// Index metadata. Each field is stored as a u64.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct State {
    pub(super) vectors: u64,
    pub(super) root: PartitionId,
    /// The level of the root. The members of level 0 are vectors.
    pub(super) top: u8,
    /// The highest partition ID ever allocated.
    pub(super) last: PartitionId,
    /// The head of the free partition list, or 0 if it is empty.
    pub(super) free: PartitionId,
}

impl Partitions {
    /// Returns the size at which a partition splits. It is lower for more dimensions, since a split
    /// reads all member vectors.
    pub(super) fn members_max(self) -> usize {
        match self.width() {
            // Use small partitions in tests, so that a thousand vectors build a three-level index.
            ..=64 if cfg!(test) => 32,
            ..=512 => MEMBERS_MAX,
            513..=1536 => 128,
            _ => 64,
        }
    }

    /// Returns the size below which a non-root partition is dissolved.
    pub(super) fn members_min(self) -> usize {
        self.members_max() / 8
    }

    fn blocks_max(self) -> usize {
        self.members_max() / LANES
    }

    fn name(self, kind: u8) -> [u8; 3] {
        [self.prefix[0], self.prefix[1], kind]
    }

    fn slot_name(self, id: PartitionId, slot: usize) -> [u8; 8] {
        let [a, b, c, d] = id.to_be_bytes();
        [self.prefix[0], self.prefix[1], PARTITION, a, b, c, d, slot as u8]
    }

    fn assignments_name(self, level: u8, member: Member) -> [u8; 12] {
        let [a, b, c, d, e, f, g, h] = (member / ASSIGNMENTS_PER_ELEMENT as u64).to_be_bytes();
        [self.prefix[0], self.prefix[1], ASSIGNMENTS, level, a, b, c, d, e, f, g, h]
    }

    /// Returns the index metadata and the list position of the element that stores it. Writes to
    /// the index never change that position.
    pub(super) fn state(self, tree: &Tree<'_>) -> Result<(State, u64)> {
        let place = tree.names_before(&self.name(STATE))?;
        let Some(bytes) = tree.named(&self.name(STATE))? else {
            return Ok((State::default(), place));
        };
        match <[[u8; 8]; 5]>::try_from(bytes.as_chunks().0).map(|all| all.map(u64::from_le_bytes)) {
            Ok([vectors, root, top @ ..=LEVEL_MAX, last, free]) => {
                let [root, last, free] = [root, last, free].map(|id| id as PartitionId);
                Ok((State { vectors, root, top: top as u8, last, free }, place))
            }
            _ => Err(corrupt_vector_index("a state that cannot be read")),
        }
    }

    /// Returns the number of vectors.
    pub(crate) fn len(self, tree: &Tree<'_>) -> Result<u64> {
        Ok(self.state(tree)?.0.vectors)
    }

    pub(super) fn put_state(self, edit: &mut Edit<'_>, state: State) -> Result<()> {
        let State { vectors, root, top, last, free } = state;
        if vectors == 0 {
            return edit.remove_named_between(&self.name(STATE), &self.name(ASSIGNMENTS + 1));
        }
        let words = [vectors, root.into(), top.into(), last.into(), free.into()];
        edit.put_named(&self.name(STATE), words.map(u64::to_le_bytes).as_flattened()).map(drop)
    }

    fn assignments(
        self,
        tree: &Tree<'_>,
        name: &[u8],
    ) -> Result<[[u8; 4]; ASSIGNMENTS_PER_ELEMENT]> {
        let Some(bytes) = tree.named(name)? else { return Ok(Default::default()) };
        bytes.as_chunks().0.try_into().map_err(|_| corrupt_vector_index("a run of the wrong size"))
    }

    /// Returns the partition that contains `member` on `level`.
    pub(super) fn partition_of(
        self,
        tree: &Tree<'_>,
        level: u8,
        member: Member,
    ) -> Result<Option<PartitionId>> {
        let homes = self.assignments(tree, &self.assignments_name(level, member))?;
        Ok(Some(u32::from_le_bytes(homes[member as usize % ASSIGNMENTS_PER_ELEMENT]))
            .filter(|id| *id != 0))
    }

    pub(super) fn set_partition_of(
        self,
        edit: &mut Edit<'_>,
        level: u8,
        member: Member,
        home: Option<PartitionId>,
    ) -> Result<()> {
        let name = self.assignments_name(level, member);
        let mut homes = self.assignments(&edit.tree()?, &name)?;
        homes[member as usize % ASSIGNMENTS_PER_ELEMENT] = home.unwrap_or(0).to_le_bytes();
        match homes == [[0; 4]; ASSIGNMENTS_PER_ELEMENT] {
            true => edit.remove_named(&name).map(drop),
            false => edit.put_named(&name, homes.as_flattened()).map(drop),
        }
    }

    /// Counts the members assigned to a partition, on all levels.
    pub(super) fn count_assignments(self, tree: &Tree<'_>) -> Result<u64> {
        let (first, mut count) = (self.name(ASSIGNMENTS), 0);
        tree.named_from(&first, false, &mut |name, homes| {
            let is_own = name.starts_with(&first);
            count += homes.chunks(4).filter(|home| is_own && *home != [0; 4]).count() as u64;
            Ok(is_own)
        })?;
        Ok(count)
    }

    /// Writes partition `id` as an empty free-list entry, creating its elements if it is new.
    pub(super) fn put_free(
        self,
        edit: &mut Edit<'_>,
        id: PartitionId,
        next: PartitionId,
    ) -> Result<()> {
        edit.put_named(&self.slot_name(id, 0), &next.to_le_bytes())?;
        (1..=self.blocks_max())
            .try_for_each(|slot| edit.put_named(&self.slot_name(id, slot), &[]).map(drop))
    }
}

/// Reads partitions in place.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) index: Partitions,
    pub(super) tree: Tree<'a>,
    pub(super) state: State,
    /// Position of the state element. The partitions follow it.
    pub(super) place: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(index: Partitions, tree: &Tree<'a>) -> Result<Reader<'a>> {
        let (state, place) = index.state(tree)?;
        Ok(Reader { index, tree: *tree, state, place })
    }

    /// Locates a partition and prefetches its centroid.
    pub(super) fn open(&self, id: PartitionId) -> Result<PartitionView<'a>> {
        let each = 1 + self.index.blocks_max() as u64;
        let first = self.place + 1 + u64::from(id.wrapping_sub(1)) * each;
        let slots = self.tree.named_at(first..first + each)?;
        slots.prefetch(0, 2 * self.index.width());
        Ok(PartitionView { index: self.index, id, slots })
    }
}

/// A partition, read in place from the pool.
#[derive(Clone, Copy)]
pub(super) struct PartitionView<'a> {
    index: Partitions,
    id: PartitionId,
    slots: LocatedElements<'a, { 1 + MEMBERS_MAX / LANES }>,
}

impl<'a> PartitionView<'a> {
    fn head(&self) -> Result<(&'a [u8; 4], &'a [u8])> {
        let head = self.slots.read(0, &self.index.slot_name(self.id, 0))?;
        head.split_first_chunk().ok_or_else(|| corrupt_vector_index("a partition without a centre"))
    }

    pub(super) fn next_free(&self) -> Result<PartitionId> {
        match self.head()? {
            (next, []) => Ok(u32::from_le_bytes(*next)),
            _ => Err(corrupt_vector_index("a free partition that is in use")),
        }
    }

    fn steps(&self) -> Result<(f32, &'a [[u8; 2]])> {
        let (step, steps) = self.head()?;
        match steps.len() == 2 * self.index.width() {
            true => Ok((f32::from_le_bytes(*step), steps.as_chunks().0)),
            false => Err(corrupt_vector_index("a centre of the wrong size")),
        }
    }

    pub(super) fn centre(&self) -> Result<Vec<f32>> {
        let (step, steps) = self.steps()?;
        Ok(steps.iter().map(|steps| number(step, *steps)).collect())
    }

    /// Returns the exact rank (distance measure) of the partition's centroid relative to the query
    /// `probe`.
    pub(super) fn rank(&self, probe: &Probe<'_>) -> Result<f32> {
        let (step, steps) = self.steps()?;
        Ok(match probe.rank {
            Rank::Product => -2.0 * sum(probe.point, steps, |a, steps| a * number(step, steps)),
            Rank::SquaredDistance => sum(probe.point, steps, |a, steps| {
                let difference = a - number(step, steps);
                difference * difference
            }),
        })
    }

    /// Calls `visit` for each block while prefetching those of `next`.
    #[inline]
    pub(super) fn blocks(
        &self,
        next: Option<&PartitionView<'_>>,
        mut visit: impl FnMut(Block<'a>) -> Result<()>,
    ) -> Result<()> {
        let (width, count) = (self.index.width(), self.index.blocks_max());
        self.slots.fetch(block_bytes(width));
        // Prefetch each block in three steps: first cache line, first half, then all. A single
        // burst is slower.
        (1..=count).for_each(|slot| next.unwrap_or(self).slots.prefetch(slot, 0));
        for slot in 1..=count {
            next.inspect(|next| next.slots.prefetch(slot, scanned_bytes(width) / 2));
            if slot < count {
                self.slots.prefetch(slot + 1, scanned_bytes(width));
            }
            let bytes = self.slots.read(slot, &self.index.slot_name(self.id, slot))?;
            if !bytes.is_empty() {
                visit(Block::read(bytes, width)?)?;
            }
        }
        Ok(())
    }

    pub(super) fn load(&self) -> Result<Partition> {
        let (id, centre, mut blocks, mut len) = (self.id, self.centre()?, Vec::new(), 0);
        self.blocks(None, |block| {
            if len % LANES != 0 {
                return Err(corrupt_vector_index("a gap in a partition"));
            }
            len += block.len();
            blocks.push(block.bytes.to_vec());
            Ok(())
        })?;
        Ok(Partition { id, centre, len, blocks, new_head: None, changed: 0 })
    }
}

#[inline]
fn number(step: f32, steps: [u8; 2]) -> f32 {
    step * f32::from(i16::from_le_bytes(steps))
}

/// A mutable copy of a partition.
pub(super) struct Partition {
    pub(super) id: PartitionId,
    pub(super) centre: Vec<f32>,
    pub(super) len: usize,
    blocks: Vec<Vec<u8>>,
    new_head: Option<Vec<u8>>,
    /// Bitmap of dirty blocks.
    changed: u32,
}

impl Partition {
    /// Creates an empty partition, with `centre` rounded to storage precision.
    pub(super) fn new(id: PartitionId, mut centre: Vec<f32>) -> Partition {
        let largest = centre.iter().fold(0.0, |largest: f32, number| largest.max(number.abs()));
        let step = (largest / f32::from(i16::MAX)).max(f32::MIN_POSITIVE);
        let mut head = step.to_le_bytes().to_vec();
        for exact in &mut centre {
            let steps = ((*exact / step + 0.5f32.copysign(*exact)) as i16).to_le_bytes();
            head.extend(steps);
            *exact = number(step, steps);
        }
        Partition {
            id,
            centre,
            len: 0,
            blocks: Vec::new(),
            new_head: Some(head),
            changed: u32::MAX,
        }
    }

    pub(super) fn blocks(&self) -> impl DoubleEndedIterator<Item = Block<'_>> {
        let read =
            |bytes| Block::read(bytes, self.centre.len()).expect("checked when it was loaded");
        self.blocks.iter().map(move |bytes| read(bytes))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = Member> {
        self.blocks().flat_map(|block| (0..block.len()).map(move |lane| block.member(lane)))
    }

    fn set(&mut self, at: usize, code: &Code) {
        code.write(&mut self.blocks[at / LANES], at % LANES);
        self.changed |= 1 << (at / LANES);
    }

    pub(super) fn push(&mut self, member: Member, point: &[f32]) {
        if self.len.is_multiple_of(LANES) {
            self.blocks.push(vec![0; block_bytes(self.centre.len())]);
        }
        self.set(self.len, &Code::new(member, point, &self.centre));
        self.blocks[self.len / LANES][0] += 1;
        self.len += 1;
    }

    /// Removes `member` by moving the last member into its lane.
    pub(super) fn remove(&mut self, member: Member) -> Result<()> {
        let at = self.members().position(|other| other == member);
        let last = self.blocks().next_back().map(|block| block.code(block.len() - 1));
        let (at, last) = at
            .zip(last)
            .ok_or_else(|| corrupt_vector_index("a member that its partition lacks"))?;
        self.len -= 1;
        self.set(at, &last);
        self.set(self.len, &Code::none(self.centre.len()));
        self.blocks[self.len / LANES][0] -= 1;
        self.blocks.truncate(self.len.div_ceil(LANES));
        Ok(())
    }

    /// Writes the elements that have changed.
    pub(super) fn save(&self, index: Partitions, edit: &mut Edit<'_>) -> Result<()> {
        if let Some(head) = &self.new_head {
            edit.put_named(&index.slot_name(self.id, 0), head)?;
        }
        for at in (0..index.blocks_max()).filter(|at| self.changed >> at & 1 == 1) {
            let block = self.blocks.get(at).map_or(&[][..], Vec::as_slice);
            edit.put_named(&index.slot_name(self.id, 1 + at), block)?;
        }
        Ok(())
    }
}
