//! Exports a point-in-time RDB file for Redis 7.0 or later. Hash field TTLs are optional and need
//! the Redis 7.4 format.
//!
//! Redis has no database names and allocates every database up to the highest number. So named and
//! high-numbered databases are mapped to free small numbers. The originals are stored for `cairn
//! import`, in fields that Redis skips.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::database;
use cairn_store::{Db, Encoding, Record, Role, Type, View};

use crate::base::expiry::exists_at;
use crate::base::failure::Failure;
use crate::dry_run::library_codes;
use crate::index::catalogue;
use crate::keyspace::database_names::owner_name;
use crate::keyspace::key_counts::KeyCounts;
use crate::keyspace::ownership::Units;
use crate::values::rdb::{FileWriter, Target, hash_field_ttls, payload, write};
use crate::values::rdb_value::RdbValue;
use crate::values::typed::{RdbChunk, TypedValue};

/// Output chunk size.
const OUTPUT_CHUNK_BYTES: usize = 1 << 20;
/// Database numbers below this are preserved, unless the target's `databases` setting is known.
const KEPT_NUMBERS: u64 = 1 << 16;

/// Describes the server that will load the exported file.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExportOptions {
    /// The server's product and version.
    pub target: Target,
    /// The server's `databases` setting, if it cannot be raised.
    pub databases: Option<u64>,
    /// Whether the server supports hash field TTLs. If so, they are exported.
    pub has_field_ttls: bool,
}

/// Statistics of an export.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExportStats {
    /// Keys exported, across all databases.
    pub keys: u64,
    /// Function libraries exported.
    pub libraries: u64,
    /// Hashes exported without their field TTLs.
    pub hashes_with_dropped_ttls: u64,
    /// Database snapshots and branches omitted.
    pub left_out: u64,
    /// Artifacts omitted.
    pub artifacts: u64,
    /// Indexes omitted.
    pub indexes: u64,
    /// Tenants' function libraries, which only Cairn loads.
    pub tenant_libraries: u64,
    /// JSON documents, which need RedisJSON.
    pub documents: u64,
    /// Vector sets, which need Redis 8.
    pub vector_sets: u64,
    /// Suggestion dictionaries, which need RediSearch.
    pub suggestions: u64,
    /// Streams that only the [`Target`] can load.
    pub specific_streams: u64,
    /// The minimum `databases` setting needed to load the file.
    pub databases: u64,
    /// A description of each renumbered database, with its number in the file.
    pub renumbered: Vec<(String, u64)>,
}

/// Receives the file's chunks in order, with the key count so far. An error aborts the export.
pub type ExportSink<'p> = dyn FnMut(&[u8], u64) -> Result<(), String> + 'p;

