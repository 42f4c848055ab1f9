//! Client networking: sockets, TLS and buffers.

pub mod certificate;
pub(crate) mod long_buffers;
pub mod port_thread;
pub(crate) mod stream;
pub mod unix_socket;
