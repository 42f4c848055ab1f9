//! The client handle.

use std::sync::Arc;

use cairn_protocol::resp::Value;
use tokio::time::timeout;
use tracing::{Instrument, debug_span};

use crate::cluster_clock::Clock;
use crate::cmd::Cmd;
use crate::connection::Connection;
use crate::database_id::DatabaseId;
use crate::dedicated_connections::IdleConnections;
use crate::error::Error;
use crate::exactly_once::{Attempt, NextAction, Outcome};
use crate::hosts::Hosts;
use crate::leader_routing::Leaders;
use crate::options::Options;
use crate::own_writes::Caches;
use crate::pipeline::Pipeline;
use crate::reconnect::Link;
use crate::reply::{FromValue, read};
use crate::request::Request;
use crate::request_ids::{Stamp, StampPool};
use crate::retry::{Effect, RetryState, is_node_error};

const SESSION_COMMAND_ERROR: &str = "WATCH, MULTI, SELECT, AUTH and RESET are not supported on a connection that \
    the client may change: use Client::watching, a pipeline, Client::database or Options";

/// A multiplexed connection, shared by all clones. Concurrent requests are pipelined and answered
/// in order. Losing the connection fails the requests in flight, and the next request reconnects.
/// With [`Options::failover`], requests are retried where that is safe.
///
/// Blocking commands ([`commands::blocking`](crate::commands::blocking)) and each
/// [`Subscription`](crate::Subscription) use a dedicated connection, so they do not delay other
/// requests.
///
/// Commands that change connection state (`SELECT`, `CLIENT REPLY`, `MONITOR`) would affect all
/// clones: choose a database with [`Client::database`] or [`Options`], and use a separate client
/// for the others.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<ClientInner>,
    /// The database of this handle. `None` means the one that the connections have selected.
    pub(crate) database: Option<DatabaseId>,
}

#[derive(Debug)]
struct ClientInner {
    hosts: Arc<Hosts>,
    link: Arc<Link>,
    leaders: Option<Leaders>,
    /// Idle dedicated connections, for blocking requests.
    idle: IdleConnections,
    stamps: StampPool,
    caches: Caches,
}

impl Client {
    /// Connects to a URL ([`Options::from_url`]) or to `host:port` ([`Options::new`]).
    ///
    /// # Errors
    /// [`Error::Connect`], or the server's error reply to the handshake.
    pub async fn connect(address: impl Into<String>) -> Result<Self, Error> {
        let address = address.into();
        let options = if address.contains("://") {
            Options::from_url(&address)?
        } else {
            Options::new(address)
        };
        Self::open(options).await
    }

    /// Connects with the given options, trying each host once.
    ///
    /// # Errors
    /// See [`Client::connect`]. A wrong password is an [`Error::Server`] with the code `WRONGPASS`.
    pub async fn open(options: Options) -> Result<Self, Error> {
        let hosts = Hosts::new(options);
        let link = Arc::new(Link::open(hosts.clone()).await?);
        let leaders =
            if hosts.options.route_to_leaders { Some(Leaders::start(&hosts).await?) } else { None };
        Ok(Self {
            database: None,
            shared: Arc::new(ClientInner {
                hosts,
                link,
                leaders,
                idle: IdleConnections::default(),
                stamps: StampPool::default(),
                caches: Caches::default(),
            }),
        })
    }

