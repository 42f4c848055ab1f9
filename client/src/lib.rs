#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod artifacts;
mod cache;
mod cache_store;
mod client;
mod clock;
mod cmd;
pub mod commands;
mod compat;
mod connect;
mod connection;
mod database;
mod database_id;
mod dedicated;
#[cfg(target_os = "linux")]
mod descriptors;
mod error;
mod handshake;
mod heartbeat;
mod hosts;
mod incoming;
mod inflight;
#[cfg(feature = "serde")]
mod json;
mod leaders;
mod link;
mod once;
mod options;
mod pipeline;
mod replies;
mod reply;
mod request;
mod request_ids;
mod retry;
mod scan_streams;
#[cfg(feature = "tower-sessions")]
mod sessions;
mod socket;
mod subscription;
mod tls;
mod url;
mod watch;

pub use artifacts::Artifact;
pub use cache::Cache;
pub use cairn_protocol::resp::Value;
pub use client::Client;
pub use cmd::Cmd;
pub use commands::scripts::Script;
pub use database_id::DatabaseId;
pub use error::{Action, Error};
#[cfg(feature = "serde")]
pub use json::Json;
pub use options::Options;
pub use pipeline::Pipeline;
pub use replies::FromReplies;
pub use reply::{FromValue, List, Pairs};
pub use scan_streams::Items;
#[cfg(feature = "tower-sessions")]
pub use sessions::Sessions;
pub use subscription::{Event, Message, Subscription};
pub use tls::Tls;
pub use watch::Watch;
