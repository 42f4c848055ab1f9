//! Corruption must produce an error with file and offset, except in a last batch that is not
//! known to have been synced, which is dropped.

use super::basic::id;
use super::model::{Model, Rig, SHARDS, open};
use crate::layout::log as layout;
use crate::log::crash_disk::{CrashDisk, DiskSnapshot, Unit};
use crate::log::*;

/// A log with several segments, including a spare, and the offset of its last batch.
struct Sample {
    stash: DiskSnapshot,
    state: Model,
    before_last: Model,
    /// The name and end offset of each live segment, oldest first.
    live: Vec<(String, usize)>,
    last_batch: usize,
}

fn sample() -> Sample {
    let mut rig = Rig::open(CrashDisk::new(None, Unit::Sector), LogKind::File, &[Model::new()])
        .expect("opens");
    let mut index = 0;
    let mut fill = |rig: &mut Rig, n: u64| {
        for _ in 0..n {
            index += 1;
            let payload = vec![index as u8; 300];
            let parts: [&[u8]; 1] = [&payload];
            let entry = super::basic::entry(1, index, &parts);
            rig.append(&[Entry { shard: ShardId(1), ..entry }]);
            rig.settle();
        }
        index
    };
    let upto = fill(&mut rig, 50);
    rig.purge(ShardId(1), id(1, upto - 2));
    rig.vote(ShardId(0), b"vote");
    rig.settle();
    fill(&mut rig, 24);
    let before_last = rig.now();
    let (_, last_batch) = rig.log.inner.state.lock().head();
    fill(&mut rig, 1);
    let live = {
        let state = rig.log.inner.state.lock();
        let (newest, end) = state.head();
        let first = (0..=newest).find(|seq| state.segment(*seq).is_some()).expect("a chain");
        (first..=newest)
            .map(|seq| {
                let segment = state.segment(seq).expect("in the chain");
                let name = segment.path().trim_start_matches("disk/").to_owned();
                (name, if seq == newest { end as usize } else { 0 })
            })
            .collect()
    };
    let mut sample = Sample {
        stash: rig.disk.snapshot_now(),
        state: rig.now(),
        before_last,
        live,
        last_batch: last_batch as usize,
    };
    // A segment's end is stored in the next segment's header.
    for i in 1..sample.live.len() {
        let name = sample.live[i].0.clone();
        let mut end = 0;
        sample.stash.after_kill().tamper(&name, |b| {
            let at = layout::header::PREV_END;
            end = u32::from_le_bytes([b[at], b[at + 1], b[at + 2], b[at + 3]]) as usize;
        });
        sample.live[i - 1].1 = end;
    }
    assert!(sample.live.len() >= 3 && sample.stash.after_kill().files().len() > sample.live.len());
    sample
}

fn reopen(disk: CrashDisk) -> std::result::Result<(Model, Recovered), LogError> {
    let (log, recovered) = open(&disk, LogKind::File)?;
    let model = super::model::model_of(&log, (0..SHARDS).map(ShardId))?;
    drop(log.inner.state.lock().fail(&LogError::Closed));
    Ok((model, recovered))
}

fn flipped(sample: &Sample, name: &str, at: usize, bit: usize) -> CrashDisk {
    let disk = sample.stash.after_kill();
    disk.tamper(name, |bytes| bytes[at] ^= 1 << bit);
    disk
}

// Promise: reference/failure-modes.md#at-startup
#[test]
#[ignore = "slow"]
fn any_bit_before_the_last_batch_is_an_error_that_says_where() {
    let sample = sample();
    for (i, (name, end)) in sample.live.iter().enumerate() {
        let newest = i + 1 == sample.live.len();
        let end = if newest { sample.last_batch } else { *end };
        for at in 0..end {
            let error = reopen(flipped(&sample, name, at, at % 8)).expect_err("a flipped bit");
            match &error {
                LogError::Corrupt { file, offset, .. } => {
                    assert_eq!(file, &format!("disk/{name}"), "byte {at}: {error}");
                    // Errors give a record's start, or a header's checksum offset.
                    let header = layout::HEADER_BYTES;
                    let near = if at < header { header } else { at };
                    assert!(*offset as usize <= near, "byte {at}: {error}");
                    assert!(at < header || at - *offset as usize <= 400, "byte {at}: {error}");
                }
                // Flipping a version bit makes the format look newer.
                LogError::Newer { file, .. } if (8..10).contains(&at) => {
                    assert_eq!(file, &format!("disk/{name}"));
                }
                _ => panic!("byte {at} of {name}: {error}"),
            }
            let words = error.to_string();
            assert!(words.contains(name.as_str()) && words.len() > 60, "{words}");
        }
    }
}

