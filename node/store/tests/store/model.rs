//! Random histories against std's maps, with checkpoints, crashes and reopens among the operations.
//!
//! `CAIRN_SEEDS=N` runs N seeds, `CAIRN_SEED=S` replays one.

use crate::common::{Rng, assert_consistent, seeds};
use cairn_store::check::check;
use cairn_store::layout::pool::SLABS_PER_EXTENT;
use cairn_store::media::{CrashMedia, Granularity, HeapMedia};
use cairn_store::persist::Mem;
use cairn_store::{
    Bound, Checkpointer, Compaction, Db, DurableEpoch, Encoding, Meta, Pin, PoolOptions, Record,
    SnapshotOutcome, Store, StoreError, Tree, Type, View,
};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

mod databases;
mod speculation;
mod streams;
mod transfer;

const CAPACITY: u64 = 64 << 20;
const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };

/// A key's value in the model.
#[derive(Debug, Clone, PartialEq)]
enum ModelValue {
    Text(Vec<u8>),
    Members(BTreeMap<Vec<u8>, Vec<u8>>),
    Ranked(BTreeMap<Vec<u8>, i64>),
    List(Vec<Vec<u8>>),
    Stream(streams::StreamModel),
}

impl ModelValue {
    fn text(&mut self) -> &mut Vec<u8> {
        match self {
            ModelValue::Text(text) => text,
            _ => panic!("a collection where a string should be"),
        }
    }

    fn is_text(&self) -> bool {
        matches!(self, ModelValue::Text(_))
    }
}

impl Default for ModelValue {
    fn default() -> ModelValue {
        ModelValue::Text(Vec::new())
    }
}

type Content = BTreeMap<(u64, Vec<u8>), (ModelValue, Option<u64>)>;

/// Reads a stored value into the model's form.
fn read_value<'a>(view: &View<'a>, record: &Record<'a>) -> ModelValue {
    let Some(tree) = view.tree(record) else {
        return ModelValue::Text(record.value().to_vec().unwrap());
    };
    if record.ty() == Type::ZSet {
        return ModelValue::Ranked(read_zset(&tree));
    }
    if record.ty() == Type::List {
        return ModelValue::List(elements(&tree));
    }
    if record.ty() == Type::Stream {
        return ModelValue::Stream(streams::read_stream(&tree));
    }
    let mut members = BTreeMap::new();
    tree.for_each(&mut |member| {
        let value = member.value().to_vec()?;
        let again = tree.member(&member.key()?)?.map(|found| found.value().to_vec().unwrap());
        assert_eq!(again.as_ref(), Some(&value));
        assert!(members.insert(member.key()?.into_owned(), value).is_none());
        Ok(true)
    })
    .unwrap();
    assert_eq!(tree.len(), members.len() as u64);
    ModelValue::Members(members)
}

/// Reads a sorted set's members, asserting their order.
fn read_zset(tree: &Tree<'_>) -> BTreeMap<Vec<u8>, i64> {
    let (mut members, mut order) = (BTreeMap::new(), Vec::new());
    tree.visit_by_rank(0, false, &mut |name, score| {
        assert_eq!(tree.rank_of(score, name)?, Some(order.len() as u64));
        members.insert(name.to_vec(), score as i64);
        order.push((score as i64, name.to_vec()));
        Ok(true)
    })
    .unwrap();
    assert!(order.is_sorted());
    assert_eq!((tree.len(), order.len()), (members.len() as u64, members.len()));
    members
}

/// Reads a list's elements, asserting that both directions agree.
fn elements(tree: &Tree<'_>) -> Vec<Vec<u8>> {
    let mut both = [false, true].map(|reverse| {
        let mut elements = Vec::new();
        let from = if reverse { u64::MAX } else { 0 };
        tree.elements(from, reverse, &mut |element| {
            elements.push(element.to_vec()?);
            Ok(true)
        })
        .unwrap();
        elements
    });
    both[1].reverse();
    assert!(both[0] == both[1]);
    assert_eq!(tree.len(), both[0].len() as u64);
    std::mem::take(&mut both[0])
}

fn content(view: View<'_>) -> Content {
    let mut out = Content::new();
    for Db(db) in databases::DATABASES.into_iter().flat_map(|db| [db, db.derived()]) {
        let mut sampled = Vec::new();
        sampled.extend(view.sample(Db(db), 0).unwrap().map(|it| it.key().unwrap().into_owned()));
        assert_eq!(sampled.is_empty(), view.len(Db(db)) == 0);
        let mut cursor = 0;
        loop {
            cursor = view
                .scan(Db(db), cursor, &mut |record| {
                    let value = (read_value(&view, record), record.deadline_ms());
                    let old = out.insert((db, record.key()?.into_owned()), value);
                    assert!(old.is_none(), "a quiet scan shows a key once");
                    Ok(db % 2 == 0)
                })
                .unwrap();
            if cursor == 0 {
                break;
            }
        }
        assert!(sampled.into_iter().all(|key| out.contains_key(&(db, key))));
    }
    out
}

