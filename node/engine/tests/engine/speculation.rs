//! Applying a speculation's operations reproduces it exactly, for random commands of every kind.

use cairn_engine::{ENGINE_VERSION, OpEnv, Speculation, encode_exec, state_hash};
use cairn_protocol::command::{Flags, resolve};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;

use super::harness::{Replica, Rng, seeds};
use super::request_generator::{RequestParams, any_request, any_write, writes};

const START_MS: u64 = 1_700_000_000_000;

/// An empty consumer group poll. It updates the consumer's last-seen time speculatively but is not
/// logged; the engine tracks that time outside the pool.
struct IdlePoll {
    words: Vec<Vec<u8>>,
    hash_before: u64,
}

impl IdlePoll {
    /// Returns the client-visible state of the polled streams.
    fn streams(&self, replica: &Replica) -> Vec<u8> {
        let (mut replies, at) = (Vec::new(), OpEnv { now_ms: replica.now_ms, seed: 0 });
        for key in &self.words {
            let words: [&[u8]; 6] = [b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"];
            let (argv, w) = (Argv::from(&words[..]), &mut Writer::new(&mut replies, Proto::Resp2));
            replica.engine.read(resolve(argv).unwrap(), Db(0), argv, &at, w).unwrap();
        }
        replies
    }
}

/// Dry-runs up to `most` random commands, stopping at an idle poll. Returns the replies of the
/// recorded ones.
fn run_dry(
    replica: &mut Replica,
    rng: &mut Rng,
    most: u64,
    seed: u64,
) -> (Speculation, Vec<Vec<u8>>, Option<IdlePoll>) {
    let style = RequestParams { keys: 4, members: 200, typical: 40, now_ms: START_MS };
    let style =
        if rng.one_in(8) { style } else { RequestParams { members: 12, typical: 4, ..style } };
    // Use the timestamp and seed of an entry's first operation.
    let mut rehearsal = Speculation::new(OpEnv { now_ms: replica.now_ms, seed }, ENGINE_VERSION);
    // Pausable speculation runs on a copy of the root.
    replica.engine.begin_speculation(rng.one_in(4));
    let mut told = Vec::new();
    for _ in 0..rng.below(most) {
        let row = writes().nth(rng.below(4 * writes().count() as u64) as usize);
        let words = match row {
            Some(spec) => any_request(rng, spec, style),
            None => any_write(rng, style),
        };
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let (argv, mut reply) = (Argv::from(&argv[..]), Vec::new());
        let spec = resolve(argv).expect("a command");
        if spec.flags.contains(Flags::NOSCRIPT) {
            continue;
        }
        let recorded = rehearsal.operations().len();
        let is_poll = matches!(spec.name, "xreadgroup" | "xclaim" | "xautoclaim");
        let hash_before = is_poll.then(|| hash(replica));
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        rehearsal.execute(&mut replica.engine, spec, Db(0), argv, &mut w).unwrap();
        if rehearsal.operations().len() > recorded {
            told.push(reply);
        } else if let Some(hash_before) = hash_before.filter(|it| *it != hash(replica)) {
            return (rehearsal, told, Some(IdlePoll { words, hash_before }));
        }
    }
    (rehearsal, told, None)
}

fn hash(replica: &Replica) -> u64 {
    state_hash(replica.engine.store().view()).unwrap()
}

#[test]
#[ignore = "slow"]
fn speculation_rolls_back_cleanly_and_matches_apply() {
    for seed in seeds(12) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, mut replica) = (Rng(seed), Replica::new(START_MS));
        for step in 0..400 {
            replica.now_ms += rng.below(3);
            let before = hash(&replica);
            let (rehearsal, told, poll) = run_dry(&mut replica, &mut rng, 12, step);
            let rehearsed = poll.as_ref().map_or_else(|| hash(&replica), |it| it.hash_before);
            let polled = poll.as_ref().map(|it| it.streams(&replica));
            replica.engine.end_speculation().unwrap();
            assert_eq!(hash(&replica), before, "seed {seed}, step {step}: a trace");
            if rng.one_in(20) {
                // Check the pool right after the rollback, as an aborted script leaves it. A later
                // write could hide a stale block checksum by recomputing it.
                replica.assert_consistent();
            }
            let reply = replica.propose(|out| encode_exec(out, rehearsal.operations()), step);
            assert_eq!(
                hash(&replica),
                rehearsed,
                "seed {seed}, step {step}: not what was rehearsed"
            );
            assert!(
                poll.map(|it| it.streams(&replica)) == polled,
                "seed {seed}, step {step}: a poll is lost"
            );
            let head = format!("*{}\r\n", told.len()).into_bytes();
            assert_eq!(reply, [head, told.concat()].concat(), "seed {seed}, step {step}");
            match rng.below(40) {
                0 => replica.checkpoint(),
                1 => replica.crash_and_recover(),
                _ => {}
            }
        }
    }
}

// Promise: reference/guarantees.md#scripts
#[test]
fn kept_speculation_matches_replay() {
    let mut kept = 0;
    for seed in seeds(6) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, mut replica) = (Rng(seed), Replica::new(START_MS));
        for step in 0..400 {
            replica.now_ms += rng.below(3);
            let (rehearsal, ..) = run_dry(&mut replica, &mut rng, 6, step);
            let encode = |out: &mut Vec<u8>| encode_exec(out, rehearsal.operations());
            if rehearsal.is_final() && replica.engine.may_keep_speculation() {
                replica.keep(encode, step);
                kept += 1;
            } else {
                replica.engine.end_speculation().unwrap();
                replica.propose(encode, step);
            }
            if rng.one_in(10) {
                let before = hash(&replica);
                if rng.one_in(4) {
                    replica.assert_consistent();
                }
                replica.crash_and_recover();
                assert_eq!(hash(&replica), before, "seed {seed}, step {step}");
            }
        }
    }
    assert!(kept > 100, "only {kept} speculations were kept");
}
