//! Bulk data access: migration, RDB export and state hashing.

pub(crate) mod evaluate;
pub(crate) mod migration;
pub(crate) mod rdb_export;
pub(crate) mod state_hash;
