//! Pub/sub commands. Messages reach only current subscribers.
//!
//! ```no_run
//! # async fn example(client: cairn_client::Client) -> Result<(), cairn_client::Error> {
//! use cairn_client::Event;
//!
//! let mut orders = client.subscribe(["orders"]).await?;
//! client.publish("orders", "42").await?;
//! while let Some(event) = orders.next().await {
//!     match event? {
//!         Event::Message(message) => println!("order {}", message.payload.escape_ascii()),
//!         Event::Gap => println!("orders may be missing: look for them where they are stored"),
//!     }
//! }
//! # Ok(())
//! # }
//! ```

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::subscription::{Subscription, TopicKind, Topics};

/// # Errors
/// All methods: see [`Error`]. The code is `NOPERM` if the user has no access to a channel.
impl Client {
    /// PUBLISH: sends a message to a channel's subscribers and returns their number on this node.
    /// Subscribers on other nodes receive it too, but are not counted.
    pub async fn publish(
        &self,
        channel: impl AsRef<[u8]>,
        payload: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("PUBLISH").arg(channel).arg(payload)).await
    }

    /// SPUBLISH: publishes to a shard channel; see [`Client::ssubscribe`].
    pub async fn spublish(
        &self,
        channel: impl AsRef<[u8]>,
        payload: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SPUBLISH").arg(channel).arg(payload)).await
    }

    /// SUBSCRIBE: subscribes to channels.
    pub async fn subscribe(
        &self,
        channels: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        Subscription::open(self.hosts(), Topics::new(TopicKind::Channels, channels)).await
    }

    /// PSUBSCRIBE: subscribes to all channels that match any of the patterns.
    pub async fn psubscribe(
        &self,
        patterns: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        Subscription::open(self.hosts(), Topics::new(TopicKind::Patterns, patterns)).await
    }

    /// SSUBSCRIBE: subscribes to shard channels; see [`Client::spublish`]. If slots are sharded
    /// across servers, the channels must share a hash slot.
    pub async fn ssubscribe(
        &self,
        channels: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        Subscription::open(self.hosts(), Topics::new(TopicKind::ShardChannels, channels)).await
    }
}
