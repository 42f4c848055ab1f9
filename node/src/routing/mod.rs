//! The way of a client's batch to the leader of its shard, here or on another node, and of the replies
//! back.
//!
//! [`Shards`] knows the way to each shard, and which has which keys. A [`client::ShardClient`] hands batches to a
//! [`router::Router`], which has them executed where the shard is led; [`blocking`] has clients wait there.
//! [`repeat`] sends again what may have been executed. [`follower_reads`] saves reads the way to the leader.
//! [`together`] sends the short ones of several clients at once, [`serve`] answers what other nodes forward,
//! [`serve_waits`] has their clients wait, [`feed`] tells them what happens to keys, [`remote_watch`] remembers what
//! their clients watch, [`reply_parts`] keeps what of a reply is too long for one message.
//! [`several`] asks several shards at once and makes one answer of theirs. [`uses`] has the log learn of a
//! database's use before it is read. [`voters`] asks a leader whose votes count.

pub mod blocking;
pub mod client;
pub mod feed;
pub mod follower_reads;
mod line;
pub mod names;
mod recency;
pub mod remote;
mod remote_waits;
mod remote_watch;
mod repeat;
mod reply_parts;
pub mod router;
mod serve;
mod serve_waits;
pub mod several;
mod shards;
pub mod staging;
pub mod target;
#[cfg(test)]
mod tests;
mod together;
mod uses;
mod voters;

pub use remote_watch::session_of;
pub use shards::{Shards, Table, Way};
