//! Database forks within random histories: nested branches, rollbacks and drops, in any order.

use cairn_store::{DbInfo, Role};

use super::*;

/// Five families: 0, 1 and 2 use slot tables; 42 and 77 use a single trie. Each database is listed
/// before its snapshots and branches.
pub const DATABASES: [Db; 12] = [
    Db(0),
    Db(0).relative(16),
    Db(1),
    Db(1).relative(1),
    Db(1).relative(17),
    Db(2),
    Db(42),
    Db(42).relative(1),
    Db(42).relative(16),
    Db(42).relative(17),
    Db(42).relative(18),
    Db(77),
];

/// Picks a random database, favouring two so that they grow large.
pub fn any(rng: &mut Rng) -> Db {
    match rng.below(4) {
        0 => Db(0),
        1 => Db(42),
        _ => DATABASES[rng.below(DATABASES.len() as u64) as usize],
    }
}

fn relative_of(db: Db, rng: &mut Rng) -> Db {
    let family: Vec<Db> = DATABASES.into_iter().filter(|it| it.family() == db.family()).collect();
    family[rng.below(family.len() as u64) as usize]
}

/// Applies one random whole-database change, or diffs two databases.
pub fn step(store: &mut Store, model: &mut Content, rng: &mut Rng) {
    let one = any(rng);
    let other = relative_of(one, rng);
    match rng.below(40) {
        0..=19 if one != other => {
            if other.member() >= Db::CLASSIC && store.view().role(other).unwrap().is_none() {
                let inherited_bytes = store.view().bytes_with_derived(one);
                let facts = DbInfo { role: Role::Branch, inherited_bytes, ..DbInfo::default() };
                store.put_db_info(other, &facts).unwrap();
            }
            store.fork_db(one, other).unwrap();
            model.retain(|(db, _), _| Db(*db).of_keys() != other);
            for (from, to) in [(one, other), (one.derived(), other.derived())] {
                let keys = model.iter().filter(|((db, _), _)| *db == from.0);
                let copies = keys.map(|((_, key), value)| ((to.0, key.clone()), value.clone()));
                model.extend(copies.collect::<Vec<_>>());
            }
        }
        20..=28 => {
            let goes = |db: &Db| *db == other || other.member() == 0 && db.family() == other;
            DATABASES.into_iter().rev().filter(goes).for_each(|db| store.delete_db(db).unwrap());
            model.retain(|(db, _), _| !goes(&Db(*db).of_keys()));
        }
        29 if rng.below(3) == 0 => {
            store.delete_all_dbs().unwrap();
            model.clear();
        }
        30..=34 => compare(store, model, [one, other], 1 + rng.below(50)),
        _ => compare(store, model, [one, any(rng)], 1 + rng.below(50)),
    }
}

/// Asserts that the diff of two databases, in pages of `steps` steps, matches the model.
fn compare(store: &Store, model: &Content, [new, old]: [Db; 2], steps: u64) {
    let (view, mut cursor, mut found) = (store.view(), 0, BTreeMap::new());
    loop {
        let each: &mut cairn_store::EachDifference<'_, '_> = &mut |now, then| {
            let name = now.or(then).unwrap().key()?.into_owned();
            let pair = [now, then].map(|it| it.map(|it| (read_value(&view, it), it.deadline_ms())));
            assert!(found.insert(name, pair).is_none(), "a quiet walk shows a key once");
            Ok(found.len() % 7 > 0)
        };
        cursor = view.differences(new, (view, old), cursor, steps, each).unwrap();
        if cursor == 0 {
            break;
        }
    }
    found.retain(|_, [now, then]| now != then);
    let names = model.keys().filter(|(db, _)| [new.0, old.0].contains(db));
    let pair = |name: &Vec<u8>| [new, old].map(|db| model.get(&(db.0, name.clone())).cloned());
    let pairs = names.map(|(_, name)| (name.clone(), pair(name)));
    assert!(found == pairs.filter(|(_, [now, then])| now != then).collect(), "{new} and {old}");
}

fn fill(store: &mut Store, db: Db, keys: impl Iterator<Item = u32>, byte: u8) {
    for n in keys {
        store.put(db, &store.key(format!("key:{n}").as_bytes()), TEXT, &[byte; 200]).unwrap();
    }
}

fn settled_bytes(store: &mut Store, checkpointer: &mut Checkpointer) -> u64 {
    while store.reclaim(1000).unwrap() {}
    checkpoint(store, checkpointer);
    store.usage().live_bytes
}

// Promise: reference/databases.md#snapshots
#[test]
#[ignore = "slow"]
fn forks_use_space_only_for_differences_and_release_it() {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY))));
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    let (db, branch) = (Db(42), Db(42).relative(1));
    fill(&mut store, db, 0..50_000, 1);
    let alone = settled_bytes(&mut store, &mut checkpointer);
    store.fork_db(db, branch).unwrap();
    assert!(settled_bytes(&mut store, &mut checkpointer) < alone + 2000);
    fill(&mut store, branch, 0..500, 2);
    let more = settled_bytes(&mut store, &mut checkpointer) - alone;
    assert!(more < alone / 25, "{more} beside {alone}");
    let (view, mut shown) = (store.view(), 0);
    let count: &mut cairn_store::EachDifference<'_, '_> = &mut |_, _| {
        shown += 1;
        Ok(true)
    };
    assert_eq!(view.differences(branch, (view, db), 0, 30_000, count).unwrap(), 0);
    assert_eq!(shown, 500);
    // Dropping the origin frees the blocks that only it referenced.
    store.drop_db(db).unwrap();
    store.fork_db(Db(42).relative(2), db).unwrap();
    assert!(settled_bytes(&mut store, &mut checkpointer).abs_diff(alone) < 2000);
    assert_eq!(store.view().shared_upto(branch).unwrap(), 0);
    assert_consistent(&mem);
}

#[test]
fn compaction_copies_nothing_that_forks_share() {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY))));
    let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
    for db in [Db(1), Db(42)] {
        fill(&mut store, db, 0..5000, 1);
        store.fork_db(db, db.relative(1)).unwrap();
    }
    let before = settled_bytes(&mut store, &mut checkpointer);
    let mut pass = Compaction::exhaustive();
    while store.compact(&mut pass, 1000, false).unwrap() != cairn_store::CompactionProgress::Done {
        checkpoint(&mut store, &mut checkpointer);
        store.recycle_dead(10_000);
    }
    assert_eq!(settled_bytes(&mut store, &mut checkpointer), before);
    assert_consistent(&mem);
}

// Promise: reference/databases.md#snapshots
#[test]
#[ignore = "slow"]
fn a_database_of_ten_keys_takes_less_than_a_kilobyte() {
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY))));
    let (mut store, mut checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
    let each = |store: &mut Store, change: &dyn Fn(&mut Store, Db, &[u8])| {
        let all = (16..2016).flat_map(|db| (0..10).map(move |n| (db, n)));
        all.for_each(|(db, n)| change(store, Db(db), format!("session:{n}").as_bytes()));
    };
    each(&mut store, &|store, db, name| store.put(db, &store.key(name), TEXT, &[1; 20]).unwrap());
    let bytes = settled_bytes(&mut store, &mut checkpointer) / 2000;
    assert!(bytes < 1000, "{bytes}");
    each(&mut store, &|store, db, name| assert!(store.remove(db, &store.key(name)).unwrap()));
    assert!(settled_bytes(&mut store, &mut checkpointer) < 1000, "an empty database is gone");
}
