//! The real transport: QUIC, with TLS on both sides.
//!
//! Between two nodes there is a connection for each [`Class`], made by the first call; both sides
//! ask over it, a stream for each request and its reply; short calls for replication share one. The first stream
//! carries Hellos: only the
//! answer proves that the peer has accepted this node, since a handshake ends for the one who dials
//! before the other has judged its certificate.
//!
//! The transport has threads of its own, each with a single-threaded runtime: `cairn-net`, which
//! listens and carries everything, and `cairn-beat`, which dials and answers heartbeats, so that
//! these never wait behind bulk or a slow handler. Callers may be anything that polls a future.
//!
//! - `socket`: sockets, buffers, tuning
//! - `udp`: what quinn reads and sends by
//! - `message`: a message on a stream
//! - `link`: one class's way to one peer: connecting, backing off, what waits
//! - `dial`: making a connection, the Hello of the one who makes it
//! - `gate`: who may begin to make one to this node
//! - `serve`: those that others make, and the requests that arrive on any
//! - `trunk`: the stream that short calls share
//! - `shortcut`: short calls, which the thread that serves clients carries by itself
//! - `beats`: one heartbeat for all groups

mod beats;
mod dial;
mod gate;
mod link;
mod message;
mod serve;
mod shortcut;
mod socket;
mod trunk;
mod udp;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::message::{Hello, Refused, RefusedCode};
use cairn_protocol::cluster::wire::{self, Stamp, WireError};
use cairn_protocol::cluster::{Envelope, Kind, Reply, Request, envelope};
use cairn_protocol::ids::{ClusterId, NodeId, ShardId};
use parking_lot::Mutex;
use quinn::{Connection, Endpoint, VarInt};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{self, Instant};

use self::beats::Beats;
use self::dial::DialError;
use self::gate::Gate;
use self::link::Link;
use self::message::{Inbox, Outbox, ReadMessageError};
pub use self::shortcut::take_shortcuts;
use self::shortcut::{Shortcut, Shortcuts};
use self::socket::Setup;
use self::trunk::Trunk;
use super::tls::{self, Identity, IdentityError};
use super::{
    BoxFuture, CLASSES, Call, CallError, Class, Handler, Incoming, PeerStatus, RefusedCounts,
    Transport, refused,
};

/// How long closing waits for peers to hear of it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two looks whether all is answered.
const ANSWER_PAUSE: Duration = Duration::from_millis(1);
/// At most one refusal is logged in this time, and in the longer one at most one of whoever was the
/// last to be refused for the same reason; all are counted.
const WARN_PAUSE: Duration = Duration::from_secs(1);
const WARN_SAME_PAUSE: Duration = Duration::from_secs(60);

/// How long a node that stops goes on sending what it has answered.
const LINGERS: Duration = Duration::from_millis(50);

/// With what a connection is closed, beside a text.
mod close_code {
    use super::VarInt;
    /// The node stops.
    pub const STOPPING: VarInt = VarInt::from_u32(0);
    /// The peer is not accepted.
    pub const REFUSED: VarInt = VarInt::from_u32(1);
    /// The peer has made a newer one.
    pub const REPLACED: VarInt = VarInt::from_u32(2);
    /// The peer was removed.
    pub const FORGOTTEN: VarInt = VarInt::from_u32(3);
    /// What it was for is done.
    pub const DONE: VarInt = VarInt::from_u32(4);
}

/// What is to be started.
#[derive(Debug)]
pub struct Options {
    /// What the node proves itself with, and so who it is.
    pub identity: Identity,
    /// The UDP address to listen on.
    pub listen: SocketAddr,
    /// HOST:PORT at which peers reach it; empty if they know better.
    pub advertise: String,
    /// HOST:PORT at which clients are to reach it; empty if that is as `advertise` says.
    pub client_advertise: String,
    /// Its cluster, or [`ClusterId::NONE`].
    pub cluster: ClusterId,
    /// The boot of its machine, or zeros.
    pub boot_id: [u8; 16],
    /// Its bounds.
    pub limits: Limits,
}

