//! Readable diffs of the Python package's threads, items and files.
//!
//! `client/python/src/cairn_kv/langgraph` defines the formats. `cairn db diff` and the console both
//! decode them here.

mod channels;
pub mod keys;
mod row;
mod thread;
mod thread_fields;
mod values;

use cairn_client::commands::merges::{Change, KeyChanges};

use super::comparison::{ChangedKey, Comparison, is_search_entry};
use super::connection::{Connection, parse};
use crate::base::Outcome;
use keys::{Key, split_header};
use row::{Details, Row, TOO_LARGE, VALUE_BYTES_MAX, push_fields};

/// How much of a key's changes is read to check its format.
const SAMPLE_LEN: usize = 4;
const SAMPLE_BYTES: usize = 64;
/// Maximum number of rows per item or thread.
const ROWS_MAX: usize = 500;

/// A changed key that users should see.
pub struct Entry {
    pub key: Vec<u8>,
    pub change: &'static str,
    /// The kind and name of the thread, item or file, or `None` for another program's key.
    pub label: Option<(&'static str, String)>,
}

/// Labels threads, items and files. Omits their bookkeeping, and those that were only read.
pub async fn entries(
    states: &mut Comparison<'_, impl Connection>,
    keys: Vec<ChangedKey>,
) -> Outcome<Vec<Entry>> {
    let candidates = keys.iter().filter(|(key, _)| Key::parse(key).is_some());
    let commands =
        candidates.map(|(key, _)| states.changes(key, 0, SAMPLE_LEN, SAMPLE_BYTES)).collect();
    let mut samples = states.connection.send(states.new, commands, false).await?.into_iter();
    let entry = |(key, change): ChangedKey| {
        let sampled =
            Key::parse(&key).and_then(|it| Some((it, parse::<KeyChanges>(samples.next()?).ok()?)));
        let label = match sampled.filter(|(it, sample)| it.matches(sample)) {
            Some((_, sample)) if sample.count == 0 && is_extended(&sample) => return None,
            Some((it, _)) => Some(it.label().map(|(kind, name)| (kind, name.to_owned()))?),
            None => None,
        };
        Some(Entry { key, change, label })
    };
    Ok(keys.into_iter().filter(|(key, _)| !is_search_entry(key)).filter_map(entry).collect())
}

/// Whether a TTL was extended, as a read does.
fn is_extended(key: &KeyChanges) -> bool {
    key.old_deadline_ms.zip(key.new_deadline_ms).is_some_and(|(old, new)| old < new)
}

/// Returns the changed messages, fields or content of a labeled entry, and notes on them.
pub async fn details(
    states: &mut Comparison<'_, impl Connection>,
    key: &[u8],
) -> Outcome<(Vec<Change>, Vec<String>)> {
    let Details { mut rows, mut notes } = match Key::parse(key) {
        Some(Key::Thread(_)) => thread::details(states, key).await?,
        kind => {
            let command = states.changes(key, 0, 1, VALUE_BYTES_MAX + 1);
            let found: KeyChanges = states.connection.query(states.new, command).await?;
            let sides = found
                .changes
                .first()
                .map_or([None; 2], |it| [it.old.as_deref(), it.new.as_deref()]);
            let rows = match kind {
                _ if sides.iter().flatten().any(|it| it.len() > VALUE_BYTES_MAX) => {
                    vec![Row {
                        part: None,
                        sides: sides.map(|it| it.map(|_| TOO_LARGE.to_owned())),
                    }]
                }
                Some(Key::Item(_)) => item_rows(sides),
                _ => Vec::from_iter(file_row(sides)),
            };
            Details {
                notes: Vec::from_iter(
                    rows.is_empty().then(|| "the content is unchanged".to_owned()),
                ),
                rows,
            }
        }
    };
    notes.extend((rows.len() > ROWS_MAX).then(|| format!("{ROWS_MAX} of {} changes", rows.len())));
    rows.truncate(ROWS_MAX);
    let change = |Row { part, sides: [old, new] }| {
        let [part, old, new] = [part, old, new].map(|it| it.map(String::into_bytes));
        Change { part, old, new }
    };
    Ok((rows.into_iter().map(change).collect(), notes))
}

fn item_rows(sides: [Option<&[u8]>; 2]) -> Vec<Row> {
    let (items, mut rows) = (sides.map(|it| split_header::<3>(it?)), Vec::new());
    let values = items.map(|it| Some(String::from_utf8_lossy(it?.1)));
    push_fields(&mut rows, &[], values.each_ref().map(Option::as_deref));
    let ttls = items.map(|it| {
        Some(it?.0[2]).filter(|ms| *ms > 0).map(|ms| format!("{} s", ms as f64 / 1000.0))
    });
    push_fields(&mut rows, &["(TTL)"], ttls.each_ref().map(Option::as_deref));
    rows
}

fn file_row(sides: [Option<&[u8]>; 2]) -> Option<Row> {
    let contents = sides.map(|it| Some(split_header::<2>(it?)?.1));
    let text = |bytes: &[u8]| {
        str::from_utf8(bytes).map_or_else(|_| format!("({} bytes)", bytes.len()), str::to_owned)
    };
    (contents[0] != contents[1]).then(|| Row { part: None, sides: contents.map(|it| it.map(text)) })
}
