//! Command-line options.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::dataset::Dataset;

/// Replicas per shard, and therefore the smallest cluster.
pub(crate) const REPLICAS: usize = 3;

pub(crate) const USAGE: &str = "\
--policy NAME      the eviction policy (noeviction)
--nodes KIND       equal, or unequal: every second added node is twice as large (equal)
--dataset NAME     db0, db1, or named[:COUNT]: 1000 databases with a snapshot and an index (db0)
--memory-mib N     a node's memory limit (128)
--steps N,N,...    the number of nodes at each step (3,6,12,6,3)
--shards N,N,...   the number of shards at each step, or auto (auto)
--rate N           the clients' new keys per second (1000)
--timeout-s N      the time allowed for rebalancing (600)
--redis PATH       also time the atomic slot migration of this redis-server, 8.4 or later";

#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) policy: String,
    is_unequal: bool,
    pub(crate) dataset: Dataset,
    pub(crate) memory_mib: u64,
    pub(crate) steps: Vec<usize>,
    /// Empty for `auto`.
    shards: Vec<usize>,
    pub(crate) rate: u32,
    pub(crate) timeout: Duration,
    pub(crate) redis: Option<PathBuf>,
}

fn number<T: FromStr + Default + PartialEq>(text: &str) -> Result<T, String> {
    let number = text.parse().ok().filter(|number| *number != T::default());
    number.ok_or_else(|| format!("{text} is not a positive number"))
}

impl Options {
    pub(crate) fn parse() -> Result<Options, String> {
        let mut options = Options {
            policy: "noeviction".to_owned(),
            is_unequal: false,
            dataset: Dataset::Numbered(0),
            memory_mib: 128,
            steps: vec![3, 6, 12, 6, 3],
            shards: Vec::new(),
            rate: 1000,
            timeout: Duration::from_secs(600),
            redis: None,
        };
        // Cargo passes `--bench`.
        let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
        while let Some(name) = args.next() {
            if name == "--help" {
                println!("{USAGE}");
                std::process::exit(0);
            }
            let value = args.next().ok_or_else(|| format!("{name} needs a value"))?;
            let list = || value.split(',').map(number).collect::<Result<_, _>>();
            match (name.as_str(), value.as_str()) {
                ("--policy", _) => options.policy = value,
                ("--nodes", "equal" | "unequal") => options.is_unequal = value == "unequal",
                ("--dataset", "db0") => options.dataset = Dataset::Numbered(0),
                ("--dataset", "db1") => options.dataset = Dataset::Numbered(1),
                ("--dataset", "named") => options.dataset = Dataset::Named(1000),
                ("--dataset", _) if value.starts_with("named:") => {
                    options.dataset = Dataset::Named(number(value.trim_start_matches("named:"))?);
                }
                ("--memory-mib", _) => options.memory_mib = number(&value)?,
                ("--steps", _) => options.steps = list()?,
                ("--shards", "auto") => options.shards.clear(),
                ("--shards", _) => options.shards = list()?,
                ("--rate", _) => options.rate = number(&value)?,
                ("--timeout-s", _) => options.timeout = Duration::from_secs(number(&value)?),
                ("--redis", _) => options.redis = Some(value.into()),
                _ => return Err(format!("unknown option or value: {name} {value}")),
            }
        }
        if options.steps.iter().any(|nodes| *nodes < REPLICAS) {
            return Err(format!("each step needs at least {REPLICAS} nodes"));
        }
        if ![0, options.steps.len()].contains(&options.shards.len()) {
            return Err("--shards needs one number for each step".to_owned());
        }
        if options.redis.is_some() && options.steps.iter().any(|nodes| nodes % REPLICAS != 0) {
            return Err(format!("--redis needs steps that are multiples of {REPLICAS}"));
        }
        Ok(options)
    }

    pub(crate) fn evicts(&self) -> bool {
        self.policy != "noeviction"
    }

    /// Returns a step's number of shards, or `None` for `auto`.
    pub(crate) fn shards_at(&self, step: usize) -> Option<usize> {
        self.shards.get(step).copied()
    }

    pub(crate) fn memory_mib_of(&self, node: usize) -> u64 {
        let is_large = self.is_unequal && node >= REPLICAS && node % 2 == 1;
        self.memory_mib * if is_large { 2 } else { 1 }
    }

    /// Returns the sum of the first nodes' limits.
    pub(crate) fn capacity_bytes(&self, nodes: usize) -> u64 {
        (0..nodes).map(|node| self.memory_mib_of(node) << 20).sum()
    }
}
