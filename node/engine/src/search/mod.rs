//! The search engine behind FT.*.
//!
//! | step | module |
//! |---|---|
//! | An index is defined, and follows its keys. | `definition`, `catalogue`, `index`, `backlog` |
//! | Several shards come to the same definitions. | `survey`, `redefinition` |
//! | A write finds the indexes of its key. | `set`, `cache` |
//! | The values of a key become elements of the index. | `document`, `postings`, `text`, `vector` |
//! | A command and its query are read. | `request`, `query` |
//! | Each shard finds and scores its documents, and makes a `part` of them. | `evaluate`, `score`, `gather` |
//! | The parts of all shards become one reply. | `answer`, `pipeline`, `expression` |
//!
//! `inquiry` leads a node through the last two steps where it asks the shards by messages. `check` holds each
//! index against its keys.

pub(crate) mod answer;
pub(crate) mod arguments;
pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod cache;
pub(crate) mod catalogue;
mod change;
pub(crate) mod check;
pub(crate) mod definition;
pub(crate) mod document;
pub(crate) mod evaluate;
pub(crate) mod expression;
pub(crate) mod gather;
pub(crate) mod gone;
pub(crate) mod index;
pub(crate) mod inquiry;
pub(crate) mod part;
pub(crate) mod pipeline;
pub(crate) mod postings;
pub(crate) mod query;
pub(crate) mod redefinition;
pub(crate) mod request;
pub(crate) mod score;
pub(crate) mod set;
pub(crate) mod survey;
pub(crate) mod text;
pub(crate) mod vector;
