//! Fuzzes the server's request decoder.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cairn_protocol::fuzzing::requests(data));
