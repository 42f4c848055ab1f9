//! Short crash scenarios, each testing one operation against a crash at any point.

use super::recorded_pool::{RecordedPool, Scenario, meta};
use cairn_store::media::Pages;
use cairn_store::{Compaction, CompactionProgress, Db, SnapshotOutcome, StoreError, Type};

/// Returns all scenarios. Together they cover every flush and fence call site.
pub fn all() -> Vec<Scenario> {
    vec![
        few_keys(),
        overwritten(),
        collections(),
        database_dropped(),
        wiped(),
        long_value(),
        snapshots(),
        rolled_back(),
        closed(),
        killed(),
        swept(),
        swept_at_close(),
        swept_at_open(),
        grown_again(),
        growth(),
        shrunk(),
        regrown(),
    ]
}

fn few_keys() -> Scenario {
    let mut life = RecordedPool::create(1);
    life.put("one", b"1");
    life.checkpoint();
    life.put("two", &[2; 300]);
    life.checkpoint_while(|life| life.put("three", &[3; 40]));
    life.remove("one");
    life.checkpoint();
    life.end("a few keys")
}

fn overwritten() -> Scenario {
    let mut life = RecordedPool::create(1);
    for n in 0..20 {
        life.put(&format!("key:{n}"), &[n; 100]);
    }
    life.checkpoint();
    for n in 0..6 {
        life.put("key:1", &[n; 100]);
        life.put("key:2", &[n; 101]);
        // Freed blocks are reused during the checkpoint that frees them.
        life.checkpoint_while(|life| life.put("key:3", &[n; 100]));
    }
    life.end("overwritten in place")
}

fn collections() -> Scenario {
    let mut life = RecordedPool::create(1);
    let key = life.store.key(b"packed");
    life.store.put(Db(1), &key, meta(Type::Hash), &[5; 200]).unwrap();
    life.build("hash", Type::Hash, 30);
    life.build("zset", Type::ZSet, 30);
    life.build("list", Type::List, 40);
    life.checkpoint();
    let edit = |life: &mut RecordedPool, name: &str, n: u8| {
        let key = life.store.key(name.as_bytes());
        let done = life.store.edit(Db(1), &key, |edit| -> Result<(), StoreError> {
            match name {
                "zset" => drop(edit.zset_put(&[n; 20], f64::from(n))?),
                "list" => edit.list_insert(3, &[n; 20])?,
                _ => drop(edit.put(&[n; 20], &[n; 20])?),
            }
            Ok(())
        });
        assert!(done.unwrap().is_some());
    };
    for name in ["hash", "zset", "list"] {
        edit(&mut life, name, 1);
        life.checkpoint_while(|life| edit(life, name, 2));
    }
    life.checkpoint();
    life.end("collections, packed and in trees")
}

fn database_dropped() -> Scenario {
    let mut life = RecordedPool::create(1);
    for n in 0..40 {
        life.put(&format!("{{tag}}{n}"), &[n; 50]);
    }
    life.build("hash", Type::Hash, 20);
    life.checkpoint();
    life.store.drop_db(Db(0)).unwrap();
    life.checkpoint();
    while life.store.reclaim(15).unwrap() {
        life.checkpoint();
    }
    life.put("after", b"all");
    life.checkpoint();
    life.end("a database dropped and reclaimed")
}

fn wiped() -> Scenario {
    let mut life = RecordedPool::create(1);
    life.put("kept", b"one value");
    life.put("erased", b"another");
    life.checkpoint();
    life.remove("erased");
    let epoch = life.store.epoch();
    while !life.store.free_dead_upto(epoch) {
        life.checkpoint();
    }
    (0..).take_while(|slab| life.store.wipe_slab(*slab).unwrap()).for_each(drop);
    life.put("after", b"the wipe");
    life.checkpoint();
    life.end("free space wiped")
}

fn long_value() -> Scenario {
    let mut life = RecordedPool::create(1);
    life.put("long", &[1; 40_000]);
    life.checkpoint();
    life.put("long", &[2; 20_000]);
    life.checkpoint();
    life.end("a value in chunks")
}

/// Writes more than one extent of data.
fn fill(life: &mut RecordedPool, byte: u8) {
    for n in 0..140 {
        life.put(&format!("big:{n}"), &[byte; 15_000]);
    }
}

fn growth() -> Scenario {
    let mut life = RecordedPool::create(8);
    life.put("before", b"it grows");
    life.checkpoint();
    fill(&mut life, 1);
    life.checkpoint();
    life.end("growth")
}

/// The file's free tail is truncated, and the pool then regrows.
fn shrunk() -> Scenario {
    let mut life = RecordedPool::create(8);
    let names: Vec<String> = (0..310).map(|n| format!("big:{n}")).collect();
    names.iter().for_each(|name| life.put(name, &[1; 15_000]));
    life.checkpoint();
    names.iter().for_each(|name| life.remove(name));
    let mut pass = Compaction::default();
    let long = life.store.mem_arc().media().len();
    for n in 0..6 {
        life.put("small", &[n; 20]);
        life.checkpoint();
        while life.store.recycle_dead(10_000) {}
        while life.store.should_compact(false)
            && life.store.compact(&mut pass, 100, false).unwrap() == CompactionProgress::More
        {
        }
        while life.store.shrink_step().unwrap() {}
    }
    assert!(life.store.mem_arc().media().len() < long, "the file became shorter");
    fill(&mut life, 2);
    life.checkpoint();
    life.end("shrunk and grown again")
}

