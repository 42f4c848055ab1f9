//! What a node does together with the others. Each module imports only those before it:
//!
//! - [`compat`]: error texts that the previous release compares;
//! - [`routing`]: routes a client's batch to its shard's leader, and the replies back;
//! - [`artifacts`]: stores and replicates the files that keys reference;
//! - [`membership`]: node identity, joining, the shard map and the peer RPC service;
//! - [`restore`]: builds a node's directory from a continuous backup;
//! - [`background`]: maintenance that a leader proposes.
//!
//! It knows replicas and the transport, and must not know connections, users or the subcommands.
#![forbid(unsafe_code)]

pub mod artifacts;
pub mod background;
pub mod compat;
pub mod membership;
pub mod restore;
pub mod routing;
