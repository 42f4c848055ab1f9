//! The analysis of text for an index: words, stems, tags, and how terms are matched against patterns.
//!
//! Whatever is here decides what replicas keep, so that none of it may change with the compiler or
//! the machine: letters have their case from a table of our own, and the version of the
//! stemmers is pinned. A change to either needs a new [`words::TextVersion`].

pub(crate) mod excerpt;
pub(crate) mod fuzzy;
pub(crate) mod language;
mod scripts;
mod stems;
pub(crate) mod stop_words;
pub(crate) mod synonyms;
pub(crate) mod tags;
pub(crate) mod terms;
pub(crate) mod wildcard;
pub(crate) mod words;

pub(crate) use crate::base::{case, characters};
