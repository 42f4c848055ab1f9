//! Background maintenance that a leader proposes.

pub mod abandoned_snapshots;
pub mod abandoned_staged_arguments;
pub mod access_metadata;
pub mod apply_lag;
mod consolidation;
mod databases;
mod dedup_record_expiry;
pub mod eviction;
pub mod expiry;
pub mod home_databases;
pub mod indexing;
pub mod maintenance;
pub mod migration;
pub mod snapshot_space_usage;
mod stale_database_names;
pub mod transaction_recovery;
