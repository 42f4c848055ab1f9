//! Input buffered while a client is not reading its replies.
//!
//! Many clients send a whole pipeline before reading any reply, which would deadlock once both
//! socket buffers are full. While waiting to send, the connection therefore keeps receiving into a
//! backlog, up to the request size limit per client and [`TOTAL_BACKLOG_BYTES_MAX`] in total. Beyond that,
//! backpressure applies until the client reads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BytesMut};

use super::READ_BYTES;

/// Limit on the backlogs of all clients together.
const TOTAL_BACKLOG_BYTES_MAX: u64 = 1 << 30;

/// The total bytes in all backlogs.
pub type TotalBacklogBytes = Arc<AtomicU64>;

/// One client's buffered input.
pub(super) struct Backlog {
    bytes: BytesMut,
    all: TotalBacklogBytes,
}

impl Backlog {
    pub(super) fn new(all: &TotalBacklogBytes) -> Backlog {
        Backlog { bytes: BytesMut::new(), all: Arc::clone(all) }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether the backlog is below both `limit` and the global limit.
    pub(super) fn has_capacity(&self, limit: usize) -> bool {
        self.len() < limit && self.all.load(Ordering::Relaxed) < TOTAL_BACKLOG_BYTES_MAX
    }

    /// Appends input through `read` and returns the number of bytes received.
    pub(super) fn fill(
        &mut self,
        read: impl FnOnce(&mut BytesMut) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.bytes.reserve(READ_BYTES);
        let received = read(&mut self.bytes)?;
        self.all.fetch_add(received as u64, Ordering::Relaxed);
        Ok(received)
    }

    /// Moves as many bytes as fit into `input`. Returns false if the backlog is empty.
    pub(super) fn take(&mut self, input: &mut Vec<u8>) -> bool {
        if self.len() == 0 {
            return false;
        }
        let some = self.len().min(input.capacity() - input.len());
        input.extend_from_slice(&self.bytes[..some]);
        self.advance(some);
        true
    }

    /// Discards the first `some` bytes.
    fn advance(&mut self, some: usize) {
        self.bytes.advance(some);
        self.all.fetch_sub(some as u64, Ordering::Relaxed);
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.advance(self.len());
    }
}
