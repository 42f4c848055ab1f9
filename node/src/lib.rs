//! The Cairn node. Its layers, lowest first; each imports only those listed before it:
//!
//! - [`ops`]: options, metrics, logging, machine properties, the clock;
//! - [`transport`]: RPC between nodes, over QUIC or in-process;
//! - [`compat`]: error texts that older builds compare;
//! - [`raft`]: a facade over openraft, unaware of commands and clients;
//! - [`shard`]: one replica of one shard: turns batches into committed, durable, applied entries;
//! - [`routing`]: routes a client's batch to its shard's leader, and the replies back;
//! - [`artifacts`]: storage and replication of the files that keys reference;
//! - [`cluster`]: node identity, cluster bootstrap and joining, the peer RPC service;
//! - [`restore`]: builds a node's directory from a continuous backup;
//! - [`background`]: maintenance that a leader proposes;
//! - [`server`]: listeners, connections, sessions, and the commands about them;
//! - [`node`]: the composition root, with no logic of its own; [`tools`]: the other subcommands.
//!
//! `tests/tests/layering.rs` enforces the order. `docs/internals/ARCHITECTURE.md` traces a write through
//! the layers.
#![forbid(unsafe_code)]

pub mod artifacts;
pub mod background;
pub mod cluster;
pub mod compat;
pub mod node;
pub mod ops;
pub mod raft;
pub mod restore;
pub mod routing;
pub mod server;
pub mod shard;
pub mod tools;
pub mod transport;
