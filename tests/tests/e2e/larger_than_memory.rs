//! Data larger than memory: its pages are prefetched in batches on every replica, and scrubbing evicts
//! none from the page cache.
//!
//! The nodes are configured with a small page cache and start cold. The tests count major page
//! faults.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use cairn_client::Client;
use cairn_needs::needs;
use cairn_store::check::check_file;
use cairn_store::media::{self, medium_in};
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::node::{Node, NodeOptions, binary};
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

/// Evicts a stopped node's pools from the page cache. Loads the program, whose own pages would
/// otherwise count as reads from disk.
fn evict_from_page_cache(dir: &Path) {
    let mut program = File::open(binary()).expect("the program");
    std::io::copy(&mut program, &mut std::io::sink()).expect("it is readable");
    let paths = fs::read_dir(dir).expect("a directory").flatten().map(|file| file.path());
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == "pool")) {
        let pool = File::open(path).expect("a pool");
        pool.sync_all().expect("the pool is written");
        rustix::fs::fadvise(&pool, 0, None, rustix::fs::Advice::DontNeed).expect("advice is taken");
    }
}

/// Returns the options of a stopped node that has the rows on disk, but none in the page cache.
fn loaded(scratch: &Scratch) -> NodeOptions {
    let node = NodeOptions::new(scratch.path()).set("memory", "256mb").start();
    load(&mut node.connect());
    let (options, _) = node.stop();
    evict_from_page_cache(scratch.path());
    options
}

/// Restarts a node with none of its pool in a page cache of this size.
fn restarted_cold(node: Node, page_cache: &str) -> Node {
    let (options, _) = node.stop();
    evict_from_page_cache(options.dir());
    let node = options.set("scrub-rate", "0").set("page-cache", page_cache).start();
    assert!(node.eventually_logs(DISK_READS_MESSAGE), "{}", node.log());
    node
}

fn cold_cluster(scratch: &Scratch) -> Cluster {
    cold_cluster_with(scratch, load)
}

fn load_strings(conn: &mut Conn) {
    for first in (0..2 * ROWS).step_by(500) {
        let set = |row| vec![b"SET".to_vec(), name(row), vector(row)];
        conn.call_all(&Vec::from_iter((first..first + 500).map(set))).expect("replies");
    }
}

fn cold_cluster_with(scratch: &Scratch, load: fn(&mut Conn)) -> Cluster {
    let mut cluster = Cluster::start(scratch.path());
    load(&mut cluster.node(cluster.leader()).connect());
    for at in 0..3 {
        cluster.stop(at);
        evict_from_page_cache(cluster.options(at).dir());
    }
    cluster.set("scrub-rate", "0");
    cluster.set("page-cache", LITTLE_MEMORY);
    let cluster = cluster.started();
    for node in [0, 1, 2].map(|at| cluster.node(at)) {
        assert!(node.eventually_logs(DISK_READS_MESSAGE), "{}", node.log());
    }
    cluster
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
    let before = faults(node);
    work();
    faults(node) - before
}

