//! Push messages to clients: Pub/Sub, keyspace events, invalidations, MONITOR and MOVING.

pub mod delivery_thread;
pub mod monitor;
pub mod notifications;
pub mod pubsub;
pub mod remote_event_feeds;
pub mod script_tracker;
pub mod shutdown_notice;
mod tracked_keys;
pub mod tracking;
