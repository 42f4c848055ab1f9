//! Fuzzes the decoding of node-to-node payloads.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cairn_protocol::fuzzing::payloads(data));
