//! Whole-database operations and their notifications.

use cairn_protocol::compat::Rule;
use cairn_protocol::{WireError, database};
use cairn_store::{Db, DbInfo, Role};

use super::{SYSTEM_RECORD_META, WriteContext};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::database_rules::{check_writable, schedule_maintenance};
use crate::keyspace::policies::{PROTECTED_POLICY, Policy};
use crate::keyspace::snapshot_and_branch_ids::MemberNumbers;
use crate::keyspace::system_records::HAS_PROTECTED;
use crate::keyspace::tenants::has_tenants;

impl WriteContext<'_> {
    /// Parses a database argument.
    pub(crate) fn database(&self, text: &[u8]) -> Outcome<Db> {
        let db = database::parse(text, Db::CLASSIC)?;
        // Older builds rejected these numbers, so replaying older entries must too.
        if database::is_extended(db) && !self.supports(Rule::ExtendedDatabases)
            || database::is_allocated(db) && !self.supports(Rule::DatabaseNames)
        {
            return Err(WireError::DbOutOfRange.into());
        }
        Ok(Db(db))
    }

    /// Parses a database argument and checks that the database is writable.
    pub(crate) fn database_to_write(&self, text: &[u8]) -> Outcome<Db> {
        let db = self.database(text)?;
        check_writable(&self.store.view(), db)?.map_or(Ok(db), |rejection| Err(rejection.into()))
    }

    /// Returns the metadata in a database's root block, or defaults if it has none.
    pub(crate) fn db_meta(&self, db: Db) -> Outcome<DbInfo> {
        let new = || DbInfo { used_ms: self.now_ms, ..DbInfo::default() };
        Ok(self.store.view().db_info(db)?.unwrap_or_else(new))
    }

    /// Stores a database's metadata and reschedules its maintenance.
    pub(crate) fn put_db_meta(&mut self, db: Db, info: &DbInfo) -> Outcome {
        self.admission.reset_headroom();
        self.effects.changed += 1;
        if info.rules.policy == PROTECTED_POLICY {
            self.store.put_record(&self.store.key(HAS_PROTECTED), SYSTEM_RECORD_META, b"")?;
        }
        self.admission.tenants.get_mut().note_resized(db);
        self.store.inner.put_db_info(db, info)?;
        Ok(schedule_maintenance(self.store.inner, &self.store.derived.indexes, db)?)
    }

    /// Removes a database if it has no keys, rules or other family members.
    pub(crate) fn remove_db_if_unused(&mut self, db: Db) -> Outcome {
        Ok(self.store.inner.delete_db_if_unused(db)?)
    }

    /// Records a read access to a database.
    pub(crate) fn record_db_access(&mut self, db: Db) -> Outcome {
        Ok(self.store.inner.touch_db(db, self.now_ms).map(drop)?)
    }

    /// Schedules a database's next maintenance.
    pub(crate) fn reschedule(&mut self, db: Db) -> Outcome {
        Ok(schedule_maintenance(self.store.inner, &self.store.derived.indexes, db)?)
    }

    /// Reschedules a database after the leader has performed its maintenance.
    pub(crate) fn reschedule_after_maintenance(&mut self, db: Db) -> Outcome {
        if self.db_meta(db)?.rules.schedule.seconds > 0 {
            self.store.inner.set_due(db, None)?;
        }
        self.reschedule(db)
    }

    /// Records that a family has used the snapshot and branch numbers below `next`. The record
    /// outlives the family.
    pub(crate) fn record_member_numbers(&mut self, db: Db, next: u64) -> Outcome {
        if !self.supports(Rule::UniqueMemberNumbers) || next == 0 {
            return Ok(());
        }
        let mut numbers = MemberNumbers::of(&self.store.view(), db)?;
        if numbers.note(db, next) { self.put_numbers(&numbers) } else { Ok(()) }
    }

    /// Stores a record of the numbers used for snapshots and branches.
    pub(crate) fn put_numbers(&mut self, numbers: &MemberNumbers) -> Outcome {
        let Some(name) = numbers.name() else { return Ok(()) };
        let key = self.store.key(&name);
        self.admission.reset_headroom();
        Ok(self.store.put_record(&key, SYSTEM_RECORD_META, &numbers.encode())?)
    }

    /// Checks that a [fork](Self::fork) is allowed. Call before making any change.
    pub(crate) fn may_fork(&self) -> Outcome {
        if self.store.is_speculating() {
            return Err(Failure::reply(
                "ERR a transaction with a script cannot create, roll back to or drop snapshots \
                 or branches",
            ));
        }
        Ok(())
    }

    /// Replaces `to` with a copy-on-write fork of `from`.
    pub(crate) fn fork(&mut self, from: Db, to: Db) -> Outcome {
        self.may_fork()?;
        self.versions.touch_all();
        self.watches.touch_all(self.store.view(), self.now_ms, to, Some(from))?;
        self.fork_silently(from, to)
    }

    /// Forks without notifications, into a new database or a merge base. Not allowed during
    /// speculative execution.
    pub(crate) fn fork_silently(&mut self, from: Db, to: Db) -> Outcome {
        self.admission.reset_headroom();
        self.effects.changed += 1;
        self.store.invalidate_indexes(to);
        self.store.inner.fork_db(from, to)?;
        self.reschedule(to)
    }

    /// Deletes a merge base, which no client can observe.
    pub(crate) fn delete_base(&mut self, base: Db) -> Outcome {
        self.admission.reset_headroom();
        Ok(self.store.forget_db(base, false)?)
    }

    /// Deletes a database and its snapshots. Deleting a family's first database deletes the whole
    /// family.
    pub(crate) fn delete_db(&mut self, db: Db) -> Outcome {
        self.dependents_of(db)?.into_iter().chain([db]).try_for_each(|db| self.delete_single_db(db))
    }

    /// Returns the databases that are deleted with `db`.
    fn dependents_of(&self, db: Db) -> Outcome<Vec<Db>> {
        let view = self.store.view();
        let members = if db.member() == 0 { view.family(db)? } else { view.with_same_owner(db)? };
        let is_owner = view.owner(db)? == db;
        let is_dependent = |(other, info): &(Db, DbInfo)| {
            *other != db && (is_owner || info.role == Role::Snapshot && info.origin == db.member())
        };
        Ok(members.into_iter().filter(is_dependent).map(|(other, _)| other).collect())
    }

    /// Deletes the dependents of a tenant's database, except for its scripts and database names.
    fn delete_dependents_in_tenant(&mut self, db: Db, keeps_rules: bool) -> Outcome {
        for other in self.dependents_of(db)?.into_iter().filter(|it| !database::is_hidden(it.0)) {
            match self.store.view().is_named(other)? {
                true => self.reset_named_database(other, keeps_rules)?,
                false => self.delete_single_db(other)?,
            }
        }
        Ok(())
    }

    /// Like [`delete_db`](Self::delete_db), but keeps the rules of a home or of a family with a
    /// memory limit, and a tenant's scripts. Otherwise users could escape the rules by deleting the
    /// database or letting it expire.
    pub(crate) fn delete_db_keeping_rules(&mut self, db: Db, is_home: bool) -> Outcome {
        if self.store.view().is_named(db)? {
            self.delete_dependents_in_tenant(db, is_home)?;
            return self.reset_named_database(db, is_home);
        }
        let DbInfo { rules, next_member, .. } = self.db_meta(db)?;
        if db.member() == 0 && db.belongs_to_tenant() {
            self.delete_dependents_in_tenant(db, is_home)?;
            self.clear(db)?;
        } else {
            self.delete_db(db)?;
            if rules.limit_bytes == 0
                && !(is_home && db.member() == 0 && rules != Default::default())
            {
                return Ok(());
            }
        }
        self.put_db_meta(
            db,
            &DbInfo { rules, next_member, used_ms: self.now_ms, ..DbInfo::default() },
        )
    }

    /// Sets or clears a database's next maintenance time.
    pub(crate) fn set_due(&mut self, db: Db, due_ms: Option<u64>) -> Outcome {
        Ok(self.store.inner.set_due(db, due_ms)?)
    }

    /// Deletes a single database, and its merge bases if it is a branch.
    pub(crate) fn delete_single_db(&mut self, db: Db) -> Outcome {
        // Numbers assigned before engine version 4 are recorded only in the root block.
        self.record_member_numbers(db, self.db_meta(db.family())?.next_member)?;
        self.admission.reset_headroom();
        self.effects.changed += 1;
        self.versions.touch_all();
        self.watches.touch_all(self.store.view(), self.now_ms, db, None)?;
        let view = self.store.view();
        for (base, _) in view.base_of(db)?.into_iter().chain(view.saved_bases(db)?) {
            self.delete_base(base)?;
        }
        self.store.invalidate_indexes(db);
        Ok(self.store.inner.delete_db(db)?)
    }

    /// Deletes all keys and all databases with a root block. Tenants themselves are kept, and those of
    /// the databases 0 to 15 that are protected stay so.
    pub(crate) fn clear_all(&mut self) -> Outcome {
        let policy = |db| Policy::own(&self.store.view(), db).map(|policy| (db, policy));
        let policies = Db::classic().map(policy).collect::<Result<Vec<_>, _>>()?;
        self.delete_all()?;
        for (db, policy) in policies {
            self.store.set_remote_bytes(db, 0)?;
            if policy.is_protected() {
                self.set_policy(db, policy)?;
            }
        }
        Ok(())
    }

    fn delete_all(&mut self) -> Outcome {
        let view = self.store.view();
        if view.database_from(0)?.is_none() {
            return Db::classic().try_for_each(|db| self.clear(db));
        }
        let keys = u32::try_from(view.all_keys()).unwrap_or(u32::MAX);
        self.effects.changed = self.effects.changed.saturating_add(keys.max(1));
        self.versions.touch_all();
        self.watches.touch_all_databases();
        self.store.invalidate_all_indexes();
        if has_tenants(&self.store.view())? {
            return self.delete_all_except_tenants();
        }
        Ok(self.store.inner.delete_all_dbs()?)
    }
}
