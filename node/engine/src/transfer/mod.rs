//! Bulk data access: migration, RDB export and state hashing.

pub(crate) mod export;
pub(crate) mod migration;
pub(crate) mod state_hash;
