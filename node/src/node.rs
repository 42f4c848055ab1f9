//! The composition root: builds the layers, runs them and shuts them down in order.
//!
//! [`start`] has the startup sequence, [`listeners`] the listeners, [`resources`] the resource limits and
//! [`housekeeping`] the periodic tasks.

mod housekeeping;
mod listeners;
mod ready_message;
mod redis_takeover;
mod resources;
mod start;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_cluster::background::access_metadata;
use cairn_cluster::membership::Peers;
use cairn_cluster::membership::shards::ShardManagerThread;
use cairn_cluster::membership::unsynced_entries::RunMarkers;
use cairn_cluster::routing::Shards;
use cairn_config::{Settings, unknown_variables};
use cairn_host::backoff::Backoff;
use cairn_host::lock_file::LockFile;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_host::nonblocking_output::Output;
use cairn_host::signals::{self, Signals};
use cairn_host::{clock, logging};
use cairn_replica::replica_host::Host;
use cairn_server::clients::planned_failover;
use cairn_server::messages::delivery_thread::Messenger;
use cairn_server::messages::shutdown_notice::redirect_clients;
use cairn_server::net::listener_thread::{PortThread, register};
use cairn_server::net::unix_socket::UnixSocket;
use cairn_server::shutdown_signal::{Stop, StopReason};
use cairn_server::tasks::drain::{DRIVE_INTERVAL, drain};
use cairn_server::tasks::listener::{AcceptTarget, ClientDispatcher, accept_all, accept_local};
use cairn_server::tasks::tls_handshake::Handshakes;
use cairn_server::{Shared, http, rdb, sentinel};
use futures_util::future::{join, join_all};
use tokio::net::UnixListener;
use tokio::task::spawn_local;

pub use redis_takeover::Loader;

/// How long a graceful shutdown waits for requests forwarded by other nodes.
const FORWARD_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping leader waits to hear from its successor.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);
/// Environment variables that configure Redis and Valkey images, including the password.
const REDIS_IMAGE_VARIABLES: [&str; 5] =
    ["REDIS_PASSWORD", "REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_PASSWORD", "VALKEY_EXTRA_FLAGS"];

/// Why a node did not start.
#[derive(Debug)]
pub enum NotStarted {
    /// A message with the problem, its location and the remedy.
    Failed(String),
    /// The named signal arrived while the node waited for its cluster.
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

/// A started node.
pub struct Node {
    shared: Arc<Shared>,
    host: Arc<Host>,
    manager_thread: ShardManagerThread,
    peers: Option<Peers>,
    messenger: Messenger,
    /// Set on a member that acknowledges entries before syncing them.
    kept: Option<RunMarkers>,
    listeners: Vec<std::net::TcpListener>,
    http_listeners: Vec<std::net::TcpListener>,
    sentinel_listeners: Vec<std::net::TcpListener>,
    tls_listeners: Vec<std::net::TcpListener>,
    unix_socket: Option<UnixSocket>,
    /// Set if clients can use TLS.
    handshakes: Option<Handshakes>,
    addresses: Vec<SocketAddr>,
    stats: Arc<Stats>,
    ready: String,
    capacity_bytes: u64,
    /// `--memory` was set explicitly.
    memory_given: bool,
    _lock: LockFile,
}

impl Node {
    /// Returns the non-TLS client addresses.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the startup line: address, storage, recovery summary and startup time.
    pub fn ready_line(&self) -> &str {
        &self.ready
    }

    /// Returns the handle that requests a shutdown.
    pub fn stop_handle(&self) -> Arc<Stop> {
        Arc::clone(&self.shared.stop)
    }

