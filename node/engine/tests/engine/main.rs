//! Integration tests of the engine's public API: against models, against redis-server, and on
//! corrupt pools.
//!
//! `CAIRN_SEEDS=N` runs N seeds of each, `CAIRN_SEED=S` replays one.

mod corruption;
mod demand;
mod dry_run;
mod edges;
mod eviction;
mod fields;
mod harness;
mod key_specs;
mod kill;
mod lists;
mod members;
mod merges;
mod model;
mod oracle;
mod requests;
mod table;
mod zsets;
