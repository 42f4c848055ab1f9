//! The production transport: QUIC with mutual TLS.
//!
//! Two nodes have one connection per [`Class`], opened by the first call. Both sides send requests
//! over it, with one stream per request and reply. Small replication calls share one stream. The
//! first stream carries Hellos. Only the Hello reply proves that the peer has accepted this node,
//! because the dialler's handshake completes before the peer has verified its certificate.
//!
//! Each thread has a single-threaded runtime. `cairn-net` listens and carries general traffic, and
//! each further worker's `cairn-net-N` carries the replication calls of its shards. `cairn-beat`
//! dials and answers heartbeats, so they never wait behind bulk data or a slow handler. Calls can be
//! polled on any executor.
//!
//! - `socket`: sockets, buffers, tuning
//! - `connection_id`: the IDs by which packets reach their worker
//! - `io_runtime`: a network thread
//! - `quinn_udp_adapter`: the UDP socket adapter for quinn
//! - `message`: message framing on a stream
//! - `link`: one class's connection to one peer: connecting, backoff, in-flight limits
//! - `dial`: outgoing connections and their Hello
//! - `handshake_gate`: admission of incoming handshakes
//! - `serve`: incoming connections and requests
//! - `mux`: the stream shared by small calls
//! - `worker`: each worker's own connections, and the inline transport
//! - `heartbeats`: one heartbeat for all groups

mod connection_id;
mod dial;
mod handshake_gate;
mod heartbeats;
mod io_runtime;
mod link;
mod message;
mod mux;
mod quinn_udp_adapter;
mod serve;
mod socket;
mod worker;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::message::{Hello, Refused, RefusedCode};
use cairn_protocol::cluster::release::Release;
use cairn_protocol::cluster::wire::{self, Addressing, WireError};
use cairn_protocol::cluster::{Envelope, Kind, Reply, Request, envelope};
use cairn_protocol::ids::{ClusterId, NodeId, ShardId};
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use quinn::{Connection, VarInt};
use tokio::task::AbortHandle;
use tokio::time::{self, Instant};

use self::dial::DialError;
use self::handshake_gate::HandshakeGate;
use self::heartbeats::HeartbeatQueue;
use self::io_runtime::{IoRuntime, IoThread};
use self::link::Link;
use self::message::{MessageReader, MessageWriter, ReadMessageError};
use self::mux::MuxStream;
use self::socket::EndpointSetup;
pub use self::worker::enable_inline_transport;
use cairn_host::backoff::Backoff;
use cairn_host::workers::{self, WORKERS_MAX};

use self::worker::{Worker, WorkerLink};
use super::tls::{self, Identity, IdentityError};
use super::{
    BoxFuture, CLASSES, Call, CallError, Class, Handler, Incoming, PeerStatus, RefusedCounts,
    Transport, refused,
};

/// How long closing waits for peers to be notified.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval between warnings about refused connections. A repeat with the same source and
/// reason waits for the longer interval below. Refusals are counted even when not logged.
const WARN_INTERVAL: Duration = Duration::from_secs(1);
const REPEATED_WARN_INTERVAL: Duration = Duration::from_secs(60);

/// How long a stopping node keeps transmitting replies it has already written.
const LINGER: Duration = Duration::from_millis(50);

/// Application close codes, sent along with a reason text.
mod close_code {
    use super::VarInt;
    /// The node is shutting down.
    pub const STOPPING: VarInt = VarInt::from_u32(0);
    /// The peer was rejected.
    pub const REFUSED: VarInt = VarInt::from_u32(1);
    /// The peer has opened a newer connection.
    pub const REPLACED: VarInt = VarInt::from_u32(2);
    /// The peer was removed.
    pub const PEER_REMOVED: VarInt = VarInt::from_u32(3);
    /// The connection is no longer needed.
    pub const DONE: VarInt = VarInt::from_u32(4);
}

