//! Whole-database operations and their notifications.

use cairn_protocol::{WireError, database};
use cairn_store::{Db, Facts, Role};

use super::{RECORD, WriteContext};
use crate::base::failure::{Failure, Outcome};
use crate::base::version::FOURTH_ENGINE;
use crate::keyspace::member_numbers::MemberNumbers;
use crate::keyspace::rules::{check_writable, renew};
use crate::keyspace::tenants::has_tenants;

impl WriteContext<'_> {
    /// Parses a database argument.
    pub(crate) fn database(&self, text: &[u8]) -> Outcome<Db> {
        let db = database::parse(text, Db::CLASSIC)?;
        // Older builds rejected these numbers, so replaying older entries must too.
        if database::is_newer(db) && self.version < database::ENGINE_VERSION
            || database::is_allocated(db) && self.version < database::NAMES_VERSION
        {
            return Err(WireError::DbOutOfRange.into());
        }
        Ok(Db(db))
    }

    /// Parses a database argument and checks that the database is writable.
    pub(crate) fn database_to_write(&self, text: &[u8]) -> Outcome<Db> {
        let db = self.database(text)?;
        check_writable(&self.store.view(), db)?.map_or(Ok(db), |refusal| Err(refusal.into()))
    }

    /// Returns the metadata in a database's root block, or defaults if it has none.
    pub(crate) fn facts(&self, db: Db) -> Outcome<Facts> {
        let new = || Facts { used_ms: self.now_ms, ..Facts::default() };
        Ok(self.store.view().facts(db)?.unwrap_or_else(new))
    }

    /// Stores a database's metadata and reschedules its maintenance.
    pub(crate) fn put_facts(&mut self, db: Db, facts: &Facts) -> Outcome {
        self.room.forget();
        self.effects.changed += 1;
        self.store.inner.put_facts(db, facts)?;
        Ok(renew(self.store.inner, &self.store.derived.indexes, db)?)
    }

    /// Removes a database if it has no keys, rules or other family members.
    pub(crate) fn tidy(&mut self, db: Db) -> Outcome {
        Ok(self.store.inner.tidy(db)?)
    }

    /// Records a read access to a database.
    pub(crate) fn note_use(&mut self, db: Db) -> Outcome {
        Ok(self.store.inner.note_use(db, self.now_ms).map(drop)?)
    }

    /// Schedules a database's next maintenance.
    pub(crate) fn renew(&mut self, db: Db) -> Outcome {
        Ok(renew(self.store.inner, &self.store.derived.indexes, db)?)
    }

    /// Reschedules a database after the leader has performed its maintenance.
    pub(crate) fn renew_tended(&mut self, db: Db) -> Outcome {
        if self.facts(db)?.rules.schedule.seconds > 0 {
            self.store.inner.set_due(db, None)?;
        }
        self.renew(db)
    }

    /// Records that a family has assigned the member numbers below `next`. The record outlives the
    /// family.
    pub(crate) fn note_numbers(&mut self, db: Db, next: u64) -> Outcome {
        if self.version < FOURTH_ENGINE || next == 0 {
            return Ok(());
        }
        let mut numbers = MemberNumbers::of(&self.store.view(), db)?;
        if numbers.note(db, next) { self.put_numbers(&numbers) } else { Ok(()) }
    }

    /// Stores a member number record.
    pub(crate) fn put_numbers(&mut self, numbers: &MemberNumbers) -> Outcome {
        let Some(name) = numbers.name() else { return Ok(()) };
        let key = self.store.key(&name);
        self.room.forget();
        Ok(self.store.put_record(&key, RECORD, &numbers.encode())?)
    }

    /// Checks that a [fork](Self::fork) is allowed. Call before making any change.
    pub(crate) fn may_fork(&self) -> Outcome {
        if self.store.is_on_trial() {
            return Err(Failure::reply(
                "ERR a transaction with a script cannot make snapshots or branches, or go back to one, or drop one",
            ));
        }
        Ok(())
    }

    /// Replaces `to` with a copy-on-write fork of `from`.
    pub(crate) fn fork(&mut self, from: Db, to: Db) -> Outcome {
        self.may_fork()?;
        self.watches.touch_all(self.store.view(), self.now_ms, to, Some(from))?;
        self.fork_unseen(from, to)
    }

    /// Forks without notifications, into a new database or a merge base. Not allowed during
    /// speculative execution.
    pub(crate) fn fork_unseen(&mut self, from: Db, to: Db) -> Outcome {
        self.room.forget();
        self.effects.changed += 1;
        self.store.forget_indexes(to);
        self.store.inner.fork_db(from, to)?;
        self.renew(to)
    }

    /// Advances the merge base once `origin` has all changes of `branch`. No-op unless it is the
    /// branch's merge target.
    pub(crate) fn renew_base(&mut self, branch: Db, origin: Db) -> Outcome {
        let base =
            self.store.view().base_of(branch)?.filter(|(_, it)| it.origin == origin.member());
        let Some((base, facts)) = base else { return Ok(()) };
        self.put_facts(base, &Facts { made_ms: self.now_ms, ..facts })?;
        self.fork_unseen(branch, base)
    }

    /// Deletes a database and its snapshots. Deleting a family's first database deletes the whole
    /// family.
    pub(crate) fn forget(&mut self, db: Db) -> Outcome {
        self.forget_relatives(db, None)?;
        self.forget_one(db)
    }

    fn forget_relatives(&mut self, db: Db, but: Option<Db>) -> Outcome {
        let goes = |(other, facts): &(Db, Facts)| {
            let is_its_snapshot = facts.role == Role::Snapshot && facts.origin == db.member();
            *other != db && Some(*other) != but && (db.member() == 0 || is_its_snapshot)
        };
        let relatives = self.store.view().family(db)?.into_iter().filter(goes);
        relatives.map(|(other, _)| other).try_for_each(|db| self.forget_one(db))
    }

    /// Like [`forget`](Self::forget), but a home or a family with a memory limit keeps its rules,
    /// and a tenant its scripts too. Users must not escape the rules by deleting the database or
    /// letting it expire.
    pub(crate) fn forget_but_rules(&mut self, db: Db, is_home: bool) -> Outcome {
        let Facts { rules, next_member, .. } = self.facts(db)?;
        if db.member() == 0 && db.is_of_tenant() {
            self.forget_relatives(db, Some(Db(database::of_scripts(db.0))))?;
            self.clear(db)?;
        } else {
            self.forget(db)?;
            if rules.limit_bytes == 0
                && !(is_home && db.member() == 0 && rules != Default::default())
            {
                return Ok(());
            }
        }
        self.put_facts(db, &Facts { rules, next_member, used_ms: self.now_ms, ..Facts::default() })
    }

    /// Sets or clears a database's next maintenance time.
    pub(crate) fn set_due(&mut self, db: Db, due_ms: Option<u64>) -> Outcome {
        Ok(self.store.inner.set_due(db, due_ms)?)
    }

    /// Deletes a single database, and its merge base if it is a branch.
    pub(crate) fn forget_one(&mut self, db: Db) -> Outcome {
        // Numbers assigned before engine version 4 are recorded only in the root block.
        self.note_numbers(db, self.facts(db.family())?.next_member)?;
        self.room.forget();
        self.effects.changed += 1;
        self.watches.touch_all(self.store.view(), self.now_ms, db, None)?;
        if let Some((base, _)) = self.store.view().base_of(db)? {
            self.store.forget_db(base)?;
        }
        self.store.forget_indexes(db);
        Ok(self.store.inner.forget_db(db)?)
    }

    /// Deletes all keys and all databases with a root block. Tenants themselves are kept.
    pub(crate) fn clear_all(&mut self) -> Outcome {
        let view = self.store.view();
        if view.database_from(0)?.is_none() {
            return Db::classic().try_for_each(|db| self.clear(db));
        }
        let keys = u32::try_from(view.all_keys()).unwrap_or(u32::MAX);
        self.effects.changed = self.effects.changed.saturating_add(keys.max(1));
        self.watches.touch_every_one();
        self.store.forget_all_indexes();
        if has_tenants(&self.store.view())? {
            return self.forget_all_but_tenants();
        }
        Ok(self.store.inner.forget_all()?)
    }
}
