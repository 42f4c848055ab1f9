//! The analysis of text for an index: words, stems, tags, and how terms are matched against patterns.
//!
//! Whatever is here decides what replicas keep, so that none of it may change with the compiler or
//! the machine: letters have their case from a table of this module, and the version of the
//! stemmers is pinned. A change to either needs a new version of index definitions.

pub(crate) mod case;
mod case_table;
pub(crate) mod characters;
pub(crate) mod excerpt;
pub(crate) mod fuzzy;
pub(crate) mod language;
pub(crate) mod stop_words;
pub(crate) mod tags;
pub(crate) mod terms;
pub(crate) mod wildcard;
pub(crate) mod words;
