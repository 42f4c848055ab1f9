//! Full pools: an operation that runs out of space at any step changes nothing.

use cairn_protocol::seeds::seeds;

use crate::common::{Rng, assert_consistent, checkpoint};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::media::{HeapMedia, Media, Medium};
use cairn_store::persist::Mem;
use cairn_store::{
    Db, Demand, Encoding, Key, Meta, PoolOptions, SpaceReserve, Store, StoreError, Type,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const CAPACITY: u64 = 9 << 20;
const DB: Db = Db(0);
const ZSET: Meta = Meta { ty: Type::ZSet, encoding: Encoding::Skiplist, deadline_ms: None };
const HASH: Meta = Meta { ty: Type::Hash, encoding: Encoding::Hashtable, deadline_ms: None };
const LIST: Meta = Meta { ty: Type::List, encoding: Encoding::Quicklist, deadline_ms: None };
const TEXT: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

#[derive(Default)]
struct Model {
    zset: BTreeMap<Vec<u8>, f64>,
    hash: BTreeMap<Vec<u8>, Vec<u8>>,
    list: Vec<Vec<u8>>,
}

/// Whether the operation succeeded. Panics on any error but a full pool.
fn done<T>(outcome: Result<T, StoreError>) -> bool {
    match outcome {
        Ok(_) => true,
        Err(StoreError::Full) => false,
        Err(error) => panic!("{error}"),
    }
}

fn value(rng: &mut Rng) -> Vec<u8> {
    vec![b'v'; [3, 40, 990, 1500, 40_000][rng.below(5) as usize]]
}

/// Changes one element of one collection. Returns whether it fit.
fn step(store: &mut Store, model: &mut Model, rng: &mut Rng) -> bool {
    let name = format!("member:{}", rng.below(20_000)).into_bytes();
    match rng.below(3) {
        0 => {
            let (key, score) = (store.key(b"zset"), rng.below(1000) as f64);
            let put = done(store.edit(DB, &key, |edit| edit.zset_put(&name, score)));
            if put {
                model.zset.insert(name, score);
            }
            put
        }
        1 => {
            let (key, value) = (store.key(b"hash"), value(rng));
            let put = done(store.edit(DB, &key, |edit| edit.put(&name, &value)));
            if put {
                model.hash.insert(name, value);
            }
            put
        }
        _ => {
            let (key, value) = (store.key(b"list"), value(rng));
            let place = rng.below(model.list.len() as u64 + 1);
            let set = rng.below(2) == 0 && (place as usize) < model.list.len();
            let put = done(store.edit(DB, &key, |edit| {
                if set {
                    return edit.list_set(place, &value).map(drop);
                }
                edit.list_insert(place, &value)
            }));
            if put && set {
                model.list[place as usize] = value;
            } else if put {
                model.list.insert(place as usize, value);
            }
            put
        }
    }
}

fn compare(store: &Store, model: &Model) {
    let tree = |name: &[u8]| {
        let key: Key<'_> = store.key(name);
        store.tree(&store.get(DB, &key).unwrap().unwrap()).unwrap()
    };
    let (mut zset, mut last) = (BTreeMap::new(), f64::MIN);
    tree(b"zset")
        .visit_by_rank(0, false, &mut |name, score| {
            assert!(last <= score);
            last = score;
            zset.insert(name.to_vec(), score);
            Ok(true)
        })
        .unwrap();
    assert_eq!(zset.len() as u64, tree(b"zset").len());
    assert!(zset == model.zset, "a sorted set changed though there was no room");
    let mut hash = BTreeMap::new();
    tree(b"hash")
        .for_each(&mut |member| {
            hash.insert(member.key()?.into_owned(), member.value().to_vec()?);
            Ok(true)
        })
        .unwrap();
    assert!(hash == model.hash, "a hash changed though there was no room");
    let mut list = Vec::new();
    tree(b"list")
        .elements(0, false, &mut |element| {
            list.push(element.to_vec()?);
            Ok(true)
        })
        .unwrap();
    assert_eq!(list.len() as u64, tree(b"list").len());
    assert!(list == model.list, "a list changed though there was no room");
}

#[test]
fn write_that_does_not_fit_changes_nothing() {
    for seed in seeds(40) {
        println!("seed {seed}");
        let mut rng = Rng(seed);
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY * 2))));
        let options =
            PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };
        let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        let mut model = Model::default();
        let build = |edit: &mut cairn_store::Edit<'_>, kind| match kind {
            0 => edit.zset_put(b"first", 0.0).map(drop),
            1 => edit.put(b"first", b"1").map(drop),
            _ => edit.list_push_back(b"first"),
        };
        for (kind, name, meta) in [(0, &b"zset"[..], ZSET), (1, b"hash", HASH), (2, b"list", LIST)]
        {
            let key = store.key(name);
            store.build(DB, &key, meta, |edit| build(edit, kind)).unwrap();
        }
        model.zset.insert(b"first".to_vec(), 0.0);
        model.hash.insert(b"first".to_vec(), b"1".to_vec());
        model.list.push(b"first".to_vec());
        for _ in 0..100 + rng.below(800) {
            step(&mut store, &mut model, &mut rng);
        }
        checkpointer.checkpoint_now(&mut store).unwrap();
        let mut fulls = 0;
        for n in 0..100_000u64 {
            // Fill with blocks of all sizes, and free some again.
            let name = format!("filler:{}", rng.below(500));
            let key = store.key(name.as_bytes());
            let len = [20, 60, 100, 240, 480, 900, 4000][rng.below(7) as usize];
            let deadline_ms = (rng.below(3) == 0).then(|| rng.below(1 << 40));
            done(store.put(DB, &key, Meta { deadline_ms, ..TEXT }, &vec![b'f'; len]));
            let other = format!("filler:{}", rng.below(500));
            match rng.below(8) {
                0 => drop(done(store.rename(DB, &key, DB, &store.key(other.as_bytes())))),
                1 => drop(done(store.set_expiry(DB, &key, Some(rng.below(1 << 40))))),
                2 => drop(done(store.append(DB, &key, Encoding::Raw, &vec![b'a'; 9000]))),
                _ => {}
            }
            if !step(&mut store, &mut model, &mut rng) {
                fulls += 1;
                compare(&store, &model);
                if fulls % 8 == 0 {
                    let name = format!("filler:{}", rng.below(500));
                    let key = store.key(name.as_bytes());
                    done(store.remove(DB, &key));
                }
            }
            if n % 50 == 0 {
                checkpointer.checkpoint_now(&mut store).unwrap();
            }
            if fulls == 200 {
                break;
            }
        }
        assert_eq!(fulls, 200);
        checkpointer.checkpoint_now(&mut store).unwrap();
        checkpointer.checkpoint_now(&mut store).unwrap();
        assert_consistent(&mem);
    }
}

