//! Receives file descriptors that a node passes over its Unix socket.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::mpsc;
use std::task::{Context, Poll, ready};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedReadHalf;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::connect::establish_with;
use crate::connection::Connection;
use crate::error::{Error, io_error};
use crate::options::Options;
use crate::retry::{Effect, RetryState};
use crate::socket::Socket;

impl Client {
    /// CAIRN.MAP: opens the key's artifact or string as a read-only file, which can be
    /// memory-mapped. The file is immutable and outlives the key and the node.
    ///
    /// # Errors
    /// See [`Error`]. Returns [`Error::Usage`] unless the client's address is a Unix socket.
    pub async fn open_file(&self, key: impl AsRef<[u8]>) -> Result<Option<File>, Error> {
        if !self.options().address.starts_with('/') {
            return Err(Error::Usage("Client::open_file needs a unix:// URL".into()));
        }
        let mut attempts = RetryState::new(self.options(), Effect::Read);
        loop {
            match self.request_file(key.as_ref()).await {
                Err(error) if attempts.wait_to_retry(Err(&error)).await => {}
                outcome => return outcome,
            }
        }
    }

    async fn request_file(&self, key: &[u8]) -> Result<Option<File>, Error> {
        FileConnection::open(&self.options().address, self.options())
            .await?
            .request(self, key)
            .await
    }
}

/// A connection to a node's Unix socket that can receive a file.
pub(crate) struct FileConnection {
    pub(crate) connection: Connection,
    received: mpsc::Receiver<File>,
}

impl FileConnection {
    pub(crate) async fn open(path: &str, options: &Options) -> Result<Self, Error> {
        let (files, received) = mpsc::channel();
        let opening = async {
            let (half, writer) = UnixStream::connect(path).await?.into_split();
            Ok(Socket::new((FileReader { half, files }, writer), options.limits))
        };
        let connection = Connection::start(establish_with(opening, path, options).await?, 1);
        Ok(Self { connection, received })
    }

    /// Opens a key of the client's database.
    pub(crate) async fn request(self, client: &Client, key: &[u8]) -> Result<Option<File>, Error> {
        let cmd = Cmd::new("CAIRN.MAP").arg(key);
        let Some(len_bytes) = client.call_on::<Option<u64>>(&self.connection, cmd).await? else {
            return Ok(None);
        };
        let why = "no descriptor came with the reply: check the limit on open files";
        let file = self.received.try_recv().map_err(|_| io_error(io::Error::other(why)))?;
        if file.metadata().map_err(io_error)?.len() != len_bytes {
            let why = "the node's file has the wrong size: store the value again";
            return Err(io_error(io::Error::other(why)));
        }
        Ok(Some(file))
    }
}

/// Reads with `recvmsg`, because an ordinary read would close the passed descriptors.
struct FileReader {
    half: OwnedReadHalf,
    files: mpsc::Sender<File>,
}

impl FileReader {
    fn receive(&self, buf: &mut ReadBuf<'_>) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let into = &mut [IoSliceMut::new(buf.initialize_unfilled())];
        let len = recvmsg(self.half.as_ref(), into, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
        buf.advance(len);
        if let Some(RecvAncillaryMessage::ScmRights(files)) = control.drain().next() {
            files.for_each(|file| drop(self.files.send(file.into())));
        }
        Ok(())
    }
}

impl AsyncRead for FileReader {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = self.half.as_ref();
        loop {
            ready!(stream.poll_read_ready(cx))?;
            match stream.try_io(Interest::READABLE, || self.receive(buf)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return Poll::Ready(outcome),
            }
        }
    }
}
