//! A buffered byte stream for the RDB reader.

use std::io::{ErrorKind, Read};

use cairn_engine::rdb::Source;

/// Read-ahead size.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// Buffers a file or connection. The buffer grows with the bytes received, never with a declared
/// length.
pub(super) struct Stream<R> {
    from: R,
    buffer: Vec<u8>,
    /// Bytes of the buffer already consumed.
    consumed: usize,
    /// The read error that ended the stream, if any.
    pub(super) failed: Option<String>,
}

impl<R: Read> Stream<R> {
    /// Wraps a reader.
    pub(super) fn new(from: R) -> Stream<R> {
        Stream { from, buffer: Vec::new(), consumed: 0, failed: None }
    }

    /// Returns the unconsumed bytes and the underlying reader.
    pub(super) fn into_parts(mut self) -> (Vec<u8>, R) {
        self.buffer.drain(..self.consumed);
        (self.buffer, self.from)
    }

    /// Reads until `len` bytes are buffered. Returns `false` on EOF or error.
    fn fill(&mut self, len: usize) -> bool {
        if self.consumed > 0 {
            self.buffer.drain(..self.consumed);
            self.consumed = 0;
        }
        if self.buffer.capacity() > 8 * READ_AHEAD_BYTES
            && self.buffer.len().max(len) < READ_AHEAD_BYTES
        {
            self.buffer.shrink_to(READ_AHEAD_BYTES);
        }
        while self.buffer.len() < len {
            let buffered = self.buffer.len();
            self.buffer.resize(buffered + READ_AHEAD_BYTES, 0);
            let read = self.from.read(&mut self.buffer[buffered..]);
            self.buffer.truncate(buffered + read.as_ref().copied().unwrap_or(0));
            match read {
                Ok(0) => return false,
                Err(error) if error.kind() != ErrorKind::Interrupted => {
                    self.failed = Some(error.to_string());
                    return false;
                }
                _ => {}
            }
        }
        true
    }
}

impl<R: Read> Source for Stream<R> {
    fn take(&mut self, len: u64) -> Option<&[u8]> {
        let len = usize::try_from(len).ok()?;
        if self.buffer.len() - self.consumed < len && !self.fill(len) {
            return None;
        }
        let start = self.consumed;
        self.consumed += len;
        Some(&self.buffer[start..self.consumed])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields a few bytes per read, and counts them.
    struct Slow(u64, u64);

    impl Read for Slow {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            let len = into.len().min(1000).min((self.1 - self.0) as usize);
            into[..len].iter_mut().zip(self.0..).for_each(|(byte, at)| *byte = at as u8);
            self.0 += len as u64;
            Ok(len)
        }
    }

    #[test]
    #[ignore = "slow"]
    fn bytes_arrive_in_order_and_a_declared_length_allocates_nothing() {
        let mut stream = Stream::new(Slow(0, 5_000_000));
        let mut at = 0u64;
        for len in [0, 1, 7, 3_000_000, 100].into_iter().cycle().take(8) {
            let wanted: Vec<u8> = (at..at + len).map(|at| at as u8).collect();
            match stream.take(len) {
                Some(bytes) => assert!(bytes == wanted, "{len} bytes at {at}"),
                None => assert!(at + len > 5_000_000),
            }
            at += len;
        }
        let mut stream = Stream::new(Slow(0, 10));
        assert!(stream.take(u64::MAX / 2).is_none());
        assert!(stream.buffer.capacity() <= 4 * READ_AHEAD_BYTES);
        assert_eq!(stream.take(10).map(<[u8]>::len), Some(10), "what has come is still there");
    }
}
