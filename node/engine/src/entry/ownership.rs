//! Checks operations against the shard's unit ownership, and applies ownership changes.

use std::sync::Arc;

use cairn_protocol::command::keys::{keys_of, only_key};
use cairn_protocol::command::spec::{Merge, Shards, Space};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::compat::Rule;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot_map::{KeyGroups, ShardMap, ShardedDatabases, Unit, UnitRange};
use cairn_protocol::transaction::{Step, TransactionId};
use cairn_protocol::{Cause, WireError};
use cairn_store::{Db, StoreError};

use crate::base::effects::Effects;
use crate::entry::engine::Engine;
use crate::keyspace::SYSTEM_RECORD_META;
use crate::keyspace::admission::AdmissionDecision;
use crate::keyspace::coverage::owns_database;
use crate::keyspace::database_names;
use crate::keyspace::imported_accesses::adopt_accesses;
use crate::keyspace::ownership::{
    UnitState, Units, UnitsChange, cross_shard_error, databases_in, decode_unit, is_shardable,
};
use crate::keyspace::shard_map::read_shard_map;
use crate::keyspace::system_records::{SHARD_MAP, UNITS};

/// Whether this is a tenant's scripting command. Only the tenant's shard stores its scripts.
#[inline]
pub fn is_tenant_scripting(spec: &Spec, db: u64) -> bool {
    cairn_protocol::database::tenant(db).is_some()
        && spec.categories.contains(cairn_protocol::command::Categories::SCRIPTING)
}

/// Whether a command is for all shards of a sharded database.
#[inline]
pub(crate) fn may_span_shards(spec: &Spec) -> bool {
    matches!(spec.shards, Shards::All(_)) || spec.id == CommandId::DbInfo
}

impl Units {
    /// Whether the shard owns `key`'s unit.
    pub fn owns(&self, db: Db, key: &[u8]) -> bool {
        self.owns_all() || self.of_key(db, key) == UnitState::Owned
    }

    /// Whether a command involves other shards as well.
    pub fn spans_shards(&self, spec: &Spec, db: Db) -> bool {
        may_span_shards(spec)
            && !self.owns_all()
            && (self.sharded().contains(db.0) || spec.space == Space::All)
    }

    /// Whether a command names a key that is locked or that another shard owns. `checks_indexes`
    /// tells whether [`Rule::IndexOwnership`] applies.
    #[inline]
    pub fn is_misrouted(&self, spec: &Spec, db: Db, argv: Argv<'_>, checks_indexes: bool) -> bool {
        self.is_misrouted_for(None, (spec, db, argv), checks_indexes)
    }