/// What may be on its way at once, and for how long.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Requests that wait for their reply: of one class for one peer, and as many the other way.
    pub calls_max: u32,
    /// Bytes of such requests.
    pub calls_bytes_max: usize,
    /// How long a peer may take to be connected to.
    pub connect_timeout: Duration,
    /// The pause after a first failure; it doubles with each one that follows.
    pub pause_min: Duration,
    /// The longest such pause.
    pub pause_max: Duration,
    /// How often a silent connection is made to speak.
    pub keep_alive: Duration,
    /// A connection is given up that was silent for this long.
    pub idle_timeout: Duration,
    /// How long a request that has begun to arrive may take until it is there, and its reply until
    /// it is taken.
    pub message_timeout: Duration,
    /// How long a peer may take to prove itself and say its Hello.
    pub handshake_timeout: Duration,
    /// Connections that have not done so yet; more are refused. A quarter of them is for addresses
    /// at which peers are known to be.
    pub handshakes_max: usize,
    /// How many of them one address may have at which no peer is known to be.
    pub handshakes_each: usize,
    /// Whether this machine's own addresses may have more: several nodes may run on it.
    pub trusts_loopback: bool,
    /// From so many such on, whoever dials must first show that its address is its own.
    pub handshakes_trusted: usize,
    /// Connections from others.
    pub connections_max: usize,
    /// Whether packets longer than Ethernet's are tried.
    pub tries_jumbo_frames: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            calls_max: 1024,
            calls_bytes_max: 64 << 20,
            connect_timeout: Duration::from_secs(1),
            pause_min: Duration::from_millis(50),
            pause_max: Duration::from_secs(2),
            keep_alive: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(5),
            message_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(3),
            handshakes_max: 128,
            handshakes_each: 8,
            trusts_loopback: true,
            handshakes_trusted: 32,
            connections_max: 1024,
            tries_jumbo_frames: true,
        }
    }
}

impl Limits {
    /// The same for peers to whom a round trip takes so much longer. Until one has been connected to there
    /// are a handshake, in which it may have to show that its address is its own, and a Hello; a packet may
    /// get lost.
    pub fn farther(self, more: Duration) -> Limits {
        Limits {
            connect_timeout: self.connect_timeout + more * 5,
            idle_timeout: self.idle_timeout + more * 3,
            message_timeout: self.message_timeout + more * 3,
            handshake_timeout: self.handshake_timeout + more * 5,
            // A long probe may fill the window of congestion for a round trip.
            tries_jumbo_frames: self.tries_jumbo_frames && more.is_zero(),
            ..self
        }
    }
}

