use std::collections::BTreeMap;
use std::path::Path;

use cairn_protocol::ids::{LogIndex, Term};

use super::*;
use crate::check::check_file;
use crate::heap::testing::{Rng, seeds};
use crate::pool::{Checkpointer, PoolOptions, Store};
use crate::{Compaction, CompactionProgress, Db, Encoding, Lookup, Meta, Reach, Type};

const DB: Db = Db(0);
const STRING: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

struct Paged {
    store: Store,
    checkpointer: Checkpointer,
}

impl Paged {
    fn open(path: &Path) -> Paged {
        let options =
            PoolOptions { capacity_bytes: 96 << 20, new_hash_key: [1, 2], new_uuid: [3; 16] };
        let (store, checkpointer, _) = Store::open_file(path, &options).unwrap();
        store.mem_arc().set_paged(Some(1 << 30));
        Paged { store, checkpointer }
    }

    fn put(&mut self, name: &[u8], value: &[u8]) {
        self.store.put(DB, &self.store.key(name), STRING, value).unwrap();
    }

    fn checkpoint(&mut self) {
        self.store.set_applied(Term(1), LogIndex(self.store.applied().1.0 + 1), 0);
        self.checkpointer.checkpoint_now(&mut self.store).unwrap();
        while self.store.recycle_dead(1024) {}
    }

    fn evict_pages(&mut self) {
        self.checkpoint();
        let mem = self.store.mem_arc();
        let all: Vec<u64> = (0..mem.media().len() / PAGE).collect();
        mem.media().page_cache().unwrap().evict(&all);
        (0..2).for_each(|_| mem.set_paged(Some(1 << 30)));
    }

    /// Fetches what a lookup needs, and returns the number of round trips.
    fn rounds(&self, key: &[u8], reach: Reach) -> usize {
        let (lookup, mem) =
            (Lookup { db: DB, key, members: vec![], reach, is_write: false }, self.store.mem_arc());
        let missing = || Some(self.store.view().missing_pages(&lookup)).filter(|it| !it.is_empty());
        let fetch = |pages| mem.media().page_cache().unwrap().fetch(pages);
        std::iter::from_fn(missing).take(50).map(fetch).count()
    }

    /// Reads a string, unless that needs the disk.
    fn get_resident(&self, name: &[u8]) -> Option<Vec<u8>> {
        let view = self.store.view();
        view.if_resident(|| {
            view.get(DB, &view.key(name)).unwrap().unwrap().value().to_vec().unwrap()
        })
    }
}

#[cairn_needs::needs(disk)]
#[test]
fn a_cold_list_or_large_string_takes_two_round_trips_below_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = Paged::open(&dir.path().join("pool"));
    let list = Meta { ty: Type::List, encoding: Encoding::Raw, deadline_ms: None };
    let fill =
        |edit: &mut crate::Edit<'_>| (0..50).try_for_each(|_| edit.list_push_back(&[7; 1000]));
    pool.store.build(DB, &pool.store.key(b"list"), list, fill).unwrap();
    pool.put(b"string", &vec![8; 400_000]);
    pool.evict_pages();
    assert_eq!(pool.get_resident(b"string"), None);
    for (key, reach) in [(&b"list"[..], Reach::Range(0, -1)), (b"string", Reach::Whole(1 << 20))] {
        pool.rounds(key, Reach::Key);
        assert!((1..=2).contains(&pool.rounds(key, reach)), "{reach:?}");
    }
    assert_eq!(pool.get_resident(b"string"), Some(vec![8; 400_000]));
    let (view, mut count) = (pool.store.view(), 0);
    let tree = view.tree(&view.get(DB, &view.key(b"list")).unwrap().unwrap()).unwrap();
    let mut visit = |_| Ok(std::mem::replace(&mut count, 1) <= 1);
    assert!(view.if_resident(|| tree.elements(0, false, &mut visit).unwrap()).is_some());
}

/// Returns a range of a string if it is read past the page cache, and the pages that it still lacks.
fn read_direct(pool: &Paged, name: &[u8], range: std::ops::Range<u64>) -> Option<(Vec<u8>, usize)> {
    let view = pool.store.view();
    let value = view.get(DB, &view.key(name)).unwrap().unwrap().value();
    let (copy, mut bytes) = (value.read_direct(range.clone())?, Vec::new());
    for start in range.clone().step_by(300_001) {
        let part = start..range.end.min(start + 300_001);
        copy.read(value, part, |piece| bytes.extend_from_slice(piece)).unwrap();
    }
    Some((bytes, value.missing_pages(range).len()))
}