#[test]
fn free_space_in_unloaded_extents_is_found_after_reopen() {
    const CAPACITY: u64 = 40 << 20;
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY * 2))));
    let options =
        PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
    let name = |n: u64| format!("key:{n}").into_bytes();
    let value = vec![b'v'; 16_000];
    let mut keys = 0;
    while done(store.put(DB, &store.key(&name(keys)), TEXT, &value)) {
        keys += 1;
    }
    checkpointer.checkpoint_now(&mut store).unwrap();
    // The last keys are in the last extents.
    for n in keys - 200..keys {
        assert!(store.remove(DB, &store.key(&name(n))).unwrap());
    }
    for _ in 0..3 {
        checkpointer.checkpoint_now(&mut store).unwrap();
        store.set_applied(Term(1), LogIndex(store.applied().1.0 + 1), 0);
    }
    drop((store, checkpointer));
    let (mut store, _, _) = Store::open(mem, &options).unwrap();
    store.put(DB, &store.key(b"another"), TEXT, &value).unwrap();
}

/// A medium whose disk can be marked as full.
struct Disk {
    heap: HeapMedia,
    is_full: AtomicBool,
    /// End of the preallocated space.
    aside_upto: AtomicU64,
}

impl Disk {
    fn new(capacity_bytes: u64) -> Arc<Disk> {
        let heap = HeapMedia::new(capacity_bytes * 2);
        Arc::new(Disk { heap, is_full: AtomicBool::new(false), aside_upto: AtomicU64::new(0) })
    }

    fn give(&self, upto: u64) -> Result<(), StoreError> {
        let is_aside = upto <= self.aside_upto.load(Ordering::Relaxed);
        if self.is_full.load(Ordering::Relaxed) && !is_aside {
            return Err(StoreError::io("growing the pool", io::ErrorKind::StorageFull.into()));
        }
        Ok(())
    }
}

// SAFETY: delegates to a medium that upholds the contract.
unsafe impl Media for Disk {
    fn medium(&self) -> Medium {
        self.heap.medium()
    }
    fn base(&self) -> *mut u8 {
        self.heap.base()
    }
    fn len(&self) -> u64 {
        self.heap.len()
    }
    fn reserved(&self) -> u64 {
        self.heap.reserved()
    }
    fn grow(&self, file_bytes: u64, backed: &[(u64, u64)]) -> Result<(), StoreError> {
        self.give(file_bytes)?;
        self.heap.grow(file_bytes, backed)
    }
    fn preallocate(&self, ahead: &[(u64, u64)]) -> Result<(), StoreError> {
        let upto = ahead.iter().map(|(at, len)| at + len).max().unwrap_or(0);
        self.give(upto)?;
        self.aside_upto.fetch_max(upto, Ordering::Relaxed);
        Ok(())
    }
    fn flush(&self, offset: u64, len: u64) {
        self.heap.flush(offset, len);
    }
    fn fence(&self) -> Result<(), StoreError> {
        self.heap.fence()
    }
}

