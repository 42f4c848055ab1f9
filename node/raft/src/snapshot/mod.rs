//! Snapshot transfer: sends a whole pool to a member that is new or behind the start of the log.

pub mod chunk_reader;
pub mod offer;
pub mod send;
