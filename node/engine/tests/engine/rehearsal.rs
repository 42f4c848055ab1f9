//! What was rehearsed is what is done: for random commands of every kind.

use cairn_engine::{At, ENGINE_VERSION, Rehearsal, encode_exec, state_hash};
use cairn_protocol::command::{Flags, resolve};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;

use super::harness::{Replica, Rng, seeds};
use super::requests::{Style, any_request, any_write, writes};

const START_MS: u64 = 1_700_000_000_000;

/// Begins a trial, and executes up to `most` random commands in it; the replies of those that were recorded.
fn rehearse(
    replica: &mut Replica,
    rng: &mut Rng,
    most: u64,
    seed: u64,
) -> (Rehearsal, Vec<Vec<u8>>) {
    let style = Style { keys: 4, members: 200, typical: 40, now_ms: START_MS };
    let style = if rng.one_in(8) { style } else { Style { members: 12, typical: 4, ..style } };
    // Of an operation that an entry begins with.
    let mut rehearsal = Rehearsal::new(At { now_ms: replica.now_ms, seed }, ENGINE_VERSION);
    // One that may be paused lies on a branch.
    replica.engine.begin_trial(rng.one_in(4));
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
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        rehearsal.execute(&mut replica.engine, spec, Db(0), argv, &mut w).unwrap();
        if rehearsal.operations().len() > recorded {
            told.push(reply);
        }
    }
    (rehearsal, told)
}

fn hash(replica: &Replica) -> u64 {
    state_hash(replica.engine.store().view()).unwrap()
}

#[test]
#[ignore = "slow"]
fn what_was_rehearsed_leaves_no_trace_and_is_what_is_done() {
    for seed in seeds(12) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, mut replica) = (Rng(seed), Replica::new(START_MS));
        for step in 0..400 {
            replica.now_ms += rng.below(3);
            let before = hash(&replica);
            let (rehearsal, told) = rehearse(&mut replica, &mut rng, 12, step);
            let rehearsed = hash(&replica);
            replica.engine.end_trial().unwrap();
            assert_eq!(hash(&replica), before, "seed {seed}, step {step}: a trace");
            if rng.one_in(20) {
                // As after a script that was cut off: no later write seals its blocks again.
                replica.assert_sound();
            }
            let reply = replica.propose(|out| encode_exec(out, rehearsal.operations()), step);
            assert_eq!(
                hash(&replica),
                rehearsed,
                "seed {seed}, step {step}: not what was rehearsed"
            );
            let head = format!("*{}\r\n", told.len()).into_bytes();
            assert_eq!(reply, [head, told.concat()].concat(), "seed {seed}, step {step}");
            match rng.below(40) {
                0 => replica.commit(),
                1 => replica.crash_and_recover(),
                _ => {}
            }
        }
    }
}

// Promise: consistency.md#scripts
#[test]
fn a_trial_that_is_kept_is_what_a_replay_makes_of_its_entry() {
    let mut kept = 0;
    for seed in seeds(6) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, mut replica) = (Rng(seed), Replica::new(START_MS));
        for step in 0..400 {
            replica.now_ms += rng.below(3);
            let (rehearsal, _) = rehearse(&mut replica, &mut rng, 6, step);
            let encode = |out: &mut Vec<u8>| encode_exec(out, rehearsal.operations());
            if rehearsal.is_final() && replica.engine.may_keep_trial() {
                replica.keep(encode, step);
                kept += 1;
            } else {
                replica.engine.end_trial().unwrap();
                replica.propose(encode, step);
            }
            if rng.one_in(10) {
                let before = hash(&replica);
                if rng.one_in(4) {
                    replica.assert_sound();
                }
                replica.crash_and_recover();
                assert_eq!(hash(&replica), before, "seed {seed}, step {step}");
            }
        }
    }
    assert!(kept > 100, "only {kept} trials were kept");
}
