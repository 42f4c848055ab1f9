//! Background threads of a node's replicas.

pub mod committer;
pub mod driver;
pub mod scrubber;
