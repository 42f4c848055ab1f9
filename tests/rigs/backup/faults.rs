//! Restores after faults: the model, a long outage of the bucket, and the loss of every node.

use std::time::{Duration, Instant};

use cairn_tests::bench::Table;
use cairn_tests::continuous_backup::{
    BucketState, Load, Proxy, S3Server, Writers, await_point, now_ms, scenario, sleep_ms,
    start_nodes,
};
use cairn_tests::rng::{Rng, fresh_seed};
use cairn_tests::scratch::{Medium, Scratch, disk_bytes};

use crate::options::Options;
use crate::{encrypted_bucket, median_and_max};

fn print_figures(figures: &[(&str, u64)]) {
    let mut table = Table::new(&["figure", "value"]);
    for (name, value) in figures {
        table.row(vec![(*name).to_owned(), value.to_string()]);
    }
    table.print();
}

pub(crate) fn model(options: &Options) {
    let server = S3Server::minio(Medium::Memory);
    let coverage =
        scenario::run(&encrypted_bucket(server.address()), options.moments, fresh_seed());
    let figures = [
        ("operations", coverage.operations),
        ("reshardings", coverage.reshardings),
        ("node kills", coverage.node_kills),
        ("uploader kills", coverage.uploader_kills),
        ("restorable ranges", coverage.ranges),
        ("points restored correctly", coverage.restored_ms.len()),
        ("of them during resharding, at least", coverage.during_resharding),
        ("of them also with --db", coverage.by_database),
    ];
    print_figures(&figures.map(|(name, count)| (name, count as u64)));
}

pub(crate) fn outage(options: &Options) {
    let (scratch, server) = (Scratch::new(options.medium), S3Server::minio(Medium::Memory));
    let (cluster, proxy) = (start_nodes(scratch.path(), 3, 4, &[]), Proxy::start(server.address()));
    let (node, repository) = (cluster.node(0), encrypted_bucket(proxy.address()));
    let mut writers = Writers::start(&cluster.addresses(), Load::LIGHT, fresh_seed());
    let uploader = repository.uploader(node, &[]);
    let (before_ms, before_bytes) = (await_point(node), disk_bytes(node.dir()));
    proxy.set(BucketState::Away);
    let mut peak_bytes = before_bytes;
    for _ in 0..options.outage_seconds {
        sleep_ms(1000);
        peak_bytes = peak_bytes.max(disk_bytes(node.dir()));
    }
    let age_seconds = node.number("backup_age_seconds");
    println!("backup_last_error: {}\n", node.info("backup_last_error"));
    proxy.set(BucketState::Healthy);
    let start = Instant::now();
    let after_ms = await_point(node);
    let (recovery, rss_bytes) = (start.elapsed(), uploader.peak_rss_bytes());
    writers.stop();
    uploader.stop();
    repository.verify();
    for time_ms in [before_ms, after_ms] {
        writers.assert_restored(&repository.restore_at(time_ms));
    }
    writers.assert_complete(repository.restore(&[]).node.address());
    print_figures(&[
        ("outage, s", options.outage_seconds),
        ("operations, all without error", writers.steps().iter().sum::<usize>() as u64),
        ("reported age at the end, s", age_seconds),
        ("a node's directory before, MiB", before_bytes >> 20),
        ("a node's directory at most, MiB", peak_bytes >> 20),
        ("uploader's peak RSS, MiB", rss_bytes >> 20),
        ("current again after, ms", recovery.as_millis() as u64),
        ("restorable ranges", repository.ranges().len() as u64),
    ]);
}

pub(crate) fn loss(options: &Options) {
    let mut table = Table::new(&["shards on 3 nodes", "median s of writes lost", "maximum"]);
    let seed = fresh_seed();
    for shards in [1, 16] {
        let rounds = (0..options.rounds).map(|round| lost_time(options, shards, seed + round));
        let [median, max] = median_and_max(&rounds.collect());
        table.row(vec![shards.to_string(), median, max]);
    }
    table.print();
}

/// Kills everything, and returns the age of the oldest acknowledged write that the backup lacks.
fn lost_time(options: &Options, shards: usize, seed: u64) -> Duration {
    let (scratch, server) = (Scratch::new(options.medium), S3Server::minio(Medium::Memory));
    let cluster = start_nodes(scratch.path(), 3, shards, &[]);
    let load = Load { sleep_ms: 1, retries: true, ..Load::LIGHT };
    let mut writers = Writers::start(&cluster.addresses(), load, seed);
    let proxy = Proxy::start(server.address());
    let uploader = encrypted_bucket(proxy.address()).uploader(cluster.node(0), &[]);
    await_point(cluster.node(0));
    sleep_ms(2000 + Rng::new(seed).below(2000));
    // The kills take a while, so cutting off the bucket defines the instant of the loss.
    proxy.set(BucketState::Away);
    let lost_ms = now_ms();
    drop((uploader, cluster));
    writers.stop();
    let first_lost_ms = writers.assert_restored(&encrypted_bucket(server.address()).restore(&[]));
    Duration::from_millis(lost_ms.saturating_sub(first_lost_ms.unwrap_or(lost_ms)))
}
