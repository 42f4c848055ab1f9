//! How many postings may change with a key, counted without making them.

use cairn_protocol::resp::Argv;
use cairn_store::{Record, Store, View};

use super::{Index, document, number_of};
use crate::data::json::Document;
use crate::keyspace::derived::{Places, Request};
use crate::search::catalogue;
use crate::search::definition::{Field, Kind};
use crate::search::document::{Place, Value, each, is_of, values_in, values_of, values_with};
use crate::search::postings::{KEY_MAX, Postings};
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

/// Whether a command changes no postings but those of the fields that it names: its hash is a document of the index
/// with all fields, and stays one.
fn keeps_other_fields(index: &Index, view: &View<'_>, key: &[u8], argv: Argv<'_>) -> bool {
    let definition = &index.definition;
    let is_taken = |(at, field): (usize, &Field)| {
        let Place::Member(name) = &field.place else { return true };
        let values = argv.iter().zip(argv.iter().skip(1)).filter(|(word, _)| word == name);
        values.into_iter().all(|(_, text)| match field.kind {
            Kind::Text { .. } | Kind::Tag(_) => true,
            _ => Postings::of(definition, 0, at, &values_with(text)).is_ok(),
        })
    };
    let known = || {
        let tree = view.tree(&catalogue::elements(view, index.db, &index.name).ok()??)?;
        Some(document(&tree, number_of(&tree, key).ok()??).ok()??.1)
    };
    definition.fields.iter().enumerate().all(is_taken)
        && known().is_some_and(|known| known.fields == definition.fields.len())
}

pub(super) fn places(
    index: &Index,
    view: &View<'_>,
    records: &[Option<Record<'_>>],
    request: &Request<'_>,
) -> Places {
    let definition = &index.definition;
    let names = request.key.len().min(KEY_MAX) as u64;
    let mut places = Places { count: OWN_PLACES, bytes: 2 * (names + BESIDE_BYTES) + 2000 };
    let records = || records.iter().flatten().filter(|record| is_of(definition.source, record));
    let keeps_others = records().next().is_some()
        && request.fields.is_some_and(|argv| keeps_other_fields(index, view, request.key, argv));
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
        if keeps_others && !is_named {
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