    /// Like [`Self::is_misrouted`], for a command of the cross-shard transaction `own`.
    #[inline]
    fn is_misrouted_for(
        &self,
        own: Option<TransactionId>,
        (spec, db, argv): (&Spec, Db, Argv<'_>),
        checks_indexes: bool,
    ) -> bool {
        !self.owns_all() && self.is_misrouted_slow(spec, db, argv, checks_indexes)
            || !self.locks.is_empty() && self.locks.blocks(self.sharded(), (spec, db, argv), own)
    }

    #[inline(never)]
    fn is_misrouted_slow(&self, spec: &Spec, db: Db, argv: Argv<'_>, checks_indexes: bool) -> bool {
        // The staging database is shard-local, and internal operations target the shard they are
        // proposed to.
        if db == Db::STAGE || spec.is_maintenance() {
            let probed = argv.get(1).filter(|_| spec.id == CommandId::InternalSlots);
            return probed.and_then(decode_unit).is_some_and(|it| self.of(it) != UnitState::Owned);
        }
        let is_here = |at: usize| self.owns(db, &argv[at]);
        let is_whole = !self.sharded().contains(db.0);
        let is_leaving = || self.runs().any(|(_, held)| matches!(held, UnitState::Transferred(_)));
        match spec.id {
            CommandId::DbSize
            | CommandId::FlushAll
            | CommandId::FlushDb
            | CommandId::Keys
            | CommandId::RandomKey
            | CommandId::Scan
                if self.is_paused() =>
            {
                true
            }
            // CAIRN.DB LIST checks ownership itself, based on its cursor.
            CommandId::DbList => false,
            CommandId::DbInfo if !is_whole => self.is_paused(),
            _ if is_tenant_scripting(spec, db.0) => !self.owns(db, b""),
            _ if spec.parent == Some(CommandId::Db) || spec.id == CommandId::SwapDb => {
                !self.owns(db, b"")
            }
            // A search needs the whole database. If it is sharded, a node collects partial results
            // from each shard.
            _ if spec.shards == Shards::All(Merge::Documents) => !owns_database(self, db),
            _ if spec.shards.spans_indexes() => {
                self.is_paused() || is_whole && !self.has_definitions(spec, db, checks_indexes)
            }
            // Reject a flush during migration: keys already copied to the target shard would
            // survive it.
            CommandId::FlushAll | CommandId::FlushDb if is_leaving() => true,
            CommandId::DbSize
            | CommandId::FlushDb
            | CommandId::Keys
            | CommandId::RandomKey
            | CommandId::Scan
                if is_whole =>
            {
                !self.owns(db, b"")
            }
            _ => match only_key(spec, argv) {
                Some(key) => !self.owns(db, key),
                None => !keys_of(spec.id.spec(), argv).all(is_here),
            },
        }
    }

    /// Whether this shard handles an index definition command for a database that is not sharded.
    fn has_definitions(&self, spec: &Spec, db: Db, checks_indexes: bool) -> bool {
        // When migrating a database, builds before engine version 4 send index definitions ahead of
        // the keys, outside the import transactions.
        let is_sent_ahead =
            !db.is_in_table() && matches!(spec.id, CommandId::FtCreate | CommandId::FtAliasAdd);
        match self.of(Unit::of_family(db.0)) {
            UnitState::Importing(_) => is_sent_ahead || !checks_indexes,
            state => state == UnitState::Owned,
        }
    }
}

impl Engine {
    /// Returns the error for a command that could access keys outside this shard.
    #[inline]
    pub(crate) fn check_cross_shard(
        &self,
        spec: &Spec,
        db: Db,
        argv: Argv<'_>,
    ) -> Option<WireError> {
        self.command_samples.offer_command(&self.store.view(), spec, db, argv);
        let is_policy = spec.id == CommandId::DbSet && self.store.supports(Rule::DatabasePolicies);
        match self.units.owns_all() || self.puts.is_some() || db == Db::STAGE || is_policy {
            true => None,
            false => cross_shard_error(self.units.sharded(), self.units.groups(), spec, db.0, argv),
        }
    }

    /// Returns this shard's unit ownership.
    pub fn units(&self) -> &Arc<Units> {
        &self.units
    }

    /// Makes the shard own no units by default, as all but a cluster's first shard do.
    pub fn start_without_units(&mut self) {
        self.initial_unit_state = UnitState::Unowned;
        self.reload_units();
    }

    /// Reloads unit ownership from the store.
    pub(crate) fn reload_units(&mut self) {
        self.versions.touch_all();
        self.units = Arc::new(Units::read_with_locks(&self.store.view(), self.initial_unit_state));
    }

    /// Whether a command names a key that is locked or that another shard owns.
    #[inline]
    pub fn is_misrouted(&self, spec: &Spec, db: Db, argv: Argv<'_>) -> bool {
        !self.units.serves_all() && self.is_misrouted_for(self.current_part.id, (spec, db, argv))
    }

