//! The composition root: builds the rooms in order, runs them, takes them down in order.
//!
//! [`start`] has the way to a node that serves, with its ports ([`doors`]) and what it may use of the machine
//! ([`means`]); [`house`] what the node itself does again and again.

mod doors;
mod house;
mod means;
mod ready;
mod start;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::net::{TcpListener, UnixListener};

use crate::cluster::Peers;
use crate::cluster::shards::KeeperThread;
use crate::cluster::unsynced::Kept;
use crate::ops::config::{Settings, unknown_variables};
use crate::ops::lock_file::LockFile;
use crate::ops::metrics::Shard as Stats;
use crate::ops::output::Output;
use crate::ops::signals::{self, Signals};
use crate::ops::{clock, telemetry};
use crate::routing::Shards;
use crate::server::Shared;
use crate::server::http::HttpThread;
use crate::server::messages::messenger::Messenger;
use crate::server::messages::moving::send_clients_away;
use crate::server::net::unix_socket::UnixSocket;
use crate::server::sentinel::SentinelThread;
use crate::server::stop::{Stop, Why};
use crate::server::tasks::drain::drain;
use crate::server::tasks::handshake::Handshakes;
use crate::server::tasks::listener::{Dealer, Next, accept_all, accept_local};
use crate::shard::host::Host;

pub use ready::CONSOLE_AT;

/// How long an orderly stop waits for what other nodes have forwarded.
const FORWARDS: Duration = Duration::from_secs(2);
/// How long a leader that stops waits to hear from its successor.
const SUCCESSOR: Duration = Duration::from_millis(500);
/// Variables by which images of Redis and Valkey get their options, a password among them.
const OTHER_IMAGES: [&str; 5] =
    ["REDIS_PASSWORD", "REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_PASSWORD", "VALKEY_EXTRA_FLAGS"];

/// Why a node does not serve.
#[derive(Debug)]
pub enum NotStarted {
    /// A text that says what is wrong, where, and what to do.
    Failed(String),
    /// A signal of this name came while it waited for its cluster.
    Stopped(&'static str),
}

impl From<String> for NotStarted {
    fn from(why: String) -> NotStarted {
        NotStarted::Failed(why)
    }
}

impl std::fmt::Display for NotStarted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            NotStarted::Failed(why) => f.write_str(why),
            NotStarted::Stopped(signal) => write!(f, "{signal} while waiting for the cluster"),
        }
    }
}

/// A node that serves.
pub struct Node {
    shared: Arc<Shared>,
    host: Arc<Host>,
    keeper_thread: KeeperThread,
    peers: Option<Peers>,
    messenger: Messenger,
    /// For a member that acknowledges before its medium has it.
    kept: Option<Kept>,
    listeners: Vec<std::net::TcpListener>,
    http_listeners: Vec<std::net::TcpListener>,
    sentinel_listeners: Vec<std::net::TcpListener>,
    tls_listeners: Vec<std::net::TcpListener>,
    unix_socket: Option<UnixSocket>,
    /// With clients under TLS.
    handshakes: Option<Handshakes>,
    addresses: Vec<SocketAddr>,
    stats: Arc<Stats>,
    ready: String,
    capacity_bytes: u64,
    /// `--memory` was given, not chosen here.
    memory_given: bool,
    /// Heard since it waited for a cluster.
    signals: Option<Signals>,
    _lock: LockFile,
}

impl Node {
    /// Where clients reach it without TLS.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// One line: address, medium, what was recovered, in how many milliseconds.
    pub fn ready_line(&self) -> &str {
        &self.ready
    }

    /// How it is told to stop.
    pub fn stop_handle(&self) -> Arc<Stop> {
        Arc::clone(&self.shared.stop)
    }

