//! Fuzzes the decoding of log entries and their operations.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cairn_protocol::fuzzing::entries(data));
