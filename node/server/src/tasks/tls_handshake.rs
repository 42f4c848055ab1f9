//! TLS handshakes, on a dedicated thread: each takes up to a millisecond of CPU time, which must
//! not delay the acceptor or established clients.
//!
//! Handshakes are limited in duration and number. At the limit the oldest is dropped, as the least
//! likely to be a real client.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_host::clock;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use rustls::{AlertDescription, CertificateError, ServerConnection};
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::{AbortHandle, JoinSet, LocalSet};
use tokio::time::{interval, timeout};

use super::listener::ClientDispatcher;
use crate::Shared;
use crate::clients::registry::Client;
use crate::connection::thread::Accepted;
use crate::net::certificate::Certificate;
use crate::net::stream::NonBlockingIo;

/// Maximum concurrent handshakes, each holding a socket.
pub const HANDSHAKES_MAX: usize = 1024;
/// Timeout for a handshake, including network delays.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to linger so that a rejected client receives the error.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum input discarded while lingering.
const LINGER_BYTES: u64 = 64 << 10;
/// Interval between checks of the certificate files.
const CERT_POLL_INTERVAL: Duration = Duration::from_secs(20);
/// Minimum interval between log lines about rejected clients.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection: the handshake record type (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

const PLAIN: &[u8] =
    b"-ERR this port speaks TLS: connect under TLS, as redis-cli --tls does, or to the \
port without\r\n";

type Arrival = (std::net::TcpStream, SocketAddr);

/// The handshake thread.
#[derive(Debug)]
pub struct Handshakes {
    sender: Sender<Arrival>,
    thread: JoinHandle<()>,
}

impl Handshakes {
    /// Starts the thread. Established connections go to `dispatcher`, which records into `stats`.
    ///
    /// # Errors
    /// The thread or its runtime cannot be created.
    pub fn start(
        dispatcher: ClientDispatcher,
        shared: Arc<Shared>,
        certificate: Arc<Certificate>,
        stats: Arc<Stats>,
    ) -> io::Result<Handshakes> {
        // Backpressure: while the thread is busy, connections wait in the listen backlog.
        let (sender, arrivals) = channel(1);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let work = move || {
            let logged_at = Cell::new(None);
            let host = HandshakeContext { dispatcher, shared, certificate, stats, logged_at };
            LocalSet::new().block_on(&runtime, run_handshakes(arrivals, Rc::new(host)));
        };
        let thread = cairn_host::threads::named("cairn-tls").spawn(work)?;
        Ok(Handshakes { sender, thread })
    }

    /// Returns a handle for submitting connections.
    pub fn sender(&self) -> HandshakeSender {
        HandshakeSender(self.sender.clone())
    }

    /// Stops the thread and drops unfinished handshakes.
    pub fn finish(self) {
        drop(self.sender);
        // If it panicked there is nothing left to wait for.
        let _ = self.thread.join();
    }
}

/// Submits connections to the handshake thread.
#[derive(Debug)]
pub struct HandshakeSender(Sender<Arrival>);

impl HandshakeSender {
    /// Submits a connection, waiting for queue capacity.
    pub(crate) async fn submit(&self, stream: std::net::TcpStream, address: SocketAddr) {
        // Fails only if the thread has exited during shutdown.
        let _ = self.0.send((stream, address)).await;
    }
}

/// State shared by all handshakes.
struct HandshakeContext {
    dispatcher: ClientDispatcher,
    shared: Arc<Shared>,
    certificate: Arc<Certificate>,
    stats: Arc<Stats>,
    /// When a rejection was last logged.
    logged_at: Cell<Option<Instant>>,
}

/// Why a handshake failed.
enum Failure {
    /// The peer disconnected, as load balancer probes and port scans do.
    Disconnected,
    /// The client sent plaintext.
    Plain,
    /// TLS negotiation failed.
    Refused(String),
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Failure {
        Failure::Disconnected
    }
}

async fn run_handshakes(mut arrivals: Receiver<Arrival>, host: Rc<HandshakeContext>) {
    let mut tasks = JoinSet::new();
    let mut open: BTreeMap<u64, (AbortHandle, SocketAddr)> = BTreeMap::new();
    let mut ticks = interval(CERT_POLL_INTERVAL);
    for number in 0.. {
        let (stream, address) = loop {
            tokio::select! {
                arrived = arrivals.recv() => match arrived {
                    Some(arrived) => break arrived,
                    None => return,
                },
                Some(ended) = tasks.join_next() => {
                    if let Ok(ended) = ended {
                        open.remove(&ended);
                    }
                }
                _ = ticks.tick() => host.certificate.check_for_updates(),
            }
        };
        if open.len() >= HANDSHAKES_MAX
            && let Some((_, (oldest, address))) = open.pop_first()
        {
            oldest.abort();
            host.refuse(address, "too many handshakes are pending");
        }
        let host = Rc::clone(&host);
        let task = tasks.spawn_local(async move {
            host.handle_connection(stream, address).await;
            number
        });
        open.insert(number, (task, address));
    }
}