fn faults(node: &Node) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).expect("it runs");
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    fields.split_whitespace().nth(9).and_then(|count| count.parse().ok()).expect("majflt")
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
#[tokio::test]
#[ignore = "slow"]
async fn the_cold_rows_of_a_table_are_read_together() -> Result<(), cairn_client::Error> {
    let table_at = async |node: &Node| {
        let client = Client::connect(format!("redis://{}", node.address())).await?;
        client.create_table::<u8>("table", ROW_BYTES).await
    };
    let rows_of = |ids: &[u64]| ids.iter().copied().flat_map(vector).collect::<Vec<u8>>();
    let scratch = on_a_disk();
    let node = NodeOptions::new(scratch.path()).set("memory", "256mb").start();
    let table = table_at(&node).await?;
    for ids in Vec::from_iter(0..2 * ROWS).chunks(500) {
        table.update(ids, &rows_of(ids)).await?;
    }
    let node = restarted_cold(node, LITTLE_MEMORY);
    let (table, before) = (table_at(&node).await?, faults(&node));
    let [read, written] = [0, ROWS].map(|first| Vec::from_iter(scattered(first)));
    assert!(table.gather(&read).await? == rows_of(&read));
    let of_reads = faults(&node) - before;
    table.update(&written, &rows_of(&read)).await?;
    let of_writes = faults(&node) - before - of_reads;
    assert!(of_reads.max(of_writes) < LOOKED_UP / 4, "{of_reads} and {of_writes} faults");
    Ok(())
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_leader_prefetches_for_forwarded_reads() {
    let scratch = on_a_disk();
    let cluster = cold_cluster(&scratch);
    let at = cluster.leader();
    let (leader, follower) = (cluster.node(at), cluster.node((at + 1) % 3));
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

/// Stores values of every type in a named database, each far larger than a page.
fn load_types(conn: &mut Conn) {
    let text = |n: u64| format!("{n:0>900}");
    let mut requests = vec![vec!["SET".to_owned(), "string".to_owned(), "x".repeat(4 << 20)]];
    for n in 0..400 {
        let (id, score) = (format!("{}-1", n + 1), n.to_string());
        let commands: [&[&str]; 7] = [
            &["RPUSH", "list", &text(n)],
            &["RPUSH", "scripted", &text(n)[..50]],
            &["HSET", "hash", &score, &text(n)],
            &["SADD", "set", &text(n)],
            &["ZADD", "zset", &score, &text(n)],
            &["XADD", "stream", &id, "field", &text(n)],
            &["SET", &format!("key:{n}"), &text(n).repeat(4)],
        ];
        requests.extend(commands.map(|words| words.iter().map(ToString::to_string).collect()));
    }
    requests.insert(0, vec!["SELECT".to_owned(), "agent".to_owned()]);
    requests.push(vec!["SELECT".to_owned(), "0".to_owned()]);
    assert!(conn.call_all(&requests).expect("replies").iter().all(|reply| !reply.is_error()));
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn every_type_is_read_with_few_page_faults() {
    let scratch = on_a_disk();
    let mut node = NodeOptions::new(scratch.path()).set("memory", "256mb").start();
    load_types(&mut node.connect());
    let mut read_bytes = 0;
    let reads: [(&[&str], usize); 7] = [
        (&["LRANGE", "list", "0", "-1"], 400),
        (&["HVALS", "hash"], 400),
        (&["SMEMBERS", "set"], 400),
        (&["ZRANGE", "zset", "0", "-1"], 400),
        (&["XRANGE", "stream", "-", "+"], 400),
        (&["EVAL", "return redis.call('LRANGE', KEYS[1], 0, -1)", "1", "scripted"], 400),
        (&["GET", "string"], 4 << 20),
    ];
    for (command, len) in reads {
        // The values share pages, so one read would warm the others.
        node = restarted_cold(node, "8mb");
        let mut conn = node.connect();
        conn.call(&["CAIRN.IN", "agent", "DBSIZE"]).expect("a reply");
        let faults = faults_during(&node, || {
            let reply = conn.call(&[&["CAIRN.IN", "agent"], command].concat()).expect("a reply");
            assert_eq!(reply.bytes().map_or_else(|| reply.items().len(), <[u8]>::len), len);
        });
        assert!(faults < 25, "{faults} faults for {command:?}");
        assert!(
            node.number("disk_lookups") > 0 && node.number("disk_wait_p99_usec") > 0,
            "{command:?}"
        );
        read_bytes += node.number("disk_read_bytes");
    }
    assert!(read_bytes > 5 << 20, "{read_bytes}");
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn all_replicas_prefetch_for_forwarded_writes() {
    let scratch = on_a_disk();
    let cluster = cold_cluster(&scratch);
    let update = |row| vec![b"HSET".to_vec(), name(row), b"vector".to_vec(), vector(row + 1)];
    let write = || {
        let mut conn = cluster.node((cluster.leader() + 1) % 3).connect();
        let replies = conn.call_all(&scattered(0).map(update).collect::<Vec<_>>());
        assert!(replies.expect("replies").iter().all(|reply| reply.int() == Some(0)));
        let applied = |at| cluster.node(at).number("raft_applied_index");
        let upto = applied(cluster.leader());
        assert!(
            process::eventually(Duration::from_secs(30), || (0..3).all(|at| applied(at) >= upto))
        );
    };
    let before = [0, 1, 2].map(|at| faults(cluster.node(at)));
    write();
    for (at, before) in before.into_iter().enumerate() {
        let faults = faults(cluster.node(at)) - before;
        assert!(faults < LOOKED_UP / 3, "{faults} faults on node {at}");
    }
    cluster.assert_equal();
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_full_cache_turns_over_and_keeps_its_hot_keys() {
    let scratch = on_a_disk();
    let options = NodeOptions::new(scratch.path()).set("memory", "24mb").set("page-cache", "4mb");
    let node = options.set("maxmemory-policy", "allkeys-lru").set("durability", "everysec").start();
    let (mut conn, hot) = (node.connect(), 0..50);
    let set = |row| vec![b"SET".to_vec(), name(row), vector(row)];
    let get = |row| vec![b"GET".to_vec(), name(row)];
    for first in (0..48_000).step_by(250) {
        let requests: Vec<_> = (first..first + 250).map(set).chain(hot.clone().map(get)).collect();
        let replies = conn.call_all(&requests).expect("replies");
        assert!(replies.iter().all(|reply| !reply.is_error()));
        for (reply, row) in replies[250..].iter().zip(hot.clone()) {
            assert_eq!(reply.bytes(), Some(&vector(row)[..]), "after {first} rows");
        }
    }
    assert!(node.log().contains(DISK_READS_MESSAGE) && node.number("evicted_keys") > 30_000);
    node.stop();
    let report = check_file(&scratch.path().join("shard-0.pool"), true, &mut |_, _| {});
    assert!(report.expect("a pool").is_clean());
}

/// Returns the bytes read from disk by the threads that serve clients or run Raft.
fn foreground_bytes(node: &Node) -> u64 {
    bytes_read_by(node, &["cairn-io", "cairn-raft", "cairn-net", "cairn-beat"])
}

fn bytes_read_by(node: &Node, threads: &[&str]) -> u64 {
    let bytes_of = |thread: fs::DirEntry| {
        let read = |file| fs::read_to_string(thread.path().join(file)).ok();
        let name = read("comm")?;
        threads.iter().find(|it| name.starts_with(**it))?;
        read("io")?.lines().find_map(|it| it.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
    };
    fs::read_dir(format!("/proc/{}/task", node.pid()))
        .expect("it runs")
        .flatten()
        .filter_map(bytes_of)
        .sum()
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn long_cold_commands_read_on_other_threads_and_are_counted() {
    let scratch = on_a_disk();
    let node = loaded(&scratch).start();
    let element = "x".repeat(1000);
    for key in ["one", "two"] {
        call_ok(node.address(), &[vec!["RPUSH", key], vec![&element; 1500]].concat());
    }
    let node = restarted_cold(node, LITTLE_MEMORY);
    let mut conn = node.connect();
    conn.call(&["SET", "a", "0"]).expect("a reply");
    for commands in ["LREM one 1 no", "MULTI;SET a 1;LPOS two no;EXEC", "SCAN 0 COUNT 1000"] {
        let before = (foreground_bytes(&node), node.number("disk_read_bytes"));
        let requests = Vec::from_iter(commands.split(';').map(|it| Vec::from_iter(it.split(' '))));
        assert!(conn.call_all(&requests).expect("replies").iter().all(|it| !it.is_error()));
        let read = (foreground_bytes(&node) - before.0, node.number("disk_read_bytes") - before.1);
        assert!(read.0 < 500_000 && read.1 > 1_000_000, "{commands}: {read:?}");
    }
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_large_value_finds_its_cold_victims_on_other_threads() {
    let scratch = on_a_disk();
    let options = NodeOptions::new(scratch.path()).set("memory", "64mb").set("scrub-rate", "0");
    let node = options.set("maxmemory-policy", "allkeys-lru").start();
    load_strings(&mut node.connect());
    let node = restarted_cold(node, LITTLE_MEMORY);
    let before = foreground_bytes(&node);
    call_ok(node.address(), &["SET", "large", &"x".repeat(4 << 20)]);
    let (bytes, evicted) = (foreground_bytes(&node) - before, node.number("evicted_keys"));
    assert!(evicted > 2000 && bytes < evicted * 4096, "{bytes} bytes for {evicted} victims");
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn slow_readers_of_a_forwarded_value_take_little_memory() {
    const PART_BYTES: usize = 1_000_000;
    const VALUE_BYTES: usize = 64 * PART_BYTES;
    let scratch = on_a_disk();
    let cluster = cold_cluster(&scratch);
    let [leader, follower] = [0, 1].map(|next| cluster.node((cluster.leader() + next) % 3));
    call_ok(leader.address(), &["CONFIG", "SET", "buffer-memory", "40mb"]);
    let value = String::from_iter((0..VALUE_BYTES / 8).map(|number| format!("{number:8}")));
    for at in (0..VALUE_BYTES).step_by(PART_BYTES) {
        let part = &value[at..at + PART_BYTES];
        call_ok(leader.address(), &["SETRANGE", "large", &at.to_string(), part]);
    }
    let anonymous_bytes = || leader.anonymous_bytes() + follower.anonymous_bytes();
    let before = anonymous_bytes();
    let mut readers = [(); 3].map(|()| TcpStream::connect(follower.address()).expect("connects"));
    let expected = format!("${VALUE_BYTES}\r\n{value}\r\n+PONG\r\n");
    let receive = |reader: &mut TcpStream, expected: &str| {
        let mut bytes = vec![0; expected.len()];
        reader.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        reader.read_exact(&mut bytes).expect("a reply");
        assert!(bytes == expected.as_bytes());
    };
    for reader in &mut readers {
        reader.write_all(b"GET large\r\nPING\r\n").expect("a request");
        receive(reader, &expected[..PART_BYTES]);
    }
    // Pins are renewed after a second.
    std::thread::sleep(Duration::from_secs(2));
    let grown_bytes = anonymous_bytes().saturating_sub(before);
    assert!(grown_bytes < VALUE_BYTES as u64, "{grown_bytes} bytes");
    let [fast, slow, stalled] = &mut readers;
    receive(fast, &expected[PART_BYTES..]);
    receive(slow, &expected[PART_BYTES..VALUE_BYTES / 2]);
    call_ok(leader.address(), &["SET", "large", "new"]);
    // The buffer budget can hold half of the old value.
    assert!(leader.eventually_logs("aborting a reply to a slow client"), "{}", leader.log());
    receive(slow, &expected[VALUE_BYTES / 2..]);
    let mut rest = String::new();
    stalled.read_to_string(&mut rest).expect("the connection is closed");
    assert!(rest.len() < VALUE_BYTES / 2 && expected[PART_BYTES..].starts_with(&rest));
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_large_string_is_cached_by_its_second_read_at_any_node() {
    fn value() -> String {
        String::from_iter((0..400_000).map(|number| format!("{number:8}")))
    }
    let scratch = on_a_disk();
    let cluster = cold_cluster_with(&scratch, |conn| {
        load(conn);
        for key in ["0", "1"] {
            assert!(!conn.call(&["SET", key, &value()]).expect("a reply").is_error());
        }
    });
    let (leader, value) = (cluster.node(cluster.leader()), value());
    for next in [0, 1] {
        let address = cluster.node((cluster.leader() + next) % 3).address();
        let reads_the_disk = [(); 3].map(|()| {
            let before = leader.number("disk_read_bytes");
            assert!(call_ok(address, &["GET", &next.to_string()]).text() == value);
            leader.number("disk_read_bytes") - before > value.len() as u64 / 2
        });
        assert_eq!(reads_the_disk, [true, true, false], "through node {next} after the leader");
    }
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn the_log_is_retained_only_while_a_member_is_absent() {
    const WRITTEN_BYTES: u64 = 8 << 20;
    let scratch = on_a_disk();
    let mut cluster = cold_cluster(&scratch);
    let [leader, follower, absent] = [0, 1, 2].map(|next| (cluster.leader() + next) % 3);
    let held_bytes = |cluster: &Cluster| {
        call_ok(cluster.node(leader).address(), &["INCR", "checkpoints"]);
        [leader, follower].map(|at| cluster.node(at).number("log_held_bytes"))
    };
    let is_purged = || held_bytes(&cluster).iter().all(|bytes| *bytes < WRITTEN_BYTES / 8);
    assert!(process::eventually(Duration::from_secs(120), is_purged));
    cluster.kill9(absent);
    for _ in 0..WRITTEN_BYTES >> 20 {
        call_ok(cluster.node(leader).address(), &["SET", "missed", &"x".repeat(1 << 20)]);
    }
    let is_purged = || held_bytes(&cluster).iter().any(|bytes| *bytes < WRITTEN_BYTES);
    assert!(!process::eventually(Duration::from_secs(10), is_purged));
    cluster.up(absent);
    cluster.assert_equal();
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_slow_forwarded_read_counts_its_bytes_from_the_disk() {
    let scratch = on_a_disk();
    let cluster = cold_cluster(&scratch);
    let [leader, follower] = [0, 1].map(|next| cluster.node((cluster.leader() + next) % 3));
    assert_eq!(call_ok(follower.address(), &["HVALS", "table"]).items().len() as u64, ROWS);
    let bytes = leader.number("disk_read_bytes");
    assert!(bytes > ROWS * ROW_BYTES as u64 / 2, "{bytes} bytes");
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_sharded_cache_samples_ttls_and_scores_without_waiting_under_the_lock() {
    let scratch = on_a_disk();
    let options = NodeOptions::new(scratch.path()).set("memory", "64mb").set("shards", "2");
    let node = options.set("maxmemory-policy", "allkeys-lru").start();
    await_sharded(node.address(), 2, Duration::from_secs(60));
    let set = |row| vec![b"SET".to_vec(), name(row), vector(row), b"EX".to_vec(), b"9999".to_vec()];
    let mut conn = node.connect();
    for first in (0..2 * ROWS).step_by(500) {
        conn.call_all(&Vec::from_iter((first..first + 500).map(set))).expect("replies");
    }
    let node = restarted_cold(node, LITTLE_MEMORY);
    let before = bytes_read_by(&node, &["cairn-shards"]);
    let (mut conn, mut rows) = (node.connect(), 2 * ROWS..);
    let has_evicted = || {
        conn.call_all(&Vec::from_iter(rows.by_ref().take(20).map(set))).expect("replies");
        node.number("evicted_keys") > 1000
    };
    assert!(process::eventually(Duration::from_secs(120), has_evicted));
    // Every two seconds, the TTLs are sampled.
    std::thread::sleep(Duration::from_secs(3));
    // This thread also applies evictions. Sampling on it would read about 20 MB.
    let bytes = bytes_read_by(&node, &["cairn-shards"]) - before;
    assert!(bytes < 6 << 20, "{bytes} bytes");
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn transactions_and_watched_keys_are_prefetched_and_counted_once() {
    // One prefetch reads at most an eighth of the RAM.
    const KEYS: u64 = 400;
    let rows = || scattered(0).take(KEYS as usize);
    let scratch = on_a_disk();
    let mut node = loaded(&scratch).start();
    let words = |text: &str| vec![Vec::from_iter(text.split(' ').map(Vec::from))];
    let read = |row| vec![b"HGET".to_vec(), name(row), b"vector".to_vec()];
    let reads = || Vec::from_iter(rows().map(read));
    let cases = [
        ("a transaction", [words("MULTI"), reads(), words("EXEC")].concat()),
        ("after EXEC", [words("MULTI"), words("EXEC"), reads()].concat()),
        ("after HELLO", [words("HELLO 2"), reads()].concat()),
        ("after a write", [words("SET a 1"), reads()].concat()),
        ("WATCH", vec![[b"WATCH".to_vec()].into_iter().chain(rows().map(name)).collect()]),
    ];
    for (case, requests) in cases {
        node = restarted_cold(node, LITTLE_MEMORY);
        let faults = faults_during(&node, || {
            let replies = node.connect().call_all(&requests).expect("replies");
            assert!(replies.iter().all(|reply| !reply.is_error()), "{case}");
        });
        assert!(faults < KEYS / 4, "{case}: {faults} faults");
        let lookups = node.number("paged_lookups");
        assert!(lookups.abs_diff(KEYS) < KEYS / 5, "{case}: {lookups} lookups");
    }
}

fn is_indexed(node: &Node) -> bool {
    let info = call_ok(node.address(), &["FT.INFO", "i"]);
    info.items().chunks(2).any(|it| it[0].text() == "indexing" && it[1].text() == "0")
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn index_backfill_reads_cold_keys_in_batches_on_other_threads() {
    let scratch = on_a_disk();
    let cluster = cold_cluster_with(&scratch, load_strings);
    let leader = cluster.node(cluster.leader());
    let costs = |at| {
        let node = cluster.node(at);
        (foreground_bytes(node) + bytes_read_by(node, &["cairn-shards"]), faults(node))
    };
    let before = [0, 1, 2].map(costs);
    call_ok(leader.address(), &["FT.CREATE", "i", "PREFIX", "1", "none:", "SCHEMA", "t", "TAG"]);
    let is_done = || {
        let applied = |at| cluster.node(at).number("raft_applied_index");
        is_indexed(leader) && (1..3).all(|at| applied(at) == applied(0))
    };
    assert!(process::eventually(Duration::from_secs(120), is_done));
    for (at, before) in before.into_iter().enumerate() {
        let (bytes, faults) = (costs(at).0 - before.0, costs(at).1 - before.1);
        println!("node {at}: {bytes} bytes, {faults} faults");
        assert!(bytes < 4 << 20 && faults < ROWS / 20);
    }
    cluster.assert_equal();
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn documents_found_in_an_index_are_read_in_batches() {
    let scratch = on_a_disk();
    let mut node = loaded(&scratch).start();
    let mut conn = node.connect();
    call_ok(node.address(), &["FT.CREATE", "i", "PREFIX", "1", "doc:", "SCHEMA", "t", "TAG"]);
    let text = "x".repeat(12_000);
    for row in 0..LOOKED_UP {
        let reply = conn.call(&["HSET", &format!("doc:{row}"), "t", "a", "text", &text]);
        assert_eq!(reply.expect("the node takes it").text(), "2");
    }
    assert!(process::eventually(Duration::from_secs(120), || is_indexed(&node)));
    for (command, items, needs_text) in [
        ("FT.SEARCH i @t:{a} LIMIT 0 1000", 2 * LOOKED_UP + 1, true),
        ("FT.AGGREGATE i @t:{a} LOAD 1 text", LOOKED_UP + 1, true),
        ("FT.AGGREGATE i @t:{a} LOAD 1 t", LOOKED_UP + 1, false),
    ] {
        node = restarted_cold(node, LITTLE_MEMORY);
        let faults = faults_during(&node, || {
            let reply = call_ok(node.address(), &command.split(' ').collect::<Vec<_>>());
            assert_eq!(reply.items().len() as u64, items);
        });
        let bytes = node.number("disk_read_bytes");
        println!("{command}: {faults} faults, {bytes} bytes");
        assert!(faults < LOOKED_UP / 2);
        assert_eq!(bytes > LOOKED_UP * text.len() as u64 / 2, needs_text);
    }
    node = restarted_cold(node, LITTLE_MEMORY);
    call_ok(node.address(), &["FT.DROPINDEX", "i", "DD"]);
    assert_eq!(call_ok(node.address(), &["EXISTS", "doc:0", "doc:999"]).text(), "0");
}
