use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::heap::testing::{Rng, seeds};
use crate::media::HeapMedia;
use crate::{Encoding, Meta, PoolOptions, Store, Type};

type Model = BTreeMap<Vec<u8>, Option<u64>>;

fn assert_found(view: View<'_>, db: Db, model: &Model, upto_ms: u64) {
    let mut wanted = Vec::from_iter(model.values().flatten().copied().filter(|ms| *ms <= upto_ms));
    wanted.sort_unstable();
    let ms = |found: Result<Record<'_>>| found.unwrap().deadline_ms().unwrap();
    let ticks = |all: &[u64]| Vec::from_iter(all.iter().map(|ms| ms / 64));
    let in_order = Vec::from_iter(view.by_expiry(db, upto_ms).map(ms));
    assert_eq!(ticks(&in_order), ticks(&wanted));
    assert!(wanted.len() > SORTED_KEYS_MAX / 2 || in_order == wanted);
    let first_ms = model.values().flatten().min().map(|ms| ms / 64);
    assert_eq!(view.first_expiry_ms(db).unwrap().map(|ms| ms / 64), first_ms);

    // A search that is repeatedly stopped and resumed misses no key.
    let (mut seen, mut next) = (std::collections::BTreeSet::new(), Some(0));
    while let Some(cursor) = next {
        let mut count = 0;
        let search = view.unlisted((db, cursor), upto_ms, &mut |found| {
            seen.insert(found.unwrap().offset());
            count += 1;
            count < 30
        });
        next = search.break_value();
    }
    assert_eq!(seen.len() as u64 + view.listed(db, upto_ms).unwrap(), wanted.len() as u64);
}

/// Tries grow and shrink both during and after their keys' removal from the expiry tree.
#[test]
fn expiry_search_works_across_the_engine_v4_switch() {
    for seed in seeds(6) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, mut model) = (Rng(seed), Model::new());
        let (db, tags) = [(Db(0), 3), (Db(1), 500), (Db(42), 1)][seed as usize % 3];
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(64 << 20))));
        let options =
            PoolOptions { capacity_bytes: 56 << 20, new_hash_key: [seed, 1], new_uuid: [1; 16] };
        let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        let mut pinned = None;
        for round in 0..24 {
            if round == 3 {
                store.enable_engine_v4();
            }
            for _ in 0..2000 {
                let number = rng.below(3000);
                let name = format!("{{{}}}{number}", number % tags).into_bytes();
                let key = store.key(&name);
                let deadline_ms =
                    (rng.below(4) > 0).then(|| 1 + rng.below(20_000 << (seed / 3 % 2 * 20)));
                match rng.below(if round % 12 < 6 { 5 } else { 60 }) {
                    0 | 1 => {
                        let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms };
                        store.put(db, &key, meta, b"value").unwrap();
                        model.insert(name, deadline_ms);
                    }
                    2 => {
                        store.set_expiry(db, &key, deadline_ms).unwrap();
                        model.entry(name).and_modify(|ms| *ms = deadline_ms);
                    }
                    3 => drop(store.unlist(db, &key).unwrap()),
                    4 if db == Db(1) => {
                        store.drop_slot(db, key.slot).unwrap();
                        model.retain(|other, _| cairn_protocol::slot::slot_of(other) != key.slot);
                    }
                    _ => assert_eq!(store.remove(db, &key).unwrap(), model.remove(&name).is_some()),
                }
            }
            assert_found(store.view(), db, &model, rng.below(20_000));
            assert_found(store.view(), db, &model, u64::MAX);
            if let Some((pin, model)) = pinned.replace((store.pin(), model.clone())) {
                assert_found(pin.view(), db, &model, u64::MAX);
            }
            let published = checkpointer.checkpoint(store.seal().unwrap()).unwrap();
            store.release(published);
            let report = crate::check::check(mem.clone(), true, &mut |_, _| {}).unwrap();
            assert!(report.is_clean(), "round {round}: {report:?}");
        }
        assert!(!store.view().may_list(db));
    }
}
