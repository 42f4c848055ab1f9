//! [redis-rs](::redis) over this crate's connections, with their failover and exactly-once retries.
//!
//! Only the client, its connections and their settings are defined here. Commands, conversions,
//! pipelines, scripts and errors are redis-rs's own. See [the differences](crate#porting-from-redis-rs).

pub mod aio;
mod client;
mod config;
mod connection;
mod convert;
mod pubsub;
mod session;

pub use ::redis::*;
pub use client::Client;
pub use config::AsyncConnectionConfig;