/// A name that does not fit in a blob. All such names share a prefix.
fn long_name(n: u64) -> Vec<u8> {
    let len = [15_001, 16_368, 16_369, 40_000][n as usize % 4];
    let mut name = vec![b'x'; len];
    name.splice(len - 8.., n.to_be_bytes());
    name
}

fn key_name(rng: &mut Rng, universe: u64) -> Vec<u8> {
    let n = rng.below(universe);
    match n % 7 {
        _ if n % 30 == 17 => long_name(n),
        // One slot, so that its trie grows deep.
        0 => format!("{{tag}}{n}").into_bytes(),
        1 => format!("{n}").repeat(80).into_bytes(),
        _ => format!("key:{n}").into_bytes(),
    }
}

fn value(rng: &mut Rng) -> Vec<u8> {
    let len = match rng.below(20) {
        0 => 0,
        1..=12 => rng.below(200),
        13..=17 => rng.below(3000),
        18 => 16_000 + rng.below(800),
        _ => rng.below(60_000),
    };
    let byte = rng.next() as u8;
    (0..len).map(|i| byte.wrapping_add(i as u8)).collect()
}

fn random_expiry(rng: &mut Rng) -> Option<u64> {
    (rng.below(3) == 0).then(|| 1_000 + rng.below(50))
}

const TEXT: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

const ZSET: Meta = Meta { ty: Type::ZSet, encoding: Encoding::Skiplist, deadline_ms: None };
const LIST: Meta = Meta { ty: Type::List, encoding: Encoding::Quicklist, deadline_ms: None };
const HASH: Meta = Meta { ty: Type::Hash, encoding: Encoding::Hashtable, deadline_ms: None };

fn is_text(model: &Content, at: &(u64, Vec<u8>)) -> bool {
    model.get(at).is_none_or(|(kept, _)| kept.is_text())
}

fn member(rng: &mut Rng) -> Vec<u8> {
    match rng.below(60) {
        0 => long_name(rng.below(20)),
        1..=5 => format!("{}", rng.below(40)).repeat(300).into_bytes(),
        _ => format!("member:{}", rng.below(400)).into_bytes(),
    }
}

/// Builds a collection, which is sometimes empty or aborted.
fn build(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let deadline_ms = random_expiry(rng);
    let mut members = BTreeMap::new();
    for _ in 0..[0, 3, 20, 200][rng.below(4) as usize] {
        members.insert(member(rng), value(rng));
    }
    let give_up = rng.below(5) == 0;
    let key = store.key(&at.1);
    let done = store.build(Db(at.0), &key, Meta { deadline_ms, ..HASH }, |edit| {
        for (name, value) in &members {
            assert!(edit.put(name, value)?);
        }
        if give_up { Err(StoreError::Full) } else { Ok(()) }
    });
    assert_eq!(done.is_err(), give_up);
    if give_up {
        return;
    }
    if members.is_empty() {
        model.remove(&at);
    } else {
        model.insert(at, (ModelValue::Members(members), deadline_ms));
    }
}

/// Changes a collection member by member.
fn edit(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let key = store.key(&at.1);
    let members = match model.get_mut(&at) {
        Some((ModelValue::Members(members), _)) => Some(members),
        _ => None,
    };
    let is_collection = members.is_some();
    let mut empty = false;
    let done = store.edit(Db(at.0), &key, |edit| -> Result<(), StoreError> {
        let members = members.expect("the model has the collection too");
        for _ in 0..rng.below(30) {
            let name = member(rng);
            if rng.below(3) == 0 {
                let value = value(rng);
                assert_eq!(edit.put(&name, &value)?, members.insert(name, value).is_none());
            } else {
                assert_eq!(edit.remove(&name)?, members.remove(&name).is_some());
            }
            assert_eq!(edit.tree()?.len(), members.len() as u64);
        }
        let drawn = edit.tree()?.random(rng.next())?;
        assert_eq!(drawn.is_none(), members.is_empty());
        assert!(drawn.is_none_or(|drawn| members.contains_key(&*drawn.key().unwrap())));
        empty = members.is_empty();
        Ok(())
    });
    assert_eq!(done.unwrap().is_some(), is_collection);
    if empty {
        model.remove(&at);
    }
}

/// Stores a random sorted set at a key.
fn build_zset(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let deadline_ms = random_expiry(rng);
    let mut members = BTreeMap::new();
    for _ in 0..[3, 20, 200][rng.below(3) as usize] {
        members.insert(member(rng), rng.below(9) as i64 - 4);
    }
    let key = store.key(&at.1);
    let done = store.build(Db(at.0), &key, Meta { deadline_ms, ..ZSET }, |edit| {
        members.iter().try_for_each(|(name, &score)| {
            assert_eq!(edit.zset_put(name, score as f64)?, None);
            Ok::<(), StoreError>(())
        })
    });
    done.unwrap();
    model.insert(at, (ModelValue::Ranked(members), deadline_ms));
}

