//! Messages that whoever listens gets, and nobody later: PUBLISH, SUBSCRIBE and their kind.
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
use crate::subscription::{Kind, Subscription, Topics};

/// # Errors
/// All methods: see [`Error`]; the server's NOPERM when the user may not use a channel.
impl Client {
    /// PUBLISH: sends a message to whoever listens to a channel now; how many clients of the server
    /// that was asked do. In a cluster those of other nodes get it too, and are not counted.
    pub async fn publish(
        &self,
        channel: impl AsRef<[u8]>,
        payload: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("PUBLISH").arg(channel).arg(payload)).await
    }

    /// SPUBLISH: the same for those who listen by [`Client::ssubscribe`].
    pub async fn spublish(
        &self,
        channel: impl AsRef<[u8]>,
        payload: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SPUBLISH").arg(channel).arg(payload)).await
    }

    /// SUBSCRIBE: what is published on these channels from now on.
    pub async fn subscribe(
        &self,
        channels: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        Subscription::open(self.hosts(), Topics::new(Kind::Channels, channels)).await
    }

    /// PSUBSCRIBE: what is published on the channels whose names match one of these patterns.
    pub async fn psubscribe(
        &self,
        patterns: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        Subscription::open(self.hosts(), Topics::new(Kind::Patterns, patterns)).await
    }

    /// SSUBSCRIBE: what is published by [`Client::spublish`] on these channels, which must belong to
    /// one hash slot where slots lie on different servers.
    pub async fn ssubscribe(
        &self,
        channels: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        Subscription::open(self.hosts(), Topics::new(Kind::ShardChannels, channels)).await
    }
}