/// Transport configuration.
#[derive(Debug)]
pub struct Options {
    /// The node's TLS identity, which also gives its id.
    pub identity: Identity,
    /// The UDP address to listen on.
    pub listen: SocketAddr,
    /// HOST:PORT advertised to peers. If empty, they use the address they know.
    pub advertise: String,
    /// HOST:PORT advertised to clients. Empty if it follows from `advertise`.
    pub client_advertise: String,
    /// Whether this node tells its peers that it prefers not to lead.
    pub prefers_follower: bool,
    /// The node's cluster, or [`ClusterId::NONE`].
    pub cluster: ClusterId,
    /// The machine's boot id, or zeros.
    pub boot_id: [u8; 16],
    /// Concurrency limits and timeouts.
    pub limits: Limits,
}

/// Concurrency limits and timeouts.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The number of threads that divide the shards' traffic; at least one.
    pub workers: usize,
    /// Maximum in-flight requests per peer, class and direction.
    pub calls_max: u32,
    /// Maximum total size of those requests.
    pub calls_bytes_max: usize,
    /// Timeout for connecting to a peer.
    pub connect_timeout: Duration,
    /// Backoff after the first failure. Doubles with each further one.
    pub backoff_min: Duration,
    /// Maximum backoff.
    pub backoff_max: Duration,
    /// Keep-alive interval for idle connections.
    pub keep_alive: Duration,
    /// A connection that is silent for this long is closed.
    pub idle_timeout: Duration,
    /// Timeout for receiving a request once it has begun, and for sending its reply.
    pub message_timeout: Duration,
    /// Timeout for a peer to authenticate and send its Hello.
    pub handshake_timeout: Duration,
    /// Maximum pending handshakes. A quarter are reserved for known peer addresses.
    pub handshakes_max: usize,
    /// Maximum pending handshakes per unknown address.
    pub handshakes_per_address: usize,
    /// Whether loopback addresses are exempt from `handshakes_per_address`, since several nodes may share
    /// a machine.
    pub trusts_loopback: bool,
    /// Number of pending handshakes at which new clients must first pass QUIC address validation.
    pub address_validation_threshold: usize,
    /// Maximum incoming connections.
    pub connections_max: usize,
    /// Whether to probe for an MTU larger than standard Ethernet's.
    pub tries_jumbo_frames: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            workers: 1,
            calls_max: 1024,
            calls_bytes_max: 64 << 20,
            connect_timeout: Duration::from_secs(1),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            keep_alive: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(5),
            message_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(3),
            handshakes_max: 128,
            handshakes_per_address: 8,
            trusts_loopback: true,
            address_validation_threshold: 32,
            connections_max: 256 * (CLASSES + WORKERS_MAX),
            tries_jumbo_frames: true,
        }
    }
}

impl Limits {
    /// Extends the timeouts for a network whose round-trip time is longer by `more`. Connecting is
    /// allowed five round trips, to cover the handshake, address validation, the Hello and a lost
    /// packet.
    pub fn with_extra_rtt(self, more: Duration) -> Limits {
        Limits {
            connect_timeout: self.connect_timeout + more * 5,
            idle_timeout: self.idle_timeout + more * 3,
            message_timeout: self.message_timeout + more * 3,
            handshake_timeout: self.handshake_timeout + more * 5,
            // Skip jumbo-frame MTU probes on high-latency links: a probe can fill the congestion
            // window for a whole round trip.
            tries_jumbo_frames: self.tries_jumbo_frames && more.is_zero(),
            ..self
        }
    }
}

/// Why the transport failed to start.
#[derive(Debug)]
pub enum NetError {
    /// Binding the listen address failed.
    Bind {
        /// The listen address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A thread or its socket could not be set up.
    Thread {
        /// The thread's name.
        name: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The identity cannot be used.
    Identity(IdentityError),
    /// TLS cannot be set up.
    Tls(String),
}

impl fmt::Display for NetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bind { address, source } => write!(
                f,
                "cannot listen for peers at UDP {address}: {source}; stop what uses it or choose \
                 another peer port"
            ),
            Self::Thread { name, source } => write!(f, "cannot start thread {name}: {source}"),
            Self::Identity(error) => error.fmt(f),
            Self::Tls(why) => write!(f, "cannot set up TLS between nodes: {why}"),
        }
    }
}

impl std::error::Error for NetError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Bind { source, .. } | Self::Thread { source, .. } => Some(source),
            Self::Identity(error) => Some(error),
            Self::Tls(_) => None,
        }
    }
}

