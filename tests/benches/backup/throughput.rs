//! The uploader's cost to clients that send SET as fast as they can.

use std::time::Instant;

use cairn_tests::bench::{self, Table, median};
use cairn_tests::continuous_backup::{S3Server, await_point, now_ms, restorable_ms, start_nodes};
use cairn_tests::load::{self, Command, Sample, Shape};
use cairn_tests::node::Node;
use cairn_tests::process::cpu_seconds;
use cairn_tests::scratch::{Medium, Scratch};

use crate::encrypted_bucket;
use crate::options::Options;

const KEYS: u64 = 100_000;
/// The headings, and the number of decimals of each figure.
const FIGURES: [(&str, usize); 11] = [
    ("SET/s without", 0),
    ("SET/s with", 0),
    ("ratio", 3),
    ("p99 without, us", 0),
    ("p99 with, us", 0),
    ("node CPU per SET without, us", 2),
    ("node CPU per SET with, us", 2),
    ("uploader CPU, cores", 3),
    ("MinIO CPU, cores", 3),
    ("uploader's peak RSS, MiB", 0),
    ("backup's age at the end, ms", 0),
];

pub(crate) fn compare(options: &Options) {
    let columns = [(1, 1), (3, 16)].map(|(nodes, shards)| {
        Vec::from_iter((0..options.rounds).map(|seed| round(options, nodes, shards, seed)))
    });
    let mut table = Table::new(&["median", "standalone", "3 nodes, 16 shards"]);
    for (at, (name, decimals)) in FIGURES.into_iter().enumerate() {
        let mut row = vec![name.to_owned()];
        for rounds in &columns {
            let figure = median(rounds.iter().map(|figures| figures[at]).collect());
            row.push(format!("{figure:.decimals$}"));
        }
        table.row(row);
    }
    table.print();
}

/// Measures with and without an uploader, in alternating order. Returns the [`FIGURES`].
fn round(options: &Options, nodes: u16, shards: usize, seed: u64) -> Vec<f64> {
    let (seconds, pipeline) = (options.seconds as f64, options.pipeline);
    let shape =
        Shape { command: Command::Set, connections: 50, pipeline, keys: KEYS, seconds, seed };
    let order = [seed % 2 == 1, seed % 2 != 1];
    let mut runs = order.map(|uploads| measure(options.medium, nodes, shards, shape, uploads));
    if order[0] {
        runs.reverse();
    }
    let [(without, _), (with, costs)] = runs;
    let mut figures =
        vec![without.per_second, with.per_second, with.per_second / without.per_second];
    figures.extend([without.p99_us, with.p99_us, without.cpu_us, with.cpu_us]);
    figures.extend(costs);
    figures
}

/// Returns the clients' figures and the uploader's. Each run has new nodes, because a node keeps
/// retaining log for an uploader that has stopped.
fn measure(
    medium: Medium,
    nodes: u16,
    shards: usize,
    shape: Shape,
    uploads: bool,
) -> (Sample, [f64; 4]) {
    let (scratch, server) = (Scratch::new(medium), S3Server::minio(Medium::Memory));
    let cluster = start_nodes(scratch.path(), nodes, shards, &[("memory", "1gb")]);
    let node = cluster.node(0);
    let pids = Vec::from_iter(cluster.nodes.iter().flatten().map(Node::pid));
    bench::load(node.address(), KEYS, 0, load::key).expect("the keys are loaded");
    let run = |shape: Shape| load::run(node.address(), &pids, load::resp, shape);
    run(Shape { seconds: 1.0, ..shape });
    if !uploads {
        return (run(shape), [0.0; 4]);
    }
    let uploader = encrypted_bucket(server.address()).uploader(node, &[]);
    await_point(node);
    let cpu = || [uploader.cpu_seconds(), cpu_seconds(server.pid())];
    let (start, before) = (Instant::now(), cpu());
    let sample = run(shape);
    let cores = |at: usize| (cpu()[at] - before[at]) / start.elapsed().as_secs_f64();
    let age_ms = now_ms().saturating_sub(restorable_ms(node));
    (sample, [cores(0), cores(1), (uploader.peak_rss_bytes() >> 20) as f64, age_ms as f64])
}