/// Changes a sorted set member by member.
fn edit_zset(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let key = store.key(&at.1);
    let Some((ModelValue::Ranked(members), _)) = model.get_mut(&at) else { return };
    let adding = 1 + rng.below(3);
    let done = store.edit(Db(at.0), &key, |edit| -> Result<(), StoreError> {
        for _ in 0..rng.below(30) {
            let (name, score) = (member(rng), rng.below(9) as i64 - 4);
            let (was, old) = if rng.below(4) < adding {
                (edit.zset_put(&name, score as f64)?, members.insert(name, score))
            } else {
                (edit.zset_remove(&name)?, members.remove(&name))
            };
            assert_eq!(was.map(|score| score as i64), old);
            assert_eq!(edit.len(), members.len() as u64);
            let below = edit.tree()?.count_below(Bound::BeforeScore(score as f64))?;
            assert_eq!(below, members.values().filter(|&&s| s < score).count() as u64);
        }
        Ok(())
    });
    assert!(done.unwrap().is_some());
    if members.is_empty() {
        model.remove(&at);
    }
}

/// Stores a random list at a key.
fn build_list(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let deadline_ms = random_expiry(rng);
    let mut elements = Vec::new();
    for _ in 0..[3, 20, 200][rng.below(3) as usize] {
        elements.push(value(rng));
    }
    let key = store.key(&at.1);
    let done = store.build(Db(at.0), &key, Meta { deadline_ms, ..LIST }, |edit| {
        elements.iter().try_for_each(|element| edit.list_push_back(element))
    });
    done.unwrap();
    model.insert(at, (ModelValue::List(elements), deadline_ms));
}

/// Edits a list, usually one element at a time and occasionally in bulk.
fn edit_list(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let key = store.key(&at.1);
    let Some((ModelValue::List(elements), _)) = model.get_mut(&at) else { return };
    let done = store.edit(Db(at.0), &key, |edit| -> Result<(), StoreError> {
        for _ in 0..rng.below(20) {
            let index = rng.below(elements.len() as u64 + 1);
            let place = index as usize;
            match rng.below(20) {
                0..=8 => {
                    let value = value(rng);
                    edit.list_insert(index, &value)?;
                    elements.insert(place, value);
                }
                9..=11 => {
                    let value = value(rng);
                    assert_eq!(edit.list_set(index, &value)?, place < elements.len());
                    if let Some(element) = elements.get_mut(place) {
                        *element = value;
                    }
                }
                12 => {
                    let each: Vec<u64> =
                        (index..elements.len() as u64).filter(|_| rng.below(2) == 0).collect();
                    edit.list_remove_each(&each)?;
                    each.iter().rev().for_each(|&index| drop(elements.remove(index as usize)));
                }
                13 if rng.below(8) == 0 => {
                    edit.list_remove(index, u64::MAX)?;
                    elements.truncate(place);
                }
                14 if rng.below(8) == 0 => {
                    edit.list_remove(0, index)?;
                    elements.drain(..place);
                }
                _ => {
                    let count = rng.below(3).min(elements.len() as u64 - index);
                    edit.list_remove(index, count)?;
                    elements.drain(place..place + count as usize);
                }
            }
            assert_eq!(edit.len(), elements.len() as u64);
        }
        Ok(())
    });
    assert!(done.unwrap().is_some());
    if elements.is_empty() {
        model.remove(&at);
    }
}

/// Picks a database or its derived data.
fn any_db(rng: &mut Rng) -> u64 {
    let db = databases::any(rng);
    if rng.below(5) == 0 { db.derived().0 } else { db.0 }
}

