//! All data of one moment as an RDB file, which Redis since 7.0 loads. It has no place for the deadlines of
//! hash fields.

use std::collections::BTreeSet;

use cairn_protocol::database;
use cairn_store::{Db, Role, Type, View};

use crate::base::expiry::exists_at;
use crate::base::failure::Failure;
use crate::keyspace::census::Census;
use crate::keyspace::names::name_of;
use crate::keyspace::units::Units;
use crate::rehearsal::library_codes;
use crate::values::dumped::Dumped;
use crate::values::rdb::{FileWriter, write};
use crate::values::typed::{Piece, Typed};

/// Bytes that are handed out at once.
const PIECE_BYTES: usize = 1 << 20;

/// What went into a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Exported {
    /// Keys of all databases.
    pub keys: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Hashes whose fields' deadlines are not in it.
    pub lasting_hashes: u64,
    /// Snapshots and branches of databases, which the file does not have.
    pub left_out: u64,
    /// Artifacts, which it does not have either.
    pub artifacts: u64,
}

/// Takes a file's bytes in order, and the number of keys in them so far; an error ends the writing.
pub type Put<'p> = dyn FnMut(&[u8], u64) -> Result<(), String> + 'p;

/// Writes all that exists at `now_ms` in some shards, each with how its units stand; `about` names whoever writes
/// it. `put` gets the file.
///
/// # Errors
/// What `put` returns; a text that names the key that cannot be read.
pub fn export(
    shards: &[(View<'_>, &Units)],
    now_ms: u64,
    about: &[(&str, &str)],
    put: &mut Put<'_>,
) -> Result<Exported, String> {
    let mut out = Vec::new();
    let mut writer = FileWriter::begin(about, &mut out);
    let mut done = Exported::default();
    // All shards have all of them.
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
                _ if !db.is_in_table() || !shard.1.shows_family(db) => {}
                Some(Role::Plain) => all.push((db, shard)),
                Some(Role::Base) => {}
                _ => done.left_out += 1,
            }
            Ok(true)
        });
        listed.map_err(|damage| damage.to_string())?;
    }
    all.sort_by_key(|(db, _)| *db);
    for (db, (view, units)) in all {
        let view = &view.at(now_ms);
        // A tenant's functions follow its name. Scripts are left out, as Redis leaves them out.
        let codes = database::is_hidden(db.0).then(|| library_codes(*view, db));
        if view.is_empty(db) || codes.as_ref().is_some_and(Vec::is_empty) {
            continue;
        }
        if last.replace(db) != Some(db) {
            let (keys, expires) = sizes(shards, db, now_ms);
            if let Some(name) = name_of(view, db).map_err(|damage| damage.to_string())? {
                writer.database_name(&name, &mut out);
            }
            match codes {
                Some(_) => writer.database(db.family().0, 0, 0, &mut out),
                None => writer.database(db.0, keys, expires, &mut out),
            }
        }
        let mut failed = None;
        if let Some(codes) = codes {
            codes.iter().for_each(|code| writer.library(code, &mut out));
            done.libraries += codes.len() as u64;
            flush(&mut out, done.keys, put, &mut failed);
            failed.map_or(Ok(()), Err)?;
            continue;
        }
        let walked = view.scan(db, 0, &mut |record| {
            if !exists_at(view, record, now_ms)? || !units.shows(db, record)? {
                return Ok(true);
            }
            if record.ty() == Type::Artifact {
                done.artifacts += 1;
                return Ok(true);
            }
            let key = record.key()?;
            let mut write = || {
                let value = match Dumped::of(view, record)? {
                    Dumped::Expiring(..) => {
                        done.lasting_hashes += 1;
                        Dumped::Stored(write::HASH, Typed::of(view, record)?)
                    }
                    value => value.with_graph()?,
                };
                writer.key(value.kind(), &key, record.deadline_ms(), &mut out);
                value.each_piece(&mut |piece| {
                    match piece {
                        Piece::Short(bytes) => writer.value(bytes, &mut out),
                        Piece::Long(value) => {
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
        if let Some(why) = failed {
            return Err(why);
        }
        walked.map_err(|error| error.to_string())?;
    }
    writer.end(&mut out);
    put(&out, done.keys)?;
    Ok(done)
}

/// How many keys of a database exist, and how many of them have a deadline: what a reader makes room for.
fn sizes(shards: &[(View<'_>, &Units)], db: Db, now_ms: u64) -> (u64, u64) {
    shards.iter().fold((0, 0), |(all, expiring), (view, units)| {
        let Census { keys, expires, .. } = Census::of(view, db, now_ms);
        let keys = keys.saturating_sub(units.hidden_keys(view, db));
        (all + keys, expiring + expires.min(keys))
    })
}

/// Hands out what there is, if that is enough; after an error it is dropped.
fn flush(out: &mut Vec<u8>, keys: u64, put: &mut Put<'_>, failed: &mut Option<String>) {
    if out.len() < PIECE_BYTES {
        return;
    }
    if failed.is_none() {
        *failed = put(out, keys).err();
    }
    out.clear();
}

fn unreadable(db: Db, key: &[u8], failure: Failure) -> String {
    let why = match failure {
        Failure::Reply(error) => error.text().trim_start_matches("ERR ").to_owned(),
        Failure::Store(error) => error.to_string(),
        Failure::Deferred => "it cannot be read at once".to_owned(),
    };
    format!("the key '{}' of database {}: {why}", key.escape_ascii(), db.0)
}
