//! The query syntax tree.
//!
//! It is fully resolved: parameters are substituted, words are lowercased and stemmed as in
//! documents, tags are normalized for their field, and each leaf lists its fields. In dialect 1, an
//! unknown field or one of the wrong type matches nothing and adds a note. Other dialects reject
//! it.

use std::sync::Arc;

/// A whole query: `filter`, or `filter=>[KNN k @field $blob AS name]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Query {
    /// The matching documents, or the pre-filter for `knn`.
    pub(crate) root: Node,
    /// The nearest-neighbour clause, if any.
    pub(crate) knn: Option<Knn>,
    /// Hints on why the query may match nothing. FT.EXPLAIN prints them.
    pub(crate) notes: Vec<String>,
}

/// A query node with its attributes `=>{$weight: 2; $slop: 1; $inorder: true}`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    /// The node's condition.
    pub(crate) kind: NodeKind,
    /// The text fields to search; `None` means all. Applies to [`NodeKind::Word`] through
    /// [`NodeKind::Phrase`]; other kinds name their own field. An empty list, as from `@a:(@b:word)`,
    /// matches nothing.
    pub(crate) fields: Option<Arc<[Vec<u8>]>>,
    /// Score multiplier; 1 by default.
    pub(crate) weight: f64,
    /// Maximum intervening words in a [`NodeKind::And`]. `None` defers to the command's SLOP.
    pub(crate) slop: Option<u32>,
    /// Whether the words of a [`NodeKind::And`] must appear in order. `None` defers to the command's
    /// INORDER.
    pub(crate) in_order: Option<bool>,
}

impl Node {
    /// Creates a node over all fields, without attributes.
    pub(crate) fn new(kind: NodeKind) -> Self {
        Self { kind, fields: None, weight: 1.0, slop: None, in_order: None }
    }
}

/// A query node's condition.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NodeKind {
    /// `*`: every document.
    All,
    /// Matches nothing, for example because the query has only stop words.
    Nothing,
    /// Matches the word or, if `stem` is set, the stem and any word with that stem. An empty word
    /// matches an empty text (INDEXEMPTY).
    Word {
        /// The word, in lower case.
        word: Vec<u8>,
        /// Its stem, without the marker byte; `None` for a verbatim match.
        stem: Option<Vec<u8>>,
    },
    /// `hel*`: words with this prefix.
    Prefix(Vec<u8>),
    /// `*llo`: words with this suffix.
    Suffix(Vec<u8>),
    /// `*ell*`: words containing this.
    Infix(Vec<u8>),
    /// `w'h?l*'`: words that match the whole pattern. `?` matches one character, `*` any number.
    Wildcard(Vec<u8>),
    /// `%helo%`: words within Levenshtein `distance` (1 to 3).
    Fuzzy {
        /// The word, in lower case.
        word: Vec<u8>,
        /// Maximum edit distance.
        distance: u8,
    },
    /// `"hello world"`: consecutive unstemmed words. At least one.
    Phrase(Vec<Vec<u8>>),
    /// The intersection of two or more clauses.
    And(Vec<Node>),
    /// The union of two or more clauses.
    Or(Vec<Node>),
    /// Documents that the clause does not match.
    Not(Box<Node>),
    /// Matches every document, but those that match the clause score higher.
    Optional(Box<Node>),
    /// `@field:{a | b*}`: any of these tags.
    Tags {
        /// The name of the field.
        field: Vec<u8>,
        /// The tags. At least one.
        values: Vec<TagValue>,
    },
    /// `@field:[1 (2]`: numbers between two bounds.
    Range {
        /// The name of the field.
        field: Vec<u8>,
        /// The lower bound.
        min: Bound,
        /// The upper bound.
        max: Bound,
    },
    /// `@field:[lon lat 5 km]`: points within a radius.
    Geo {
        /// The name of the field.
        field: Vec<u8>,
        /// Degrees east.
        lon: f64,
        /// Degrees north.
        lat: f64,
        /// The radius, in `unit`.
        radius: f64,
        /// The unit of the distance.
        unit: DistanceUnit,
    },
    /// `ismissing(@field)`: documents without the field.
    Missing {
        /// The name of the field.
        field: Vec<u8>,
    },
    /// `@field:[VECTOR_RANGE 0.5 $blob]`: vectors within a radius of the query vector.
    VectorRange {
        /// The name of the field.
        field: Vec<u8>,
        /// Maximum distance, in the field's metric.
        radius: f64,
        /// The vector as the client sent it.
        blob: Vec<u8>,
        /// The name of the vector's parameter.
        param: Vec<u8>,
        /// `$yield_distance_as`: the distance's name in the reply.
        distance_as: Option<Vec<u8>>,
        /// Approximate search options, ignored by exact search.
        effort: AnnOptions,
    },
}

