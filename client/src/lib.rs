//! Who asks: an async client for Cairn and other servers that speak RESP.
//!
//! A [`Client`] is one multiplexed connection behind a handle that is cheap to clone: requests of
//! many tasks are written together and answered in order. [Blocking commands](commands::blocking)
//! and [subscriptions](commands::pubsub) have connections of their own.
//! [Scripts](commands::scripts) are sent once and called by their hash. The crate imports
//! `cairn-protocol`, tokio and little else; it never knows what a server does with a command beyond
//! the shape of the reply.
//!
//! ```no_run
//! # async fn example() -> Result<(), cairn_client::Error> {
//! use cairn_client::{Client, Options};
//!
//! // Any node of a cluster takes any command. The others are there for when this one is not.
//! let options = Options::new("10.0.0.1:6379").or_at("10.0.0.2:6379").or_at("10.0.0.3:6379");
//! let client = Client::open(options).await?;
//! client.set("greeting", "hello").await?;
//! assert_eq!(client.get("greeting").await?, Some(b"hello".to_vec()));
//! # Ok(())
//! # }
//! ```
#![forbid(unsafe_code)]

mod client;
mod cmd;
pub mod commands;
mod connect;
mod connection;
mod database;
mod dedicated;
mod error;
mod handshake;
mod heartbeat;
mod hosts;
mod inflight;
mod link;
mod options;
mod pipeline;
mod replies;
mod reply;
mod retry;
mod socket;
mod subscription;
mod tls;
mod url;
mod watch;

pub use cairn_protocol::resp::Value;
pub use client::Client;
pub use cmd::Cmd;
pub use commands::scripts::Script;
pub use error::{Action, Error};
pub use options::Options;
pub use pipeline::Pipeline;
pub use replies::FromReplies;
pub use reply::{FromValue, List, Pairs};
pub use subscription::{Event, Message, Subscription};
pub use tls::Tls;
pub use watch::Watch;
