//! Background threads of a node's replicas.

pub mod checkpointer;
pub mod driver;
pub mod scrubber;
