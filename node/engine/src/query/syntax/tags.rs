//! Tag filters: `@field:{a | b*}`.
//!
//! A tag is the literal text between braces and `|`, trimmed. Only `|`, `}`, `{`, `$` and `*` need
//! escaping or quoting.

use super::ast::{NodeKind, TagValue};
use super::error::{QueryError, quote};
use super::operands::NEEDS_INDEXEMPTY;
use super::parser::{Dialect, Parser};
use super::reader::is_blank;
use super::schema::FieldKind;
use crate::query::text::tags::TagRules;
use crate::query::text::tokenizer::is_escapable;

/// Fallback rules for fields that are not tag fields of the index.
const ANY: TagRules = TagRules { separator: None, case_sensitive: false };

impl Parser<'_> {
    /// Parses the `{...}` after a field name.
    pub(super) fn tags(&mut self, field: Vec<u8>) -> Result<NodeKind, QueryError> {
        self.reader.at += 1;
        self.expect_kind(&field, FieldKind::Tag(ANY))?;
        let found = self.request.schema.field(&field);
        let (rules, indexes_empty) = match found {
            Some(field) => match field.kind {
                FieldKind::Tag(rules) => (rules, field.indexes_empty),
                _ => (ANY, true),
            },
            None => (ANY, true),
        };
        let mut values = Vec::new();
        loop {
            self.reader.skip_blanks();
            let at = self.reader.at;
            let value = self.tag()?;
            if value == TagValue::Exact(Vec::new()) && !indexes_empty {
                return Err(QueryError::syntax(self.reader.text, at, NEEDS_INDEXEMPTY));
            }
            self.explain_tag(&field, &value, rules);
            values.push(value.map(|text| rules.case(text)));
            if self.reader.eat("}") {
                return Ok(NodeKind::Tags { field, values });
            }
            self.reader.expect("|", "expected `|` or `}` after the tag")?;
        }
    }

    /// Parses one tag, up to the next `|` or `}`.
    fn tag(&mut self) -> Result<TagValue, QueryError> {
        if self.begins_wildcard() {
            let pattern = self.pattern()?;
            self.reader.skip_blanks();
            if !matches!(self.reader.peek(), Some(b'|' | b'}')) {
                return Err(self.reader.error("expected `|` or `}` after the pattern w'...'"));
            }
            return Ok(TagValue::Wildcard(pattern));
        }
        let before = self.reader.eat("*");
        let (text, behind) = match self.quoted_tag() {
            Some(found) => found,
            None => self.plain_tag()?,
        };
        if text.is_empty() && (before || behind) {
            return Err(self.reader.error("expected at least one character beside `*`"));
        }
        Ok(match (before, behind) {
            (true, true) => TagValue::Infix(text),
            (true, false) => TagValue::Suffix(text),
            (false, true) => TagValue::Prefix(text),
            (false, false) => TagValue::Exact(text),
        })
    }

    /// Parses a quoted tag, and returns it with whether a `*` follows. Quotes that do not enclose
    /// the tag are literal, as in `'tis`.
    fn quoted_tag(&mut self) -> Option<(Vec<u8>, bool)> {
        if !matches!(self.reader.peek(), Some(b'"' | b'\'')) {
            return None;
        }
        let end = self.reader.closing_quote()?;
        let text = unescaped(&self.reader.text[self.reader.at + 1..end]);
        let mut behind = self.reader;
        behind.at = end + 1;
        let star = behind.eat("*");
        behind.skip_blanks();
        matches!(behind.peek(), Some(b'|' | b'}')).then(|| {
            self.reader = behind;
            (text, star)
        })
    }

    /// Parses an unquoted tag or a parameter, and returns it with whether a `*` follows.
    fn plain_tag(&mut self) -> Result<(Vec<u8>, bool), QueryError> {
        if self.reader.peek() == Some(b'$') && self.request.dialect > Dialect::One {
            self.reader.at += 1;
            let value = self.param()?;
            let star = self.reader.eat("*");
            self.reader.skip_blanks();
            return Ok((value, star));
        }
        let begin = self.reader.at;
        let mut star = None;
        loop {
            let at = self.reader.at;
            match self.reader.peek() {
                None => return Err(self.reader.error("expected `}` at the end of the tags")),
                Some(b'|' | b'}') => break,
                Some(b'\\') => {
                    let next = self.reader.text.get(at + 1);
                    self.reader.at += 1 + usize::from(next.is_some_and(|&next| is_escapable(next)));
                }
                Some(b'{') => return Err(self.reader.error("write \\{ for a brace within a tag")),
                Some(b'*') => {
                    star = Some(at);
                    self.reader.at += 1;
                    self.reader.skip_blanks();
                    if !matches!(self.reader.peek(), None | Some(b'|' | b'}')) {
                        let reason = "write \\* for a star within a tag, or w'a*b' for a pattern";
                        return Err(QueryError::syntax(self.reader.text, at, reason));
                    }
                }
                Some(_) => self.reader.at += 1,
            }
        }
        let written = trim_end(&self.reader.text[begin..star.unwrap_or(self.reader.at)]);
        if written.is_empty() {
            return Err(self.reader.error("expected a tag here; \"\" looks for empty ones"));
        }
        Ok((unescaped(written), star.is_some()))
    }

    /// Adds a note if the field can never contain this tag.
    fn explain_tag(&mut self, field: &[u8], value: &TagValue, rules: TagRules) {
        let text = value.text();
        if let Some(separator) = rules.separator.filter(|separator| text.contains(separator)) {
            let separator = char::from(separator);
            self.add_note(|| {
                let (field, tag) = (quote(field), quote(text));
                format!(
                    "No tag of `{field}` has a `{separator}`, since the field is split there: write \
                     `|` between the tags of `{tag}`, or define the field with another SEPARATOR."
                )
            });
        } else if matches!(value, TagValue::Exact(_)) && text.trim_ascii() != text {
            self.add_note(|| format!("No tag has blanks around it, as `{}` has.", quote(text)));
        }
    }
}

impl TagValue {
    /// Returns the text to match, without the `*` of a prefix, suffix or infix.
    pub(super) fn text(&self) -> &[u8] {
        match self {
            Self::Exact(text)
            | Self::Prefix(text)
            | Self::Suffix(text)
            | Self::Infix(text)
            | Self::Wildcard(text) => text,
        }
    }

    /// Transforms the text, keeping the match kind.
    fn map(&self, change: impl FnOnce(&[u8]) -> Vec<u8>) -> Self {
        let text = change(self.text());
        match self {
            Self::Exact(_) => Self::Exact(text),
            Self::Prefix(_) => Self::Prefix(text),
            Self::Suffix(_) => Self::Suffix(text),
            Self::Infix(_) => Self::Infix(text),
            Self::Wildcard(_) => Self::Wildcard(text),
        }
    }
}

/// Removes the backslashes that escape punctuation and whitespace.
fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match bytes.next_if(|&next| byte == b'\\' && is_escapable(next)) {
            Some(next) => plain.push(next),
            None => plain.push(byte),
        }
    }
    plain
}

/// Trims unescaped trailing whitespace.
fn trim_end(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., last] = text {
        let backslashes = rest.iter().rev().take_while(|&&byte| byte == b'\\').count();
        if !is_blank(*last) || backslashes % 2 == 1 {
            break;
        }
        text = rest;
    }
    text
}
