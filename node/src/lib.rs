//! The cairn node. Its rooms, bottom up; each imports only rooms above it in this list:
//!
//! - [`ops`]: options, counters, logging, the machine, the clock;
//! - [`transport`]: what one node asks of another, over QUIC or within one process;
//! - [`raft`]: openraft behind one face; it knows no command and no client;
//! - [`shard`]: one replica of one shard: from a batch to agreed, durable, applied entries;
//! - [`routing`]: a client's batch on its way to the leader of its shard, and the replies back;
//! - [`artifacts`]: files that keys name, on this node and on their way to others;
//! - [`cluster`]: who this node is, how a cluster is born and joined, what answers the peers;
//! - [`background`]: what a leader proposes by itself;
//! - [`server`]: listeners, connections, sessions, and the commands about them;
//! - [`node`]: the composition root, with no logic of its own; [`tools`]: the commands beside it.
//!
//! `tests/tests/layering.rs` holds them to it. `node/docs/ARCHITECTURE.md` follows a write through them.
#![forbid(unsafe_code)]

pub mod artifacts;
pub mod background;
pub mod cluster;
pub mod node;
pub mod ops;
pub mod raft;
pub mod routing;
pub mod server;
pub mod shard;
pub mod tools;
pub mod transport;
