//! Keeps [`Derived`] data in sync with writes.
//!
//! A key is read twice: before an operation first changes it, and after the operation ends.
//! Unchanged keys cost nothing. Without derived data, a change costs one length check.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use cairn_protocol::compat::Rule;
use cairn_protocol::slot::SlotId;
use cairn_store::{Change, Db, Key, StoreError};

use super::WriteContext;
use super::store_writer::StoreWriter;
use crate::index::derived::Derived;
use crate::keyspace::admission::MemoryGauge;
use crate::keyspace::backfill::{BATCH_GROWTH_BYTES, document_bytes_max};

/// The keys that the operation has changed, each with its derived structures and their old values.
pub(super) type PendingDerived = BTreeMap<(Db, Vec<u8>), Vec<(Arc<dyn Derived>, Vec<u8>)>>;

impl WriteContext<'_> {
    /// Captures a key's derived values. Call before changing it.
    #[inline]
    pub(super) fn track_derived(&mut self, db: Db, key: &Key<'_>) -> cairn_store::Result<()> {
        match self.store.derived.indexes.has_none(db) && self.store.derived.fixed.is_empty() {
            true => Ok(()),
            false => self.capture_derived(db, key),
        }
    }

    #[cold]
    fn capture_derived(&mut self, db: Db, key: &Key<'_>) -> cairn_store::Result<()> {
        let view = self.store.inner.view();
        // Before engine version 4, a snapshot's indexes were updated only while some database
        // numbered 16 or higher had an index.
        if !self.supports(Rule::SnapshotIndexes)
            && db.is_in_table()
            && view.totals().derived_bytes == 0
        {
            return Ok(());
        }
        let all = self.store.derived.of(&view, db, key.bytes);
        if all.is_empty() {
            return Ok(());
        }
        let pending = self.store.pending.get_or_insert_default();
        if let Entry::Vacant(entry) = pending.entry((db, key.bytes.to_vec())) {
            let record = view.get(db, key)?;
            let look = |one: Arc<dyn Derived>| one.of(&view, record.as_ref()).map(|was| (one, was));
            entry.insert(all.into_iter().map(look).collect::<cairn_store::Result<_>>()?);
        }
        Ok(())
    }

    /// Updates the derived data of all changed keys. Call after every operation, even a failed one.
    #[inline]
    pub(crate) fn update_derived(&mut self) -> cairn_store::Result<()> {
        match self.store.pending.take_if(|pending| !pending.is_empty()) {
            None => Ok(()),
            Some(pending) => self.apply_derived_changes(pending),
        }
    }

    #[cold]
    fn apply_derived_changes(&mut self, pending: PendingDerived) -> cairn_store::Result<()> {
        // Derived data grows without reserving space.
        self.admission.reset_headroom();
        let only_shrinks =
            self.store.supports(Rule::BoundedIndexing) && self.command.spec().shrinks_in_place();
        let mut added_bytes = 0;
        for ((db, name), all) in pending {
            for (derived, before) in all {
                let view = self.store.inner.view();
                let now = derived.of(&view, view.get(db, &view.key(&name))?.as_ref())?;
                if now != before {
                    let (max_bytes, limit) = match now.is_empty() {
                        true => (u64::MAX, None),
                        // Removing part of a value may make a previously rejected key indexable.
                        false if only_shrinks && derived.lacks(&view, &name) => {
                            (document_bytes_max(&self.store, db)?, None)
                        }
                        false => self.bound_of_derived(db)?,
                    };
                    let left_bytes = max_bytes.saturating_sub(added_bytes).max(BATCH_GROWTH_BYTES);
                    let bytes = derived.change(
                        self.store.inner,
                        (db, &name),
                        [&before, &now],
                        left_bytes,
                    )?;
                    added_bytes += bytes;
                    if let Some(limit) = limit.filter(|_| bytes > 0 && added_bytes > max_bytes) {
                        return Err(StoreError::Refused(limit.oom_error().text().to_string()));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns how many bytes of derived data the operation may add, and the gauge whose OOM error
    /// to report if it adds more. If there is no gauge, an oversized key is left unindexed instead.
    fn bound_of_derived(&self, db: Db) -> cairn_store::Result<(u64, Option<MemoryGauge>)> {
        let may_leave_out = self.store.supports(Rule::BoundedIndexing);
        let is_speculating = self.store.is_speculating();
        let limit = MemoryGauge::lowest(&self.store, (!self.is_importing).then_some(db))?;
        let bound = limit.filter(|_| may_leave_out || is_speculating);
        Ok((bound.map_or(u64::MAX, |it| it.ceiling_bytes()), limit.filter(|_| is_speculating)))
    }
}

impl StoreWriter<'_> {
    /// Removes the derived data of a slot's selected keys, before the keys are dropped.
    pub(super) fn unindex_slot(
        &mut self,
        db: Db,
        slot: SlotId,
        is_selected: &dyn Fn(&[u8]) -> bool,
    ) -> cairn_store::Result<()> {
        let (mut all, view) = (Vec::new(), self.inner.view());
        if !self.derived.covers_classic(&view) {
            return Ok(());
        }
        view.changes_in_slot(None, db, slot, &mut |change| {
            if let Change::Put(record) = change
                && let name = record.key()?
                && is_selected(&name)
            {
                for derived in self.derived.of(&view, db, &name) {
                    let values = [derived.of(&view, Some(record))?, derived.of(&view, None)?];
                    all.push((name.to_vec(), derived, values));
                }
            }
            Ok(())
        })?;
        // Sort for determinism: an index's pages depend on update order, and trie order differs
        // between replicas.
        all.sort_by(|one, other| one.0.cmp(&other.0));
        for (name, derived, [before, nothing]) in all {
            if before != nothing {
                derived.change(self.inner, (db, &name), [&before, &nothing], u64::MAX)?;
            }
        }
        Ok(())
    }

    /// Call when a database is flushed or replaced.
    pub(super) fn invalidate_indexes(&mut self, db: Db) {
        self.derived.indexes.invalidate(self.inner, db);
    }

    /// Invalidates the cached indexes of all databases.
    pub(super) fn invalidate_all_indexes(&mut self) {
        self.derived.indexes.invalidate_all(self.inner);
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::Argv;
    use cairn_store::{Record, Store, View};
    use std::collections::BTreeMap;

    use cairn_protocol::command::resolve;
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Writer;
    use cairn_store::{Encoding, Meta, Type};

    use super::*;
    use crate::base::compat::ENGINE_VERSION;
    use crate::base::seeded_rng::{OpEnv, SeededRng};
    use crate::commands::test::TestEngine;
    use crate::entry::transaction::encode_exec;
    use crate::speculation::Speculation;
    use crate::values::hashes_and_sets::Members;

    const RECORD: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

    /// Test derived data: a histogram of key sizes per database.
    struct Sizes;

    const SIZES: &[u8] = b"sizes";

    fn size(view: &View<'_>, record: &Record<'_>) -> u64 {
        match record.ty() {
            Type::String => record.value().len(),
            ty => Members::of(view, record, ty).map_or(0, |members| members.len()),
        }
    }

    fn kept(view: &View<'_>, db: Db) -> BTreeMap<u64, i64> {
        let record = view.get(db.derived(), &view.key(SIZES)).expect("sound");
        let bytes = record.map_or(Vec::new(), |record| record.value().to_vec().expect("sound"));
        let number = |word: &[u8]| u64::from_le_bytes(word.try_into().expect("eight bytes"));
        let pairs = bytes.chunks(16).map(|pair| (number(&pair[..8]), number(&pair[8..]) as i64));
        pairs.collect()
    }

    fn put(store: &mut Store, db: Db, sizes: &BTreeMap<u64, i64>) -> cairn_store::Result<()> {
        let words = sizes.iter().flat_map(|(size, count)| [*size, *count as u64]);
        let bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        store.put(db.derived(), &store.key(SIZES), RECORD, &bytes)
    }

    impl Derived for Sizes {
        fn of(&self, view: &View<'_>, record: Option<&Record<'_>>) -> cairn_store::Result<Vec<u8>> {
            Ok(record.map_or(Vec::new(), |record| size(view, record).to_le_bytes().to_vec()))
        }

        fn change(
            &self,
            store: &mut Store,
            (db, _): (Db, &[u8]),
            [before, now]: [&[u8]; 2],
            _: u64,
        ) -> cairn_store::Result<u64> {
            let mut sizes = kept(&store.view(), db);
            for (value, by) in [(before, -1), (now, 1)] {
                if let Ok(size) = value.try_into().map(u64::from_le_bytes) {
                    *sizes.entry(size).or_default() += by;
                }
            }
            sizes.retain(|_, count| *count != 0);
            put(store, db, &sizes).map(|()| 0)
        }

        fn tokenized_bytes(&self, _: u64, _: Option<Argv<'_>>) -> u64 {
            0
        }
    }

    /// Asserts that the stored derived data matches a scan of all keys.
    fn check(fixture: &TestEngine, what: &str) {
        let view = fixture.engine.store().view();
        for db in Db::classic() {
            let mut sizes = BTreeMap::new();
            view.scan(db, 0, &mut |record| {
                *sizes.entry(size(&view, record)).or_default() += 1;
                Ok(true)
            })
            .expect("sound");
            assert_eq!(kept(&view, db), sizes, "database {} after {what}", db.0);
        }
    }

    fn any(draws: &mut SeededRng) -> Vec<String> {
        let mut key =
            || format!("{}{}", ["k", "k", "k", "other"][draws.below(4) as usize], draws.below(4));
        let (one, other) = (key(), key());
        let (number, value) = (draws.below(30), "v".repeat(draws.below(2000) as usize));
        let command = match draws.below(24) {
            0..=2 => format!("SET {one} {value}x"),
            3 => format!("SET {one} x PX {number}"),
            4 => format!("APPEND {one} {value}"),
            5 => format!("SETRANGE {one} {number} {value}"),
            6 => format!("BITOP OR {one} {one} {other}"),
            7 => format!("RENAME {one} {other}"),
            8 => format!("COPY {one} {other} REPLACE"),
            9 => format!("COPY {one} {other} DB 1 REPLACE"),
            10 => format!("MOVE {one} 1"),
            11 => format!("DEL {one} {other}"),
            12 => format!("PEXPIRE {one} {number}"),
            13 => "SWAPDB 0 1".to_owned(),
            14 if number < 5 => "FLUSHDB".to_owned(),
            14 => format!("MSET {one} 1 {other} 22 {one} 333"),
            15..=17 => format!("SADD {one} {number} {value}m"),
            18 => format!("SREM {one} {number}"),
            19 => format!("SPOP {one} {number}"),
            20 => format!("SMOVE {one} {other} {number}"),
            21 => format!("SUNIONSTORE {one} {one} {other}"),
            22 => format!("INCR {one}"),
            _ => format!("GETEX {one} PX {number}"),
        };
        command.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn derived_data_tracks_all_writes() {
        for seed in cairn_protocol::seeds::seeds(20) {
            println!("seed {seed}");
            let (mut draws, mut fixture) = (SeededRng::new(seed), TestEngine::new());
            fixture.engine.derived.fixed.push(Arc::new(Sizes));
            for step in 0..600 {
                fixture.advance_ms(draws.below(4));
                let words = any(&mut draws);
                let argv: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
                let at = OpEnv { now_ms: fixture.now_ms(), seed };
                match draws.below(20) {
                    0 => {
                        // A script's speculation, which is rolled back.
                        fixture.engine.begin_speculation(false);
                        let mut rehearsal = Speculation::new(at, ENGINE_VERSION);
                        let (argv, mut w) = (Argv::from(&argv[..]), Writer::suppressed());
                        let spec = resolve(argv).expect("a command");
                        let done =
                            rehearsal.execute(&mut fixture.engine, spec, Db(0), argv, &mut w);
                        done.expect("sound");
                        check(&fixture, "a rehearsed command");
                        fixture.engine.end_speculation().expect("sound");
                    }
                    1 => {
                        let mut body = Vec::new();
                        for words in [words.clone(), any(&mut draws)] {
                            let argv: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
                            let argv = Argv::from(&argv[..]);
                            encode_op(&mut body, resolve(argv).expect("a command").id, 0, argv);
                        }
                        fixture.internal(|out| encode_exec(out, &body));
                    }
                    2 if step % 3 == 0 => {
                        fixture.run(&[b"CAIRN.SNAPSHOT", b"CREATE", b"s"]);
                    }
                    2 => drop(fixture.run(&[b"CAIRN.SNAPSHOT", b"ROLLBACK", b"s", b"DROPLATER"])),
                    3 => drop(fixture.internal(|out| crate::encode_reclaim(out, 3))),
                    _ => drop(fixture.run(&argv)),
                }
                check(&fixture, &format!("step {step}: {}", words.join(" ")));
            }
        }
    }

    #[test]
    fn dropping_a_slot_removes_derived_data() {
        let mut fixture = TestEngine::new();
        fixture.engine.derived.fixed.push(Arc::new(Sizes));
        fixture.check(&[("SET k1 value", "+OK"), ("SET k2 value", "+OK"), ("SET other v", "+OK")]);
        let slot = fixture.engine.store().key(b"k1").slot;
        fixture.engine.store_writer().drop_slot(Db(0), slot).expect("sound");
        check(&fixture, "its slot had left");
        fixture.check(&[("DBSIZE", ":2")]);
    }
}
