//! Async connections. Every connection reconnects, so a `ConnectionManager` is the same type as a
//! `MultiplexedConnection`.

pub use ::redis::aio::{ConnectionLike, PubSub, PubSubSink, PubSubStream, transaction_async};

pub use super::config::AsyncConnectionConfig as ConnectionManagerConfig;
pub use super::connection::{MultiplexedConnection, MultiplexedConnection as ConnectionManager};
