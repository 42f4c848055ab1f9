//! The engine as a whole, through its public face: against a model, against
//! redis-server, and over a damaged pool.
//!
//! `CAIRN_SEEDS=N` runs N seeds of each, `CAIRN_SEED=S` replays one.

mod damage;
mod demand;
mod edges;
mod eviction;
mod fields;
mod harness;
mod judged;
mod kill;
mod lists;
mod members;
mod merges;
mod model;
mod oracle;
mod rehearsal;
mod requests;
mod table;
mod zsets;
