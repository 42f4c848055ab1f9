//! Speculative execution within random histories.

use super::*;

/// Runs random speculative writes and undoes them, asserting that no trace remains. Returns any pin
/// taken meanwhile, with its expected content.
pub fn speculate_and_undo(
    store: &mut Store,
    model: &Content,
    rng: &mut Rng,
    universe: u64,
) -> Option<(Pin, Content)> {
    let may_pause = rng.below(3) == 0;
    store.begin_speculation(may_pause);
    // Measure after the speculation begins: branch mode ends the current generation, which may
    // update the snapshot catalog.
    let before = store.usage();
    let epoch = store.epoch().0 - u64::from(!store.may_keep_speculation());
    let mut tried = model.clone();
    let mut held = None;
    for _ in 0..rng.below(40) {
        step(store, &mut tried, rng, universe);
        if may_pause && rng.below(20) == 0 {
            store.pause_speculation();
            assert!(store.seal().is_none());
            assert!(content(store.view()) == *model, "readers see what was there before");
            held = Some((store.pin(), model.clone()));
            store.resume_speculation();
        }
    }
    if rng.below(8) == 0 {
        assert!(content(store.view()) == tried);
    }
    store.undo_speculation().unwrap();
    let after = store.usage();
    assert_eq!(store.epoch().0, epoch);
    assert_eq!((after.live_bytes, after.kept_bytes), (before.live_bytes, before.kept_bytes));
    // Older dead blocks may have been freed.
    assert!(after.dead_bytes <= before.dead_bytes, "{before:?} {after:?}");
    if rng.below(8) == 0 {
        assert!(content(store.view()) == *model);
    }
    held
}

#[test]
fn in_place_speculation_leaves_no_trace() {
    leaves_no_trace(CAPACITY, true);
}

#[test]
fn branch_speculation_leaves_no_trace() {
    leaves_no_trace(5 << 20, false);
}

fn leaves_no_trace(capacity_bytes: u64, is_in_place: bool) {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY))));
    let options = PoolOptions { capacity_bytes, ..OPTIONS };
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
    let put = |store: &mut Store, name: &[u8], value: &[u8]| {
        store.put(Db(0), &store.key(name), TEXT, value).unwrap();
        store.epoch_load().0
    };
    put(&mut store, b"old", b"1");
    checkpoint(&mut store, &mut checkpointer);
    put(&mut store, b"new", b"1");
    let events = put(&mut store, b"old", b"2");
    assert_eq!(put(&mut store, b"old", b"3"), events, "it is changed in place");
    let used_bytes = store.usage().used_bytes;
    for round in 0..3 {
        store.begin_speculation(false);
        assert_eq!(store.may_keep_speculation(), is_in_place);
        put(&mut store, b"new", b"2");
        // Use new size classes, whose slabs must be released too.
        for len in [10, 300, 3000] {
            assert!(put(&mut store, b"old", &vec![round; len]) > 0, "it is copied");
            put(&mut store, format!("{len}").as_bytes(), &vec![7; 3 * len]);
        }
        store.drop_db(Db(0)).unwrap();
        assert_eq!(store.len(Db(0)), 0);
        store.undo_speculation().unwrap();
        assert_eq!((store.len(Db(0)), store.epoch_load().0), (2, events));
        assert_eq!(store.usage().used_bytes, used_bytes);
        let new = store.get(Db(0), &store.key(b"new")).unwrap().unwrap();
        assert_eq!(new.value().as_inline(), Some(&b"1"[..]));
        assert_eq!(put(&mut store, b"old", b"4"), events, "it is changed in place again");
    }
    // Undo without a speculation is a no-op.
    store.undo_speculation().unwrap();
    checkpoint(&mut store, &mut checkpointer);
    // The checkpointer must see the slabs' correct classes.
    for len in [10, 300, 3000] {
        put(&mut store, format!("{len}").as_bytes(), &vec![7; len]);
    }
    checkpoint(&mut store, &mut checkpointer);
    assert_consistent(&mem);
}

#[test]
fn speculation_cost_is_proportional_to_its_writes() {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY))));
    let (mut store, _checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
    let events = |store: &mut Store| {
        store.begin_speculation(true);
        store.put(Db(0), &store.key(b"key:1"), TEXT, b"changed").unwrap();
        let events = store.epoch_load().0;
        store.undo_speculation().unwrap();
        events
    };
    let mut fill = |keys: std::ops::Range<u32>| {
        for i in keys {
            store.put(Db(0), &store.key(format!("key:{i}").as_bytes()), TEXT, &[1; 100]).unwrap();
        }
        events(&mut store)
    };
    let (few, many) = (fill(0..1000), fill(1000..50_000));
    assert!(few > 0 && many < 2 * few, "{few} blocks of 1000 keys, {many} of 50,000");
}
