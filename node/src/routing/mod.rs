//! Routes a client's batch to its shard's leader, local or remote, and the replies back.
//!
//! [`Shards`] has the route to each shard and the key ownership. A [`client::ShardClient`] passes
//! batches to a [`router::Router`] or, without a local replica, a [`remote::RemoteShard`]. For both,
//! [`dispatch`] executes them at the leader that [`locator`] finds; [`blocking`] blocks clients
//! there. [`retry`] retries batches whose outcome is unknown. [`follower_reads`] serves
//! linearizable reads locally. [`coalesce`] coalesces the small batches of several clients.
//!
//! For other nodes, [`serve`] executes forwarded requests, [`serve_waits`] blocks their clients,
//! [`feed`] streams key events, [`remote_watch`] tracks WATCHed keys and [`reply_parts`] holds
//! replies too large for one message.
//!
//! [`multi_shard`] fans a command out to several shards and merges the replies. [`database_access`] logs a
//! database's access before it is read. [`voters`] asks a leader for its voters.

pub mod blocking;
pub mod client;
mod coalesce;
mod database_access;
mod dispatch;
pub mod feed;
pub mod follower_reads;
mod forwarder;
mod locator;
pub mod multi_shard;
pub mod names;
mod recency;
pub mod remote;
mod remote_waits;
mod remote_watch;
mod reply_parts;
mod retry;
pub mod router;
mod serve;
mod serve_waits;
mod shards;
pub mod staging;
pub mod target;
#[cfg(test)]
mod tests;
mod voters;

pub use remote_watch::session_of;
pub use shards::{RoutingTable, ShardRoute, Shards};
