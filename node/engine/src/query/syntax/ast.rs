//! The syntax tree of a query, which the parser makes and the evaluation walks.
//!
//! Everything in it is ready for use. Parameters are put in, words are in lower case and stemmed as
//! those of documents are, tags are written as the field keeps them, and each leaf says by itself
//! which fields it looks at. In dialect 1 a field that the index lacks, or that holds something
//! else, matches nothing; the query's notes say so. The other dialects refuse it.

use std::sync::Arc;

/// A whole query: `filter`, or `filter=>[KNN k @field $blob AS name]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Query {
    /// Which documents match. With `knn`: among which documents the nearest are looked for.
    pub(crate) root: Node,
    /// The search for the nearest vectors, if the query asks for one.
    pub(crate) knn: Option<Knn>,
    /// Hints for a person who wonders why this query finds nothing. FT.EXPLAIN prints them.
    pub(crate) notes: Vec<String>,
}

/// One part of a query, with its attributes `=>{$weight: 2; $slop: 1; $inorder: true}`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    /// The condition that the part asks for.
    pub(crate) kind: Kind,
    /// The text fields in which words are looked for; `None` stands for all. It concerns the kinds
    /// from [`Kind::Word`] to [`Kind::Phrase`]; the others name their field themselves. An empty
    /// list matches nothing: `@a:(@b:word)` asks for a word that is in both and in neither.
    pub(crate) fields: Option<Arc<[Vec<u8>]>>,
    /// By how much the score of the part is multiplied; 1 unless given.
    pub(crate) weight: f64,
    /// How many words may stand between those of an [`Kind::And`]; `None` if that was not said
    /// here. Then the SLOP of the command decides, if it has one.
    pub(crate) slop: Option<u32>,
    /// Whether the words of an [`Kind::And`] must stand in this order; `None` if that was not said
    /// here. Then the INORDER of the command decides.
    pub(crate) in_order: Option<bool>,
}

impl Node {
    /// A part in all fields, without attributes.
    pub(crate) fn new(kind: Kind) -> Self {
        Self { kind, fields: None, weight: 1.0, slop: None, in_order: None }
    }
}

/// The condition that a part of a query asks for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Kind {
    /// `*`: every document.
    All,
    /// No document, for instance because the query has nothing but stop words.
    Nothing,
    /// A word. A document matches that has the word itself or, if `stem` is given, any word with
    /// this stem, or the stem as a word. An empty word stands for an empty text (INDEXEMPTY).
    Word {
        /// The word, in lower case.
        word: Vec<u8>,
        /// Its stem, without any mark; `None` where words are to be taken as they stand.
        stem: Option<Vec<u8>>,
    },
    /// `hel*`: words that begin so.
    Prefix(Vec<u8>),
    /// `*llo`: words that end so.
    Suffix(Vec<u8>),
    /// `*ell*`: words that have this inside.
    Infix(Vec<u8>),
    /// `w'h?l*'`: words that fit the whole pattern; `?` is one character, `*` any number of them.
    Wildcard(Vec<u8>),
    /// `%helo%`: words at most `distance` insertions, deletions or exchanges away (1 to 3).
    Fuzzy {
        /// The word, in lower case.
        word: Vec<u8>,
        /// How many changes are allowed.
        distance: u8,
    },
    /// `"hello world"`: these words one behind the other, none of them stemmed. At least one.
    Phrase(Vec<Vec<u8>>),
    /// All of the parts. At least two.
    And(Vec<Node>),
    /// Any of the parts. At least two.
    Or(Vec<Node>),
    /// Documents that the part does not match.
    Not(Box<Node>),
    /// Every document; those that the part matches score higher.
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
    /// `@field:[lon lat 5 km]`: places at most this far away.
    Geo {
        /// The name of the field.
        field: Vec<u8>,
        /// Degrees east.
        lon: f64,
        /// Degrees north.
        lat: f64,
        /// The greatest distance, in `unit`.
        radius: f64,
        /// The unit of the distance.
        unit: Unit,
    },
    /// `ismissing(@field)`: documents without the field.
    Missing {
        /// The name of the field.
        field: Vec<u8>,
    },
    /// `@field:[VECTOR_RANGE 0.5 $blob]`: vectors at most this far away.
    VectorRange {
        /// The name of the field.
        field: Vec<u8>,
        /// The greatest distance, in the metric of the field.
        radius: f64,
        /// The vector as the client sent it.
        blob: Vec<u8>,
        /// The name of the parameter that it came as.
        param: Vec<u8>,
        /// `$yield_distance_as`: under which name the distance is part of the reply.
        distance_as: Option<Vec<u8>>,
        /// How thoroughly an approximate index looks. Exact search needs none of it.
        effort: Effort,
    },
}

/// One tag of a filter, written as the field keeps its tags: in lower case unless the field
/// distinguishes cases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TagValue {
    /// This tag.
    Exact(Vec<u8>),
    /// Tags that begin so.
    Prefix(Vec<u8>),
    /// Tags that end so.
    Suffix(Vec<u8>),
    /// Tags that have this inside.
    Infix(Vec<u8>),
    /// Tags that fit the whole pattern.
    Wildcard(Vec<u8>),
}

/// One end of a range of numbers; infinite where the range is open. Never NaN.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Bound {
    /// The number.
    pub(crate) value: f64,
    /// Whether the number itself is part of the range.
    pub(crate) inclusive: bool,
}

/// A unit of distance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Metres,
    Kilometres,
    Miles,
    Feet,
}

impl Unit {
    /// The unit of this abbreviation, in any case.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let all = [Self::Metres, Self::Kilometres, Self::Miles, Self::Feet];
        all.into_iter().find(|unit| name.eq_ignore_ascii_case(unit.name().as_bytes()))
    }

    /// Its abbreviation.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Metres => "m",
            Self::Kilometres => "km",
            Self::Miles => "mi",
            Self::Feet => "ft",
        }
    }

    /// How many metres it has, as GEOSEARCH counts them.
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
    /// How many documents are wanted.
    pub(crate) k: u64,
    /// The vector as the client sent it.
    pub(crate) blob: Vec<u8>,
    /// The name of the parameter that it came as.
    pub(crate) param: Vec<u8>,
    /// Under which name the distance is part of the reply: `__FIELD_score` unless given.
    pub(crate) distance_as: Vec<u8>,
    /// How thoroughly an approximate index looks. Exact search needs none of it.
    pub(crate) effort: Effort,
}

/// A query's options for searching an approximate index.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Effort {
    /// `EF_RUNTIME`: how many candidates an HNSW index keeps.
    pub(crate) ef_runtime: Option<u64>,
    /// `EPSILON`: how far beyond its bound a search by distance looks.
    pub(crate) epsilon: Option<f64>,
    /// `SEARCH_WINDOW_SIZE`: how many candidates an SVS-VAMANA index keeps.
    pub(crate) search_window_size: Option<u64>,
    /// `BATCH_SIZE`: how many vectors are taken at a time and then filtered.
    pub(crate) batch_size: Option<u64>,
    /// `HYBRID_POLICY`: how filter and vectors are combined.
    pub(crate) policy: Option<HybridPolicy>,
}

/// How a search for the nearest vectors regards the filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HybridPolicy {
    /// `ADHOC_BF`: compare the vectors of all documents that match the filter.
    AdHoc,
    /// `BATCHES`: take near vectors in batches and filter them.
    Batches,
}
