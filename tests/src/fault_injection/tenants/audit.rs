//! Reads the cluster's contents into the model's form, and checks searches against them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::TIMEOUT;
use super::client::{Client, Request, request};
use super::model::{Content, Database, Family, Field, Index, document};
use crate::artifacts;
use crate::resp::Reply;

/// Number of documents read per pipeline.
const PIPELINE: usize = 500;
/// Limits that exceed the size of any artifact and the result count of any search.
const ALL_BYTES: &str = "8000000";
const ALL_DOCUMENTS: &str = "1000000";
/// Poll interval while an index is being built.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Looks up `name` in a flat map reply.
fn field<'a>(map: &'a Reply, name: &str) -> Result<&'a Reply, String> {
    map.field(name).ok_or_else(|| format!("{name} is missing in {map:?}"))
}

fn number(reply: &Reply) -> Result<u64, String> {
    reply.text().parse().map_err(|_| format!("{reply:?} is no number"))
}

/// Reads a database with all its branches and snapshots.
pub(super) fn read_family(client: &mut Client, root: u64) -> Result<Family, String> {
    let mut numbers = vec![root];
    if root != 0 {
        let info = client.ask(root, &["CAIRN.DB", "INFO"])?;
        for branch in field(&info, "branches")?.items() {
            numbers.push(number(branch)?);
        }
    }
    let mut databases = BTreeMap::new();
    for db in numbers {
        let mut database = Database { content: read_content(client, db)?, ..Database::default() };
        for (name, snapshot) in snapshots_of(client, db)? {
            database.snapshots.insert(name, read_content(client, snapshot)?);
        }
        databases.insert(db, database);
    }
    Ok(Family { root, databases })
}

/// Returns the names and numbers of a database's snapshots.
pub(super) fn snapshots_of(client: &mut Client, db: u64) -> Result<Vec<(String, u64)>, String> {
    if db == 0 {
        return Ok(Vec::new());
    }
    let listed = client.ask(db, &["CAIRN.DB", "SNAPSHOTS"])?;
    let one = |snapshot| Ok((field(snapshot, "name")?.text(), number(field(snapshot, "db")?)?));
    listed.items().iter().map(one).collect()
}

/// Reads the keys and index definitions of a database or snapshot.
pub(super) fn read_content(client: &mut Client, db: u64) -> Result<Content, String> {
    let mut content = Content::default();
    let keys = client.ask(db, &["KEYS", "*"])?;
    let (files, documents): (Vec<String>, Vec<String>) =
        keys.items().iter().map(Reply::text).partition(|key| key.starts_with("file:"));
    for some in documents.chunks(PIPELINE) {
        let requests: Vec<Request> = some.iter().map(|key| request(&["HGETALL", key])).collect();
        for (key, hash) in some.iter().zip(client.send_retrying(db, &requests)?) {
            let stamp = stamp_of(&hash);
            let stamp = stamp.ok_or_else(|| format!("database {db}: {key} is {hash:?}"))?;
            content.documents.insert(key.clone(), stamp);
        }
    }
    for key in files {
        let stamp = read_artifact(client, db, &key)?;
        content.artifacts.insert(key, stamp);
    }
    if content.documents.len() + content.artifacts.len() != keys.items().len() {
        return Err(format!("database {db}: KEYS names a key twice"));
    }
    for name in client.ask(db, &["FT._LIST"])?.items().iter().map(Reply::text) {
        let index = definition_in(&client.ask(db, &["FT.INFO", &name])?)?;
        content.indexes.insert(name, index);
    }
    Ok(content)
}

/// Returns a hash's stamp; `None` if no write could have produced the hash.
fn stamp_of(hash: &Reply) -> Option<u64> {
    let stamp = number(field(hash, "stamp").ok()?).ok()?;
    let has = |(name, value): (&str, String)| field(hash, name).is_ok_and(|it| it.text() == value);
    let is_whole = hash.items().len() == 2 * (Field::ALL.len() + 1) && document(stamp).all(has);
    is_whole.then_some(stamp)
}

