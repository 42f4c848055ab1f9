//! Integration tests of the engine's public API: against models, against redis-server, and on
//! corrupt pools.
//!
//! `CAIRN_SEEDS=N` runs N seeds of each, `CAIRN_SEED=S` replays one.

mod command_table;
mod compact_encodings;
mod corruption;
mod edges;
mod eviction;
mod harness;
mod hash_field_ttls;
mod hashes_and_sets;
mod key_specs;
mod lists;
mod merges;
mod migration;
mod model;
mod redis_differential;
mod request_generator;
mod resume_after_kill;
mod space_estimates;
mod speculation;
mod zsets;
