//! Extends TTLs in a restored pool, so that data does not expire before anyone can read it.
//!
//! It writes to the store directly, so locks, unit ownership and memory limits do not apply. Indexes
//! need no update, because they do not hold expiry times. Snapshots are skipped, since each would
//! get its own copy of every key that it shares.

use cairn_store::databases::cursor_of;
use cairn_store::{Db, Record, Result, Role, Store};

use crate::base::expiry::has_passed;
use crate::entry::engine::Engine;
use crate::keyspace::database_rules::db_expiry_ms;

/// Changes between two calls of [`OfflinePool::make_space`].
const BATCH_CHANGES: usize = 256;
/// A batch of names also ends at this size.
const BATCH_BYTES: usize = 1 << 20;

/// A pool that no node is serving.
pub trait OfflinePool {
    /// Returns its engine.
    fn engine(&mut self) -> &mut Engine;

    /// Frees the blocks that earlier changes have replaced.
    ///
    /// # Errors
    /// The pool cannot take more changes.
    fn make_space(&mut self) -> Result<()>;
}

/// Selects the expiry times to postpone. All times are Unix times.
#[derive(Clone, Copy, Debug)]
pub struct TtlExtension {
    /// Data that had expired at this time stays expired.
    pub point_ms: u64,
    /// Only earlier expiry times change.
    pub expired_before_ms: u64,
    /// The new expiry time. Later ones are kept.
    pub new_expiry_ms: u64,
}

impl TtlExtension {
    /// Extends the keys, hash fields and databases of `family`, or of all. Returns their number.
    ///
    /// # Errors
    /// The pool is corrupt or cannot grow.
    pub fn apply(mut self, pool: &mut dyn OfflinePool, family: Option<Db>) -> Result<u64> {
        // Hash fields accept no later expiry time.
        self.new_expiry_ms = self.new_expiry_ms.min((1 << 46) - 1);
        let mut pass = Pass { times: self, pool, changes: 0 };
        let is_wanted = |db: &Db| family.is_none_or(|family| family.family() == db.family());
        Db::classic().filter(is_wanted).try_for_each(|db| pass.extend_database(db))?;
        let (mut cursor, mut in_bases) = (family.map_or(0, |db| cursor_of(db.family())), 0);
        while let Some(db) = pass.store().view().database_from(cursor)?.filter(is_wanted) {
            cursor = cursor_of(db) + 1;
            match pass.store().view().role(db)?.filter(|_| db.is_in_table()) {
                Some(Role::Plain | Role::Branch) => pass.extend_database(db)?,
                Some(Role::Base) => in_bases += pass.extend_merge_base(db)?,
                Some(Role::Snapshot) | None => {}
            }
        }
        Ok(pass.changes - in_bases)
    }

    /// Returns the latest expiry time that changes.
    fn last_ms(self) -> u64 {
        self.expired_before_ms.min(self.new_expiry_ms).saturating_sub(1)
    }

    fn covers(self, expiry_ms: Option<u64>) -> bool {
        has_passed(expiry_ms, self.last_ms()) && !has_passed(expiry_ms, self.point_ms)
    }
}

/// The names of keys or fields to extend.
#[derive(Default)]
struct Batch {
    names: Vec<Vec<u8>>,
    bytes: usize,
}

impl Batch {
    /// Adds a record if its expiry time changes. Returns whether more fit.
    fn offer(&mut self, times: TtlExtension, record: &Record<'_>) -> Result<bool> {
        if times.covers(record.deadline_ms()) {
            self.bytes += record.key_len();
            self.names.push(record.key()?.into_owned());
        }
        Ok(self.names.len() < BATCH_CHANGES && self.bytes < BATCH_BYTES)
    }
}

struct Pass<'a> {
    times: TtlExtension,
    pool: &'a mut dyn OfflinePool,
    changes: u64,
}

