//! Human-readable output. Stored text is escaped, so it cannot move the cursor or forge a line.

use std::io::{self, Write};

use unicode_general_category::get_general_category;

use super::Outcome;
use super::json::Json;

/// Maximum column width. A longer cell does not widen its column.
const COLUMN_CHARS_MAX: usize = 60;

/// A command's result, as JSON and as text lines.
pub struct Report {
    pub json: Json,
    pub lines: Vec<String>,
}

impl Report {
    pub fn line(line: String, json: Json) -> Report {
        Report { json, lines: vec![line] }
    }

    /// Creates a report from a JSON object, with one line per field.
    pub fn fields(json: Json) -> Report {
        let rows =
            json.as_object().into_iter().flatten().map(|(name, it)| [name.clone(), plain(it)]);
        Report { lines: table(["FIELD", "VALUE"], rows), json }
    }

    pub fn print(&self, as_json: bool) -> Outcome {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let written = match as_json {
            true => writeln!(out, "{}", self.json),
            false => self.lines.iter().try_for_each(|line| writeln!(out, "{}", escaped(line))),
        };
        match written.and_then(|()| out.flush()) {
            // A reader such as `head` closed the pipe early.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            outcome => Ok(outcome?),
        }
    }
}

/// Writes to stderr. Ignores errors, so that a closed stderr does not lose the command's result.
pub fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", escaped(text));
}

/// Equivalent to Python's `str.isprintable`.
pub fn is_printable(letter: char) -> bool {
    letter == ' ' || !get_general_category(letter).abbreviation().starts_with(['C', 'Z'])
}

pub fn escaped(text: &str) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        if is_printable(letter) {
            shown.push(letter)
        } else {
            shown.extend(letter.escape_default())
        }
    }
    shown
}

/// Formats a value for display, without JSON quoting.
pub fn plain(value: &Json) -> String {
    match (value, value["hex"].as_str()) {
        (_, Some(digits)) => format!("0x{digits}"),
        (Json::String(text), _) => escaped(text),
        (Json::Null, _) => "-".to_owned(),
        _ => value.to_string(),
    }
}

pub fn table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    let rows: Vec<_> = [head.map(str::to_owned)].into_iter().chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|at| {
        rows.iter().map(|row| row[at].chars().count()).fold(0, usize::max).min(COLUMN_CHARS_MAX)
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}
