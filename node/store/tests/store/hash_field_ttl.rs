//! Hash field TTLs against a model, with advancing time, kills, reopens, compaction and rollbacks.
//! `CAIRN_SEEDS=N` runs N seeds, `CAIRN_SEED=S` replays one.

use crate::common::{Rng, assert_consistent, seeds};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::layout::pool::{FIELD_TTLS, NEWER_STREAMS, SUPERBLOCK_AT, sb};
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{
    Checkpointer, Compaction, CompactionProgress, CompactionStats, Db, Edit, Encoding, Meta,
    PoolOptions, Result, SnapshotOutcome, Store, Type,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const HASH: Meta = Meta { ty: Type::Hash, encoding: Encoding::Hashtable, deadline_ms: None };
const CAPACITY_BYTES: u64 = 64 << 20;

type Fields = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;
type Content = BTreeMap<(u64, Vec<u8>), Fields>;

struct Pool {
    mem: Arc<Mem>,
    store: Store,
    checkpointer: Checkpointer,
    index: u64,
    now_ms: u64,
}

impl Pool {
    fn new() -> Pool {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY_BYTES * 2))));
        Pool::open(mem, 0, 1000)
    }

    fn open(mem: Arc<Mem>, index: u64, now_ms: u64) -> Pool {
        let options = PoolOptions {
            capacity_bytes: CAPACITY_BYTES,
            new_hash_key: [7, 11],
            new_uuid: [3; 16],
        };
        let (store, checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        Pool { mem, store, checkpointer, index, now_ms }
    }

    fn checkpoint(&mut self) {
        self.index += 1;
        self.store.set_applied(Term(1), LogIndex(self.index), self.now_ms);
        let sealed = self.store.seal().unwrap();
        self.store.release(self.checkpointer.checkpoint(sealed).unwrap());
        while self.store.reclaim(100).unwrap() {}
        while self.store.recycle_dead(10_000) {}
    }

    /// Checkpoints, simulates a kill, and reopens.
    fn reopen(mut self) -> Pool {
        self.checkpoint();
        let Pool { mem, store, checkpointer, index, now_ms } = self;
        drop((store, checkpointer));
        assert_consistent(&mem);
        Pool::open(mem, index, now_ms)
    }

    fn compact(&mut self) -> CompactionStats {
        let mut pass = Compaction::exhaustive();
        loop {
            match self.store.compact(&mut pass, 300, true).unwrap() {
                CompactionProgress::More => {}
                CompactionProgress::Waits => self.checkpoint(),
                CompactionProgress::Done => return pass.stats(),
            }
        }
    }

    /// The content visible to a client.
    fn content(&self) -> Content {
        let (view, mut content) = (self.store.view().at(self.now_ms), Content::new());
        for db in 0..2 {
            view.scan(Db(db), 0, &mut |record| {
                if view.all_fields_expired(record)? {
                    return Ok(true);
                }
                let (tree, mut fields) = (view.tree(record).unwrap(), Fields::new());
                tree.for_each(&mut |field| {
                    let value = (field.value().to_vec()?, field.deadline_ms());
                    fields.insert(field.key().unwrap().into_owned(), value);
                    Ok(true)
                })?;
                assert_eq!(tree.len(), fields.len() as u64);
                content.insert((db, record.key().unwrap().into_owned()), fields);
                Ok(true)
            })
            .unwrap();
        }
        content
    }

    /// Removes expired fields a few at a time, as the leader does.
    fn reclaim_fields(&mut self, most: u64) {
        for db in [Db(0), Db(1)] {
            for _ in 0..1000 {
                let view = self.store.view().at(self.now_ms);
                let Some(first) = view.field_expiry_entry(db, 0).unwrap() else { break };
                if first.ms() > self.now_ms {
                    break;
                }
                let record = view.key_of(&first).unwrap();
                let readable = view.tree(&record).unwrap().readable_expired(most);
                assert!(readable.0 > 0 && readable.1.is_none(), "{readable:?}");
                let (name, now_ms) = (record.key().unwrap().into_owned(), self.now_ms);
                let key = self.store.key(&name);
                let removed = self
                    .store
                    .edit(db, &key, |edit| -> Result<u64> { edit.at(now_ms).remove_expired(most) })
                    .unwrap();
                assert!(removed >= Some(readable.0), "{removed:?} {readable:?}");
            }
        }
    }
}

