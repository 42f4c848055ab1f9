//! The Sentinel port: it tells clients of Redis Sentinel which node to use.
//!
//! The leader of the first shard is called the master, and the other members its replicas. Nothing is elected here.
//! The port has its own thread, login and commands, so it answers while the io threads are busy, and no request to it
//! can reach data.
//!
//! [`deployment`] is the cluster in Sentinel's terms, and [`monitor`] follows its changes. [`serve`] has the sockets,
//! [`session`] the commands about a connection, and [`queries`] those about the cluster.

mod deployment;
mod monitor;
mod queries;
mod serve;
mod session;

pub use serve::start;
