//! The read half of a socket, which decodes replies.

use std::io;

use bytes::BufMut;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::{Limits, Value, ValueDecoder, ValueError};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::error::{Error, connection_lost};

/// Minimum spare buffer capacity for a read.
const READ_BYTES: usize = 16 << 10;
/// A bulk reply of at least this size is read directly into the vector returned to the caller.
const LARGE_BULK_BYTES: usize = 32 << 10;

pub(crate) struct Incoming {
    pub(crate) reader: Box<dyn AsyncRead + Send + Sync + Unpin>,
    limits: Limits,
    decoder: ValueDecoder,
    /// Whether the decoder holds a partial reply.
    is_within_reply: bool,
    buf: Vec<u8>,
    /// Number of bytes of `buf` already decoded.
    taken: usize,
    /// A partly received large string, and its full length including CRLF.
    long: Option<(Vec<u8>, usize)>,
}

impl Incoming {
    pub(crate) fn new(
        reader: impl AsyncRead + Send + Sync + Unpin + 'static,
        limits: Limits,
    ) -> Self {
        let (reader, decoder) = (Box::new(reader), ValueDecoder::new(limits));
        Self {
            reader,
            limits,
            decoder,
            is_within_reply: false,
            buf: Vec::new(),
            taken: 0,
            long: None,
        }
    }

    /// Returns the next reply or push, if it is complete.
    pub(crate) fn decode(&mut self) -> Result<Option<Value>, ValueError> {
        if let Some((mut bytes, len)) = self.long.take_if(|(bytes, len)| bytes.len() == *len) {
            if !bytes.ends_with(b"\r\n") {
                return Err(ValueError::Malformed("string's end"));
            }
            bytes.truncate(len - 2);
            return Ok(Some(Value::Bulk(bytes)));
        }
        if self.taken == self.buf.len() {
            return Ok(None);
        }
        let (taken, value) = self.decoder.decode(&self.buf[self.taken..])?;
        self.taken += taken;
        self.is_within_reply = value.is_none() && (self.is_within_reply || taken > 0);
        if value.is_none() && !self.is_within_reply {
            self.begin_large_bulk();
        }
        Ok(value)
    }

    /// If the buffer ends in a partly received large bulk string, switches to reading it directly
    /// into its own vector. The decoder has already validated its length.
    fn begin_large_bulk(&mut self) -> Option<()> {
        let rest = self.buf[self.taken..].strip_prefix(b"$")?;
        let (digits, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'\r')?);
        let begun = rest.strip_prefix(b"\r\n")?;
        let len = Some(parse_u64(digits)? as usize + 2).filter(|len| *len >= LARGE_BULK_BYTES)?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(len).ok()?;
        bytes.extend_from_slice(begun);
        (self.long, self.taken) = (Some((bytes, len)), self.buf.len());
        self.decoder = ValueDecoder::new(self.limits);
        Some(())
    }

    /// Reads more bytes after [`Incoming::decode`] returned `None`. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), Error> {
        match self.read_more().await.map_err(connection_lost)? {
            0 => Err(connection_lost(io::ErrorKind::UnexpectedEof.into())),
            _ => Ok(()),
        }
    }

    /// Like [`Incoming::fill`], but returns the number of new bytes, which is 0 at EOF.
    pub(crate) async fn read_more(&mut self) -> io::Result<usize> {
        self.buf.drain(..self.taken);
        self.taken = 0;
        if self.buf.is_empty() {
            self.buf.shrink_to(READ_BYTES * 4);
        }
        self.buf.reserve(READ_BYTES);
        let (max_bytes, into) = match &mut self.long {
            Some((bytes, len)) => (*len - bytes.len(), bytes),
            None => (usize::MAX, &mut self.buf),
        };
        self.reader.read_buf(&mut into.limit(max_bytes)).await
    }

    /// Returns the bytes that are received but not decoded.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.buf[self.taken..]
    }

    /// Skips bytes of [`Incoming::unread`].
    pub(crate) fn consume(&mut self, len: usize) {
        self.taken += len.min(self.unread().len());
    }

    /// Waits for the next reply or push. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Value, Error> {
        loop {
            match self.decode().map_err(Error::Protocol)? {
                Some(value) => return Ok(value),
                None => self.fill().await?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::{Proto, Writer};
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn large_strings_arrive_in_chunks_of_any_size() {
        let long = Value::Bulk(b"$9\r\n".repeat(LARGE_BULK_BYTES / 4));
        let values = [long.clone(), Value::Int(1), Value::Array(vec![long.clone(); 2]), long];
        for piece_bytes in [1, 7, 5000, 1 << 20] {
            let (mut bytes, (mut server, client)) = (Vec::new(), tokio::io::duplex(piece_bytes));
            values.iter().for_each(|it| it.encode(&mut Writer::new(&mut bytes, Proto::Resp3)));
            bytes.extend(
                format!("${LARGE_BULK_BYTES}\r\n{}", "x".repeat(LARGE_BULK_BYTES + 2)).bytes(),
            );
            tokio::spawn(async move { server.write_all(&bytes).await });
            let mut incoming = Incoming::new(client, Limits::AUTHENTICATED);
            for value in &values {
                assert!(incoming.receive().await.unwrap() == *value);
            }
            assert!(matches!(incoming.receive().await, Err(Error::Protocol(_))));
        }
    }
}
