//! Log tests: the API, a model with crashes, a crash at every persist point, a log with its pool,
//! corruption, a full disk, and concurrent callers.

#[path = "../../../tests/store/crash/content.rs"]
mod content;

mod basic;
mod concurrent;
mod corruption;
mod crash;
mod disk_full;
mod model;
mod with_pool;
