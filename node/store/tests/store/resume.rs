//! A process resumes only from the previous process's own pool, resume file and log. If any was
//! restored from a copy, it replays from the last checkpoint.

use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::check::check_file;
use cairn_store::layout::pool::HEADER;
use cairn_store::{
    Checkpointer, Db, Encoding, Meta, PoolOptions, Store, StoreError, Type, resume_path,
};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const BOOT: [u8; 16] = [7; 16];
const DB: Db = Db(0);
const TEXT: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: 32 << 20, new_hash_key: [7, 11], new_uuid: [3; 16] };
/// The number of entries applied when the files are copied, and when the process ends.
const COPIED: u64 = 700;
const ALL: u64 = 900;

struct Process {
    store: Store,
    checkpointer: Checkpointer,
}

impl Process {
    fn start(pool: &Path) -> Process {
        let (mut store, checkpointer, _) = Store::open_file(pool, &OPTIONS).unwrap();
        assert!(store.enable_resume(BOOT), "tests run where a process can leave something");
        Process { store, checkpointer }
    }

    /// Applies entries that each add one key and overwrite another.
    fn apply(&mut self, entries: std::ops::RangeInclusive<u64>) {
        for index in entries {
            self.store.begin_entry();
            for key in [format!("new {index}"), format!("old {}", index % 10)] {
                let key = self.store.key(key.as_bytes());
                self.store.put(DB, &key, TEXT, &vec![b'v'; 300 + index as usize]).unwrap();
            }
            self.store.set_applied(Term(2), LogIndex(index), 0);
            self.store.end_entry();
            if index % 300 == 0 {
                let sealed = self.store.seal().unwrap();
                self.store.release(self.checkpointer.checkpoint(sealed).unwrap());
            }
        }
    }
}

/// Copies the files midway through the writes, then simulates a kill. Returns the paths.
fn killed(dir: &Path) -> (PathBuf, [PathBuf; 2]) {
    let pool = dir.join("pool");
    let mut process = Process::start(&pool);
    process.apply(1..=COPIED);
    let files = [pool.clone(), resume_path(&pool)];
    for file in &files {
        fs::copy(file, copy_of(file)).unwrap();
    }
    process.apply(COPIED + 1..=ALL);
    (pool, files)
}

fn copy_of(file: &Path) -> PathBuf {
    file.with_extension(format!(
        "{}.copy",
        file.extension().map_or("", |end| end.to_str().unwrap())
    ))
}

/// Returns the entry that the next process resumes at, or `None` if it must replay.
fn try_resume(pool: &Path, last: (Term, LogIndex)) -> Option<u64> {
    let (mut store, _, _) = Store::open_file(pool, &OPTIONS).unwrap();
    let resumed = store.resume(BOOT, last).unwrap();
    let (_, LogIndex(index)) = store.applied();
    assert_eq!(store.len(DB), if index == 0 { 0 } else { index + index.min(10) });
    resumed.then_some(index)
}

/// Restores a file like `cp` or `cat >`, which truncate it first.
fn rewrite(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap();
}

/// Restores a file in place and preserves the source's mtime, like `rsync --inplace` and `cp -p`.
fn overwrite(from: &Path, to: &Path) {
    let mut file = OpenOptions::new().write(true).open(to).unwrap();
    file.write_all(&fs::read(from).unwrap()).unwrap();
    file.set_modified(File::open(from).unwrap().metadata().unwrap().modified().unwrap()).unwrap();
}

/// Restores a file like `mv`.
fn replace(from: &Path, to: &Path) {
    fs::rename(from, to).unwrap();
}

/// A value from after the last checkpoint keeps its checksum across a resume, even if the killed
/// process was changing it in place.
// Promise: reference/failure-modes.md#at-run-time
#[test]
fn a_resume_neither_breaks_nor_renews_the_checksum_of_a_value() {
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let pool = dir.path().join("pool");
    let Process { mut store, checkpointer } = Process::start(&pool);
    let [patched, flipped] = [b"patched", b"flipped"].map(|name| store.key(name));
    store.begin_entry();
    store.put(DB, &patched, TEXT, b"1000").unwrap();
    store.put(DB, &flipped, TEXT, b"1000").unwrap();
    store.set_applied(Term(2), LogIndex(1), 0);
    store.end_entry();
    store.begin_entry();
    store.write_at(DB, &patched, Encoding::Raw, 0, b"2").unwrap();
    let at = store.get(DB, &flipped).unwrap().unwrap().offset();
    drop((store, checkpointer));
    let value_at = at + (HEADER + flipped.bytes.len()) as u64;
    OpenOptions::new().write(true).open(&pool).unwrap().write_all_at(b"9", value_at).unwrap();

    let (mut store, mut checkpointer, _) = Store::open_file(&pool, &OPTIONS).unwrap();
    assert!(store.resume(BOOT, (Term(2), LogIndex(2))).unwrap());
    for _ in 0..2 {
        let value = store.get(DB, &patched).unwrap().unwrap().value();
        assert_eq!(value.as_inline(), Some(&b"1000"[..]));
        assert!(matches!(store.get(DB, &flipped), Err(StoreError::Corrupt(_))));
        checkpointer.checkpoint_now(&mut store).unwrap();
    }
}

/// Restores the pool, resume file and log, separately and together, as `cp`, `rsync --inplace` and
/// `mv` would.
// Promise: reference/guarantees.md#restart
#[test]
#[ignore = "slow"]
fn files_restored_from_a_copy_are_never_resumed() {
    let last = (Term(2), LogIndex(ALL));
    let dir = || tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let whole = dir();
    assert_eq!(try_resume(&killed(whole.path()).0, last), Some(ALL));
    for put_back in [rewrite, overwrite, replace] {
        for which in [&[0][..], &[1], &[0, 1], &[1, 0]] {
            let dir = dir();
            let (pool, files) = killed(dir.path());
            which.iter().for_each(|&at| put_back(&copy_of(&files[at]), &files[at]));
            assert_eq!(try_resume(&pool, last), None, "{which:?}");
            let report = check_file(&pool, true, &mut |_, _| {}).unwrap();
            assert!(report.is_clean(), "{which:?}: {report:?}");
        }
    }
    // Only the log is restored.
    for last in [(Term(2), LogIndex(ALL - 1)), (Term(1), LogIndex(ALL + 9))] {
        let dir = dir();
        assert_eq!(try_resume(&killed(dir.path()).0, last), None, "{last:?}");
    }
}
