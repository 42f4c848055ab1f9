//! Listeners: binding, admission control, and dispatch to the I/O threads (after the handshake, for
//! TLS).

use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use cairn_config::Settings;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use rustix::io::Errno;
use rustix::net::sockopt::socket_peercred;
use rustix::process::geteuid;
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, UnixListener};

use super::tls_handshake::HandshakeSender;
use crate::Shared;
use crate::clients::registry::Client;
use crate::connection::thread::{Accepted, IncomingConnection};
use crate::net::ACCEPT_RETRY_INTERVAL;

pub(crate) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

const PROTECTED: &[u8] = b"-DENIED Cairn is running in protected mode because protected mode is \
enabled and no password is set for the default user. In this mode connections are only accepted \
from the loopback interface. If you want to connect from external computers to Cairn you may adopt \
one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET \
protected-mode no' from the loopback interface by connecting to Cairn from the same host the server \
is running, however MAKE SURE Cairn is not publicly accessible from internet if you do so. 2) \
Alternatively restart the server with the '--protected-mode no' option. 3) Set up an authentication \
password for the default user. NOTE: You only need to do one of the above things in order for the \
server to start accepting connections from the outside.\r\n";

/// Binds an address without listening. IPv6 sockets are IPv6-only, so that `::` and `0.0.0.0` can
/// both be bound.
///
/// # Errors
/// The address cannot be bound; the message names it.
pub fn bind(address: SocketAddr) -> io::Result<Socket> {
    let bind = || {
        let domain = if address.is_ipv6() { Domain::IPV6 } else { Domain::IPV4 };
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&address.into())?;
        Ok(socket)
    };
    bind().map_err(|error| refusal(address, &error))
}

/// Whether [`bind`] failed because this machine or container lacks the address, or lacks IPv6
/// support.
pub fn is_addr_unavailable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported)
}

/// Whether [`bind`] failed because the address is in use.
pub fn is_addr_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

/// Starts listening on a bound socket.
///
/// # Errors
/// As [`bind`]: another server may have started listening there since.
pub fn listen(socket: Socket, backlog: u32) -> io::Result<std::net::TcpListener> {
    let listener = std::net::TcpListener::from(socket);
    let address = listener.local_addr()?;
    let socket = SockRef::from(&listener);
    let listens = socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX));
    let listens = listens.and_then(|()| listener.set_nonblocking(true));
    listens.map(|()| listener).map_err(|error| refusal(address, &error))
}

fn refusal(address: SocketAddr, error: &io::Error) -> io::Error {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; the port is in use: stop the other server, or choose another --port"
        }
        io::ErrorKind::PermissionDenied => "; ports under 1024 need a privilege",
        _ => "",
    };
    // std has no `ErrorKind` for EAFNOSUPPORT, which means that IPv6 is unavailable.
    let no_family = error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error());
    let kind = if no_family { io::ErrorKind::Unsupported } else { error.kind() };
    io::Error::new(kind, format!("cannot listen on {address}: {error}{hint}"))
}

/// The destination of an accepted connection.
pub enum AcceptTarget {
    /// An I/O thread.
    Serve(ClientDispatcher),
    /// The TLS handshake thread.
    Handshake(HandshakeSender),
}

/// Accepts connections until this future is dropped or its task is aborted.
pub async fn accept_all(listener: TcpListener, next: AcceptTarget) {
    loop {
        let Some((stream, address)) = accepted(listener.accept().await).await else { continue };
        let Ok(stream) = stream.into_std() else { continue };
        match &next {
            AcceptTarget::Serve(dispatcher) => dispatcher.accept(stream, address),
            AcceptTarget::Handshake(handshakes) => handshakes.submit(stream, address).await,
        }
    }
}

/// Accepts on the Unix socket. Its clients count as loopback clients of the TCP port.
pub async fn accept_local(listener: UnixListener, dispatcher: ClientDispatcher) {
    let address = SocketAddr::from(([127, 0, 0, 1], dispatcher.shared.identity.port));
    loop {
        let Some((stream, _)) = accepted(listener.accept().await).await else { continue };
        let Ok(stream) = stream.into_std() else { continue };
        dispatcher.accept(OwnedFd::from(stream).into(), address);
    }
}

pub(crate) async fn accepted<T>(outcome: io::Result<T>) -> Option<T> {
    if let Err(error) = &outcome {
        tracing::warn!("cannot accept a connection: {error}");
        tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
    }
    outcome.ok()
}

/// Admits clients and dispatches them to the I/O threads.
pub struct ClientDispatcher {
    shared: Arc<Shared>,
    stats: Arc<Stats>,
}

