//! Crashes a fixed script of all operations at every persist point, and injects disk failures.

use super::basic::id;
use super::model::{Model, Rig, open, run_without};
use crate::log::crash_disk::{CrashDisk, Rng, Unit};
use crate::log::*;

const KINDS: [LogKind; 4] = [LogKind::File, LogKind::Dax, LogKind::Memory, LogKind::FileEverySec];
const A: ShardId = ShardId(0);
const B: ShardId = ShardId(1);

fn append(rig: &mut Rig, shard: ShardId, term: u64, indices: Range<u64>, len: usize) {
    let payload = vec![term as u8; len];
    let parts: [&[u8]; 1] = [&payload];
    let entries: Vec<_> = indices
        .map(|index| Entry {
            shard,
            term: Term(term),
            index: LogIndex(index),
            kind: EntryKind::Normal,
            payload: &parts,
            crc: None,
        })
        .collect();
    rig.append(&entries);
}

/// Covers appends, votes, truncations and purges, alone and batched; segment rotation and reuse;
/// and relocation of a shard that pins a segment.
fn script(rig: &mut Rig) {
    append(rig, B, 1, 1..4, 50);
    rig.vote(A, b"one");
    rig.log.inner.step();
    append(rig, A, 1, 1..6, 200);
    rig.settle();
    for round in 0..6u64 {
        let (term, base) = (2 + round, 5 + round * 10);
        append(rig, A, term, base + 1..base + 9, 300);
        rig.log.inner.step();
        rig.truncate(A, Some(id(term, base + 4)));
        append(rig, A, term, base + 5..base + 11, 100);
        rig.vote(B, &term.to_le_bytes());
        rig.settle();
        rig.purge(A, id(term, base + 3));
        if round % 2 == 1 {
            rig.log.relocate(1000).expect("relocates");
        }
        // Every second entry is large enough for an in-memory log to write it ahead.
        append(rig, B, term, 4 + round..5 + round, if round % 2 == 0 { 30 } else { 203 });
    }
    rig.settle();
    rig.purge(B, id(9, 30));
    append(rig, B, 9, 31..32, 10);
    rig.truncate(A, Some(id(7, 58)));
    rig.settle();
}

fn run_to(kind: LogKind, point: usize) -> (Rig, usize) {
    let disk = CrashDisk::new(None, Unit::of(kind));
    disk.snapshot_at(point);
    let mut rig = Rig::open(disk, kind, &[Model::new()]).expect("opens");
    script(&mut rig);
    let points = rig.disk.points();
    (rig, points)
}

/// Checks crash images at every persist point of append, vote, truncate, purge and rotation. Writes
/// tear between sectors for files and between words for memory. The disk syncs only what is
/// requested, and loses data whose sync failed.
// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn every_persist_point_recovers_what_was_acknowledged() {
    for kind in KINDS {
        let (rig, points) = run_to(kind, usize::MAX);
        assert!(points > 60, "{kind:?}: a script with {points} points shows little");
        let files = rig.disk.files().len();
        assert!(files <= 6, "{kind:?}: segments are used again, not {files} files made");
        for point in 0..points {
            let (rig, _) = run_to(kind, point);
            let stash = rig.disk.saved_snapshot().expect("the script gets there");
            let allowed = rig.allowed(&stash);
            for seed in 0..12 {
                let mut rng = Rng(seed);
                let image = stash.image(&mut rng, None);
                let again = Rig::open(image, kind, allowed);
                let again = again.unwrap_or_else(|e| panic!("{kind:?} {point} {seed}: {e}"));
                check_appendable(again, kind)
                    .unwrap_or_else(|e| panic!("{kind:?} {point} {seed}: {e}"));
            }
        }
    }
}

/// After a crash the log accepts entries, and stale records after them stay invalid.
fn check_appendable(mut rig: Rig, kind: LogKind) -> std::result::Result<(), String> {
    let last = rig.log.last(A).map_or(0, |id| id.index.0);
    append(&mut rig, A, 99, last + 1..last + 3, 20);
    rig.settle();
    let stash = rig.disk.snapshot_now();
    let allowed = rig.allowed(&stash).to_vec();
    Rig::open(stash.after_kill(), kind, &allowed).map(drop)
}

