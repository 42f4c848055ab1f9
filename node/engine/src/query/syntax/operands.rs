//! Primary operands: words, phrases, patterns and parentheses.

use super::ast::{Node, NodeKind};
use super::error::{QueryError, quote};
use super::parser::{Dialect, Group, Parser};
use super::reader::is_blank;
use super::schema::FieldKind;
use super::words::MatchMode;
use crate::query::text::tokenizer::{is_separator, normal_form, take_word};

impl Parser<'_> {
    /// Skips separators that have no syntactic meaning.
    pub(super) fn skip_ignored(&mut self) {
        while let Some(byte) = self.reader.peek() {
            let ignored = match byte {
                b',' | b'.' | b'/' | b'!' | b'#' | b'^' | b'&' | b'+' | b'<' | b'>' | b'?'
                | b'`' => true,
                b'=' => !self.reader.rest().starts_with(b"=>"),
                b'\'' => !self.opens_quotation(),
                // `gpt-4` and `2024-05-01` are several words, as in documents.
                b'-' => self.follows_word() && self.digit_follows(),
                _ => is_blank(byte),
            };
            if !ignored {
                break;
            }
            self.reader.at += 1;
        }
    }

    /// Skips separators and returns whether the sequence ends.
    pub(super) fn ends_sequence(&mut self) -> bool {
        self.skip_ignored();
        matches!(self.reader.peek(), None | Some(b')' | b'|'))
            || self.reader.rest().starts_with(b"=>")
    }

    /// Whether a word ends immediately before the cursor.
    pub(super) fn follows_word(&self) -> bool {
        self.reader.previous().is_some_and(|byte| !is_separator(byte))
    }

    fn digit_follows(&self) -> bool {
        self.reader.rest().get(1).is_some_and(u8::is_ascii_digit)
    }

    /// Whether a negative number starts at the cursor.
    pub(super) fn begins_number(&self) -> bool {
        self.reader.peek() == Some(b'-') && self.digit_follows()
    }

    /// Whether the `'` at the cursor opens a quotation rather than being an apostrophe.
    fn opens_quotation(&self) -> bool {
        !self.follows_word() && self.reader.closing_quote().is_some()
    }

    /// Whether a word without a trailing `*` starts at the cursor.
    pub(super) fn begins_plain_word(&self) -> bool {
        let rest = self.reader.rest();
        if self.begins_number() {
            return true;
        }
        let len = take_word(rest).1;
        len > 0 && rest.get(len) != Some(&b'*')
    }

    /// Parses a clause and its attributes. `None` for a stop word.
    pub(super) fn part(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        self.count_part()?;
        let part = match self.reader.peek() {
            Some(b'(') => self.brackets()?,
            Some(b'"' | b'\'') => self.phrase()?,
            Some(b'@') => self.field_part()?,
            Some(b'*') if self.is_star() => {
                group.star = Some(self.reader.at);
                self.reader.at += 1;
                Some(Node::new(NodeKind::All))
            }
            Some(b'*' | b'$') => self.affixed()?,
            Some(b'%') => self.fuzzy()?,
            Some(b'w') if self.begins_wildcard() => Some(self.wildcard()?),
            Some(byte) if !is_separator(byte) || self.begins_number() => match self.missing()? {
                Some(missing) => Some(missing),
                None if self.begins_plain_word() => self.word()?,
                None => self.affixed()?,
            },
            other => return Err(self.unexpected(other)),
        };
        self.attributes(part)
    }

    fn unexpected(&self, byte: Option<u8>) -> QueryError {
        let Some(byte) = byte else {
            return self.reader.error("the query ends where a word or a filter was expected");
        };
        let byte = char::from(byte);
        self.reader.error(&match byte {
            ')' => "expected a word or a filter before the closing bracket".to_owned(),
            '|' => "expected a word or a filter on both sides of `|`".to_owned(),
            '=' => "expected a word or a filter before `=>`".to_owned(),
            '{' | '[' => format!("`{byte}` opens the value of a field: write @field:{byte}"),
            _ => format!("expected a word or a filter; write \\{byte} to look for `{byte}`"),
        })
    }

    /// Parses `( ... )`.
    pub(super) fn brackets(&mut self) -> Result<Option<Node>, QueryError> {
        let opened = self.reader.at;
        self.reader.at += 1;
        let (node, _) = self.nested(Self::group)?;
        if self.reader.rest().starts_with(b"=>") {
            return Err(self.reader.error("a KNN clause must follow the whole filter"));
        }
        self.reader.expect(")", &format!("expected `)` for the bracket at offset {opened}"))?;
        Ok(node)
    }

    /// Whether the `*` at the cursor stands alone.
    fn is_star(&self) -> bool {
        match self.reader.rest().get(1) {
            None | Some(b')' | b'|' | b'=') => true,
            Some(&byte) => is_blank(byte),
        }
    }

    /// Parses a plain word. Returns `None` for a stop word.
    pub(super) fn word(&mut self) -> Result<Option<Node>, QueryError> {
        self.count_part()?;
        let text = self.reader.rest();
        let signed = self.begins_number();
        // Escaping a digit stops a preceding sign from becoming part of the number.
        let marked = text[0] == b'\\' && text.get(1).is_some_and(u8::is_ascii_digit);
        let begin = usize::from(signed || marked);
        let (mut word, len) = take_word(&text[begin..]);
        self.reader.at += begin + len;
        let written = &text[..begin + len];
        if signed {
            word.insert(0, b'-');
            self.add_note(|| {
                let (number, digits) = (quote(written), quote(&written[1..]));
                format!(
                    "`{number}` is looked for as a word with its sign, and texts have such words \
                     only behind a backslash. Write -\\{digits} to leave out documents with \
                     {digits}."
                )
            });
        } else if word.len() < len {
            self.add_note(|| {
                format!(
                    "`{}` is looked for as one word. Only texts that have the backslash, too, have \
                     such a word; others are split there.",
                    quote(written)
                )
            });
        }
        self.word_node(&word, MatchMode::Whole)
    }

    /// Parses a quoted phrase. `None` if it has only stop words.
    fn phrase(&mut self) -> Result<Option<Node>, QueryError> {
        let Some(end) = self.reader.closing_quote() else {
            let reason = "unterminated quote; write \\\" to look for the character";
            return Err(self.reader.error(reason));
        };
        let text = &self.reader.text[self.reader.at + 1..end];
        if text.is_empty() {
            return self.empty_text(end + 1).map(Some);
        }
        self.reader.at = end + 1;
        let mut words = Vec::new();
        for word in self.request.analysis.words(text) {
            self.count_part()?;
            words.push(word);
        }
        if words.len() == 1 && self.request.dialect == Dialect::One {
            return Ok(words.pop().map(|word| self.node(NodeKind::Word { word, stem: None })));
        }
        Ok((!words.is_empty()).then(|| self.node(NodeKind::Phrase(words))))
    }

    /// Parses `""`, which matches present but empty fields. The quotation ends at `end`.
    fn empty_text(&mut self, end: usize) -> Result<Node, QueryError> {
        let Some(fields) = self.fields.clone() else {
            self.reader.at = end;
            self.add_note(|| "`\"\"` without a field finds nothing: write @field:\"\".".to_owned());
            return Ok(self.node(NodeKind::Nothing));
        };
        let texts: Vec<_> = fields
            .iter()
            .filter_map(|name| self.request.schema.field(name))
            .filter(|field| matches!(field.kind, FieldKind::Text { .. }))
            .collect();
        if !texts.is_empty() && !texts.iter().any(|field| field.indexes_empty) {
            return Err(self.reader.error(NEEDS_INDEXEMPTY));
        }
        self.reader.at = end;
        Ok(self.node(NodeKind::Word { word: Vec::new(), stem: None }))
    }

    /// Parses `pre*`, `*suf` or `*in*` around a word or parameter, or a bare parameter.
    fn affixed(&mut self) -> Result<Option<Node>, QueryError> {
        let before = self.reader.eat("*");
        let word = self.word_or_param()?;
        let behind = self.reader.eat("*");
        self.word_node(&word, MatchMode::Starred { before, behind })
    }

    /// Parses a literal word, or a parameter as a single word.
    fn word_or_param(&mut self) -> Result<Vec<u8>, QueryError> {
        if self.reader.peek() == Some(b'$') {
            self.require_dialect_2("parameters")?;
            self.reader.at += 1;
            let value = self.param()?;
            if value.iter().any(|&byte| is_separator(byte)) {
                self.add_note(|| {
                    format!(
                        "The parameter `{}` is looked for as one word, and texts are split at its \
                         blanks and punctuation. Write its words into the query.",
                        quote(&value)
                    )
                });
            }
            return Ok(value);
        }
        let (word, len) = take_word(self.reader.rest());
        if len == 0 {
            return Err(self.reader.error("expected a word here"));
        }
        self.reader.at += len;
        Ok(word)
    }

    /// Parses a fuzzy term, from `%word%` to `%%%word%%%`.
    fn fuzzy(&mut self) -> Result<Option<Node>, QueryError> {
        let signs = self.reader.rest().iter().take_while(|&&byte| byte == b'%').count();
        if signs > 3 {
            return Err(self.reader.error("at most three changes are allowed: %%%word%%%"));
        }
        self.reader.at += signs;
        let word = self.word_or_param()?;
        let signs_behind = &"%%%"[..signs];
        let reason =
            format!("expected `{signs_behind}` after the word; write \\% for the character");
        self.reader.expect(signs_behind, &reason)?;
        self.word_node(&word, MatchMode::Fuzzy(signs as u8))
    }

    /// Whether `w'...'` starts at the cursor.
    pub(super) fn begins_wildcard(&self) -> bool {
        let mut quotation = self.reader;
        self.request.dialect > Dialect::One && quotation.eat("w'") && {
            quotation.at -= 1;
            quotation.closing_quote().is_some_and(|end| end > quotation.at + 1)
        }
    }

    /// Parses `w'...'`.
    fn wildcard(&mut self) -> Result<Node, QueryError> {
        let pattern = self.pattern()?;
        Ok(self.node(NodeKind::Wildcard(normal_form(&pattern))))
    }

    /// Parses the pattern inside `w'...'`, keeping its wildcard escapes. The caller must have
    /// checked that the closing quote exists.
    pub(super) fn pattern(&mut self) -> Result<Vec<u8>, QueryError> {
        self.reader.at += 1;
        let end = self.reader.closing_quote().unwrap_or(self.reader.text.len());
        let written = &self.reader.text[self.reader.at + 1..end];
        self.reader.at = end + 1;
        let param = written.strip_prefix(b"$").and_then(|name| self.request.params.get(name));
        if let Some(value) = param {
            return self.take_param(value);
        }
        let mut pattern = Vec::with_capacity(written.len());
        let mut bytes = written.iter().copied().peekable();
        while let Some(byte) = bytes.next() {
            match bytes.peek() {
                Some(b'\'') if byte == b'\\' => {}
                Some(&next) if byte == b'\\' => {
                    pattern.extend([byte, next]);
                    bytes.next();
                }
                _ => pattern.push(byte),
            }
        }
        Ok(pattern)
    }

    /// Parses `ismissing(@field)`, if present.
    fn missing(&mut self) -> Result<Option<Node>, QueryError> {
        const NAME: &[u8] = b"ismissing";
        let mut ahead = self.reader;
        let is_name = ahead.take_name().eq_ignore_ascii_case(NAME);
        ahead.skip_blanks();
        if !is_name || !ahead.eat("(") || self.request.dialect == Dialect::One {
            return Ok(None);
        }
        self.reader = ahead;
        self.reader.skip_blanks();
        let at = self.reader.at;
        self.field_at = at;
        self.reader.expect("@", "expected a field: ismissing(@field)")?;
        let field = self.field_name()?;
        self.reader.skip_blanks();
        self.reader.expect(")", "expected `)` after the field of ismissing")?;
        match self.request.schema.field(&field) {
            Some(found) if !found.indexes_missing => {
                let reason = "ismissing needs a field that FT.CREATE defined with INDEXMISSING";
                return Err(QueryError::syntax(self.reader.text, at, reason));
            }
            Some(_) => {}
            None => self.unknown_field(&field)?,
        }
        Ok(Some(Node::new(NodeKind::Missing { field })))
    }

    /// Rejects the feature `what` in dialect 1.
    pub(super) fn require_dialect_2(&self, what: &str) -> Result<(), QueryError> {
        if self.request.dialect == Dialect::One {
            let reason = format!("{what} need DIALECT 2: add it to the command");
            return Err(self.reader.error(&reason));
        }
        Ok(())
    }

    /// Adds a note that a `-` directly after a word is a negation.
    pub(super) fn note_hyphen_negation(&mut self) {
        let rest = self.reader.rest();
        let word = &rest[..take_word(rest).1];
        if !word.is_empty() {
            self.add_note(|| {
                format!(
                    "The `-` before `{}` leaves out documents with that word. Put a blank in its \
                     place to look for both words.",
                    quote(word)
                )
            });
        }
    }
}

/// RediSearch's error for querying an empty string without INDEXEMPTY. Client libraries match on
/// it.
pub(super) const NEEDS_INDEXEMPTY: &str =
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";
