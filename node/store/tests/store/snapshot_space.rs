//! Snapshots in full pools: their dead lists need pages, which either fit or wait for space without
//! losing blocks.

use crate::common::{Rng, assert_consistent, seeds};
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{
    Checkpointer, Db, Encoding, Meta, PoolOptions, SnapshotOutcome, Store, StoreError, Type,
};
use std::sync::Arc;

const DB: Db = Db(0);
const TEXT: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

struct Pool {
    mem: Arc<Mem>,
    store: Store,
    checkpointer: Checkpointer,
    capacity_bytes: u64,
}

impl Pool {
    fn new(capacity_bytes: u64) -> Pool {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(capacity_bytes * 2))));
        Pool::open(mem, capacity_bytes)
    }

    fn open(mem: Arc<Mem>, capacity_bytes: u64) -> Pool {
        let options = PoolOptions { capacity_bytes, new_hash_key: [7, 11], new_uuid: [3; 16] };
        let (store, checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        Pool { mem, store, checkpointer, capacity_bytes }
    }

    /// Simulates a kill and reopens.
    fn reopen(self) -> Pool {
        let Pool { mem, store, checkpointer, capacity_bytes } = self;
        drop((store, checkpointer));
        assert_consistent(&mem);
        Pool::open(mem, capacity_bytes)
    }

    fn checkpoint(&mut self) {
        self.checkpointer.checkpoint_now(&mut self.store).unwrap();
    }

    /// Runs one tick of background work on an idle pool.
    fn tick(&mut self) {
        self.checkpoint();
        if self.store.needs_backpressure() {
            self.checkpoint();
            while self.store.recycle_dead(1000) {}
        }
        while self.store.reclaim(8).unwrap() {}
    }

    /// Ticks until there is nothing left to do.
    fn settle(&mut self) {
        for _ in 0..20_000 {
            self.tick();
            if !self.store.has_dropped() {
                (0..4).for_each(|_| self.tick());
                return;
            }
        }
        panic!("it does not come to an end: {:?}", self.store.usage());
    }

    /// Ticks until nothing is left to do, or nothing changes any more.
    fn settle_or_wait(&mut self) {
        let mut still = 0;
        while self.store.has_dropped() && still < 8 {
            let before = (self.store.usage().kept_bytes, self.store.usage().live_bytes);
            self.tick();
            let after = (self.store.usage().kept_bytes, self.store.usage().live_bytes);
            still = if before == after { still + 1 } else { 0 };
        }
    }

    /// Puts small keys until the pool is full. Returns their number.
    fn fill(&mut self) -> u64 {
        for n in 0.. {
            let name = format!("k{n:08}");
            match self.store.put(DB, &self.store.key(name.as_bytes()), TEXT, &[b'v'; 16]) {
                Ok(()) => {}
                Err(StoreError::Full) => return n,
                Err(error) => panic!("{error}"),
            }
            if n % 5000 == 0 {
                self.checkpoint();
            }
        }
        0
    }
}

#[test]
#[ignore = "slow"]
fn snapshot_can_be_dropped_in_a_full_pool() {
    for kills in [false, true] {
        let mut pool = Pool::new(16 << 20);
        let keys = pool.fill();
        pool.checkpoint();
        for name in [b"a", b"b"] {
            assert_eq!(pool.store.take_snapshot(name, 0).unwrap(), SnapshotOutcome::Done);
        }
        pool.store.drop_db(DB).unwrap();
        pool.settle_or_wait();
        pool.store.drop_snapshot(b"b").unwrap();
        for _ in 0..if kills { 20 } else { 0 } {
            pool.tick();
            pool = pool.reopen();
        }
        pool.settle_or_wait();
        let found = pool.store.pin_snapshot(b"a").unwrap().unwrap();
        assert_eq!(found.view().len(DB), keys);
        drop(found);
        pool = pool.reopen();
        pool.store.drop_snapshot(b"a").unwrap();
        pool.settle();
        assert_eq!(pool.store.usage().kept_bytes, 0);
        pool = pool.reopen();
        assert!(pool.fill() > keys * 9 / 10);
    }
}

