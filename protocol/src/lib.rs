//! What is said: RESP, the command table, hash slots, replicated operations.
//!
//! Everything here turns bytes into meaning or meaning into bytes. It imports nothing of the
//! workspace; it never knows a socket, a clock, a source of randomness or a runtime, and holds no
//! state beyond that of a half-read message.
#![forbid(unsafe_code)]

pub mod artifact;
mod cause;
pub mod checksum;
pub mod cluster;
pub mod command;
pub mod database;
pub mod database_name;
pub mod error;
pub mod fence;
pub mod fuel;
#[doc(hidden)]
pub mod fuzzing;
pub mod glob;
pub mod ids;
pub mod number;
pub mod once;
pub mod op;
pub mod operation;
pub mod resp;
#[doc(hidden)]
pub mod seeds;
pub mod slot;
pub mod slot_map;

pub use cause::Cause;
pub use error::WireError;
pub use slot::SlotId;
