//! The parts of an index's schema that affect parsing.

use crate::query::text::synonyms::Synonyms;
use crate::query::text::tags::TagRules;

/// An index's fields, looked up by the names that queries use.
pub(crate) trait Schema {
    /// Returns the field called `name`, if any.
    fn field(&self, name: &[u8]) -> Option<Field>;

    /// Whether unqualified words are stemmed, that is, whether any text field lacks NOSTEM.
    fn stems(&self) -> bool;

    /// Returns the index's synonyms.
    fn synonyms(&self) -> Synonyms<'_> {
        Synonyms::default()
    }
}

/// A field of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    /// The field's type.
    pub(crate) kind: FieldKind,
    /// INDEXEMPTY: whether empty strings and tags are searchable.
    pub(crate) indexes_empty: bool,
    /// INDEXMISSING: whether queries can find documents that lack the field.
    pub(crate) indexes_missing: bool,
}

/// The type of a field's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldKind {
    /// A full-text field.
    Text {
        /// Whether words also match by stem. False for NOSTEM.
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
    /// Returns the type's keyword in FT.CREATE.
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
