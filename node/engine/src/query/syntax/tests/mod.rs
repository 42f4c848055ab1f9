//! Tests of the query parser.

mod client_queries;
mod dialects;
mod errors;
mod recorded;

use std::collections::BTreeMap;

use super::ast::Query;
use super::explain::explain;
use super::schema::{Field, FieldKind, Schema};
use super::{Dialect, ParseOptions, parse};
use crate::query::text::tags::TagRules;
use crate::query::text::terms::Analysis;

/// A test schema that maps names to fields.
#[derive(Default)]
struct Fields(BTreeMap<Vec<u8>, Field>);

impl Schema for Fields {
    fn field(&self, name: &[u8]) -> Option<Field> {
        self.0.get(name).copied()
    }

    fn stems(&self) -> bool {
        self.0.values().any(|field| field.kind == FieldKind::Text { stemmed: true })
    }
}

impl Fields {
    fn with(mut self, name: &str, kind: FieldKind) -> Self {
        let field = Field { kind, indexes_empty: false, indexes_missing: false };
        self.0.insert(name.as_bytes().to_vec(), field);
        self
    }

    /// The default test schema: `t` and `body` are text, `plain` is unstemmed text, and `tag`, `n`,
    /// `g` and `v` are tag, numeric, geo and vector fields. `full` and `all` index empty and
    /// missing values.
    fn sample() -> Self {
        let tags =
            |case_sensitive| FieldKind::Tag(TagRules { separator: Some(b','), case_sensitive });
        let mut fields = Self::default()
            .with("t", FieldKind::Text { stemmed: true })
            .with("body", FieldKind::Text { stemmed: true })
            .with("plain", FieldKind::Text { stemmed: false })
            .with("full", FieldKind::Text { stemmed: true })
            .with("tag", tags(false))
            .with("Case", tags(true))
            .with("all", tags(false))
            .with("n", FieldKind::Numeric)
            .with("g", FieldKind::Geo)
            .with("v", FieldKind::Vector);
        for name in ["full", "all"] {
            let field = fields.0.get_mut(name.as_bytes()).unwrap();
            (field.indexes_empty, field.indexes_missing) = (true, true);
        }
        fields
    }
}

/// Parses a query against the default schema, with the parameters `vector`, `r`, `k`, `word`, `id`
/// and `km`.
fn read(dialect: Dialect, text: &str) -> Result<Query, String> {
    read_with(&Fields::sample(), dialect, text)
}

/// Parses a query against the given schema.
fn read_with(fields: &Fields, dialect: Dialect, text: &str) -> Result<Query, String> {
    let params = [
        ("vector", "blob"),
        ("r", "0.5"),
        ("k", "7"),
        ("word", "Running"),
        ("id", "a-b|c"),
        ("km", "km"),
    ];
    let params = params.map(|(name, value)| (name.into(), value.into())).into();
    let request = ParseOptions {
        dialect,
        schema: fields,
        analysis: &Analysis::default(),
        params: &params,
        verbatim: false,
        in_fields: None,
    };
    parse(text.as_bytes(), request).map_err(|error| error.to_string())
}

/// Parses a query and formats its tree on one line, without notes.
fn tree(dialect: Dialect, text: &str) -> String {
    let query = read(dialect, text).unwrap_or_else(|error| panic!("{text}: {error}"));
    let printed = explain(&Query { notes: Vec::new(), ..query });
    printed.split_whitespace().collect::<Vec<_>>().join(" ")
}