/// Removes the last sync marker, which a crash during the last batch's write would have prevented.
fn unmarked(sample: &Sample, disk: CrashDisk) -> CrashDisk {
    let (name, end) = &sample.live[sample.live.len() - 1];
    disk.tamper(name, |bytes| bytes[*end..*end + layout::SYNC_MARKER_BYTES].fill(0));
    disk
}

// Promise: reference/failure-modes.md#at-startup
#[test]
fn any_bit_of_a_synced_last_batch_is_an_error() {
    let sample = sample();
    let (name, end) = &sample.live[sample.live.len() - 1];
    let start = sample.last_batch as u64;
    for at in sample.last_batch..*end {
        let error = reopen(flipped(&sample, name, at, at % 8)).expect_err("a flipped bit");
        assert!(matches!(error, LogError::Corrupt { offset, .. } if offset == start), "{error}");
    }
    let salvage = salvaged(&flipped(&sample, name, end - 20, 0), 50);
    let holes: Vec<_> =
        salvage.holes.iter().map(|it| it.offset..it.offset + it.len_bytes).collect();
    assert_eq!((salvage.last(), holes.first()), (id(1, 74), Some(&(start..*end as u64))));
}

// Promise: reference/failure-modes.md#at-startup
#[test]
fn a_lazy_log_tells_corruption_from_a_torn_write_once_it_has_synced() {
    let kind = LogKind::FileEverySec;
    let mut rig =
        Rig::open(CrashDisk::new(None, Unit::Sector), kind, &[Model::new()]).expect("opens");
    rig.append(&[Entry { shard: ShardId(0), ..super::basic::entry(1, 1, &[&[7; 100]]) }]);
    let (_, end) = rig.log.inner.state.lock().head();
    let damaged = |rig: &Rig| {
        let disk = rig.disk.snapshot_now().after_kill();
        disk.tamper("000001.seg", |bytes| bytes[end as usize - 20] ^= 1);
        reopen(disk)
    };
    assert!(damaged(&rig).expect("a power loss explains it").1.cut.is_some());
    rig.log.flush().expect("synced");
    assert!(matches!(damaged(&rig), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_torn_last_batch_is_dropped_entirely() {
    let sample = sample();
    let (name, end) = &sample.live[sample.live.len() - 1];
    for at in sample.last_batch..*end {
        let disk = unmarked(&sample, flipped(&sample, name, at, at % 8));
        let (model, recovered) = reopen(disk).expect("opens");
        assert_eq!(model, sample.before_last, "byte {at}");
        if at >= sample.last_batch + layout::RECORD_BYTES {
            let cut = recovered.cut.expect("says so");
            assert_eq!((cut.file, cut.offset), (format!("disk/{name}"), sample.last_batch as u64));
        }
    }
}

#[test]
fn flips_in_unused_bytes_are_ignored() {
    let sample = sample();
    for (name, len) in sample.stash.after_kill().files() {
        let live = sample.live.iter().find(|(n, _)| *n == name);
        // In a spare file only the header matters: recovery reads it to decide whether the file is
        // the newest segment.
        let end = live.map_or(layout::HEADER_BYTES, |(_, end)| *end);
        for at in (end..len).step_by(5) {
            let (model, _) = reopen(flipped(&sample, &name, at, at % 8)).expect("opens");
            assert_eq!(model, sample.state, "byte {at} of {name}");
        }
        if live.is_none() {
            for at in 0..end {
                reopen(flipped(&sample, &name, at, at % 8)).expect_err("a header");
            }
        }
    }
}

#[test]
fn truncated_and_missing_files_are_errors_that_name_them() {
    let sample = sample();
    for (name, len) in sample.stash.after_kill().files() {
        for keep in [0, 1, 511, 512, 513, 2000, len - 512, len - 1] {
            let disk = sample.stash.after_kill();
            disk.tamper(&name, |bytes| bytes.truncate(keep));
            match reopen(disk).expect_err("a truncated file") {
                LogError::Corrupt { file, offset, .. } => {
                    assert_eq!((file, offset), (format!("disk/{name}"), keep as u64));
                }
                e => panic!("{e}"),
            }
        }
        let disk = sample.stash.after_kill();
        disk.tamper(&name, |bytes| bytes.push(0));
        assert!(matches!(reopen(disk), Err(LogError::Corrupt { .. })), "longer");
    }
    for (name, _) in &sample.live[..sample.live.len() - 1] {
        let disk = sample.stash.after_kill();
        disk.remove_file(name);
        let error = reopen(disk).expect_err("a missing file").to_string();
        assert!(error.contains(&format!("in {name}, is missing")), "{error}");
    }
}

#[test]
fn zeroed_swapped_and_foreign_files_are_errors() {
    let sample = sample();
    let newest = sample.live[sample.live.len() - 1].0.clone();
    let oldest = sample.live[0].0.clone();
    let disk = sample.stash.after_kill();
    disk.tamper(&newest, |bytes| bytes.fill(0));
    assert!(matches!(reopen(disk), Err(LogError::Corrupt { .. })), "zeroed");
    let disk = sample.stash.after_kill();
    let mut copy = Vec::new();
    disk.tamper(&newest, |bytes| copy.clone_from(bytes));
    disk.tamper(&oldest, |bytes| bytes.clone_from(&copy));
    assert!(matches!(reopen(disk), Err(LogError::Corrupt { .. })), "copied over another");
    let disk = sample.stash.after_kill();
    disk.tamper(&newest, |bytes| {
        let header: &[u8; layout::HEADER_BYTES] = bytes.first_chunk().expect("long enough");
        let Ok(mut header) = record::Header::decode(header) else { panic!() };
        header.uuid = [1; 16];
        bytes[..layout::HEADER_BYTES].copy_from_slice(&header.encode());
    });
    assert!(matches!(reopen(disk), Err(LogError::Foreign { .. })), "of another log");
}

/// A valid record whose previous-record checksum does not match.
#[test]
fn a_broken_chain_is_seen() {
    let sample = sample();
    let name = sample.live[sample.live.len() - 1].0.clone();
    let unchain = |at: usize| {
        let disk = sample.stash.after_kill();
        disk.tamper(&name, |bytes| {
            let header: &[u8; layout::HEADER_BYTES] = bytes.first_chunk().expect("long enough");
            let Ok(header) = record::Header::decode(header) else { panic!() };
            let salt = record::salt(&header.uuid, header.generation);
            let old =
                Record::decode(&bytes[at..at + layout::RECORD_BYTES], salt).expect("a record");
            let (end, durable_to) = (old.batch_end, old.durable_to);
            record::seal(&mut bytes[at..end as usize], end, durable_to, old.prev_crc ^ 1, salt);
        });
        reopen(unmarked(&sample, disk))
    };
    let (model, _) = unchain(sample.last_batch).expect("opens");
    assert_eq!(model, sample.before_last);
    assert!(matches!(unchain(sample.last_batch - 360), Err(LogError::Corrupt { .. })));
}

/// A crash loses only the first of two batches in the page cache. If the same entry is appended
/// again, the stale second batch would chain onto it.
#[test]
fn records_after_a_torn_batch_never_reappear() {
    let kind = LogKind::FileEverySec;
    let mut rig =
        Rig::open(CrashDisk::new(None, Unit::Sector), kind, &[Model::new()]).expect("opens");
    let shard = ShardId(0);
    let append = |rig: &mut Rig, index: u64, len: usize| {
        let payload = vec![7; len];
        let parts: [&[u8]; 1] = [&payload];
        rig.append(&[Entry { shard, ..super::basic::entry(1, index, &parts) }]);
    };
    // The first entry ends at a sector boundary, so that the next two each fill one sector.
    append(&mut rig, 1, 1024 - 512 - 2 * layout::RECORD_BYTES);
    rig.settle();
    append(&mut rig, 2, 512 - layout::RECORD_BYTES);
    append(&mut rig, 3, 512 - layout::RECORD_BYTES);
    let crashed = rig.disk.snapshot_now().after_kill();
    crashed.tamper("000001.seg", |bytes| bytes[1024..1536].fill(0));
    let before = rig.history[1].clone();
    let mut rig = Rig::open(crashed, kind, &[before]).expect("the second is cut, and the third");
    append(&mut rig, 2, 512 - layout::RECORD_BYTES);
    let want = [rig.now()];
    Rig::open(rig.disk.snapshot_now().after_kill(), kind, &want).expect("the third stays dead");
}

/// Salvages the entries after `from`.
fn salvaged(disk: &CrashDisk, from: u64) -> Salvage {
    let medium = disk.medium(LogKind::File);
    Salvage::read(&medium, ShardId(1), id(1, from)).expect("it can be read")
}

#[test]
fn salvage_keeps_all_consecutive_entries() {
    let sample = sample();
    let newest = 75;
    assert_eq!(salvaged(&sample.stash.after_kill(), 50).last(), id(1, newest));
    let mut cut_short = 0;
    for (i, (name, end)) in sample.live.iter().enumerate() {
        let end = if i + 1 == sample.live.len() { sample.last_batch } else { *end };
        for at in (layout::HEADER_BYTES..end).step_by(61) {
            let disk = flipped(&sample, name, at, at % 8);
            let salvage = salvaged(&disk, 50);
            assert_eq!(salvage.last_seen, LogIndex(newest));
            let last = salvage.last().index.0;
            match salvage.holes.first() {
                Some(hole) => {
                    let bytes = hole.offset..hole.offset + hole.len_bytes;
                    assert!(bytes.contains(&(at as u64)), "byte {at} of {name}: {hole:?}");
                }
                None => assert_eq!(last, newest, "only what fills up a record is wrong"),
            }
            if last < newest {
                // Only one entry is corrupt, so salvaging from just after it recovers all the rest.
                assert_eq!(salvaged(&disk, last + 1).last(), id(1, newest), "byte {at} of {name}");
                cut_short += 1;
            }
        }
    }
    assert!(cut_short > 20, "{cut_short}");
}

#[test]
fn salvaged_log_reopens() {
    let sample = sample();
    let (name, end) = &sample.live[sample.live.len() - 1];
    let disk = flipped(&sample, name, end - 1000, 3);
    let salvage = salvaged(&disk, 50);
    assert_eq!(salvage.vote, None, "it is another shard's");
    let dir = tempfile::tempdir().expect("a directory");
    let options = LogOptions::new(dir.path(), LogKind::FileEverySec);
    let last = salvage.last();
    let other = Salvage::read(&disk.medium(LogKind::File), ShardId(0), id(1, 7));
    let other = other.expect("it can be read");
    assert_eq!(other.vote.as_deref(), Some(&b"vote"[..]));
    let kept = [(salvage, b"vote".to_vec()), (other, b"another".to_vec())];
    Salvage::write(&kept, &options).expect("it is written");
    let (log, _) = Log::open(&options).expect("opens");
    let state = log.shard(ShardId(1));
    assert_eq!((state.purged, state.last), (Some(id(1, 50)), Some(last)));
    assert_eq!(state.vote.as_deref(), Some(&b"vote"[..]));
    let state = log.shard(ShardId(0));
    assert_eq!((state.last, state.vote), (Some(id(1, 7)), Some(b"another".to_vec())));
    let entries = log.read(ShardId(1), LogIndex(51)..last.index.next(), usize::MAX);
    for entry in entries.expect("all are there") {
        assert_eq!(entry.payload, vec![entry.index.0 as u8; 300]);
    }
    // Test a segment with a corrupt header, then a missing log.
    let disk = sample.stash.after_kill();
    disk.tamper(&sample.live[0].0, |bytes| bytes[100] ^= 1);
    assert_eq!(salvaged(&disk, 50).holes[0].len_bytes, super::model::SEGMENT_BYTES);
    let none =
        Log::salvage(&dir.path().join("none"), ShardId(1), id(1, 7)).expect("nothing is there");
    assert_eq!(none.last(), id(1, 7));
}
