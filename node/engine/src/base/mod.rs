//! Basics shared by all layers: errors, versions, and an operation's timestamp and seed.

pub(crate) mod compat;
pub(crate) mod effects;
pub(crate) mod expiry;
#[cfg(debug_assertions)]
pub mod failpoint;
pub(crate) mod failure;
pub(crate) mod lowercase;
mod lowercase_table;
pub(crate) mod seeded_rng;
pub(crate) mod utf8_chars;