    #[inline]
    fn is_misrouted_for(&self, own: Option<TransactionId>, command: (&Spec, Db, Argv<'_>)) -> bool {
        self.units.is_misrouted_for(own, command, self.store.supports(Rule::IndexOwnership))
            && self.puts.is_none()
    }

    /// Whether a command names a key that another shard owns.
    pub fn lacks_keys(&self, spec: &Spec, db: Db, argv: Argv<'_>) -> bool {
        let checks_indexes = self.store.supports(Rule::IndexOwnership);
        !self.units.owns_all() && self.units.is_misrouted_slow(spec, db, argv, checks_indexes)
    }

    /// Whether a command in a client's transaction cannot run here now. The locks of `own` do not
    /// count.
    pub(crate) fn is_part_misrouted(&self, part: &OpRef<'_>, own: Option<TransactionId>) -> bool {
        let (spec, db) = (part.command.spec(), Db(part.db));
        let defines = spec.shards.spans_indexes() && self.store.supports(Rule::IndexOwnership);
        // A command for all shards needs them all locked. Keys in transit would survive a flush.
        let has_all = || {
            own.is_some_and(|own| self.exclusive_holder() == Some(own))
                && !(spec.is_write() && self.units.hides_keys())
        };
        let spans_shards =
            self.units.spans_shards(spec, db) && self.store.supports(Rule::Fencing) && !has_all();
        spans_shards
            || self.is_misrouted_for(own, (spec, db, part.argv()))
            || defines && !self.units.sharded().contains(db.0) && !self.owns(db, b"")
    }

    /// Whether this shard owns `key`'s unit.
    pub fn owns(&self, db: Db, key: &[u8]) -> bool {
        self.units.owns(db, key)
    }

    /// Begins a transaction. Returns false, and counts its operations as skipped, if another shard
    /// owns any of its keys.
    pub fn begin_exec(&mut self, op: &OpRef<'_>) -> bool {
        let body = || operations(op.argv().get(1).unwrap_or_default()).flatten();
        let first = body().next().filter(|first| first.command == CommandId::InternalUnits);
        let is_here = match first.map(|first| UnitsChange::read(first.argv())) {
            None if self.units.serves_all() => true,
            None => {
                let own = Step::of(op).map(|step| step.id);
                !body().any(|part| self.is_part_misrouted(&part, own))
            }
            Some(Some((UnitsChange::Import(attempt), run))) => {
                self.puts = Some(run);
                run.units().all(|unit| self.units.of(unit) == UnitState::Importing(attempt))
            }
            // Other ownership changes are not allowed in a transaction.
            Some(_) => false,
        };
        if !is_here {
            self.puts = None;
            self.number = self.number.wrapping_add(u32::try_from(body().count()).unwrap_or(0));
        } else if self.puts.is_some() && !self.is_muted {
            // Migration must not trigger client notifications.
            std::mem::swap(&mut self.watches, &mut self.no_watches);
        }
        if is_here {
            self.admit_transaction(op);
        }
        is_here
    }

    /// Ends a transaction.
    pub fn end_exec(&mut self) {
        self.current_part = Default::default();
        self.admission.verdict = AdmissionDecision::Undecided;
        self.admission.imports_applied += u64::from(self.puts.is_some());
        if self.puts.take().is_some() && !self.is_muted {
            std::mem::swap(&mut self.watches, &mut self.no_watches);
        }
    }

    /// Applies a [`UnitsChange`] to a range of units. Syntax: `_UNITS deadlines change range
    /// [groups]`.
    #[inline(never)]
    pub(crate) fn change_units(
        &mut self,
        op: &OpRef<'_>,
        w: &mut Writer<'_>,
    ) -> Result<Effects, StoreError> {
        let Some((change, run)) = UnitsChange::read(op.argv()) else {
            w.error(&WireError::Syntax);
            return Ok(Effects::default());
        };
        if !self.units.locks.is_empty() && UnitsChange::needs_all_locks(op)
            || self.exclusive_holder().is_some() && UnitsChange::reveals_keys(op)
        {
            w.error(&Cause::TryAgain.error("a cross-shard transaction is prepared"));
            return Ok(Effects::default());
        }
        if matches!(change, UnitsChange::Pause | UnitsChange::Resume) {
            match self.set_paused(change == UnitsChange::Pause, op.fence().is_some())? {
                Ok(has_changed) => w.int(has_changed.into()),
                Err(rejection) => w.error(&rejection),
            }
            return Ok(Effects::default());
        }
        let all = |state| run.units().all(|unit| self.units.of(unit) == state);
        let groups = || KeyGroups::decode(op.argv().get(4).unwrap_or_default());
        let (state, reply) = match change {
            UnitsChange::Import(_) => {
                adopt_accesses(op.argv(), &self.store.view(), &self.recency, self.store.clock_ms());
                w.ok();
                return Ok(Effects::default());
            }
            UnitsChange::ShardDatabases(databases) => {
                self.adopt_layout(databases, &groups().unwrap_or_default())?;
                w.int(1);
                return Ok(Effects::default());
            }
            UnitsChange::CheckShardable(db) => {
                w.int(is_shardable(&self.store, Db(db))?.into());
                return Ok(Effects::default());
            }
            // Under other groups, the two shards would disagree on the keys of these units.
            UnitsChange::BeginImport(_) | UnitsChange::Transfer(_)
                if groups().as_ref() != Some(self.units.groups()) =>
            {
                w.error(&Cause::TryAgain.error("the shard has other key groups"));
                return Ok(Effects::default());
            }
            _ if run.first.series() > 0 && !self.units.sharded().contains(run.first.db()) => {
                w.error(&Cause::TryAgain.error("the database is not sharded here yet"));
                return Ok(Effects::default());
            }
            UnitsChange::BeginImport(_) | UnitsChange::FinishImport(_) if all(UnitState::Owned) => {
                w.int(1);
                return Ok(Effects::default());
            }
            UnitsChange::BeginImport(_)
                if self.is_in_operation() || self.exclusive_holder().is_some() =>
            {
                w.error(&Cause::TryAgain.error("an operation on all shards is under way"));
                return Ok(Effects::default());
            }
            UnitsChange::BeginImport(_) if !self.store.snapshots()?.is_empty() => {
                w.error_text(
                    "ERR keys cannot migrate while there are snapshots: drop the snapshots first",
                );
                return Ok(Effects::default());
            }
            UnitsChange::BeginImport(attempt)
                if run.units().all(|unit| {
                    matches!(self.units.of(unit), UnitState::Unowned | UnitState::Importing(_))
                }) =>
            {
                self.drop_units(run)?;
                (UnitState::Importing(attempt), 0)
            }
            UnitsChange::FinishImport(attempt) if all(UnitState::Importing(attempt)) => {
                // A new shard's scripts have arrived before its keys.
                self.store_writer().outdate_scripts();
                (UnitState::Owned, 1)
            }
            UnitsChange::Transfer(shard) if all(UnitState::Owned) => {
                (UnitState::Transferred(shard), i64::from(run.count()))
            }
            UnitsChange::Clear
                if run
                    .units()
                    .all(|unit| matches!(self.units.of(unit), UnitState::Transferred(_))) =>
            {
                self.drop_units(run)?;
                (UnitState::Unowned, 0)
            }
            _ => {
                w.error_text("ERR the migration state of these keys has changed");
                return Ok(Effects::default());
            }
        };
        self.persist_units(self.units.with(run, state))?;
        if let UnitsChange::Transfer(_) = change {
            // Watched keys may now change on another shard.
            self.watches.touch_moved(&|db, key| run.contains(self.units.unit_of(db, key)));
        }
        w.int(reply);
        Ok(Effects::default())
    }

    /// Blocks or unblocks the shard's clients. Returns false when unblocking a shard that was not
    /// blocked.
    ///
    /// With a fencing token, blocking also stops migration, because keys already copied to another
    /// shard would survive a flush. It fails with TRYAGAIN until outgoing keys have arrived, and
    /// aborts imports into this shard.
    fn set_paused(
        &mut self,
        is_paused: bool,
        is_fenced: bool,
    ) -> Result<Result<bool, WireError>, StoreError> {
        if !is_fenced && self.store.supports(Rule::Fencing) {
            return Ok(Err(WireError::WrongShard));
        }
        let before = Arc::clone(&self.units);
        let mut units = before.with_paused(is_paused);
        if is_paused && is_fenced {
            if before.runs().any(|(_, state)| matches!(state, UnitState::Transferred(_))) {
                return Ok(Err(Cause::TryAgain.error("keys are migrating to another shard")));
            }
            units = self.abort_imports()?.with_paused(true);
        }
        self.persist_units(units)?;
        Ok(Ok(is_paused || before.is_paused()))
    }

    /// Applies [`UnitsChange::ShardDatabases`].
    fn adopt_layout(
        &mut self,
        databases: ShardedDatabases,
        groups: &KeyGroups,
    ) -> Result<(), StoreError> {
        let before = Arc::clone(&self.units);
        let is_newer = groups.revision() > before.groups().revision();
        let units = match is_newer && self.store.supports(Rule::KeyGroups) {
            true => self.abort_imports()?.with_groups(groups),
            false => Units::clone(&before),
        };
        for db in before.sharded().all().filter(|db| !units.sharded().contains(*db)).map(Db) {
            self.store_writer().set_remote_bytes(db, 0)?;
            if units.of(Unit::of_family(db.0)) == UnitState::Unowned {
                // Only its indexes and settings were left here.
                self.store_writer().forget_db(db, false)?;
            }
        }
        self.persist_units(units.with_sharded(databases))
    }

    /// Drops the keys that are being imported, and returns the units without them.
    fn abort_imports(&mut self) -> Result<Units, StoreError> {
        let before = Arc::clone(&self.units);
        let mut imports = before.runs().filter(|(_, it)| matches!(it, UnitState::Importing(_)));
        imports.try_fold(Units::clone(&before), |units, (run, _)| {
            self.drop_units(run).map(|()| units.with(run, UnitState::Unowned))
        })
    }

    fn persist_units(&mut self, mut units: Units) -> Result<(), StoreError> {
        units.locks.clone_from(&self.units.locks);
        self.versions.touch_all();
        let key = self.store.key(UNITS);
        let mut store = self.store_writer();
        store.put_record(&key, SYSTEM_RECORD_META, &units.encode())?;
        store.mark_sharded();
        self.units = Arc::new(units);
        self.admission.reset_headroom();
        Ok(())
    }

    fn drop_units(&mut self, run: UnitRange) -> Result<(), StoreError> {
        let sharded = self.units.sharded();
        // Go in reverse order, so that a family's main database is dropped last.
        for db in databases_in(&self.store.view(), run)?.into_iter().rev() {
            self.store_writer().forget_db(db, sharded.contains(db.0))?;
        }
        let units = Arc::clone(&self.units);
        for unit in run.units().filter(|unit| units.may_have_keys(*unit)) {
            let db = Db(unit.db());
            match unit.as_slot().filter(|_| !sharded.is_whole(unit)) {
                None => self.store_writer().drop_db(db)?,
                Some(slot) if !units.shares_slot(unit, slot) => {
                    self.store_writer().drop_slot(db, slot)?
                }
                Some(_) if units.of(unit) == UnitState::Unowned => {}
                Some(slot) => self
                    .store_writer()
                    .drop_keys(db, slot, &|key| units.unit_of(db, key) == unit)?,
            }
        }
        for slot in run.slots().filter(|_| run.first.series() == 0) {
            let name = database_names::record_name(slot);
            let directory = self.store.key(&name);
            self.store_writer().remove_record(&directory)?;
        }
        Ok(())
    }

    /// _SHARDMAP text
    ///
    /// Compare-and-swap: accepts a map only if its revision is the stored one plus one, which
    /// prevents lost updates. Replies and returns whether it did. The initial map also shards the
    /// databases that it names, since this shard still has all their keys.
    #[inline(never)]
    pub(crate) fn change_shard_map(
        &mut self,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<bool, StoreError> {
        let text = &argv[1];
        let known = read_shard_map(&self.store.view()).map_or(0, |map| map.revision);
        let map = std::str::from_utf8(text).ok().and_then(|text| ShardMap::decode(text).ok());
        let sharded =
            map.as_ref().filter(|_| known == 0).map(ShardMap::sharded).unwrap_or_default();
        // Reject the initial shard map if a snapshot was taken just before it, since the keys must
        // then stay on the first shard.
        let mut keeps = known == 0 && !self.store.snapshots()?.is_empty();
        for db in sharded.others() {
            keeps |= !is_shardable(&self.store, Db(db))?;
        }
        let map = map.filter(|map| !keeps && map.revision == known + 1);
        let follows = map.is_some();
        if let Some(map) = map {
            if sharded != ShardedDatabases::default() {
                self.adopt_layout(sharded, map.groups())?;
            }
            let key = self.store.key(SHARD_MAP);
            let mut store = self.store_writer();
            store.put_record(&key, SYSTEM_RECORD_META, text)?;
            store.mark_sharded();
        }
        w.int(follows.into());
        Ok(follows)
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::ids::ShardId;
    use cairn_protocol::op::encode_op;

    use super::*;
    use crate::commands::test::TestEngine;
    use crate::encode_exec;
    use crate::keyspace::ownership::{encode_put, encode_units};

    const ELSEWHERE: &str = "-ELSEWHERE another shard has this key";

    /// Uses version 4, because later versions require a fencing token for cluster-wide operations.
    fn engine_v4() -> TestEngine {
        let mut fixture = TestEngine::legacy();
        fixture.engine.store_mut().enable_engine_v4();
        fixture
    }

    fn run_of(key: &str) -> UnitRange {
        let unit = Unit::of(0, key.as_bytes());
        UnitRange { first: unit, last: unit }
    }

    fn change(fixture: &mut TestEngine, change: UnitsChange, run: UnitRange) -> String {
        let reply = fixture.internal(|out| encode_units(out, change, run, 0));
        String::from_utf8(reply).unwrap().trim_end().to_owned()
    }

    fn put(fixture: &mut TestEngine, attempt: u64, run: UnitRange, words: &[&[u8]]) -> String {
        let mut body = Vec::new();
        encode_put(&mut body, attempt, run);
        encode_op(&mut body, CommandId::Set, 0, Argv::from(words));
        let reply = fixture.internal(|out| encode_exec(out, &body));
        String::from_utf8(reply).unwrap().trim_end().replace("\r\n", "|")
    }

    #[test]
    fn runs_are_cut_and_joined() {
        let run = |first, last| UnitRange::new(first, last).unwrap();
        let units = Units::default();
        assert!(units.owns_all() && units.of(Unit::LAST) == UnitState::Owned);
        let given =
            units.with(run(10, 20), UnitState::Unowned).with(run(15, 30), UnitState::Importing(7));
        let standing = [9, 10, 14, 15, 30, 31].map(|n| given.of(Unit::new(n).unwrap()));
        use UnitState::{Importing, Owned, Unowned};
        assert_eq!(standing, [Owned, Unowned, Unowned, Importing(7), Importing(7), Owned]);
        assert_eq!(given.runs().count(), 4);
        assert!(given.with(run(10, 30), Owned).owns_all());
        assert!(given.with(UnitRange::ALL, Owned).owns_all());
    }

    #[test]
    fn migrating_unit_is_unavailable_until_taken() {
        let (mut here, mut there) = (TestEngine::new(), TestEngine::new());
        there.engine.start_without_units();
        let run = run_of("a");
        here.check(&[("MSET a 1 {a}b 2 other 3", "+OK")]);
        there.check(&[("SET a x", ELSEWHERE), ("GET a", ELSEWHERE), ("DBSIZE", ":0")]);
        assert_eq!(there.effects.misrouted, 0);
        assert_eq!(change(&mut there, UnitsChange::BeginImport(7), run), ":0");
        assert_eq!(put(&mut there, 7, run, &[b"SET", b"a", b"1"]), "*2|+OK|+OK");
        assert_eq!(put(&mut there, 6, run, &[b"SET", b"a", b"late"]), ELSEWHERE);
        there.check(&[
            ("GET a", ELSEWHERE),
            ("DBSIZE", ":0"),
            ("KEYS *", "*0"),
            ("RANDOMKEY", "$-1"),
        ]);
        assert_eq!(change(&mut here, UnitsChange::Transfer(ShardId(3)), run), ":1");
        here.check(&[
            ("SET a 2", ELSEWHERE),
            ("GET {a}b", ELSEWHERE),
            ("MGET other a", ELSEWHERE),
            ("GET other", "$1|3"),
            ("DBSIZE", ":1"),
        ]);
        assert_eq!(change(&mut there, UnitsChange::FinishImport(7), run), ":1");
        assert_eq!(
            change(&mut there, UnitsChange::FinishImport(7), run),
            ":1",
            "a second word is no harm"
        );
        there.check(&[("GET a", "$1|1"), ("SET a 5", "+OK"), ("DBSIZE", ":1")]);
        // A retried migration finds that the unit has already arrived.
        assert_eq!(change(&mut there, UnitsChange::BeginImport(8), run), ":1");
        there.check(&[("GET a", "$1|5")]);
        assert_eq!(change(&mut here, UnitsChange::Clear, run), ":0");
        assert_eq!(here.engine.store().len(Db(0)), 1);
        here.check(&[("DBSIZE", ":1"), ("GET a", ELSEWHERE)]);
    }

    #[test]
    fn hold_blocks_commands_and_rollback_restores_it() {
        let mut fixture = engine_v4();
        fixture.check(&[("MSET a 1 b 2", "+OK")]);
        assert_eq!(change(&mut fixture, UnitsChange::Pause, UnitRange::ALL), ":1");
        for command in ["GET a", "SET a 2", "DBSIZE", "KEYS *", "SCAN 0", "FLUSHALL"] {
            fixture.check(&[(command, ELSEWHERE)]);
        }
        fixture.check(&[("CAIRN.SNAPSHOT CREATE moment", "+OK")]);
        assert_eq!(change(&mut fixture, UnitsChange::Resume, UnitRange::ALL), ":1");
        assert_eq!(
            change(&mut fixture, UnitsChange::Resume, UnitRange::ALL),
            ":0",
            "nobody was held"
        );
        fixture.check(&[("SET a 2", "+OK"), ("DBSIZE", ":2")]);
        fixture.check(&[("CAIRN.SNAPSHOT ROLLBACK moment", "+OK"), ("GET a", ELSEWHERE)]);
        assert_eq!(change(&mut fixture, UnitsChange::Resume, UnitRange::ALL), ":1");
        fixture.check(&[("GET a", "$1|1")]);
    }

    #[test]
    fn cross_shard_commands_are_rejected_in_scripts_too() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET a 1", "+OK"), ("MOVE a 1", ":1"), ("SET a 1", "+OK")]);
        assert_eq!(change(&mut fixture, UnitsChange::Transfer(ShardId(3)), run_of("b")), ":1");
        for refused in [
            &[&b"MOVE"[..], b"a", b"5"][..],
            &[b"COPY", b"a", b"c", b"DB", b"5"],
            &[b"SWAPDB", b"0", b"1"],
            &[b"SORT", b"a", b"BY", b"w_*"],
            &[b"SORT", b"a", b"GET", b"{w_*}"],
        ] {
            assert!(fixture.run(refused).starts_with(b"-ERR"), "{refused:?}");
        }
        fixture.check(&[
            ("RPUSH l 3 1 2", ":3"),
            ("MSET {l}1 3 {l}2 2 {l}3 1", "+OK"),
            ("SORT l BY {l}*", "*3|$1|3|$1|2|$1|1"),
            ("SORT l BY nosort GET #", "*3|$1|3|$1|1|$1|2"),
            ("GET a", "$1|1"),
        ]);
    }

    #[test]
    fn misrouted_transaction_is_rejected_atomically() {
        let mut fixture = TestEngine::new();
        assert_eq!(change(&mut fixture, UnitsChange::Transfer(ShardId(1)), run_of("a")), ":1");
        let mut body = Vec::new();
        for key in [&b"other"[..], b"a"] {
            let argv = [&b"SET"[..], key, b"1"];
            encode_op(&mut body, CommandId::Set, 0, Argv::from(&argv));
        }
        let reply = fixture.internal(|out| encode_exec(out, &body));
        assert_eq!(String::from_utf8(reply).unwrap().trim_end(), ELSEWHERE);
        assert_eq!(fixture.effects.misrouted, 1);
        fixture.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn keyspace_wide_commands_respect_migration() {
        let mut fixture = engine_v4();
        fixture.check(&[("MSET a 1 other 2", "+OK")]);
        let watch = Arc::default();
        fixture.engine.watch(&watch, Db(0), b"a", 0).unwrap();
        assert!(!watch.is_dirty(0));
        change(&mut fixture, UnitsChange::Transfer(ShardId(1)), run_of("a"));
        assert!(watch.is_dirty(0), "it may change elsewhere");
        // FLUSHALL is rejected, because keys already copied to the target shard would survive it.
        fixture.check(&[("FLUSHALL", ELSEWHERE), ("DBSIZE", ":1")]);
        let slot = Unit::of(0, b"a").get();
        let at = (u64::from(slot) << 48).to_string();
        fixture.check(&[(&format!("SCAN {at}"), ELSEWHERE)]);
        let reply = fixture.run(&[b"SCAN", b"0", b"COUNT", b"100"]);
        let reply = String::from_utf8(reply).unwrap();
        assert!(reply.contains(&at), "the next shard goes on there: {reply}");
        change(&mut fixture, UnitsChange::Clear, run_of("a"));
        fixture.check(&[("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
        // A database that is not sharded migrates whole.
        let whole = Unit::of(3, b"");
        change(
            &mut fixture,
            UnitsChange::Transfer(ShardId(1)),
            UnitRange { first: whole, last: whole },
        );
        fixture.db = Db(3);
        fixture.check(&[("DBSIZE", ELSEWHERE), ("KEYS *", ELSEWHERE), ("FLUSHDB", ELSEWHERE)]);
    }

    #[test]
    fn a_sharded_database_migrates_by_slot_and_not_with_its_base_unit() {
        let (mut here, mut there) = (TestEngine::new(), TestEngine::new());
        there.engine.start_without_units();
        let sharded = [3].into_iter().collect();
        let check =
            |it: &mut TestEngine| change(it, UnitsChange::CheckShardable(3), UnitRange::ALL);
        here.check(&[("SET a 0", "+OK")]);
        here.db = Db(3);
        here.check(&[("MSET a 1 b 2", "+OK"), ("CAIRN.DB SET TTL 100000", "+OK")]);
        assert_eq!(check(&mut here), ":0");
        here.check(&[("CAIRN.DB SET RESET", "+OK")]);
        assert_eq!(check(&mut here), ":1");
        change(&mut here, UnitsChange::ShardDatabases(sharded), UnitRange::ALL);
        for (unit, left) in [
            (Unit::of_family(3), ":2"),
            (sharded.unit_of_slot(3, cairn_protocol::slot::slot_of(b"a")), ":1"),
        ] {
            let run = UnitRange { first: unit, last: unit };
            for step in [UnitsChange::Transfer(ShardId(1)), UnitsChange::Clear] {
                change(&mut here, step, run);
                here.check(&[("DBSIZE", left)]);
            }
        }
        // A repeated announcement must not reset the slots.
        change(&mut here, UnitsChange::ShardDatabases(sharded), UnitRange::ALL);
        here.engine.reload_units();
        here.check(&[("GET a", ELSEWHERE), ("GET b", "$1|2"), ("FLUSHDB", ELSEWHERE)]);
        here.db = Db(0);
        here.check(&[("GET a", "$1|0")]);
        let import =
            |it: &mut TestEngine| change(it, UnitsChange::BeginImport(1), sharded.units_of(3));
        assert!(import(&mut there).starts_with("-TRYAGAIN"));
        change(&mut there, UnitsChange::ShardDatabases(sharded), UnitRange::ALL);
        assert_eq!(import(&mut there), ":0");
    }

    #[test]
    fn a_group_migrates_apart_from_its_slots_and_only_under_the_same_groups() {
        let (mut here, mut map) = (TestEngine::new(), ShardMap::unsharded(1));
        let pattern = cairn_protocol::slot_map::KeyPattern::new(b"q*").unwrap();
        map.add_group(0, &[pattern], false).unwrap();
        let under = |here: &mut TestEngine, step, run| {
            let reply =
                here.internal(|out| crate::encode_units_under(out, map.groups(), (step, run), 0));
            String::from_utf8(reply).unwrap().trim_end().to_owned()
        };
        here.check(&[("MSET q 1 {q}a 2 q2 3 {q2}a 4", "+OK")]);
        let (give, slot) = (UnitsChange::Transfer(ShardId(1)), run_of("q"));
        assert!(under(&mut here, give, slot).starts_with("-TRYAGAIN"));
        assert_eq!(
            under(&mut here, UnitsChange::ShardDatabases(Default::default()), UnitRange::ALL),
            ":1"
        );
        assert!(change(&mut here, give, slot).starts_with("-TRYAGAIN"));
        let unit = map.unit_of(0, b"q2");
        for (run, left) in [(slot, ":3"), (UnitRange { first: unit, last: unit }, ":2")] {
            for step in [give, UnitsChange::Clear] {
                assert!(under(&mut here, step, run).starts_with(':'));
                here.check(&[("DBSIZE", left)]);
            }
        }
        here.engine.reload_units();
        here.check(&[
            ("MGET q {q2}a", "*2|$1|1|$1|4"),
            ("GET q2", ELSEWHERE),
            ("GET {q}a", ELSEWHERE),
        ]);
        // The pattern's keys share the slot of `q`, but not its shard.
        assert!(here.run(&[b"SORT", b"q", b"BY", b"{q}*"]).starts_with(b"-ERR BY and GET"));
    }

    #[test]
    fn ownership_survives_reload() {
        let mut fixture = TestEngine::new();
        change(&mut fixture, UnitsChange::Transfer(ShardId(4)), UnitRange::new(5, 9).unwrap());
        let units = Arc::clone(fixture.engine.units());
        fixture.engine.reload_units();
        assert_eq!(*fixture.engine.units(), units);
        assert_eq!(units.of(Unit::new(5).unwrap()), UnitState::Transferred(ShardId(4)));
        let wrong =
            change(&mut fixture, UnitsChange::FinishImport(1), UnitRange::new(5, 9).unwrap());
        assert!(wrong.starts_with("-ERR"), "{wrong}");
    }
}
