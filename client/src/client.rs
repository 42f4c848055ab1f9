//! The handle that callers hold.

use std::sync::Arc;

use cairn_protocol::resp::Value;
use cairn_protocol::slot_map::Unit;
use tokio::time::timeout;
use tracing::{Instrument, debug_span};

use crate::cmd::Cmd;
use crate::connection::Connection;
use crate::dedicated::Idle;
use crate::error::Error;
use crate::hosts::Hosts;
use crate::leaders::Leaders;
use crate::link::Link;
use crate::options::Options;
use crate::pipeline::Pipeline;
use crate::reply::{FromValue, read};
use crate::retry::{Attempts, Effect, blames_node};

const NO_SESSION: &str = "WATCH, MULTI, SELECT, AUTH and RESET are not supported on a connection that \
    the client may change: use Client::watching, a pipeline, Client::database or Options";

/// A connection shared by all clones of the handle. Requests of concurrent callers are written
/// together and answered in order. A lost connection fails what was in flight, and the next request
/// makes a new one. With [`Options::failover`] requests are sent again where that is safe.
///
/// Blocking commands ([`commands::blocking`](crate::commands::blocking)) and each
/// [`Subscription`](crate::Subscription) have a connection of their own, so that they hold up nobody.
///
/// Commands that change how the connection answers (`SELECT`, `CLIENT REPLY`, `MONITOR`) would change
/// it for everyone: use [`Client::database`] or [`Options`] for a database, and use a client of their own for the rest.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    /// `None` is the database that the connections have selected.
    pub(crate) database: Option<u64>,
}

#[derive(Debug)]
struct Shared {
    hosts: Arc<Hosts>,
    link: Link,
    leaders: Option<Leaders>,
    /// Connections for requests that wait on the server.
    idle: Idle,
}

/// The facts about commands that are sent together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) replies: usize,
    pub(crate) effect: Effect,
    pub(crate) is_transaction: bool,
    /// The place of the first key, if the client routes by it.
    pub(crate) unit: Option<Unit>,
}

impl Client {
    /// Connects to a URL ([`Options::from_url`]) or to `host:port` ([`Options::new`]).
    ///
    /// # Errors
    /// [`Error::Connect`]; or whatever the server answers to the introduction.
    pub async fn connect(address: impl Into<String>) -> Result<Self, Error> {
        let address = address.into();
        let options = if address.contains("://") {
            Options::from_url(&address)?
        } else {
            Options::new(address)
        };
        Self::open(options).await
    }

    /// Connects. Each host is tried once.
    ///
    /// # Errors
    /// As [`Client::connect`]: a wrong password is an [`Error::Server`] whose code is WRONGPASS.
    pub async fn open(options: Options) -> Result<Self, Error> {
        let hosts = Hosts::new(options);
        let link = Link::open(hosts.clone()).await?;
        let leaders =
            if hosts.options.route_to_leaders { Some(Leaders::start(&hosts).await?) } else { None };
        Ok(Self {
            database: None,
            shared: Arc::new(Shared { hosts, link, leaders, idle: Idle::default() }),
        })
    }

    /// Sends a request and reads its reply as a `T`.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::action`] says what may be done.
    pub async fn call<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        let request = Request {
            replies: 1,
            effect: Effect::of(&cmd),
            is_transaction: false,
            unit: self.unit_of(&cmd),
        };
        let span = debug_span!("command", command = cmd.name());
        let mut replies =
            self.send(request, || cmd.to_bytes(self.database)).instrument(span).await?;
        read(replies.pop().unwrap_or(Value::Null))
    }

    /// Starts a pipeline: requests that are sent together and answered together.
    pub fn pipeline(&self) -> Pipeline<'_> {
        Pipeline::new(self)
    }

    /// Sends a request until it is answered or may not be repeated. Each attempt calls `encode`, so
    /// that a request keeps no copy for a retry.
    pub(crate) async fn send(
        &self,
        request: Request,
        mut encode: impl FnMut() -> Vec<u8>,
    ) -> Result<Vec<Value>, Error> {
        if request.effect == Effect::Session && self.options().has_failover() {
            return Err(Error::Usage(NO_SESSION.into()));
        }
        let mut attempts = Attempts::new(self.options(), request.effect, request.is_transaction);
        loop {
            let outcome = match self.connection_for(request).await {
                Ok(connection) => self.send_on(&connection, encode(), request.replies).await,
                Err(error) => Err(error),
            };
            if !attempts.again(outcome.as_deref()).await {
                return outcome;
            }
        }
    }

    /// Sends `wanted` encoded requests once, and waits for as many replies.
    pub(crate) async fn send_on(
        &self,
        connection: &Connection,
        bytes: Vec<u8>,
        wanted: usize,
    ) -> Result<Vec<Value>, Error> {
        let replies = connection.send(bytes, wanted);
        let replies = match self.options().reply_timeout {
            None => replies.await,
            Some(limit) => timeout(limit, replies).await.unwrap_or(Err(Error::Timeout)),
        }?;
        for reply in &replies {
            self.check_prefix(reply)?;
            self.leave_if_blamed(connection, reply);
        }
        Ok(replies)
    }

    /// Another node may be able to execute what this one refuses.
    pub(crate) fn leave_if_blamed(&self, connection: &Connection, reply: &Value) {
        if blames_node(reply) && self.options().has_failover() && connection.is_usable() {
            let address = self.hosts().address(connection.host);
            tracing::warn!(address, "leaving a node that cannot serve");
            self.hosts().leave(connection.host);
            connection.retire();
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.shared.hosts.options
    }

    pub(crate) fn hosts(&self) -> &Arc<Hosts> {
        &self.shared.hosts
    }

    pub(crate) fn idle(&self) -> &Idle {
        &self.shared.idle
    }

    pub(crate) fn unit_of(&self, cmd: &Cmd) -> Option<Unit> {
        self.shared.leaders.as_ref()?;
        Some(Unit::of(self.database_number(), cmd.first_key()?))
    }

    async fn connection_for(&self, request: Request) -> Result<Connection, Error> {
        match request.unit.and_then(|unit| self.shared.leaders.as_ref()?.connection(unit)) {
            Some(leader) => Ok(leader),
            None => self.connection().await,
        }
    }

    /// The shared connection.
    pub(crate) async fn connection(&self) -> Result<Connection, Error> {
        self.shared.link.connection().await
    }
}
