//! Migrates database families.
//!
//! Each member is sent as a fork of its closest migrated relative plus a diff. This preserves nearly
//! all block sharing; only a block that the member shares with others but not with that relative is
//! sent twice.

use std::collections::BTreeSet;

use cairn_protocol::database;
use cairn_protocol::slot_map::{ShardedDatabases, UnitRange};
use cairn_store::{Db, DbInfo, Relatives, Role, StoreError, View};

use super::{Definitions, send_deletion, send_key};
use crate::commands::databases::internal::DatabaseChange;
use crate::commands::databases::names::NamesChange;
use crate::keyspace::database_names::Directory;
use crate::keyspace::ownership::databases_in;
use crate::keyspace::snapshot_and_branch_ids::MemberNumbers;

/// A sink that forwards operations in order.
pub trait MigrationSink {
    /// Queues the output of `encode`: one key, one patch or another step.
    ///
    /// # Errors
    /// A message explaining why the migration must stop.
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String>;
}

/// Sends the changes in these units' families since `before`, or everything. The keys of databases
/// 0 to 15 themselves must already have been sent, unless [`is_sent_with_family`].
///
/// # Errors
/// A message naming unreadable data, or an error from `bodies`.
pub fn encode_families(
    view: &View<'_>,
    before: Option<&View<'_>>,
    run: UnitRange,
    sharded: ShardedDatabases,
    bodies: &mut dyn MigrationSink,
) -> Result<(), String> {
    let mut sender =
        Sender { sharded, view: *view, before: before.copied(), bodies, pushed: 0, failed: None };
    let sent = sender.all(run);
    sender.failed.map_or_else(|| sent.map_err(|error| error.to_string()), Err)
}

/// Whether the keys of one of databases 0 to 15 are sent after its history, as a diff against it.
pub(super) fn is_sent_with_family(
    view: &View<'_>,
    before: Option<&View<'_>>,
    db: Db,
    sharded: ShardedDatabases,
) -> Result<bool, StoreError> {
    if before.is_some() || db.is_in_table() || sharded.contains(db.0) {
        return Ok(false);
    }
    Ok(view.family(db)?.iter().any(|(member, _)| *member != db))
}

struct Sender<'a, 'b> {
    sharded: ShardedDatabases,
    view: View<'a>,
    before: Option<View<'a>>,
    bodies: &'b mut dyn MigrationSink,
    /// Number of steps sent.
    pushed: u64,
    /// The error from `bodies` that stopped the scan.
    failed: Option<String>,
}