impl HandshakeContext {
    async fn handle_connection(&self, stream: std::net::TcpStream, address: SocketAddr) {
        let Ok(socket) = TcpStream::from_std(stream) else { return };
        let Ok(mut session) = ServerConnection::new(self.certificate.config()) else { return };
        // A failure only makes the handshake slower.
        let _ = socket.set_nodelay(true);
        match timeout(HANDSHAKE_TIMEOUT, complete_handshake(&socket, &mut session)).await {
            Ok(Ok(())) => match self.dispatcher.admit(&socket, address) {
                Ok(client) => return self.dispatch(socket, session, client),
                // Both error replies fit in the socket's empty send buffer.
                Err(refusal) => drop(session.writer().write(refusal)),
            },
            Ok(Err(Failure::Disconnected)) => return,
            Ok(Err(Failure::Plain)) => {
                self.refuse(address, "it does not speak TLS");
                drop(socket.try_write(PLAIN));
                return linger_and_close(socket).await;
            }
            Ok(Err(Failure::Refused(why))) => self.refuse(address, &why),
            Err(_) => return self.refuse(address, "its handshake took too long"),
        }
        session.send_close_notify();
        drop(session.write_tls(&mut NonBlockingIo(&socket)));
        linger_and_close(socket).await;
    }

    fn dispatch(&self, socket: TcpStream, session: ServerConnection, client: Arc<Client>) {
        match socket.into_std() {
            Ok(stream) => {
                let tls = Some(Box::new(session));
                self.dispatcher.dispatch(Accepted { stream, tls, client });
            }
            Err(_) => self.shared.clients.remove(client.id),
        }
    }

    /// Counts a rejected client and logs the reason, at most once a second so that retries cannot
    /// flood the log.
    fn refuse(&self, address: SocketAddr, why: &str) {
        self.stats.count(Counter::rejected_connections, 1);
        let now = clock::now();
        if self
            .logged_at
            .get()
            .is_none_or(|logged_at| now.duration_since(logged_at) >= LOG_INTERVAL)
        {
            self.logged_at.set(Some(now));
            tracing::info!("refused {address} on the TLS port: {why}");
        }
    }
}

/// Lingers before closing: closing with unread input resets the connection, which can discard the
/// error just sent.
async fn linger_and_close(socket: TcpStream) {
    let _ = SockRef::from(&socket).shutdown(Shutdown::Write);
    let mut rest = socket.take(LINGER_BYTES);
    let _ = timeout(LINGER_TIMEOUT, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
}

/// Drives a handshake to completion.
async fn complete_handshake(
    socket: &TcpStream,
    session: &mut ServerConnection,
) -> Result<(), Failure> {
    let mut first = [0];
    if socket.peek(&mut first).await? == 0 {
        return Err(Failure::Disconnected);
    }
    if first[0] != HANDSHAKE {
        return Err(Failure::Plain);
    }
    loop {
        while session.wants_write() {
            if let Err(error) = session.write_tls(&mut NonBlockingIo(socket)) {
                would_block(error)?;
                socket.writable().await?;
            }
        }
        if !session.is_handshaking() {
            return Ok(());
        }
        match session.read_tls(&mut NonBlockingIo(socket)) {
            Ok(0) => return Err(Failure::Disconnected),
            Ok(_) => {
                session.process_new_packets().map_err(|error| Failure::Refused(reason(&error)))?;
            }
            Err(error) => {
                would_block(error)?;
                socket.readable().await?;
            }
        }
    }
}

fn would_block(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::WouldBlock { Ok(()) } else { Err(error) }
}

/// Explains a TLS error for the operator.
fn reason(error: &rustls::Error) -> String {
    use AlertDescription as Alert;
    match error {
        rustls::Error::AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::CertificateExpired,
        ) => format!(
            "it rejected this node's certificate ({error}): check that it trusts the CA, that the \
             certificate covers the host name, and that it has not expired"
        ),
        rustls::Error::NoCertificatesPresented => {
            "it has no certificate, and --tls-auth-clients is yes".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "its certificate is not signed by a CA in --tls-ca-cert-file".to_owned()
        }
        error => error.to_string(),
    }
}
