use super::*;
use crate::alloc::slab_record::read;
use crate::blob::{Encoding, Meta, Type};
use crate::check::check;
use crate::compaction::{Compaction, CompactionProgress};
use crate::keyspace::Db;
use crate::layout::pool::{RECORD, SLABS_PER_EXTENT, record, record_at};
use crate::media::HeapMedia;
use crate::transfer::Import;

const META: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: 96 << 20, new_hash_key: [1, 2], new_uuid: [3; 16] };

fn pool() -> (Arc<Mem>, Store, Checkpointer) {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(112 << 20))));
    let (store, checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    (mem, store, checkpointer)
}

fn write(store: &mut Store, checkpointer: &mut Checkpointer, name: &[u8]) {
    let key = store.key(name);
    store.put(Db(0), &key, META, b"value").unwrap();
    let sealed = store.seal().expect("there is something to commit");
    store.release(checkpointer.checkpoint(sealed).unwrap());
}

/// Asserts that the pool reopens after a kill, has the checkpointed keys, and passes a check.
fn assert_reopens(mem: Arc<Mem>, names: &[&[u8]]) {
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    for name in names {
        assert!(store.get(Db(0), &store.key(name)).unwrap().is_some());
    }
    write(&mut store, &mut checkpointer, b"more");
    drop((store, checkpointer));
    let report = check(mem, true, &mut |_, _| {}).unwrap();
    assert!(report.is_clean(), "{report:?}");
}

#[test]
fn an_idle_pool_uses_no_epochs() {
    let (mem, mut store, mut checkpointer) = pool();
    write(&mut store, &mut checkpointer, b"a");
    let before = store.epoch();
    for _ in 0..1000 {
        assert!(store.seal().is_none());
    }
    assert_eq!(store.epoch(), before);
    drop((store, checkpointer));
    assert_reopens(mem, &[b"a"]);
}

/// Checkpoints until none is due. Returns the count.
fn settle(store: &mut Store, checkpointer: &mut Checkpointer) -> usize {
    let commits = std::iter::from_fn(|| {
        let sealed = store.seal()?;
        store.release(checkpointer.checkpoint(sealed).unwrap());
        while store.recycle_dead(1000) {}
        Some(())
    });
    commits.take(100).count()
}

#[test]
fn idle_pool_frees_dead_blocks_once_unpinned() {
    let (_, mut store, mut checkpointer) = pool();
    fill(&mut store, b'v');
    settle(&mut store, &mut checkpointer);
    let pin = store.pin_checkpoint().0;
    (0..4000).for_each(|n| assert!(store.remove(Db(0), &store.key(&name(n))).unwrap()));
    assert!(settle(&mut store, &mut checkpointer) < 5);
    assert!(store.usage().used_bytes > 4000 * 16_000, "it is seen");
    drop(pin);
    assert!(settle(&mut store, &mut checkpointer) < 5);
    assert!(store.usage().used_bytes < 1 << 20, "{:?}", store.usage());
}

#[test]
fn checkpoint_raises_the_ceiling_early() {
    for ahead in [0, 1, EPOCHS_AHEAD / 2 - 1, EPOCHS_AHEAD / 2] {
        let (mem, mut store, mut checkpointer) = pool();
        write(&mut store, &mut checkpointer, b"a");
        // Force the epoch close to the ceiling.
        store.heap.epoch = store.committed.ceiling - ahead;
        store.heap.mem.set_current_epoch(store.heap.epoch);
        write(&mut store, &mut checkpointer, b"b");
        assert!(store.committed.ceiling >= store.committed.epoch + EPOCHS_AHEAD / 2);
        drop((store, checkpointer));
        assert_reopens(mem, &[b"a", b"b"]);
    }
}

#[test]
fn no_epoch_above_the_ceiling_is_checkpointed() {
    for beyond in [1, 5, EPOCHS_AHEAD] {
        let (mem, mut store, mut checkpointer) = pool();
        write(&mut store, &mut checkpointer, b"a");
        store.heap.epoch = store.committed.ceiling + beyond;
        store.heap.mem.set_current_epoch(store.heap.epoch);
        store.put(Db(0), &store.key(b"b"), META, b"value").unwrap();
        let refused = checkpointer.checkpoint(store.seal().unwrap()).err().expect("a refusal");
        assert!(refused.to_string().contains("restart the node"), "{refused}");
        drop((store, checkpointer));
        assert_reopens(mem, &[b"a"]);
    }
}

