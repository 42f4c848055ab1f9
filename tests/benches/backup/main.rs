//! Continuous backup to MinIO: correctness under faults, cost, and recovery times.
#![forbid(unsafe_code)]

mod faults;
mod options;
mod recovery;
mod throughput;

use std::net::SocketAddr;

use cairn_tests::bench::{conditions, median};
use cairn_tests::cluster::SECRET;
use cairn_tests::continuous_backup::Repository;

use crate::options::{Options, USAGE};

type Case = (&'static str, fn(&Options));

const CASES: [Case; 6] = [
    ("model", faults::model),
    ("outage", faults::outage),
    ("loss", faults::loss),
    ("throughput", throughput::compare),
    ("standby", recovery::standby),
    ("database", recovery::database),
];

fn main() {
    let options = Options::parse().unwrap_or_else(|error| {
        eprintln!("{error}\n\n{USAGE}");
        std::process::exit(2);
    });
    println!("{} Backups are encrypted.", conditions(options.medium));
    for (name, case) in CASES {
        if options.only.as_deref().is_none_or(|only| only == name) {
            println!("\n## {name}\n");
            case(&options);
        }
    }
}

fn encrypted_bucket(endpoint: SocketAddr) -> Repository {
    Repository::in_bucket(endpoint).with_key(SECRET)
}

/// Formats the median and the maximum of some durations.
fn median_and_max(seconds: Vec<f64>) -> [String; 2] {
    let max = seconds.iter().copied().fold(0.0, f64::max);
    [median(seconds), max].map(|seconds| format!("{seconds:.2}"))
}
