//! The machine and the process: clocks, metrics, logging, cgroups, signals, threads and files.
//!
//! Only [`clock`] reads the wall clock, and only [`entropy`] draws randomness. This crate must not
//! know options, the engine, other nodes or clients.
#![forbid(unsafe_code)]

pub mod atomic_file;
pub mod backoff;
pub mod buffer_budget;
pub mod cgroup;
pub mod child_node;
pub mod clock;
pub mod entropy;
pub mod file_ownership;
pub mod host;
pub mod in_progress_guard;
pub mod lock_file;
pub mod logging;
pub mod metrics;
pub mod nonblocking_output;
pub mod private_files;
pub mod signals;
pub mod steady_clock;
pub mod systemd_cleanup;
pub mod temp_dir;
pub mod text_file;
pub mod threads;
pub mod units;
pub mod workers;