impl From<IdentityError> for NetError {
    fn from(error: IdentityError) -> NetError {
        NetError::Identity(error)
    }
}

/// A node's QUIC transport. Dropping it closes the sockets silently, whereas [`Transport::close`]
/// notifies the peers.
pub struct QuicTransport {
    net: Arc<Net>,
    threads: Vec<IoThread>,
}

/// A peer and its links, in the order of [`Class::ALL`].
struct Peer {
    /// The address given to [`Transport::set_peer`].
    address: Mutex<String>,
    hello: Mutex<Option<Hello>>,
    links: [Arc<Link>; CLASSES],
    /// Number of calls that the peer has answered.
    answers: AtomicU64,
    heartbeats: HeartbeatQueue,
    worker_links: Box<[Mutex<WorkerLink>]>,
}

/// An incoming connection, from a node that may not be a registered peer yet.
struct InboundConnection {
    connection: Connection,
    hello: Hello,
}

impl Peer {
    fn node(&self) -> NodeId {
        self.links[0].key().0
    }

    /// Rejects a request that the peer's release lacks. It would close the multiplexed stream.
    fn check_serves(&self, request: &Request) -> Result<(), CallError> {
        let is_older = |hello: &Hello| hello.sender_release() < request.since();
        if request.since() > Release::OLDEST_PEER
            && self.hello.lock().as_ref().is_some_and(is_older)
        {
            let refused = refused(RefusedCode::Version, "it has not been upgraded yet");
            return Err(CallError::Refused { to: self.node(), refused });
        }
        Ok(())
    }

    /// Permanently closes all links to the peer.
    fn disconnect(&self) {
        self.links.iter().for_each(|link| link.close());
        self.worker_links.iter().for_each(|link| link.lock().close());
    }

    /// Returns the addresses to dial: the advertised one, then the configured one.
    fn addresses(&self) -> Vec<String> {
        let named = self.address.lock().clone();
        let advertised = self.hello.lock().as_ref().map(|hello| hello.peer_address().to_owned());
        let advertised =
            advertised.filter(|advertised| !advertised.is_empty() && *advertised != named);
        advertised.into_iter().chain([named]).collect()
    }

    /// Records the peer's Hello and ends the backoff on all its links. Logs when its release
    /// differs from this node's or changes, which indicates a rolling upgrade.
    fn record_hello(&self, hello: Hello) {
        let mut known = self.hello.lock();
        let release = hello.sender_release();
        if release != known.as_ref().map_or(Release::CURRENT, Hello::sender_release) {
            tracing::info!("node {} runs {release}, this node {}", hello.node, Release::CURRENT);
        }
        let before = known.replace(hello);
        // Keep the previously advertised client address. Release 0.1.0 omits it from its Hello
        // until it has seen this node's.
        if let (Some(now), Some(before)) = (&mut *known, before)
            && now.client_address().is_none()
            && let Some(clients) = before.client_address()
        {
            now.address = format!("{} {clients}", now.address);
        }
        drop(known);
        self.links.iter().for_each(|link| link.reset_backoff());
    }
}

/// The last logged refusal, for rate limiting warnings.
struct LastWarning {
    at: Instant,
    from: IpAddr,
    why: String,
}

impl LastWarning {
    /// Returns whether another refusal should be logged now.
    fn should_log(&self, now: Instant, from: IpAddr, why: &str) -> bool {
        let is_same = self.from == from && self.why == why;
        let pause = if is_same { REPEATED_WARN_INTERVAL } else { WARN_INTERVAL };
        now.duration_since(self.at) >= pause
    }
}

