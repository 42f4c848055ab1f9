//! A disk with no space for another segment.

use super::basic::{Dir, SHARD, entry, id, wait};
use crate::log::medium::{Access, DirMedium, LogFile};
use crate::log::*;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// A directory whose disk can be marked as full.
struct Disk {
    dir: DirMedium,
    is_full: AtomicBool,
}

impl LogMedium for Disk {
    fn location(&self) -> String {
        self.dir.location()
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.dir.list()
    }
    fn create(&self, name: &str, bytes: u64, head: &[u8]) -> io::Result<Arc<dyn LogFile>> {
        match self.is_full.load(Ordering::Relaxed) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => self.dir.create(name, bytes, head),
        }
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        self.dir.open(name)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.dir.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.dir.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.dir.sync_dir()
    }
}

/// Polls `what` for up to about ten seconds. Counts sleeps, since the store must not read a clock.
fn eventually(what: impl Fn() -> bool) -> bool {
    (0..2000).any(|_| {
        let holds = what();
        if !holds {
            std::thread::sleep(Duration::from_millis(5));
        }
        holds
    })
}

// Promise: reference/failure-modes.md#disk-full
#[test]
fn log_reports_a_full_disk_early_and_recovers() {
    let base = std::env::temp_dir();
    let dir = Dir::new(base.to_str().unwrap_or("/tmp"), "full");
    let medium = DirMedium::new(&dir.0, Access::PageCache).expect("a directory");
    let disk = Arc::new(Disk { dir: medium, is_full: AtomicBool::new(false) });
    let options =
        LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(&dir.0, LogKind::Memory) };
    let (inner, _) = Inner::open(disk.clone(), &options, true).expect("opens");
    let mut log = Log { inner: Arc::new(inner), threads: Vec::new() };
    log.start("maker", |inner| inner.spares.run()).expect("a thread");
    let mut next = 0;
    let mut append = |log: &Log| {
        // Pause so that the background thread's attempt to create a spare file finishes before the
        // segment fills.
        std::thread::sleep(Duration::from_millis(1));
        next += 1;
        log.append_now(&[entry(1, next, &[&[7; 1000]])]).expect("there is room for it");
        next
    };
    log.inner.spares.request_spare();
    append(&log);
    assert!(eventually(|| !log.lacks_spare()), "one is made ahead");

    disk.is_full.store(true, Ordering::Relaxed);
    let mut last;
    let refusal = loop {
        last = append(&log);
        assert!(last < 200, "it is never told");
        if let Some(refusal) = log.disk_full_error() {
            break refusal;
        }
    };
    assert!(refusal.to_string().contains("free space"), "{refusal}");
    // In-flight writes and votes still fit.
    (0..20).for_each(|_| last = append(&log));
    wait(|done| log.save_vote(SHARD, b"vote", done)).expect("a vote is kept");

    // Either a purge or free disk space makes segments available again.
    log.purge(SHARD, id(1, last)).expect("purges");
    assert!(
        eventually(|| log.disk_full_error().is_none()),
        "segments that are free again are used"
    );
    while log.disk_full_error().is_none() {
        append(&log);
    }
    disk.is_full.store(false, Ordering::Relaxed);
    assert!(eventually(|| log.disk_full_error().is_none()), "the disk was asked again");
    for _ in 0..100 {
        append(&log);
    }
    log.close().expect("closes");
}

// Promise: operations/sizing.md#what-the-headroom-covers
#[test]
fn surplus_segments_are_deleted_while_others_are_recycled() {
    let base = std::env::temp_dir();
    let dir = Dir::new(base.to_str().unwrap_or("/tmp"), "surplus");
    let medium = Arc::new(DirMedium::new(&dir.0, Access::PageCache).expect("a directory"));
    let options =
        LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(&dir.0, LogKind::Memory) };
    let (inner, _) = Inner::open(medium, &options, true).expect("opens");
    let mut log = Log { inner: Arc::new(inner), threads: Vec::new() };
    log.start("maker", |inner| inner.spares.run()).expect("a thread");
    let spares = &log.inner.spares;
    let burst = [(); 10].map(|()| spares.take().expect("a file"));
    burst.into_iter().for_each(|file| spares.put(file));
    assert!(eventually(|| {
        spares.put(spares.take().expect("a file"));
        spares.count() <= 4
    }));
}
