//! Background maintenance, planned by the leader and replicated as operations.

mod receipts;
pub(crate) mod reclaim;
pub(crate) mod slices;
