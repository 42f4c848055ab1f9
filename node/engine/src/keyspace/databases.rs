//! Changing databases as a whole, and telling those who listen to their keys.

use cairn_protocol::{WireError, database};
use cairn_store::{Db, Facts, Role};

use super::{RECORD, WriteContext};
use crate::base::failure::{Failure, Outcome};
use crate::base::version::FOURTH_ENGINE;
use crate::keyspace::member_numbers::MemberNumbers;
use crate::keyspace::rules::{check_writable, renew};
use crate::keyspace::tenants::has_tenants;

impl WriteContext<'_> {
    /// The database that an argument names.
    pub(crate) fn database(&self, text: &[u8]) -> Outcome<Db> {
        let db = database::parse(text, Db::CLASSIC)?;
        // An older build has refused the operations of older entries, and a replay must do the same.
        if database::is_newer(db) && self.version < database::ENGINE_VERSION
            || database::is_allocated(db) && self.version < database::NAMES_VERSION
        {
            return Err(WireError::DbOutOfRange.into());
        }
        Ok(Db(db))
    }

    /// The same for one that is to be changed.
    pub(crate) fn database_to_write(&self, text: &[u8]) -> Outcome<Db> {
        let db = self.database(text)?;
        check_writable(&self.store.view(), db)?.map_or(Ok(db), |refusal| Err(refusal.into()))
    }

    /// The facts in a database's root block; those of a new one where there is none.
    pub(crate) fn facts(&self, db: Db) -> Outcome<Facts> {
        let new = || Facts { used_ms: self.now_ms, ..Facts::default() };
        Ok(self.store.view().facts(db)?.unwrap_or_else(new))
    }

    /// Has it say this.
    pub(crate) fn put_facts(&mut self, db: Db, facts: &Facts) -> Outcome {
        self.room.forget();
        self.effects.changed += 1;
        self.store.inner.put_facts(db, facts)?;
        Ok(renew(self.store.inner, &self.store.derived.indexes, db)?)
    }

    /// Removes a database that has no keys, no rules and no relatives.
    pub(crate) fn tidy(&mut self, db: Db) -> Outcome {
        Ok(self.store.inner.tidy(db)?)
    }

    /// Notes that a database was read.
    pub(crate) fn note_use(&mut self, db: Db) -> Outcome {
        Ok(self.store.inner.note_use(db, self.now_ms).map(drop)?)
    }

    /// Has a database be due when its leader next has something to do for it.
    pub(crate) fn renew(&mut self, db: Db) -> Outcome {
        Ok(renew(self.store.inner, &self.store.derived.indexes, db)?)
    }

    /// The same once the leader has seen to it.
    pub(crate) fn renew_tended(&mut self, db: Db) -> Outcome {
        if self.facts(db)?.rules.schedule.seconds > 0 {
            self.store.inner.set_due(db, None)?;
        }
        self.renew(db)
    }

    /// Remembers beyond its end that a database's family has given the numbers below `next`.
    pub(crate) fn note_numbers(&mut self, db: Db, next: u64) -> Outcome {
        if self.version < FOURTH_ENGINE || next == 0 {
            return Ok(());
        }
        let mut numbers = MemberNumbers::of(&self.store.view(), db)?;
        if numbers.note(db, next) { self.put_numbers(&numbers) } else { Ok(()) }
    }

    /// Writes a record of such numbers.
    pub(crate) fn put_numbers(&mut self, numbers: &MemberNumbers) -> Outcome {
        let Some(name) = numbers.name() else { return Ok(()) };
        let key = self.store.key(&name);
        self.room.forget();
        Ok(self.store.put_record(&key, RECORD, &numbers.encode())?)
    }

    /// To be asked before anything is changed for a [fork](Self::fork).
    pub(crate) fn may_fork(&self) -> Outcome {
        if self.store.is_on_trial() {
            return Err(Failure::reply(
                "ERR a transaction with a script cannot make snapshots or branches, or go back to one, or drop one",
            ));
        }
        Ok(())
    }

    /// Has `to` begin anew with all that `from` has.
    pub(crate) fn fork(&mut self, from: Db, to: Db) -> Outcome {
        self.may_fork()?;
        self.watches.touch_all(self.store.view(), self.now_ms, to, Some(from))?;
        self.fork_unseen(from, to)
    }

    /// The same outside a trial, for a database that no client has read: a new one, or a base.
    pub(crate) fn fork_unseen(&mut self, from: Db, to: Db) -> Outcome {
        self.room.forget();
        self.effects.changed += 1;
        self.store.forget_indexes(to);
        self.store.inner.fork_db(from, to)?;
        self.renew(to)
    }

    /// Takes note that `origin` has all changes of `branch`. Nothing happens unless the branch merges into it.
    pub(crate) fn renew_base(&mut self, branch: Db, origin: Db) -> Outcome {
        let base =
            self.store.view().base_of(branch)?.filter(|(_, it)| it.origin == origin.member());
        let Some((base, facts)) = base else { return Ok(()) };
        self.put_facts(base, &Facts { made_ms: self.now_ms, ..facts })?;
        self.fork_unseen(branch, base)
    }

    /// Deletes a database with its snapshots; the first of a family, with all its relatives.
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

    /// As [`forget`](Self::forget), but a home or a family with a memory limit keeps its rules, and a tenant its
    /// scripts too. No user must shed them by forgetting the database, or by staying away.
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

    /// Has a database be due at that time, or never.
    pub(crate) fn set_due(&mut self, db: Db, due_ms: Option<u64>) -> Outcome {
        Ok(self.store.inner.set_due(db, due_ms)?)
    }

    /// Deletes one database alone, and a branch with its base.
    pub(crate) fn forget_one(&mut self, db: Db) -> Outcome {
        // Only the root block knows of numbers that were given before the switch to engine version 4.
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

    /// Deletes all keys of all databases, and all that has a root block. Tenants stay.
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
