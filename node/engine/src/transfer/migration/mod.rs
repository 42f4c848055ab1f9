//! Migration: encodes keys and database families as operations that recreate them on another shard.

mod families;
mod index_definitions;

pub use families::{MigrationSink, encode_families};
pub use index_definitions::Definitions;

use cairn_protocol::command::CommandId;
use cairn_protocol::number::IntText;
use cairn_protocol::once::SenderKind;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::{Change, Db, Record, StoreError, Type, View};

use self::families::is_sent_with_family;
use crate::base::failure::Failure;
use crate::commands::artifacts::ArtifactStep;
use crate::commands::patch;
use crate::keyspace::ownership::{UnitState, Units};
use crate::values::rdb_value::RdbValue;

/// Sends the changes in these units since `before`, or everything. Databases that migrate whole
/// include their indexes; the caller handles those of sharded ones.
///
/// # Errors
/// A message naming unreadable data, or an error from `bodies`.
pub fn encode_changes(
    view: &View<'_>,
    before: Option<&View<'_>>,
    run: UnitRange,
    bodies: &mut dyn MigrationSink,
) -> Result<(), String> {
    let units = Units::read(view, UnitState::Owned);
    let sharded = units.sharded();
    for unit in run.units().filter(|unit| units.may_have_keys(*unit)) {
        let (db, mut before) = (Db(unit.db()), before);
        if sharded.is_whole(unit) {
            if is_sent_with_family(view, before, db, sharded).map_err(|error| error.to_string())? {
                continue;
            }
            let definitions = Definitions::of(view, db);
            if definitions != before.map(|before| Definitions::of(before, db)).unwrap_or_default() {
                definitions.encode_after_flush(db, bodies)?;
                before = None;
            }
        }
        encode_unit(view, before, (&units, unit), bodies)?;
    }
    // Only base units have families.
    run.intersection(UnitRange::ALL)
        .map_or(Ok(()), |run| encode_families(view, before, run, sharded, bodies))
}

/// Sends the client dedup records changed since `before`. Every migration includes all of them,
/// because a record also blocks its sender's earlier requests, whose keys are no longer known.
///
/// # Errors
/// As [`encode_changes`].
pub fn encode_dedup_records(
    view: &View<'_>,
    before: Option<&View<'_>>,
    bodies: &mut dyn MigrationSink,
) -> Result<(), String> {
    let kind = SenderKind::Client;
    let read = view.changes_in_slot(before, Db::STAGE, kind.slot(), &mut |change| {
        let Change::Put(record) = change else { return Ok(()) };
        let name = record.key()?;
        if !name.starts_with(kind.tag()) {
            return Ok(());
        }
        let words = [&b"_receipts"[..], b"merge", &name, &record.value().to_vec()?];
        let pushed = bodies.push(&mut |out| {
            encode_op(out, CommandId::InternalReceipts, Db::STAGE.0, Argv::from(&words));
            Ok(())
        });
        pushed.map_err(StoreError::Stopped)
    });
    read.map_err(|error| error.to_string())
}

/// Sends a unit's changed keys in one of databases 0 to 15.
fn encode_unit(
    view: &View<'_>,
    before: Option<&View<'_>>,
    (units, unit): (&Units, Unit),
    bodies: &mut dyn MigrationSink,
) -> Result<(), String> {
    let (db, mut failed) = (Db(unit.db()), None);
    if view.is_empty(db) && before.is_none_or(|before| before.is_empty(db)) {
        return Ok(());
    }
    let has_groups = units.groups().has_any(db.0);
    let is_other = |name: &[u8]| units.unit_of(db, name) != unit;
    let read = units.sharded().slots_of(unit).try_for_each(|slot| {
        view.changes_in_slot(before, db, slot, &mut |change| {
            let pushed = match change {
                Change::Put(record) if has_groups && is_other(&record.key()?) => Ok(()),
                Change::Deleted(name) if has_groups && is_other(name) => Ok(()),
                Change::Put(record) => {
                    let base = match before {
                        Some(old) => old.get(db, &old.key(&record.key()?))?.map(|it| (*old, it)),
                        None => None,
                    };
                    send_key(view, db, record, base, bodies)
                }
                Change::Deleted(name) => send_deletion(db, name, bodies),
            };
            pushed.map_err(|reason| {
                failed = Some(reason);
                StoreError::Stopped("moving".into())
            })
        })
    });
    failed.map_or_else(|| read.map_err(|error| error.to_string()), Err)
}