impl ClientDispatcher {
    /// Creates a dispatcher. `stats` belong to the thread that uses it.
    pub fn new(shared: Arc<Shared>, stats: Arc<Stats>) -> ClientDispatcher {
        ClientDispatcher { shared, stats }
    }

    /// Admits and dispatches a connection, or sends it the rejection.
    pub fn accept(&self, mut stream: std::net::TcpStream, address: SocketAddr) {
        match self.admit(&stream, address) {
            Ok(client) => self.dispatch(Accepted { stream, tls: None, client }),
            // The error fits in the empty send buffer, so this fails only if the peer is gone.
            Err(refusal) => drop(stream.write(refusal)),
        }
    }

    /// Dispatches an admitted client.
    pub(crate) fn dispatch(&self, accepted: Accepted) {
        self.shared.io_threads.dispatch(IncomingConnection::New(accepted));
    }

    /// Registers a connection as a client, or returns the error reply to send.
    pub(crate) fn admit(
        &self,
        stream: &(impl AsFd + AsRawFd),
        address: SocketAddr,
    ) -> Result<Arc<Client>, &'static [u8]> {
        let (shared, settings) = (&self.shared, self.shared.config.get());
        let refusal = if shared.clients.len() as u64 + shared.mapped.usage().files
            >= settings.maxclients
            && !shared.clients.close_one_without_login()
        {
            Some(TOO_MANY_CLIENTS)
        } else if is_protected(&settings, address) && shared.acl.default_user(&settings).is_open() {
            Some(PROTECTED)
        } else {
            None
        };
        if let Some(text) = refusal {
            self.stats.count(Counter::rejected_connections, 1);
            return Err(text);
        }
        self.stats.count(Counter::total_connections_received, 1);
        let socket = SockRef::from(stream);
        let local = socket.local_addr().ok();
        tune(&socket, &settings);
        let id = shared.clients.next_id();
        // An already closed socket has no local address.
        let local_address = local.as_ref().and_then(SockAddr::as_socket).unwrap_or(address);
        let mut client = Client::new(id, address, local_address, stream.as_raw_fd());
        client.unixsocket =
            local.and_then(|local| Some(local.as_pathname()?.display().to_string()));
        let peer = client.unixsocket.as_ref().and_then(|_| socket_peercred(&*socket).ok());
        client.is_own_user = peer.is_some_and(|peer| peer.uid.is_root() || peer.uid == geteuid());
        let client = Arc::new(client);
        shared.clients.insert(Arc::clone(&client));
        Ok(client)
    }
}

/// Sets the options of a client's socket.
pub(crate) fn tune(socket: &Socket, settings: &Settings) {
    // These options are best effort.
    let _ = socket.set_tcp_nodelay(true);
    if settings.tcp_keepalive_seconds > 0 {
        let _ = socket.set_tcp_keepalive(&keepalive(settings.tcp_keepalive_seconds));
    }
}

/// Returns the TCP keepalive settings for an idle time of `seconds`.
fn keepalive(seconds: u64) -> TcpKeepalive {
    // Linux rejects values outside this range and keeps its defaults (two hours, 75 s between
    // probes).
    let seconds = seconds.clamp(1, 32_767);
    let interval = Duration::from_secs((seconds / 3).max(1));
    TcpKeepalive::new()
        .with_time(Duration::from_secs(seconds))
        .with_interval(interval)
        .with_retries(3)
}

/// Whether protected mode rejects a peer while no password is set.
pub(crate) fn is_protected(settings: &Settings, peer: SocketAddr) -> bool {
    settings.protected_mode && !peer.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protected_mode_lets_in_loopback() {
        let outside = SocketAddr::from(([192, 0, 2, 1], 5));
        let inside = SocketAddr::from(([127, 0, 0, 9], 5));
        let mut settings = Settings::defaults();
        assert!(is_protected(&settings, outside));
        assert!(!is_protected(&settings, inside));
        settings.protected_mode = false;
        assert!(!is_protected(&settings, outside));
    }

    #[test]
    fn the_system_takes_every_tcp_keepalive() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).expect("any");
        for seconds in [1, 2, 300, 86_400, i32::MAX as u64] {
            let taken = socket.set_tcp_keepalive(&keepalive(seconds));
            assert!(taken.is_ok(), "{seconds}: {taken:?}");
        }
    }

    #[test]
    fn an_address_in_use_is_named() {
        let first = bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("any port");
        let first = listen(first, 5).expect("nobody else listens");
        let taken = first.local_addr().expect("bound");
        let refusal = bind(taken).expect_err("taken").to_string();
        assert!(refusal.contains(&taken.to_string()) && refusal.contains("--port"), "{refusal}");
    }
}
