//! A few seconds of the soak test (`cargo bench -p cairn-tests --bench soak`), and a test that its
//! checker detects errors.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_tests::node::standalone_node;
use cairn_tests::rng::seeds;
use cairn_tests::scratch::Medium;
use cairn_tests::soak::Soak;
use cairn_tests::soak::writer::{Controls, Writer};

/// For a longer run, use `cargo bench -p cairn-tests --bench soak`.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
#[ignore = "slow"]
fn churn_with_expiry_snapshots_and_kills_matches_the_model() {
    for seed in seeds(1) {
        eprintln!("soak: seed {seed} (CAIRN_SEED={seed} repeats its choices)");
        let summary = Soak::new(Medium::Memory, seed).run(Duration::from_secs(6), |_| {});
        eprintln!("soak: {summary:?}");
        assert!(summary.rounds > 0 && summary.acknowledged > 0, "{summary:?}");
    }
}

/// Modifies a writer's keys from another connection. The checker must detect each kind of change.
#[test]
#[ignore = "slow"]
fn deviations_from_the_model_are_detected() {
    let (_scratch, node) = standalone_node();
    let (writer, orders) = (Writer::new(0, 1), Controls::default());
    std::thread::scope(|scope| {
        scope.spawn(|| writer.run(node.address(), &orders));
        std::thread::sleep(Duration::from_millis(1500));
        orders.stop.store(true, Ordering::Relaxed);
    });
    let mut conn = node.connect();
    let judge = |conn: &mut _| {
        let (found, times) = writer.read_back(conn);
        writer.candidates().matching(&found, times).map(drop)
    };
    judge(&mut conn).expect("nobody has meddled yet");
    // Only an existing key can be given a TTL.
    let mut written = (6..1000).map(|number| format!("w0:{number}"));
    let written =
        written.find(|key| conn.call(&["EXISTS", key]).expect("a reply").int() == Some(1));
    let written = written.expect("it wrote something");
    // A key's number modulo 6 gives its type: string, number, hash, list, set or sorted set.
    let rows: [&[&str]; 7] = [
        &["APPEND", "w0:6", "x"],
        &["INCR", "w0:7"],
        &["HSET", "w0:8", "foreign", "x"],
        &["RPUSH", "w0:9", "foreign"],
        &["SADD", "w0:10", "foreign"],
        &["ZADD", "w0:11", "1", "foreign"],
        &["PEXPIREAT", &written, "99999999999999"],
    ];
    for request in rows {
        let taken = conn.call(&["COPY", request[1], "before"]).expect("a reply");
        conn.call(request).expect("a reply");
        assert!(judge(&mut conn).is_err(), "{request:?} is not noticed");
        let back: &[&str] = if taken.int() == Some(1) {
            &["RENAME", "before", request[1]]
        } else {
            &["DEL", request[1]]
        };
        conn.call(back).expect("a reply");
        judge(&mut conn).unwrap_or_else(|complaint| panic!("{request:?} undone: {complaint}"));
    }
}
