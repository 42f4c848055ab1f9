//! Concurrent callers that write inline.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::basic::{Dir, dirs, entry, id, open};
use crate::log::medium::LogFile;
use crate::log::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const LARGE_BYTES: usize = 1000;

fn options(dir: &Dir, kind: LogKind) -> LogOptions {
    LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(&dir.0, kind) }
}

/// A medium or file whose large writes block until the test supplies their result.
struct Gated<T>(T, Sender<Sender<io::Result<()>>>);

impl LogMedium for Gated<DirMedium> {
    fn location(&self) -> String {
        self.0.location()
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }
    fn create(&self, name: &str, bytes: u64, head: &[u8]) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(Gated(self.0.create(name, bytes, head)?, self.1.clone())))
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(Gated(self.0.open(name)?, self.1.clone())))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}

impl LogFile for Gated<Arc<dyn LogFile>> {
    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, into)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset > 0 && bytes.len() >= LARGE_BYTES {
            let (tell, told) = channel();
            self.1.send(tell).expect("the test waits");
            told.recv_timeout(TIMEOUT).expect("the test waits for the log's lock")?;
        }
        self.0.write_at(offset, bytes)
    }
    fn write_unsynced(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_unsynced(offset, bytes)
    }
    fn persist(&self) -> io::Result<()> {
        self.0.persist()
    }
    fn persist_all(&self) -> io::Result<()> {
        self.0.persist_all()
    }
}

fn gated(name: &str, kind: LogKind) -> (Dir, Log, Receiver<Sender<io::Result<()>>>) {
    let ((dir, _), (gate, writes)) = (dirs(name).remove(0), channel());
    let medium = DirMedium::new(&dir.0, Access::PageCache).expect("a directory");
    let opened = Log::open_without_threads(Arc::new(Gated(medium, gate)), &options(&dir, kind));
    (dir, opened.expect("opens").0, writes)
}

fn append_large(log: &Log, shard: u32) -> Result<()> {
    log.append_now(&[Entry { shard: ShardId(shard), ..entry(1, 1, &[&[7; LARGE_BYTES]]) }])
}

fn first_payload(log: &Log) -> Result<Vec<u8>> {
    Ok(log.read(ShardId(1), LogIndex(1)..LogIndex(2), 0)?.remove(0).payload)
}

#[test]
fn large_payloads_are_copied_concurrently_and_complete_in_order() {
    for is_sound in [true, false] {
        let (dir, log, writes) = gated("ahead", LogKind::Memory);
        let shards_after_a_crash = || Log::inspect(&dir.0).expect("is sound").0.shards.len();
        std::thread::scope(|threads| {
            let first = threads.spawn(|| append_large(&log, 1));
            let first_copy = writes.recv_timeout(TIMEOUT).expect("a copy");
            let second = threads.spawn(|| append_large(&log, 2));
            let second_copy = writes.recv_timeout(TIMEOUT).expect("a copy beside it");
            second_copy.send(Ok(())).expect("it waits");
            let reader = threads.spawn(|| first_payload(&log));
            std::thread::sleep(Duration::from_millis(50));
            assert!(!second.is_finished(), "it lies behind a hole");
            assert_eq!(shards_after_a_crash(), 0);
            let outcome = if is_sound { Ok(()) } else { Err(io::ErrorKind::Other.into()) };
            first_copy.send(outcome).expect("it waits");
            assert_eq!([first, second].map(|it| it.join().expect("ends").is_ok()), [is_sound; 2]);
            assert_eq!(reader.join().expect("ends").ok(), is_sound.then(|| vec![7; LARGE_BYTES]));
        });
        assert_eq!(shards_after_a_crash(), if is_sound { 2 } else { 0 });
    }
}

#[test]
fn page_cache_write_does_not_block_readers() {
    let (_dir, log, writes) = gated("unlocked", LogKind::FileEverySec);
    std::thread::scope(|threads| {
        threads.spawn(|| append_large(&log, 1).expect("appends"));
        let write = writes.recv_timeout(TIMEOUT).expect("a write");
        assert_eq!(first_payload(&log), Ok(vec![7; LARGE_BYTES]));
        write.send(Ok(())).expect("it waits");
    });
}

#[test]
fn concurrent_large_and_small_entries_all_persist() {
    let payload = |shard: ShardId, index: u64| {
        vec![(index + u64::from(shard.0)) as u8; [20, 900, 3001, 0, 77][index as usize % 5]]
    };
    let check = |log: &Log, shard, last: u64| {
        let read = log.read(shard, LogIndex(last - 2)..LogIndex(last + 1), usize::MAX);
        assert!(read.expect("reads").iter().all(|it| it.payload == payload(shard, it.index.0)));
    };
    let work = |log: &Log, shard| {
        for last in (3..=300).step_by(3) {
            let payloads = [2, 1, 0].map(|back| payload(shard, last - back));
            let parts = payloads.each_ref().map(|payload| [&payload[..]]);
            let nth = |n: usize| Entry { shard, ..entry(1, last - 2 + n as u64, &parts[n]) };
            log.append_now(&[0, 1, 2].map(nth)).expect("appends");
            log.relocate(0).expect("relocates");
            check(log, shard, last);
            if last % 30 == 0 {
                log.purge(shard, id(1, last - 10)).expect("purges");
            }
        }
    };
    for (dir, kind) in dirs("mixed").into_iter().filter(|(_, kind)| *kind != LogKind::File) {
        let (log, _) = open(&options(&dir, kind)).expect("opens");
        std::thread::scope(|threads| {
            for shard in (0..4).map(ShardId) {
                let log = &log;
                threads.spawn(move || work(log, shard));
            }
        });
        drop(log);
        let (log, _) = open(&options(&dir, kind)).expect("opens");
        (0..4).for_each(|shard| check(&log, ShardId(shard), 300));
    }
}
