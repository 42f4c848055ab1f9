//! Background maintenance, planned by the leader and replicated as operations.

pub(crate) mod active_expiry;
pub(crate) mod backfill;
mod consolidation;
mod dedup;
pub(crate) mod ttl_extension;