#[test]
fn an_open_that_crashes_changes_nothing() {
    let (rig, points) = run_to(LogKind::File, usize::MAX);
    drop(rig);
    for point in (0..points).step_by(7) {
        let (rig, _) = run_to(LogKind::File, point);
        let stash = rig.disk.saved_snapshot().expect("the script gets there");
        let disk = stash.image(&mut Rng(5), None);
        let first = Rig::open(disk.clone(), LogKind::File, rig.allowed(&stash)).expect("opens");
        let state = [first.now()];
        drop(first);
        let again = disk.snapshot_now().image(&mut Rng(6), None);
        Rig::open(again, LogKind::File, &state).expect("opens to the same");
    }
}

// Promise: reference/failure-modes.md#storage-failure
#[test]
fn the_first_failed_sync_is_final() {
    for kind in KINDS {
        for n in 0..12 {
            let mut rig = Rig::open(CrashDisk::new(None, Unit::of(kind)), kind, &[Model::new()])
                .expect("opens");
            append(&mut rig, A, 1, 1..3, 100);
            rig.settle();
            rig.disk.fail_in(n);
            let error = loop {
                let index = rig.log.last(A).map_or(0, |id| id.index.0) + 1;
                let entries = [Entry {
                    shard: A,
                    term: Term(1),
                    index: LogIndex(index),
                    kind: EntryKind::Blank,
                    payload: &[&[0; 700]],
                    crc: None,
                }];
                let (tx, rx) = std::sync::mpsc::channel();
                rig.log.append(&entries, Box::new(move |r| tx.send(r).expect("the test waits")));
                while rig.log.inner.step() {}
                rig.log.inner.sync();
                match rx.recv().expect("every callback is called") {
                    Err(e) => break e,
                    Ok(()) => assert!(index < 100, "{kind:?}: {n} syncs never came"),
                }
            };
            assert!(matches!(error, LogError::Io { .. }), "{error}");
            rig.disk.fail_in(usize::MAX);
            let (tx, rx) = std::sync::mpsc::channel();
            let tell = || {
                let tx = tx.clone();
                Box::new(move |r| tx.send(r).expect("the test waits"))
            };
            rig.log.append(&[], tell());
            rig.log.save_vote(A, b"x", tell());
            rig.log.truncate_after(A, None, tell());
            for _ in 0..3 {
                assert_eq!(rx.recv().expect("called"), Err(error.clone()), "{kind:?}");
            }
            assert_eq!(rig.log.purge(A, id(1, 1)), Err(error.clone()));
            assert_eq!(rig.log.flush(), Err(error.clone()));
            assert_eq!(rig.log.relocate(1), Err(error));
        }
    }
}

#[test]
fn pending_callbacks_receive_the_error() {
    let mut rig = Rig::open(CrashDisk::new(None, Unit::Sector), LogKind::File, &[Model::new()])
        .expect("opens");
    append(&mut rig, A, 1, 1..2, 10);
    rig.settle();
    rig.disk.fail_in(0);
    let (tx, rx) = std::sync::mpsc::channel();
    for i in 0..5 {
        let tx = tx.clone();
        let done: Done = Box::new(move |r| tx.send((i, r.is_err())).expect("the test waits"));
        rig.log.save_vote(A, &[i], done);
    }
    drop(tx);
    rig.log.inner.step();
    assert_eq!(rx.iter().collect::<Vec<_>>(), (0..5).map(|i| (i, true)).collect::<Vec<_>>());
}

#[test]
fn new_boot_id_is_detected_and_recorded() {
    let disk = CrashDisk::new(None, Unit::Sector);
    let boot = |id: u8| {
        let options = LogOptions {
            segment_bytes: super::model::SEGMENT_BYTES,
            boot_id: [id; 16],
            ..LogOptions::new("", LogKind::Memory)
        };
        let (inner, recovered) =
            Inner::open(disk.medium(options.kind), &options, false).expect("opens");
        let log = Log { inner: Arc::new(inner), threads: Vec::new() };
        let (tx, rx) = std::sync::mpsc::channel();
        log.save_vote(A, &[id], Box::new(move |r| tx.send(r).expect("the test waits")));
        rx.recv().expect("called").expect("votes");
        recovered.boot_id
    };
    assert_eq!([boot(1), boot(1), boot(2), boot(2)], [[0; 16], [1; 16], [1; 16], [2; 16]]);
}

#[test]
fn shards_beyond_what_marks_can_hold_are_refused() {
    let (log, _) = open(&CrashDisk::new(None, Unit::Sector), LogKind::Memory).expect("opens");
    for shard in 0..3 {
        log.append_now(&[Entry { shard: ShardId(shard), ..super::basic::entry(1, 1, &[]) }])
            .expect("appends");
    }
    let fourth = [Entry { shard: ShardId(7), ..super::basic::entry(1, 1, &[]) }];
    assert!(matches!(log.append_now(&fourth), Err(LogError::TooLarge { .. })));
}

