//! Background maintenance, planned by the leader and replicated as operations.

pub(crate) mod backfill;
mod dedup;
pub(crate) mod reclaim;
