//! Connection options.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::resp::{Limits, Proto};

use crate::database_id::DatabaseId;
use crate::tls::Tls;

/// Addresses, credentials, timeouts and limits of a client.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// `host:port`, or the absolute path of a Unix socket.
    pub address: String,
    /// Fallback addresses, tried in order when `address` is unreachable.
    pub other_addresses: Vec<String>,
    /// The user to authenticate as; `None` is the default user.
    pub username: Option<String>,
    /// The password; without one the client does not authenticate.
    pub password: Option<String>,
    /// The database number to select.
    pub database: u16,
    /// A 64-bit database number, such as that of a branch. Overrides `database`.
    pub database_number: Option<u64>,
    /// The name of a database or branch. Overrides `database` and `database_number`.
    pub database_name: Option<Arc<str>>,
    /// The connection's name, as CLIENT LIST shows it.
    pub name: Option<String>,
    /// Timeout for connecting and the handshake together, per address.
    pub connect_timeout: Duration,
    /// Reply timeout; `None` waits as long as the connection is open.
    pub reply_timeout: Option<Duration>,
    /// Maximum number of queued and in-flight requests. Further callers wait.
    pub queue_capacity: usize,
    /// Size limits for replies.
    pub limits: Limits,
    /// TLS settings; `None` disables TLS.
    pub tls: Option<Tls>,
    /// How long to retry a request after its first failure, [where that is safe](crate#failures).
    pub retry_for: Option<Duration>,
    /// Whether writes are retried after a lost connection, with Cairn's [exactly-once
    /// execution](crate#each-write-once).
    pub once: bool,
    /// Fail over if a node does not answer a ping within this time.
    pub silence_timeout: Option<Duration>,
    /// Whether commands go [straight to their shard's leader](crate#straight-to-the-leader).
    pub route_to_leaders: bool,
    /// Client-side cache size in bytes. If set, connections enable CLIENT TRACKING.
    pub(crate) cache_bytes: Option<usize>,
    /// The protocol version to ask for. `None` means RESP3, or RESP2 for the redis-rs interface.
    pub(crate) protocol: Option<Proto>,
}

impl Options {
    /// Returns the defaults for `host:port`: database 0, a 5 s connect timeout, no reply timeout, a
    /// queue of 4096 requests, and no [`Options::failover`].
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            other_addresses: Vec::new(),
            username: None,
            password: None,
            database: 0,
            database_number: None,
            database_name: None,
            name: None,
            connect_timeout: Duration::from_secs(5),
            reply_timeout: None,
            queue_capacity: 4096,
            // A KEYS reply may exceed the argument limit for requests.
            limits: Limits { max_args: u32::MAX as usize, ..Limits::AUTHENTICATED },
            tls: None,
            retry_for: None,
            once: true,
            silence_timeout: None,
            route_to_leaders: false,
            cache_bytes: None,
            protocol: None,
        }
    }

    /// Retries for 30 s, and fails over when a node is unresponsive for 5 s. See
    /// [failures](crate#failures).
    #[must_use]
    pub fn failover(mut self) -> Self {
        self.retry_for = Some(Duration::from_secs(30));
        self.silence_timeout = Some(Duration::from_secs(5));
        self
    }

    pub(crate) fn selected(&self) -> DatabaseId {
        let number = DatabaseId::Number(self.database_number.unwrap_or(self.database.into()));
        self.database_name.clone().map_or(number, DatabaseId::Name)
    }

    pub(crate) fn select(mut self, database: DatabaseId) -> Self {
        match database {
            DatabaseId::Number(number) => return self.database_number(number),
            DatabaseId::Name(name) => {
                (self.database_number, self.database_name) = (None, Some(name))
            }
        }
        self
    }

    pub(crate) fn has_failover(&self) -> bool {
        self.retry_for.is_some() || self.silence_timeout.is_some() || self.route_to_leaders
    }

    /// Connects with TLS.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Adds another node of the same cluster, used when the earlier ones are unreachable.
    #[must_use]
    pub fn or_at(mut self, address: impl Into<String>) -> Self {
        self.other_addresses.push(address.into());
        self
    }

    /// Authenticates as the default user.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Authenticates as this user.
    #[must_use]
    pub fn username(mut self, username: impl Into<String>) -> Self {
        self.username = Some(username.into());
        self
    }

    /// Selects a database by a 64-bit number, such as that of a branch or snapshot.
    #[must_use]
    pub fn database_number(mut self, number: u64) -> Self {
        (self.database_number, self.database_name) = (Some(number), None);
        self
    }

    /// Selects a database (`ada`) or a branch (`ada/run1`) by name.
    #[must_use]
    pub fn database_name(self, name: &str) -> Self {
        self.select(name.into())
    }

    /// Selects a database.
    #[must_use]
    pub fn database(mut self, database: u16) -> Self {
        (self.database, self.database_name) = (database, None);
        self
    }

    /// Names the connection.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the reply timeout.
    #[must_use]
    pub fn reply_timeout(mut self, timeout: Duration) -> Self {
        self.reply_timeout = Some(timeout);
        self
    }

    /// Limits the number of queued and in-flight requests.
    #[must_use]
    pub fn queue_capacity(mut self, requests: usize) -> Self {
        self.queue_capacity = requests.max(1);
        self
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Redact the password in case a URL was passed as the address.
        let host = |address: &String| address.rsplit('@').next().unwrap_or_default().to_owned();
        f.debug_struct("Options")
            .field("address", &host(&self.address))
            .field("other_addresses", &self.other_addresses.iter().map(host).collect::<Vec<_>>())
            .field("username", &self.username)
            .field("password", &self.password.as_ref().map(|_| "***"))
            .field("database", &self.database)
            .field("database_number", &self.database_number)
            .field("database_name", &self.database_name)
            .field("name", &self.name)
            .field("connect_timeout", &self.connect_timeout)
            .field("reply_timeout", &self.reply_timeout)
            .field("queue_capacity", &self.queue_capacity)
            .field("limits", &self.limits)
            .field("tls", &self.tls)
            .field("retry_for", &self.retry_for)
            .field("once", &self.once)
            .field("silence_timeout", &self.silence_timeout)
            .field("route_to_leaders", &self.route_to_leaders)
            .finish()
    }
}
