//! Pushes to clients: published messages, events, invalidations and MONITOR.

pub mod feeds;
pub mod messenger;
pub mod monitor;
pub mod notifications;
pub mod pubsub;
pub mod tracking;
