//! Client networking: sockets, TLS and buffers.

pub(crate) mod buffer_cache;
pub mod certificate;
pub mod listener_thread;
pub(crate) mod stream;
pub mod unix_socket;

use std::time::Duration;

/// Interval between failing `accept` calls, each of which is logged. The process is usually out of
/// file descriptors until some are closed.
pub const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
