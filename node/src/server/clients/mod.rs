//! Who is connected, and what the node holds for each.

pub mod cursors;
pub mod mapped;
pub mod outbox;
pub mod pause;
pub mod queue;
pub mod registry;
pub(crate) mod role;
pub mod wake_list;