/// State shared by the transport's tasks.
struct Net {
    node: NodeId,
    /// The listen address.
    address: SocketAddr,
    /// See [`Options`].
    advertise: Mutex<String>,
    client_advertise: String,
    prefers_follower: bool,
    boot_id: [u8; 16],
    limits: Limits,
    cluster: RwLock<ClusterId>,
    handler: RwLock<Option<Arc<dyn Handler>>>,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Cached DNS results for peers' HOST:PORT names.
    names: Mutex<HashMap<String, Vec<SocketAddr>>>,
    /// The latest inbound connection for each peer and traffic class.
    inbound_connections: Mutex<HashMap<(NodeId, Class), InboundConnection>>,
    /// Multiplexed streams, by connection id.
    mux_streams: RwLock<BTreeMap<usize, Arc<MuxStream>>>,
    refused: Mutex<RefusedCounts>,
    /// The refusal that was logged last.
    warned: Mutex<Option<LastWarning>>,
    request_ids: AtomicU64,
    /// Number of incoming connections. `gate` tracks the unauthenticated ones.
    connections: AtomicUsize,
    gate: HandshakeGate,
    /// Number of incoming requests in progress.
    active_requests: AtomicUsize,
    is_closed: AtomicBool,
    client: Mutex<quinn::ClientConfig>,
    /// Days until this node's certificate expires, if it does.
    certificate_days: Mutex<Option<u64>>,
    workers: Vec<Worker>,
    heartbeat_io: IoRuntime,
    setup: EndpointSetup,
}

impl QuicTransport {
    /// Starts listening. Until a cluster id is set, only requests allowed from non-members are
    /// accepted.
    ///
    /// # Errors
    /// [`NetError`]: the address is in use, or keys and certificates are inconsistent.
    pub fn start(options: Options) -> Result<QuicTransport, NetError> {
        let Options {
            identity,
            listen,
            advertise,
            client_advertise,
            prefers_follower,
            cluster,
            boot_id,
            mut limits,
        } = options;
        limits.tries_jumbo_frames &= socket::has_jumbo_frames(listen);
        let setup = EndpointSetup::new(&identity, &limits)?;
        let (address, sockets) = socket::bind_shared(listen, limits.workers)?;
        // After an error, the workers must be dropped before their threads are joined.
        let mut threads = Vec::new();
        let (mut sockets, mut workers) = (sockets.into_iter(), Vec::new());
        let mut start = |name, worker, socket| {
            let (io, thread) = IoRuntime::start(name, worker, socket, &setup)?;
            threads.push(thread);
            Ok::<_, NetError>(io)
        };
        for worker in 0..limits.workers {
            workers.push(Worker::new(start("cairn-net", Some(worker), sockets.next())?));
        }
        let any_port = socket::bind(SocketAddr::new(listen.ip(), 0))?;
        let heartbeat_io = start("cairn-beat", None, Some(any_port))?;
        let net = Arc::new(Net {
            node: identity.node(),
            address,
            advertise: Mutex::new(advertise),
            client_advertise,
            prefers_follower,
            boot_id,
            limits,
            cluster: RwLock::new(cluster),
            handler: RwLock::default(),
            peers: RwLock::default(),
            names: Mutex::default(),
            inbound_connections: Mutex::default(),
            mux_streams: RwLock::default(),
            refused: Mutex::default(),
            warned: Mutex::default(),
            request_ids: AtomicU64::new(0),
            connections: AtomicUsize::new(0),
            gate: HandshakeGate::default(),
            active_requests: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
            client: Mutex::new(setup.client.clone()),
            certificate_days: Mutex::default(),
            workers,
            heartbeat_io,
            setup,
        });
        for Worker { io, .. } in &net.workers {
            if let Some(endpoint) = io.endpoint() {
                io.runtime.spawn(serve::accept(net.clone(), endpoint));
            }
        }
        Ok(QuicTransport { net, threads })
    }

    /// Replaces this node's certificate and trusted CAs. Existing connections stay open.
    ///
    /// # Errors
    /// [`NetError`]: keys and certificates are inconsistent. Nothing has changed.
    pub fn renew(&self, identity: &Identity) -> Result<(), NetError> {
        let setup = EndpointSetup::new(identity, &self.net.limits)?;
        for endpoint in self.net.workers.iter().filter_map(|worker| worker.io.endpoint()) {
            endpoint.set_server_config(Some(setup.server.clone()));
        }
        *self.net.client.lock() = setup.client;
        Ok(())
    }

    /// Sets the HOST:PORT advertised to peers.
    pub fn set_advertise(&self, address: &str) {
        address.clone_into(&mut self.net.advertise.lock());
    }

    /// Sets the value reported by [`Transport::certificate_days`].
    pub fn set_certificate_days(&self, days: u64) {
        *self.net.certificate_days.lock() = Some(days);
    }

