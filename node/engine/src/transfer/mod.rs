//! The data as a whole: for another shard, for an RDB file, or as one hash.

pub(crate) mod export;
pub(crate) mod moving;
pub(crate) mod state_hash;
