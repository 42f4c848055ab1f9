//! Text analysis: tokenizing, stemming, tags and pattern matching.
//!
//! This determines replicated index contents, so it must not vary by compiler or machine: case
//! mapping uses a frozen table, and the stemmer version is pinned. Changing either requires a new
//! [`tokenizer::TextVersion`].

pub(crate) mod excerpt;
pub(crate) mod fuzzy;
pub(crate) mod language;
mod stem_cache;
pub(crate) mod stop_words;
pub(crate) mod synonyms;
pub(crate) mod tags;
pub(crate) mod terms;
pub(crate) mod tokenizer;
pub(crate) mod wildcard;
mod word_boundaries;

pub(crate) use crate::base::{lowercase, utf8_chars};
