//! A facade over openraft, unaware of commands and clients.
//!
//! [`consensus`] configures openraft and changes membership. [`types`] and [`log_store`] adapt the
//! log, [`state_machine`] the engine, and [`network`] and [`messages`] the transport. [`runtime`]
//! runs its tasks. [`lease`] caches leadership for reads, [`quorum_check`] detects a leader without
//! a quorum, [`clock_sync`] provides the group's wall time, and [`timeouts`] scales with the round
//! trip. [`append_pacing`] delays appends, and [`fast_append`] accepts them without openraft. [`standalone`] commits
//! the entries of a standalone node. [`snapshot`] sends a whole pool to a member that is too far
//! behind.

pub(crate) mod append_pacing;
pub(crate) mod clock_sync;
pub(crate) mod consensus;
mod entry_cache;
pub(crate) mod fast_append;
pub mod follower_progress;
pub(crate) mod lease;
pub mod log_store;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod proposal_responder;
pub(crate) mod quorum_check;
pub mod runtime;
pub(crate) mod snapshot;
pub(crate) mod standalone;
pub mod state_machine;
pub mod timeouts;
pub mod types;
pub mod vote;

/// The module of openraft that changes a group's membership. It logs an error whenever an election
/// interrupts a change, and also returns it.
pub(crate) const MEMBERSHIP_LOG_TARGET: &str = "openraft::raft::api::management";
