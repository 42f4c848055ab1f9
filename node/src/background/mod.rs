//! Background maintenance that a leader proposes.

pub mod abandoned_snapshots;
pub mod abandoned_stages;
mod databases;
mod dedup;
pub mod eviction;
pub mod expiry;
pub mod history_usage;
pub mod home_databases;
pub mod indexing;
pub mod maintenance;
pub mod migration;
pub mod recency;
mod stale_names;