/// Writes all data live at `now_ms` to `put`. Each shard comes with its unit ownership; `about`
/// identifies the writer.
///
/// # Errors
/// An error from `put`, or a message naming an unreadable key or data that the target cannot load.
pub fn export(
    shards: &[(View<'_>, &Units)],
    now_ms: u64,
    about: &[(&str, &str)],
    options: ExportOptions,
    put: &mut ExportSink<'_>,
) -> Result<ExportStats, String> {
    let mut out = Vec::new();
    let mut version = payload::VERSION;
    for (view, _) in shards.iter().filter(|_| options.has_field_ttls) {
        if has_field_ttls(view).map_err(|corruption| corruption.to_string())? {
            version = hash_field_ttls::VERSION;
        }
    }
    let mut writer = FileWriter::begin_version(version, about, &mut out);
    let mut done = ExportStats::default();
    // Every shard has all libraries.
    let codes: BTreeSet<_> =
        shards.iter().flat_map(|(view, _)| library_codes(*view, Db::STAGE)).collect();
    for code in codes {
        writer.library(&code, &mut out);
        done.libraries += 1;
    }
    let mut last = None;
    let mut all: Vec<_> =
        Db::classic().flat_map(|db| shards.iter().map(move |s| (db, s))).collect();
    for shard in shards {
        let listed = shard.0.databases(0, &mut |db, view| {
            match view.role(db)? {
                _ if !db.is_in_table() || !shard.1.is_family_visible(db) => {}
                Some(Role::Plain) => all.push((db, shard)),
                Some(Role::Base) => {}
                _ => done.left_out += 1,
            }
            Ok(true)
        });
        listed.map_err(|corruption| corruption.to_string())?;
    }
    all.sort_by_key(|(db, _)| *db);
    let mut indexes = BTreeSet::new();
    for (db, (view, _)) in all.iter().filter(|(db, _)| !database::is_hidden(db.0)) {
        let names = catalogue::indexes(view, *db).unwrap_or_default();
        indexes.extend(names.into_iter().map(|name| (*db, name)));
    }
    done.indexes = indexes.len() as u64;
    all.retain(|(db, (view, _))| !view.is_empty(*db));
    let numbers = numbers(all.iter().map(|(db, _)| *db), options.databases)?;
    done.databases = numbers.values().max().map_or(1, |highest| highest + 1);
    for (db, (view, units)) in all {
        let view = &view.at(now_ms);
        // A tenant's function libraries are written after its database name. Scripts are omitted,
        // as in Redis.
        let codes = database::is_hidden(db.0).then(|| library_codes(*view, db));
        if codes.as_ref().is_some_and(Vec::is_empty) {
            continue;
        }
        if last.replace(db) != Some(db) {
            let name = owner_name(view, db).map_err(|corruption| corruption.to_string())?;
            name.iter().for_each(|name| writer.database_name(name, &mut out));
            if let Some(&number) = numbers.get(&db) {
                if number != db.0 {
                    writer.database_number(db.0, &mut out);
                    done.renumbered.push((described(db, name.as_deref()), number));
                }
                let (keys, expires) = sizes(shards, db, now_ms);
                writer.database(number, keys, expires, &mut out);
            }
        }
        let mut failed = None;
        if let Some(codes) = codes {
            codes.iter().for_each(|code| writer.tenant_library(code, &mut out));
            done.libraries += codes.len() as u64;
            done.tenant_libraries += codes.len() as u64;
            flush(&mut out, done.keys, put, &mut failed);
            failed.map_or(Ok(()), Err)?;
            continue;
        }
        let walked = view.scan(db, 0, &mut |record| {
            if !exists_at(view, record, now_ms)? || !units.is_key_visible(db, record)? {
                return Ok(true);
            }
            if record.ty() == Type::Artifact {
                done.artifacts += 1;
                return Ok(true);
            }
            let key = record.key()?;
            let mut write = || {
                let value = value_of(view, record, options, &mut done)?;
                writer.key(value.kind(), &key, record.deadline_ms(), &mut out);
                value.for_each_chunk(&mut |chunk| {
                    match chunk {
                        RdbChunk::Short(bytes) => writer.value(bytes, &mut out),
                        RdbChunk::Long(value) => {
                            value.read(0..value.len(), |bytes| {
                                writer.value(bytes, &mut out);
                                flush(&mut out, done.keys, put, &mut failed);
                            })?;
                        }
                    }
                    flush(&mut out, done.keys, put, &mut failed);
                    Ok(())
                })
            };
            if let Err(failure) = write() {
                failed.get_or_insert_with(|| unreadable(db, &key, failure));
            }
            done.keys += 1;
            Ok(failed.is_none())
        });
        if let Some(reason) = failed {
            return Err(reason);
        }
        walked.map_err(|error| error.to_string())?;
    }
    writer.end(&mut out);
    put(&out, done.keys)?;
    Ok(done)
}

/// Assigns each non-empty database its number in the file.
fn numbers(
    all: impl Iterator<Item = Db>,
    databases: Option<u64>,
) -> Result<BTreeMap<Db, u64>, String> {
    let all: BTreeSet<Db> = all.filter(|db| !database::is_hidden(db.0)).collect();
    let (kept, limit) = (databases.unwrap_or(KEPT_NUMBERS), databases.unwrap_or(u64::MAX));
    // Assign 0 last, since clients use it by default.
    let mut free = (1..limit).chain([0]).filter(|number| !all.contains(&Db(*number)));
    let numbered = all.iter().map(|db| Some((*db, if db.0 < kept { db.0 } else { free.next()? })));
    numbered.collect::<Option<_>>().ok_or_else(|| {
        let count = all.len();
        format!(
            "{count} databases have keys, and the server has only {limit}: raise its `databases`"
        )
    })
}

/// Describes a database for users.
fn described(db: Db, name: Option<&[u8]>) -> String {
    let family = name.map_or_else(
        || db.family().0.to_string(),
        |name| format!("'{}'", String::from_utf8_lossy(name)),
    );
    match db.member() {
        0 | Db::CLASSIC.. => format!("database {family}"),
        member => format!("database {member} of the home {family}"),
    }
}

/// Prepares a value for export. `done` counts values that not every server can load in full.
fn value_of<'a>(
    view: &View<'a>,
    record: &Record<'a>,
    options: ExportOptions,
    done: &mut ExportStats,
) -> Result<RdbValue<'a>, Failure> {
    done.documents += u64::from(record.ty() == Type::Json);
    done.vector_sets += u64::from(record.encoding() == Encoding::VectorSet);
    done.suggestions += u64::from(record.encoding() == Encoding::Suggestions);
    let (value, is_specific) =
        RdbValue::of(view, record)?.with_graph()?.for_target(options.target)?;
    done.specific_streams += u64::from(is_specific);
    match value {
        RdbValue::Expiring(..) if !options.has_field_ttls => {
            done.hashes_with_dropped_ttls += 1;
            Ok(RdbValue::Stored(write::HASH, TypedValue::of(view, record)?))
        }
        // The vector set could not be converted to Redis's HNSW format.
        value if value.vectors().is_some() => Err(Failure::reply(
            "ERR the matrix of this vector set's REDUCE has more than 2^24 numbers, and is too large to be written \
             for Redis: delete the key, or use `cairn backup`",
        )),
        value => Ok(value),
    }
}

