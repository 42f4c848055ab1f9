//! Tests of the store's public API, in one binary so that it is linked once.

mod backup;
mod collections;
mod common;
mod crash;
mod dax;
mod evacuate;
mod fields;
mod flips;
mod full;
mod fuzz;
mod kept;
mod long_keys;
mod model;
mod resume;
mod transfer;