impl Pass<'_> {
    fn store(&mut self) -> &Store {
        self.pool.engine().store()
    }

    /// Makes one change, with the space that is reserved for committed operations.
    fn change<T>(&mut self, write: impl FnOnce(&mut Store) -> Result<T>) -> Result<()> {
        let store = self.pool.engine().store_mut();
        store.begin_entry();
        store.set_applying_committed(true);
        let written = write(store);
        store.set_applying_committed(false);
        written?;
        store.end_entry();
        self.changes += 1;
        if self.changes.is_multiple_of(BATCH_CHANGES as u64) {
            self.pool.make_space()?;
        }
        Ok(())
    }

    fn extend_database(&mut self, db: Db) -> Result<()> {
        self.extend_idle_ttl(db)?;
        self.extend_listed_keys(db)?;
        self.extend_unlisted_keys(db)?;
        self.extend_hashes(db)
    }

    /// Extends a merge base, or a merge would see its keys as added on both sides. Returns the
    /// number of changes.
    fn extend_merge_base(&mut self, db: Db) -> Result<u64> {
        let before = self.changes;
        self.extend_database(db)?;
        Ok(self.changes - before)
    }

    /// Postdates the last access, so that the TTL setting stays as it was.
    fn extend_idle_ttl(&mut self, db: Db) -> Result<()> {
        let (used_ms, ttl_ms) = self.store().view().used_and_ttl_ms(db)?.unwrap_or_default();
        if !self.times.covers(db_expiry_ms(used_ms, ttl_ms)) {
            return Ok(());
        }
        let used_ms = self.times.new_expiry_ms.saturating_sub(ttl_ms);
        self.change(|store| store.touch_db(db, used_ms))
    }

    /// Extends the keys in the expiry tree, which were written before engine version 4.
    fn extend_listed_keys(&mut self, db: Db) -> Result<()> {
        let times = self.times;
        loop {
            let view = self.store().view();
            let next = view.expiry_entry(db, view.listed(db, times.point_ms)?)?;
            let Some(entry) = next.filter(|it| times.covers(Some(it.ms()))) else { return Ok(()) };
            let name = view.key_of(&entry)?.key()?.into_owned();
            self.extend_key(db, &name)?;
        }
    }

    fn extend_unlisted_keys(&mut self, db: Db) -> Result<()> {
        let (times, mut next) = (self.times, Some(0));
        while let Some(cursor) = next {
            let (view, mut batch, mut offered) = (self.store().view(), Batch::default(), Ok(true));
            let search = view.unlisted((db, cursor), times.last_ms(), &mut |found| {
                offered = found.and_then(|record| batch.offer(times, &record));
                matches!(offered, Ok(true))
            });
            offered?;
            next = search.break_value();
            batch.names.iter().try_for_each(|name| self.extend_key(db, name))?;
        }
        Ok(())
    }

    fn extend_key(&mut self, db: Db, name: &[u8]) -> Result<()> {
        let (key, expiry_ms) = (self.store().key(name), Some(self.times.new_expiry_ms));
        self.change(|store| store.set_expiry(db, &key, expiry_ms))
    }

    fn extend_hashes(&mut self, db: Db) -> Result<()> {
        let (times, mut rank) = (self.times, 0);
        loop {
            let view = self.store().view();
            let next = view.field_expiry_entry(db, rank)?;
            let Some(entry) = next.filter(|it| it.ms() <= times.last_ms()) else { return Ok(()) };
            let name = view.key_of(&entry)?.key()?.into_owned();
            self.extend_fields(db, &name)?;
            // A hash keeps its rank if its earliest field stays expired.
            rank += u64::from(self.store().view().field_expiry_entry(db, rank)? == next);
        }
    }

    fn extend_fields(&mut self, db: Db, name: &[u8]) -> Result<()> {
        let (times, key, mut cursor) = (self.times, self.store().key(name), 0);
        let expiry_ms = Some(times.new_expiry_ms);
        loop {
            let (view, mut batch) = (self.store().view().at(times.point_ms), Batch::default());
            let hash =
                view.get(db, &key)?.filter(|it| !has_passed(it.deadline_ms(), times.point_ms));
            let Some(tree) = hash.and_then(|record| view.tree(&record)) else { return Ok(()) };
            if !times.covers(tree.next_expiry()?) {
                return Ok(());
            }
            cursor = tree.scan(cursor, &mut |field| batch.offer(times, field))?;
            for field in &batch.names {
                self.change(|store| {
                    store.edit(db, &key, |edit| {
                        edit.at(times.point_ms).set_expiry_of(field, expiry_ms)
                    })
                })?;
            }
            if cursor == 0 {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::ids::ShardId;
    use cairn_protocol::slot_map::UnitRange;

    use super::*;
    use crate::commands::test::TestEngine;
    use crate::{DatabaseChange, UnitsChange, encode_units};

    impl OfflinePool for TestEngine {
        fn engine(&mut self) -> &mut Engine {
            &mut self.engine
        }

        fn make_space(&mut self) -> Result<()> {
            Ok(())
        }
    }

    /// Takes the point in 100 ms, and restores it 5 s later with a grace of 10 s.
    fn extend(shard: &mut TestEngine, family: Option<Db>) -> u64 {
        let point_ms = shard.now_ms() + 100;
        shard.advance_ms(5100);
        let (expired_before_ms, new_expiry_ms) = (point_ms + 65_000, point_ms + 15_000);
        TtlExtension { point_ms, expired_before_ms, new_expiry_ms }.apply(shard, family).unwrap()
    }

    #[test]
    fn only_keys_that_were_alive_are_extended_and_none_is_shortened() {
        for mut shard in [TestEngine::new(), TestEngine::before_upgrade()] {
            shard.check(&[("SET later v PX 25100", "+OK"), ("SET never v", "+OK")]);
            for n in 0..600 {
                shard.run_line(&format!("SET dead{n} v PX 100"));
                shard.run_line(&format!("SET alive{n} v PX {}", 101 + n));
            }
            shard.engine.store_mut().set_limit_bytes(1);
            assert_eq!(extend(&mut shard, None), 600);
            shard.check(&[("PTTL alive0", ":10000"), ("PTTL dead0", ":-2")]);
            shard.check(&[("PTTL later", ":20000"), ("PTTL never", ":-1")]);
        }
    }

    #[test]
    fn fields_are_extended_behind_expired_ones() {
        let shard = &mut TestEngine::new();
        for (key, first_ms) in [("a", 100), ("b", 200), ("c", 300)] {
            for n in 0..400 {
                shard.run_line(&format!("HSET {key} f{n} v"));
                shard.run_line(&format!("HPEXPIRE {key} {} FIELDS 1 f{n}", first_ms + n));
            }
        }
        assert_eq!(extend(shard, None), 1199);
        shard.check(&[("HPTTL a FIELDS 2 f0 f1", "*2|:-2|:10000"), ("HLEN c", ":400")]);
    }

    #[test]
    fn a_family_outlives_its_idle_ttl_and_its_branch_stays_unchanged() {
        let shard = &mut TestEngine::new();
        for db in [0, 17, 4711] {
            shard.db = Db(db);
            shard.check(&[("SET k v PX 500", "+OK")]);
        }
        shard.check(&[("CAIRN.DB SET TTL 1000", "+OK")]);
        let branch = String::from_utf8(shard.run_line("CAIRN.DB BRANCH")).unwrap();
        assert_eq!(extend(shard, Some(Db(4711))), 3);
        shard.internal(|out| DatabaseChange::Maintain.encode(out, Db(4711)));
        shard.db = Db(branch[1..].trim().parse().unwrap());
        shard.check(&[("PTTL k", ":10000"), ("CAIRN.DB DIFF 0 BASE", "*4|$1|0|*0|*0|*0")]);
    }

    #[test]
    fn transferred_keys_are_extended() {
        let shard = &mut TestEngine::new();
        shard.check(&[("SET k v PX 500", "+OK")]);
        shard.internal(|out| {
            encode_units(out, UnitsChange::Transfer(ShardId(7)), UnitRange::ALL, 0)
        });
        assert_eq!(extend(shard, None), 1);
    }
}
