//! The command line. README.md describes each option.

use std::io::{Error, Result};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use crate::fail;

pub const MB: u64 = 1_000_000;
const TABLE_SECTIONS: [&str; 5] = ["get", "set", "skew", "list", "large"];
/// Defaults that `--short` replaces.
const SHORT: &str = "--data-mb 2 --ram-mb 128 --page-cache-mb 1 --soak-seconds 14 \
    --kill-every-seconds 5 --down-seconds 1 --seed 1 soak";

#[derive(Clone)]
pub struct Options {
    pub cairn: Option<PathBuf>,
    pub kvrocks: Option<PathBuf>,
    pub sections: Vec<String>,
    pub data_bytes: u64,
    pub ram_bytes: u64,
    pub nodes: usize,
    pub shards: u32,
    pub is_full: bool,
    pub syncs: bool,
    pub port: u16,
    pub seed: u64,
    pub page_cache_bytes: Option<u64>,
    pub scrub_rate_mib: Option<u64>,
    pub node_options: String,
    pub block_cache_mb: Option<u64>,
    pub row_time: Duration,
    pub warm_up: Duration,
    pub settle_limit: Duration,
    pub turnovers: u64,
    pub clients: usize,
    pub large_clients: usize,
    pub uses_all_nodes: bool,
    pub is_short: bool,
    pub soak_time: Duration,
    pub ops_per_second: u32,
    pub kill_every: Duration,
    pub down_time: Duration,
    pub fault_window: Duration,
    pub restart_limit: Duration,
}

/// The arguments that no option has consumed yet.
struct Arguments(Vec<String>);

impl Arguments {
    fn flag(&mut self, name: &str) -> bool {
        self.0.extract_if(.., |word| word == name).count() > 0
    }

    /// Returns the last value given for `name`.
    fn value<T: FromStr>(&mut self, name: &str) -> Result<Option<T>> {
        let mut last = None;
        while let Some(at) = self.0.iter().position(|word| word == name) {
            last = self.0.get(at + 1).and_then(|text| text.parse().ok());
            if last.is_none() {
                return fail(format!("{name} needs a valid value"));
            }
            self.0.drain(at..at + 2);
        }
        Ok(last)
    }

    fn seconds(&mut self, name: &str, default: u64) -> Result<Duration> {
        Ok(Duration::from_secs(self.value(name)?.unwrap_or(default)))
    }

    fn program(&mut self, name: &str) -> Result<Option<PathBuf>> {
        let path = self.value::<PathBuf>(name)?.map(|path| path.canonicalize());
        path.transpose().map_err(|error| Error::other(format!("{name}: {error}")))
    }
}

impl Options {
    pub fn parse(words: Vec<String>) -> Result<Options> {
        let mut args = Arguments(words);
        let is_short = args.flag("--short");
        if is_short {
            args.0.splice(..0, SHORT.split_whitespace().map(String::from));
        }
        let is_soak = args.flag("soak");
        let clock_seed = UNIX_EPOCH.elapsed().map_err(Error::other)?.as_secs();
        let mut options = Options {
            node_options: args.value("--node-options")?.unwrap_or_default(),
            block_cache_mb: args.value("--block-cache-mb")?,
            cairn: args.program("--cairn")?,
            kvrocks: args.program("--kvrocks")?,
            data_bytes: args.value("--data-mb")?.unwrap_or(1500) * MB,
            ram_bytes: args.value("--ram-mb")?.unwrap_or(400) * MB,
            nodes: args.value("--nodes")?.unwrap_or(if is_soak { 3 } else { 1 }),
            shards: args.value("--shards")?.unwrap_or(1),
            is_full: args.flag("--full"),
            syncs: args.flag("--sync"),
            port: args.value("--port")?.unwrap_or(22000),
            seed: args.value("--seed")?.unwrap_or(clock_seed),
            page_cache_bytes: args.value("--page-cache-mb")?.map(|mb: u64| mb * MB),
            // The scrub's reads would be charged to the measured commands.
            scrub_rate_mib: args.value("--scrub-rate")?.or((!is_soak).then_some(0)),
            row_time: args.seconds("--row-seconds", 10)?,
            warm_up: args.seconds("--warm-up-seconds", 20)?,
            settle_limit: args.seconds("--settle-seconds", 60)?,
            turnovers: args.value("--turnovers")?.unwrap_or(3),
            clients: args.value("--clients")?.unwrap_or(50),
            large_clients: args.value("--large-clients")?.unwrap_or(4),
            uses_all_nodes: args.flag("--all-nodes"),
            is_short,
            soak_time: args.seconds("--soak-seconds", 3600)?,
            ops_per_second: args.value("--rate")?.unwrap_or(500),
            kill_every: args.seconds("--kill-every-seconds", 120)?,
            down_time: args.seconds("--down-seconds", 5)?,
            fault_window: args.seconds("--fault-window-seconds", 30)?,
            restart_limit: Duration::from_millis(args.value("--restart-limit-ms")?.unwrap_or(1000)),
            sections: args.0,
        };
        if let Some(word) = options.sections.iter().find(|w| !TABLE_SECTIONS.contains(&&w[..])) {
            return fail(format!("unknown argument {word}; see README.md"));
        }
        if options.cairn.is_none() && (is_soak || options.kvrocks.is_none()) {
            return fail("usage: run --cairn PROGRAM [--kvrocks PROGRAM] [OPTION...] [SECTION...]");
        }
        if is_soak && (options.nodes != 3 || !options.sections.is_empty()) {
            return fail("soak needs three nodes and a run of its own");
        }
        if ![1, 3].contains(&options.nodes) || options.data_bytes == 0 {
            return fail("--nodes is 1 or 3, and --data-mb is at least 1");
        }
        if options.is_full && options.data_bytes < 20 * MB {
            return fail("--full needs a --data-mb of at least 20, for Cairn's minimum --memory");
        }
        let client_counts = [options.clients, options.large_clients];
        if options.ops_per_second == 0 || client_counts.iter().any(|n| !(1..=200).contains(n)) {
            return fail("--rate is at least 1, and client counts are from 1 to 200");
        }
        if is_soak {
            options.sections.push("soak".into());
        } else if options.sections.is_empty() {
            options.sections = TABLE_SECTIONS.map(String::from).into();
        }
        Ok(options)
    }

    pub fn has(&self, section: &str) -> bool {
        self.sections.iter().any(|name| name == section)
    }
}
