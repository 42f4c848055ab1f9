//! The connections: a thread of their own, so that no client of the data waits for a page, and bounds for
//! all that a caller may take up.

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
use super::relay::Accept;
use crate::server::Shared;
use crate::server::net::port_thread::{PortThread, register};

/// Connections at once; more are closed.
const CONNECTIONS: usize = 64;
/// How long a request may take to arrive, from the connection or the answer before it.
const REQUEST: Duration = Duration::from_secs(10);
/// Bytes of a request's head, and its headers.
const HEAD_BYTES: usize = 16 << 10;
const HEADERS: usize = 64;
/// For so long a connection is kept; then its caller makes another.
const CONNECTION: Duration = Duration::from_secs(60);
/// How long the last answer may take to be read after that.
const LAST_ANSWER: Duration = Duration::from_secs(10);

/// Starts the thread that answers HTTP, unless there is no such port.
///
/// # Errors
/// The system refuses a thread or its runtime.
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
        let room = Arc::new(Semaphore::new(CONNECTIONS));
        for listener in listeners {
            tokio::task::spawn_local(accept_all(listener, Rc::clone(&site), Arc::clone(&room)));
        }
    };
    PortThread::start("cairn-http", || register(listeners), spawn).map(Some)
}

async fn accept_all(listener: TcpListener, site: Rc<Site>, room: Arc<Semaphore>) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Who finds no room is closed, and sees that at once.
                let Ok(place) = Arc::clone(&room).try_acquire_owned() else { continue };
                let site = Rc::clone(&site);
                tokio::task::spawn_local(async move {
                    serve(stream, peer, site).await;
                    drop(place);
                });
            }
            Err(error) => {
                // Usually no file descriptors: wait for some to be closed.
                tracing::warn!("cannot accept a connection for HTTP: {error}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Answers one caller, who may ask again, and closes one that is slow to ask or to read.
async fn serve(stream: TcpStream, peer: SocketAddr, site: Rc<Site>) {
    let Ok(local) = stream.local_addr() else { return };
    let answer = service_fn(move |request| {
        let site = Rc::clone(&site);
        async move { Ok::<_, Infallible>(site.answer(request, peer, local).await) }
    });
    let mut connection = std::pin::pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST)
            .max_buf_size(HEAD_BYTES)
            .max_headers(HEADERS)
            .serve_connection(TokioIo::new(stream), answer)
    );
    // What fails here is the caller's connection: there is nobody to tell.
    if tokio::time::timeout(CONNECTION, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = tokio::time::timeout(LAST_ANSWER, connection).await;
    }
}