/// Mutation test: skipping any sync call site in the log must cause a failure.
// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn each_line_that_syncs_is_needed() {
    let mut callers = std::collections::BTreeSet::new();
    for kind in KINDS {
        let disk = CrashDisk::new(None, Unit::of(kind));
        disk.track_callers(None);
        let mut rig = Rig::open(disk.clone(), kind, &[Model::new()]).expect("opens");
        script(&mut rig);
        callers.extend(disk.callers());
        let left = disk.snapshot_now().after_kill();
        left.track_callers(None);
        let mut rig = Rig::open_after_kill(left.clone(), kind, &[rig.now()]).expect("opens");
        rig.settle();
        callers.extend(left.callers());
    }
    // Expected sites: a batch, a new segment and its predecessor, a new file and its name, the
    // periodic sync, and the inherited tail, files and directory.
    assert!(callers.len() >= 9, "{callers:?}");
    for caller in callers {
        let of_a_copy = (0..20).find_map(|seed| {
            let outcome = check_unsynced_copy(seed, &caller)
                .and_then(|()| check_after_failed_sync(seed, &caller));
            Some((seed, outcome.err()?))
        });
        let of_lives =
            || (0..2000).find_map(|seed| Some((seed, run_without(seed, &caller).err()?)));
        let red = of_a_copy.or_else(of_lives);
        let Some((seed, why)) = red else { panic!("nobody misses the sync at {caller}") };
        println!("without the sync at {caller}, seed {seed} is red: {:.100}", why);
    }
}

#[test]
fn wait_durable_syncs_the_entry() {
    let disk = CrashDisk::new(None, Unit::Sector);
    let (log, _) = super::model::open(&disk, LogKind::File).expect("opens");
    let payload: [&[u8]; 1] = [b"one"];
    let entry = |index| super::basic::entry(1, index, &payload);
    for index in 1..=2 {
        log.append(&[entry(index)], Box::new(|done| done.expect("appends")));
        assert!(log.has_queued());
        log.wait_durable(super::basic::SHARD, LogIndex(index)).expect("writes");
        let left = disk.snapshot_now().durable();
        let (log, _) = super::model::open(&left, LogKind::File).expect("opens");
        assert_eq!(log.last(super::basic::SHARD).map(|last| last.index), Some(LogIndex(index)));
    }
    // Waiting for an entry that the log does not hold returns immediately.
    log.wait_durable(super::basic::SHARD, LogIndex(9)).expect("not held");
}

/// Once a write is acknowledged on a copied, never-synced log, all of the log survives a power
/// loss. Syncs from the call site `ignored` are skipped.
fn check_unsynced_copy(seed: u64, ignored: &str) -> std::result::Result<(), String> {
    for kind in [LogKind::File, LogKind::FileEverySec] {
        let (rig, _) = run_to(kind, usize::MAX);
        let copy = rig.disk.snapshot_now().copied();
        copy.track_callers(Some(ignored.to_owned()));
        let mut rig = Rig::open(copy, kind, &[rig.now()])?;
        rig.vote(B, b"acknowledged");
        while rig.log.inner.step() {}
        let crashed = rig.disk.snapshot_now().image(&mut Rng(seed), None);
        Rig::open(crashed, kind, &[rig.now()])?;
    }
    Ok(())
}

