//! A process resumes only from the previous process's own pool, resume file and log. If any was
//! restored from a copy, it replays from the last checkpoint.

use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::check::check_file;
use cairn_store::{Checkpointer, Db, Encoding, Meta, PoolOptions, Store, Type, resume_path};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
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
