//! The per-shard search request and its partial result.

mod wire;

use std::collections::BTreeSet;

pub(crate) use wire::{decode, encode};

use super::score::CorpusStats;
use crate::index::incremental_update::IndexState;
use crate::index::postings::DocId;
use crate::query::expression::Value;
use crate::query::pipeline::Row;

/// Context sent to a shard along with the command's arguments.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ShardRequest {
    /// The ACL key patterns that the client may read, or `None` if it is unrestricted.
    pub(crate) readable: Option<Vec<Vec<u8>>>,
    /// Whether the index also has documents on other shards.
    pub(crate) is_shared: bool,
    /// Scoring statistics of all shards, once known.
    pub(crate) counts: Option<CorpusStats>,
}

/// A shard's partial result.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ShardResult {
    /// The inclusive unit ranges that the shard covered.
    pub(crate) units: Vec<(u16, u16)>,
    /// The shard's encoded index definition.
    pub(crate) definition: Vec<u8>,
    pub(crate) body: ResultBody,
}

/// The content of a partial result.
#[derive(Debug, Default, PartialEq)]
pub(crate) enum ResultBody {
    /// The shard has no keys of the database.
    #[default]
    NoKeys,
    /// The index covers keys that the client may not read.
    Denied,
    /// The shard's own statistics. It needs those of all shards before it can score.
    Counts(CorpusStats),
    Info(IndexInfo),
    Tags(Vec<Vec<u8>>),
    Found(SearchHits),
}

/// The statistics for FT.INFO.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct IndexInfo {
    pub(crate) name: Vec<u8>,
    pub(crate) aliases: Vec<Vec<u8>>,
    pub(crate) state: IndexState,
    /// Number of keys in the database, indexed or not.
    pub(crate) keys: u64,
    pub(crate) elements: u64,
    pub(crate) vectors: u64,
    pub(crate) bytes: u64,
    /// The last indexing error and its key.
    pub(crate) left_out: Option<(Vec<u8>, Vec<u8>)>,
}

/// One shard's candidate documents for the reply.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct SearchHits {
    /// The number of documents that match.
    pub(crate) total: u64,
    /// The `k` of a KNN query, which limits the merged result.
    pub(crate) nearest: Option<u64>,
    pub(crate) highest_score: f64,
    pub(crate) hits: Vec<Hit>,
    /// FT.HYBRID: the vector search's results.
    pub(crate) neighbours: Vec<Hit>,
    /// Properties that are numeric but stored as text.
    pub(crate) numeric: BTreeSet<Vec<u8>>,
    /// Whether the reply marks numeric sort keys as numbers. RediSearch does so for JSON, SORTABLE
    /// fields and RETURN.
    pub(crate) marks_numbers: bool,
    /// FT.PROFILE: the parsed query and the number of elements visited.
    pub(crate) plan: Vec<u8>,
    pub(crate) work: u64,
}

/// A matching document.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Hit {
    pub(crate) key: Vec<u8>,
    pub(crate) number: DocId,
    pub(crate) score: f64,
    pub(crate) distance: f64,
    pub(crate) sort_key: Value,
    pub(crate) properties: Row,
}