/// Applies one random operation to the store and the model.
fn step(store: &mut Store, model: &mut Content, rng: &mut Rng, universe: u64) {
    // Enables long names.
    store.enable_full_limit();
    let db = any_db(rng);
    let name = key_name(rng, universe);
    let other = key_name(rng, universe);
    let (key, to) = (store.key(&name), store.key(&other));
    let at = (db, name.clone());
    match rng.below(100) {
        0..=3 => build(store, model, rng, at),
        4..=6 => build_zset(store, model, rng, at),
        7..=8 => build_list(store, model, rng, at),
        9 => streams::build(store, model, rng, at),
        10..=29 => match model.get(&at) {
            Some((ModelValue::Ranked(_), _)) => edit_zset(store, model, rng, at),
            Some((ModelValue::List(_), _)) => edit_list(store, model, rng, at),
            Some((ModelValue::Stream(_), _)) => streams::edit(store, model, rng, at),
            _ => edit(store, model, rng, at),
        },
        30..=49 => {
            let (value, deadline_ms) = (value(rng), random_expiry(rng));
            store.put(Db(db), &key, Meta { deadline_ms, ..TEXT }, &value).unwrap();
            model.insert(at, (ModelValue::Text(value), deadline_ms));
        }
        50..=69 => {
            let was = store.remove(Db(db), &key).unwrap();
            assert_eq!(was, model.remove(&at).is_some());
        }
        70..=74 => {
            let deadline_ms = random_expiry(rng);
            let was = store.set_expiry(Db(db), &key, deadline_ms).unwrap();
            assert_eq!(was, model.get_mut(&at).map(|v| v.1 = deadline_ms).is_some());
        }
        75..=79 if is_text(model, &at) => {
            let more = value(rng);
            let len = store.append(Db(db), &key, Encoding::Raw, &more).unwrap();
            let kept = model.entry(at).or_default().0.text();
            kept.extend_from_slice(&more);
            assert_eq!(len, kept.len() as u64);
        }
        80..=84 if is_text(model, &at) => {
            let (offset, bytes) = (rng.below(40_000), value(rng));
            store.write_at(Db(db), &key, Encoding::Raw, offset, &bytes).unwrap();
            let kept = model.entry(at).or_default().0.text();
            let end = offset as usize + bytes.len();
            kept.resize(kept.len().max(end), 0);
            kept[offset as usize..end].copy_from_slice(&bytes);
        }
        85..=88 => {
            let to_db = any_db(rng);
            let was = store.rename(Db(db), &key, Db(to_db), &to).unwrap();
            let moved = model.remove(&at);
            assert_eq!(was, moved.is_some());
            if let Some(moved) = moved {
                model.insert((to_db, other), moved);
            }
        }
        89..=91 => {
            let to_db = any_db(rng);
            if (db, &name) != (to_db, &other) {
                let was = store.copy(Db(db), &key, Db(to_db), &to).unwrap();
                let copied = model.get(&at).cloned();
                assert_eq!(was, copied.is_some());
                if let Some(copied) = copied {
                    model.insert((to_db, other), copied);
                }
            }
        }
        92 if rng.below(4) == 0 => {
            store.drop_db(Db(db)).unwrap();
            model.retain(|(d, _), _| *d != db && *d != Db(db).derived().0);
        }
        93 if !Db(db).is_derived() => {
            let b =
                Some(databases::any(rng)).filter(|b| b.is_flat() == Db(db).is_flat() && b.0 != db);
            let Some(b) = b else { return };
            store.swap_db(Db(db), b).unwrap();
            let pairs = [(Db(db), b), (Db(db).derived(), b.derived())];
            let place = |db| match pairs.iter().find(|(one, other)| *one == db || *other == db) {
                Some(&(one, other)) if one == db => other,
                Some(&(one, _)) => one,
                None => db,
            };
            let all = std::mem::take(model).into_iter();
            *model = all.map(|((db, key), value)| ((place(Db(db)).0, key), value)).collect();
        }
        97..=98 if !store.is_speculating() => databases::step(store, model, rng),
        94..=96 => {
            store.reclaim(20).unwrap();
        }
        _ => {
            let found = store.get(Db(db), &key).unwrap();
            let found = found.map(|r| (read_value(&store.view(), &r), r.deadline_ms()));
            assert_eq!(found.as_ref(), model.get(&at));
        }
    }
    assert_eq!(store.len(Db(db)), model.keys().filter(|(d, _)| *d == db).count() as u64);
}

/// Runs a few steps of exhaustive compaction, starting a pass if needed.
fn compact(store: &mut Store, pass: &mut Compaction, rng: &mut Rng) {
    let budget = 1 + rng.below(200) as usize;
    for _ in 0..rng.below(40) {
        store.compact(pass, budget, rng.below(2) == 0).unwrap();
    }
    store.recycle_dead(rng.below(500) as usize);
    shrink(store, rng);
    if rng.below(50) == 0 {
        store.stop_compaction(pass);
    }
}

/// Truncates part of the file's surplus, if allowed.
fn shrink(store: &mut Store, rng: &mut Rng) {
    let before = store.mem_arc().media().len();
    for _ in 0..rng.below(4) {
        store.shrink_step().unwrap();
    }
    TRUNCATED_BYTES.fetch_add(before - store.mem_arc().media().len(), Ordering::Relaxed);
}

/// Total bytes truncated by all tests here.
static TRUNCATED_BYTES: AtomicU64 = AtomicU64::new(0);

fn checkpoint(store: &mut Store, checkpointer: &mut Checkpointer) {
    if let Some(sealed) = store.seal() {
        let published = checkpointer.checkpoint(sealed).unwrap();
        release(store, published);
    }
}

/// Releases a checkpoint and scrubs the pool. No block may look corrupt, including dead ones still
/// visible to pins or the fallback root.
fn release(store: &mut Store, published: DurableEpoch) {
    store.release(published);
    for extent in 0..store.extents() {
        for within in 0..SLABS_PER_EXTENT {
            let found = store.scrub(extent, within);
            assert_eq!(found.damaged, 0, "slab {within} of extent {extent}: {found:?}");
        }
    }
}

