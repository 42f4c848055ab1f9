//! Families of databases on their way to another shard.
//!
//! Each member is sent as its differences from a relative that has arrived, after a fork of that relative. So the
//! family shares as much there as here, or nearly: a block that two members share, and the one between them does not,
//! arrives twice.

use std::collections::BTreeSet;

use cairn_protocol::command::CommandId;
use cairn_protocol::database;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::SlotId;
use cairn_protocol::slot_map::Run;
use cairn_store::{Db, Role, StoreError, View};

use super::{Definitions, encode_key};
use crate::commands::databases::internal::DatabaseChange;
use crate::commands::databases::names::NamesChange;
use crate::keyspace::member_numbers::MemberNumbers;
use crate::keyspace::names::Directory;
use crate::keyspace::units::databases_in;

/// Takes operations, and sends them on in order.
pub trait Bodies {
    /// Takes what `encode` appends: one key, or another step.
    ///
    /// # Errors
    /// A text that says why the move cannot go on.
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String>;
}

/// Sends what has changed in the families of these units since `before`, or all of them. The keys of the databases 0 to
/// 15 themselves must have been sent before.
///
/// # Errors
/// A text that says what cannot be read; what `bodies` returns.
pub fn encode_families(
    view: &View<'_>,
    before: Option<&View<'_>>,
    run: Run,
    bodies: &mut dyn Bodies,
) -> Result<(), String> {
    let mut sender =
        Sender { view: *view, before: before.copied(), bodies, pushed: 0, failed: None };
    let sent = sender.all(run);
    sender.failed.map_or_else(|| sent.map_err(|error| error.to_string()), Err)
}

struct Sender<'a, 'b> {
    view: View<'a>,
    before: Option<View<'a>>,
    bodies: &'b mut dyn Bodies,
    /// Steps that `bodies` has taken.
    pushed: u64,
    /// Why `bodies` has stopped the walk.
    failed: Option<String>,
}