    /// Returns the listen address, with the assigned port if none was given.
    pub fn local_address(&self) -> SocketAddr {
        self.net.address
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.net.is_closed.store(true, Ordering::Relaxed);
        self.net.runtimes().for_each(IoRuntime::stop);
        self.threads.clear();
        self.net.drop_connections();
    }
}

impl fmt::Debug for QuicTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicTransport").field("node", &self.net.node).finish_non_exhaustive()
    }
}

/// Aborts a task when its caller is cancelled.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn unreachable(to: NodeId, why: impl Into<String>) -> CallError {
    CallError::Unreachable { to, why: why.into() }
}

impl Net {
    /// Returns the runtime that has the links.
    fn main(&self) -> &IoRuntime {
        &self.workers[0].io
    }

    fn runtimes(&self) -> impl Iterator<Item = &IoRuntime> {
        self.workers.iter().map(|worker| &worker.io).chain([&self.heartbeat_io])
    }

    fn runtime_for(&self, class: Class) -> &IoRuntime {
        match class {
            Class::Heartbeat => &self.heartbeat_io,
            Class::Replication | Class::Snapshot | Class::Messages => self.main(),
        }
    }

    /// Waits up to [`CLOSE_TIMEOUT`] for all incoming requests to be answered.
    async fn drain_requests(&self) {
        let answered = async {
            let mut backoff = Backoff::fast();
            while self.active_requests.load(Ordering::Relaxed) > 0 {
                backoff.wait().await;
            }
        };
        let _ = time::timeout(CLOSE_TIMEOUT, answered).await;
    }

    /// Drops all connections, which keep the sockets open.
    fn drop_connections(&self) {
        self.inbound_connections.lock().clear();
        self.peers.read().values().for_each(|peer| peer.disconnect());
        self.workers.iter().for_each(Worker::disconnect);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn cluster(&self) -> ClusterId {
        *self.cluster.read()
    }

    fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().get(&node).cloned()
    }

    fn mux_stream(&self, connection_id: usize) -> Option<Arc<MuxStream>> {
        self.mux_streams.read().get(&connection_id).cloned()
    }

    /// Returns the multiplexed stream for a worker's calls of `class` from this thread, if any.
    fn mux_stream_to(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        class: Class,
        worker: usize,
    ) -> Option<Arc<MuxStream>> {
        let (connection_id, generation) = peer.links[class.index()].in_use()?;
        let of_link = self.mux_stream(connection_id)?;
        worker::stream_to(self, peer, worker, generation)
            .or_else(|| of_link.connection.close_reason().is_none().then_some(of_link))
    }

    fn count(&self, change: impl FnOnce(&mut RefusedCounts)) {
        change(&mut self.refused.lock());
    }

    fn count_refused_hello(&self, refused: &Refused) {
        self.count(|counts| match refused.code {
            RefusedCode::Version => counts.versions += 1,
            _ => counts.identities += 1,
        });
    }

    /// Logs a refused connection, rate-limited so that a remote host cannot flood the log.
    fn warn(&self, from: SocketAddr, why: &str) {
        let now = Instant::now();
        let mut warned = self.warned.lock();
        if warned.as_ref().is_none_or(|before| before.should_log(now, from.ip(), why)) {
            *warned = Some(LastWarning { at: now, from: from.ip(), why: why.to_owned() });
            tracing::warn!("refused a connection from {from}: {why}");
        }
    }

    fn refuse(&self, error: &WireError) -> Refused {
        let code = super::count_refused(&mut self.refused.lock(), error);
        refused(code, error.to_string())
    }

    fn stamp(&self, to: NodeId, shard: ShardId) -> Addressing {
        let request_id = self.request_ids.fetch_add(1, Ordering::Relaxed) + 1;
        Addressing { cluster: self.cluster(), from: self.node, to, request_id, shard }
    }

    /// Builds this node's Hello for a connection of `class`.
    fn hello(&self, class: u8) -> Hello {
        let mut address = self.advertise.lock().clone();
        if !address.is_empty() && !self.client_advertise.is_empty() {
            address = format!("{address} {}", self.client_advertise);
        }
        let mut hello = Hello::of_this_build(self.node, self.cluster());
        hello.features |= if self.prefers_follower { envelope::PREFERS_FOLLOWER } else { 0 };
        Hello { boot_id: self.boot_id, class, address, ..hello }
    }

