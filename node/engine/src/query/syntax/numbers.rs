//! Numeric literals and parameters in queries.

use super::ast::Bound;
use super::error::{QueryError, quote};
use super::parser::Parser;

impl Parser<'_> {
    /// Parses a number terminated by whitespace or one of `ends`. `$name` and `-$name` are
    /// parameters.
    pub(super) fn number(&mut self, ends: &[u8]) -> Result<f64, QueryError> {
        let at = self.reader.at;
        let negative = self.reader.eat("-");
        if !negative {
            self.reader.eat("+");
        }
        let text = if self.reader.eat("$") {
            self.require_dialect_2("parameters")?;
            self.param()?
        } else {
            let text = self.reader.take_until(ends);
            // Reject a second sign.
            if text.starts_with(b"-") || text.starts_with(b"+") {
                Vec::new()
            } else {
                text.to_vec()
            }
        };
        match parse_number(&text) {
            Some(number) => Ok(if negative { -number } else { number }),
            None => {
                let reason = format!("expected a number, not `{}`", quote(&text));
                Err(QueryError::syntax(self.reader.text, at, &reason))
            }
        }
    }

    /// Parses a range bound: `5` is inclusive, `(5` exclusive.
    pub(super) fn bound(&mut self) -> Result<Bound, QueryError> {
        let inclusive = !self.reader.eat("(");
        Ok(Bound { value: self.number(b",]")?, inclusive })
    }
}

/// Parses a float, accepting infinities but not NaN.
pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// Parses an unsigned integer.
pub(super) fn parse_count(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}
