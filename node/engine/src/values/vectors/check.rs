//! Verifies an index against its source vectors.

use std::collections::BTreeSet;

use cairn_store::{Result, Tree};

use super::layout::{PartitionId, Reader};
use super::point::Rotation;
use super::quantized_block::Code;
use super::{Partitions, VectorSource, corrupt_vector_index};

impl Partitions {
    /// Recomputes every code, checks every link in both directions, and returns the number of
    /// vectors.
    ///
    /// # Errors
    /// [`cairn_store::StoreError::Corrupt`] for the first inconsistency.
    pub(crate) fn check(self, tree: &Tree<'_>, source: VectorSource<'_>) -> Result<u64> {
        let require =
            |holds: bool, fault| if holds { Ok(()) } else { Err(corrupt_vector_index(fault)) };
        let (reader, mut rotation) = (Reader::new(self, tree)?, Rotation::new(self));
        let (state, mut seen, mut vectors, mut members) = (reader.state, BTreeSet::new(), 0, 0);
        let mut waiting = Vec::from_iter((state.root != 0).then_some((state.top, state.root)));
        while let Some((level, id)) = waiting.pop() {
            require(seen.insert(id), "a partition that has two parents")?;
            let partition = reader.open(id)?.load()?;
            let min =
                if id == state.root { 1 + usize::from(level > 0) } else { self.members_min() };
            require(
                (min..self.members_max()).contains(&partition.len),
                "a partition of a wrong size",
            )?;
            require(
                BTreeSet::from_iter(partition.members()).len() == partition.len,
                "a member twice",
            )?;
            members += partition.len as u64;
            let codes = partition
                .blocks()
                .flat_map(|block| (0..block.len()).map(move |lane| block.code(lane)));
            for (member, code) in partition.members().zip(codes) {
                let point = if level == 0 {
                    vectors += 1;
                    rotation.read(tree, member, source)?
                } else {
                    waiting.push((level - 1, member as PartitionId));
                    reader.open(member as PartitionId)?.centre()?
                };
                require(code == Code::new(member, &point, &partition.centre), "a wrong code")?;
                require(
                    self.partition_of(tree, level, member)? == Some(id),
                    "a member in a wrong partition",
                )?;
            }
        }
        let mut free = state.free;
        while free != 0 {
            require(seen.insert(free), "a partition that is free twice")?;
            free = reader.open(free)?.next_free()?;
        }
        require(seen.len() == state.last as usize, "a lost partition")?;
        require(
            vectors == state.vectors && members == self.count_assignments(tree)?,
            "wrong counts",
        )?;
        Ok(vectors)
    }
}
