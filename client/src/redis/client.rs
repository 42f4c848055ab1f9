//! The ways in which redis-rs programs connect.

use ::redis::aio::PubSub;
use ::redis::{ErrorKind, RedisResult};
use cairn_protocol::resp::Proto;

use super::config::AsyncConnectionConfig;
use super::connection::MultiplexedConnection;
use super::convert::connect_error;
use super::pubsub;
use crate::options::Options;

/// The addresses and settings from which connections are opened.
#[derive(Clone, Debug)]
pub struct Client {
    options: Options,
}

impl From<Options> for Client {
    fn from(mut options: Options) -> Self {
        // Programs rely on the reply shapes of redis-rs's default protocol.
        options.protocol.get_or_insert(Proto::Resp2);
        Self { options }
    }
}

/// # Errors
/// `InvalidClientConfig` for a bad URL, `Io` if no host is reachable, or `AuthenticationFailed`.
impl Client {
    /// Parses a [URL](crate#connect), which may list several nodes. Does not connect.
    pub fn open(url: impl AsRef<str>) -> RedisResult<Self> {
        Options::from_url(url.as_ref()).map(Self::from).map_err(|why| {
            (ErrorKind::InvalidClientConfig, "cannot use the URL", why.to_string()).into()
        })
    }

    /// Opens a connection. Clone it to share it between tasks.
    pub async fn get_multiplexed_async_connection(&self) -> RedisResult<MultiplexedConnection> {
        self.get_multiplexed_async_connection_with_config(&AsyncConnectionConfig::new()).await
    }

    /// Opens a connection with its own timeouts.
    pub async fn get_multiplexed_async_connection_with_config(
        &self,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<MultiplexedConnection> {
        let native = crate::client::Client::open(config.apply(self.options.clone())).await;
        native.map(Into::into).map_err(connect_error)
    }

    /// The same as [`Client::get_multiplexed_async_connection`].
    pub async fn get_connection_manager(&self) -> RedisResult<MultiplexedConnection> {
        self.get_multiplexed_async_connection().await
    }

    /// The same as [`Client::get_multiplexed_async_connection_with_config`].
    pub async fn get_connection_manager_with_config(
        &self,
        config: AsyncConnectionConfig,
    ) -> RedisResult<MultiplexedConnection> {
        self.get_multiplexed_async_connection_with_config(&config).await
    }

    /// Opens a subscriber that resubscribes after a failover. It misses the messages in between.
    /// Its stream ends if no node accepts it within [`Options::retry_for`].
    pub async fn get_async_pubsub(&self) -> RedisResult<PubSub> {
        pubsub::open(self.options.clone()).await
    }
}

/// # Errors
/// See [`Client`].
impl MultiplexedConnection {
    /// The same as [`Client::get_connection_manager`].
    pub async fn new(client: Client) -> RedisResult<Self> {
        client.get_connection_manager().await
    }

    /// The same as [`Client::get_connection_manager_with_config`].
    pub async fn new_with_config(
        client: Client,
        config: AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        client.get_connection_manager_with_config(config).await
    }
}
