//! A standalone node's state equals a replay of its log, whichever path the entries took:
//! pipelines, transactions, scripts whose speculative writes were kept, chunks of large values,
//! deliveries to blocked clients, or aborted operations.
//!
//! `CAIRN_SEED=n` repeats one history, `CAIRN_SEEDS=n` runs that many.

use std::time::Duration;

use cairn_tests::cluster::{blocked, call_ok};
use cairn_tests::generate::{Step, stream};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::node_log::Fault;
use cairn_tests::resp::Conn;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

const STEPS: usize = 500;
const CALL: &str = "return redis.pcall(unpack(ARGV))";

fn command(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// Runs random writes and returns their connection. Closing it makes the node drop the staged
/// arguments of any open transaction.
fn write_a_history(node: &Node, seed: u64, has_panics: bool) -> Conn {
    let (mut rng, mut conn, mut pipeline) = (Rng::new(seed), node.connect(), Vec::new());
    let wait = || {
        blocked(
            Duration::from_secs(30),
            node.address(),
            &["BLMOVE", "in", "out", "LEFT", "RIGHT", "0"],
        )
    };
    // Start with a blocked client, which disables the fast path that keeps a script's speculative
    // writes.
    let mut waiting = vec![wait()];
    for (number, step) in stream(seed, STEPS).into_iter().enumerate() {
        let mut args = match step {
            Step::Call(args) => args,
            Step::Pop { .. } => step.pop(),
            Step::Scan { .. } | Step::Pause => continue,
        };
        if rng.once_in(3) {
            args.splice(..0, command(&["EVAL", CALL, "0"]));
        }
        pipeline.push(args);
        match rng.below(120) {
            0 => pipeline.push(command(&["APPEND", "long", &"v".repeat(1_100_000)])),
            1 if has_panics => pipeline.push(command(&["SADD", "set", "poison-late"])),
            2 => pipeline.push(command(&["EVAL", CALL, "0", "SPOP", "drawn", "2"])),
            3 => pipeline.push(command(&["SADD", "drawn", "a", "b", "c", "d", "e", "f"])),
            _ => {}
        }
        if rng.once_in(2) {
            conn.call_all(&std::mem::take(&mut pipeline)).expect("answered");
        }
        if let Some(mut client) = waiting.pop_if(|_| number > STEPS / 4) {
            call_ok(node.address(), &["RPUSH", "in", "job"]);
            client.receive().expect("answered");
        }
    }
    conn
}

// Promise: reference/guarantees.md#durability
#[test]
fn standalone_state_equals_log_replay() {
    for seed in seeds(4) {
        println!("CAIRN_SEED={seed}");
        let scratch = Scratch::new(if seed % 4 == 3 { Medium::File } else { Medium::Memory });
        let options = NodeOptions::new(scratch.path()).set("epoch-ms", "60000");
        let options = options.expecting(Fault::Panic).expecting(Fault::AbortedOperation);
        let node = options.env("TEST_CAIRN_PANIC_AT", "poison").start();
        let digest = |node: &Node| call_ok(node.address(), &["DEBUG", "DIGEST"]).text();
        call_ok(node.address(), &["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
        // Inject panics for only one seed in four: an aborted operation forces a checkpoint, which
        // leaves less log to replay.
        let _open = write_a_history(&node, seed, seed % 4 == 0);
        let index: u64 = node.info("raft_applied_index").parse().expect("a number");
        let live = digest(&node);
        node.kill9();
        let _ = std::fs::remove_file(scratch.path().join("shard-0.pool.resume"));
        let replayed = recover(scratch.path(), index);
        assert_eq!(format!("{replayed:040x}"), live, "CAIRN_SEED={seed}");
    }
}

/// Recovers a stopped node whose log ends at `index`, and returns its state hash.
fn recover(dir: &std::path::Path, index: u64) -> u64 {
    use cairn_config::Durability;
    let all = cairn_replica::recovery::recover_all(dir, Durability::Always, 1 << 30);
    let first = all.expect("it opens").swap_remove(0);
    assert!(first.found.replayed_entries > 0 && first.found.halted.is_none(), "{:?}", first.found);
    let last = first.engine.store().applied().1.0;
    assert_eq!(last, index, "the node has logged something by itself meanwhile");
    cairn_engine::state_hash(first.engine.store().view()).expect("it can be read")
}
