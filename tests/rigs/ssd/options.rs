//! The command line.

use std::num::ParseIntError;
use std::path::PathBuf;
use std::time::Duration;

use cairn_tests::rng::fresh_seed;
use clap::builder::RangedU64ValueParser;
use clap::{CommandFactory, Parser, error::ErrorKind};

pub const MB: u64 = 1_000_000;
const SECTIONS: [&str; 6] = ["get", "set", "skew", "list", "large", "soak"];
const SHORT: &str = "--data-mb 2 --ram-mb 128 --page-cache-mb 1 --soak-seconds 14 \
    --kill-every-seconds 5 --down-seconds 1 --seed 1 soak";

fn seconds(text: &str) -> Result<Duration, ParseIntError> {
    text.parse().map(Duration::from_secs)
}

fn megabytes(text: &str) -> Result<u64, ParseIntError> {
    Ok(text.parse::<std::num::NonZeroU64>()?.get() * MB)
}

fn client_count() -> RangedU64ValueParser<usize> {
    (1..=200).into()
}

/// Measures a server whose data is larger than its container's memory. See tests/rigs/ssd/README.md.
#[derive(Clone, Parser)]
#[command(args_override_self = true)]
pub struct Options {
    /// The rows of the table to run, or the soak test [default: all rows]
    #[arg(value_parser = SECTIONS)]
    pub sections: Vec<String>,
    /// A soak test of 14 seconds, which asserts no speed. Other options override its defaults
    #[arg(long = "short")]
    pub is_short: bool,
    /// Measure this Kvrocks program instead of Cairn
    #[arg(long)]
    pub kvrocks: Option<PathBuf>,
    /// Kvrocks's block cache [default: a fifth of the RAM]
    #[arg(long)]
    pub block_cache_mb: Option<u64>,
    #[arg(long = "data-mb", default_value = "1500", value_parser = megabytes)]
    pub data_bytes: u64,
    /// Each container's memory limit, without swap
    #[arg(long = "ram-mb", default_value = "400", value_parser = megabytes)]
    pub ram_bytes: u64,
    /// 1 or 3. The soak test always has 3
    #[arg(long, default_value_t = 1)]
    pub nodes: u16,
    #[arg(long, default_value_t = 1)]
    pub shards: u32,
    /// Run as a full cache, of at least 20 MB
    #[arg(long = "full")]
    pub is_full: bool,
    /// Sync each write, instead of once a second
    #[arg(long = "sync")]
    pub syncs: bool,
    #[arg(long, default_value_t = fresh_seed())]
    pub seed: u64,
    /// Cairn's --page-cache
    #[arg(long = "page-cache-mb", value_parser = megabytes)]
    pub page_cache_bytes: Option<u64>,
    /// Further options for Cairn, as one argument of `--name value` pairs
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub node_options: String,

    #[arg(long = "row-seconds", default_value = "10", value_parser = seconds)]
    pub row_time: Duration,
    /// For skewed GET; Cairn repeats it until it has served 13 requests per hot key. The mix gets
    /// half of it, and uniform GET a quarter
    #[arg(long = "warm-up-seconds", default_value = "20", value_parser = seconds)]
    pub warm_up: Duration,
    /// The longest wait for disk I/O to stop
    #[arg(long = "settle-seconds", default_value = "60", value_parser = seconds)]
    pub settle_limit: Duration,
    /// How often new keys replace a full cache
    #[arg(long, default_value_t = 3)]
    pub turnovers: u64,
    /// Unpipelined connections, all on one thread
    #[arg(long, default_value_t = 50, value_parser = client_count())]
    pub clients: usize,
    #[arg(long, default_value_t = 4, value_parser = client_count())]
    pub large_clients: usize,
    /// Connect to followers too
    #[arg(long = "all-nodes")]
    pub uses_all_nodes: bool,

    /// The soak test's duration, without loading
    #[arg(long = "soak-seconds", default_value = "3600", value_parser = seconds)]
    pub soak_time: Duration,
    /// The soak test's maximum commands per second
    #[arg(long = "rate", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    pub ops_per_second: u32,
    #[arg(long = "kill-every-seconds", default_value = "120", value_parser = seconds)]
    pub kill_every: Duration,
    /// The time from a kill to the restart
    #[arg(long = "down-seconds", default_value = "5", value_parser = seconds)]
    pub down_time: Duration,
    /// The time after a restart in which elections are expected
    #[arg(long = "fault-window-seconds", default_value = "30", value_parser = seconds)]
    pub fault_window: Duration,
    #[arg(long, default_value_t = 1000)]
    pub restart_limit_ms: u128,
}

impl Options {
    pub fn from_arguments() -> Options {
        // Cargo passes `--bench`.
        let mut words: Vec<String> = std::env::args().filter(|word| word != "--bench").collect();
        if words.iter().any(|word| word == "--short") {
            words.splice(1..1, SHORT.split_whitespace().map(String::from));
        }
        let mut options = Options::parse_from(words);
        let problem = if options.has("soak") && options.sections.len() > 1 {
            "soak needs a run of its own"
        } else if options.has("soak") && options.kvrocks.is_some() {
            "soak runs only on Cairn"
        } else if ![1, 3].contains(&options.nodes) {
            "--nodes is 1 or 3"
        } else if options.is_full && options.data_bytes < 20 * MB {
            "--full needs a --data-mb of at least 20, for Cairn's minimum --memory"
        } else {
            options.nodes = if options.has("soak") { 3 } else { options.nodes };
            return options;
        };
        Options::command().error(ErrorKind::ArgumentConflict, problem).exit()
    }

    pub fn has(&self, section: &str) -> bool {
        let is_default = self.sections.is_empty() && section != "soak";
        is_default || self.sections.iter().any(|name| name == section)
    }
}