    /// Serves until asked to stop, then shuts down gracefully: stops accepting, answers all
    /// received requests and writes a final checkpoint.
    ///
    /// # Errors
    /// The cause of an unrequested stop, or a failure during shutdown.
    pub fn run(mut self, signals: Signals) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("cannot start a runtime: {error}"))?;
        self.shared.artifacts.run_on(runtime.handle());
        let dispatcher =
            ClientDispatcher::new(Arc::clone(&self.shared), self.shared.metrics.register_thread());
        let accept = Box::new(move |stream, address| dispatcher.accept(stream, address));
        let http = http::start(std::mem::take(&mut self.http_listeners), &self.shared, accept);
        let http = http.map_err(|error| format!("cannot start the HTTP thread: {error}"))?;
        let sentinel = sentinel::start(std::mem::take(&mut self.sentinel_listeners), &self.shared);
        let sentinel =
            sentinel.map_err(|error| format!("cannot start the Sentinel thread: {error}"))?;
        let accepting =
            self.start_accepting().map_err(|error| format!("cannot listen: {error}"))?;
        let why = runtime.block_on(self.serve(signals));
        // Redirected clients must not reconnect to this node.
        accepting.stop();
        self.unix_socket = None;
        http.into_iter().for_each(PortThread::stop);
        runtime.block_on(async {
            if redirect_clients(&self.shared).await {
                // The node may have become a shard's leader in the meantime.
                self.transfer_leadership().await;
            }
        });
        self.shared.stop.begin_draining();
        sentinel.into_iter().for_each(PortThread::stop);
        drop(runtime);
        match &why {
            StopReason::Signal(name) => tracing::info!("{name}: stopping"),
            StopReason::Command => tracing::info!("SHUTDOWN: stopping"),
            StopReason::Failed(reason) => tracing::error!("{reason}"),
        }
        self.shut_down(why)
    }

    /// Starts the accept thread, which first waits for the ACL and the access metadata.
    fn start_accepting(&mut self) -> io::Result<PortThread> {
        let (plain, tls) =
            (std::mem::take(&mut self.listeners), std::mem::take(&mut self.tls_listeners));
        let (shared, stats) = (Arc::clone(&self.shared), self.shared.metrics.register_thread());
        let dispatcher = || ClientDispatcher::new(Arc::clone(&self.shared), Arc::clone(&stats));
        let register_all = || {
            let mut ports: Vec<_> = register(plain)?
                .into_iter()
                .map(|port| (port, AcceptTarget::Serve(dispatcher())))
                .collect();
            if let Some(handshakes) = &self.handshakes {
                let tls_target = |port| (port, AcceptTarget::Handshake(handshakes.sender()));
                ports.extend(register(tls)?.into_iter().map(tls_target));
            }
            let local = match &self.unix_socket {
                Some(socket) => {
                    Some((UnixListener::from_std(socket.listener.try_clone()?)?, dispatcher()))
                }
                None => None,
            };
            Ok((ports, local))
        };
        PortThread::start("cairn-accept", register_all, |(ports, local)| {
            spawn_local(async move {
                access_metadata::wait_until_loaded(&shared.shards).await;
                shared.acl.wait_until_loaded().await;
                for (listener, next) in ports {
                    spawn_local(accept_all(listener, next));
                }
                if let Some((listener, dispatcher)) = local {
                    accept_local(listener, dispatcher).await;
                }
            });
        })
    }

    async fn serve(&self, mut signals: Signals) -> StopReason {
        let (stop, mut tasks) = (Arc::clone(&self.shared.stop), tokio::task::JoinSet::new());
        if let Some(peers) = &self.peers {
            tasks.spawn(peers.maintain_membership(self.shared.first_replica()));
        }
        let why = tokio::select! {
            why = stop.wait() => why,
            name = signals.recv() => StopReason::Signal(name),
            () = self.run_housekeeping() => StopReason::Command,
            () = self.shared.artifacts.run_maintenance() => StopReason::Command,
            () = cairn_server::stats::readiness::monitor_stalls(&self.shared) => StopReason::Command,
            () = cairn_server::tasks::cron::maintain_buffers(&self.shared, &self.stats) => StopReason::Command,
            () = self.load_users() => StopReason::Command,
            () = cairn_server::tasks::prefer_follower::run(&self.shared) => StopReason::Command,
            () = cairn_server::tasks::database_name_keepalive::run(&self.shared, &self.stats) => StopReason::Command,
        };
        self.shared.shard_manager.mark_stopping();
        self.transfer_leadership().await;
        cairn_server::tasks::tenant_usage::save_at_stop(&self.shared, &self.stats).await;
        tasks.shutdown().await;
        why
    }

    /// Transfers leadership of all shards, and waits to learn where to redirect clients.
    async fn transfer_leadership(&self) {
        for router in self.shared.shards.local() {
            // A script might never end.
            router.replica().kill_script();
        }
        let routers = self.shared.shards.local();
        let others = join_all(
            routers.iter().skip(1).map(|router| router.replica().transfer_leadership(None)),
        );
        let (first, others) =
            join(planned_failover::transfer_leadership(&self.shared, None, None), others).await;
        let (start, manager) = (clock::now(), &self.shared.shard_manager);
        let mut backoff = Backoff::fast();
        while (first || others.contains(&true))
            && manager.first_leader().is_none()
            && start.elapsed() < SUCCESSOR_TIMEOUT
        {
            backoff.wait().await;
        }
    }

    fn shut_down(self, why: StopReason) -> Result<(), String> {
        if let Some(handshakes) = self.handshakes {
            handshakes.finish();
        }
        self.shared.pause.end();
        let clients = self.shared.clients.all();
        clients.iter().for_each(|client| client.wake());
        let handles = self.shared.io_threads.finish();
        drain(&self.shared, &handles);
        let saved = match why {
            StopReason::Failed(_) => Ok(()),
            _ => rdb::save_at_stop(&self.shared),
        };
        self.messenger.stop();
        if let Some(peers) = &self.peers {
            finish_forwards(&self.shared.shards);
            close_transport(peers);
        }
        self.manager_thread.stop();
        self.shared.shard_manager.maintain_backup_reports(&self.shared.identity.dir, true);
        let committed = self.host.stop();
        let log = self.shared.first_replica().log();
        let closed = log.close();
        if let StopReason::Failed(reason) = why {
            return Err(reason);
        }
        committed.map_err(|error| format!("the final checkpoint failed: {error}"))?;
        closed.map_err(|error| format!("the log could not be closed: {error}"))?;
        let ended = self.kept.map_or(Ok(()), |kept| kept.end(log));
        ended.map_err(|error| format!("cannot record the clean shutdown: {error}"))?;
        // Last, because it can take long and is the least important.
        access_metadata::save_at_stop(&self.shared.shards);
        saved
    }
}