/// Whether any hash has a field with a TTL.
fn has_field_ttls(view: &View<'_>) -> cairn_store::Result<bool> {
    let mut found = false;
    for db in Db::classic() {
        found |= view.field_expiry_entry(db, 0)?.is_some();
    }
    view.databases(0, &mut |db, view| {
        found |= view.field_expiry_entry(db, 0)?.is_some();
        Ok(!found)
    })?;
    Ok(found)
}

/// Returns a database's key and TTL counts, as size hints for the loader.
fn sizes(shards: &[(View<'_>, &Units)], db: Db, now_ms: u64) -> (u64, u64) {
    shards.iter().fold((0, 0), |(all, expiring), (view, units)| {
        let KeyCounts { keys, expires, .. } = KeyCounts::of(view, db, now_ms);
        let keys = keys.saturating_sub(units.hidden_keys(view, db));
        (all + keys, expiring + expires.min(keys))
    })
}

/// Passes the buffer to `put` once it is full, or discards it after an error.
fn flush(out: &mut Vec<u8>, keys: u64, put: &mut ExportSink<'_>, failed: &mut Option<String>) {
    if out.len() < OUTPUT_CHUNK_BYTES {
        return;
    }
    if failed.is_none() {
        *failed = put(out, keys).err();
    }
    out.clear();
}

fn unreadable(db: Db, key: &[u8], failure: Failure) -> String {
    let reason = match failure {
        Failure::Reply(error) => error.text().trim_start_matches("ERR ").to_owned(),
        Failure::Store(error) => error.to_string(),
        Failure::Deferred => "it cannot be read at once".to_owned(),
    };
    format!("the key '{}' of database {}: {reason}", key.escape_ascii(), db.0)
}