#[test]
fn writes_use_unloaded_extents_on_a_full_disk() {
    const CAPACITY: u64 = 100 << 20;
    let disk = Disk::new(CAPACITY);
    let mem = Arc::new(Mem::new(Box::new(disk.clone())));
    let options =
        PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
    let name = |n: u64| format!("key:{n}").into_bytes();
    let value = vec![b'v'; 16_000];
    // About 40 extents, with free space in the middle.
    let keys = 80 << 20 >> 14;
    for n in 0..keys {
        store.put(DB, &store.key(&name(n)), TEXT, &value).unwrap();
    }
    checkpointer.checkpoint_now(&mut store).unwrap();
    for n in keys / 2..keys / 2 + 500 {
        assert!(store.remove(DB, &store.key(&name(n))).unwrap());
    }
    for _ in 0..3 {
        checkpointer.checkpoint_now(&mut store).unwrap();
        store.set_applied(Term(1), LogIndex(store.applied().1.0 + 1), 0);
    }
    drop((store, checkpointer));
    let (mut store, _, _) = Store::open(mem, &options).unwrap();
    disk.is_full.store(true, Ordering::Relaxed);
    let mut put = |n: u64| store.put(DB, &store.key(&name(keys + n)), TEXT, &value);
    for n in 0..300 {
        put(n).unwrap();
    }
    // The disk error is reported once no other space is left.
    let refused = (300..1000).find_map(|n| put(n).err());
    assert!(matches!(refused, Some(StoreError::Io { .. })), "{refused:?}");
}

// Promise: reference/failure-modes.md#disk-full
#[test]
fn full_disk_fits_committed_writes_and_rejects_new_demand() {
    const CAPACITY: u64 = 100 << 20;
    let disk = Disk::new(CAPACITY);
    let mem = Arc::new(Mem::new(Box::new(disk.clone())));
    let options =
        PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };
    let (mut store, _, _) = Store::open(mem, &options).unwrap();
    store.preallocate();
    disk.is_full.store(true, Ordering::Relaxed);
    store.set_applying_committed(true);
    let value = vec![b'v'; 16_000];
    let (mut puts, mut noticed_at) = (0u64, None);
    let refused = loop {
        let name = format!("key:{puts}");
        if let Err(error) = store.put(DB, &store.key(name.as_bytes()), TEXT, &value) {
            break error;
        }
        puts += 1;
        if store.storage_full_error().is_some() {
            noticed_at.get_or_insert(puts);
        }
    };
    let behind = puts - noticed_at.expect("it was noticed before the last put");
    assert!(behind * 16_000 > 4 << 20, "{behind} puts behind the one that noticed it");
    assert!(refused.is_out_of_space(), "{refused:?}");
    let more = Demand::of_any_size(16 << 20);
    assert!(store.is_storage_full() && !store.fits_free_slabs(&more, SpaceReserve::None));
    assert!(!store.free_space().fits(&more, SpaceReserve::None));
    store.preallocate();
    assert!(store.is_storage_full(), "nothing has changed");

    disk.is_full.store(false, Ordering::Relaxed);
    store.preallocate();
    assert!(
        store.storage_full_error().is_none() && store.fits_free_slabs(&more, SpaceReserve::None)
    );
    store.put(DB, &store.key(b"another"), TEXT, &value).unwrap();
}

#[test]
fn a_pool_that_is_running_out_of_slabs_says_so_before_it_is_full() {
    const CAPACITY: u64 = 32 << 20;
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY * 2))));
    let options =
        PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };
    let (mut store, _, _) = Store::open(mem, &options).unwrap();
    let (mut puts, mut cramped_at) = (0u64, None);
    let name = |n: u64| format!("key:{n}").into_bytes();
    while done(store.put(DB, &store.key(&name(puts)), TEXT, &[b'v'; 16_000])) {
        puts += 1;
        if store.is_nearly_out_of_slabs() {
            cramped_at.get_or_insert(puts);
        }
    }
    // Writes start failing about 1 MiB after `is_nearly_out_of_slabs` first returns true, when too
    // few slabs remain for one write.
    let cramped_at = cramped_at.expect("it was said");
    println!("cramped after {cramped_at}, full after {puts}");
    assert!((cramped_at + 50..cramped_at + 200).contains(&puts));
}

#[test]
#[ignore = "slow"]
fn overwriting_large_values_reuses_space() {
    const MIB: u64 = 1 << 20;
    let piece = vec![7; MIB as usize];
    for pieces in [1, 2] {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(512 * MIB))));
        let options =
            PoolOptions { capacity_bytes: 256 * MIB, new_hash_key: [7, 11], new_uuid: [3; 16] };
        let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        let key = store.key(b"long");
        for _ in 0..100 {
            store.put(DB, &key, TEXT, &piece).unwrap();
            for at in 1..pieces {
                store.write_at(DB, &key, Encoding::Raw, at * MIB, &piece).unwrap();
            }
            while store.has_dropped() {
                store.reclaim(1).unwrap();
            }
            checkpoint(&mut store, &mut checkpointer);
        }
        assert!(store.usage().extents_bytes < 24 * MIB, "{pieces}: {:?}", store.usage());
        assert_consistent(&mem);
    }
}