fn assert_next_expired(store: &Store, model: &Content) {
    let earliest =
        model.iter().filter(|((db, _), _)| !Db(*db).is_in_table()).filter_map(|(_, v)| v.1).min();
    let found = store.next_expired(u64::MAX).unwrap();
    assert_eq!(earliest.is_some(), found.is_some());
    if let Some((db, key)) = found {
        assert_eq!(model[&(db.0, key)].1, earliest);
    }
}

/// Checks random operations, interleaved with crashes and reopens, against std's maps.
// Promise: reference/guarantees.md#durability
#[test]
fn histories_agree_with_a_map_and_survive_crashes() {
    for seed in seeds(12) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed);
        let granularity =
            if seed.is_multiple_of(2) { Granularity::Page } else { Granularity::CacheLine };
        let media = Arc::new(CrashMedia::new(CAPACITY, granularity, seed));
        let mut mem = Arc::new(Mem::new(Box::new(media.clone())));
        let mut current = media;
        let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
        let (mut model, mut committed) = (Content::new(), Content::new());
        let mut pass = Compaction::exhaustive();
        let mut held = None;
        let universe = [30, 300, 3000][rng.below(3) as usize];
        for _ in 0..rng.below(1500) {
            match rng.below(200) {
                0..=5 => {
                    checkpoint(&mut store, &mut checkpointer);
                    committed = model.clone();
                    if std::env::var_os("CAIRN_SEED").is_some() {
                        assert_consistent(&mem);
                    }
                }
                6 => {
                    drop(store.pin());
                }
                29 if !seed.is_multiple_of(3) => {
                    match seed % 3 {
                        1 => store.enable_engine_v4(),
                        _ => store.enable_engine_v5(),
                    }
                    for (db, name) in model.keys().filter(|_| rng.below(2) == 0) {
                        store.unlist(Db(*db), &store.key(name)).unwrap();
                    }
                }
                30 => assert_next_expired(&store, &model),
                9..=20 => compact(&mut store, &mut pass, &mut rng),
                21..=26 => {
                    assert_pin_unchanged(held.take());
                    held = speculation::speculate_and_undo(&mut store, &model, &mut rng, universe);
                }
                27..=28 => {
                    assert_pin_unchanged(held.take());
                    held = rng.below(2).eq(&0).then(|| (store.pin(), model.clone()));
                    step(&mut store, &mut model, &mut rng, universe);
                    store.rewind().unwrap();
                    model = committed.clone();
                    assert!(content(store.view()) == model, "a rewind leaves the last epoch");
                }
                7..=8 => {
                    assert_pin_unchanged(held.take());
                    let image = current.crash();
                    current =
                        Arc::new(CrashMedia::from_image(&image, CAPACITY, granularity, rng.next()));
                    mem = Arc::new(Mem::new(Box::new(current.clone())));
                    (store, checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
                    pass = Compaction::exhaustive();
                    if rng.below(2) == 0 {
                        checkpointer.sweep(2).unwrap();
                    }
                    model = committed.clone();
                    assert!(content(store.view()) == model, "a crash leaves the committed state");
                }
                _ => step(&mut store, &mut model, &mut rng, universe),
            }
        }
        assert_pin_unchanged(held);
        assert_next_expired(&store, &model);
        assert!(content(store.view()) == model);
        checkpoint(&mut store, &mut checkpointer);
        let report = check(mem, true, &mut |_, _| {}).unwrap();
        assert!(report.is_clean(), "{report:?}");
        assert_eq!(report.keys, model.len() as u64 - hidden(&model));
    }
    let cut_mib = TRUNCATED_BYTES.load(Ordering::Relaxed) >> 20;
    println!("{cut_mib} MiB were given back");
    assert!(cut_mib > 0 || seeds(12).count() < 12);
}

/// Asserts that a held pin still sees its original content.
fn assert_pin_unchanged(held: Option<(Pin, Content)>) {
    if let Some((pin, model)) = held {
        assert!(content(pin.view()) == model, "a pin keeps what it saw");
    }
}

fn hidden(model: &Content) -> u64 {
    model.keys().filter(|(db, _)| Db(*db).is_derived()).count() as u64
}

/// Opens and deep-checks a crash image, and returns its content.
fn recover(image: &[u8]) -> Result<Content, String> {
    let media = HeapMedia::with_bytes(image, CAPACITY);
    let mem = Arc::new(Mem::new(Box::new(media)));
    let (store, _, _) = Store::open(mem.clone(), &OPTIONS).map_err(|e| e.to_string())?;
    let report = check(mem, true, &mut |_, _| {}).map_err(|e| e.to_string())?;
    if !report.is_clean() {
        return Err(format!("{report:?}"));
    }
    Ok(content(store.view()))
}

/// Crash images at a checkpoint's persist points: all for a small one; otherwise an even sample
/// plus the last few, where the superblock is written.
#[derive(Default)]
struct Images {
    points: usize,
    stride: usize,
    sampled: Vec<Vec<u8>>,
    last: std::collections::VecDeque<Vec<u8>>,
}

