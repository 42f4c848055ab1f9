//! A connected socket with a single owner, for simple request-reply exchanges.

use std::sync::Arc;

use bytes::Buf;
use cairn_protocol::resp::{Limits, Value};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::cluster_clock::Clock;
use crate::cmd::Cmd;
use crate::error::{Error, connection_lost};
use crate::heartbeat::Heartbeat;
use crate::reply_reader::Incoming;

pub(crate) type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A socket and the state of its node.
pub(crate) struct Socket {
    /// Index of the node in the client's host list.
    pub(crate) host: usize,
    pub(crate) heartbeat: Option<Arc<Heartbeat>>,
    pub(crate) clock: Option<Clock>,
    pub(crate) incoming: Incoming,
    pub(crate) writer: Writer,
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
            clock: None,
            incoming: Incoming::new(reader, limits),
            writer: Box::new(writer),
        }
    }

    /// Sends commands and waits for their replies, discarding push messages.
    pub(crate) async fn round_trip(&mut self, cmds: &[Cmd]) -> Result<Vec<Value>, Error> {
        self.send(cmds).await?;
        let mut replies = Vec::with_capacity(cmds.len());
        while replies.len() < cmds.len() {
            match self.incoming.receive().await? {
                Value::Push(_) => {}
                reply => replies.push(reply),
            }
        }
        Ok(replies)
    }

    /// Sends commands without waiting for replies.
    pub(crate) async fn send(&mut self, cmds: &[Cmd]) -> Result<(), Error> {
        let mut bytes = Vec::new();
        cmds.iter().for_each(|cmd| cmd.encode(&mut bytes));
        write(&mut self.writer, &bytes[..]).await
    }
}

pub(crate) async fn write(writer: &mut Writer, mut bytes: impl Buf) -> Result<(), Error> {
    writer.write_all_buf(&mut bytes).await.map_err(connection_lost)?;
    // TLS buffers the bytes that the socket did not accept immediately.
    writer.flush().await.map_err(connection_lost)
}