    /// Makes a call from any executor. Work that needs a runtime runs on the class's I/O runtime.
    async fn call(self: Arc<Self>, call: Call) -> Result<Reply, CallError> {
        let to = call.to;
        if self.is_closed() {
            return Err(unreachable(to, "this node is off the network"));
        }
        let peer = self.peer(to).ok_or_else(|| unreachable(to, "it is not a peer of this node"))?;
        match call {
            Call { request: Request::Heartbeat(heartbeat), shard, deadline, .. } => {
                heartbeats::send_heartbeat(self, peer, shard, heartbeat, deadline).await
            }
            call => self.call_peer(&peer, call).await,
        }
    }

    /// Sends a call without heartbeat coalescing.
    async fn call_peer(self: &Arc<Self>, peer: &Arc<Peer>, call: Call) -> Result<Reply, CallError> {
        let Call { to, class, shard, request, deadline } = call;
        peer.check_serves(&request)?;
        let link = &peer.links[class.index()];
        let stamp = self.stamp(to, shard);
        let encoded = EncodedRequest::new(stamp, &request)?;
        let ticket = link.admit(&self.limits, encoded.len_bytes).ok_or(CallError::Full { to })?;
        let is_short = encoded.len_bytes <= mux::MAX_MESSAGE_BYTES;
        let worker = workers::of_shard(shard, self.workers.len());
        // Large calls would delay the clients of the inline transport's thread.
        let mux = (is_short || worker > 0).then(|| self.mux_stream_to(peer, class, worker));
        let outcome = match mux.flatten() {
            Some(mux) if is_short => {
                let reply = mux.call(&encoded, deadline).await;
                reply.and_then(|(envelope, body)| self.decode(&encoded, &envelope, body))
            }
            mux => {
                let open = mux.map(|mux| (mux.connection.clone(), &self.workers[worker].io));
                Box::pin(self.call_on_new_stream(peer, class, open, encoded, deadline)).await
            }
        };
        ticket.finish(&outcome);
        if outcome.is_ok() {
            peer.answers.fetch_add(1, Ordering::Relaxed);
        }
        outcome.map(|(reply, _)| reply)
    }

    /// Sends the request on a new stream: with the given connection and runtime, or else with those
    /// of the class, connecting if needed.
    async fn call_on_new_stream(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        class: Class,
        open: Option<(Connection, &IoRuntime)>,
        request: EncodedRequest,
        deadline: Duration,
    ) -> Result<(Reply, usize), CallError> {
        let (to, due) = (peer.node(), Instant::now() + deadline);
        let (net, task_peer) = (self.clone(), peer.clone());
        let (open, io) = open.unzip();
        let call_task = async move {
            let link = &task_peer.links[class.index()];
            let waited = match open {
                Some(connection) => Ok(Ok(connection)),
                None => time::timeout_at(due, link::connection(&net, link)).await,
            };
            let connection = waited.unwrap_or_else(|_| {
                let why = format!("no connection within {} ms", deadline.as_millis());
                Err(unreachable(to, why))
            })?;
            let answer = net.send_request(&connection, to, request);
            let late = CallError::Timeout { to, after: deadline };
            link::await_reply(due, &connection, &task_peer.answers, answer)
                .await
                .unwrap_or(Err(late))
        };
        let task = io.unwrap_or(self.runtime_for(class)).runtime.spawn(call_task);
        let _guard = AbortOnDrop(task.abort_handle());
        let stopped =
            |_| Err(CallError::Broken { to, why: "this node is shutting down".to_owned() });
        task.await.unwrap_or_else(stopped)
    }

