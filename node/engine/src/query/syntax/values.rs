//! Numbers in a query, as they stand there or as parameters.

use super::ast::Bound;
use super::error::{QueryError, quote};
use super::parser::Parser;

impl Parser<'_> {
    /// A number, which a blank or one of `ends` ends. `$name` and `-$name` are parameters.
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
            // A second sign would be one too many.
            if text.starts_with(b"-") || text.starts_with(b"+") {
                Vec::new()
            } else {
                text.to_vec()
            }
        };
        match parse_number(&text) {
            Some(number) => Ok(if negative { -number } else { number }),
            None => {
                let why = format!("expected a number, not `{}`", quote(&text));
                Err(QueryError::syntax(self.reader.text, at, &why))
            }
        }
    }

    /// One end of a range: `5`, or `(5` for numbers up to 5 without 5 itself.
    pub(super) fn bound(&mut self) -> Result<Bound, QueryError> {
        let inclusive = !self.reader.eat("(");
        Ok(Bound { value: self.number(b",]")?, inclusive })
    }
}

/// The number that this text is as a whole. Infinities are numbers, NaN is none.
pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// The whole number that this text is.
pub(super) fn parse_count(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}