    /// Sends a request and converts its reply to a `T`.
    ///
    /// # Errors
    /// See [`Error`], and [`Error::action`] for how to recover.
    pub async fn call<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        let span = debug_span!("command", command = cmd.name());
        let mut replies =
            self.send(Request::one(self.database.clone(), cmd)).instrument(span).await?;
        read(replies.pop().unwrap_or(Value::Null))
    }

    /// Starts a pipeline: requests that are sent together and answered together.
    pub fn pipeline(&self) -> Pipeline<'_> {
        Pipeline::new(self)
    }

    /// Sends a request, retrying until it is answered or can no longer be retried.
    pub(crate) async fn send(&self, request: Arc<Request>) -> Outcome {
        if request.effect == Effect::Session && self.options().has_failover() {
            return Err(Error::Usage(SESSION_COMMAND_ERROR.into()));
        }
        match self.attempt_anywhere(&request).await {
            Attempt { next: NextAction::Answer, outcome, .. } => outcome,
            failed => Box::pin(self.retry(request, failed)).await,
        }
    }

    /// Runs the retry loop after a first attempt.
    pub(crate) async fn retry(&self, request: Arc<Request>, mut last: Attempt) -> Outcome {
        let mut attempts = RetryState::new(self.options(), request.effect);
        let mut in_doubt = None;
        while last.next != NextAction::Answer {
            let should_retry = last.next != NextAction::GiveUp
                && attempts.back_off(last.outcome.as_ref().err()).await;
            match last.next {
                NextAction::Repeat if should_retry => in_doubt = Some(last),
                _ if should_retry => {}
                NextAction::Repeat => break,
                _ => return in_doubt.unwrap_or(last).outcome,
            }
            last = match &in_doubt {
                Some(Attempt { stamp, .. }) => {
                    Attempt::retry(&request, *stamp, self.resend_in_doubt(&request, *stamp).await)
                }
                None => self.attempt_anywhere(&request).await,
            };
        }
        last.outcome
    }

    async fn attempt_anywhere(&self, request: &Arc<Request>) -> Attempt {
        match self.connection_for(request).await {
            Ok(connection) => self.attempt(&connection, request).await,
            Err(error) => Attempt::first(request, None, Err(error)),
        }
    }

    /// Sends a request with a new deduplication stamp, if possible. Call this only if no earlier
    /// attempt can have been executed, since the server treats a new stamp as a new request.
    pub(crate) async fn attempt(&self, connection: &Connection, request: &Arc<Request>) -> Attempt {
        let is_wanted = connection.supports_stamps() && request.wants_stamp();
        let stamp = is_wanted.then(|| self.shared.stamps.take(connection.time_us()?)).flatten();
        let outcome = self.send_on(connection, request.clone(), stamp).await;
        let attempt = Attempt::first(request, stamp, outcome);
        match (attempt.next, stamp, &attempt.outcome) {
            (NextAction::DropStamp, ..) => _ = connection.with_clock(Clock::invalidate),
            (NextAction::Answer | NextAction::Retry, Some(stamp), Ok(_)) => {
                self.shared.stamps.put(stamp)
            }
            _ => {}
        }
        attempt
    }

    async fn resend_in_doubt(&self, request: &Arc<Request>, stamp: Option<Stamp>) -> Outcome {
        let connection = self.connection_for(request).await?;
        // A server without `CAIRN.ONCE` would reject the prefixed EXEC. The shared connection would
        // then stay inside MULTI and queue every caller's commands.
        if !connection.supports_stamps() {
            return Err(Error::Usage("the server does not know CAIRN.ONCE".into()));
        }
        self.send_on(&connection, request.clone(), stamp).await
    }

    /// Sends a command on `connection`, without retries.
    pub(crate) async fn call_on<T: FromValue>(
        &self,
        connection: &Connection,
        cmd: Cmd,
    ) -> Result<T, Error> {
        let mut replies =
            self.send_on(connection, Request::one(self.database.clone(), cmd), None).await?;
        read(replies.pop().unwrap_or(Value::Null))
    }

    /// Sends a request without retries, and waits for its replies.
    pub(crate) async fn send_on(
        &self,
        connection: &Connection,
        request: Arc<Request>,
        stamp: Option<Stamp>,
    ) -> Outcome {
        let writes = (request.effect != Effect::Read).then(|| request.clone());
        let replies = connection.send(request, stamp);
        let replies = match self.options().reply_timeout {
            None => replies.await,
            Some(limit) => timeout(limit, replies).await.unwrap_or(Err(Error::Timeout)),
        };
        if let Some(request) = writes {
            self.caches().evict(request.user_cmds());
        }
        let replies = replies?;
        for reply in &replies {
            self.check_prefix(reply)?;
            self.fail_over_on_node_error(connection, reply);
        }
        Ok(replies)
    }

    /// Stops using the connection if the reply is an error specific to its node, so that later
    /// requests try another node.
    pub(crate) fn fail_over_on_node_error(&self, connection: &Connection, reply: &Value) {
        if is_node_error(reply) && self.options().has_failover() && connection.is_usable() {
            let address = self.hosts().address(connection.host);
            tracing::warn!(address, "leaving a node that cannot serve");
            self.hosts().deprioritize(connection.host);
            connection.retire();
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.shared.hosts.options
    }

    pub(crate) fn hosts(&self) -> &Arc<Hosts> {
        &self.shared.hosts
    }

    pub(crate) fn caches(&self) -> &Caches {
        &self.shared.caches
    }

    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.shared.link
    }

    pub(crate) fn idle_connections(&self) -> &IdleConnections {
        &self.shared.idle
    }

    /// Returns the connection to the leader for the request's first key, if leader routing is
    /// enabled.
    fn leader_for(&self, request: &Request) -> Option<Connection> {
        let leaders = self.shared.leaders.as_ref()?;
        let key = request.user_cmds().iter().find_map(Cmd::first_key)?;
        leaders.connection(
            request.database.clone().unwrap_or_else(|| self.options().selected()).unit(key)?,
        )
    }

    async fn connection_for(&self, request: &Request) -> Result<Connection, Error> {
        match self.leader_for(request) {
            Some(leader) => Ok(leader),
            None => self.connection().await,
        }
    }

    /// Returns the shared connection.
    pub(crate) async fn connection(&self) -> Result<Connection, Error> {
        self.shared.link.connection().await
    }
}