fn forget_expired(model: &mut Content, now_ms: u64) {
    for fields in model.values_mut() {
        fields.retain(|_, (_, deadline_ms)| deadline_ms.is_none_or(|at| at > now_ms));
    }
    model.retain(|_, fields| !fields.is_empty());
}

fn value(rng: &mut Rng) -> Vec<u8> {
    let len = [3, 40, 900, 20_000, 50_000][rng.below(100).saturating_sub(95) as usize];
    vec![b'a' + rng.below(26) as u8; len]
}

/// Applies one random change to a hash's fields or their TTLs.
fn change(pool: &mut Pool, model: &mut Content, rng: &mut Rng) {
    let (db, now_ms) = (rng.below(2), pool.now_ms);
    let name = format!("hash:{}", rng.below(4)).into_bytes();
    let key = pool.store.key(&name);
    let spent = match pool.store.get(Db(db), &key).unwrap() {
        Some(record) => pool.store.view().at(now_ms).all_fields_expired(&record).unwrap(),
        None => false,
    };
    if spent {
        pool.store.remove(Db(db), &key).unwrap();
    }
    let fields = model.entry((db, name.clone())).or_default();
    let field = format!("field:{}", rng.below(300)).into_bytes();
    let deadline_ms = [None, Some(now_ms + 1 + rng.below(60))][rng.below(2) as usize];
    let (action, value) = (rng.below(10), value(rng));
    let mut act = |edit: &mut Edit<'_>| -> Result<()> {
        let edit = edit.at(now_ms);
        let known = fields.get(&field).cloned();
        assert_eq!(edit.expiry_of(&field)?, known.as_ref().and_then(|(_, at)| *at));
        match action {
            0..=3 => {
                assert_eq!(edit.put_with_expiry(&field, &value, deadline_ms)?, known.is_none());
                fields.insert(field.clone(), (value.clone(), deadline_ms));
            }
            4 | 5 => {
                assert_eq!(edit.put(&field, &value)?, known.is_none());
                fields.insert(field.clone(), (value.clone(), None));
            }
            6 | 7 => {
                assert_eq!(edit.set_expiry_of(&field, deadline_ms)?, known.is_some());
                if let Some((_, at)) = fields.get_mut(&field) {
                    *at = deadline_ms;
                }
            }
            _ => {
                assert_eq!(edit.remove(&field)?, known.is_some());
                fields.remove(&field);
            }
        }
        assert_eq!(edit.len(), fields.len() as u64);
        Ok(())
    };
    if pool.store.edit(Db(db), &key, &mut act).unwrap().is_none() {
        pool.store.build(Db(db), &key, HASH, &mut act).unwrap();
    }
    model.retain(|_, fields| !fields.is_empty());
}

