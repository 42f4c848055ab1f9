//! Bulk data access: migration, RDB export and state hashing.

pub(crate) mod export;
pub(crate) mod moving;
pub(crate) mod state_hash;