/// Why a transport was not started.
#[derive(Debug)]
pub enum NetError {
    /// The address cannot be listened on.
    Bind {
        /// Which.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// A thread or its socket could not be set up.
    Thread {
        /// Which.
        name: &'static str,
        /// Why.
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

/// A node on the network. Dropping it closes its sockets without a word to the peers;
/// [`Transport::close`] tells them.
pub struct QuicTransport {
    net: Arc<Net>,
    threads: Vec<LaneThread>,
}

/// A peer and the ways to it, in the order of [`Class::ALL`].
struct Peer {
    /// As [`Transport::set_peer`] has it.
    address: Mutex<String>,
    hello: Mutex<Option<Hello>>,
    links: [Arc<Link>; CLASSES],
    /// How many calls it has answered.
    answers: AtomicU64,
    beats: Beats,
    shortcut: Mutex<Shortcut>,
}

/// Who has connected to this node, peer or not yet.
struct Guest {
    connection: Connection,
    hello: Hello,
}

impl Peer {
    fn node(&self) -> NodeId {
        self.links[0].key().0
    }

    /// Closes all ways to it for ever.
    fn forget(&self) {
        self.links.iter().for_each(|link| link.forget());
        self.shortcut.lock().close();
    }

    /// Where it may be reached: where it says itself, then where others know it to be.
    fn places(&self) -> Vec<String> {
        let named = self.address.lock().clone();
        let told = self.hello.lock().as_ref().map(|hello| hello.peer_address().to_owned());
        let told = told.filter(|told| !told.is_empty() && *told != named);
        told.into_iter().chain([named]).collect()
    }

    /// Takes note of its Hello: it is there, so that none of its links needs to wait any more. Says
    /// in the log when it knows other features than this node, and when that has changed: somebody is
    /// in the middle of an upgrade.
    fn heard(&self, hello: Hello) {
        let mut known = self.hello.lock();
        let before = known.as_ref().map_or(envelope::FEATURES, |before| before.features);
        if hello.features != before {
            tracing::info!(
                "node {} speaks version {} of the node protocol with features {:#x}, this node \
                 version {} with {:#x}",
                hello.node,
                hello.versions.1,
                hello.features,
                envelope::VERSION,
                envelope::FEATURES
            );
        }
        let before = known.replace(hello);
        // The first Hello to a peer whose features are not known yet does not have it.
        if let (Some(now), Some(before)) = (&mut *known, before)
            && now.client_address().is_none()
            && let Some(clients) = before.client_address()
        {
            now.address = format!("{} {clients}", now.address);
        }
        drop(known);
        self.links.iter().for_each(|link| link.end_pause());
    }
}

/// A refusal that was logged.
struct Warned {
    at: Instant,
    from: IpAddr,
    why: String,
}

impl Warned {
    /// Whether another refusal, now, is worth a line.
    fn is_over(&self, now: Instant, from: IpAddr, why: &str) -> bool {
        let is_same = self.from == from && self.why == why;
        let pause = if is_same { WARN_SAME_PAUSE } else { WARN_PAUSE };
        now.duration_since(self.at) >= pause
    }
}

/// What the transport's tasks share.
struct Net {
    node: NodeId,
    /// Where it listens.
    address: SocketAddr,
    /// See [`Options`].
    advertise: Mutex<String>,
    client_advertise: String,
    boot_id: [u8; 16],
    limits: Limits,
    cluster: Mutex<ClusterId>,
    handler: Mutex<Option<Arc<dyn Handler>>>,
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    /// What names of peers, HOST:PORT, stood for when they were last looked up.
    names: Mutex<HashMap<String, Vec<SocketAddr>>>,
    /// The newest connection of each class that each peer has made to this node.
    guests: Mutex<HashMap<(NodeId, Class), Guest>>,
    /// By the ids of their connections.
    trunks: Mutex<BTreeMap<usize, Arc<Trunk>>>,
    refused: Mutex<RefusedCounts>,
    /// The refusal that was logged last.
    warned: Mutex<Option<Warned>>,
    request_ids: AtomicU64,
    /// Connections made by others, and those among them that have not proved themselves yet.
    connections: AtomicUsize,
    gate: Gate,
    /// Requests that are being read, handled or answered.
    answering: AtomicUsize,
    is_closed: AtomicBool,
    client: Mutex<quinn::ClientConfig>,
    /// For how many days others believe this node, if that ends.
    certificate_days: Mutex<Option<u64>>,
    main: Lane,
    beat: Lane,
    shortcuts: Shortcuts,
}

/// A runtime and the endpoint it drives.
struct Lane {
    runtime: Handle,
    /// None once it is closed.
    endpoint: Mutex<Option<Endpoint>>,
    /// Closed once the thread has ended and its socket with it.
    ended: watch::Receiver<()>,
    stop: Mutex<Option<oneshot::Sender<()>>>,
}

/// Ends with its lane.
struct LaneThread {
    name: &'static str,
    thread: Option<JoinHandle<()>>,
}

impl Lane {
    /// Starts the thread `name`, which drives an endpoint at `address`.
    fn start(
        name: &'static str,
        address: SocketAddr,
        setup: &Setup,
        listens: bool,
    ) -> Result<(Lane, LaneThread), NetError> {
        let failed = |source| NetError::Thread { name, source };
        let socket = socket::bind(address)?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let endpoint = {
            let _inside = runtime.enter();
            setup.endpoint(socket, listens).map_err(failed)?
        };
        let (stop, stopped) = oneshot::channel();
        let (ending, ended) = watch::channel(());
        let handle = runtime.handle().clone();
        let thread = crate::ops::threads::named(name)
            .spawn(move || {
                // An error means that nobody is left who could stop it.
                let _ = runtime.block_on(stopped);
                runtime.shutdown_background();
                drop(ending);
            })
            .map_err(failed)?;
        let (endpoint, stop) = (Mutex::new(Some(endpoint)), Mutex::new(Some(stop)));
        let lane = Lane { runtime: handle, endpoint, ended, stop };
        Ok((lane, LaneThread { name, thread: Some(thread) }))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.endpoint().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.lock().clone()
    }

    fn stop(&self) {
        *self.endpoint.lock() = None;
        if let Some(stop) = self.stop.lock().take() {
            // It fails if the thread has ended already.
            let _ = stop.send(());
        }
    }

    /// Tells the peers, waits until they know or [`CLOSE_TIMEOUT`] is over, and ends the thread.
    async fn close(&self) {
        if let Some(endpoint) = self.endpoint() {
            let farewell = self.runtime.spawn(async move {
                endpoint.close(close_code::STOPPING, b"the node stops");
                let _ = time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
            });
            let _ = farewell.await;
        }
        self.stop();
        while self.ended.clone().changed().await.is_ok() {}
    }
}

impl Drop for LaneThread {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        // A handler may hold the last reference: a thread cannot wait for itself.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!("thread {} panicked", self.name);
        }
    }
}

impl QuicTransport {
    /// Listens, and takes calls. Until a cluster is set, only what a stranger may say is accepted.
    ///
    /// # Errors
    /// [`NetError`]: the address is taken, or keys and certificates do not fit.
    pub fn start(options: Options) -> Result<QuicTransport, NetError> {
        let Options { identity, listen, advertise, client_advertise, cluster, boot_id, mut limits } =
            options;
        limits.tries_jumbo_frames &= socket::has_jumbo_frames(listen);
        let setup = Setup::new(&identity, &limits)?;
        let (main, main_thread) = Lane::start("cairn-net", listen, &setup, true)?;
        let any_port = SocketAddr::new(listen.ip(), 0);
        let (beat, beat_thread) = Lane::start("cairn-beat", any_port, &setup, false)?;
        let address =
            main.local_address().map_err(|source| NetError::Bind { address: listen, source })?;
        let net = Arc::new(Net {
            node: identity.node(),
            address,
            advertise: Mutex::new(advertise),
            client_advertise,
            boot_id,
            limits,
            cluster: Mutex::new(cluster),
            handler: Mutex::default(),
            peers: Mutex::default(),
            names: Mutex::default(),
            guests: Mutex::default(),
            trunks: Mutex::default(),
            refused: Mutex::default(),
            warned: Mutex::default(),
            request_ids: AtomicU64::new(0),
            connections: AtomicUsize::new(0),
            gate: Gate::default(),
            answering: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
            client: Mutex::new(setup.client.clone()),
            certificate_days: Mutex::default(),
            main,
            beat,
            shortcuts: Shortcuts::new(setup),
        });
        net.main.runtime.spawn(serve::accept(net.clone()));
        Ok(QuicTransport { net, threads: vec![main_thread, beat_thread] })
    }

