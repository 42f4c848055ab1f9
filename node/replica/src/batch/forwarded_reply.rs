//! The answer to a forwarded batch: finished bytes and deferred reads.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_raft::runtime::Instant;

use crate::pinned_read::PinnedRead;

/// A part of an answer.
#[derive(Debug)]
pub enum Part {
    /// Finished reply bytes.
    Ready(Bytes),
    /// A deferred read, and when it pinned the pool.
    Read(Arc<PinnedRead>, Instant),
}

/// An answer before it is split into chunks.
#[derive(Debug)]
pub struct Answer {
    /// The number of commands executed or, for a tenant, their execution time in microseconds.
    pub count: u32,
    /// The reply's flags.
    pub flags: u32,
    /// The replies, in order.
    pub parts: VecDeque<Part>,
}

impl Part {
    /// Returns the number of finished bytes.
    pub fn ready_bytes(&self) -> usize {
        match self {
            Part::Ready(bytes) => bytes.len(),
            Part::Read(..) => 0,
        }
    }

    /// Whether this part is `read`.
    pub fn is(&self, read: &Arc<PinnedRead>) -> bool {
        matches!(self, Part::Read(this, _) if Arc::ptr_eq(this, read))
    }
}

/// Returns the number of finished bytes in all parts.
pub fn ready_bytes(parts: &VecDeque<Part>) -> usize {
    parts.iter().map(Part::ready_bytes).sum()
}

/// Whether no deferred read remains.
pub fn is_ready(parts: &VecDeque<Part>) -> bool {
    parts.iter().all(|part| matches!(part, Part::Ready(_)))
}

/// Takes up to `len` bytes from the front of `parts`, stopping at a deferred read.
pub fn split_ready(parts: &mut VecDeque<Part>, len: usize) -> Bytes {
    if let [Part::Ready(bytes)] = parts.make_contiguous()
        && bytes.len() <= len
    {
        let whole = bytes.clone();
        parts.clear();
        return whole;
    }
    let mut piece = Vec::new();
    while piece.len() < len
        && let Some(Part::Ready(bytes)) = parts.front_mut()
    {
        let taken = bytes.split_to(bytes.len().min(len - piece.len()));
        piece.extend_from_slice(&taken);
        if bytes.is_empty() {
            parts.pop_front();
        }
    }
    Bytes::from(piece)
}