/// The log is killed, copied, and reopened with another durability setting.
// Promise: reference/guarantees.md#durability
#[test]
fn copied_and_unsynced_data_becomes_durable() {
    for seed in 0..20 {
        let outcome =
            check_unsynced_copy(seed, "").and_then(|()| check_after_failed_sync(seed, ""));
        outcome.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}

/// Returns a disk on which a sync has failed if `failing` is set, and the states that it may
/// recover to.
fn unsynced(kind: LogKind, failing: bool) -> (CrashDisk, Vec<Model>) {
    let disk = CrashDisk::new(None, Unit::of(kind));
    let mut rig = Rig::open(disk, kind, &[Model::new()]).expect("opens");
    append(&mut rig, A, 1, 1..3, 300);
    rig.settle();
    let before = rig.now();
    if failing {
        rig.disk.fail_in(0);
    }
    append(&mut rig, A, 1, 3..7, 300);
    if kind == LogKind::File {
        rig.log.inner.step();
    } else if failing && kind == LogKind::FileEverySec {
        rig.log.inner.sync();
    }
    // On DAX each large entry is written separately, so the first entry of a failed append may
    // survive.
    let mut first = rig.now();
    let shard = first.get_mut(&A).expect("it has entries");
    shard.entries.retain(|index, _| *index <= 3);
    shard.last.iter_mut().for_each(|last| last.index.0 = 3);
    let allowed = [before, rig.now()].into_iter().chain((kind == LogKind::Dax).then_some(first));
    (rig.disk.snapshot_now().after_kill(), allowed.collect())
}

/// Data whose sync failed is made durable by the next run, even if that writes nothing new.
fn check_after_failed_sync(seed: u64, ignored: &str) -> std::result::Result<(), String> {
    for kind in [LogKind::File, LogKind::Dax] {
        let (left, allowed) = unsynced(kind, true);
        left.track_callers(Some(ignored.to_owned()));
        let mut rig = Rig::open_after_kill(left, kind, &allowed)?;
        rig.settle();
        let crashed = rig.disk.snapshot_now().image(&mut Rng(seed), None);
        Rig::open(crashed, kind, &[rig.now()])?;
    }
    Ok(())
}

/// After a kill with a missing or failed sync, a restart and one acknowledged write, that write and
/// all earlier ones survive a power loss.
#[test]
fn recovered_data_is_synced_before_new_writes() {
    let kinds = [LogKind::File, LogKind::FileEverySec];
    for (first, failing) in [(kinds[0], true), (kinds[1], true), (kinds[1], false)] {
        for then in kinds {
            for seed in 0..20 {
                let what = format!("{first:?}, a failed sync: {failing}, {then:?}, seed {seed}");
                let (left, allowed) = unsynced(first, failing);
                let mut rig = Rig::open_after_kill(left, then, &allowed).expect("opens");
                assert_eq!(rig.now(), allowed[1], "{what}");
                // So far the log has only been read.
                let looked_at = rig.disk.snapshot_now().image(&mut Rng(seed), None);
                Rig::open(looked_at, then, &states_between(&allowed)).expect("opens");
                rig.vote(B, b"acknowledged");
                while rig.log.inner.step() {}
                let crashed = rig.disk.snapshot_now().image(&mut Rng(seed), None);
                let now = [rig.now()];
                Rig::open(crashed, then, &now).unwrap_or_else(|e| panic!("{what}: {e}"));
            }
        }
    }
}

/// Returns the intermediate states between two that differ in one shard's entries.
fn states_between(ends: &[Model]) -> Vec<Model> {
    let (first, last) = (&ends[0][&A], &ends[1][&A]);
    let lasts = first.entries.len()..=last.entries.len();
    let cut = lasts.map(|len| {
        let mut model = ends[1].clone();
        model.entry(A).or_default().entries.retain(|index, _| *index <= len as u64);
        model.entry(A).or_default().last = Some(id(1, len as u64));
        model
    });
    cut.collect()
}

/// The kernel may evict pages that it failed to write, losing their contents.
#[test]
fn eviction_before_rewrite_is_reported() {
    let (left, _) = unsynced(LogKind::File, true);
    let (log, _) = open(&left, LogKind::File).expect("opens");
    left.tamper("000001.seg", |bytes| bytes[1536..2048].fill(0));
    let (tx, rx) = std::sync::mpsc::channel();
    log.save_vote(A, b"x", Box::new(move |r| tx.send(r).expect("the test waits")));
    while log.inner.step() {}
    let told = rx.recv().expect("called");
    assert!(matches!(told, Err(LogError::Corrupt { .. })), "{told:?}");
}

/// Other Raft members rely on the entries that a node acknowledges.
#[test]
fn recovered_data_is_reported_durable_only_after_a_successful_sync() {
    for (kind, fails) in
        [LogKind::File, LogKind::Dax].into_iter().flat_map(|k| [(k, false), (k, true)])
    {
        let (left, allowed) = unsynced(kind, true);
        let rig = Rig::open_after_kill(left, kind, &allowed).expect("opens");
        assert!(!rig.log.is_inherited_durable(), "{kind:?}");
        if fails {
            rig.disk.fail_in(0);
        }
        let (tx, rx) = std::sync::mpsc::channel();
        rig.log.append(&[], Box::new(move |r| tx.send(r).expect("the test waits")));
        while rig.log.inner.step() {}
        assert_eq!(rx.recv().expect("called").is_err(), fails, "{kind:?}");
        assert_eq!(rig.log.is_inherited_durable(), !fails, "{kind:?}");
    }
}