impl Images {
    const SAMPLED_MAX: usize = 32;
    const LAST: usize = 8;

    fn push(&mut self, image: Vec<u8>) {
        self.stride = self.stride.max(1);
        self.last.push_back(image);
        if self.last.len() <= Self::LAST {
            return;
        }
        let image = self.last.pop_front().expect("more than none");
        if self.points.is_multiple_of(self.stride) {
            self.sampled.push(image);
        }
        self.points += 1;
        if self.sampled.len() == Self::SAMPLED_MAX {
            let mut keep = false;
            self.sampled.retain(|_| {
                keep = !keep;
                keep
            });
            self.stride *= 2;
        }
    }

    fn all(self) -> Vec<Vec<u8>> {
        self.sampled.into_iter().chain(self.last).collect()
    }
}

/// Runs checkpoints under load and checks their crash images. Returns the total and failed image
/// counts.
fn crash_at_every_persist_point(
    seed: u64,
    stop_at_first: bool,
    break_it: impl Fn(&CrashMedia),
) -> (u64, u64) {
    let mut rng = Rng(seed);
    let granularity =
        if seed.is_multiple_of(2) { Granularity::Page } else { Granularity::CacheLine };
    let media = Arc::new(CrashMedia::new(CAPACITY, granularity, seed));
    let mem = Arc::new(Mem::new(Box::new(media.clone())));
    let (mut store, mut checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
    let mut model = Content::new();
    for _ in 0..60 {
        step(&mut store, &mut model, &mut rng, 40);
    }
    checkpoint(&mut store, &mut checkpointer);
    break_it(&media);
    let (mut images, mut wrong) = (0, 0);
    let mut before = model.clone();
    let mut pass = Compaction::exhaustive();
    for _ in 0..3 {
        for _ in 0..6 {
            step(&mut store, &mut model, &mut rng, 40);
            compact(&mut store, &mut pass, &mut rng);
        }
        let Some(sealed) = store.seal() else { continue };
        // The writer works on the next epoch during this one's checkpoint.
        let after = model.clone();
        let mut next = model.clone();
        for _ in 0..4 {
            step(&mut store, &mut next, &mut rng, 40);
            compact(&mut store, &mut pass, &mut rng);
        }
        let found = Arc::new(Mutex::new(Images::default()));
        let kept = found.clone();
        media.on_persist(1, Box::new(move |image| kept.lock().unwrap().push(image.bytes)));
        let published = checkpointer.checkpoint(sealed).unwrap();
        media.stop();
        release(&mut store, published);
        let mut found = std::mem::take(&mut *found.lock().unwrap()).all();
        found.push(media.crash());
        let last = found.len() - 1;
        for (index, image) in found.iter().enumerate() {
            images += 1;
            let fine = match recover(image) {
                Ok(content) if index == last => content == after,
                Ok(content) => content == before || content == after,
                Err(_) => false,
            };
            if !fine && std::env::var_os("CAIRN_SEED").is_some() {
                println!("image {index}: {}", describe(recover(image), &before, &after));
            }
            wrong += u64::from(!fine);
            if stop_at_first && wrong > 0 {
                return (images, wrong);
            }
        }
        (before, model) = (after, next);
    }
    (images, wrong)
}

fn describe(found: Result<Content, String>, before: &Content, after: &Content) -> String {
    match found {
        Err(why) => why,
        Ok(found) => format!(
            "{} keys, {} of them as before ({}), {} as after ({})",
            found.len(),
            found.iter().filter(|(k, v)| before.get(*k) == Some(v)).count(),
            before.len(),
            found.iter().filter(|(k, v)| after.get(*k) == Some(v)).count(),
            after.len()
        ),
    }
}

/// The live data and its snapshots, oldest first.
#[derive(Clone, Default, PartialEq)]
struct History {
    live: Content,
    snapshots: Vec<(Vec<u8>, Content)>,
}

/// Reads a store's live data and snapshots.
fn history(store: &Store) -> History {
    let mut snapshots = Vec::new();
    for snapshot in store.snapshots().unwrap().into_iter().rev() {
        let pin = store.pin_snapshot(&snapshot.name).unwrap().unwrap();
        snapshots.push((snapshot.name, content(pin.view())));
    }
    History { live: content(store.view()), snapshots }
}

/// Applies one random snapshot operation to both the store and the model.
fn step_snapshots(store: &mut Store, model: &mut History, rng: &mut Rng) {
    use SnapshotOutcome::{Done, Exists, NewerSnapshots, NotFound};
    let name = format!("snapshot {}", rng.below(6)).into_bytes();
    let position = model.snapshots.iter().position(|(taken, _)| *taken == name);
    match rng.below(10) {
        0..=3 => {
            let outcome = store.take_snapshot(&name, 5).unwrap();
            assert_eq!(outcome, if position.is_some() { Exists } else { Done });
            if position.is_none() {
                model.snapshots.push((name, model.live.clone()));
            }
        }
        4..=6 => {
            let outcome = store.drop_snapshot(&name).unwrap();
            assert_eq!(outcome, if position.is_some() { Done } else { NotFound });
            position.map(|position| model.snapshots.remove(position));
        }
        _ => {
            let drop_later = rng.below(2) == 0;
            let outcome = store.roll_back(&name, drop_later).unwrap();
            let Some(position) = position else { return assert_eq!(outcome, NotFound) };
            let later = model.snapshots.len() - position - 1;
            if later > 0 && !drop_later {
                return assert_eq!(outcome, NewerSnapshots(later as u64));
            }
            assert_eq!(outcome, Done);
            model.snapshots.truncate(position + 1);
            model.live = model.snapshots[position].1.clone();
        }
    }
}

/// Random histories with crash images, every block accounted for.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
fn snapshots_come_and_go_with_rollbacks_and_crashes() {
    for seed in seeds(60) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed ^ 0x5a9);
        let media = Arc::new(CrashMedia::new(CAPACITY, Granularity::Page, seed));
        let mut mem = Arc::new(Mem::new(Box::new(media.clone())));
        let mut current = media;
        let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
        let (mut model, mut committed) = (History::default(), History::default());
        let mut pass = Compaction::exhaustive();
        let universe = [10, 100, 1000][rng.below(3) as usize];
        for _ in 0..rng.below(1000) {
            match rng.below(100) {
                0..=3 => {
                    checkpoint(&mut store, &mut checkpointer);
                    committed = model.clone();
                    if std::env::var_os("CAIRN_SEED").is_some() {
                        assert_consistent(&mem);
                    }
                }
                4 => {
                    let image = current.crash();
                    let crashed =
                        CrashMedia::from_image(&image, CAPACITY, Granularity::Page, rng.next());
                    current = Arc::new(crashed);
                    mem = Arc::new(Mem::new(Box::new(current.clone())));
                    (store, checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
                    pass = Compaction::exhaustive();
                    model = committed.clone();
                    assert!(history(&store) == model, "a crash leaves the committed state");
                }
                5..=12 => step_snapshots(&mut store, &mut model, &mut rng),
                21..=28 => compact(&mut store, &mut pass, &mut rng),
                33..=40 => databases::step(&mut store, &mut model.live, &mut rng),
                29..=32 => drop(speculation::speculate_and_undo(
                    &mut store,
                    &model.live,
                    &mut rng,
                    universe,
                )),
                13..=20 => {
                    store.reclaim(rng.below(200) as usize).unwrap();
                }
                _ => step(&mut store, &mut model.live, &mut rng, universe),
            }
        }
        assert!(history(&store) == model);
        checkpoint(&mut store, &mut checkpointer);
        assert_consistent(&mem);
        // After dropping everything, only the empty root, catalog, derived rows and table remain.
        for (name, _) in model.snapshots {
            assert_eq!(store.drop_snapshot(&name).unwrap(), SnapshotOutcome::Done);
        }
        match seed % 2 {
            0 => store.delete_all_dbs().unwrap(),
            _ => databases::DATABASES.into_iter().rev().for_each(|db| store.delete_db(db).unwrap()),
        }
        while store.reclaim(1000).unwrap() {}
        checkpoint(&mut store, &mut checkpointer);
        let report = check(mem.clone(), true, &mut |_, _| {}).unwrap();
        assert!(report.is_clean(), "{report:?}");
        assert!(report.blocks <= 4, "{report:?}");
        assert_eq!(store.usage().kept_bytes, 0);
    }
}

// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn checkpoint_is_atomic_at_every_persist_point() {
    let mut total = 0;
    for seed in seeds(2) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (images, wrong) = crash_at_every_persist_point(seed, false, |_| {});
        assert_eq!(wrong, 0, "of {images} images");
        total += images;
    }
    assert!(total > 50, "{total} images");
}

// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn a_lost_fence_or_flush_is_caught() {
    // Try the seeds known to catch a fault first.
    let caught = |break_it: fn(&CrashMedia)| {
        let mut seeds = [4, 16].into_iter().chain(5..64);
        seeds.any(|seed| crash_at_every_persist_point(seed, true, break_it).1 > 0)
    };
    assert!(caught(|media| media.skip_fence(0)), "the fence before the superblock");
    assert!(caught(|media| media.skip_fence(1)), "the fence after the superblock");
    assert!(caught(|media| media.skip_flush_every(2)), "every second flush");
    assert!(caught(|media| media.skip_flush_every(7)), "every seventh flush");
}

/// Reads at startup must neither wait for a busy disk nor modify the file.
#[test]
fn a_pool_that_is_opened_early_is_read_and_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pool");
    let text = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
    let (mut store, mut checkpointer, _) = Store::open_file(&path, &OPTIONS).unwrap();
    let key = store.key(b"key");
    store.put(Db(0), &key, text, b"value").unwrap();
    checkpoint(&mut store, &mut checkpointer);
    drop((store, checkpointer));
    let before = std::fs::read(&path).unwrap();

    let (store, mut checkpointer, _) = Store::open_file_early(&path, &OPTIONS).unwrap();
    let found = store.get(Db(0), &key).unwrap().expect("it was committed");
    assert_eq!(found.value().to_vec().unwrap(), b"value");
    assert!(!checkpointer.is_writable() && std::fs::read(&path).unwrap() == before);
    checkpointer.begin().unwrap();
    assert!(checkpointer.is_writable() && std::fs::read(&path).unwrap() != before);
}