impl<'a> Sender<'a, '_> {
    fn all(&mut self, run: UnitRange) -> Result<(), StoreError> {
        self.numbers(run)?;
        self.names(run)?;
        let now = databases_in(&self.view, run)?;
        let known = self.before.map_or(Ok(Vec::new()), |before| databases_in(&before, run))?;
        let mut arrived = BTreeSet::new();
        for &db in known.iter().rev() {
            match self.is_the_same(db)? {
                true => drop(arrived.insert(db)),
                false if db.is_in_table() => self.change(db, &DatabaseChange::Delete)?,
                // For databases 0 to 15, reset only the metadata. Their keys migrate separately.
                false => self.change(db, &DatabaseChange::SetMetadata(Default::default()))?,
            }
        }
        for family in now.chunk_by(|a, b| a.family() == b.family()) {
            self.family(family, &arrived)?;
        }
        Ok(())
    }

    /// Sends the counters for snapshot and branch numbers, including those of deleted families.
    fn numbers(&mut self, run: UnitRange) -> Result<(), StoreError> {
        let known = self.before.map_or(Ok(Vec::new()), |it| MemberNumbers::within(&it, run))?;
        for (at, rows) in MemberNumbers::within(&self.view, run)?.iter().enumerate() {
            if rows.name().is_some() && known.get(at) != Some(rows) {
                self.change(Db(0), &DatabaseChange::ImportCounters(rows.encode()))?;
            }
        }
        Ok(())
    }

    /// Sends the name directories that have changed.
    fn names(&mut self, run: UnitRange) -> Result<(), StoreError> {
        for slot in run.slots() {
            let now = Directory::of(&self.view, slot)?;
            let known = self.before.map(|before| Directory::of(&before, slot)).transpose()?;
            if !now.bytes.is_empty() && known.as_ref() != Some(&now) {
                self.push(&mut |out| {
                    NamesChange::Import(&now.bytes).encode(out, database::placeholder(slot));
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Whether `db` is still the database that was sent earlier, rather than deleted or recreated.
    fn is_the_same(&self, db: Db) -> Result<bool, StoreError> {
        let identity = |view: &View<'_>| {
            Ok::<_, StoreError>(view.db_info(db)?.map(|it| (it.role, it.name, it.created_ms)))
        };
        Ok(self.before.as_ref().map(identity).transpose()?.flatten() == identity(&self.view)?)
    }

    /// Returns the members in the order of sending: those that the target has, then snapshots and
    /// merge bases from oldest to newest, then the writable ones. A fork of a writable member would
    /// keep that member's newer keys allocated after both had deleted them.
    fn in_order(
        &self,
        members: &[Db],
        is_there: impl Fn(Db) -> bool,
    ) -> Result<Vec<(Db, DbInfo)>, StoreError> {
        let with_info = |&db| Ok((db, self.view.db_info(db)?.unwrap_or_default()));
        let mut members = members.iter().map(with_info).collect::<Result<Vec<_>, StoreError>>()?;
        members.sort_by_key(|(db, info)| {
            let is_writable = matches!(info.role, Role::Plain | Role::Branch);
            let age = if is_writable { (u64::MAX, 0) } else { (info.created_ms, db.member()) };
            (!is_there(*db), age)
        });
        Ok(members)
    }

    fn family(&mut self, members: &[Db], arrived: &BTreeSet<Db>) -> Result<(), StoreError> {
        let (first, pushed_before) = (members[0], self.pushed);
        let has_first = is_sent_with_family(&self.view, self.before.as_ref(), first, self.sharded)?;
        let has_keys = |db: Db| db.is_in_table() || has_first;
        let mut sent = Relatives::default();
        for (db, info) in self.in_order(members, |db| arrived.contains(&db) || !has_keys(db))? {
            // Never fork from a sharded database, since the target has only some of its slots.
            let near = if self.sharded.contains(db.0) { None } else { sent.add(&self.view, db)? };
            let old = match self.before.filter(|_| arrived.contains(&db)) {
                Some(before) => Some((before, db)),
                None => near.filter(|_| !self.view.is_empty(db)).map(|near| (self.view, near)),
            };
            if has_keys(db) {
                self.keys(db, old, &DatabaseChange::SetMetadata(info))?;
            }
        }
        // Send metadata last, because the target deletes a database's metadata when its last key or
        // family member is removed.
        for &db in members {
            let info = self.view.db_info(db)?;
            let is_unchanged = members.len() == 1 && self.pushed == pushed_before;
            // A tenant's first database is always sent, which makes the target recount its history.
            let is_kept = is_unchanged && !db.belongs_to_tenant() && !self.view.is_empty(db);
            let is_known = arrived.contains(&db)
                && (is_kept || self.view.is_named(db)?)
                && self.before.map(|before| before.db_info(db)).transpose()?.flatten() == info;
            if !is_known {
                self.change(db, &DatabaseChange::SetMetadata(info.unwrap_or_default()))?;
            }
        }
        match self.view.history(first)?.measured_bytes {
            0 => Ok(()),
            bytes => self.change(first, &DatabaseChange::HistoryMeasured { bytes, at: 0 }),
        }
    }

    /// Sends the keys of `db` as a diff against `old`, which the target already has: an earlier
    /// state of `db`, or another family member.
    fn keys(
        &mut self,
        db: Db,
        old: Option<(View<'a>, Db)>,
        info: &DatabaseChange,
    ) -> Result<(), StoreError> {
        let view = self.view;
        let definitions = Definitions::of(&view, db);
        let is_new = old.is_none_or(|(_, of)| of != db);
        if is_new && db.member() >= Db::CLASSIC {
            self.change(db, info)?;
        }
        let known = old.map(|(view, of)| Definitions::of(&view, of)).unwrap_or_default();
        match old {
            Some((_, of)) if of != db => self.change(db, &DatabaseChange::Fork(of.member()))?,
            Some(_) => {}
            None if is_new => self.send(|bodies| definitions.encode(db, &[], bodies))?,
            None => self.send(|bodies| definitions.encode_after_flush(db, bodies))?,
        }
        let is_redefined = old.is_some() && known != definitions;
        if is_redefined {
            self.send(|bodies| definitions.encode_replacing(&known, db, bodies))?;
        }
        let old = old.unwrap_or((view.emptied(), db));
        view.differences(db, old, 0, u64::MAX, &mut |new, known| {
            match (new, known) {
                (Some(record), _) => {
                    let base = known.map(|known| (old.0, *known));
                    self.send(|bodies| send_key(&view, db, record, base, bodies))?;
                }
                (None, Some(gone)) => {
                    let name = gone.key()?;
                    self.send(|bodies| send_deletion(db, &name, bodies))?;
                }
                (None, None) => {}
            }
            Ok(true)
        })?;
        match is_redefined {
            true => self.send(|bodies| definitions.encode_backfill(&known, &view, db, bodies)),
            false => Ok(()),
        }
    }

    fn change(&mut self, db: Db, change: &DatabaseChange) -> Result<(), StoreError> {
        self.push(&mut |out| {
            change.encode(out, db);
            Ok(())
        })
    }

    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), StoreError> {
        self.send(|bodies| bodies.push(encode))
    }

    fn send(
        &mut self,
        steps: impl FnOnce(&mut dyn MigrationSink) -> Result<(), String>,
    ) -> Result<(), StoreError> {
        self.pushed += 1;
        steps(self.bodies).map_err(|reason| {
            self.failed = Some(reason);
            StoreError::Stopped("moving".into())
        })
    }
}