    /// Proves itself with another certificate of the same node from now on, and judges others by
    /// other authorities. Connections that there are stay.
    ///
    /// # Errors
    /// [`NetError`]: keys and certificates do not fit. Everything is as before.
    pub fn renew(&self, identity: &Identity) -> Result<(), NetError> {
        let setup = Setup::new(identity, &self.net.limits)?;
        if let Some(endpoint) = self.net.main.endpoint() {
            endpoint.set_server_config(Some(setup.server));
        }
        *self.net.client.lock() = setup.client;
        Ok(())
    }

    /// Tells peers from now on that this node is reached at HOST:PORT.
    pub fn set_advertise(&self, address: &str) {
        address.clone_into(&mut self.net.advertise.lock());
    }

    /// Takes note of what [`Transport::certificate_days`] says.
    pub fn set_certificate_days(&self, days: u64) {
        *self.net.certificate_days.lock() = Some(days);
    }

    /// Where it listens: with the port that was chosen if none was given.
    pub fn local_address(&self) -> SocketAddr {
        self.net.address
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.net.is_closed.store(true, Ordering::Relaxed);
        self.net.main.stop();
        self.net.beat.stop();
        self.threads.clear();
        self.net.let_go();
    }
}

impl fmt::Debug for QuicTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicTransport").field("node", &self.net.node).finish_non_exhaustive()
    }
}