/// Sends a new or changed key. A large value goes in patches against `base`, the record that the
/// target has under its name.
fn send_key<'a>(
    view: &View<'a>,
    db: Db,
    record: &Record<'a>,
    base: Option<(View<'a>, Record<'a>)>,
    bodies: &mut dyn MigrationSink,
) -> Result<(), String> {
    if !record.is_patchable() {
        return bodies.push(&mut |out| encode_key(out, view, db, record));
    }
    let key = record.key().map_err(|error| error.to_string())?;
    let sent = view.patches(record, base, &mut |piece| {
        let pushed = bodies.push(&mut |out| {
            patch::encode(out, db, &key, piece);
            Ok(())
        });
        pushed.map_err(StoreError::Stopped)
    });
    sent.map_err(|error| match error {
        StoreError::Stopped(reason) => reason,
        error => error.to_string(),
    })
}

fn send_deletion(db: Db, name: &[u8], bodies: &mut dyn MigrationSink) -> Result<(), String> {
    bodies.push(&mut |out| {
        encode_op(out, CommandId::Del, db.0, Argv::from(&[&b"DEL"[..], name]));
        Ok(())
    })
}

/// Appends an operation that recreates a key with its expiry time, overwriting any existing value.
///
/// # Errors
/// A message explaining why the value is unreadable.
pub fn encode_key(
    out: &mut Vec<u8>,
    view: &View<'_>,
    db: Db,
    record: &Record<'_>,
) -> Result<(), String> {
    let key = record.key().map_err(|error| error.to_string())?;
    let deadline_ms = record.deadline_ms();
    if let Some(artifact) = record.artifact() {
        ArtifactStep::Import(deadline_ms).encode(out, db, &key, &artifact);
        return Ok(());
    }
    if record.ty() == Type::String {
        let value = record.value().to_vec().map_err(|error| error.to_string())?;
        let until = deadline_ms.map(IntText::unsigned);
        let words: [&[u8]; 5] =
            [b"SET", &key, &value, b"PXAT", until.as_ref().map_or(b"", IntText::as_bytes)];
        let count = if until.is_some() { 5 } else { 3 };
        encode_op(out, CommandId::Set, db.0, Argv::from(&words[..count]));
        return Ok(());
    }
    let payload = RdbValue::of(view, record).and_then(RdbValue::into_payload);
    let payload = payload.map_err(|failure| match failure {
        Failure::Reply(error) => error.text().into_owned(),
        Failure::Store(error) => error.to_string(),
        Failure::Deferred => "it cannot be read at once".to_owned(),
    })?;
    let until = IntText::unsigned(deadline_ms.unwrap_or(0));
    let words: [&[u8]; 6] = [b"RESTORE", &key, until.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
    encode_op(out, CommandId::Restore, db.0, Argv::from(&words));
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_protocol::op::OpRef;

    use super::*;
    use crate::commands::test::TestEngine;
    use crate::value_hash;

    #[test]
    fn keys_of_every_type_migrate_intact() {
        let (mut here, mut there) = (TestEngine::new(), TestEngine::new());
        here.check(&[
            ("SET s text", "+OK"),
            ("SET n 12 PX 5000", "+OK"),
            ("RPUSH l a b 3", ":3"),
            ("SADD set a b", ":2"),
            ("HSET h f 1 g 2", ":2"),
            ("HPEXPIRE h 9000 FIELDS 1 f", "*1|:1"),
            ("ZADD z 1.5 a inf b", ":2"),
            ("XADD x 5-1 f v", "$3|5-1"),
            ("XGROUP CREATE x g 0", "+OK"),
            ("PEXPIRE l 7000", ":1"),
        ]);
        let mut ops = Vec::new();
        let store = here.engine.store();
        store
            .scan(Db(0), 0, &mut |record| {
                let mut op = Vec::new();
                encode_key(&mut op, &store.view(), Db(0), record).unwrap();
                ops.push(op);
                Ok(true)
            })
            .unwrap();
        assert_eq!(ops.len(), 7);
        for op in &ops {
            assert!(OpRef::decode(op).is_ok());
            assert_eq!(there.internal(|out| out.extend_from_slice(op)), b"+OK\r\n");
        }
        for name in ["s", "n", "l", "set", "h", "z", "x"] {
            let hash = |fixture: &TestEngine| {
                let store = fixture.engine.store();
                let record = store.get(Db(0), &store.key(name.as_bytes())).unwrap().expect(name);
                (record.deadline_ms(), record.ty())
            };
            assert_eq!(hash(&here), hash(&there), "{name}");
        }
        there.check(&[("HPTTL h FIELDS 1 f", "*1|:9000"), ("LRANGE l 0 -1", "*3|$1|a|$1|b|$1|3")]);
        let of = |fixture: &TestEngine, name: &[u8]| {
            let store = fixture.engine.store();
            let record = store.get(Db(0), &store.key(name)).unwrap().unwrap();
            value_hash(&store.view(), &record).unwrap()
        };
        assert_eq!(of(&here, b"s"), of(&there, b"s"));
    }
}