/// Waits, with a timeout, for forwarded requests, so that their clients get replies before
/// shutdown.
fn finish_forwards(shards: &Shards) {
    let start = clock::now();
    let routers = shards.local();
    while routers.iter().any(|shard| shard.is_serving()) && start.elapsed() < FORWARD_DRAIN_TIMEOUT
    {
        routers.iter().for_each(|shard| shard.replica().drive());
        std::thread::sleep(DRIVE_INTERVAL);
    }
}

/// Closes the transport, which notifies the peers of the shutdown.
fn close_transport(peers: &Peers) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let Ok(runtime) = runtime {
        runtime.block_on(peers.transport().close());
    }
}

/// Starts a node, prints the ready line, and serves until asked to stop.
///
/// # Errors
/// A startup failure, or the cause of an unrequested stop.
pub fn serve(settings: Settings, started: Instant, load: Loader) -> Result<(), String> {
    let log = logging::start(settings.log_level, cairn_raft::MEMBERSHIP_LOG_TARGET);
    signals::ignore_sighup_and_sigxfsz()?;
    for name in unknown_variables(std::env::vars_os()) {
        tracing::warn!(
            "{name} in the environment is not an option and is ignored: see cairn --help-all"
        );
    }
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    for name in REDIS_IMAGE_VARIABLES.into_iter().filter(is_set) {
        tracing::warn!("{name} in the environment is not read: give its options as flags");
    }
    for (reason, names) in &settings.ignored_directives {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        tracing::warn!("ignored, because {reason}: {}", names.join(", "));
    }
    let (node, signals) = match Node::start(settings, started, log, load) {
        Ok(started) => started,
        Err(NotStarted::Stopped(signal)) => {
            tracing::info!("{signal}: stopping; this node belongs to no cluster yet");
            return Ok(());
        }
        Err(NotStarted::Failed(why)) => return Err(why),
    };
    Output::stdout().enqueue(format!("{}\n", node.ready_line()).as_bytes());
    let outcome = node.run(signals);
    Output::stderr().finish();
    outcome
}