    /// Sends a request over an authenticated connection. Returns the reply and its size in bytes.
    async fn send_request(
        &self,
        connection: &Connection,
        to: NodeId,
        mut request: EncodedRequest,
    ) -> Result<(Reply, usize), CallError> {
        let (send, receive) =
            connection.open_bi().await.map_err(|error| unreachable(to, dial::why(&error)))?;
        let chunks = std::mem::take(&mut request.chunks);
        let (mut outbox, mut inbox) = (MessageWriter::new(send), MessageReader::new(receive));
        if let Err(quinn::WriteError::ConnectionLost(error)) = outbox.send(chunks).await {
            return Err(CallError::Broken { to, why: dial::why(&error) });
        }
        // Other write errors mean that the peer has stopped reading the request. Its reply gives
        // the reason, so go on to read it.
        let bad = |error: ReadMessageError| match error {
            ReadMessageError::Wire(error) => CallError::BadReply { to, why: error.to_string() },
            ReadMessageError::Lost(error) => {
                let closed = connection.close_reason().map(|reason| dial::why(&reason));
                CallError::Broken { to, why: closed.unwrap_or_else(|| error.to_string()) }
            }
        };
        let envelope = inbox.envelope().await.map_err(bad)?;
        let body = inbox.body(&envelope).await.map_err(bad)?;
        self.decode(&request, &envelope, body)
    }

    /// Decodes and validates a reply. Returns it with its size in bytes.
    fn decode(
        &self,
        request: &EncodedRequest,
        envelope: &Envelope,
        body: Bytes,
    ) -> Result<(Reply, usize), CallError> {
        let (stamp, kind, to) = (request.stamp, request.kind, request.stamp.to);
        let len_bytes = envelope::BYTES + body.len();
        let checked =
            envelope.check_addressing(self.cluster(), to, self.node).map_err(WireError::from);
        let reply = checked.and_then(|()| wire::decode_reply(envelope, kind, body));
        match reply {
            Ok(Reply::Refused(refused)) => Err(CallError::Refused { to, refused }),
            Ok(_) if envelope.request_id != stamp.request_id => {
                let why = "its reply belongs to another request".to_owned();
                Err(CallError::BadReply { to, why })
            }
            Ok(reply) => Ok((reply, len_bytes)),
            Err(error) => Err(CallError::BadReply { to, why: error.to_string() }),
        }
    }

    /// Connects, sends one request, and disconnects.
    async fn call_address(
        self: Arc<Self>,
        address: String,
        request: Request,
        deadline: Duration,
    ) -> Result<(NodeId, Reply), CallError> {
        let nobody = NodeId(0);
        if self.is_closed() {
            return Err(unreachable(nobody, "this node is off the network"));
        }
        let due = Instant::now() + deadline;
        let net = self.clone();
        let task = self.main().runtime.spawn(async move {
            let addresses = std::slice::from_ref(&address);
            let dialled = time::timeout_at(due, dial::dial(&net, None, addresses, None)).await;
            let (connection, hello) = match dialled {
                Ok(Ok(dialled)) => dialled,
                Ok(Err(DialError::Refused(refused))) => {
                    return Err(CallError::Refused { to: nobody, refused });
                }
                Ok(Err(DialError::Failed(why))) => return Err(unreachable(nobody, why)),
                Err(_) => {
                    let after = deadline.as_millis();
                    let why = format!("no response from {address} within {after} ms");
                    return Err(unreachable(nobody, why));
                }
            };
            let to = hello.node;
            if let Some(peer) = net.peer(to) {
                peer.record_hello(hello);
            }
            let encoded = EncodedRequest::new(net.stamp(to, ShardId::NONE), &request)?;
            let answer = time::timeout_at(due, net.send_request(&connection, to, encoded)).await;
            connection.close(close_code::DONE, b"");
            let (reply, _) = answer.unwrap_or(Err(CallError::Timeout { to, after: deadline }))?;
            Ok((to, reply))
        });
        let _guard = AbortOnDrop(task.abort_handle());
        let why = "this node is shutting down".to_owned();
        task.await.unwrap_or(Err(CallError::Broken { to: nobody, why }))
    }
}

/// A request, ready to be sent.
struct EncodedRequest {
    stamp: Addressing,
    kind: Kind,
    chunks: Vec<Bytes>,
    len_bytes: usize,
}

impl EncodedRequest {
    fn new(stamp: Addressing, request: &Request) -> Result<EncodedRequest, CallError> {
        let chunks = wire::encode_request(&stamp, request)
            .map_err(|error| CallError::TooLong { to: stamp.to, why: error.to_string() })?;
        let len_bytes = chunks.iter().map(Bytes::len).sum();
        Ok(EncodedRequest { stamp, kind: request.kind(), chunks, len_bytes })
    }
}

