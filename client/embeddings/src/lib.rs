//! Text embeddings, from a local BERT model or an OpenAI-compatible endpoint. All calls block.
//!
//! This crate knows nothing of Cairn. It is separate from `cairn-tools` so that it can be optimized
//! for speed.
#![forbid(unsafe_code)]

mod bert;
mod endpoint;
mod http;
mod hub;
mod local;
mod matrix;
mod model;
mod throttle;
mod tokenizer;
mod weights;

pub use endpoint::Endpoint;
pub use hub::HubModel;
pub use model::{Model, Source};

/// Errors are untyped, since they are only displayed.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
