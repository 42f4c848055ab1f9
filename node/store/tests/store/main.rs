//! Tests of the store's public API, in one binary so that it is linked once.

mod backup;
mod collections;
mod common;
mod compaction;
mod crash;
mod dax;
mod fields;
mod flips;
mod full;
mod fuzz;
mod long_keys;
mod model;
mod resume;
mod snapshot_space;
mod transfer;