/// Returns both stored record copies of every slab.
fn records(mem: &Mem, extents: u64) -> Vec<[Vec<u8>; 2]> {
    let copy = |slab, copy| mem.bytes(record_at(slab, copy), RECORD).unwrap().to_vec();
    (0..extents * SLABS_PER_EXTENT).map(|slab| [copy(slab, 0), copy(slab, 1)]).collect()
}

fn epoch_of(copy: &[u8]) -> u64 {
    u64::from_le_bytes(copy[record::EPOCH..record::EPOCH + 8].try_into().unwrap())
}

fn name(n: u32) -> Vec<u8> {
    format!("{{tag}}key:{n}").into_bytes()
}

/// Writes to most of the pool.
fn fill(store: &mut Store, byte: u8) {
    for n in 0..4000 {
        store.put(Db(0), &store.key(&name(n)), META, &[byte; 16_000]).unwrap();
    }
}

/// Fills and empties a pool, then drops its tail extents before any superblock records that.
/// Returns the superblocks' extent count.
fn fill_and_drop_tail(store: &mut Store, checkpointer: &mut Checkpointer) -> u64 {
    fill(store, b'v');
    write(store, checkpointer, b"a");
    for n in 0..4000 {
        assert!(store.remove(Db(0), &store.key(&name(n))).unwrap());
    }
    let extents = store.heap.alloc.extents();
    let mut pass = Compaction::default();
    let cuts = (0..100).any(|_| {
        while store.compact(&mut pass, 1000, true).unwrap() == CompactionProgress::More {}
        // Wait until over half of the extents are dropped, so that they include some that held
        // data.
        let is_cut = store.heap.alloc.extents() < extents / 2;
        if !is_cut {
            write(store, checkpointer, b"a");
            while store.reclaim(1000).unwrap() {}
            while store.recycle_dead(1000) {}
        }
        is_cut
    });
    assert!(cuts, "little is let go of");
    store.heap.alloc.counted_extents
}

/// Extents are dropped and restored before any checkpoint. A crash then persists writes to the
/// newer record copies but not to the older ones.
#[test]
fn regrowth_within_an_epoch_does_not_revive_old_bitmaps() {
    let (mem, mut store, mut checkpointer) = pool();
    let extents = fill_and_drop_tail(&mut store, &mut checkpointer);
    let before = records(&mem, extents);
    fill(&mut store, b'w');
    assert!(store.heap.alloc.extents() >= extents);
    for (slab, copies) in (0..).zip(&before) {
        let older = usize::from(epoch_of(&copies[1]) < epoch_of(&copies[0]));
        mem.store(record_at(slab, older as u64), &copies[older]).unwrap();
    }
    let committed = checkpointed_epochs(&store.committed);
    let found = (0..extents * SLABS_PER_EXTENT).map(|slab| read(&mem, slab, &committed).unwrap());
    let full = found.flatten().filter(|record| record.bits.iter().any(|word| *word != 0)).count();
    assert!(full < 32, "{full} slabs are full again");
    drop((store, checkpointer));
    assert_reopens(mem, &[b"a"]);
}

/// Simulates a kill after retained blocks were counted but before they were added to a dead list.
/// The counter must still return to zero when the last snapshot is dropped.
#[test]
fn retained_bytes_reset_when_no_snapshot_is_left() {
    let (mem, mut store, mut checkpointer) = pool();
    write(&mut store, &mut checkpointer, b"a");
    store.take_snapshot(b"s", 0).unwrap();
    store.heap.alloc.set_retained_bytes(640_000);
    write(&mut store, &mut checkpointer, b"b");
    drop((store, checkpointer));
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    write(&mut store, &mut checkpointer, b"c");
    assert!(store.usage().kept_bytes >= 640_000, "a snapshot may see it");
    store.drop_snapshot(b"s").unwrap();
    while store.reclaim(100).unwrap() {}
    write(&mut store, &mut checkpointer, b"d");
    assert_eq!(store.usage().kept_bytes, 0);
    drop((store, checkpointer));
    let (store, ..) = Store::open(mem.clone(), &OPTIONS).unwrap();
    assert_eq!(store.usage().kept_bytes, 0);
    drop(store);
    assert_reopens(mem, &[b"a", b"b", b"c", b"d"]);
}

