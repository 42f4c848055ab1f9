//! The [`Engine`](engine::Engine): applies log entries and serves reads.

pub(crate) mod abort;
pub(crate) mod admission;
pub(crate) mod applying;
pub(crate) mod command_limits;
pub(crate) mod databases;
pub(crate) mod engine;
mod fence;
pub(crate) mod large_ops;
pub(crate) mod observers;
pub(crate) mod once;
pub(crate) mod ownership;
pub(crate) mod read;
pub(crate) mod stream_readiness;
mod tenants;
pub(crate) mod transaction;
