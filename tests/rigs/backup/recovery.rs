//! Recovery times: a standby's takeover, and one database out of a large backup.

use std::time::{Duration, Instant};

use cairn_load::Latencies;
use cairn_tests::bench::Table;
use cairn_tests::cluster::{call_ok, call_retrying};
use cairn_tests::continuous_backup::{
    Load, S3Server, Writers, await_point, dataset, now_ms, sleep_ms, start_nodes,
};
use cairn_tests::node::NodeOptions;
use cairn_tests::rng::{Rng, fresh_seed};
use cairn_tests::scratch::{Medium, Scratch, disk_bytes};

use crate::options::Options;
use crate::{encrypted_bucket, median_and_max};

const STANDBY_KEYS: u64 = 100_000;
const DATABASE_KEYS: u64 = 1000;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);

pub(crate) fn standby(options: &Options) {
    let mut table = Table::new(&["shards", "median s until all shards reply", "maximum"]);
    for shards in [1, 16] {
        let [median, max] = median_and_max(&takeover_times(options, shards, fresh_seed()));
        table.row(vec![shards.to_string(), median, max]);
    }
    table.print();
}

/// Returns each round's time from starting a node on a running standby to its reply to DBSIZE.
fn takeover_times(options: &Options, shards: usize, seed: u64) -> Latencies {
    let (scratch, server) = (Scratch::new(options.medium), S3Server::minio(Medium::Memory));
    let cluster = start_nodes(scratch.path(), 1, shards, &[]);
    let (node, repository) = (cluster.node(0), encrypted_bucket(server.address()));
    dataset::fill(node.address(), "0", 0..STANDBY_KEYS);
    let mut writers = Writers::start(&[node.address()], Load { sleep_ms: 1, ..Load::LIGHT }, seed);
    let _uploader = repository.uploader(node, &[]);
    await_point(node);
    let (mut rng, mut times) = (Rng::new(seed), Latencies::default());
    for _ in 0..options.rounds {
        let dir = Scratch::new(options.medium);
        let standby = repository.standby(dir.path());
        standby.await_applied(now_ms());
        sleep_ms(1000 + rng.below(1000));
        let (applied_ms, start) = (standby.applied_ms(), Instant::now());
        let successor = NodeOptions::new(dir.path()).start();
        call_retrying(successor.address(), &["CLUSTERDOWN"], &["DBSIZE"]);
        times.record(start.elapsed());
        standby.succeeds();
        writers.assert_state_within(successor.address(), applied_ms..=now_ms());
    }
    writers.stop();
    times
}

pub(crate) fn database(options: &Options) {
    let (scratch, server) = (Scratch::new(options.medium), S3Server::minio(Medium::File));
    let memory = format!("{}mb", options.gigabytes * 1500);
    let settings = [("memory", memory.as_str()), ("durability", "everysec")];
    let cluster = start_nodes(scratch.path(), 1, options.shards, &settings);
    let (node, repository) = (cluster.node(0), encrypted_bucket(server.address()));
    dataset::fill(node.address(), "0", 0..options.gigabytes * 1_000_000_000 / dataset::VALUE_BYTES);
    dataset::fill(node.address(), "ada", 0..DATABASE_KEYS);
    let start = Instant::now();
    repository.spawn_backup(node, &[]).succeeds_within(TRANSFER_TIMEOUT);
    let backup = start.elapsed();

    call_ok(node.address(), &["CAIRN.IN", "ada", "FLUSHDB"]);
    let (temp, port) = (Scratch::new(Medium::File), node.address().port().to_string());
    let temp_dir = temp.path().display().to_string();
    let args = ["--db", "ada", "--host", "127.0.0.1", "--port", &port, "--temp", &temp_dir];
    let start = Instant::now();
    let name = repository.spawn_restore(&args).succeeds_within(TRANSFER_TIMEOUT);
    let restore = start.elapsed();
    dataset::assert_filled(node.address(), name.trim(), 0..DATABASE_KEYS);

    let mut table =
        Table::new(&["GB", "shards", "GB in bucket", "backup, s", "restore of 1 MB, s"]);
    table.row(vec![
        options.gigabytes.to_string(),
        options.shards.to_string(),
        format!("{:.1}", disk_bytes(server.dir()) as f64 / 1e9),
        format!("{:.1}", backup.as_secs_f64()),
        format!("{:.1}", restore.as_secs_f64()),
    ]);
    table.print();
}
