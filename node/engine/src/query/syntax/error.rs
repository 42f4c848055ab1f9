//! Query parse errors.

use std::fmt;

/// Maximum characters quoted in an error or note.
const QUOTED_CHARS_MAX: usize = 40;

/// A user-facing query error, with its position and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueryError(String);

impl QueryError {
    /// A syntax error at byte `at` of `text`.
    pub(super) fn syntax(text: &[u8], at: usize, reason: &str) -> Self {
        let rest = text.get(at..).unwrap_or_default();
        let near = rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        if near.is_empty() {
            return Self(format!("Syntax error at offset {at}: {reason}"));
        }
        Self(format!("Syntax error at offset {at} near {}: {reason}", quote(near)))
    }

    /// An error about the field `name` at byte `at`. It starts with RediSearch's wording, `fault`.
    pub(super) fn field(fault: &str, name: &[u8], at: usize, reason: &str) -> Self {
        Self(format!("{fault} at offset {at} near {}: {reason}", quote(name)))
    }

    /// A semantic error in a well-formed query.
    pub(super) fn semantic(reason: String) -> Self {
        Self(reason)
    }
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Sanitizes and truncates query text for a message.
pub(super) fn quote(text: &[u8]) -> String {
    let mut quoted: String = String::from_utf8_lossy(&text[..text.len().min(4 * QUOTED_CHARS_MAX)])
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .take(QUOTED_CHARS_MAX)
        .collect();
    if text.len() > quoted.len() && quoted.chars().count() == QUOTED_CHARS_MAX {
        quoted.push_str("...");
    }
    quoted
}
