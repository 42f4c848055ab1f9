//! UDP socket adapter for quinn.
//!
//! quinn's tokio socket doubles the system calls for a small message: the kernel reports
//! writability after every packet, causing a spurious wakeup, and every received packet is followed
//! by another read. This one polls for writability only after a send would block, and treats a
//! partial batch as a drained socket.

use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::socket::PACKET_BYTES_MAX;

/// quinn's tokio runtime, with this module's sockets.
#[derive(Debug)]
pub(super) struct UdpRuntime;

impl Runtime for UdpRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        let socket = register(socket, Interest::READABLE)?;
        Ok(Arc::new(Socket { socket, state, is_full: AtomicBool::new(false) }))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[expect(
    deprecated,
    reason = "what takes its place is unsafe, and a socket of std owns its descriptor"
)]
fn register(
    socket: std::net::UdpSocket,
    interest: Interest,
) -> io::Result<AsyncFd<std::net::UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

#[derive(Debug)]
struct Socket {
    socket: AsyncFd<std::net::UdpSocket>,
    state: UdpSocketState,
    /// The last send found the socket buffer full.
    is_full: AtomicBool,
}

impl Socket {
    /// Waits until the socket is writable.
    async fn await_writable(self: Arc<Self>) -> io::Result<()> {
        let another = self.socket.get_ref().try_clone()?;
        let another = register(another, Interest::WRITABLE)?;
        another.writable().await?.retain_ready();
        self.is_full.store(false, Ordering::Relaxed);
        Ok(())
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.socket.poll_read_ready(cx))?;
            match self.state.recv(self.socket.get_ref().into(), bufs, meta) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                received => {
                    // The socket is drained. The next packet triggers a new readiness event.
                    if received.as_ref().is_ok_and(|count| *count < bufs.len()) {
                        ready.clear_ready();
                    }
                    return Poll::Ready(received);
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        // quinn's receive buffer is this count times the maximum packet size. Cap it at about 96
        // KiB, since the kernel never coalesces more.
        self.state.gro_segments().min((96_usize << 10).div_ceil(PACKET_BYTES_MAX.into()))
    }
}

/// Polls the socket for writability on behalf of one connection.
struct Poller {
    socket: Arc<Socket>,
    writable: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").finish_non_exhaustive()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.socket.is_full.load(Ordering::Relaxed) {
            self.writable = None;
            return Poll::Ready(Ok(()));
        }
        let socket = Arc::clone(&self.socket);
        let writable = self.writable.get_or_insert_with(|| Box::pin(socket.await_writable()));
        let outcome = ready!(writable.as_mut().poll(cx));
        self.writable = None;
        Poll::Ready(outcome)
    }
}
