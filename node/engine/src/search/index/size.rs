//! How many postings may change with a key, counted without making them.

use cairn_store::{Record, Store, View};

use crate::data::json::Document;
use crate::keyspace::derived::{Places, Request};
use crate::search::definition::{Definition, Field, Kind};
use crate::search::document::{Place, Value, each, is_of, values_in, values_of};
use crate::search::postings::KEY_MAX;
use crate::search::text::words::is_separator;
use crate::search::vector::codes::element_bytes;

/// The places that each document takes in an index, whatever its fields are: its key twice, and why it was left out.
const OWN_PLACES: u64 = 6;
/// The bytes that a posting counts as beside its word.
const BESIDE_BYTES: u64 = 40;
/// Bytes of a value that come to a posting at most.
const BYTES_A_POSTING: u64 = 2;

/// The postings that a text comes to.
fn of_text(field: &Field, text: &[u8]) -> u64 {
    let parts = |separates: &dyn Fn(u8) -> bool| {
        1 + text.iter().filter(|&&byte| separates(byte)).count() as u64
    };
    match field.kind {
        _ if field.unindexed => 0,
        // Each word may have a stem, and many places.
        Kind::Text { .. } => 2 * parts(&is_separator) + text.len() as u64 / 1000,
        Kind::Tag(rules) => parts(&|byte| Some(byte) == rules.separator),
        Kind::Numeric | Kind::Geo | Kind::Vector(_) => 1,
    }
}

fn add(places: &mut Places, field: &Field, value: Value<'_>) {
    let (count, len) = match value {
        Value::Text(text) => (of_text(field, text), text.len() as u64),
        _ => (1, 8),
    };
    if let Kind::Vector(space) = field.kind {
        places.count += 1;
        places.bytes += Store::list_cost() + Store::element_cost(element_bytes(space) as u64);
        return;
    }
    places.count += count;
    places.bytes += Store::element_cost(0) * count + BESIDE_BYTES * count + 2 * len;
}

pub(super) fn places(
    definition: &Definition,
    view: &View<'_>,
    records: &[Option<Record<'_>>],
    request: &Request<'_>,
) -> Places {
    let names = request.key.len().min(KEY_MAX) as u64;
    let mut places = Places { count: OWN_PLACES, bytes: 2 * (names + BESIDE_BYTES) + 2000 };
    let records = || records.iter().flatten().filter(|record| is_of(definition.source, record));
    for field in &definition.fields {
        places.count += 1;
        places.bytes += BESIDE_BYTES;
        let mut is_named = false;
        let mut unknown_bytes = request.made_bytes;
        match (&field.place, request.fields, &request.given) {
            (Place::Member(name), Some(argv), _) => {
                for at in (1..argv.len()).filter(|&at| argv[at] == name[..]) {
                    is_named = true;
                    add(&mut places, field, Value::Text(argv.get(at + 1).unwrap_or_default()));
                }
            }
            // No JSON command makes a hash.
            (Place::Member(_), ..) if request.edits_document => unknown_bytes = 0,
            // A change elsewhere in the document may bring any of its values to such a path.
            (Place::Path(path), _, given) if request.edits_document && !path.is_steady() => {
                unknown_bytes += given.as_ref().map_or(0, Document::len_bytes) as u64;
                unknown_bytes += records().map(Store::counted_bytes).max().unwrap_or(0);
            }
            (Place::Path(_), _, Some(given)) => {
                let values = values_in(given, field).unwrap_or_default();
                each(&values).for_each(|value| add(&mut places, field, value));
            }
            _ => {}
        }
        add_unknown(&mut places, field, unknown_bytes);
        if request.fields.is_some() && !is_named {
            continue;
        }
        for record in records() {
            // Damage is told by the command itself.
            let values = values_of(view, record, field).unwrap_or_default();
            each(&values).for_each(|value| add(&mut places, field, value));
        }
    }
    places
}

/// Counts values of so many bytes that nobody has looked at.
fn add_unknown(places: &mut Places, field: &Field, bytes: u64) {
    match field.kind {
        _ if bytes == 0 || field.unindexed => {}
        Kind::Vector(space) => {
            add(places, field, Value::Other);
            places.bytes += bytes / space.dimensions as u64 * element_bytes(space) as u64;
        }
        _ => {
            places.count += bytes / BYTES_A_POSTING;
            places.bytes += 4 * bytes;
        }
    }
}
