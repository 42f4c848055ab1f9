//! Fragmentation under churn of varying sizes, and its compaction.
//!
//! `CAIRN_SEEDS=N` runs N seeds, `CAIRN_SEED=S` replays one.

use crate::common::{Rng, assert_consistent, seeds};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::layout::pool::SUPERBLOCK_AT;
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{
    Checkpointer, Compaction, CompactionProgress, Db, Demand, Encoding, Meta, PoolOptions,
    SpaceReserve, Store, Type, Usage,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const DB: Db = Db(0);
const TEXT: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
const ZSET: Meta = Meta { ty: Type::ZSet, encoding: Encoding::Skiplist, deadline_ms: None };
const HASH: Meta = Meta { ty: Type::Hash, encoding: Encoding::Hashtable, deadline_ms: None };
const LIST: Meta = Meta { ty: Type::List, encoding: Encoding::Quicklist, deadline_ms: None };

/// An in-memory pool and its checkpointer.
struct Pool {
    mem: Arc<Mem>,
    store: Store,
    checkpointer: Checkpointer,
    index: u64,
}

impl Pool {
    fn new(capacity_bytes: u64) -> Pool {
        Pool::of([3; 16], capacity_bytes)
    }

    fn of(new_uuid: [u8; 16], capacity_bytes: u64) -> Pool {
        Pool::on(HeapMedia::new(capacity_bytes * 2), new_uuid, capacity_bytes)
    }

    fn on(media: HeapMedia, new_uuid: [u8; 16], capacity_bytes: u64) -> Pool {
        let mem = Arc::new(Mem::new(Box::new(media)));
        let options = PoolOptions { capacity_bytes, new_hash_key: [7, 11], new_uuid };
        let (store, checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        Pool { mem, store, checkpointer, index: 0 }
    }

    fn checkpoint(&mut self) {
        self.index += 1;
        self.store.set_applied(Term(1), LogIndex(self.index), 0);
        let sealed = self.store.seal().unwrap();
        self.store.release(self.checkpointer.checkpoint(sealed).unwrap());
        while self.store.recycle_dead(10_000) {}
    }

    /// Runs passes until none is worthwhile. Returns their number.
    fn compact(&mut self, pass: &mut Compaction) -> u64 {
        let mut passes = 0;
        while self.store.should_compact(false) {
            self.one_pass(pass, false, &mut |_| {});
            passes += 1;
            assert!(passes < 10, "passes come to an end");
        }
        passes
    }

    fn one_pass(
        &mut self,
        pass: &mut Compaction,
        last_resort: bool,
        between: &mut dyn FnMut(&mut Store),
    ) {
        loop {
            match self.store.compact(pass, 300, last_resort).unwrap() {
                CompactionProgress::More => between(&mut self.store),
                CompactionProgress::Waits => self.checkpoint(),
                CompactionProgress::Done => break,
            }
        }
    }

    fn assert_consistent(&mut self) {
        self.checkpoint();
        assert_consistent(&self.mem);
    }
}

fn fill(byte: u64, len: usize) -> Vec<u8> {
    (0..len).map(|i| (byte as u8).wrapping_add(i as u8)).collect()
}

/// Returns a value size for the given phase of the churn.
fn size(phase: usize, rng: &mut Rng) -> usize {
    match phase {
        0 => 20,
        1 => 3 << 10,
        2 => 200,
        _ => [1, 20, 200, 700, 3000, 9000, 40_000][rng.below(7) as usize],
    }
}

/// If a pool is replaced during a compaction pass, the pass must end instead of waiting forever.
#[test]
fn a_pass_ends_with_its_pool() {
    let filled = |uuid: u8, commits: usize| {
        let mut pool = Pool::of([uuid; 16], 64 << 20);
        for n in 0..1000u32 {
            let key = n.to_le_bytes();
            pool.store.put(DB, &pool.store.key(&key), TEXT, &fill(n.into(), 2000)).unwrap();
        }
        (0..commits).for_each(|_| pool.checkpoint());
        pool
    };
    let mut pass = Compaction::exhaustive();
    let mut old = filled(3, 300);
    while old.store.compact(&mut pass, 300, false).unwrap() != CompactionProgress::Waits {}
    let mut new = filled(4, 2);
    let mut waits = 0;
    loop {
        match new.store.compact(&mut pass, 300, false).unwrap() {
            CompactionProgress::More => {}
            CompactionProgress::Waits => {
                waits += 1;
                new.checkpoint();
            }
            CompactionProgress::Done => break,
        }
    }
    assert!((1..10).contains(&waits), "{waits} commits to wait for");
    assert_eq!(pass.stats().damaged, 0);
    new.assert_consistent();
    assert_eq!(new.store.len(DB), 1000);
}

#[test]
#[ignore = "slow"]
fn compaction_bounds_fragmentation_under_churn() {
    for seed in seeds(2) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, mut pool) = (Rng(seed), Pool::new(512 << 20));
        let (mut model, mut pass) = (BTreeMap::new(), Compaction::default());
        let mut fragmented = 0;
        for phase in 0..4 {
            let mut bytes = 0;
            while bytes < 48 << 20 {
                let (name, len) = (rng.below(1 << 40), size(phase, &mut rng));
                let deadline_ms = (rng.below(4) == 0).then(|| rng.below(1 << 40));
                let text = name.to_string();
                let key = pool.store.key(text.as_bytes());
                pool.store.put(DB, &key, Meta { deadline_ms, ..TEXT }, &fill(name, len)).unwrap();
                model.insert(name, len);
                bytes += len + 100;
                if rng.below(5000) == 0 {
                    pool.checkpoint();
                }
            }
            let names: Vec<u64> = model.keys().copied().collect();
            for name in names {
                if rng.below(10) > 0 {
                    let text = name.to_string();
                    assert!(pool.store.remove(DB, &pool.store.key(text.as_bytes())).unwrap());
                    model.remove(&name);
                }
            }
            while pool.store.reclaim(1000).unwrap() {}
            (0..3).for_each(|_| pool.checkpoint());
            let before = pool.store.usage();
            fragmented += u64::from(before.used_bytes > before.live_bytes * 2);
            pool.compact(&mut pass);
            assert_compact(&pool.store.usage(), before);
        }
        assert_eq!(fragmented, 4, "the churn leaves slabs nearly empty");
        assert_eq!(pass.stats().damaged, 0);
        for (name, &len) in &model {
            let text = name.to_string();
            let record = pool.store.get(DB, &pool.store.key(text.as_bytes())).unwrap().unwrap();
            assert_eq!(record.value().to_vec().unwrap(), fill(*name, len));
        }
        assert_eq!(pool.store.len(DB), model.len() as u64);
        pool.assert_consistent();
    }
}

