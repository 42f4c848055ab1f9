//! Push messages to clients: Pub/Sub, keyspace events, invalidations, MONITOR and MOVING.

pub mod feeds;
pub mod messenger;
pub mod monitor;
pub mod notifications;
pub mod pubsub;
pub mod shutdown_notice;
mod tracked_keys;
pub mod tracking;
