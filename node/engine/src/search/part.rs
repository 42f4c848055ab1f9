//! One shard's part of an answer, and the question that asks for it.

mod wire;

use std::collections::BTreeSet;

pub(crate) use wire::{decode, encode};

use super::score::Counts;
use crate::index::elements::State;
use crate::index::postings::Number;
use crate::query::expression::Value;
use crate::query::pipeline::Row;

/// The circumstances of a request, which its own arguments do not tell.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Question {
    /// The patterns of the keys that the client may read; `None` where it may read all.
    pub(crate) readable: Option<Vec<Vec<u8>>>,
    /// Other shards have documents of the index, too.
    pub(crate) is_shared: bool,
    /// The counts of all shards, once they are known.
    pub(crate) counts: Option<Counts>,
}

/// A shard's answer to a question.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Part {
    /// The units of the database that it answers for: the first and the last of each run.
    pub(crate) units: Vec<(u16, u16)>,
    /// The definition of the index as it is kept there.
    pub(crate) definition: Vec<u8>,
    pub(crate) body: Body,
}

/// The kinds of answers.
#[derive(Debug, Default, PartialEq)]
pub(crate) enum Body {
    /// The shard has no keys of the database.
    #[default]
    Nothing,
    /// The index covers keys that the client may not read.
    Denied,
    /// Scores decide, so the shard needs the counts of all shards. These are its own.
    Counts(Counts),
    Facts(Facts),
    Tags(Vec<Vec<u8>>),
    Found(Found),
}

/// The figures of FT.INFO.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Facts {
    pub(crate) name: Vec<u8>,
    pub(crate) aliases: Vec<Vec<u8>>,
    pub(crate) state: State,
    /// Keys of the database, in the index or not.
    pub(crate) keys: u64,
    pub(crate) elements: u64,
    pub(crate) vectors: u64,
    pub(crate) bytes: u64,
    /// The reason why a document was left out last, and its key.
    pub(crate) left_out: Option<(Vec<u8>, Vec<u8>)>,
}

/// The documents of one shard that may be in the reply.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Found {
    /// The number of documents that match.
    pub(crate) total: u64,
    /// The `k` of a KNN: only so many of all shards' documents count.
    pub(crate) nearest: Option<u64>,
    pub(crate) highest_score: f64,
    pub(crate) hits: Vec<Hit>,
    /// FT.HYBRID: the documents that its vector has found.
    pub(crate) neighbours: Vec<Hit>,
    /// Properties that stand for numbers though they are text.
    pub(crate) numeric: BTreeSet<Vec<u8>>,
    /// Sort keys that are numbers are marked as such: RediSearch does that for JSON, SORTABLE fields and RETURN.
    pub(crate) marks_numbers: bool,
    /// FT.PROFILE: the query as it was understood, and the elements that were looked at.
    pub(crate) plan: Vec<u8>,
    pub(crate) work: u64,
}

/// A document that was found.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Hit {
    pub(crate) key: Vec<u8>,
    pub(crate) number: Number,
    pub(crate) score: f64,
    pub(crate) distance: f64,
    pub(crate) sort_key: Value,
    pub(crate) properties: Row,
}
