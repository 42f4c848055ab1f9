//! The rows of a readable diff.

use std::collections::BTreeSet;

use crate::base::json::Json;

/// Larger values are not decoded. Both sides of one fit in a reply to the console.
pub const VALUE_BYTES_MAX: usize = 900 << 10;
pub const TOO_LARGE: &str = "(too large to show)";
/// Maximum number of elements that are read per channel and side.
pub const ELEMENTS_MAX: usize = 100;
/// Deeper objects are compared whole.
const DEPTH_MAX: usize = 8;

/// A message, field or content before and after.
pub struct Row {
    /// The message's role or the field's path.
    pub part: Option<String>,
    pub sides: [Option<String>; 2],
}

/// The changes of one item, thread or file.
#[derive(Default)]
pub struct Details {
    pub rows: Vec<Row>,
    pub notes: Vec<String>,
}

/// Adds a row for each field that differs between two JSON texts. Other texts are compared whole.
pub fn push_fields(rows: &mut Vec<Row>, path: &[&str], sides: [Option<&str>; 2]) {
    if sides[0] == sides[1] {
        return;
    }
    let len = rows.len();
    if let [Ok(old), Ok(new)] = sides.map(|text| text.map(serde_json::from_str::<Json>).transpose())
    {
        push_values(rows, path, [old.as_ref(), new.as_ref()]);
    }
    // Parsing also loses the order of fields, and digits of numbers beyond 64 bits.
    if rows.len() == len {
        rows.push(row(path, sides.map(|text| text.map(str::to_owned))));
    }
}

fn push_values(rows: &mut Vec<Row>, path: &[&str], sides: [Option<&Json>; 2]) {
    if sides[0] == sides[1] {
        return;
    }
    let objects: Option<Vec<_>> = sides.iter().flatten().map(|value| value.as_object()).collect();
    let names = BTreeSet::from_iter(objects.into_iter().flatten().flat_map(|object| object.keys()));
    if names.is_empty() || path.len() >= DEPTH_MAX {
        return rows.push(row(path, sides.map(|value| value.map(Json::to_string))));
    }
    for name in names {
        push_values(rows, &[path, &[name]].concat(), sides.map(|value| value?.get(name)));
    }
}

fn row(path: &[&str], sides: [Option<String>; 2]) -> Row {
    let names = Vec::from_iter(path.iter().map(|name| format!("{name:.64}")));
    Row { part: (!path.is_empty()).then(|| names.join(".")), sides }
}
