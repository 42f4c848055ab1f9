//! The basics of every floor: failures, versions, and the time and seed of an operation.

pub(crate) mod case;
mod case_table;
pub(crate) mod characters;
pub(crate) mod effects;
pub(crate) mod expiry;
pub(crate) mod failure;
pub(crate) mod seed;
#[cfg(debug_assertions)]
pub mod trap;
pub(crate) mod version;
