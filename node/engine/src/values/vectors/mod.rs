//! An approximate nearest-neighbour index of numbered vectors, stored as named elements in a
//! record's second list.
//!
//! Vectors are partitioned around centroids, and the centroids are partitioned again on the next
//! level, up to a single root. A partition stores one bit per dimension for each member (RaBitQ,
//! arXiv 2405.12497). It is split when full and dissolved when nearly empty, within the triggering
//! write (following SPFresh, arXiv 2410.14452).
//!
//! The caller stores the full vectors and uses them to rerank candidates. This module is
//! independent of commands. It uses only basic arithmetic and square roots, in a fixed order, so
//! the same writes produce the same bytes on every CPU. Changing any constant used by writes
//! requires a new engine version.

mod check;
mod kmeans;
mod layout;
mod nearest_partitions;
mod point;
mod quantized_block;
mod search;
mod split;
#[cfg(test)]
mod tests;
mod write;

use cairn_store::{Result, StoreError, Tree};

pub(crate) use search::{DEFAULT_EFFORT, Query};

/// How distances are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

/// Identifies a vector. Several vectors may share a number, which a search returns only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VectorId {
    pub(crate) number: u32,
    pub(crate) part: u32,
}

/// A [`VectorId`] packed into one word on level 0, or a partition ID on higher levels.
type Member = u64;

impl VectorId {
    fn member(self) -> Member {
        u64::from(self.part) << 32 | u64::from(self.number)
    }

    fn of(member: Member) -> VectorId {
        VectorId { number: member as u32, part: (member >> 32) as u32 }
    }
}

/// Callback that appends the components of an indexed vector, read from the same record. It must
/// yield the same values every time.
pub(crate) type VectorSource<'s> = &'s dyn Fn(&Tree<'_>, VectorId, &mut Vec<f32>) -> Result<()>;

/// A vector index within a record. An empty index stores no elements.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Partitions {
    /// Name prefix reserved for the index's elements.
    pub(crate) prefix: [u8; 2],
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

#[cold]
fn corrupt_vector_index(what: &str) -> StoreError {
    StoreError::corrupt(format!("an index of vectors with {what}"), 0)
}
