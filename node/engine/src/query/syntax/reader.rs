//! A cursor over query text.

use super::error::QueryError;
use crate::query::text::tokenizer::is_separator;

/// A position in a query's text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a> {
    pub(super) text: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Reader<'a> {
    /// Returns the unread text.
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// Returns the next byte without consuming it.
    pub(super) fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// The byte before the cursor.
    pub(super) fn previous(&self) -> Option<u8> {
        self.at.checked_sub(1).map(|at| self.text[at])
    }

    /// Consumes `token` if it is next.
    pub(super) fn eat(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token.as_bytes());
        if found {
            self.at += token.len();
        }
        found
    }

    /// Consumes `token`, or fails with the message `wanted`.
    pub(super) fn expect(&mut self, token: &str, wanted: &str) -> Result<(), QueryError> {
        if self.eat(token) { Ok(()) } else { Err(self.error(wanted)) }
    }

    /// Skips whitespace.
    pub(super) fn skip_blanks(&mut self) {
        self.at += self.rest().iter().take_while(|&&byte| is_blank(byte)).count();
    }

    /// Consumes bytes up to the next whitespace or any of `ends`.
    pub(super) fn take_until(&mut self, ends: &[u8]) -> &'a [u8] {
        let rest = self.rest();
        let ends = |byte: &u8| is_blank(*byte) || ends.contains(byte);
        let len = rest.iter().position(ends).unwrap_or(rest.len());
        self.at += len;
        &rest[..len]
    }

    /// Reads a name of letters, digits and underscores.
    pub(super) fn take_name(&mut self) -> &'a [u8] {
        let rest = self.rest();
        let len = rest.iter().take_while(|&&byte| byte != b'\\' && !is_separator(byte)).count();
        self.at += len;
        &rest[..len]
    }

    /// Returns the offset of the unescaped quote that closes the one at the cursor.
    pub(super) fn closing_quote(&self) -> Option<usize> {
        let quote = self.peek()?;
        let mut at = self.at + 1;
        loop {
            match *self.text.get(at)? {
                b'\\' => at += 2,
                byte if byte == quote => return Some(at),
                _ => at += 1,
            }
        }
    }

    /// Returns a syntax error at the cursor.
    pub(super) fn error(&self, reason: &str) -> QueryError {
        QueryError::syntax(self.text, self.at, reason)
    }
}

/// Whether `byte` is a space or a control character.
pub(super) fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte.is_ascii_control()
}
