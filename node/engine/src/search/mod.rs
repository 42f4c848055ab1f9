//! How FT.* commands are answered from the indexes.
//!
//! | step | module |
//! |---|---|
//! | Several shards come to the same definitions. | `survey`, `redefinition` |
//! | A command is read. | `request` |
//! | Each shard finds and scores its documents, and makes a `part` of them. | `evaluate`, `score`, `gather` |
//! | The parts of all shards become one reply. | `answer` |
//!
//! `inquiry` leads a node through the last two steps where it asks the shards by messages. `check` holds each
//! index against its keys.

pub(crate) mod answer;
pub(crate) mod check;
pub(crate) mod evaluate;
mod expired;
pub(crate) mod gather;
pub(crate) mod gone;
pub(crate) mod inquiry;
mod own;
pub(crate) mod part;
pub(crate) mod redefinition;
pub(crate) mod request;
pub(crate) mod score;
pub(crate) mod survey;
