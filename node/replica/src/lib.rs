//! One replica of one shard: its engine, pool and log.
//!
//! A [`batch`] holds a connection's commands, and `group_commit` groups the batches of one thread.
//! [`replica`] turns them into entries, applies committed ones and replies. [`recovery`] opens the
//! files in `--dir`, and [`start`] builds a running replica from them. [`capacity`] and [`eviction`]
//! ensure that no entry runs out of space, and [`disk_budget`] divides the device's capacity. [`replica_host`]
//! owns all replicas of a node; its [`threads`] checkpoint and scrub the pools and drive background
//! work. [`pinned_read`] serves slow reads from a pinned root, [`waiters`] handles blocked clients,
//! and [`paging`] serves pools larger than memory.
//!
//! It knows Raft, the engine and the options, and must not know routing, the shard map's upkeep or
//! connections.
#![forbid(unsafe_code)]

pub mod access_metadata_file;
pub mod backup;
pub mod batch;
pub mod capacity;
pub mod checkpoints;
pub mod convert_standalone;
pub mod disk_budget;
pub mod effects;
pub mod eviction;
pub mod failed_operation_marker;
pub mod group_commit;
pub mod log_records;
pub(crate) mod logging_throttle;
pub mod memory_budget;
pub mod paging;
pub mod pinned_read;
pub mod pool_device;
pub mod pool_file;
pub mod recovery;
pub mod replay;
pub mod replica;
pub mod replica_host;
pub mod start;
pub mod tenant_scheduler;
pub mod threads;
pub mod waiters;
pub mod wipe;
pub(crate) mod write_guard;
