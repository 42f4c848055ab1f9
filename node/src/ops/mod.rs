//! What the operator sees and sets: options, counters, logging, the machine, the clock.
//!
//! The lowest room of the node: it imports none of the others, and every other room may import it.
//! [`clock`] is the only place of the node that reads the wall clock, and [`entropy`] the only one that
//! draws randomness.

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
