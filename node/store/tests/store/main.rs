//! The store through its public face. These tests are one program, so that it is linked once.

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