/// A tag pattern, lowercased unless the field is case-sensitive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TagValue {
    /// Exactly this tag.
    Exact(Vec<u8>),
    /// Tags with this prefix.
    Prefix(Vec<u8>),
    /// Tags with this suffix.
    Suffix(Vec<u8>),
    /// Tags containing this.
    Infix(Vec<u8>),
    /// Tags that match the whole pattern.
    Wildcard(Vec<u8>),
}

/// One end of a numeric range. Infinite if that end is unbounded, and never NaN.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Bound {
    /// The bound's value.
    pub(crate) value: f64,
    /// Whether the range includes `value`.
    pub(crate) inclusive: bool,
}

/// A unit of distance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DistanceUnit {
    Metres,
    Kilometres,
    Miles,
    Feet,
}

impl DistanceUnit {
    /// Parses a unit's abbreviation, ignoring case.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let all = [Self::Metres, Self::Kilometres, Self::Miles, Self::Feet];
        all.into_iter().find(|unit| name.eq_ignore_ascii_case(unit.name().as_bytes()))
    }

    /// Returns the unit's abbreviation.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Metres => "m",
            Self::Kilometres => "km",
            Self::Miles => "mi",
            Self::Feet => "ft",
        }
    }

    /// Returns the unit's length in metres, as in GEOSEARCH.
    pub(crate) fn metres(self) -> f64 {
        match self {
            Self::Metres => 1.0,
            Self::Kilometres => 1000.0,
            Self::Miles => 1609.34,
            Self::Feet => 0.3048,
        }
    }
}

/// `[KNN k @field $blob AS name]`: the nearest vectors among the documents that match.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Knn {
    /// The name of the field.
    pub(crate) field: Vec<u8>,
    /// Number of nearest documents to return.
    pub(crate) k: u64,
    /// The vector as the client sent it.
    pub(crate) blob: Vec<u8>,
    /// The name of the vector's parameter.
    pub(crate) param: Vec<u8>,
    /// The distance's name in the reply; `__FIELD_score` by default.
    pub(crate) distance_as: Vec<u8>,
    /// Approximate search options, ignored by exact search.
    pub(crate) effort: AnnOptions,
}

/// A query's options for searching an approximate index.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AnnOptions {
    /// `EF_RUNTIME`: how many candidates an HNSW index keeps.
    pub(crate) ef_runtime: Option<u64>,
    /// `EPSILON`: how far beyond its radius a range search looks.
    pub(crate) epsilon: Option<f64>,
    /// `SEARCH_WINDOW_SIZE`: how many candidates an SVS-VAMANA index keeps.
    pub(crate) search_window_size: Option<u64>,
    /// `BATCH_SIZE`: the number of vectors fetched per batch before filtering.
    pub(crate) batch_size: Option<u64>,
    /// `HYBRID_POLICY`: how the filter is combined with the vector search.
    pub(crate) policy: Option<HybridPolicy>,
}

/// How a KNN search applies its filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HybridPolicy {
    /// `ADHOC_BF`: compare the vectors of all documents that match the filter.
    AdHoc,
    /// `BATCHES`: fetch the nearest vectors in batches and filter them.
    Batches,
}