/// On DAX, space is allocated by writing zeros. Regrowing must not zero existing slab records, or a
/// power loss could leave only a record's older copy.
#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "DAX is only for x86-64")]
fn restored_extents_keep_their_records() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = dir.path().join("a.pool");
    let media = FileMedia::open_as_dax(&path, 4 * OPTIONS.capacity_bytes).unwrap().unwrap();
    let mem = Arc::new(Mem::new(Box::new(media)));
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    let extents = fill_and_drop_tail(&mut store, &mut checkpointer);
    let before = records(&mem, extents);
    let at_the_end = &before[before.len() / 2..];
    assert!(at_the_end.iter().flatten().filter(|copy| epoch_of(copy) > 0).count() > 100);
    fill(&mut store, b'w');
    assert!(store.heap.alloc.extents() >= extents);
    assert!(records(&mem, extents) == before, "no commit has come since");
    write(&mut store, &mut checkpointer, b"b");
    drop((store, checkpointer));
    assert_reopens(mem, &[b"a", b"b"]);
}

#[test]
fn deleted_data_is_excess_ram_on_a_full_node_until_it_is_freed() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let (mut store, mut checkpointer, _) =
        Store::open_file(&dir.path().join("pool"), &OPTIONS).unwrap();
    store.set_memory_sharing(MemorySharing::Low);
    let names: Vec<_> = (0..2000).map(u32::to_be_bytes).collect();
    for name in &names {
        let key = store.key(name);
        store.put(Db(0), &key, META, &[7; 1000]).unwrap();
    }
    settle(&mut store, &mut checkpointer);
    assert!(!store.holds_excess_ram(), "all data is live");
    for name in &names {
        let key = store.key(name);
        assert!(store.remove(Db(0), &key).unwrap());
    }
    for sharing in [MemorySharing::Exclusive, MemorySharing::Shared, MemorySharing::Low] {
        store.set_memory_sharing(sharing);
        assert_eq!(store.holds_excess_ram(), sharing == MemorySharing::Low, "{sharing:?}");
    }
    settle(&mut store, &mut checkpointer);
    let mut pass = Compaction::default();
    for _ in 0..1000 {
        if pass.is_running() || store.should_compact(false) {
            store.compact(&mut pass, 1000, false).unwrap();
            settle(&mut store, &mut checkpointer);
        }
    }
    assert!(!store.holds_excess_ram(), "{:?}", store.usage());
}

#[test]
fn a_sparse_pool_is_received_sparse() {
    use std::os::unix::fs::MetadataExt;

    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let (mut store, mut checkpointer, _) =
        Store::open_file(&dir.path().join("pool"), &OPTIONS).unwrap();
    store.features |= pool::FULL_LIMIT | pool::ENGINE_V4 | pool::ENGINE_V5;
    store.set_memory_sharing(MemorySharing::Shared);
    for n in 0..400 {
        store.put(Db(0), &store.key(&name(n)), META, &[7; 16_000]).unwrap();
    }
    settle(&mut store, &mut checkpointer);
    (0..380).for_each(|n| assert!(store.remove(Db(0), &store.key(&name(n))).unwrap()));
    settle(&mut store, &mut checkpointer);
    let (export, path) = (store.export(), dir.path().join("incoming"));
    assert!(export.space_bytes() < export.head().pool_bytes() / 2);
    // The superblocks take less than a slab.
    let max_bytes = export.space_bytes() + pool::SLAB;
    let allocated_bytes = || path.metadata().unwrap().blocks() * 512;
    // Neither a resume nor too small a reservation may lose data.
    for (space_bytes, resumes) in
        [(export.space_bytes(), false), (export.space_bytes(), true), (0, false)]
    {
        let head = export.head().clone().sparse(space_bytes);
        let mut import = Import::begin(&path, head.clone(), &OPTIONS).unwrap();
        assert!(allocated_bytes() >= space_bytes, "the space is reserved");
        for number in 0..head.chunks() {
            import.put(number, &export.chunk(&store, number).unwrap().unwrap()).unwrap();
            assert!(allocated_bytes() <= max_bytes, "after chunk {number}");
            if resumes {
                drop(import);
                import = Import::resume(&path, head.clone(), &OPTIONS).unwrap();
            }
        }
        import.finish(&mut |_, _| {}).unwrap();
        assert!(allocated_bytes() <= max_bytes);
        let (received, ..) = Store::open_file(&path, &OPTIONS).unwrap();
        assert!(received.has_holes(1));
        assert_eq!(received.len(Db(0)), 20);
    }
}
