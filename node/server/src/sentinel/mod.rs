//! The Sentinel port, which tells Redis Sentinel clients which node to use.
//!
//! The first shard's leader is reported as the master, and the other members as its replicas. This
//! module runs no elections. The port has its own thread, authentication and commands, so it
//! responds while the I/O threads are busy, and its requests cannot access data.
//!
//! [`cluster_view`] models the cluster in Sentinel's terms, and [`monitor`] tracks its changes.
//! [`serve`] handles the sockets, [`session`] the connection commands, and [`queries`] the cluster
//! queries.

mod cluster_view;
mod monitor;
mod queries;
mod serve;
mod session;

pub use serve::start;
