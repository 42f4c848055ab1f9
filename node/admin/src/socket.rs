//! Blocking connections from the tools to a node, plaintext or TLS.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use cairn_config::TlsArgs;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::tls::client_config;

/// A connection to a node.
pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Socket {
    /// Connects to `host`, with `timeout` as the connect, read and write timeout.
    ///
    /// # Errors
    /// The connection or the TLS setup fails.
    pub fn connect(
        host: &str,
        port: u16,
        tls: Option<&TlsArgs>,
        timeout: Duration,
    ) -> io::Result<Socket> {
        let socket = connect_any(host, port, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let Some(tls) = tls else { return Ok(Socket::Plain(socket)) };
        let is_loopback = socket.peer_addr()?.ip().to_canonical().is_loopback();
        let config = client_config(tls, is_loopback).map_err(io::Error::other)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        Ok(Socket::Tls(Box::new(StreamOwned::new(session, socket))))
    }

    fn tcp(&self) -> &TcpStream {
        match self {
            Socket::Plain(socket) => socket,
            Socket::Tls(stream) => &stream.sock,
        }
    }

    /// Sets the read timeout.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.tcp().set_read_timeout(Some(timeout))
    }

    /// Whether the peer has closed the connection. Valid only while no reply is outstanding.
    pub fn is_closed(&self) -> bool {
        let socket = self.tcp();
        let peeked = socket.set_nonblocking(true).and_then(|()| socket.peek(&mut [0]));
        let is_blocking = socket.set_nonblocking(false).is_ok();
        let is_idle = peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        !(is_idle && is_blocking)
    }

    /// Closes the write side. Replies can still be read.
    pub fn finish_writing(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(socket) => socket.shutdown(Shutdown::Write),
            Socket::Tls(stream) => {
                stream.conn.send_close_notify();
                stream.flush()
            }
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.read(buffer),
            Socket::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.write(bytes),
            Socket::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(socket) => socket.flush(),
            Socket::Tls(stream) => stream.flush(),
        }
    }
}

/// Tries all addresses of a name, since `localhost` may first resolve to an unused `::1`.
fn connect_any(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    if host.starts_with('/') {
        // Unix and TCP sockets support the same calls, except those for addresses.
        return UnixStream::connect(host).map(|socket| OwnedFd::from(socket).into());
    }
    let mut failure = io::Error::other("the name has no address");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_name_is_tried_at_all_of_its_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        connect_any("localhost", port, Duration::from_secs(2)).expect("it listens on one of them");
    }
}
