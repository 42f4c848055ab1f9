//! The work that a leader finds for itself. Its choices reach the replicas as operations.

mod receipts;
pub(crate) mod reclaim;
pub(crate) mod slices;
