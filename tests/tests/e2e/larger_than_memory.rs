//! Tables larger than memory: their pages are prefetched in batches, and scrubbing evicts none from
//! the page cache.
//!
//! The nodes are configured with a small page cache and start cold. The tests count major page
//! faults.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use cairn_needs::needs;
use cairn_store::media::{self, medium_in};
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

/// Number of fields in the large hash, and of small hashes: 70 MB in total.
const ROWS: u64 = 21_000;
const ROW_BYTES: usize = 1536;
const LOOKED_UP: u64 = 1000;
const LITTLE_MEMORY: &str = "64mb";
const DISK_READS_MESSAGE: &str = "commands will read from the disk";

fn vector(row: u64) -> Vec<u8> {
    row.to_le_bytes().repeat(ROW_BYTES / 8)
}

fn name(row: u64) -> Vec<u8> {
    row.to_le_bytes().to_vec()
}

/// Returns row numbers spread out so that no two rows share a page.
fn scattered(first: u64) -> impl Iterator<Item = u64> + Clone {
    (0..LOOKED_UP).map(move |number| first + number * (ROWS / LOOKED_UP))
}

fn on_a_disk() -> Scratch {
    let scratch = Scratch::new(Medium::File);
    assert_eq!(medium_in(scratch.path()).expect("a file system"), media::Medium::File);
    scratch
}

fn load(conn: &mut Conn) {
    for first in (0..ROWS).step_by(500) {
        let rows = first..first + 500;
        let small = |row| vec![b"HSET".to_vec(), name(row), b"vector".to_vec(), vector(row)];
        let mut large = vec![b"HSET".to_vec(), b"table".to_vec()];
        large.extend(rows.clone().flat_map(|row| [name(row), vector(row)]));
        let requests: Vec<_> = rows.map(small).chain([large]).collect();
        let replies = conn.call_all(&requests).expect("the node takes the rows");
        assert!(replies.iter().all(|reply| !reply.is_error()));
    }
}

/// Evicts a stopped node's pool from the page cache.
fn evict_from_page_cache(dir: &Path) {
    let pool = File::open(dir.join("shard-0.pool")).expect("a pool");
    pool.sync_all().expect("the pool is written");
    rustix::fs::fadvise(&pool, 0, None, rustix::fs::Advice::DontNeed).expect("advice is taken");
}

/// Returns the options of a stopped node that has the rows on disk, but none in the page cache.
fn loaded(scratch: &Scratch) -> NodeOptions {
    let node = NodeOptions::new(scratch.path()).set("memory", "256mb").start();
    load(&mut node.connect());
    let (options, _) = node.stop();
    evict_from_page_cache(scratch.path());
    options
}

/// Sends one HMGET with many fields, as HugeCTR does.
fn look_up_fields(conn: &mut Conn, first: u64) {
    let mut request = vec![b"HMGET".to_vec(), b"table".to_vec()];
    request.extend(scattered(first).map(name));
    let reply = conn.call(&request).expect("a reply");
    let values = reply.items().iter().map(|item| item.bytes().map(<[u8]>::to_vec));
    assert!(values.eq(scattered(first).map(|row| Some(vector(row)))));
}

/// Sends a pipeline of HMGETs on many keys, as Feast does.
fn look_up_keys(conn: &mut Conn, first: u64) {
    let request = |row| vec![b"HMGET".to_vec(), name(row), b"vector".to_vec()];
    let replies = conn.call_all(&scattered(first).map(request).collect::<Vec<_>>());
    for (reply, row) in replies.expect("replies").iter().zip(scattered(first)) {
        assert_eq!(reply.items()[0].bytes(), Some(&vector(row)[..]));
    }
}

/// Returns the node's major page faults during `work`.
fn faults_during(node: &Node, work: impl FnOnce()) -> u64 {
    let faults = || -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).expect("it runs");
        let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
        fields.split_whitespace().nth(9).and_then(|count| count.parse().ok()).expect("majflt")
    };
    let before = faults();
    work();
    faults() - before
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn cold_rows_are_prefetched_once_the_pool_exceeds_memory() {
    let scratch = on_a_disk();
    let node = loaded(&scratch).set("scrub-rate", "0").start();
    let mut conn = node.connect();
    for look_up in [look_up_fields, look_up_keys] {
        let faults = faults_during(&node, || look_up(&mut conn, 0));
        assert!(faults > LOOKED_UP / 2, "only {faults} faults while the pool fits");
    }
    assert_eq!(
        call_ok(node.address(), &["CONFIG", "SET", "page-cache", LITTLE_MEMORY]).text(),
        "OK"
    );
    assert!(node.eventually_logs(DISK_READS_MESSAGE), "{}", node.log());
    for look_up in [look_up_fields, look_up_keys] {
        let faults = faults_during(&node, || look_up(&mut conn, 10));
        assert!(faults < LOOKED_UP / 4, "{faults} faults");
    }
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_leader_prefetches_for_forwarded_reads() {
    let scratch = on_a_disk();
    let mut cluster = Cluster::start(scratch.path());
    load(&mut cluster.node(cluster.leader()).connect());
    for at in 0..3 {
        cluster.stop(at);
        evict_from_page_cache(cluster.options(at).dir());
    }
    cluster.set("scrub-rate", "0");
    cluster.set("page-cache", LITTLE_MEMORY);
    let cluster = cluster.started();
    let at = cluster.leader();
    let (leader, follower) = (cluster.node(at), cluster.node((at + 1) % 3));
    assert!(leader.eventually_logs(DISK_READS_MESSAGE), "{}", leader.log());
    assert_eq!(call_ok(follower.address(), &["HLEN", "table"]).int(), Some(ROWS as i64));
    let faults = faults_during(leader, || look_up_fields(&mut follower.connect(), 0));
    assert!(faults < LOOKED_UP / 4, "{faults} faults");
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn scrubbing_leaves_the_page_cache_unchanged() {
    let scratch = on_a_disk();
    let node = loaded(&scratch).set("scrub-rate", "40").set("page-cache", LITTLE_MEMORY).start();
    let mut conn = node.connect();
    look_up_fields(&mut conn, 0);
    let is_through = || node.info("scrub_passes") != "0";
    assert!(process::eventually(Duration::from_secs(60), is_through));
    assert_eq!(call_ok(node.address(), &["CONFIG", "SET", "page-cache", "auto"]).text(), "OK");
    // The node reevaluates its memory once a second. After that, each uncached page causes a fault.
    std::thread::sleep(Duration::from_millis(1500));
    let [hot, cold] =
        [0, 10].map(|first| faults_during(&node, || look_up_fields(&mut conn, first)));
    assert!(hot < LOOKED_UP / 4, "{hot} faults for rows that were in memory");
    assert!(cold > LOOKED_UP / 2, "only {cold} faults for rows that nobody has asked for");
}
