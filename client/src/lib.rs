#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod cache;
mod cache_store;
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
mod items;
#[cfg(feature = "serde")]
mod json;
mod leaders;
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

pub use cache::Cache;
pub use cairn_protocol::resp::Value;
pub use client::Client;
pub use cmd::Cmd;
pub use commands::scripts::Script;
pub use error::{Action, Error};
pub use items::Items;
#[cfg(feature = "serde")]
pub use json::Json;
pub use options::Options;
pub use pipeline::Pipeline;
pub use replies::FromReplies;
pub use reply::{FromValue, List, Pairs};
pub use subscription::{Event, Message, Subscription};
pub use tls::Tls;
pub use watch::Watch;
