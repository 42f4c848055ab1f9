//! Space usage stays proportional to live data under overwrites of shifting sizes and snapshots.

use std::time::Duration;

use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process;
use cairn_tests::resp::Conn;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

const KEYS: u64 = 6_000;
/// Allowance for one partly filled slab per block size, and the pool's working space.
const SPARE_BYTES: u64 = 8 << 20;

fn overwrite(conn: &mut Conn, rng: &mut Rng, typical: u64, count: u64) {
    for _ in 0..count / 100 {
        for _ in 0..100 {
            let key = format!("key:{}", rng.below(KEYS));
            let value = "v".repeat(1 + rng.below(2 * typical) as usize);
            conn.queue(&["SET", &key, &value]);
        }
        conn.flush().expect("the node takes a pipeline");
        for _ in 0..100 {
            assert_eq!(conn.receive().expect("a reply").text(), "OK");
        }
    }
}

/// Waits until slab usage is close to the live data, and the file size close to slab usage.
fn await_compacted(node: &Node, when: &str) {
    let fields = ["pool_bytes", "pool_used_bytes", "pool_live_bytes", "evacuated_blocks"];
    let packed = process::eventually(Duration::from_secs(30), || {
        let [pool, used, live] = [0, 1, 2].map(|at| node.number(fields[at]));
        used <= live / 100 * 125 + SPARE_BYTES && pool <= used / 100 * 125 + SPARE_BYTES
    });
    let found = fields.map(|field| (field, node.number(field)));
    println!("{when}: {found:?}");
    assert!(packed, "{when}: {found:?}");
}

#[test]
#[ignore = "slow"]
fn overwriting_in_shifting_sizes_and_dropping_snapshots_leaves_no_holes() {
    for seed in seeds(1) {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let scratch = Scratch::new(Medium::Memory);
        let node = NodeOptions::new(scratch.path()).set("memory", "1gb").start();
        let mut conn = node.connect();
        for (round, typical) in [9_000, 300, 2_000, 20, 700].into_iter().enumerate() {
            overwrite(&mut conn, &mut rng, typical, 2 * KEYS);
            let name = format!("s{round}");
            let take = conn.call(&["CAIRN.SNAPSHOT", "CREATE", &name]).expect("a reply");
            assert_eq!(take.text(), "OK");
            overwrite(&mut conn, &mut rng, typical, KEYS);
            if round % 2 == 1 {
                let drop = conn.call(&["CAIRN.SNAPSHOT", "DROP", &name]).expect("a reply");
                assert_eq!(drop.text(), "OK");
            }
        }
        for name in ["s0", "s4", "s2"] {
            conn.call(&["CAIRN.SNAPSHOT", "DROP", name]).expect("a reply");
        }
        assert!(process::eventually(Duration::from_secs(20), || {
            node.number("snapshots_kept_bytes") == 0
        }));
        await_compacted(&node, "all snapshots dropped");
        // The file also shrinks from its peak size.
        conn.call(&["FLUSHALL"]).expect("a reply");
        overwrite(&mut conn, &mut rng, 50, KEYS);
        await_compacted(&node, "hardly anything left");
    }
}

/// Such commands add nothing to the log, and their garbage is freed lazily.
#[test]
#[ignore = "slow"]
fn replacing_large_values_with_short_commands_does_not_fill_the_pool() {
    // The larger value is copied on another thread, behind a read snapshot.
    for value_bytes in [100 << 10, 4 << 20] {
        let scratch = Scratch::new(Medium::Memory);
        let options = NodeOptions::new(scratch.path()).set("memory", "1gb");
        let node = options.set("epoch-ms", "60000").start();
        let mut conn = node.connect();
        assert_eq!(
            conn.call(&["SET", "a", &"v".repeat(value_bytes)]).expect("a reply").text(),
            "OK"
        );
        for _ in 0..(600 << 20) / value_bytes {
            assert_eq!(conn.call(&["COPY", "a", "b", "REPLACE"]).expect("a reply").int(), Some(1));
        }
        let pool_bytes = node.number("pool_bytes");
        assert!(pool_bytes < 300 << 20, "{pool_bytes} bytes for two values of {value_bytes}");
    }
}