/// Random puts, deletes, flushes, snapshots and kills in a nearly full pool. Operations fail only
/// up front, for lack of space, and every block is accounted for.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
#[ignore = "slow"]
fn nothing_is_lost_where_snapshots_fill_a_pool() {
    for seed in seeds(3) {
        println!("seed {seed}");
        let mut rng = Rng(seed);
        let mut pool = Pool::new(14 << 20);
        let mut names = 0;
        for step in 0..120 {
            match rng.below(10) {
                0..=2 => drop(pool.fill()),
                3 => {
                    names += 1;
                    let name = format!("s{names}");
                    match pool.store.take_snapshot(name.as_bytes(), 0) {
                        Ok(_) | Err(StoreError::Full) => {}
                        Err(error) => panic!("seed {seed}, step {step}: {error}"),
                    }
                }
                4 | 5 => {
                    let all = pool.store.snapshots().unwrap();
                    if all.len() > 2 || !all.is_empty() && rng.below(2) == 0 {
                        let name = &all[rng.below(all.len() as u64) as usize].name;
                        pool.store.drop_snapshot(name).unwrap();
                    }
                }
                6 => pool.store.drop_db(DB).unwrap(),
                7 => {
                    for _ in 0..2000 {
                        let name = format!("k{:08}", rng.below(150_000));
                        // Mimic admission control.
                        let demand = cairn_store::Demand::of_nodes(64 << 10);
                        let spare = cairn_store::SpaceReserve::Snapshots;
                        if pool.store.free_space().fits(&demand, spare) {
                            let key = pool.store.key(name.as_bytes());
                            pool.store.remove(DB, &key).unwrap();
                        }
                    }
                }
                8 => (0..1 + rng.below(5)).for_each(|_| pool.tick()),
                _ => {
                    pool.tick();
                    pool = pool.reopen();
                }
            }
        }
        for snapshot in pool.store.snapshots().unwrap() {
            pool.store.drop_snapshot(&snapshot.name).unwrap();
        }
        pool.store.drop_db(DB).unwrap();
        pool.settle();
        let usage = pool.store.usage();
        assert!(usage.live_bytes < 64 << 10 && usage.kept_bytes == 0, "{usage:?}");
        drop(pool.reopen());
    }
}

/// The cost of dropping a snapshot depends on what it retains, not on how many dropped snapshots
/// are queued.
// Promise: reference/guarantees.md#memory-limit-and-eviction
#[test]
fn snapshot_drop_cost_is_independent_of_the_backlog() {
    let per_snapshot = |count: u32| {
        let mut pool = Pool::new(64 << 20);
        let start = std::time::Instant::now();
        let drop_one = |pool: &mut Pool, n: u32| {
            let dropped = pool.store.drop_snapshot(format!("s{n}").as_bytes());
            assert_eq!(dropped.unwrap(), SnapshotOutcome::Done);
        };
        for n in 0..count {
            pool.store.take_snapshot(format!("s{n}").as_bytes(), 0).unwrap();
            let name = format!("k{}", n % 50);
            let key = pool.store.key(name.as_bytes());
            pool.store.put(DB, &key, TEXT, &[b'v'; 16]).unwrap();
            if n >= 10 {
                drop_one(&mut pool, n - 10);
            }
            if n % 50 == 0 {
                // Only checkpoint, as if writers left no time for other maintenance.
                pool.checkpoint();
            }
        }
        (count - 10..count).for_each(|n| drop_one(&mut pool, n));
        pool.settle();
        assert_eq!(pool.store.usage().kept_bytes, 0);
        start.elapsed() / count
    };
    let is_even = || {
        let (some, thousands) = (per_snapshot(200), per_snapshot(4000));
        println!("{some:?} each of 200, {thousands:?} each of 4000");
        thousands < some * 4
    };
    // Retry, since the machine may be busy.
    assert!((0..3).any(|_| is_even()));
}
