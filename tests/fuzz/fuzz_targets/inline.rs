//! Fuzzes the inline request parser.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cairn_protocol::fuzzing::inline(data));