/// The pool drops its tail extents and restores them before any checkpoint.
fn regrown() -> Scenario {
    let mut life = RecordedPool::create(8);
    let names: Vec<String> = (0..310).map(|n| format!("big:{n}")).collect();
    names.iter().for_each(|name| life.put(name, &[1; 15_000]));
    life.checkpoint();
    names.iter().for_each(|name| life.remove(name));
    let mut pass = Compaction::default();
    let long = life.store.usage().extents_bytes;
    let cut = (0..6).any(|n| {
        life.put("small", &[n; 20]);
        life.checkpoint();
        while life.store.recycle_dead(10_000) {}
        while life.store.should_compact(false)
            && life.store.compact(&mut pass, 100, false).unwrap() == CompactionProgress::More
        {
        }
        life.store.usage().extents_bytes < long
    });
    assert!(cut, "nothing was let go of");
    fill(&mut life, 2);
    life.checkpoint();
    life.end("let go of and taken back in one epoch")
}

fn snapshots() -> Scenario {
    let mut life = RecordedPool::create(1);
    life.put("kept", &[1; 60]);
    life.put("other", &[1; 60]);
    assert_eq!(life.store.take_snapshot(b"first", 5).unwrap(), SnapshotOutcome::Done);
    life.checkpoint();
    life.put("kept", &[2; 60]);
    life.store.take_snapshot(b"second", 6).unwrap();
    life.put("kept", &[3; 60]);
    life.checkpoint_while(|life| life.put("kept", &[4; 60]));
    life.store.drop_snapshot(b"first").unwrap();
    life.checkpoint();
    while life.store.reclaim(3).unwrap() {
        life.checkpoint();
    }
    life.end("snapshots taken and dropped")
}

fn rolled_back() -> Scenario {
    let mut life = RecordedPool::create(1);
    life.put("kept", &[1; 60]);
    life.build("hash", Type::Hash, 20);
    life.store.take_snapshot(b"first", 5).unwrap();
    life.put("kept", &[2; 60]);
    life.put("new", &[2; 60]);
    life.store.take_snapshot(b"second", 6).unwrap();
    life.checkpoint();
    life.put("kept", &[3; 60]);
    assert_eq!(life.store.roll_back(b"first", false).unwrap(), SnapshotOutcome::NewerSnapshots(1));
    assert_eq!(life.store.roll_back(b"first", true).unwrap(), SnapshotOutcome::Done);
    life.checkpoint();
    life.put("kept", &[4; 60]);
    life.checkpoint();
    while life.store.reclaim(3).unwrap() {
        life.checkpoint();
    }
    life.end("rolled back")
}

fn closed() -> Scenario {
    let mut life = RecordedPool::create(1);
    life.put("one", b"1");
    life.checkpoint();
    life.close();
    life.end("closed in order")
}

/// Dies in the checkpoint that covers the pool's first extent.
fn died_growing() -> Pages {
    let mut life = RecordedPool::create(1);
    for n in 0..30u8 {
        life.put(&format!("{n}"), &vec![n; 100 + 40 * n as usize]);
    }
    life.checkpoint();
    life.die_in_last_checkpoint()
}

/// The next process starts when earlier epochs are durable, but the last superblock is written and
/// not yet synced.
fn killed() -> Scenario {
    let mut life = RecordedPool::create(1);
    for n in 0..3 {
        life.put("one", &[n; 100]);
        life.put("more", &[n; 3000]);
        life.checkpoint();
    }
    life.put("one", b"last");
    let mut life = life.checkpoint_and_die();
    life.put("one", b"after");
    life.checkpoint();
    life.end("killed before a superblock was durable")
}

/// An interrupted checkpoint left slab records, and the pool has advanced since.
fn with_aborted_epochs() -> RecordedPool {
    let mut life = RecordedPool::create(1);
    for n in 0..10 {
        life.put(&format!("{n}"), &[n; 100]);
    }
    life.checkpoint();
    for n in 0..10 {
        life.put(&format!("{n}"), &[n; 400]);
    }
    life.checkpoint();
    let mut life = RecordedPool::reopen(&life.die_in_last_checkpoint(), 1);
    life.put("after", b"the crash");
    life.checkpoint();
    life
}

/// A background sweep zeroes the records and clears the aborted ranges.
fn swept() -> Scenario {
    let mut life = with_aborted_epochs();
    life.sweep();
    life.put("after", b"the sweep");
    life.checkpoint();
    life.put("after", b"all");
    life.checkpoint();
    life.end("void epochs swept")
}

/// A clean close sweeps the records.
fn swept_at_close() -> Scenario {
    let mut life = with_aborted_epochs();
    life.close();
    life.end("void epochs swept at the end")
}

/// After enough unclean stops, the next open sweeps first.
fn swept_at_open() -> Scenario {
    let mut image = with_aborted_epochs().die_at_once();
    for _ in 0..31 {
        image = RecordedPool::reopen(&image, 1).die_at_once();
    }
    let mut life = RecordedPool::reopen(&image, 1);
    life.put("after", b"the sweep");
    life.checkpoint();
    life.end("too many void epochs")
}

/// The pool grows into extents that hold stale slab records from a checkpoint that crashed.
fn grown_again() -> Scenario {
    let mut life = RecordedPool::reopen(&died_growing(), 1);
    life.put("small", b"1");
    life.checkpoint();
    life.put("small", b"2");
    life.checkpoint();
    life.close();
    life.end("growth over what a crash left")
}
