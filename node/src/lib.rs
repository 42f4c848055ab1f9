//! The Cairn node's startup and shutdown: the composition root, with no logic of its own.
//!
//! It knows all other crates of the server, and none of them knows it.
//! `docs/internals/ARCHITECTURE.md` lists them, and traces a write through them.
#![forbid(unsafe_code)]

pub mod node;
