//! A client's byte stream, plaintext or TLS.
//!
//! The API is readiness-based. Plaintext calls go straight to the socket. TLS decrypts into the
//! reader's buffer and encrypts directly from the writer's memory, including pool pages. At most
//! [`ENCRYPTED_BYTES_MAX`] of ciphertext is buffered, and counts as sent only once the socket
//! accepts it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io::{self, BufRead, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{BufMut, BytesMut};
use cairn_store::media::uninterrupted;
use futures_util::FutureExt;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustls::ServerConnection;
use tokio::io::{AsyncRead, AsyncReadExt, Interest, ReadBuf};
use tokio::net::TcpStream;

/// Maximum buffered ciphertext.
const ENCRYPTED_BYTES_MAX: usize = 64 << 10;
/// Bytes that a connection may encrypt before yielding. With a fast reader it would otherwise never
/// block.
const YIELD_AFTER_BYTES: usize = 1 << 20;

/// A client's connection.
pub(crate) enum Stream {
    /// A plaintext TCP socket, or a Unix socket, which uses the same read and write calls.
    Plain(TcpStream),
    Tls(Box<Tls>),
}

/// A stream that is detached from any runtime.
pub(crate) type DetachedStream = (std::net::TcpStream, Option<Box<ServerConnection>>);

/// A TLS stream after its handshake.
pub(crate) struct Tls {
    socket: TcpStream,
    session: RefCell<ServerConnection>,
    /// Bytes of the last write that are encrypted but not fully sent. The caller passes them again.
    encrypted: Cell<usize>,
    /// Bytes sent since the last yield.
    sent_since_yield: Cell<usize>,
}

impl Stream {
    pub fn new(socket: TcpStream, session: Option<Box<ServerConnection>>) -> Stream {
        let Some(mut session) = session else { return Stream::Plain(socket) };
        session.set_buffer_limit(Some(ENCRYPTED_BYTES_MAX));
        let (encrypted, sent_since_yield) = (Cell::new(0), Cell::new(0));
        Stream::Tls(Box::new(Tls {
            socket,
            session: RefCell::new(*session),
            encrypted,
            sent_since_yield,
        }))
    }

    /// Detaches the stream from this thread. All output must have [been sent](Self::has_sent_all).
    pub fn detach(self) -> io::Result<DetachedStream> {
        match self {
            Stream::Plain(socket) => socket.into_std().map(|socket| (socket, None)),
            Stream::Tls(tls) => {
                let Tls { socket, session, .. } = *tls;
                socket.into_std().map(|socket| (socket, Some(Box::new(session.into_inner()))))
            }
        }
    }

    /// Attaches a stream to this thread.
    pub fn attach((socket, session): DetachedStream) -> io::Result<Stream> {
        TcpStream::from_std(socket).map(|socket| Stream::new(socket, session))
    }

    /// Whether no output is buffered.
    pub fn has_sent_all(&self) -> bool {
        match self {
            Stream::Plain(_) => true,
            Stream::Tls(tls) => tls.encrypted.get() == 0 && !tls.session.borrow().wants_write(),
        }
    }

    /// Sends TLS `close_notify`, if that is possible without blocking.
    pub fn close(&mut self) {
        let Stream::Tls(tls) = self else { return };
        let session = tls.session.get_mut();
        session.send_close_notify();
        while session.wants_write()
            && session.write_tls(&mut NonBlockingIo(&tls.socket)).is_ok_and(|sent| sent > 0)
        {
        }
    }

