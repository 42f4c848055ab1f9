//! The path parser.
//!
//! ```text
//! steps   = { "." name | ".*" | [ "." ] "[" bracket "]" | ".." ( name | "*" | "[" bracket "]" ) }
//! bracket = "*" | string { "," string } | index { "," index } | [ index ] ":" [ index ] [ ":" [ step ] ] | "?" any
//! any     = all { "||" all }            all = test { "&&" test }
//! test    = "(" any ")" | term [ ( "==" | "!=" | "<" | "<=" | ">" | ">=" | "=~" ) term ]
//! term    = "@" steps | "$" steps | string | number | "true" | "false" | "null"
//! ```
//!
//! Whitespace is allowed between tokens.

use cairn_protocol::WireError;

use super::super::{binary_encoding, escape};
use super::PathStep;
use super::filter::{Comparison, Filter, Pattern, Term};
use crate::base::failure::{Failure, Outcome};

const TEXT_BYTES_MAX: usize = 64 << 10;
/// Maximum nesting of filters and parentheses.
const NESTING_MAX: usize = 32;
/// Maximum number of regexes in a path. They are compiled before the work budget applies.
const PATTERNS_MAX: usize = 32;

pub(super) fn steps(text: &[u8], is_legacy: bool) -> Outcome<Vec<PathStep>> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Failure::reply("ERR a JSON path may have 65536 bytes at most"));
    }
    if str::from_utf8(text).is_err() {
        return Err(Failure::reply("ERR the JSON path is not valid UTF-8"));
    }
    let mut parser = Parser { text, at: usize::from(!is_legacy), nesting: 0, patterns: 0 };
    let mut steps = Vec::new();
    if is_legacy && !text.starts_with(b".") {
        steps.push(parser.after_dot()?);
    }
    parser.steps(&mut steps)?;
    if parser.next().is_some() { Err(parser.syntax_error("'.' or '['")) } else { Ok(steps) }
}

struct Parser<'t> {
    text: &'t [u8],
    at: usize,
    nesting: usize,
    patterns: usize,
}

impl<'t> Parser<'t> {
    /// Skips spaces and peeks at the next byte.
    fn next(&mut self) -> Option<u8> {
        self.take_while(|byte| byte == b' ');
        self.text.get(self.at).copied()
    }

    fn takes(&mut self, word: &str) -> bool {
        self.next();
        let exists = self.text[self.at..].starts_with(word.as_bytes());
        self.at += if exists { word.len() } else { 0 };
        exists
    }

