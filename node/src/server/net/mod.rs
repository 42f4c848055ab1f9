//! A client's bytes: sockets, TLS and buffers.

pub mod certificate;
pub(crate) mod long_buffers;
pub(crate) mod stream;
pub mod unix_socket;
