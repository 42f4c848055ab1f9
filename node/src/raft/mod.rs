//! openraft behind one face: it knows no command and no client.
//!
//! [`consensus`] sets openraft up and changes who agrees; [`types`] and [`log_store`] are its side of
//! the log, [`state_machine`] of the engine, [`network`] and [`messages`] of the other members.
//! [`runtime`] runs its tasks. [`lease`] is what reads know of who leads, [`quorum_check`] whether
//! anybody answers a leader, [`clock_sync`] what time it is for all, [`timeouts`] how long members
//! wait for each other, [`pacing`] when an append is sent, [`steady`] when it is taken without openraft.
//! A group of one has its entries agreed by [`alone`]. [`snapshot`] sends a whole pool to a member that was away for too long.

pub(crate) mod alone;
pub(crate) mod clock_sync;
pub(crate) mod consensus;
pub(crate) mod lease;
pub mod log_store;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod pacing;
pub mod positions;
pub(crate) mod quorum_check;
mod recent;
pub(crate) mod responder;
pub mod runtime;
pub(crate) mod snapshot;
pub mod state_machine;
pub(crate) mod steady;
pub mod timeouts;
pub mod types;
pub mod vote;