/// Ends a task when whoever waits for it gives up.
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
    fn lane(&self, class: Class) -> &Lane {
        match class {
            Class::Heartbeat => &self.beat,
            Class::Replication | Class::Snapshot | Class::Messages => &self.main,
        }
    }

    /// Waits until all requests are answered, or [`CLOSE_TIMEOUT`] is over.
    async fn finish_answers(&self) {
        let answered = async {
            while self.answering.load(Ordering::Relaxed) > 0 {
                time::sleep(ANSWER_PAUSE).await;
            }
        };
        let _ = time::timeout(CLOSE_TIMEOUT, answered).await;
    }

    /// Lets go of all connections, which hold the sockets.
    fn let_go(&self) {
        self.guests.lock().clear();
        self.peers.lock().values().for_each(|peer| peer.forget());
        self.shortcuts.close();
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn cluster(&self) -> ClusterId {
        *self.cluster.lock()
    }

    fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.lock().get(&node).cloned()
    }

    fn trunk(&self, connection_id: usize) -> Option<Arc<Trunk>> {
        self.trunks.lock().get(&connection_id).cloned()
    }

    /// The trunk that this thread's short calls of a class take, if there is one.
    fn trunk_to(self: &Arc<Self>, peer: &Arc<Peer>, class: Class) -> Option<Arc<Trunk>> {
        let (connection_id, generation) = peer.links[class.index()].in_use()?;
        let of_link = self.trunk(connection_id)?;
        shortcut::to(self, peer, generation)
            .or_else(|| of_link.connection.close_reason().is_none().then_some(of_link))
    }

    fn count(&self, change: impl FnOnce(&mut RefusedCounts)) {
        change(&mut self.refused.lock());
    }

    /// Logs that a connection was refused, unless one was a moment ago: whoever is refused can try
    /// as often as it likes, and the log is not its to fill.
    fn warn(&self, from: SocketAddr, why: &str) {
        let now = Instant::now();
        let mut warned = self.warned.lock();
        if warned.as_ref().is_none_or(|before| before.is_over(now, from.ip(), why)) {
            *warned = Some(Warned { at: now, from: from.ip(), why: why.to_owned() });
            tracing::warn!("refused a connection from {from}: {why}");
        }
    }

    fn refuse(&self, error: &WireError) -> Refused {
        let code = super::count_refused(&mut self.refused.lock(), error);
        refused(code, error.to_string())
    }

    fn stamp(&self, to: NodeId, shard: ShardId) -> Stamp {
        let request_id = self.request_ids.fetch_add(1, Ordering::Relaxed) + 1;
        Stamp { cluster: self.cluster(), from: self.node, to, request_id, shard }
    }

    /// What this node says first on a connection for `class`, or in answer to the peer's Hello, to one
    /// that is known to have these `features`.
    fn hello(&self, class: u8, features: u64) -> Hello {
        let mut address = self.advertise.lock().clone();
        let is_told = !address.is_empty() && !self.client_advertise.is_empty();
        if features & envelope::TELLS_CLIENT_ADDRESS != 0 && is_told {
            address = format!("{address} {}", self.client_advertise);
        }
        Hello {
            node: self.node,
            cluster: self.cluster(),
            versions: (envelope::VERSION, envelope::VERSION),
            features: envelope::FEATURES,
            boot_id: self.boot_id,
            class,
            address,
        }
    }

    /// A call, on whatever executor polls it: what needs a runtime happens on the lane's.
    async fn call(self: Arc<Self>, call: Call) -> Result<Reply, CallError> {
        let to = call.to;
        if self.is_closed() {
            return Err(unreachable(to, "this node is off the network"));
        }
        let peer = self.peer(to).ok_or_else(|| unreachable(to, "it is no peer of this node"))?;
        match call {
            Call { request: Request::Heartbeat(heartbeat), shard, deadline, .. } => {
                beats::beat(self, peer, shard, heartbeat, deadline).await
            }
            call => self.call_peer(&peer, call).await,
        }
    }

    /// Sends a call as it is.
    async fn call_peer(self: &Arc<Self>, peer: &Arc<Peer>, call: Call) -> Result<Reply, CallError> {
        let Call { to, class, shard, request, deadline } = call;
        let link = &peer.links[class.index()];
        let stamp = self.stamp(to, shard);
        let question = Question::new(stamp, &request)?;
        let ticket = link.enter(&self.limits, question.len_bytes).ok_or(CallError::Full { to })?;
        let is_short = question.len_bytes <= trunk::MESSAGE_BYTES;
        let outcome = match is_short.then(|| self.trunk_to(peer, class)).flatten() {
            Some(trunk) => {
                let reply = trunk.ask(&question, deadline).await;
                reply.and_then(|(envelope, body)| self.decode(&question, &envelope, body))
            }
            None => self.ask_by_lane(peer, class, question, deadline).await,
        };
        ticket.finish(&outcome);
        if outcome.is_ok() {
            peer.answers.fetch_add(1, Ordering::Relaxed);
        }
        outcome.map(|(reply, _)| reply)
    }

    /// Has the lane connect if need be, and ask on a new stream.
    async fn ask_by_lane(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        class: Class,
        question: Question,
        deadline: Duration,
    ) -> Result<(Reply, usize), CallError> {
        let (to, due) = (peer.node(), Instant::now() + deadline);
        let (net, asked) = (self.clone(), peer.clone());
        let asking = async move {
            let link = &asked.links[class.index()];
            let waited = time::timeout_at(due, link::connection(&net, link)).await;
            let connection = waited.unwrap_or_else(|_| {
                let why = format!("no connection within {} ms", deadline.as_millis());
                Err(unreachable(to, why))
            })?;
            let answer = net.ask(&connection, to, question);
            let late = CallError::Timeout { to, after: deadline };
            link::by(due, &connection, &asked.answers, answer).await.unwrap_or(Err(late))
        };
        let task = self.lane(class).runtime.spawn(asking);
        let _guard = AbortOnDrop(task.abort_handle());
        let stopped = |_| Err(CallError::Broken { to, why: "this node stops".to_owned() });
        task.await.unwrap_or_else(stopped)
    }

    /// Sends a request over a proven connection; returns the reply and its bytes' number.
    async fn ask(
        &self,
        connection: &Connection,
        to: NodeId,
        mut question: Question,
    ) -> Result<(Reply, usize), CallError> {
        let (send, receive) =
            connection.open_bi().await.map_err(|error| unreachable(to, dial::why(&error)))?;
        let pieces = std::mem::take(&mut question.pieces);
        let (mut outbox, mut inbox) = (Outbox::new(send), Inbox::new(receive));
        if let Err(quinn::WriteError::ConnectionLost(error)) = outbox.send(pieces).await {
            return Err(CallError::Broken { to, why: dial::why(&error) });
        }
        // Other errors mean that the peer reads no further: its answer says why.
        let bad = |error: ReadMessageError| match error {
            ReadMessageError::Wire(error) => CallError::BadReply { to, why: error.to_string() },
            ReadMessageError::Lost(error) => {
                let closed = connection.close_reason().map(|reason| dial::why(&reason));
                CallError::Broken { to, why: closed.unwrap_or_else(|| error.to_string()) }
            }
        };
        let envelope = inbox.envelope().await.map_err(bad)?;
        let body = inbox.body(&envelope).await.map_err(bad)?;
        self.decode(&question, &envelope, body)
    }

    /// Reads and judges the reply to a question; returns it and its bytes' number.
    fn decode(
        &self,
        question: &Question,
        envelope: &Envelope,
        body: Bytes,
    ) -> Result<(Reply, usize), CallError> {
        let (stamp, kind, to) = (question.stamp, question.kind, question.stamp.to);
        let len_bytes = envelope::BYTES + body.len();
        let checked = envelope.check_way(self.cluster(), to, self.node).map_err(WireError::from);
        let reply = checked.and_then(|()| wire::decode_reply(envelope, kind, body));
        match reply {
            Ok(Reply::Refused(refused)) => Err(CallError::Refused { to, refused }),
            Ok(_) if envelope.request_id != stamp.request_id => {
                let why = "it answers another request".to_owned();
                Err(CallError::BadReply { to, why })
            }
            Ok(reply) => Ok((reply, len_bytes)),
            Err(error) => Err(CallError::BadReply { to, why: error.to_string() }),
        }
    }

    /// Dials, asks one thing, and hangs up.
    async fn ask_address(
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
        let task = self.main.runtime.spawn(async move {
            let places = std::slice::from_ref(&address);
            let dialled = time::timeout_at(due, dial::dial(&net, None, places, None)).await;
            let (connection, hello) = match dialled {
                Ok(Ok(dialled)) => dialled,
                Ok(Err(DialError::Refused(refused))) => {
                    return Err(CallError::Refused { to: nobody, refused });
                }
                Ok(Err(DialError::Failed(why))) => return Err(unreachable(nobody, why)),
                Err(_) => {
                    let after = deadline.as_millis();
                    let why = format!("nobody answers at {address} within {after} ms");
                    return Err(unreachable(nobody, why));
                }
            };
            let to = hello.node;
            if let Some(peer) = net.peer(to) {
                peer.heard(hello);
            }
            let question = Question::new(net.stamp(to, ShardId::NONE), &request)?;
            let answer = time::timeout_at(due, net.ask(&connection, to, question)).await;
            connection.close(close_code::DONE, b"");
            let (reply, _) = answer.unwrap_or(Err(CallError::Timeout { to, after: deadline }))?;
            Ok((to, reply))
        });
        let _guard = AbortOnDrop(task.abort_handle());
        let why = "this node stops".to_owned();
        task.await.unwrap_or(Err(CallError::Broken { to: nobody, why }))
    }
}