#[cairn_needs::needs(disk)]
#[test]
fn a_large_cold_string_bypasses_the_page_cache_unless_it_was_read_recently() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = Paged::open(&dir.path().join("pool"));
    let string: Vec<u8> = (0..1_100_000u32).flat_map(u32::to_le_bytes).collect();
    let len = string.len() as u64;
    pool.put(b"string", &string);
    assert!(read_direct(&pool, b"string", 0..len).is_none(), "it is in memory");
    for range in [0..len, 16_368..2_111_472, 1_234_567..len - 1, 5..1_000_006] {
        pool.evict_pages();
        let (bytes, missing) = read_direct(&pool, b"string", range.clone()).expect("a direct read");
        assert!(bytes == string[range.start as usize..range.end as usize], "{range:?}");
        assert!(missing as u64 + 16 > (range.end - range.start) / PAGE, "{range:?} was cached");
        assert!(read_direct(&pool, b"string", range).is_none(), "it was read recently");
    }
    assert!(read_direct(&pool, b"string", 7..900_000).is_none(), "it is too small");
    pool.store.mem_arc().set_paged(Some(16 << 20));
    assert!(read_direct(&pool, b"string", 9..len).is_none(), "it exceeds the budget");
}

#[cairn_needs::needs(disk)]
#[test]
fn a_direct_read_rejects_a_corrupt_chunk() {
    use std::os::unix::fs::FileExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pool");
    let mut pool = Paged::open(&path);
    pool.put(b"string", &vec![8; 2_000_000]);
    let (view, mut last) = (pool.store.view(), &[][..]);
    let value = view.get(DB, &view.key(b"string")).unwrap().unwrap().value();
    value.read(0..1_500_000, |piece| last = piece).unwrap();
    let offset = last.as_ptr().addr() - pool.store.mem_arc().media().base().addr();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[9], offset as u64).unwrap();
    file.sync_all().unwrap();
    pool.evict_pages();
    assert!(read_direct(&pool, b"string", 0..2_000_000).is_none());
    assert!(read_direct(&pool, b"string", 1..1_400_000).is_some());
}

#[cairn_needs::needs(disk)]
#[test]
fn a_long_range_takes_one_round_trip_per_level() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = Paged::open(&dir.path().join("pool"));
    let fill =
        |edit: &mut crate::Edit<'_>| (0..4000).try_for_each(|_| edit.list_push_back(&[7; 1000]));
    pool.store
        .build(DB, &pool.store.key(b"list"), Meta { ty: Type::List, ..STRING }, fill)
        .unwrap();
    pool.evict_pages();
    pool.rounds(b"list", Reach::Key);
    let rounds = pool.rounds(b"list", Reach::Range(0, -1));
    assert!((2..=4).contains(&rounds), "{rounds} rounds");
}

#[cairn_needs::needs(disk)]
#[test]
fn overwrites_fill_only_slabs_that_are_half_free() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = Paged::open(&dir.path().join("pool"));
    let (mut rng, mut pages) = (Rng(1), std::collections::BTreeSet::new());
    for step in 0..24_000u64 {
        let name = if step < 8000 { step } else { rng.below(8000) }.to_le_bytes();
        pool.put(&name, &[1; 1000]);
        if step >= 23_500 {
            pages.insert(pool.store.get(DB, &pool.store.key(&name)).unwrap().unwrap().at / PAGE);
        } else if step % 100 == 99 {
            pool.checkpoint();
        }
    }
    assert!(pages.len() < 280, "500 values of 1 KB were written to {} pages", pages.len());
    assert!(pool.store.usage().used_bytes < 2 * pool.store.usage().live_bytes);
}

#[cairn_needs::needs(disk)]
#[test]
fn random_work_on_cold_pages_agrees_with_a_map() {
    for seed in seeds(2) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pool");
        let (mut pool, mut rng, mut model) = (Paged::open(&path), Rng(seed), BTreeMap::new());
        let mut pin = None;
        for step in 0..3000u64 {
            let name = rng.below(400).to_le_bytes();
            let key = pool.store.key(&name);
            match rng.below(100) {
                0..55 => {
                    let value = vec![step as u8; [40, 1000, 1000, 70_000][rng.below(4) as usize]];
                    pool.put(&name, &value);
                    model.insert(name, value);
                }
                55..65 => {
                    assert_eq!(pool.store.remove(DB, &key).unwrap(), model.remove(&name).is_some())
                }
                65..80 => drop(pool.store.move_to_recent(DB, &key).unwrap()),
                80..90 => drop((pool.store.missing_for_reclaim(), pool.store.reclaim(1).unwrap())),
                90..93 => pin = pin.is_none().then(|| pool.store.pin()),
                93..98 => pool.checkpoint(),
                98 => pool.evict_pages(),
                _ => {
                    let mut pass = Compaction::exhaustive();
                    while pool.store.compact(&mut pass, 64, false).unwrap()
                        == CompactionProgress::More
                    {
                        pool.store.missing_for_compaction(&pass);
                    }
                    pool.store.stop_compaction(&mut pass);
                }
            }
        }
        drop(pin);
        while pool.store.reclaim(64).unwrap() {}
        pool.evict_pages();
        for (name, value) in &model {
            pool.rounds(name, Reach::Whole(1 << 20));
            assert_eq!(pool.get_resident(name).as_ref(), Some(value), "seed {seed}");
        }
        pool.checkpointer.close().unwrap();
        drop(pool);
        let report = check_file(&path, true, &mut |_, _| {}).unwrap();
        assert!(
            report.is_clean() && report.leaked_blocks == 0,
            "seed {seed}: {:?}",
            report.problems
        );
    }
}