impl<'a> Sender<'a, '_> {
    fn all(&mut self, run: Run) -> Result<(), StoreError> {
        self.numbers(run)?;
        self.names(run)?;
        let now = databases_in(&self.view, run)?;
        let known = self.before.map_or(Ok(Vec::new()), |before| databases_in(&before, run))?;
        let mut arrived = BTreeSet::new();
        for &db in known.iter().rev() {
            match self.is_the_same(db)? {
                true => drop(arrived.insert(db)),
                false if db.is_in_table() => self.change(db, &DatabaseChange::Forget)?,
                // Its keys are not the family's to delete.
                false => self.change(db, &DatabaseChange::Put(Default::default()))?,
            }
        }
        for family in now.chunk_by(|a, b| a.family() == b.family()) {
            self.family(family, &arrived)?;
        }
        Ok(())
    }

    /// Sends which numbers the families have given, those that are gone too.
    fn numbers(&mut self, run: Run) -> Result<(), StoreError> {
        let known = self.before.map_or(Ok(Vec::new()), |it| MemberNumbers::within(&it, run))?;
        for (at, rows) in MemberNumbers::within(&self.view, run)?.iter().enumerate() {
            if rows.name().is_some() && known.get(at) != Some(rows) {
                self.change(Db(0), &DatabaseChange::Numbers(rows.encode()))?;
            }
        }
        Ok(())
    }

    /// Sends the directories of names that have changed.
    fn names(&mut self, run: Run) -> Result<(), StoreError> {
        for slot in run.units().filter_map(|unit| SlotId::new(unit.get())) {
            let now = Directory::of(&self.view, slot)?;
            let known = self.before.map(|before| Directory::of(&before, slot)).transpose()?;
            if !now.bytes.is_empty() && known.as_ref() != Some(&now) {
                self.push(&mut |out| {
                    NamesChange::Put(&now.bytes).encode(out, database::placeholder(slot));
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Whether a database that was sent before is still that one.
    fn is_the_same(&self, db: Db) -> Result<bool, StoreError> {
        let identity = |view: &View<'_>| {
            Ok::<_, StoreError>(view.facts(db)?.map(|it| (it.role, it.name, it.made_ms)))
        };
        Ok(self.before.as_ref().map(identity).transpose()?.flatten() == identity(&self.view)?)
    }

    /// The first database comes first. Its relatives follow from the newest to the oldest, since each is most like the
    /// one before it then.
    fn family(&mut self, members: &[Db], arrived: &BTreeSet<Db>) -> Result<(), StoreError> {
        let (first, relatives) = members.split_at(1);
        let (mut sent, pushed_before) = (Vec::<Db>::new(), self.pushed);
        for &db in first.iter().chain(relatives.iter().rev()) {
            let facts = self.view.facts(db)?.unwrap_or_default();
            // The nearest is its base, its origin's last snapshot that was sent, or else the origin itself.
            let is_near = |other: &&Db| match self.view.facts(**other) {
                Ok(Some(it)) if it.role == Role::Snapshot => it.origin == facts.origin,
                Ok(Some(it)) if it.role == Role::Base => other.member() == db.member() + 1,
                _ => other.member() == facts.origin,
            };
            let near = sent.iter().rev().find(is_near).or(sent.last()).copied();
            let old = match self.before.filter(|_| arrived.contains(&db)) {
                Some(before) => Some((before, db)),
                None => near.filter(|_| facts.role != Role::Plain).map(|near| (self.view, near)),
            };
            if db.is_in_table() {
                self.keys(db, old, &DatabaseChange::Put(facts))?;
            }
            // Database 0 does not lie whole on the other shard.
            sent.extend((db != Db(0)).then_some(db));
        }
        // An empty database goes with its last key or relative, and its facts with it. So they come last.
        for &db in members {
            let facts = self.view.facts(db)?;
            let is_known = arrived.contains(&db)
                && members.len() == 1
                && self.pushed == pushed_before
                && !self.view.is_empty(db)
                && self.before.map(|before| before.facts(db)).transpose()?.flatten() == facts;
            if !is_known {
                self.change(db, &DatabaseChange::Put(facts.unwrap_or_default()))?;
            }
        }
        match self.view.history(first[0])?.weighed_bytes {
            0 => Ok(()),
            bytes => self.change(first[0], &DatabaseChange::Weighed { bytes, at: 0 }),
        }
    }

    /// Makes `db` what it is here. The other shard has `old`: that database as it was, or a relative as it is.
    fn keys(
        &mut self,
        db: Db,
        old: Option<(View<'a>, Db)>,
        facts: &DatabaseChange,
    ) -> Result<(), StoreError> {
        let view = self.view;
        let definitions = Definitions::of(&view, db);
        let is_new = old.is_none_or(|(_, of)| of != db);
        if is_new && db.member() >= Db::CLASSIC {
            self.change(db, facts)?;
        }
        let old = old.filter(|(view, of)| Definitions::of(view, *of) == definitions);
        match old {
            Some((_, of)) if of != db => self.change(db, &DatabaseChange::Fork(of.member()))?,
            Some(_) => {}
            None if is_new => self.send(|bodies| definitions.encode(db, &[], bodies))?,
            None => self.send(|bodies| definitions.encode_anew(db, bodies))?,
        }
        let old = old.unwrap_or((view.emptied(), db));
        let walked = view.differences(db, old, 0, u64::MAX, &mut |new, old| {
            self.push(&mut |out| match (new, old) {
                (Some(record), _) => encode_key(out, &view, db, record),
                (None, gone) => {
                    let name =
                        gone.map(|gone| gone.key()).transpose().map_err(|e| e.to_string())?;
                    let words = [&b"DEL"[..], name.as_deref().unwrap_or_default()];
                    encode_op(out, CommandId::Del, db.0, Argv::from(&words));
                    Ok(())
                }
            })?;
            Ok(true)
        });
        walked.map(drop)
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
        steps: impl FnOnce(&mut dyn Bodies) -> Result<(), String>,
    ) -> Result<(), StoreError> {
        self.pushed += 1;
        steps(self.bodies).map_err(|why| {
            self.failed = Some(why);
            StoreError::Stopped("moving".into())
        })
    }
}