/// A request, ready to be sent.
struct Question {
    stamp: Stamp,
    kind: Kind,
    pieces: Vec<Bytes>,
    len_bytes: usize,
}

impl Question {
    fn new(stamp: Stamp, request: &Request) -> Result<Question, CallError> {
        let pieces = wire::encode_request(&stamp, request)
            .map_err(|error| CallError::TooLong { to: stamp.to, why: error.to_string() })?;
        let len_bytes = pieces.iter().map(Bytes::len).sum();
        Ok(Question { stamp, kind: request.kind(), pieces, len_bytes })
    }
}

impl Transport for QuicTransport {
    fn node(&self) -> NodeId {
        self.net.node
    }

    fn serve(&self, handler: Arc<dyn Handler>) {
        *self.net.handler.lock() = Some(handler);
    }

    fn set_cluster(&self, cluster: ClusterId) {
        *self.net.cluster.lock() = cluster;
    }

    fn set_peer(&self, node: NodeId, address: &str) {
        let mut peers = self.net.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let link = |class| Arc::new(Link::new(node, class));
            let (address, hello) = Default::default();
            let peer = Arc::new(Peer {
                address,
                hello,
                links: Class::ALL.map(link),
                answers: AtomicU64::new(0),
                beats: Beats::default(),
                shortcut: Mutex::default(),
            });
            serve::welcome_guests(&self.net, &peer);
            peer
        });
        let mut known = peer.address.lock();
        if *known != address {
            if let Ok(address) = address.parse::<SocketAddr>() {
                self.net.gate.expect(address.ip());
            }
            address.clone_into(&mut known);
            peer.links.iter().for_each(|link| link.end_pause());
        }
    }

    fn remove_peer(&self, node: NodeId) {
        let peer = self.net.peers.lock().remove(&node);
        if let Some(peer) = peer {
            peer.forget();
        }
        let mut guests = self.net.guests.lock();
        for class in Class::ALL {
            if let Some(guest) = guests.remove(&(node, class)) {
                guest.connection.close(close_code::FORGOTTEN, b"the peer was removed");
            }
        }
    }

    fn call(&self, call: Call) -> BoxFuture<Result<Reply, CallError>> {
        Box::pin(self.net.clone().call(call))
    }

    fn ask_address(
        &self,
        address: &str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<Result<(NodeId, Reply), CallError>> {
        Box::pin(self.net.clone().ask_address(address.to_owned(), request, deadline))
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let peers = self.net.peers.lock();
        let status = |(node, peer): (&NodeId, &Arc<Peer>)| PeerStatus {
            node: *node,
            address: peer.places().remove(0),
            hello: peer.hello.lock().clone(),
            links: std::array::from_fn(|i| peer.links[i].status()),
        };
        peers.iter().map(status).collect()
    }

    fn has_feature(&self, node: NodeId, feature: u64) -> bool {
        let Some(peer) = self.net.peer(node) else { return false };
        peer.hello.lock().as_ref().is_some_and(|hello| hello.features & feature != 0)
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
        *self.net.handler.lock() = None;
        let net = self.net.clone();
        Box::pin(async move {
            // Where time passes, whatever the caller is run by.
            let answering = net.clone();
            let answered = async move {
                answering.finish_answers().await;
                // Answers that were sent just before are on their way still, and a connection that is closed
                // takes back what it has not handed to the network. Its peer would not know what became of
                // its request.
                time::sleep(LINGERS).await;
            };
            let _ = net.main.runtime.spawn(answered).await;
            futures_util::join!(net.main.close(), net.beat.close());
            net.let_go();
        })
    }
}

#[cfg(test)]
mod tests;