#[test]
fn windows_grow_and_cover_each_rank_once() {
    for (first, reverse) in [(10, false), (500, true)] {
        let mut window = Window::default();
        let ranges: Vec<_> = (0..200).filter_map(|_| window.advance(first, reverse)).collect();
        let expected =
            if reverse { [491..499, 451..491, 251..451] } else { [12..20, 20..60, 60..260] };
        assert_eq!(ranges, expected);
    }
}

#[cairn_needs::needs(disk)]
#[test]
fn residency_is_checked_again_only_after_a_period_without_use() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = Paged::open(&dir.path().join("pool"));
    pool.put(b"key", b"value");
    pool.checkpoint();
    assert!(pool.get_resident(b"key").is_some());
    let mem = pool.store.mem_arc();
    let all = Vec::from_iter(0..mem.media().len() / PAGE);
    let is_assumed_resident = |periods| {
        mem.media().page_cache().unwrap().evict(&all);
        (0..periods).for_each(|_| mem.set_paged(Some(1 << 30)));
        pool.get_resident(b"key").is_some()
    };
    assert_eq!([1, 1, 1, 2].map(is_assumed_resident), [true, true, true, false]);
}

/// Returns a cold pool with 2,000 keys that have a TTL, whose names start with `prefix`.
fn with_cold_keys(dir: &Path, prefix: &str) -> Paged {
    let mut pool = Paged::open(&dir.join("pool"));
    pool.store.enable_engine_v4();
    for number in 0..2000 {
        let (name, meta) = (format!("{prefix}{number}"), Meta { deadline_ms: Some(9), ..STRING });
        pool.store.put(DB, &pool.store.key(name.as_bytes()), meta, &[7; 3000]).unwrap();
    }
    pool.evict_pages();
    pool
}

#[cairn_needs::needs(disk)]
#[test]
fn a_long_scan_reads_ahead_across_leaves() {
    for prefix in ["", "{one slot}"] {
        let dir = tempfile::tempdir().unwrap();
        let pool = with_cold_keys(dir.path(), prefix);
        let view = pool.store.view();
        let scan = |cursor, count| {
            let mut left = 1..count;
            view.scan(DB, cursor, &mut |_| Ok(left.next().is_some())).unwrap()
        };
        let cursor = scan(0, 400);
        assert!(view.if_resident(|| scan(cursor, 40)).is_some(), "{prefix}");
        assert!(view.if_resident(|| scan(cursor, 600)).is_none(), "{prefix}");
    }
}

#[cairn_needs::needs(disk)]
#[test]
fn a_slot_is_dropped_without_reading_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = with_cold_keys(dir.path(), "{a}");
    pool.store.drop_slot(DB, pool.store.key(b"a").slot).unwrap();
    let (mem, mut missing) = (pool.store.mem_arc(), Vec::new());
    let (cache, pages) = (mem.media().page_cache().unwrap(), 0..mem.media().len() / PAGE);
    let resident = pages.filter(|page| cache.is_resident(page * PAGE, 1, &mut missing)).count();
    assert!(pool.store.len(DB) == 0 && resident < 500, "{resident} pages");
}

const HASH: Meta = Meta { ty: Type::Hash, encoding: Encoding::Hashtable, deadline_ms: None };

impl Paged {
    /// Writes rows that consist of their ID and `version`.
    fn put_rows(&mut self, ids: impl Iterator<Item = u64>, version: u8) {
        let (key, mut ids) = (self.store.key(b"table"), ids);
        let put = |edit: &mut crate::Edit<'_>| {
            ids.try_for_each(|id| edit.put(&id.to_le_bytes(), &row(id, version)).map(drop))
        };
        match self.store.get(DB, &key).unwrap() {
            Some(_) => self.store.edit(DB, &key, put).map(drop).unwrap(),
            None => self.store.build(DB, &key, HASH, put).map(drop).unwrap(),
        }
    }

    /// Opens a pool with cold rows, and an empty cache for them.
    fn with_rows(path: &Path, count: u64) -> Paged {
        let mut pool = Paged::open(path);
        pool.put_rows(0..count, 0);
        gather(pool.store.view(), &[0]).unwrap();
        pool.store.mem_arc().row_cache.review(16 << 20, u64::MAX);
        pool.evict_pages();
        pool
    }
}