/// Reads an artifact and returns its stamp, after checking that its contents match the stamp.
pub(super) fn read_artifact(client: &mut Client, db: u64, key: &str) -> Result<u64, String> {
    let reply = client.ask(db, &["CAIRN.READ", key, "0", ALL_BYTES])?;
    let bytes = reply.bytes().unwrap_or_default();
    let stamp = bytes.first_chunk().map(|first| u64::from_le_bytes(*first));
    let stamp = stamp.filter(|stamp| artifacts::content(*stamp) == bytes);
    stamp.ok_or_else(|| format!("database {db}: nobody has sealed {reply:?} at {key}"))
}

fn definition_in(info: &Reply) -> Result<Index, String> {
    let prefixes = field(field(info, "index_definition")?, "prefixes")?;
    let known = |attribute| {
        let name = field(attribute, "attribute")?.text();
        let known = Field::ALL.into_iter().find(|field| field.name() == name);
        known.ok_or_else(|| format!("nobody has defined the field {name}"))
    };
    Ok(Index {
        prefix: prefixes.items().iter().map(Reply::text).collect(),
        fields: field(info, "attributes")?.items().iter().map(known).collect::<Result<_, _>>()?,
    })
}

/// Checks each index of a database against `content`, once it is built. Returns the number of
/// searches.
///
/// A snapshot freezes its indexes, so one may stay incomplete. It must then find a subset of the
/// keys.
pub(super) fn search_all(
    client: &mut Client,
    db: u64,
    content: &Content,
    is_snapshot: bool,
) -> Result<usize, String> {
    let mut searches = 0;
    for (name, index) in &content.indexes {
        let (start, mut is_full) = (Instant::now(), is_index_built(client, db, name)?);
        while !is_full && !is_snapshot {
            if start.elapsed() > TIMEOUT {
                return Err(format!("database {db}: the index {name} never fills"));
            }
            std::thread::sleep(POLL_INTERVAL);
            is_full = is_index_built(client, db, name)?;
        }
        let classes = |field: &Field| [*field; Field::CLASSES as usize].into_iter().zip(0..);
        for class in index.fields.iter().flat_map(classes).map(Some).chain([None]) {
            let query = class.map_or("*".to_owned(), |(field, class)| field.query(class));
            let words = ["FT.SEARCH", name, &query, "NOCONTENT", "LIMIT", "0", ALL_DOCUMENTS];
            compare(&client.ask(db, &words)?, &content.found_by(index, class), is_full)
                .map_err(|why| format!("database {db}: FT.SEARCH {name} {query} {why}"))?;
            searches += 1;
        }
    }
    Ok(searches)
}

fn is_index_built(client: &mut Client, db: u64, index: &str) -> Result<bool, String> {
    Ok(number(field(&client.ask(db, &["FT.INFO", index])?, "indexing")?)? == 0)
}

fn compare(reply: &Reply, wanted: &BTreeSet<&str>, is_full: bool) -> Result<(), String> {
    let (total, keys) = reply.items().split_first().ok_or_else(|| format!("is {reply:?}"))?;
    let keys: Vec<String> = keys.iter().map(Reply::text).collect();
    let found: BTreeSet<&str> = keys.iter().map(String::as_str).collect();
    if number(total)? != keys.len() as u64 || found.len() != keys.len() {
        return Err(format!("counts {total:?} and lists {}, {} distinct", keys.len(), found.len()));
    }
    if let Some(key) = found.difference(wanted).next() {
        return Err(format!("finds {key}, which does not match"));
    }
    match wanted.difference(&found).next().filter(|_| is_full) {
        Some(key) => Err(format!("finds {} of {} keys: not {key}", found.len(), wanted.len())),
        None => Ok(()),
    }
}
