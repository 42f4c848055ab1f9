//! Basics shared by all layers: errors, versions, and an operation's timestamp and seed.

pub(crate) mod case;
mod case_table;
pub(crate) mod characters;
pub(crate) mod compat;
pub(crate) mod effects;
pub(crate) mod expiry;
#[cfg(debug_assertions)]
pub mod failpoint;
pub(crate) mod failure;
pub(crate) mod seed;
