// The README's examples need these features.
#![cfg_attr(
    any(not(doctest), all(feature = "mmap", feature = "redis")),
    doc = include_str!("../README.md")
)]
#![cfg_attr(not(feature = "mmap"), forbid(unsafe_code))]
#![cfg_attr(feature = "mmap", deny(unsafe_code))]

#[cfg(all(feature = "mmap", target_os = "linux"))]
mod artifact_cache;
mod artifacts;
mod async_iterators;
mod cache;
mod cache_store;
mod client;
mod cluster_clock;
mod cmd;
pub mod commands;
mod compat;
mod connect;
mod connection;
mod database;
mod database_id;
mod dedicated_connections;
mod error;
mod exactly_once;
#[cfg(target_os = "linux")]
mod fd_passing;
mod handshake;
mod heartbeat;
mod hosts;
mod inflight;
#[cfg(feature = "serde")]
mod json;
mod leader_routing;
#[cfg(all(feature = "mmap", target_os = "linux"))]
mod mapping;
mod options;
mod own_writes;
mod pipeline;
mod pipeline_replies;
mod raw_connection;
mod reconnect;
#[cfg(feature = "redis")]
pub mod redis;
mod reply;
mod reply_reader;
mod request;
mod request_ids;
mod retry;
#[cfg(feature = "tower-sessions")]
mod session_store;
mod socket;
mod subscription;
mod table;
mod tls;
mod url;
mod watch;

pub use artifacts::Artifact;
pub use async_iterators::Items;
pub use cache::Cache;
pub use cairn_protocol::resp::Value;
pub use client::Client;
pub use cmd::Cmd;
pub use commands::scripts::Script;
pub use database_id::DatabaseId;
pub use error::{Action, Error};
#[cfg(feature = "serde")]
pub use json::Json;
#[cfg(all(feature = "mmap", target_os = "linux"))]
pub use mapping::Mapping;
pub use options::Options;
pub use pipeline::Pipeline;
pub use pipeline_replies::FromReplies;
pub use raw_connection::RawConnection;
pub use reply::{FromValue, List, Pairs};
#[cfg(feature = "tower-sessions")]
pub use session_store::Sessions;
pub use subscription::{Event, Message, Subscription};
pub use table::{Element, Table};
pub use tls::Tls;
pub use watch::Watch;
