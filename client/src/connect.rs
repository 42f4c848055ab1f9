//! Connection setup: TCP or Unix socket, TLS and handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::error::Error;
use crate::handshake;
use crate::options::Options;
use crate::socket::Socket;

/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of unanswered probes after which the connection is dropped.
const KEEPALIVE_RETRIES: u32 = 3;

/// Connects and performs the handshake, both within the connect timeout.
pub(crate) async fn establish(address: &str, options: &Options) -> Result<Socket, Error> {
    check_address(address, options)?;
    establish_with(open(address, options), address, options).await
}

/// Rejects an address that [`open`] must not be given.
pub(crate) fn check_address(address: &str, options: &Options) -> Result<(), Error> {
    // Reject URLs early: a connection error would print the password.
    if address.contains("://") || address.contains('@') && !address.starts_with('/') {
        return Err(Error::Usage(
            "an address is host:port; use Options::from_url for a URL".into(),
        ));
    }
    if address.starts_with('/') && options.tls.is_some() {
        return Err(Error::Usage("TLS over a Unix socket is not supported".into()));
    }
    Ok(())
}

/// Like [`establish`], but the caller opens the socket.
pub(crate) async fn establish_with(
    opening: impl Future<Output = io::Result<Socket>>,
    address: &str,
    options: &Options,
) -> Result<Socket, Error> {
    let failed = |source: io::Error| Error::Connect {
        address: address.to_owned(),
        source: Arc::new(source),
    };
    let connecting = async {
        let mut socket = opening.await.map_err(failed)?;
        match handshake::perform_handshake(&mut socket, options).await {
            Ok(()) => Ok(socket),
            // No user request has been sent yet.
            Err(Error::ConnectionLost(source)) => {
                Err(Error::Connect { address: address.to_owned(), source })
            }
            Err(error) => Err(error),
        }
    };
    match timeout(options.connect_timeout, connecting).await {
        Ok(outcome) => outcome,
        Err(_) => Err(failed(io::ErrorKind::TimedOut.into())),
    }
}

/// Connects without sending any command.
pub(crate) async fn open(address: &str, options: &Options) -> io::Result<Socket> {
    #[cfg(unix)]
    if address.starts_with('/') {
        let stream = tokio::net::UnixStream::connect(address).await?;
        return Ok(Socket::new(stream.into_split(), options.limits));
    }
    let stream = TcpStream::connect(address).await?;
    configure_tcp(&stream)?;
    let Some(tls) = &options.tls else {
        return Ok(Socket::new(stream.into_split(), options.limits));
    };
    // The box keeps kilobytes of TLS state out of the callers' futures.
    let stream = Box::pin(tls.connect(address, stream)).await?;
    Ok(Socket::new(tokio::io::split(stream), options.limits))
}

/// Enables `TCP_NODELAY` and keepalive. A subscribed or blocked client may receive nothing for
/// hours, and only keepalive distinguishes a quiet server from a dead host.
fn configure_tcp(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_AFTER)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}
