//! The thread and the sockets of the Sentinel port.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::resp::{Frames, Limits, Proto, RequestDecoder, Writer};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::monitor::Monitor;
use super::session::Session;
use crate::Shared;
use crate::clients::planned_failover;
use crate::net::listener_thread::{PortThread, register};
use crate::tasks::listener::{TOO_MANY_CLIENTS, accepted, tune};

/// Timeout for the TLS handshake and for sending a reply.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Tight request limits: the port may have no password, and valid requests are small.
const LIMITS: Limits = Limits {
    max_bulk_bytes: 16 << 10,
    max_args: 256,
    max_query_bytes: 64 << 10,
    ..Limits::AUTHENTICATED
};

/// Starts the Sentinel thread, or returns `None` if there are no listeners.
///
/// # Errors
/// The thread or its runtime cannot be created.
pub fn start(
    listeners: Vec<std::net::TcpListener>,
    shared: &Arc<Shared>,
) -> io::Result<Option<PortThread>> {
    if listeners.is_empty() {
        return Ok(None);
    }
    let weak = Arc::downgrade(shared);
    shared.shard_manager.set_switchover(Box::new(move || {
        let shared = weak.upgrade();
        Box::pin(async move {
            let Some(shared) = shared else { return false };
            planned_failover::transfer_leadership(&shared, None, None).await
        })
    }));
    let shared = Arc::clone(shared);
    let spawn = move |listeners| {
        let permits = Arc::new(Semaphore::new(shared.config.get().maxclients as usize));
        let monitor = Rc::new(Monitor::new(shared));
        for listener in listeners {
            spawn_local(accept_all(listener, Rc::clone(&monitor), Arc::clone(&permits)));
        }
        spawn_local(async move { monitor.watch().await });
    };
    PortThread::start("cairn-sentinel", || register(listeners), spawn).map(Some)
}

async fn accept_all(listener: TcpListener, monitor: Rc<Monitor>, permits: Arc<Semaphore>) {
    loop {
        let Some((socket, _)) = accepted(listener.accept().await).await else { continue };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            // Does not block, since the socket's send buffer is empty.
            let _ = SockRef::from(&socket).send(TOO_MANY_CLIENTS);
            continue;
        };
        let monitor = Rc::clone(&monitor);
        spawn_local(async move {
            // Close the connection if this node is partitioned. Several client libraries keep using
            // the first Sentinel that accepts their connection, whatever it replies.
            tokio::select! {
                biased;
                () = monitor.until_partitioned() => {}
                ended = serve_connection(socket, Rc::clone(&monitor)) => {
                    if let Err(error) = ended {
                        tracing::debug!("a connection to the Sentinel port has ended: {error}");
                    }
                }
            }
            drop(permit);
        });
    }
}

/// Serves a connection, with TLS if the advertised data port uses it.
async fn serve_connection(socket: TcpStream, monitor: Rc<Monitor>) -> io::Result<()> {
    let settings = monitor.shared.config.get();
    tune(&SockRef::from(&socket), &settings);
    let session = Session::new(Rc::clone(&monitor), socket.local_addr()?, socket.peer_addr()?);
    match monitor.shared.certificate.as_ref().filter(|_| !settings.has_plain_port()) {
        Some(certificate) => {
            let handshake = TlsAcceptor::from(certificate.config()).accept(socket);
            run_session(timeout(IO_TIMEOUT, handshake).await??, session, &monitor).await
        }
        None => run_session(socket, session, &monitor).await,
    }
}

async fn run_session(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut session: Session,
    monitor: &Monitor,
) -> io::Result<()> {
    let (mut decoder, mut frames) = (RequestDecoder::new(LIMITS), Frames::default());
    let (mut input, mut out, mut events) = (Vec::new(), Vec::new(), monitor.events.subscribe());
    while !session.is_over && input.len() <= LIMITS.max_query_bytes {
        frames.clear();
        match decoder.decode(&input, &mut frames, 1) {
            Ok(0) => tokio::select! {
                biased;
                event = events.recv() => session.push_event(&event.map_err(io::Error::other)?, &mut out),
                read = stream.read_buf(&mut input) => session.is_over = read? == 0,
            },
            Ok(bytes) => {
                if !frames.is_empty() {
                    session.answer(frames.argv(0, &input), &mut out).await;
                }
                input.drain(..bytes);
            }
            Err(error) => {
                Writer::new(&mut out, Proto::Resp2).error_text(&error.to_string());
                session.is_over = true;
            }
        }
        timeout(IO_TIMEOUT, stream.write_all(&out)).await??;
        timeout(IO_TIMEOUT, stream.flush()).await??;
        out.clear();
    }
    timeout(IO_TIMEOUT, stream.shutdown()).await?
}
