//! The connected clients, and their state at this node.

pub mod account;
pub mod accounts;
pub mod cursors;
pub mod holdings;
pub mod mapped;
pub mod outbox;
pub mod pace;
pub mod pause;
pub mod queue;
pub mod registry;
pub(crate) mod role;
pub mod switchover;
pub mod wake_list;