fn row(id: u64, version: u8) -> Vec<u8> {
    [&id.to_le_bytes()[..], &[version; 600]].concat()
}

fn gather(view: crate::View<'_>, ids: &[u64]) -> Result<Vec<Option<Vec<u8>>>> {
    let tree = view.tree(&view.get(DB, &view.key(b"table"))?.unwrap()).unwrap();
    let (names, mut rows) = (Vec::from_iter(ids.iter().map(|id| id.to_le_bytes())), Vec::new());
    let wanted = Vec::from_iter(names.iter().map(|name| (&tree, &name[..])));
    crate::Tree::members(&wanted, row(0, 0).len(), |value| {
        value.map(|it| it.to_vec()).transpose().map(|row| rows.push(row))
    })?;
    Ok(rows)
}

#[cairn_needs::needs(disk)]
#[test]
fn a_cold_row_is_read_once_and_leaves_its_page_on_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let pool = Paged::with_rows(&dir.path().join("pool"), 5000);
    let (view, ids) = (pool.store.view(), Vec::from_iter((0..5000).step_by(7).chain([0, 7])));
    let rows = Vec::from_iter(ids.iter().map(|id| Some(row(*id, 0))));
    assert!(view.if_resident(|| gather(view, &ids)).is_none());
    assert_eq!(gather(view, &ids).unwrap(), rows);
    assert_eq!(view.if_resident(|| gather(view, &ids).unwrap()), Some(rows));
    assert!(view.if_resident(|| gather(view, &[701])).is_none(), "its neighbor is still cold");
    pool.store.mem_arc().row_cache.review(16 << 20, 0);
    assert!(view.if_resident(|| gather(view, &ids)).is_none(), "RAM is short");
}

#[cairn_needs::needs(disk)]
#[test]
fn cached_rows_follow_updates_that_reuse_their_blocks_and_pinned_roots_keep_theirs() {
    for seed in seeds(2) {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng(seed));
        let mut pool = Paged::with_rows(&dir.path().join("pool"), 200);
        let (ids, mut versions) = (Vec::from_iter(0..210), [0; 200]);
        let rows = |versions: &[u8; 200]| {
            Vec::from_iter(ids.iter().map(|id| Some(row(*id, *versions.get(*id as usize)?))))
        };
        for version in 1..40 {
            let (pin, before) = (pool.store.pin(), rows(&versions));
            let changed = Vec::from_iter((0..200).filter(|_| version < 20 || rng.below(9) == 0));
            changed.iter().for_each(|id| versions[*id as usize] = version);
            pool.put_rows(changed.into_iter(), version);
            if version < 20 || rng.below(3) > 0 {
                pool.evict_pages();
            }
            assert_eq!(gather(pool.store.view(), &ids).unwrap(), rows(&versions), "seed {seed}");
            assert_eq!(gather(pin.view(), &ids).unwrap(), before, "seed {seed}");
        }
    }
}

#[cairn_needs::needs(disk)]
#[test]
fn a_corrupt_cold_row_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut pool = Paged::with_rows(&dir.path().join("pool"), 200);
    let view = pool.store.view();
    let tree = view.tree(&view.get(DB, &view.key(b"table")).unwrap().unwrap()).unwrap();
    let at = tree.member(&7u64.to_le_bytes()).unwrap().unwrap().at;
    pool.store.mem_arc().store(at + 100, &[1]).unwrap();
    pool.evict_pages();
    assert!(matches!(gather(pool.store.view(), &[6, 7]), Err(StoreError::Corrupt(_))));
}

// Promise: reference/guarantees.md#durability
#[cairn_needs::needs(disk)]
#[test]
fn a_checkpoint_in_parts_leaves_no_page_unwritten() {
    for parts_max in [0, 1, 3, u32::MAX] {
        let dir = tempfile::tempdir().unwrap();
        let (mut pool, parts) = (Paged::open(&dir.path().join("pool")), std::cell::Cell::new(0));
        pool.put_rows(0..8000, 1);
        pool.store.set_applied(Term(1), LogIndex(1), 0);
        let is_awaited = || parts.replace(parts.get() + 1) == parts_max;
        let sealed = pool.store.seal().unwrap();
        pool.checkpointer.checkpoint_gradually(sealed, &is_awaited).unwrap();
        assert!(parts.get() > parts_max.min(8), "{parts:?}");
        // The kernel keeps dirty pages.
        let mem = pool.store.mem_arc();
        let (cache, len_bytes) = (mem.media().page_cache().unwrap(), mem.media().len());
        let all = Vec::from_iter(0..len_bytes / PAGE);
        cache.evict(&all);
        assert_eq!(cache.missing(0, len_bytes).len(), all.len(), "{parts_max} parts");
    }
}
