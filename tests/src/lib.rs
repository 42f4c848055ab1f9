//! The harness shared by the end-to-end, crash and fault tests and the rigs.
//!
//! - Environment: [`rng`] (seeded randomness), [`process`] (process statistics), [`scratch`]
//!   (temporary directories), [`mount`] (private file systems), [`external_programs`] (optional programs),
//!   [`certificate_authority`] (certificates), [`ports`] (ports that stay reserved across restarts),
//!   [`wall_clock`] (clock skew).
//! - Servers: [`node`] (a `cairn` process), [`tool`] (its subcommands),
//!   [`redis_process`] (a Redis or Valkey process), [`balancer`] (a
//!   load balancer), [`pool_inspection`] (the data of stopped nodes).
//! - Clients: [`resp`] (blocking, and independent of Cairn's codec so that it can check it),
//!   [`http`] (the console port), [`browser`] (rendered pages).
//! - Workloads: [`crash_writers`] (crash recovery), [`point_in_time`] (point-in-time consistency), [`queue_workload`]
//!   (blocked clients), [`generate`] (random commands), [`soak`] (long runs against a model),
//!   [`bench`] (loading, tables).
//! - Checking: [`history`] (client operations), [`linearize`] (the linearizability checker),
//!   [`transactions`] (strict serializability), [`fault_injection`] (in network namespaces),
//!   [`continuous_backup`] (S3 servers, and restores against a model).
//!
//! This crate runs the server only as a process. Tests that link it are in `tests/sim`.
#![forbid(unsafe_code)]

pub mod artifacts;
pub mod balancer;
pub mod bench;
pub mod browser;
pub mod certificate_authority;
pub mod cluster;
pub mod continuous_backup;
pub mod crash_writers;
pub mod external_programs;
pub mod fault_injection;
pub mod full_cache;
pub mod generate;
pub mod history;
pub mod hot_keys;
pub mod http;
pub mod linearize;
pub mod mount;
pub mod node;
pub mod node_log;
pub mod point_in_time;
pub mod pool_inspection;
pub mod ports;
pub mod process;
pub mod queue_workload;
pub mod redis_process;
pub mod resp;
pub mod rng;
pub mod scratch;
pub mod soak;
pub mod tool;
pub mod transactions;
pub mod unix_client;
pub mod wall_clock;
