//! Input buffered while a client is not reading its replies.
//!
//! Many clients send a whole pipeline before reading any reply, which would deadlock once both
//! socket buffers are full. While waiting to send, the connection therefore keeps receiving into a
//! backlog, up to the request size limit and within the node's buffer budget. Beyond that,
//! backpressure applies, and a client that still does not read is closed.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, BytesMut};
use cairn_host::buffer_budget::Reservation;

use super::READ_BYTES;

/// One client's buffered input.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each has [`READ_BYTES`] reserved, and none is empty.
    chunks: VecDeque<BytesMut>,
    len_bytes: usize,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.len_bytes
    }

    /// Appends input through `read`, and returns its result. Returns `None` if `memory` cannot grow.
    pub(super) fn fill(
        &mut self,
        memory: &Reservation,
        is_stalled: bool,
        read: impl FnOnce(&mut BytesMut) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        let mut chunk = match self.chunks.pop_back_if(|last| last.len() < last.capacity()) {
            Some(last) => last,
            None => memory
                .try_grow_backlog(READ_BYTES, is_stalled)
                .then(|| BytesMut::with_capacity(READ_BYTES))?,
        };
        let received = read(&mut chunk);
        self.len_bytes += received.as_ref().unwrap_or(&0);
        self.chunks.extend((!chunk.is_empty()).then_some(chunk));
        memory.set(self.chunks.len() * READ_BYTES);
        Some(received)
    }

    /// Moves as many bytes as fit into `input`. Returns false if the backlog is empty.
    pub(super) fn take(&mut self, memory: &Reservation, input: &mut Vec<u8>) -> bool {
        if self.len_bytes == 0 {
            return false;
        }
        while let Some(first) = self.chunks.front_mut().filter(|_| input.len() < input.capacity()) {
            let some = first.len().min(input.capacity() - input.len());
            input.extend_from_slice(&first[..some]);
            first.advance(some);
            self.len_bytes -= some;
            if first.is_empty() {
                self.chunks.pop_front();
            }
        }
        memory.set(self.chunks.len() * READ_BYTES);
        true
    }
}
