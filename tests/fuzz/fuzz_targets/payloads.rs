//! The payloads of messages between nodes.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cairn_protocol::fuzzing::payloads(data));
