//! Push messages to clients: Pub/Sub, keyspace events, invalidations, MONITOR and MOVING.

pub mod departure;
pub mod feeds;
pub mod messenger;
pub mod monitor;
pub mod notifications;
pub mod pubsub;
mod tracked_keys;
pub mod tracking;
