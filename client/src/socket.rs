//! A connected socket that has one user: requests go out, and replies come back while the user waits.

use std::sync::Arc;

use bytes::Buf;
use cairn_protocol::resp::{Limits, Value};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::clock::Clock;
use crate::cmd::Cmd;
use crate::error::{Error, lost};
use crate::heartbeat::Heartbeat;
use crate::incoming::Incoming;

pub(crate) type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A socket, and the facts about its node.
pub(crate) struct Socket {
    /// The position of its node among the client's hosts.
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

    /// Sends requests and waits for as many replies. What the server pushes in between is dropped.
    pub(crate) async fn ask(&mut self, cmds: &[Cmd]) -> Result<Vec<Value>, Error> {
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

    /// Sends requests and waits for nothing.
    pub(crate) async fn send(&mut self, cmds: &[Cmd]) -> Result<(), Error> {
        let mut bytes = Vec::new();
        cmds.iter().for_each(|cmd| cmd.encode(&mut bytes));
        write(&mut self.writer, &bytes[..]).await
    }
}

pub(crate) async fn write(writer: &mut Writer, mut bytes: impl Buf) -> Result<(), Error> {
    writer.write_all_buf(&mut bytes).await.map_err(lost)?;
    // TLS keeps the bytes that the socket did not take at once.
    writer.flush().await.map_err(lost)
}
