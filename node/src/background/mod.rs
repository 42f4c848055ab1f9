//! Background maintenance that a leader proposes.

pub mod abandoned_moments;
pub mod abandoned_stages;
pub mod chores;
mod databases;
pub mod eviction;
pub mod expiry;
pub mod homes;
pub mod indexing;
pub mod moving;
mod names;
mod receipts;
pub mod recency;
pub mod weighing;