/// Moves, copies and drops whole hashes.
fn move_keys(pool: &mut Pool, model: &mut Content, rng: &mut Rng) {
    let mut draw = || {
        let (db, name) = (rng.below(2), format!("hash:{}", rng.below(4)).into_bytes());
        (db, name)
    };
    let (from, to) = (draw(), draw());
    let (here, there) = (pool.store.key(&from.1), pool.store.key(&to.1));
    match rng.below(5) {
        0 if from != to => {
            let moved = pool.store.rename(Db(from.0), &here, Db(to.0), &there).unwrap();
            match model.remove(&from) {
                Some(fields) => drop(model.insert(to, fields)),
                // The hash may still be stored with all its fields expired.
                None if moved => drop(model.remove(&to)),
                None => {}
            }
        }
        1 if from != to => {
            let copied = pool.store.copy(Db(from.0), &here, Db(to.0), &there).unwrap();
            match model.get(&from).cloned() {
                Some(fields) => drop(model.insert(to, fields)),
                None if copied => drop(model.remove(&to)),
                None => {}
            }
        }
        2 => {
            pool.store.remove(Db(from.0), &here).unwrap();
            model.remove(&from);
        }
        3 => {
            pool.store.set_expiry(Db(from.0), &here, Some(1 << 40)).unwrap();
        }
        _ => {
            pool.store.swap_db(Db(0), Db(1)).unwrap();
            let swapped = std::mem::take(model).into_iter();
            *model = swapped.map(|((db, name), fields)| ((1 - db, name), fields)).collect();
        }
    }
}

#[test]
fn expiring_fields_agree_with_a_model() {
    for seed in seeds(12) {
        println!("seed {seed}");
        let (mut rng, mut pool, mut model) = (Rng(seed), Pool::new(), Content::new());
        let (mut kept, mut snapshots): (Option<Content>, u64) = (None, 0);
        for _ in 0..120 {
            (0..rng.below(60)).for_each(|_| change(&mut pool, &mut model, &mut rng));
            match rng.below(14) {
                0..=3 => {
                    pool.now_ms += rng.below(40);
                    forget_expired(&mut model, pool.now_ms);
                }
                4 | 5 => pool.reclaim_fields(1 + rng.below(20)),
                6 => pool.checkpoint(),
                7 => pool = pool.reopen(),
                8 => {
                    pool.compact();
                }
                9 if kept.is_none() => {
                    pool.checkpoint();
                    snapshots += 1;
                    let name = format!("kept:{snapshots}");
                    let taken = pool.store.take_snapshot(name.as_bytes(), 0).unwrap();
                    assert_eq!(taken, SnapshotOutcome::Done);
                    kept = Some(model.clone());
                }
                10 if rng.below(3) == 0 => {
                    if let Some(content) = kept.take() {
                        let name = format!("kept:{snapshots}");
                        let done = pool.store.roll_back(name.as_bytes(), true).unwrap();
                        assert_eq!(done, SnapshotOutcome::Done);
                        model = content;
                        forget_expired(&mut model, pool.now_ms);
                    }
                }
                _ => move_keys(&mut pool, &mut model, &mut rng),
            }
            assert_eq!(pool.content(), model, "seed {seed}");
        }
        pool.now_ms += 1000;
        forget_expired(&mut model, pool.now_ms);
        pool.reclaim_fields(u64::MAX);
        // Fully expired hashes are gone.
        let stored: u64 = [Db(0), Db(1)].map(|db| pool.store.len(db)).iter().sum();
        assert_eq!(stored, model.len() as u64, "seed {seed}");
        assert_eq!(pool.content(), model, "seed {seed}");
        for db in [Db(0), Db(1)] {
            pool.store.drop_db(db).unwrap();
        }
        drop(pool.reopen());
    }
}

/// Older builds would treat fields with TTLs as corruption, so a feature bit must keep them from
/// opening the pool.
#[test]
fn first_field_ttl_sets_a_persistent_feature_bit() {
    let mut pool = Pool::new();
    let is_marked = |pool: &Pool| {
        let incompat = SUPERBLOCK_AT.map(|at| pool.mem.half(at + sb::INCOMPAT as u64).unwrap());
        incompat.iter().any(|mask| mask & FIELD_TTLS != 0)
    };
    let put = |pool: &mut Pool, name: &[u8], deadline_ms| {
        let key = pool.store.key(name);
        let put = |edit: &mut Edit<'_>| edit.put_with_expiry(b"field", b"", deadline_ms).map(drop);
        pool.store.build(Db(0), &key, HASH, put).unwrap();
        pool.checkpoint();
    };
    put(&mut pool, b"a", None);
    assert!(!is_marked(&pool));
    put(&mut pool, b"b", Some(5000));
    assert!(is_marked(&pool));
    pool = pool.reopen();
    // Rewrite both superblock copies.
    put(&mut pool, b"c", None);
    put(&mut pool, b"d", None);
    assert!(is_marked(&pool), "a restart forgets it");
}