fn assert_compact(usage: &Usage, before: Usage) {
    println!(
        "live {} KiB, used {} KiB before and {} KiB after, file {} KiB and {} KiB",
        usage.live_bytes >> 10,
        before.used_bytes >> 10,
        usage.used_bytes >> 10,
        before.extents_bytes >> 10,
        usage.extents_bytes >> 10
    );
    assert!(usage.used_bytes * 100 <= usage.live_bytes * 125, "{usage:?}");
    // The file is only slightly larger: an eighth more, plus headroom for changes.
    assert!(usage.extents_bytes <= usage.live_bytes * 125 / 100 + (4 << 20), "{usage:?}");
}

/// Writes every kind of structure.
fn one_of_each(pool: &mut Pool, rng: &mut Rng) {
    for n in 0..3000 {
        let (name, len) = (format!("key:{n}"), [10, 300, 17_000][n % 3]);
        let deadline_ms = Some(rng.below(1 << 40));
        let key = pool.store.key(name.as_bytes());
        let db = Db([0, 3, 16][n % 3]);
        pool.store.put(db, &key, Meta { deadline_ms, ..TEXT }, &fill(n as u64, len)).unwrap();
    }
    let names: Vec<String> = (0..3000).map(|n| format!("member:{n}")).collect();
    for (name, meta) in [(&b"hash"[..], HASH), (b"zset", ZSET), (b"list", LIST)] {
        let key = pool.store.key(name);
        let built = pool.store.build(DB, &key, meta, |edit| {
            names.iter().enumerate().try_for_each(|(n, name)| {
                let value = fill(n as u64, [5, 900, 1200, 40_000][n % 4]);
                match meta.ty {
                    Type::Hash => edit.put(name.as_bytes(), &value).map(drop),
                    Type::ZSet => edit.zset_put(name.as_bytes(), (n % 100) as f64).map(drop),
                    _ => edit.list_push_back(&value),
                }
            })
        });
        built.unwrap();
    }
    let key = pool.store.key(b"long");
    pool.store.put(DB, &key, TEXT, &fill(1, 5 << 20)).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_quiet_pass_reaches_blocks_of_every_kind() {
    for with_snapshots in [false, true] {
        let (mut rng, mut pool) = (Rng(1), Pool::new(512 << 20));
        if with_snapshots {
            // These snapshots reference none of the later data.
            for n in 0..20 {
                pool.store.take_snapshot(format!("snapshot {n}").as_bytes(), n).unwrap();
            }
        }
        one_of_each(&mut pool, &mut rng);
        pool.checkpoint();
        let live = pool.store.usage().live_bytes;
        let mut pass = Compaction::exhaustive();
        pool.one_pass(&mut pass, false, &mut |_| {});
        let done = pass.stats();
        assert_eq!((done.missed_slabs, done.damaged, done.passes), (0, 0, 1), "{done:?}");
        assert_eq!(pool.store.usage().live_bytes, live);
        assert!(done.bytes > live / 2, "{done:?} of {live}");
        pool.assert_consistent();
    }
}

/// Slot tables whose keys have all been deleted must be moved too.
#[test]
#[ignore = "slow"]
fn a_pass_reaches_tables_of_empty_slots() {
    let mut pool = Pool::new(512 << 20);
    keep_one_in(10_000, 20_000, &mut pool);
    let mut pass = Compaction::exhaustive();
    pool.one_pass(&mut pass, false, &mut |_| {});
    let done = pass.stats();
    assert_eq!((done.missed_slabs, done.damaged, done.passes), (0, 0, 1), "{done:?}");
    assert_eq!(pool.store.len(DB), 2);
    pool.assert_consistent();
}

#[test]
#[ignore = "slow"]
fn snapshot_blocks_are_not_moved() {
    let (mut rng, mut pool) = (Rng(2), Pool::new(512 << 20));
    one_of_each(&mut pool, &mut rng);
    pool.store.take_snapshot(b"all", 1).unwrap();
    pool.checkpoint();
    let mut pass = Compaction::exhaustive();
    pool.one_pass(&mut pass, false, &mut |_| {});
    assert_eq!(pass.stats().blocks, 0, "{:?}", pass.stats());
    pool.assert_consistent();
}

/// Fills many extents with keys, then deletes all but one in twenty.
fn thin_out(pool: &mut Pool) {
    keep_one_in(20, 20_000, pool);
}

/// Writes `keys` keys, then deletes all but every `part`th.
fn keep_one_in(part: u64, keys: u64, pool: &mut Pool) {
    (0..keys).for_each(|n| put(pool, n));
    pool.checkpoint();
    remove_others(part, keys, pool);
}

fn put(pool: &mut Pool, n: u64) {
    let key = n.to_string();
    pool.store.put(DB, &pool.store.key(key.as_bytes()), TEXT, &fill(n, 2000)).unwrap();
}

/// Puts keys until almost no slab is free. Returns their number.
fn fill_up(pool: &mut Pool) -> u64 {
    let left = |pool: &Pool| pool.store.usage().capacity_bytes - pool.store.usage().used_bytes;
    let mut keys = 0;
    while left(pool) > 4 << 20 {
        put(pool, keys);
        keys += 1;
        if keys % 1000 == 0 {
            pool.checkpoint();
        }
    }
    keys
}

fn remove_others(part: u64, keys: u64, pool: &mut Pool) {
    for n in (0..keys).filter(|n| n % part > 0) {
        let key = n.to_string();
        assert!(pool.store.remove(DB, &pool.store.key(key.as_bytes())).unwrap());
        if n % 1000 == 1 {
            pool.checkpoint();
        }
    }
    (0..3).for_each(|_| pool.checkpoint());
}

fn assert_thinned(pool: &Pool) {
    assert_eq!(pool.store.len(DB), 1000);
    for n in (0..20_000u64).step_by(20) {
        let key = n.to_string();
        let record = pool.store.get(DB, &pool.store.key(key.as_bytes())).unwrap().unwrap();
        assert_eq!(record.value().to_vec().unwrap(), fill(n, 2000));
    }
}

/// Lowers the limit below the size of a file with almost no free slabs, so moved blocks must fit in
/// the surviving slabs.
#[test]
#[ignore = "slow"]
fn a_limit_below_a_file_without_free_slabs_is_reached() {
    let mut pool = Pool::new(256 << 20);
    keep_one_in(4, 60_000, &mut pool);
    let before = pool.store.usage();
    let limit = 48 << 20;
    assert!(before.used_bytes > 2 * limit && before.live_bytes < limit, "{before:?}");
    pool.store.set_capacity_bytes(limit);
    pool.compact(&mut Compaction::default());
    (0..3).for_each(|_| pool.checkpoint());
    let after = pool.store.usage();
    assert!(after.extents_bytes <= limit, "{after:?} after {before:?}");
    assert_compact(&after, before);
    assert_eq!(pool.store.len(DB), 15_000);
    pool.assert_consistent();
}

/// A small dropped tree keeps the file from shrinking, because compaction does not move dropped
/// trees. Once it is freed, compaction must run again, even though usage has barely changed.
#[test]
#[ignore = "slow"]
fn a_pool_that_is_too_long_shrinks_once_its_end_is_free() {
    let (mut pool, mut pass) = (Pool::new(64 << 20), Compaction::default());
    (0..20_000).for_each(|n| put(&mut pool, n));
    pool.store.put(DB, &pool.store.key(b"last"), TEXT, &fill(0, 20_000)).unwrap();
    remove_others(3, 20_000, &mut pool);
    assert!(pool.store.remove(DB, &pool.store.key(b"last")).unwrap());
    pool.store.set_capacity_bytes(32 << 20);
    pool.compact(&mut pass);
    assert!(pool.store.excess_bytes() > 0);
    while pool.store.reclaim(100).unwrap() {}
    (0..40).for_each(|_| pool.checkpoint());
    pool.compact(&mut pass);
    assert_eq!(pool.store.excess_bytes(), 0);
    pool.assert_consistent();
}

/// In a full pool of sparse slabs, a pass that yields to writers gains nothing. That must not
/// prevent a last-resort pass.
#[test]
#[ignore = "slow"]
fn full_pool_is_compacted_once_writers_wait() {
    let mut pool = Pool::new(64 << 20);
    let keys = fill_up(&mut pool);
    remove_others(4, keys, &mut pool);
    let before = pool.store.usage();
    assert!(before.used_bytes > 3 * before.live_bytes, "{before:?}");
    let mut pass = Compaction::default();
    pool.compact(&mut pass);
    assert_eq!(pool.store.usage().used_bytes, before.used_bytes);
    let mut passes = 0;
    while pool.store.should_compact(true) {
        pool.one_pass(&mut pass, true, &mut |_| {});
        passes += 1;
        assert!(passes < 10, "passes come to an end");
    }
    assert_compact(&pool.store.usage(), before);
    pool.assert_consistent();
}

/// A pass that yields to writers and moves nothing must finish by itself: there are no dead blocks,
/// and an idle pool does not checkpoint.
#[test]
#[ignore = "slow"]
fn pass_that_moves_nothing_needs_no_checkpoint() {
    let mut pool = Pool::new(64 << 20);
    let keys = fill_up(&mut pool);
    remove_others(4, keys, &mut pool);
    let (before, mut pass) = (pool.store.usage(), Compaction::default());
    assert!(pool.store.should_compact(false), "{before:?}");
    for _ in 0..10_000 {
        if !pass.is_running() && !pool.store.should_compact(false) {
            break;
        }
        pool.store.compact(&mut pass, 300, false).unwrap();
    }
    assert!(!pass.is_running() && pool.store.seal().is_none(), "{:?}", pass.stats());
    assert_eq!(pass.stats().blocks, 0);
    // A last-resort pass is still possible.
    assert!(pool.store.should_compact(true));
}

/// The limit is per shard, but a member started with less memory has a smaller address reservation.
#[test]
#[ignore = "slow"]
fn limit_beyond_the_address_range_adds_no_space() {
    let mut pool = Pool::on(HeapMedia::new(48 << 20), [3; 16], 256 << 20);
    let change = Demand::of_any_size(64 << 10);
    let mut keys = 0;
    while pool.store.free_space().fits(&change, SpaceReserve::Deletes) {
        put(&mut pool, keys);
        keys += 1;
        if keys % 1000 == 0 {
            pool.checkpoint();
        }
    }
    assert!(keys > 10_000, "{keys}");
    assert!(!pool.store.fits_free_slabs(&change, SpaceReserve::Deletes));
    remove_others(4, keys, &mut pool);
    assert!(pool.store.should_compact(true), "{:?}", pool.store.usage());
    pool.compact(&mut Compaction::default());
    assert!(pool.store.free_space().fits(&Demand::of_any_size(10 << 20), SpaceReserve::Deletes));
    pool.store.set_capacity_bytes(1 << 30);
    assert!(!pool.store.free_space().fits(&Demand::of_any_size(48 << 20), SpaceReserve::Deletes));
    pool.assert_consistent();
}

/// A corrupt superblock falls back to the previous epoch, so the file must be long enough for both.
fn assert_either_superblock_opens(path: &std::path::Path, options: &PoolOptions) {
    let bytes = std::fs::read(path).unwrap();
    for at in SUPERBLOCK_AT {
        let mut bytes = bytes.clone();
        bytes[at as usize + 70] ^= 1;
        let media = HeapMedia::with_bytes(&bytes, options.capacity_bytes * 2);
        let (store, ..) = Store::open(Arc::new(Mem::new(Box::new(media))), options).unwrap();
        assert_eq!(store.len(DB), 1000);
    }
}

#[test]
#[ignore = "slow"]
fn free_tail_is_returned_to_the_file_system() {
    for folder in [std::path::Path::new("/dev/shm"), &std::env::temp_dir()] {
        let folder = tempfile::tempdir_in(folder).unwrap();
        let path = folder.path().join("pool");
        let options =
            PoolOptions { capacity_bytes: 128 << 20, new_hash_key: [7, 11], new_uuid: [3; 16] };
        let (store, checkpointer, _) = Store::open_file(&path, &options).unwrap();
        let mut pool = Pool { mem: store.mem_arc(), store, checkpointer, index: 0 };
        let file_mib = || std::fs::metadata(&path).unwrap().len() >> 20;
        thin_out(&mut pool);
        let long = file_mib();
        // A reader pins the state from before compaction.
        let pin = pool.store.pin();
        let mut pass = Compaction::default();
        for _ in 0..8 {
            pool.store.compact(&mut pass, 10_000, false).unwrap();
            pool.checkpoint();
            while pool.store.shrink_step().unwrap() {}
        }
        let pinned = file_mib();
        for n in (0..20_000u64).step_by(20) {
            let key = n.to_string();
            let record = pin.view().get(DB, &pool.store.key(key.as_bytes())).unwrap().unwrap();
            assert_eq!(record.value().to_vec().unwrap(), fill(n, 2000));
        }
        drop(pin);
        pool.checkpoint();
        pool.compact(&mut pass);
        assert!(!pool.store.shrink_step().unwrap() && file_mib() == pinned, "too early");
        pool.checkpoint();
        assert!(!pool.store.shrink_step().unwrap() && file_mib() == pinned, "too early");
        pool.checkpoint();
        while pool.store.shrink_step().unwrap() {}
        let short = file_mib();
        println!("{}: {long} MiB, pinned {pinned} MiB, then {short} MiB", folder.path().display());
        assert!(long > 40 && pinned > 40 && short <= 10);
        assert_thinned(&pool);
        assert_either_superblock_opens(&path, &options);
        pool.assert_consistent();
        // The pool can regrow and reopen.
        thin_out(&mut pool);
        assert_thinned(&pool);
        pool.assert_consistent();
        drop(pool);
        let (store, checkpointer, _) = Store::open_file(&path, &options).unwrap();
        let mut pool = Pool { mem: store.mem_arc(), store, checkpointer, index: 1000 };
        assert_thinned(&pool);
        pool.assert_consistent();
    }
}

#[test]
#[ignore = "slow"]
fn pending_truncation_completes_after_a_crash() {
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = folder.path().join("pool");
    let options =
        PoolOptions { capacity_bytes: 128 << 20, new_hash_key: [7, 11], new_uuid: [3; 16] };
    let open = |index| {
        let (store, checkpointer, _) = Store::open_file(&path, &options).unwrap();
        Pool { mem: store.mem_arc(), store, checkpointer, index }
    };
    let mut pool = open(0);
    thin_out(&mut pool);
    pool.compact(&mut Compaction::default());
    (0..2).for_each(|_| pool.checkpoint());
    let long = std::fs::metadata(&path).unwrap().len();
    drop(pool);
    let mut pool = open(1000);
    assert!(!pool.store.shrink_step().unwrap(), "too early");
    // Two empty checkpoints are enough.
    for _ in 0..2 {
        let sealed = pool.store.seal().expect("it is waited for");
        pool.store.release(pool.checkpointer.checkpoint(sealed).unwrap());
    }
    assert!(pool.store.seal().is_none(), "nothing is waited for any more");
    while pool.store.shrink_step().unwrap() {}
    assert!(std::fs::metadata(&path).unwrap().len() < long / 4);
    assert_thinned(&pool);
    pool.assert_consistent();
}

/// Writers to a full cache wait for this pass, so its cost must not scale with the pool.
#[test]
#[ignore = "slow"]
fn a_full_pool_frees_slabs_without_a_walk_through_all_keys() {
    let (mut pool, mut pass, mut keys) = (Pool::new(32 << 20), Compaction::default(), 0u32);
    while pool.store.usage().used_bytes <= 26 << 20 {
        pool.store.put(DB, &pool.store.key(&keys.to_le_bytes()), TEXT, &[7; 300]).unwrap();
        keys += 1;
    }
    for n in (0..keys / 6).filter(|n| n % 10 > 0) {
        assert!(pool.store.remove(DB, &pool.store.key(&n.to_le_bytes())).unwrap());
    }
    pool.checkpoint();
    let (keys, used_bytes, mut steps) = (pool.store.len(DB), pool.store.usage().used_bytes, 0);
    pool.one_pass(&mut pass, true, &mut |_| steps += 1);
    assert!(pool.store.usage().used_bytes < used_bytes - (1 << 20), "{:?}", pool.store.usage());
    assert!(steps < keys / 1000, "{steps} steps for {keys} keys");
    assert_eq!((pool.store.len(DB), pass.stats().damaged), (keys, 0));
    pool.assert_consistent();
}
