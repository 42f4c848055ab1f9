//! Field filters: `@field:...`.

use super::ast::{Bound, Node, NodeKind};
use super::error::{QueryError, quote};
use super::parser::{Dialect, Group, Parser, known_fields};
use super::schema::FieldKind;
use crate::query::text::tokenizer::take_word;

impl Parser<'_> {
    /// Parses a clause that starts with `@`.
    pub(super) fn field_part(&mut self) -> Result<Option<Node>, QueryError> {
        let at = self.reader.at;
        let nests = self.request.dialect == Dialect::One;
        if self.in_field && !nests {
            return Err(self.reader.error("a field cannot appear inside another field's value"));
        }
        (self.field_at, self.reader.at) = (at, at + 1);
        let mut names = vec![self.field_name()?];
        while self.reader.eat("|") {
            self.reader.eat("@");
            names.push(self.field_name()?);
        }
        self.reader.skip_blanks();
        if let Some(comparison) = self.comparison(&names)? {
            return Ok(Some(comparison));
        }
        self.reader.expect(":", "expected `:` after the name of the field")?;
        self.reader.skip_blanks();
        let opening = self.reader.peek();
        if !matches!(opening, Some(b'{' | b'[')) {
            return self.in_fields(&names);
        }
        let field = names.swap_remove(0);
        if !names.is_empty() {
            let reason = "tags and ranges apply to one field: write (@a:{x} | @b:{x})";
            return Err(QueryError::syntax(self.reader.text, at, reason));
        }
        let kind = if opening == Some(b'{') { self.tags(field)? } else { self.range(field)? };
        Ok(Some(Node::new(kind)))
    }

    /// Parses a field name, in which punctuation must be escaped with a backslash.
    pub(super) fn field_name(&mut self) -> Result<Vec<u8>, QueryError> {
        let (name, len) = take_word(self.reader.rest());
        if len == 0 {
            return Err(self.reader.error("expected the name of a field after `@`"));
        }
        self.reader.at += len;
        Ok(name)
    }

    /// Parses a text clause restricted to these fields.
    fn in_fields(&mut self, names: &[Vec<u8>]) -> Result<Option<Node>, QueryError> {
        for name in names {
            self.expect_kind(name, FieldKind::Text { stemmed: true })?;
        }
        let (outer, names) = (self.fields.clone(), known_fields(names, self.request.schema));
        self.fields = Some(match &outer {
            Some(outer) => names.iter().filter(|name| outer.contains(name)).cloned().collect(),
            None => names,
        });
        let was_in_field = std::mem::replace(&mut self.in_field, true);
        let at = self.reader.at;
        let mut group = Group::default();
        let part = self.nested(|parser| match parser.request.dialect {
            Dialect::One => parser.signed_1(&mut group),
            _ => parser.signed_2(&mut group),
        })?;
        if group.star.is_some() {
            let reason =
                "`*` means all documents, not all that have a field: that is -ismissing(@field)";
            return Err(QueryError::syntax(self.reader.text, at, reason));
        }
        self.fields = outer;
        self.in_field = was_in_field;
        Ok(part)
    }

    /// Parses a comparison such as `@field>=5`, if present.
    fn comparison(&mut self, names: &[Vec<u8>]) -> Result<Option<Node>, QueryError> {
        const SIGNS: [&str; 6] = ["==", "!=", ">=", "<=", ">", "<"];
        let Some(sign) = SIGNS.into_iter().find(|sign| self.reader.eat(sign)) else {
            return Ok(None);
        };
        self.require_dialect_2("comparisons")?;
        let [field] = names else {
            return Err(self.reader.error("only one field can be compared at a time"));
        };
        self.reader.skip_blanks();
        let value = self.number(b")|]")?;
        self.expect_kind(field, FieldKind::Numeric)?;
        let (open, bound) = (Bound { value: f64::INFINITY, inclusive: true }, |inclusive| Bound {
            value,
            inclusive,
        });
        let lowest = Bound { value: f64::NEG_INFINITY, inclusive: true };
        let (min, max) = match sign {
            "==" | "!=" => (bound(true), bound(true)),
            ">=" => (bound(true), open),
            "<=" => (lowest, bound(true)),
            ">" => (bound(false), open),
            _ => (lowest, bound(false)),
        };
        let range = Node::new(NodeKind::Range { field: field.clone(), min, max });
        Ok(Some(if sign == "!=" { Node::new(NodeKind::Not(Box::new(range))) } else { range }))
    }

    /// Checks that the index has a field of this name and kind.
    pub(super) fn expect_kind(&mut self, name: &[u8], wanted: FieldKind) -> Result<(), QueryError> {
        let Some(field) = self.request.schema.field(name) else { return self.unknown_field(name) };
        if field.kind.name() == wanted.name() {
            return Ok(());
        }
        let form = match field.kind {
            FieldKind::Text { .. } => "word",
            FieldKind::Tag(_) => "{value}",
            FieldKind::Numeric => "[1 5]",
            FieldKind::Geo => "[longitude latitude 5 km]",
            FieldKind::Vector => "[VECTOR_RANGE 0.5 $vector]",
        };
        let (shown, kind) = (quote(name), field.kind.name());
        let reason = format!("`{shown}` is a {kind} field: write @{shown}:{form}");
        self.wrong_field(&format!("Expected a {} field", wanted.name()), name, &reason)
    }

    /// Handles a field that the index lacks.
    pub(super) fn unknown_field(&mut self, name: &[u8]) -> Result<(), QueryError> {
        let reason =
            format!("The index has no field `{}`; FT.INFO lists those that it has", quote(name));
        self.wrong_field("Unknown field", name, &reason)
    }

    /// An invalid field matches nothing in dialect 1. Other dialects reject it, since its negation
    /// would match everything.
    fn wrong_field(&mut self, fault: &str, name: &[u8], reason: &str) -> Result<(), QueryError> {
        if self.request.dialect > Dialect::One {
            return Err(QueryError::field(fault, name, self.field_at, reason));
        }
        self.add_note(|| format!("{reason}."));
        Ok(())
    }
}
