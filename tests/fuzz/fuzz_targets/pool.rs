//! Fuzzes opening, checking, reading and writing a pool.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cairn_store::fuzzing::pool(data));