impl Transport for QuicTransport {
    fn node(&self) -> NodeId {
        self.net.node
    }

    fn serve(&self, handler: Arc<dyn Handler>) {
        *self.net.handler.write() = Some(handler);
    }

    fn set_cluster(&self, cluster: ClusterId) {
        *self.net.cluster.write() = cluster;
    }

    fn set_peer(&self, node: NodeId, address: &str) {
        let mut peers = self.net.peers.write();
        let peer = peers.entry(node).or_insert_with(|| {
            let link = |class| Arc::new(Link::new(node, class));
            let (address, hello) = Default::default();
            let peer = Arc::new(Peer {
                address,
                hello,
                links: Class::ALL.map(link),
                answers: AtomicU64::new(0),
                heartbeats: HeartbeatQueue::default(),
                worker_links: self.net.workers.iter().map(|_| Mutex::default()).collect(),
            });
            serve::adopt_inbound_connections(&self.net, &peer);
            peer
        });
        let mut known = peer.address.lock();
        if *known != address {
            if let Ok(address) = address.parse::<SocketAddr>() {
                self.net.gate.add_known(address.ip());
            }
            address.clone_into(&mut known);
            peer.links.iter().for_each(|link| link.reset_backoff());
        }
    }

    fn remove_peer(&self, node: NodeId) {
        let peer = self.net.peers.write().remove(&node);
        if let Some(peer) = peer {
            peer.disconnect();
        }
        let mut inbound_connections = self.net.inbound_connections.lock();
        for class in Class::ALL {
            if let Some(inbound) = inbound_connections.remove(&(node, class)) {
                inbound.connection.close(close_code::PEER_REMOVED, b"the peer was removed");
            }
        }
    }

    fn call(&self, call: Call) -> BoxFuture<Result<Reply, CallError>> {
        Box::pin(self.net.clone().call(call))
    }

    fn call_address(
        &self,
        address: &str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<Result<(NodeId, Reply), CallError>> {
        Box::pin(self.net.clone().call_address(address.to_owned(), request, deadline))
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let peers = self.net.peers.read();
        let status = |(node, peer): (&NodeId, &Arc<Peer>)| PeerStatus {
            node: *node,
            address: peer.addresses().remove(0),
            hello: peer.hello.lock().clone(),
            links: std::array::from_fn(|i| peer.links[i].status()),
        };
        peers.iter().map(status).collect()
    }

    fn has_feature(&self, node: NodeId, feature: u16) -> bool {
        let Some(peer) = self.net.peer(node) else { return false };
        peer.hello.lock().as_ref().is_some_and(|hello| hello.has_feature(feature))
    }

    fn client_address(&self, node: NodeId) -> Option<String> {
        if node == self.net.node {
            return Some(self.net.client_advertise.clone()).filter(|own| !own.is_empty());
        }
        let peer = self.net.peer(node)?;
        let hello = peer.hello.lock();
        hello.as_ref()?.client_address().map(str::to_owned)
    }

    fn refused(&self) -> RefusedCounts {
        *self.net.refused.lock()
    }

    fn certificate_days(&self) -> Option<u64> {
        *self.net.certificate_days.lock()
    }

    fn close(&self) -> BoxFuture<()> {
        self.net.is_closed.store(true, Ordering::Relaxed);
        *self.net.handler.write() = None;
        let net = self.net.clone();
        Box::pin(async move {
            // Run on the transport's runtime: the caller's executor may have no timers.
            let active_requests = net.clone();
            let answered = async move {
                active_requests.drain_requests().await;
                // Closing discards unsent data, so give recent replies time to leave. Otherwise the
                // peer would not learn its request's outcome.
                time::sleep(LINGER).await;
            };
            let _ = net.main().runtime.spawn(answered).await;
            net.workers.iter().for_each(Worker::disconnect);
            join_all(net.runtimes().map(IoRuntime::close)).await;
            net.drop_connections();
        })
    }
}

#[cfg(test)]
mod tests;
