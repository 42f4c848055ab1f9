//! A connected socket that has one user: requests go out, and replies come back while the user waits.

use std::io;
use std::sync::Arc;

use cairn_protocol::resp::{Limits, Value, ValueDecoder};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::cmd::Cmd;
use crate::error::Error;
use crate::heartbeat::Heartbeat;

/// The receive buffer grows by at least this much at a time.
pub(crate) const READ_BYTES: usize = 16 << 10;

pub(crate) type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A socket, and what it received that nobody has taken yet.
pub(crate) struct Socket {
    /// The position of its node among the client's hosts.
    pub(crate) host: usize,
    pub(crate) heartbeat: Option<Arc<Heartbeat>>,
    reader: Reader,
    writer: Writer,
    decoder: ValueDecoder,
    buf: Vec<u8>,
    /// How much of `buf` was taken.
    taken: usize,
}

impl Socket {
    pub(crate) fn new<R, W>((reader, writer): (R, W), limits: Limits) -> Self
    where
        R: AsyncRead + Send + Sync + Unpin + 'static,
        W: AsyncWrite + Send + Sync + Unpin + 'static,
    {
        Self {
            host: 0,
            heartbeat: None,
            reader: Box::new(reader),
            writer: Box::new(writer),
            decoder: ValueDecoder::new(limits),
            buf: Vec::new(),
            taken: 0,
        }
    }

    /// The socket, what decodes its replies, and the bytes that are the next to be decoded.
    pub(crate) fn into_parts(mut self) -> (Reader, Writer, ValueDecoder, Vec<u8>) {
        self.buf.drain(..self.taken);
        (self.reader, self.writer, self.decoder, self.buf)
    }

    /// Sends requests and waits for as many replies. What the server pushes in between is dropped.
    pub(crate) async fn ask(&mut self, cmds: &[Cmd]) -> Result<Vec<Value>, Error> {
        self.send(cmds).await?;
        let mut replies = Vec::with_capacity(cmds.len());
        while replies.len() < cmds.len() {
            match self.receive().await? {
                Value::Push(_) => {}
                reply => replies.push(reply),
            }
        }
        Ok(replies)
    }

    /// Sends requests and waits for nothing.
    pub(crate) async fn send(&mut self, cmds: &[Cmd]) -> Result<(), Error> {
        let mut bytes = Vec::new();
        cmds.iter().for_each(|cmd| cmd.encode(&mut bytes));
        write(&mut self.writer, &bytes).await
    }

    /// Waits for the next reply or push. Dropping the future loses nothing.
    pub(crate) async fn receive(&mut self) -> Result<Value, Error> {
        loop {
            let unread = &self.buf[self.taken..];
            let (taken, value) = self.decoder.decode(unread).map_err(Error::Protocol)?;
            self.taken += taken;
            if let Some(value) = value {
                return Ok(value);
            }
            self.buf.drain(..self.taken);
            self.taken = 0;
            if self.buf.is_empty() {
                self.buf.shrink_to(READ_BYTES * 4);
            }
            self.buf.reserve(READ_BYTES);
            if self.reader.read_buf(&mut self.buf).await.map_err(lost)? == 0 {
                return Err(lost(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

pub(crate) async fn write(writer: &mut Writer, bytes: &[u8]) -> Result<(), Error> {
    writer.write_all(bytes).await.map_err(lost)?;
    // TLS keeps the bytes that the socket did not take at once.
    writer.flush().await.map_err(lost)
}

pub(crate) fn lost(error: io::Error) -> Error {
    Error::ConnectionLost(Arc::new(error))
}