// Promise: reference/failure-modes.md#at-startup
#[test]
fn one_corrupt_superblock_falls_back_and_two_are_an_error() {
    let media = Arc::new(CrashMedia::new(CAPACITY, Granularity::Page, 1));
    let mem = Arc::new(Mem::new(Box::new(media.clone())));
    let (mut store, mut checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
    let (mut model, mut rng) = (Content::new(), Rng(5));
    let mut states = vec![];
    for _ in 0..6 {
        for _ in 0..80 {
            step(&mut store, &mut model, &mut rng, 60);
        }
        checkpoint(&mut store, &mut checkpointer);
        states.push(model.clone());
    }
    let image = media.crash();
    let mut found = Vec::new();
    for copy in [0usize, 1 << 20] {
        let mut damaged = image.clone();
        damaged[copy + 70] ^= 1;
        found.push(recover(&damaged).unwrap());
    }
    let last_two = &states[states.len() - 2..];
    assert!(found.iter().all(|content| last_two.contains(content)));
    assert!(found[0] != found[1]);
    let mut damaged = image;
    damaged[70] ^= 1;
    damaged[(1 << 20) + 70] ^= 1;
    let error = recover(&damaged).unwrap_err();
    assert!(error.contains("both superblocks are damaged"), "{error}");
    assert!(error.contains("at byte 0"), "{error}");
}

#[test]
#[ignore = "slow"]
fn overwriting_for_ever_takes_bounded_space() {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY * 8))));
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    let mut rng = Rng(9);
    let names: Vec<_> = (0..5000).map(|i| format!("key:{i:016}").into_bytes()).collect();
    for name in &names {
        store.put(Db(0), &store.key(name), TEXT, &[1; 100]).unwrap();
    }
    checkpoint(&mut store, &mut checkpointer);
    let first = store.usage();
    for round in 0..60 {
        for _ in 0..1000 {
            let name = &names[rng.below(5000) as usize];
            store.put(Db(0), &store.key(name), TEXT, &[round; 100]).unwrap();
        }
        checkpoint(&mut store, &mut checkpointer);
    }
    let last = store.usage();
    assert_eq!(first.live_bytes, last.live_bytes);
    assert!(last.extents_bytes <= first.extents_bytes + (8 << 20), "{first:?} {last:?}");
    assert!(check(mem, true, &mut |_, _| {}).unwrap().is_clean());
}

#[test]
fn a_pin_keeps_what_it_saw() {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY * 8))));
    let (mut store, mut checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
    let names: Vec<_> = (0..500).map(|i| format!("key:{i}").into_bytes()).collect();
    for name in &names {
        store.put(Db(0), &store.key(name), TEXT, name).unwrap();
    }
    let pin = store.pin();
    for round in 0..20u8 {
        for name in &names {
            store.put(Db(0), &store.key(name), TEXT, &[round; 50]).unwrap();
        }
        checkpoint(&mut store, &mut checkpointer);
    }
    let seen = pin.view();
    for name in &names {
        let record = seen.get(Db(0), &store.key(name)).unwrap().unwrap();
        assert_eq!(record.value().as_inline().unwrap(), name);
    }
}

#[test]
fn a_full_pool_says_so_and_deletes_work() {
    let options = PoolOptions { capacity_bytes: 16 << 20, ..OPTIONS };
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY))));
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
    store.set_limit_bytes(options.capacity_bytes);
    let mut count = 0u64;
    while store.fits_limit(Store::cost(16, 1000)) {
        store.put(Db(0), &store.key(format!("{count:016}").as_bytes()), TEXT, &[7; 1000]).unwrap();
        count += 1;
        if count.is_multiple_of(500) {
            checkpoint(&mut store, &mut checkpointer);
        }
    }
    assert!(count * 1000 > 7 << 20, "{count} values of 1000 bytes fit in 16 MiB");
    for i in 0..count {
        assert!(store.remove(Db(0), &store.key(format!("{i:016}").as_bytes())).unwrap());
        if i % 500 == 0 {
            checkpoint(&mut store, &mut checkpointer);
        }
    }
    assert!(store.fits_limit(7 << 20));
    checkpoint(&mut store, &mut checkpointer);
    assert_consistent(&mem);
    assert_eq!(store.len(Db(0)), 0);
}
