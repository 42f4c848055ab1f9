//! Parser state and helpers shared across the grammar.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ast::{Node, NodeKind, Query};
use super::error::QueryError;
use super::reader::Reader;
use super::schema::Schema;
use crate::query::text::terms::Analysis;

/// Maximum query length, in bytes. Vectors and long lists of values are passed as parameters.
const MAX_LEN: usize = 1 << 20;

/// Maximum nesting depth of parentheses and prefix operators.
const MAX_DEPTH: usize = 100;

/// Maximum clauses per query.
const MAX_PARTS: usize = 50_000;

/// Maximum bytes substituted from parameters. A short query could otherwise repeat a large
/// parameter many times.
const MAX_PARAM_BYTES: usize = 64 << 20;

/// Maximum notes per query.
const MAX_NOTES: usize = 10;

/// The version of the query language that a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dialect {
    /// The default.
    One = 1,
    /// The dialect that client libraries use.
    Two,
    /// Like dialect 2, but replies contain whole JSON arrays.
    Three,
    /// Parsed like dialect 2.
    Four,
}

impl Dialect {
    /// Returns the dialect for a number from 1 to 4.
    pub(crate) fn numbered(number: u64) -> Option<Self> {
        [Self::One, Self::Two, Self::Three, Self::Four]
            .get(number.checked_sub(1)? as usize)
            .copied()
    }
}

/// The options with which a query is parsed.
#[derive(Clone, Copy)]
pub(crate) struct ParseOptions<'a> {
    /// DIALECT: the query language version.
    pub(crate) dialect: Dialect,
    /// The fields of the index.
    pub(crate) schema: &'a dyn Schema,
    /// The index's language and stop words, unless overridden by LANGUAGE or NOSTOPWORDS.
    pub(crate) analysis: &'a Analysis,
    /// PARAMS: parameter values by name.
    pub(crate) params: &'a BTreeMap<Vec<u8>, Vec<u8>>,
    /// VERBATIM: disables stemming.
    pub(crate) verbatim: bool,
    /// INFIELDS: the text fields that the whole query is limited to.
    pub(crate) in_fields: Option<&'a [Vec<u8>]>,
}

/// Parses a query.
pub(crate) fn parse(text: &[u8], request: ParseOptions<'_>) -> Result<Query, QueryError> {
    if text.len() > MAX_LEN {
        return Err(QueryError::semantic(format!(
            "The query has {} bytes, more than {MAX_LEN}: give long values as parameters (PARAMS)",
            text.len()
        )));
    }
    let mut parser = Parser {
        reader: Reader { text, at: 0 },
        request,
        fields: request.in_fields.map(|names| known_fields(names, request.schema)),
        field_at: 0,
        in_field: false,
        depth: 0,
        parts: 0,
        taken: 0,
        notes: Vec::new(),
    };
    let (root, knn) = parser.query()?;
    Ok(Query { root, knn, notes: parser.notes })
}

/// Drops unknown and duplicate field names, since every query word scans this list.
pub(super) fn known_fields(names: &[Vec<u8>], schema: &dyn Schema) -> Arc<[Vec<u8>]> {
    let mut seen = BTreeSet::new();
    names
        .iter()
        .filter(|name| schema.field(name).is_some() && seen.insert(*name))
        .cloned()
        .collect()
}

/// The query parser.
pub(super) struct Parser<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) request: ParseOptions<'a>,
    /// The text fields in scope; `None` means all.
    pub(super) fields: Option<Arc<[Vec<u8>]>>,
    /// Offset of the most recently parsed `@`.
    pub(super) field_at: usize,
    /// Whether the cursor is inside `@field:(...)`.
    pub(super) in_field: bool,
    pub(super) depth: usize,
    pub(super) parts: usize,
    pub(super) taken: usize,
    pub(super) notes: Vec<String>,
}

/// Parser state for one parenthesized group, or for the whole query.
#[derive(Default)]
pub(super) struct Group {
    /// Number of operands, including stop words.
    pub(super) operands: usize,
    /// Offset of a match-all `*`.
    pub(super) star: Option<usize>,
}

impl Parser<'_> {
    /// Parses up to the closing parenthesis or the end of the query. The node is `None` if there
    /// are only stop words.
    pub(super) fn group(&mut self) -> Result<(Option<Node>, Group), QueryError> {
        let mut group = Group::default();
        let node = match self.request.dialect {
            Dialect::One => self.sequence_1(&mut group)?,
            _ => self.union_2(&mut group)?,
        };
        match group.star {
            Some(at) if group.operands > 1 => {
                let reason = "`*` alone means all documents and cannot be combined; leave it out";
                Err(QueryError::syntax(self.reader.text, at, reason))
            }
            _ => Ok((node, group)),
        }
    }

    /// Calls `read` one nesting level deeper. Fails at the depth limit.
    pub(super) fn nested<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        if self.depth == MAX_DEPTH {
            let reason = format!("brackets and signs may be nested {MAX_DEPTH} deep, not deeper");
            return Err(self.reader.error(&reason));
        }
        self.depth += 1;
        let found = read(self);
        self.depth -= 1;
        found
    }

    /// Counts a clause against the limit.
    pub(super) fn count_part(&mut self) -> Result<(), QueryError> {
        self.parts += 1;
        if self.parts > MAX_PARTS {
            let reason = format!("a query has at most {MAX_PARTS} parts");
            return Err(self.reader.error(&reason));
        }
        Ok(())
    }

    /// Creates a node over the fields in scope.
    pub(super) fn node(&self, kind: NodeKind) -> Node {
        Node { fields: self.fields.clone(), ..Node::new(kind) }
    }

    /// Parses a parameter name after `$` and returns its value.
    pub(super) fn param(&mut self) -> Result<Vec<u8>, QueryError> {
        let name = self.reader.take_name();
        if name.is_empty() {
            return Err(self.reader.error("expected the name of a parameter after `$`"));
        }
        let Some(value) = self.request.params.get(name) else {
            let name = super::error::quote(name);
            return Err(QueryError::semantic(format!(
                "No such parameter `{name}`: give it with PARAMS, or write \\$ for the character"
            )));
        };
        self.take_param(value)
    }

    /// Copies a parameter's value, enforcing the substitution limit.
    pub(super) fn take_param(&mut self, value: &[u8]) -> Result<Vec<u8>, QueryError> {
        self.taken += value.len();
        if self.taken > MAX_PARAM_BYTES {
            return Err(self.reader.error("the query repeats its parameters too often"));
        }
        Ok(value.to_vec())
    }

    /// Adds a note on why the query may match nothing.
    pub(super) fn add_note(&mut self, note: impl FnOnce() -> String) {
        if self.notes.len() < MAX_NOTES {
            let note = note();
            if !self.notes.contains(&note) {
                self.notes.push(note);
            }
        }
    }
}

/// Builds an intersection. `None` if all clauses were stop words.
pub(super) fn all_of(mut parts: Vec<Node>, node: impl FnOnce(NodeKind) -> Node) -> Option<Node> {
    if parts.len() > 1 { Some(node(NodeKind::And(parts))) } else { parts.pop() }
}

/// Builds a union. `None` if all clauses were stop words.
pub(super) fn any_of(mut parts: Vec<Node>, node: impl FnOnce(NodeKind) -> Node) -> Option<Node> {
    if parts.len() > 1 { Some(node(NodeKind::Or(parts))) } else { parts.pop() }
}
