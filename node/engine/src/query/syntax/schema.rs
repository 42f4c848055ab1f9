//! The parts of an index's schema that affect parsing.

use crate::query::text::synonyms::Synonyms;
use crate::query::text::tags::TagRules;

/// The fields of an index, as queries name them.
pub(crate) trait Schema {
    /// The field of this name, if the index has one.
    fn field(&self, name: &[u8]) -> Option<Field>;

    /// Whether unqualified words are stemmed, that is, whether any text field lacks NOSTEM.
    fn stems(&self) -> bool;

    /// Its synonyms.
    fn synonyms(&self) -> Synonyms<'_> {
        Synonyms::default()
    }
}

/// A field of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    /// The type of its values.
    pub(crate) kind: FieldKind,
    /// INDEXEMPTY: whether empty texts and tags can be looked for.
    pub(crate) indexes_empty: bool,
    /// INDEXMISSING: whether documents without the field can be looked for.
    pub(crate) indexes_missing: bool,
}

/// The type of a field's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldKind {
    /// Words. `stemmed` is false for NOSTEM.
    Text {
        /// Whether words are found by their stem, too.
        stemmed: bool,
    },
    /// Tags.
    Tag(TagRules),
    /// Numbers.
    Numeric,
    /// Geo points.
    Geo,
    /// Vectors.
    Vector,
}

impl FieldKind {
    /// Its name in FT.CREATE.
    pub(crate) fn name(self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag(_) => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector => "VECTOR",
        }
    }
}
