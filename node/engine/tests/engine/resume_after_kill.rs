//! A process may be killed between any two memory stores. The next one resumes after the last
//! completed entry, from the pool's pages and the resume file, without replay.

use std::cell::RefCell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use cairn_engine::{Engine, OpEnv, encode_fill_limit, state_hash};
use cairn_protocol::command::{AnsweredBy, resolve};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::check::check_file;
use cairn_store::layout::resume::{self as layout, header, state};
use cairn_store::{
    Checkpointer, Compaction, PoolOptions, Store, adopt_resume_copy, kill_points, resume_path,
};

use crate::harness::{Rng, seeds};
use crate::request_generator::{RequestParams, any_write};

const BOOT: [u8; 16] = [7; 16];
const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: 64 << 20, new_hash_key: [3, 5], new_uuid: [9; 16] };
const START_MS: u64 = 1_700_000_000_000;
const ENTRIES: u64 = 700;

/// A simulated process and its pool.
struct Process {
    engine: Engine,
    checkpointer: Checkpointer,
    pass: Compaction,
}

/// An applied entry and the resulting state hash.
struct AppliedEntry {
    ops: Vec<Vec<u8>>,
    now_ms: u64,
    hash: u64,
}

impl Process {
    fn start(pool: &Path) -> Process {
        let (mut store, checkpointer, _) = Store::open_file(pool, &OPTIONS).unwrap();
        assert!(store.enable_resume(BOOT), "tests run where a process can leave something");
        Process { engine: Engine::new(store), checkpointer, pass: Compaction::default() }
    }

    fn apply(&mut self, index: u64, ops: &[Vec<u8>], now_ms: u64) {
        for (number, op) in (0..).zip(ops) {
            let at = OpEnv { now_ms, seed: index * 100 + number };
            let op = OpRef::decode(op).unwrap();
            self.engine.apply(&op, &at, &mut Writer::suppressed()).unwrap();
            if index.is_multiple_of(7) {
                // Simulate a slow read between two operations.
                drop(self.engine.store_mut().pin());
            }
        }
        self.engine.finish_entry(Term(1), LogIndex(index), now_ms);
    }

    fn hash(&self) -> u64 {
        state_hash(self.engine.store().view()).unwrap()
    }

    fn checkpoint(&mut self) {
        self.checkpointer.checkpoint_now(self.engine.store_mut()).unwrap();
    }

    /// Randomly checkpoints or frees space, as a shard does in the background.
    fn run_maintenance(&mut self, rng: &mut Rng) {
        let store = self.engine.store_mut();
        match rng.below(12) {
            0 => self.checkpoint(),
            1 => drop(store.reclaim(8).unwrap()),
            2 => drop(store.recycle_dead(100)),
            3 => drop(store.compact(&mut self.pass, 56, false).unwrap()),
            _ => {}
        }
    }

    /// Runs operations and rolls them back, like a script's speculation.
    fn speculate(&mut self, ops: &[Vec<u8>], now_ms: u64) {
        self.engine.begin_speculation(false);
        let ops = ops.iter().map(|op| OpRef::decode(op).unwrap());
        // No script can take a snapshot.
        for op in ops.filter(|op| !op.command.spec().name.starts_with("cairn")) {
            let at = OpEnv { now_ms, seed: 0 };
            self.engine.apply(&op, &at, &mut Writer::suppressed()).unwrap();
        }
        self.engine.end_speculation().unwrap();
    }
}

/// Returns an entry of random writes.
fn any_entry(rng: &mut Rng, now_ms: u64) -> Vec<Vec<u8>> {
    let style = RequestParams { keys: 6, members: 40, typical: 30, now_ms };
    let mut ops = Vec::new();
    while ops.is_empty() || rng.one_in(3) {
        let request = match rng.below(60) {
            0 => words(&["CAIRN.SNAPSHOT", "CREATE", ["a", "b"][rng.below(2) as usize]]),
            1 => words(&["CAIRN.SNAPSHOT", "DROP", ["a", "b"][rng.below(2) as usize]]),
            2 => words(&["CAIRN.SNAPSHOT", "ROLLBACK", "a", "DROPLATER"]),
            _ => any_write(rng, style),
        };
        let request: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        let argv = Argv::from(&request[..]);
        let Ok(spec) = resolve(argv) else { continue };
        if spec.answered_by == AnsweredBy::Write {
            let mut op = Vec::new();
            encode_op(&mut op, spec.id, rng.below(2), argv);
            ops.push(op);
        }
    }
    ops
}

fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// Copies the pool and its resume file as a kill at this moment would leave them.
fn image(pool: &Path, to: &Path) {
    fs::copy(pool, to).unwrap();
    let (from, own) =
        (File::open(resume_path(pool)).unwrap(), File::create(resume_path(to)).unwrap());
    own.set_len(layout::FILE_BYTES).unwrap();
    let copy = |at: u64, len: u64| {
        let mut bytes = vec![0; len as usize];
        from.read_exact_at(&mut bytes, at).unwrap();
        own.write_all_at(&bytes, at).unwrap();
    };
    let word = |at: u64| {
        let mut word = [0; 8];
        from.read_exact_at(&mut word, at).unwrap();
        u64::from_ne_bytes(word)
    };
    // The file is sparse, so copy only the regions in use.
    copy(0, layout::UNDO_AT + word(header::UNDO_BYTES));
    for (at, count) in layout::EVENTS_AT.into_iter().zip(state::EVENTS) {
        let counts = layout::STATE_AT.map(|state| word(state + 8 * count as u64));
        copy(at, 8 * counts[0].max(counts[1]));
    }
    adopt_resume_copy(to).unwrap();
}

/// Restarts from an image taken after `upto` entries. Returns whether it resumed without replay.
fn resume_from_image(image: &Path, upto: u64, done: &[AppliedEntry]) -> bool {
    let (mut store, checkpointer, opened) = Store::open_file(image, &OPTIONS).unwrap();
    let resumed = store.resume(BOOT, (Term(1), LogIndex(u64::MAX))).unwrap();
    let (_, applied) = store.applied();
    if resumed {
        assert!(applied.0 == upto || applied.0 == upto + 1, "{applied} of {upto}");
        assert!(!resume_path(image).exists(), "another start goes by the log");
    } else {
        assert_eq!(applied, opened.applied.1);
    }
    store.enable_resume(BOOT);
    let mut process =
        Process { engine: Engine::new(store), checkpointer, pass: Compaction::default() };
    if applied.0 > 0 {
        assert_eq!(
            process.hash(),
            done[applied.0 as usize - 1].hash,
            "entry {applied}, resumed {resumed}"
        );
    }
    // Later entries must give the same results as in the original run.
    let next = applied.0 as usize;
    for (entry, index) in done.iter().skip(next).take(25).zip(applied.0 + 1..) {
        process.apply(index, &entry.ops, entry.now_ms);
        if index % 9 == 0 {
            process.checkpoint();
        }
        if index % 8 == 0 {
            assert_eq!(process.hash(), entry.hash, "entry {index} behind {applied}");
        }
    }
    process.checkpoint();
    process.checkpoint();
    drop(process);
    let report = check_file(image, true, &mut |_, _| {}).unwrap();
    assert!(report.is_clean(), "entry {applied}, resumed {resumed}: {report:?}");
    resumed
}

fn run(seed: u64) -> [u64; 2] {
    let mut rng = Rng(seed);
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let pool = dir.path().join("pool");
    let mut process = Process::start(&pool);
    let mut fill_limit = Vec::new();
    encode_fill_limit(&mut fill_limit);
    let mut done: Vec<AppliedEntry> = Vec::new();
    let killed = Rc::<RefCell<Vec<(PathBuf, u64)>>>::default();
    let mut now_ms = START_MS;
    for index in 1..=ENTRIES {
        if rng.one_in(8) {
            let (pool, killed) = (pool.clone(), Rc::clone(&killed));
            // Vary the number of memory writes before the kill, so that some kills interrupt the
            // savepoint at the end of the entry.
            let stores = [20, 200, 2000][rng.below(3) as usize];
            kill_points::set_hook(rng.below(stores), move || {
                let to = pool.with_extension(index.to_string());
                image(&pool, &to);
                killed.borrow_mut().push((to, index - 1));
            });
        }
        now_ms += rng.below(2000);
        let ops = if index == 1 { vec![fill_limit.clone()] } else { any_entry(&mut rng, now_ms) };
        if rng.one_in(4) {
            // Use different operations than the next entry, which would mask an incomplete
            // rollback.
            process.speculate(&any_entry(&mut rng, now_ms), now_ms);
        }
        process.apply(index, &ops, now_ms);
        // Cancel the kill if it has not fired during this entry.
        kill_points::cancel_hook();
        done.push(AppliedEntry { ops, now_ms, hash: process.hash() });
        process.run_maintenance(&mut rng);
    }
    drop(process);
    let images = killed.borrow().clone();
    let mut counts = [0, 0];
    for (image, upto) in images {
        counts[usize::from(resume_from_image(&image, upto, &done))] += 1;
        fs::remove_file(&image).unwrap();
        let _ = fs::remove_file(resume_path(&image));
    }
    counts
}

/// Kills at random points in a workload of writes, snapshots, rollbacks, checkpoints and
/// compaction.
// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn resumes_after_the_last_entry_from_any_kill_point() {
    let mut counts = [0, 0];
    for seed in seeds(3) {
        println!("seed {seed} (CAIRN_SEED={seed} repeats it)");
        let [replays, resumes] = run(seed);
        counts = [counts[0] + replays, counts[1] + resumes];
    }
    println!("{} went on, {} would replay", counts[1], counts[0]);
    assert!(counts[1] > 5 * counts[0].max(1), "{counts:?}");
}
