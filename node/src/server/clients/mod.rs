//! The connected clients, and their state at this node.

pub mod account;
pub mod accounts;
pub mod cursors;
pub mod mapped_values;
pub mod outbox;
pub mod pause;
pub mod queue;
pub mod rate_limit;
pub mod registry;
pub mod reservations;
pub(crate) mod role;
pub mod switchover;
pub mod wake_list;