/// A feature bit must keep older builds from opening a pool with stream metadata that they do not
/// support.
#[test]
fn first_newer_stream_sets_a_persistent_feature_bit() {
    let mut pool = Pool::new();
    let is_marked = |pool: &Pool| {
        let incompat = SUPERBLOCK_AT.map(|at| pool.mem.half(at + sb::INCOMPAT as u64).unwrap());
        incompat.iter().any(|mask| mask & NEWER_STREAMS != 0)
    };
    let meta = Meta { ty: Type::Stream, encoding: Encoding::Stream, deadline_ms: None };
    for (name, is_newer) in [(b"a", false), (b"b", true), (b"c", false), (b"d", false)] {
        let key = pool.store.key(name);
        let fill = |edit: &mut Edit<'_>| -> Result<()> {
            if is_newer {
                edit.mark_newer_stream();
            }
            edit.list_push_back(b"entry")
        };
        pool.store.build(Db(0), &key, meta, fill).unwrap();
        pool.checkpoint();
        assert_eq!(is_marked(&pool), *name != *b"a");
        pool = pool.reopen();
    }
}

/// Compaction must move field expiry trees, or their slabs could never be reused for other block
/// sizes.
#[test]
fn compaction_moves_field_expiry_trees() {
    let mut pool = Pool::new();
    let key = pool.store.key(b"h");
    let fill = |edit: &mut Edit<'_>| -> Result<()> {
        for n in 0..2000 {
            edit.put_with_expiry(format!("{n}").as_bytes(), b"v", Some(5000 + n))?;
        }
        Ok(())
    };
    pool.store.build(Db(0), &key, HASH, fill).unwrap();
    pool.checkpoint();
    let done = pool.compact();
    assert!(done.blocks > 2000 && done.missed_slabs == 0, "{done:?}");
    assert_eq!(pool.content()[&(0, b"h".to_vec())].len(), 2000);
    drop(pool.reopen());
}

/// Sampling is uniform over live fields, and never returns an expired one.
#[test]
#[ignore = "slow"]
fn sampling_skips_expired_fields() {
    for expiring in [10, 50, 990, 999] {
        let mut pool = Pool::new();
        let key = pool.store.key(b"h");
        pool.store
            .build(Db(0), &key, HASH, |edit| -> Result<()> {
                for n in 0..1000 {
                    let deadline_ms = (n < expiring).then_some(2000);
                    edit.put_with_expiry(format!("{n}").as_bytes(), b"v", deadline_ms)?;
                }
                Ok(())
            })
            .unwrap();
        let view = pool.store.view().at(2000);
        let record = view.get(Db(0), &key).unwrap().unwrap();
        let tree = view.tree(&record).unwrap();
        let (left, mut drawn) = (1000 - expiring, BTreeMap::new());
        assert_eq!(tree.len(), left);
        for seed in 0..left * 40 {
            let field = tree.random(seed).unwrap().unwrap().key().unwrap().into_owned();
            assert!(String::from_utf8_lossy(&field).parse::<u64>().unwrap() >= expiring);
            *drawn.entry(field).or_insert(0) += 1;
        }
        assert_eq!(drawn.len() as u64, left);
        assert!(drawn.values().all(|times| (8..120).contains(times)), "{drawn:?}");
        let spent = pool.store.view().at(1999).all_fields_expired(&record).unwrap();
        assert!(!spent && !view.all_fields_expired(&record).unwrap());
    }
}
