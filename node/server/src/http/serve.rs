//! HTTP connections. They have a dedicated thread, so that they never delay data clients, and each
//! caller's resources are bounded.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::Site;
use super::console_commands::Accept;
use crate::Shared;
use crate::net::ACCEPT_RETRY_INTERVAL;
use crate::net::listener_thread::{PortThread, register};

/// Maximum concurrent connections; further ones are closed.
const MAX_CONNECTIONS: usize = 64;
/// Timeout for a request head, from the connect or the previous response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on the request head's size and number of headers.
const HEAD_BYTES: usize = 16 << 10;
const HEADERS: usize = 64;
/// Maximum lifetime of a connection.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// Grace period for the last response after that.
const CLOSE_GRACE: Duration = Duration::from_secs(10);

/// Starts the HTTP thread, or returns `None` if there are no listeners.
///
/// # Errors
/// The thread or its runtime cannot be created.
pub fn start(
    listeners: Vec<std::net::TcpListener>,
    shared: &Arc<Shared>,
    accept: Accept,
) -> io::Result<Option<PortThread>> {
    if listeners.is_empty() {
        return Ok(None);
    }
    let shared = Arc::clone(shared);
    let spawn = move |listeners| {
        let site = Rc::new(Site::new(shared, accept));
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        for listener in listeners {
            tokio::task::spawn_local(accept_all(listener, Rc::clone(&site), Arc::clone(&permits)));
        }
    };
    PortThread::start("cairn-http", || register(listeners), spawn).map(Some)
}

async fn accept_all(listener: TcpListener, site: Rc<Site>, permits: Arc<Semaphore>) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // At the limit, close the connection immediately.
                let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
                let site = Rc::clone(&site);
                tokio::task::spawn_local(async move {
                    serve(stream, peer, site).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection for HTTP: {error}");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

/// Serves one keep-alive connection, closing it if the caller is slow to send or read.
async fn serve(stream: TcpStream, peer: SocketAddr, site: Rc<Site>) {
    let Ok(local) = stream.local_addr() else { return };
    let answer = service_fn(move |request| {
        let site = Rc::clone(&site);
        async move { Ok::<_, Infallible>(site.answer(request, peer, local).await) }
    });
    let mut connection = std::pin::pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .max_buf_size(HEAD_BYTES)
            .max_headers(HEADERS)
            .serve_connection(TokioIo::new(stream), answer)
    );
    // Errors concern only the caller's connection and are ignored.
    if tokio::time::timeout(CONNECTION_LIFETIME, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = tokio::time::timeout(CLOSE_GRACE, connection).await;
    }
}
