//! Exports a point-in-time RDB file, in the oldest format that holds what the chosen server can.
//!
//! Redis has no database names and allocates every database up to the highest number. So named and
//! high-numbered databases are mapped to free small numbers. The originals are stored for `cairn
//! import`, in fields that Redis skips.

mod report;

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::database;
use cairn_store::{Db, Encoding, Record, Role, Tree, Type, Value, View};

pub use self::report::{ExportStats, Omitted, Server};
use crate::base::expiry::exists_at;
use crate::base::failure::{Failure, Outcome};
use crate::index::catalogue;
use crate::keyspace::database_names::owner_name;
use crate::keyspace::database_rules::with_family;
use crate::keyspace::key_counts::KeyCounts;
use crate::keyspace::ownership::Units;
use crate::speculation::library_codes;
use crate::values::rdb::{FileWriter, downgrade, hash_field_ttls, payload, write};
use crate::values::rdb_value::RdbValue;
use crate::values::stream::Stream;
use crate::values::stream::idempotent_producers::Producers;
use crate::values::typed::{ChunkVisitor, RdbChunk, TypedValue};

/// Output chunk size.
const OUTPUT_CHUNK_BYTES: usize = 1 << 20;
/// Database numbers below this are preserved, unless the target's `databases` setting is known.
const KEPT_NUMBERS: u64 = 1 << 16;

/// The database in which `cairn import` records the keys that it has copied. It is not exported.
pub const IMPORT_LEDGER: &str = "cairn-import";

/// Describes the server that will load the exported file.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExportOptions {
    /// The server's product and version.
    pub server: Server,
    /// The server's `databases` setting, if it cannot be raised.
    pub databases: Option<u64>,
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
    let mut done = ExportStats { server: options.server, ..ExportStats::default() };
    let all = survey(shards, &mut done).map_err(|corruption| corruption.to_string())?;
    let version = match done.has_field_ttls {
        true if options.server.is_valkey() => downgrade::VALKEY,
        true => hash_field_ttls::VERSION,
        false => payload::VERSION,
    };
    let mut out = Vec::new();
    let mut writer = FileWriter::begin_version(version, about, &mut out);
    // Every shard has all libraries.
    let codes: BTreeSet<_> =
        shards.iter().flat_map(|(view, _)| library_codes(*view, Db::STAGE)).collect();
    for code in codes {
        writer.library(&code, &mut out);
        done.libraries += 1;
    }
    let mut last = None;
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
                done.omitted.artifacts += 1;
                return Ok(true);
            }
            if record.ty() == Type::Module && options.server.is_valkey() {
                done.omitted.redis_only_keys += 1;
                return Ok(true);
            }
            let key = record.key()?;
            let mut write = || {
                let value = value_of(view, record, now_ms, &mut done)?;
                let valkey_hash = match &value {
                    RdbValue::Expiring(tree, _) if options.server.is_valkey() => Some(tree),
                    _ => None,
                };
                let kind = valkey_hash.map_or(value.kind(), |_| downgrade::VALKEY_HASH);
                writer.key(kind, &key, record.deadline_ms(), &mut out);
                let each: &mut ChunkVisitor<'_> = &mut |chunk| {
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
                };
                match valkey_hash {
                    Some(tree) => for_each_valkey_chunk(tree, each),
                    None => value.for_each_chunk(each),
                }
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

type Shard<'v, 'u> = (View<'v>, &'u Units);

