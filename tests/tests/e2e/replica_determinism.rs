//! Determinism: the same operations must give the same replies and state on pools with different
//! histories.
//!
//! One replica is fresh and undisturbed. The other held different data before, and between
//! operations it checkpoints, crashes, replays its log and reclaims dropped trees, so its physical
//! layout differs. `CAIRN_SEED=n` replays one history, and `CAIRN_SEEDS=n` runs `n` of them.

use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION, Engine, OpEnv, state_hash};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, resolve};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{EntryHeader, EntryRef, encode_entry_header, encode_op};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::check::check;
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Checkpointer, PoolOptions, Store};
use cairn_tests::generate::{Step, show, stream};
use cairn_tests::rng::{Rng, seeds};

const CAPACITY_BYTES: u64 = 256 << 20;
const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: CAPACITY_BYTES, new_hash_key: [3, 5], new_uuid: [9; 16] };
const START_MS: u64 = 1_700_000_000_000;
const STEPS: usize = 600;

/// A pool with an engine over it, and the log that a crash would replay.
struct Replica {
    engine: Engine,
    checkpointer: Checkpointer,
    mem: Arc<Mem>,
    index: u64,
    log: Vec<Vec<u8>>,
}

impl Replica {
    fn new() -> Replica {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY_BYTES))));
        let (store, checkpointer, _) = Store::open(Arc::clone(&mem), &OPTIONS).unwrap();
        Replica { engine: Engine::new(store), checkpointer, mem, index: 0, log: Vec::new() }
    }

    fn apply(&mut self, entry: Vec<u8>) -> Vec<u8> {
        self.index += 1;
        let reply = apply(&mut self.engine, &entry, self.index);
        self.log.push(entry);
        reply
    }

    fn checkpoint(&mut self) {
        self.checkpointer.checkpoint_now(self.engine.store_mut()).unwrap();
        self.log.clear();
    }

    fn crash_and_recover(&mut self) {
        let (store, checkpointer, _) = Store::open(Arc::clone(&self.mem), &OPTIONS).unwrap();
        self.engine = Engine::new(store);
        self.checkpointer = checkpointer;
        let first = self.index - self.log.len() as u64 + 1;
        for (index, entry) in (first..).zip(&self.log) {
            apply(&mut self.engine, entry, index);
        }
    }

    /// Randomly checkpoints, crashes, pins or reclaims between two operations.
    fn perturb(&mut self, rng: &mut Rng) {
        match rng.below(60) {
            0 => self.checkpoint(),
            1 => self.crash_and_recover(),
            2 => drop(self.engine.store_mut().pin()),
            3..=6 => drop(self.engine.store_mut().reclaim(rng.below(30) as usize).unwrap()),
            _ => {}
        }
    }

    fn hash(&self) -> u64 {
        state_hash(self.engine.store().view()).unwrap()
    }
}

fn apply(engine: &mut Engine, entry: &[u8], index: u64) -> Vec<u8> {
    let entry = EntryRef::decode(entry).unwrap();
    let EntryHeader { now_ms, seed, .. } = *entry.header();
    let mut reply = Vec::new();
    for op in entry.ops() {
        let mut w = Writer::new(&mut reply, Proto::Resp3);
        engine.apply(&op.unwrap(), &OpEnv { now_ms, seed }, &mut w).unwrap();
    }
    engine.finish_entry(Term(1), LogIndex(index), now_ms);
    reply
}

fn entry(spec: &Spec, argv: Argv<'_>, now_ms: u64, seed: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let header = EntryHeader {
        engine_version: ENGINE_VERSION,
        count: 1,
        now_ms,
        seed,
        ..EntryHeader::default()
    };
    encode_entry_header(&mut out, &header);
    encode_op(&mut out, spec.id, 0, argv);
    out
}

/// Whether the reply is specific to a replica: access statistics, and scan cursors, which depend on
/// the leaf layout.
fn is_local(command: CommandId) -> bool {
    use CommandId::{ObjectFreq, ObjectIdleTime};
    matches!(command, ObjectFreq | ObjectIdleTime) || command.spec().name.ends_with("scan")
}

/// Ages a pool: writes other keys, checkpoints, then flushes.
fn age(replica: &mut Replica, seed: u64) {
    for step in stream(seed ^ 0xa9e, STEPS / 2) {
        let Step::Call(args) = step else { continue };
        let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let Ok(spec) = resolve(Argv::from(&words[..])) else { continue };
        if spec.answered_by == AnsweredBy::Write {
            replica.apply(entry(spec, Argv::from(&words[..]), START_MS, seed));
        }
    }
    replica.checkpoint();
    let flush: [&[u8]; 1] = [b"FLUSHALL"];
    replica.apply(entry(CommandId::FlushAll.spec(), Argv::from(&flush[..]), START_MS, seed));
}

fn history(seed: u64) {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let (mut calm, mut tried) = (Replica::new(), Replica::new());
    age(&mut tried, seed);
    let mut now_ms = START_MS;
    for (number, step) in stream(seed, STEPS).into_iter().enumerate() {
        now_ms += [0, 0, 1, 7][rng.below(4) as usize];
        let Step::Call(args) = step else { continue };
        let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let argv = Argv::from(&words[..]);
        let Ok(spec) = resolve(argv) else { continue };
        if spec.answered_by == AnsweredBy::Server || is_local(spec.id) {
            continue;
        }
        let entry = entry(spec, argv, now_ms, rng.bits());
        let (one, other) = (calm.apply(entry.clone()), tried.apply(entry));
        assert_eq!(
            one.escape_ascii().to_string(),
            other.escape_ascii().to_string(),
            "seed {seed}, step {number}: {}",
            show(&args)
        );
        tried.perturb(&mut rng);
        if rng.once_in(50) {
            assert_eq!(calm.hash(), tried.hash(), "seed {seed}, after {}", show(&args));
        }
    }
    assert_eq!(calm.hash(), tried.hash(), "seed {seed}");
    assert_eq!(
        calm.engine.store().content_bytes(),
        tried.engine.store().content_bytes(),
        "seed {seed}: what they count against the limit"
    );
    for mut replica in [calm, tried] {
        replica.checkpoint();
        let report = check(replica.mem, true, &mut |_, _| {}).unwrap();
        assert!(report.is_clean(), "seed {seed}: {report:?}");
    }
}

#[test]
fn pools_with_different_histories_give_equal_replies_and_hashes() {
    for seed in seeds(25) {
        eprintln!("replicas: CAIRN_SEED={seed} repeats this one");
        history(seed);
    }
}

#[test]
fn the_hash_sees_every_part_of_the_state() {
    let rows: &[&[&str]] = &[
        &["SET k v"],
        &["SET k w"],
        &["SET l v"],
        &["SET k v", "PEXPIREAT k 1800000000000"],
        &["SET k v", "MOVE k 1"],
        &["SET k v", "APPEND k "],
        &["SET k v", "SET k2 v"],
        &["RPUSH l a b"],
        &["RPUSH l b a"],
        &["SADD s a b"],
        &["HSET h a b"],
        &["ZADD z 1 a"],
        &["ZADD z 2 a"],
        &[],
    ];
    let mut hashes = std::collections::BTreeSet::new();
    for commands in rows {
        let mut replica = Replica::new();
        for command in *commands {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let argv = Argv::from(&words[..]);
            replica.apply(entry(resolve(argv).unwrap(), argv, START_MS, 0));
        }
        assert!(hashes.insert(replica.hash()), "{commands:?}");
    }
}
