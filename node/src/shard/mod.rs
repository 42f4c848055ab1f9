//! One replica of one shard: its engine, pool and log.
//!
//! [`batch`] holds what a connection hands in, and `turn` has those of a thread go together; [`replica`]
//! makes entries of them, applies what is agreed, and answers. [`recovery`] opens what lies in `--dir`,
//! [`start`] makes a running replica of it. [`room`] and [`eviction`] see to it that no entry runs out of
//! room, [`shares`] how much there is of that. [`host`] has all replicas of a node, whose [`threads`] commit the
//! pools, look for damage and drive what nobody waits for. [`pinned_read`]
//! answers long reads from a pinned root. [`waiters`] has clients wait for keys. [`paging`] fetches pages of
//! pools that are larger than memory.

pub(crate) mod backup;
pub mod batch;
pub mod commits;
pub mod convert_standalone;
pub mod eviction;
pub mod host;
pub(crate) mod message_throttle;
pub mod paging;
pub mod pinned_read;
pub mod pool_device;
pub mod pool_file;
pub mod recency_file;
pub mod recovery;
pub(crate) mod replay;
pub mod replica;
pub(crate) mod room;
pub mod shares;
pub mod snapshot_install;
pub(crate) mod snapshot_receive;
pub mod start;
pub mod stuck_note;
pub mod tenant_turns;
pub mod threads;
pub(crate) mod turn;
pub mod waiters;
pub(crate) mod write_guard;
