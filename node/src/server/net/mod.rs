//! Client networking: sockets, TLS and buffers.

pub(crate) mod buffer_cache;
pub mod certificate;
pub mod port_thread;
pub(crate) mod stream;
pub mod unix_socket;
