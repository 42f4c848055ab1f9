//! The harness shared by the end-to-end, crash and fault tests and the benchmarks.
//!
//! - Environment: [`rng`] (seeded randomness), [`process`] (process statistics), [`scratch`]
//!   (temporary directories), [`mount`] (private file systems), [`tools`] (optional programs),
//!   [`certificate_authority`] (certificates), [`ports`] (ports that stay reserved across restarts),
//!   [`wall_clock`] (clock skew).
//! - Servers: [`node`] (a `cairn` process), [`peer`] (a Redis or Valkey process), [`balancer`] (a
//!   load balancer), [`pools`] (the data of stopped nodes).
//! - Clients: [`resp`] (blocking, and independent of Cairn's codec so that it can check it),
//!   [`http`] (the console port), [`browser`] (rendered pages).
//! - Workloads: [`writers`] (crash recovery), [`point_in_time`] (point-in-time consistency), [`queues`]
//!   (blocked clients), [`generate`] (random commands), [`soak`] (long runs against a model),
//!   [`load`] (measured load), [`bench`] (loading, medians, tables).
//! - Checking: [`history`] (client operations), [`linearize`] (the linearizability checker),
//!   [`rig`] (fault injection in network namespaces).
//!
//! This crate runs the server only as a process. Tests that link it are in `tests/sim`.
#![forbid(unsafe_code)]

pub mod artifacts;
pub mod balancer;
pub mod bench;
pub mod browser;
pub mod certificate_authority;
pub mod cluster;
pub mod full_cache;
pub mod generate;
pub mod history;
pub mod hot_keys;
pub mod http;
pub mod linearize;
pub mod load;
pub mod mount;
pub mod node;
pub mod node_log;
pub mod peer;
pub mod point_in_time;
pub mod pools;
pub mod ports;
pub mod process;
pub mod queues;
pub mod resp;
pub mod rig;
pub mod rng;
pub mod scratch;
pub mod soak;
pub mod tools;
pub mod unix_client;
pub mod wall_clock;
pub mod writers;
