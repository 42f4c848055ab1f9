//! An approximate index of numbered vectors, kept under names in the second list of a record.
//!
//! Vectors lie in partitions around centres, and the centres in partitions of the next level, up to one root. A
//! partition has one bit for each dimension of its members (RaBitQ, arXiv 2405.12497). It splits when it is full and is
//! dissolved when it is nearly empty, inside the write that causes that (after SPFresh, arXiv 2410.14452).
//!
//! The owner of the record keeps the vectors themselves, and ranks the candidates of a search by them. This module knows
//! no command. It uses only the four basic operations and square roots, in a fixed order, so the same writes give the
//! same bytes on every processor. Each constant that a write uses is a rule of the engine's version.

mod block;
mod check;
mod halves;
mod layout;
mod point;
mod search;
mod split;
#[cfg(test)]
mod tests;
mod walk;
mod write;

use cairn_store::{Result, StoreError, Tree};

pub(crate) use search::{EFFORT_USUAL, Query};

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

/// Names a vector. Several vectors may share a number, which a search then finds once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VectorId {
    pub(crate) number: u32,
    pub(crate) part: u32,
}

/// The same in one word. Above the lowest level a member is the number of a partition.
type Member = u64;

impl VectorId {
    fn member(self) -> Member {
        u64::from(self.part) << 32 | u64::from(self.number)
    }

    fn of(member: Member) -> VectorId {
        VectorId { number: member as u32, part: (member >> 32) as u32 }
    }
}

/// Appends the numbers of a vector that is in the index, the same ones each time. It reads them from the same record.
pub(crate) type Source<'s> = &'s dyn Fn(&Tree<'_>, VectorId, &mut Vec<f32>) -> Result<()>;

/// An index in a record. One without vectors has no elements.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Partitions {
    /// The names of its elements begin so, and no others of the record do.
    pub(crate) prefix: [u8; 2],
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

#[cold]
fn damaged(what: &str) -> StoreError {
    StoreError::corrupt(format!("an index of vectors with {what}"), 0)
}
