//! Operational basics: options, metrics, logging, host information and clocks.
//!
//! This is the node's lowest layer and imports no other. Only [`clock`] reads the wall clock, and
//! only [`entropy`] draws randomness.

pub mod cgroup;
pub mod cleanup;
pub mod clock;
pub mod config;
pub mod counted;
pub mod durable;
pub mod entropy;
pub mod host;
pub mod lock_file;
pub mod metrics;
pub mod output;
pub mod ownership;
pub mod redis_files;
pub mod signals;
pub mod steady;
pub mod telemetry;
pub mod temp_dir;
pub mod text;
pub mod threads;
pub mod units;
pub mod versions;
