//! Full-text and vector search over memories and files. It knows nothing of MCP.
//!
//! Documents are the only source of truth. Their search entries are a cache in separate keys, which
//! `reconcile` can rebuild at any time. Each hit is checked against its document.

pub mod documents;
pub mod embedder;
pub mod index;
pub mod indexer;
pub mod legibility;
mod passages;
pub mod query;
mod ranking;
mod reconcile;
pub mod words;