    /// Reads into the spare capacity of `buffer`. Returns 0 at EOF.
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut Vec<u8>,
    ) -> Poll<io::Result<usize>> {
        match self {
            Stream::Plain(socket) => poll_uninterrupted(|| pin!(socket.read_buf(buffer)).poll(cx)),
            Stream::Tls(tls) => {
                let spare_bytes = buffer.capacity() - buffer.len();
                let mut socket = Polled { socket: &mut tls.socket, cx };
                match decrypt(tls.session.get_mut(), &mut socket, buffer, spare_bytes) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
                    read => Poll::Ready(read),
                }
            }
        }
    }

    /// Like `poll_read`, but fails with `WouldBlock` instead of waiting.
    pub fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => uninterrupted(|| socket.try_read_buf(buffer)),
            Stream::Tls(tls) => {
                let spare_bytes = buffer.capacity() - buffer.len();
                decrypt(
                    &mut tls.session.borrow_mut(),
                    &mut NonBlockingIo(&tls.socket),
                    buffer,
                    spare_bytes,
                )
            }
        }
    }

    /// Polls for read readiness.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(socket) => socket.poll_read_ready(cx),
            Stream::Tls(tls) if tls.has_decrypted() => Poll::Ready(Ok(())),
            Stream::Tls(tls) => tls.socket.poll_read_ready(cx),
        }
    }

    /// Sends some of `bytes`. After `WouldBlock`, the caller must retry with the same bytes.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => uninterrupted(|| socket.try_write(bytes)),
            Stream::Tls(tls) => tls.try_write_by(|session| session.writer().write(bytes)),
        }
    }

    /// The vectored form of `try_write`.
    pub fn try_write_vectored(&self, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => uninterrupted(|| socket.try_write_vectored(chunks)),
            Stream::Tls(tls) => tls.try_write_by(|session| session.writer().write_vectored(chunks)),
        }
    }

    /// Sends some of `bytes` and a descriptor, over a Unix socket.
    pub fn try_write_with(&self, bytes: &[u8], file: BorrowedFd<'_>) -> io::Result<usize> {
        let Stream::Plain(socket) = self else { return Err(io::ErrorKind::Unsupported.into()) };
        let (files, mut space) =
            ([file], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&files));
        let mut send =
            || Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut ancillary, SendFlags::NOSIGNAL)?);
        uninterrupted(|| socket.try_io(Interest::WRITABLE, &mut send))
    }

    /// Returns the most bytes that one write can accept.
    pub fn max_write_bytes(&self) -> u64 {
        match self {
            Stream::Plain(_) => u64::MAX,
            Stream::Tls(_) => ENCRYPTED_BYTES_MAX as u64,
        }
    }

    /// Polls for write readiness.
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(socket) => socket.poll_write_ready(cx),
            Stream::Tls(tls) => {
                if tls.sent_since_yield.replace(0) >= YIELD_AFTER_BYTES {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                tls.socket.poll_write_ready(cx)
            }
        }
    }

    /// Whether the peer has closed its end of the socket, as far as is known without reading.
    pub fn is_read_closed(&self) -> bool {
        let socket = match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(tls) => &tls.socket,
        };
        let ready = socket.ready(Interest::READABLE).now_or_never();
        ready.is_some_and(|ready| ready.map_or(true, |ready| ready.is_read_closed()))
    }
}

impl Tls {
    /// Whether decrypted data or EOF is ready to be read.
    fn has_decrypted(&self) -> bool {
        let mut session = self.session.borrow_mut();
        let waits = session.reader().fill_buf().map(|_| ());
        waits.map_or_else(|error| error.kind() != io::ErrorKind::WouldBlock, |()| true)
    }

    fn try_write_by(
        &self,
        write: impl FnOnce(&mut ServerConnection) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.sent_since_yield.get() >= YIELD_AFTER_BYTES {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut session = self.session.borrow_mut();
        if self.encrypted.get() == 0 {
            self.encrypted.set(write(&mut session)?);
        }
        while session.wants_write() {
            session.write_tls(&mut NonBlockingIo(&self.socket))?;
        }
        let sent = self.encrypted.take();
        self.sent_since_yield.set(self.sent_since_yield.get() + sent);
        Ok(sent)
    }
}

/// Polls, retrying on EINTR.
fn poll_uninterrupted<T>(mut poll: impl FnMut() -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
    loop {
        match poll() {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

/// Decrypts up to `spare_bytes` bytes from `socket` into `buffer`. Returns 0 at EOF.
fn decrypt(
    session: &mut ServerConnection,
    socket: &mut dyn Read,
    buffer: &mut impl BufMut,
    spare_bytes: usize,
) -> io::Result<usize> {
    debug_assert!(spare_bytes > 0, "a read into a full buffer would look like end of file");
    let mut left = spare_bytes;
    loop {
        let mut reader = session.reader();
        let outcome = match reader.fill_buf() {
            Ok([]) => Ok(()),
            Ok(bytes) => {
                let some = bytes.len().min(left);
                buffer.put_slice(&bytes[..some]);
                reader.consume(some);
                left -= some;
                if left > 0 {
                    continue;
                }
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                match session.read_tls(socket) {
                    Ok(_) => match session.process_new_packets() {
                        Ok(_) => continue,
                        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
                    },
                    Err(error) => Err(error),
                }
            }
            Err(error) => Err(error),
        };
        // If some bytes were decrypted before an error, return them. The next read reports the
        // error.
        return if left < spare_bytes { Ok(spare_bytes - left) } else { outcome.map(|()| 0) };
    }
}

/// Adapts `poll_read` to `Read`. A short read clears readiness, which saves a futile system call.
struct Polled<'a, 'w> {
    socket: &'a mut TcpStream,
    cx: &'a mut Context<'w>,
}

impl Read for Polled<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        let Polled { socket, cx } = self;
        match poll_uninterrupted(|| Pin::new(&mut **socket).poll_read(cx, &mut buffer)) {
            Poll::Ready(read) => read.map(|()| buffer.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

/// Adapts a socket's non-blocking `try_*` calls to `Read` and `Write`.
pub(crate) struct NonBlockingIo<'a>(pub &'a TcpStream);

impl Read for NonBlockingIo<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        uninterrupted(|| self.0.try_read(buffer))
    }
}

impl Write for NonBlockingIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        uninterrupted(|| self.0.try_write(bytes))
    }

    fn write_vectored(&mut self, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        uninterrupted(|| self.0.try_write_vectored(chunks))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
