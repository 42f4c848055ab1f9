//! Tests of the store's public API, in one binary so that it is linked once.

mod backup;
mod bit_flips;
mod collections;
mod common;
mod compaction;
mod crash;
mod dax;
mod full_sync;
mod fuzz;
mod hash_field_ttl;
mod long_keys;
mod model;
mod named_databases;
mod out_of_space;
mod resume;
mod snapshot_space;
