//! Consensus: the only user of openraft. It knows the log, the pool and the transport, and must not
//! know commands, options or clients.
//!
//! [`consensus`] configures openraft and changes membership. [`types`] and [`log_store`] adapt the
//! log, [`state_machine`] the engine, and [`network`] and [`messages`] the transport. [`runtime`]
//! runs its tasks. [`lease`] caches leadership for reads, [`quorum_check`] detects a leader without
//! a quorum, [`clock_sync`] provides the group's wall time, and [`timeouts`] scales with the round
//! trip. [`append_pacing`] delays appends, and [`fast_append`] accepts them without openraft. [`standalone`] commits
//! the entries of a standalone node. [`snapshot`] sends a whole pool to a member that is too far
//! behind.
#![forbid(unsafe_code)]

pub mod append_pacing;
pub mod clock_sync;
pub mod consensus;
mod entry_cache;
pub(crate) mod fast_append;
pub mod follower_progress;
pub mod lease;
pub mod log_store;
pub(crate) mod messages;
pub mod network;
pub mod proposal_responder;
pub mod quorum_check;
pub mod runtime;
pub mod snapshot;
pub mod standalone;
pub mod state_machine;
pub mod timeouts;
pub mod types;
pub mod vote;

/// The module of openraft that changes a group's membership. It logs an error whenever an election
/// interrupts a change, and also returns it.
pub const MEMBERSHIP_LOG_TARGET: &str = "openraft::raft::api::management";