    /// Serves until it is told to stop, then stops in order: no new connections, everything that
    /// was received is answered, a last commit.
    ///
    /// # Errors
    /// Why it had to stop, if nobody asked for it, or what failed while stopping.
    pub fn run(mut self) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("cannot start a runtime: {error}"))?;
        let signals = self.signals.take();
        let dealer = Dealer::new(Arc::clone(&self.shared), self.shared.metrics.shard());
        let accept = Box::new(move |stream, address| dealer.take(stream, address));
        let http =
            HttpThread::start(std::mem::take(&mut self.http_listeners), &self.shared, accept);
        let http = http.map_err(|error| format!("cannot start the thread for HTTP: {error}"))?;
        let sentinel =
            SentinelThread::start(std::mem::take(&mut self.sentinel_listeners), &self.shared);
        let sentinel =
            sentinel.map_err(|error| format!("cannot start the thread for Sentinel: {error}"))?;
        let why = runtime.block_on(self.serve(signals));
        if let Some(http) = http {
            http.stop();
        }
        let why = why?;
        // Clients that move must not come back here.
        (self.listeners, self.tls_listeners, self.unix_socket) = Default::default();
        runtime.block_on(async {
            if send_clients_away(&self.shared).await {
                // The node may have been given a shard to lead meanwhile.
                self.hand_over().await;
            }
        });
        self.shared.stop.begin();
        sentinel.into_iter().for_each(SentinelThread::stop);
        drop(runtime);
        match &why {
            Why::Signal(name) => tracing::info!("{name}: stopping"),
            Why::Command => tracing::info!("SHUTDOWN: stopping"),
            Why::Failed(reason) => tracing::error!("{reason}"),
        }
        self.take_down(why)
    }

    async fn serve(&self, signals: Option<Signals>) -> Result<Why, String> {
        let mut accepting = tokio::task::JoinSet::new();
        for listener in &self.listeners {
            let dealer = Dealer::new(Arc::clone(&self.shared), Arc::clone(&self.stats));
            let serve = accept_all(accepting_on(listener)?, Next::Serve(dealer));
            accepting.spawn(self.after_users(serve));
        }
        if let Some(socket) = &self.unix_socket {
            let listener = socket.listener.try_clone().and_then(UnixListener::from_std);
            let listener = listener.map_err(|error| format!("cannot listen: {error}"))?;
            let dealer = Dealer::new(Arc::clone(&self.shared), Arc::clone(&self.stats));
            accepting.spawn(self.after_users(accept_local(listener, dealer)));
        }
        if let Some(handshakes) = &self.handshakes {
            for listener in &self.tls_listeners {
                let next = Next::Shake(handshakes.shaking());
                accepting.spawn(self.after_users(accept_all(accepting_on(listener)?, next)));
            }
        }
        let mut signals = signals.map_or_else(Signals::hear, Ok)?;
        let stop = Arc::clone(&self.shared.stop);
        if let Some(peers) = &self.peers {
            accepting.spawn(peers.attend(self.shared.first_replica()));
        }
        let why = tokio::select! {
            why = stop.wait() => why,
            name = signals.asked() => Why::Signal(name),
            () = self.keep_house() => Why::Command,
            () = self.shared.artifacts.keep() => Why::Command,
            () = crate::server::stats::readiness::watch_waits(&self.shared) => Why::Command,
            () = self.learn_users() => Why::Command,
            () = crate::server::tasks::held_names::keep(&self.shared, &self.stats) => Why::Command,
        };
        self.hand_over().await;
        accepting.shutdown().await;
        Ok(why)
    }

    /// Has other nodes lead all shards, and learns to which one clients are to be sent.
    async fn hand_over(&self) {
        for router in self.shared.shards.here() {
            // A script might go on for ever.
            router.replica().end_script();
        }
        let here = self.shared.shards.here();
        let handed = join_all(here.iter().map(|router| router.replica().hand_over(None))).await;
        let (start, keeper) = (clock::now(), &self.shared.keeper);
        while handed.contains(&true)
            && keeper.first_leader().is_none()
            && start.elapsed() < SUCCESSOR
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Holds a listener's loop back until the users and their rights are known.
    fn after_users<F: Future<Output = ()>>(&self, accept: F) -> impl Future<Output = ()> + use<F> {
        let shared = Arc::clone(&self.shared);
        async move {
            shared.acl.known().await;
            accept.await;
        }
    }

    fn take_down(self, why: Why) -> Result<(), String> {
        if let Some(handshakes) = self.handshakes {
            handshakes.finish();
        }
        self.shared.pause.end();
        let clients = self.shared.clients.all();
        clients.iter().for_each(|client| client.wake());
        let handles = self.shared.io_threads.finish();
        drain(&self.shared, &handles);
        self.messenger.stop();
        if let Some(peers) = &self.peers {
            finish_forwards(&self.shared.shards);
            farewell(peers);
        }
        self.keeper_thread.stop();
        let committed = self.host.stop();
        let log = self.shared.first_replica().log();
        let closed = log.close();
        if let Why::Failed(reason) = why {
            return Err(reason);
        }
        committed.map_err(|error| format!("the last commit failed: {error}"))?;
        closed.map_err(|error| format!("the log could not be closed: {error}"))?;
        let ended = self.kept.map_or(Ok(()), |kept| kept.end(log));
        ended.map_err(|error| format!("that this node stopped in order could not be kept: {error}"))
    }
}

fn accepting_on(listener: &std::net::TcpListener) -> Result<TcpListener, String> {
    let listener = listener.try_clone().and_then(TcpListener::from_std);
    listener.map_err(|error| format!("cannot listen: {error}"))
}

/// Waits a while for what other nodes have forwarded: their clients must not be left without an
/// answer because this node goes.
fn finish_forwards(shards: &Shards) {
    let start = clock::now();
    let here = shards.here();
    while here.iter().any(|shard| shard.is_serving()) && start.elapsed() < FORWARDS {
        here.iter().for_each(|shard| shard.replica().drive());
        std::thread::sleep(Duration::from_micros(500));
    }
}

/// Tells the peers that this node is going.
fn farewell(peers: &Peers) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let Ok(runtime) = runtime {
        runtime.block_on(peers.transport().close());
    }
}

/// Starts a node, says so, and serves until it is told to stop.
///
/// # Errors
/// What kept it from starting, or made it stop.
pub fn serve(settings: Settings, started: Instant) -> Result<(), String> {
    let log = telemetry::start(settings.log_level);
    signals::outlive_terminal_and_limits()?;
    cairn_store::reuse_long_buffers();
    for name in unknown_variables(std::env::vars_os()) {
        tracing::warn!(
            "{name} in the environment is no option and changes nothing: see cairn --help"
        );
    }
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    for name in OTHER_IMAGES.into_iter().filter(is_set) {
        tracing::warn!("{name} in the environment is not read: give its options as flags");
    }
    for (reason, names) in &settings.needless {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        tracing::warn!("without effect, since {reason}: {}", names.join(", "));
    }
    let node = match Node::start(settings, started, log) {
        Ok(node) => node,
        Err(NotStarted::Stopped(signal)) => {
            tracing::info!("{signal}: stopping; this node belongs to no cluster yet");
            return Ok(());
        }
        Err(NotStarted::Failed(why)) => return Err(why),
    };
    Output::stdout().say(format!("{}\n", node.ready_line()).as_bytes());
    let outcome = node.run();
    Output::stderr().finish();
    outcome
}