    fn take_while(&mut self, belongs: impl Fn(u8) -> bool) -> &'t [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| belongs(**byte)).count();
        self.at += len;
        &rest[..len]
    }

    #[cold]
    fn syntax_error(&self, expected: &str) -> Failure {
        let position = self.at + 1;
        WireError::Custom(format!(
            "ERR invalid JSON path: expected {expected} at position {position}"
        ))
        .into()
    }

    fn steps(&mut self, steps: &mut Vec<PathStep>) -> Outcome {
        loop {
            if self.takes("..") {
                steps.push(PathStep::Descendants);
            } else if !self.takes(".") && self.next() != Some(b'[') {
                return Ok(());
            }
            steps.push(self.after_dot()?);
        }
    }

    fn after_dot(&mut self) -> Outcome<PathStep> {
        if self.takes("*") {
            return Ok(PathStep::Children);
        }
        if self.takes("[") {
            let step = self.bracket()?;
            return if self.takes("]") { Ok(step) } else { Err(self.syntax_error("']'")) };
        }
        let name = self
            .take_while(|byte| byte.is_ascii_graphic() && !b".[]()*@?,'\"\\=<>!&|".contains(&byte));
        match name {
            [] => Err(self.syntax_error("'*', a plain name, or any name as [\"name\"]")),
            _ => Ok(PathStep::Names(vec![name.to_vec()])),
        }
    }

    fn bracket(&mut self) -> Outcome<PathStep> {
        if self.takes("*") {
            return Ok(PathStep::Children);
        }
        if self.takes("?") {
            return self.any().map(PathStep::Filter);
        }
        if let Some(b'"' | b'\'') = self.next() {
            let mut names = Vec::new();
            while names.is_empty() || self.takes(",") {
                let mut name = Vec::new();
                escape::escape(&self.string()?, &mut name);
                names.push(name);
            }
            return Ok(PathStep::Names(names));
        }
        let start = self.index();
        if self.takes(":") {
            let end = self.index();
            let step = if self.takes(":") { self.index() } else { None };
            return match usize::try_from(step.unwrap_or(1)) {
                Ok(step @ 1..) => Ok(PathStep::Slice { start, end, step }),
                _ => Err(self.syntax_error("a step above 0")),
            };
        }
        let mut indices =
            vec![start.ok_or_else(|| self.syntax_error("an index, a name in quotes, '*' or '?'"))?];
        while self.takes(",") {
            indices.push(self.index().ok_or_else(|| self.syntax_error("an index"))?);
        }
        Ok(PathStep::Indices(indices))
    }

    /// Parses an index, saturating on overflow.
    fn index(&mut self) -> Option<i64> {
        let (start, is_negative) = (self.at, self.takes("-"));
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        if digits.is_empty() {
            self.at = start;
            return None;
        }
        let add =
            |sum: i64, digit: &u8| sum.saturating_mul(10).saturating_add((digit - b'0').into());
        let value = digits.iter().fold(0, add);
        Some(if is_negative { -value } else { value })
    }

    /// Parses a quoted string. Only quotes and backslashes can be escaped.
    fn string(&mut self) -> Outcome<Vec<u8>> {
        let Some(quote @ (b'"' | b'\'')) = self.next() else {
            return Err(self.syntax_error("a quote"));
        };
        self.at += 1;
        let mut string = Vec::new();
        loop {
            match self.text[self.at..] {
                [] => return Err(self.syntax_error("a closing quote")),
                [b'\\', byte @ (b'\\' | b'"' | b'\''), ..] => {
                    string.push(byte);
                    self.at += 1;
                }
                [b'\\', ..] => {
                    return Err(self.syntax_error("a quote or a backslash after a backslash"));
                }
                [byte, ..] if byte == quote => break,
                [byte, ..] => string.push(byte),
            }
            self.at += 1;
        }
        self.at += 1;
        Ok(string)
    }

    fn any(&mut self) -> Outcome<Filter> {
        if self.nesting == NESTING_MAX {
            return Err(Failure::reply(
                "ERR the filters of a JSON path may be nested 32 deep at most",
            ));
        }
        self.nesting += 1;
        let all = |parser: &mut Self| parser.joined("&&", Filter::All, Self::test);
        let filter = self.joined("||", Filter::Any, all)?;
        self.nesting -= 1;
        Ok(filter)
    }

    fn joined(
        &mut self,
        operator: &str,
        join: fn(Vec<Filter>) -> Filter,
        operand: impl Fn(&mut Self) -> Outcome<Filter>,
    ) -> Outcome<Filter> {
        let mut filters = vec![operand(self)?];
        while self.takes(operator) {
            filters.push(operand(self)?);
        }
        Ok(if filters.len() == 1 { filters.remove(0) } else { join(filters) })
    }

    fn test(&mut self) -> Outcome<Filter> {
        use Comparison::*;
        if self.takes("(") {
            let filter = self.any()?;
            return if self.takes(")") { Ok(filter) } else { Err(self.syntax_error("')'")) };
        }
        let left = self.term()?;
        if self.takes("!=") {
            // `!=` is also true if an operand is missing.
            return Ok(Filter::Not(Box::new(Filter::Compare(left, Equal, self.term()?))));
        }
        let operators = [
            ("==", Equal),
            ("<=", LessOrEqual),
            (">=", GreaterOrEqual),
            ("=~", Matches),
            ("<", Less),
            (">", Greater),
        ];
        match operators.into_iter().find(|(text, _)| self.takes(text)) {
            None => Ok(Filter::Exists(left)),
            Some((_, Matches)) if matches!(self.next(), Some(b'"' | b'\'')) => {
                self.patterns += 1;
                if self.patterns > PATTERNS_MAX {
                    return Err(Failure::reply("ERR a JSON path may have 32 patterns at most"));
                }
                Ok(Filter::Matches(left, Pattern::new(&self.string()?)))
            }
            Some((_, comparison)) => Ok(Filter::Compare(left, comparison, self.term()?)),
        }
    }

    fn term(&mut self) -> Outcome<Term> {
        match self.next() {
            Some(first @ (b'@' | b'$')) => {
                self.at += 1;
                let mut steps = Vec::new();
                self.steps(&mut steps)?;
                Ok(if first == b'@' { Term::Current(steps) } else { Term::Root(steps) })
            }
            Some(b'"' | b'\'') => {
                let (mut printed, mut value) = (Vec::new(), Vec::new());
                escape::escape(&self.string()?, &mut printed);
                binary_encoding::write_string(&printed, &mut value);
                Ok(Term::Value(value))
            }
            _ => {
                let start = self.at;
                let word =
                    self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
                let value = super::super::parse(&word.to_ascii_lowercase(), None);
                value.map(|value| Term::Value(value.bytes)).map_err(|_| {
                    self.at = start;
                    self.syntax_error("'@', '$', a string, a number, true, false or null")
                })
            }
        }
    }
}
