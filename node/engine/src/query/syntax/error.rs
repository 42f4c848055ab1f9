//! Why a query was refused.

use std::fmt;

/// How much of a query an error or a note quotes.
const QUOTED: usize = 40;

/// A query that was refused, told to the person who wrote it: where, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueryError(String);

impl QueryError {
    /// The query `text` cannot go on like this at byte `at`.
    pub(super) fn syntax(text: &[u8], at: usize, why: &str) -> Self {
        let rest = text.get(at..).unwrap_or_default();
        let near = rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        if near.is_empty() {
            return Self(format!("Syntax error at offset {at}: {why}"));
        }
        Self(format!("Syntax error at offset {at} near {}: {why}", quote(near)))
    }

    /// The field `name` at byte `at` is not what the query needs. RediSearch's words for the fault come first.
    pub(super) fn field(fault: &str, name: &[u8], at: usize, why: &str) -> Self {
        Self(format!("{fault} at offset {at} near {}: {why}", quote(name)))
    }

    /// The query is well written, but asks for something that there is not.
    pub(super) fn meaning(why: String) -> Self {
        Self(why)
    }
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A piece of a query for a message: readable, and not too long.
pub(super) fn quote(text: &[u8]) -> String {
    let mut quoted: String = String::from_utf8_lossy(&text[..text.len().min(4 * QUOTED)])
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .take(QUOTED)
        .collect();
    if text.len() > quoted.len() && quoted.chars().count() == QUOTED {
        quoted.push_str("...");
    }
    quoted
}
