//! The server's background tasks: listeners, I/O threads and periodic maintenance.

pub mod cron;
pub mod derived_port;
pub mod drain;
pub mod handshake;
pub mod io_thread;
pub mod io_threads;
pub mod listener;
pub mod name_keepalive;
pub mod shard_service;