/// Lists the non-empty databases of each shard, in order. Counts what is omitted besides keys.
fn survey<'s, 'v, 'u>(
    shards: &'s [Shard<'v, 'u>],
    done: &mut ExportStats,
) -> cairn_store::Result<Vec<(Db, &'s Shard<'v, 'u>)>> {
    let mut all: Vec<_> =
        Db::classic().flat_map(|db| shards.iter().map(move |s| (db, s))).collect();
    for shard in shards {
        shard.0.databases(0, &mut |db, view| {
            match view.role(db)? {
                _ if !db.is_in_table() || !shard.1.is_family_visible(db) => {}
                Some(Role::Plain) if owner_name(view, db)?.is_some_and(|it| is_ledger(&it)) => {}
                Some(Role::Plain) => all.push((db, shard)),
                Some(Role::Base) => {}
                _ => done.omitted.history += 1,
            }
            Ok(true)
        })?;
    }
    all.sort_by_key(|(db, _)| *db);
    let (mut indexes, mut expiring) = (BTreeSet::new(), BTreeSet::new());
    for (db, (view, _)) in all.iter().filter(|(db, _)| !database::is_hidden(db.0)) {
        indexes.extend(catalogue::indexes(view, *db)?.into_iter().map(|name| (*db, name)));
        if view.is_empty(*db) {
            continue;
        }
        for owner in with_family(view, *db) {
            if view.used_and_ttl_ms(owner)?.is_some_and(|(_, ttl_ms)| ttl_ms > 0) {
                expiring.insert(*db);
            }
        }
        done.has_field_ttls |=
            done.server != Server::Older && view.field_expiry_entry(*db, 0)?.is_some();
    }
    done.omitted.indexes = indexes.len() as u64;
    done.omitted.database_ttls = expiring.len() as u64;
    all.retain(|(db, (view, _))| !view.is_empty(*db));
    Ok(all)
}

/// Whether a database is the operator's or a tenant's [`IMPORT_LEDGER`].
fn is_ledger(name: &[u8]) -> bool {
    let of_tenant =
        name.strip_prefix(b"@").and_then(|it| it.splitn(2, |byte| *byte == b':').nth(1));
    of_tenant.unwrap_or(name) == IMPORT_LEDGER.as_bytes()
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
    now_ms: u64,
    done: &mut ExportStats,
) -> Result<RdbValue<'a>, Failure> {
    done.documents += u64::from(record.ty() == Type::Json);
    done.vector_sets += u64::from(record.encoding() == Encoding::VectorSet);
    done.suggestions += u64::from(record.encoding() == Encoding::Suggestions);
    let value = RdbValue::of(view, record)?.with_graph()?;
    if let RdbValue::Stored(_, TypedValue::Stream(stream)) = &value {
        done.omitted.stream_states += u64::from(loses_state(stream, done.server, now_ms)?);
    }
    let (value, is_specific) = value.for_target(done.server.stream_encoding())?;
    done.specific_streams += u64::from(is_specific);
    match value {
        RdbValue::Expiring(..) if done.server == Server::Older => {
            done.omitted.field_ttls += 1;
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

/// Whether `server` cannot hold a stream's released entries, idempotency IDs or limits for those.
fn loses_state(stream: &Stream<'_>, server: Server, now_ms: u64) -> cairn_store::Result<bool> {
    let Some(groups) = stream.groups() else { return Ok(false) };
    let producers = Producers::of(groups.0)?;
    if server == Server::Redis88 {
        // Redis does not recognize an ID of which only a digest is stored.
        let is_live = |came_ms| !producers.memory.is_expired(came_ms, now_ms);
        return Ok(Producers::ids(groups.0)?
            .iter()
            .any(|id| is_live(id.came_ms) && id.key.has_digest()));
    }
    let mut found = producers.memory != Producers::default().memory
        || producers.tracked(groups.0, now_ms)?.ids > 0;
    groups.each_group(&mut |(_, group)| {
        found |= group.returned > 0;
        Ok(!found)
    })?;
    Ok(found)
}

/// Calls `each` with the chunks of a hash with field TTLs, in [Valkey's format](downgrade).
fn for_each_valkey_chunk(tree: &Tree<'_>, each: &mut ChunkVisitor<'_>) -> Outcome {
    each(RdbChunk::Short(write::length(tree.len()).as_bytes()))?;
    Ok(tree.for_each_ordered(&mut |field| {
        for text in [Value::Inline(&field.key()?), field.value()] {
            each(RdbChunk::Short(write::length(text.len()).as_bytes()))?;
            each(RdbChunk::Long(text))?;
        }
        let expiry_ms = field.deadline_ms().map_or(-1, u64::cast_signed);
        each(RdbChunk::Short(&expiry_ms.to_le_bytes())).map(|()| true)
    })?)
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
