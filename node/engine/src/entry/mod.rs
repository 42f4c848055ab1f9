//! The [`Engine`](engine::Engine): applies log entries and serves reads.

pub(crate) mod admission;
pub(crate) mod allowance;
pub(crate) mod applying;
pub(crate) mod databases;
pub(crate) mod engine;
mod fence;
pub(crate) mod long;
pub(crate) mod observers;
pub(crate) mod once;
pub(crate) mod read;
mod tenants;
pub(crate) mod transaction;
pub(crate) mod units;
pub(crate) mod unread;
pub(crate) mod void;
