//! The table of options, grouped by the headings of `--help-all`.

mod cluster;
mod limits;
mod network;
mod observability;
mod security;
mod sentinel;
mod storage;
mod tls;

use super::settings::Settings;

/// The headings of `--help-all`, in display order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Data location and durability.
    Storage,
    /// Addresses and connections.
    Network,
    /// Cluster membership and peers.
    Cluster,
    /// The port for clients of Redis Sentinel.
    Sentinel,
    /// Authentication and access control.
    Security,
    /// Encryption between clients and this node.
    Tls,
    /// Per-client resource limits.
    Limits,
    /// Logging and the slow log.
    Observability,
}

impl Group {
    /// The heading as printed.
    pub fn heading(self) -> &'static str {
        match self {
            Group::Storage => "Storage",
            Group::Network => "Network",
            Group::Cluster => "Cluster",
            Group::Sentinel => "Sentinel",
            Group::Security => "Security",
            Group::Tls => "TLS for clients",
            Group::Limits => "Limits per client",
            Group::Observability => "Logging",
        }
    }
}

/// Whether `CONFIG SET` may change an option while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutability {
    /// Takes effect at once.
    Live,
    /// Needs a restart.
    AtStart,
}

/// The definition of one option.
#[derive(Clone, Copy, Debug)]
pub struct OptionRow {
    /// The flag name without leading dashes, also used as the file key. The environment variable is
    /// `CAIRN_` plus this name in upper case, with underscores for dashes.
    pub name: &'static str,
    /// The name in `CONFIG GET` and `SET`. Matches Redis's if Redis has the option.
    pub config_name: &'static str,
    /// The option's heading in `--help-all`.
    pub group: Group,
    /// The value's placeholder in `--help-all`.
    pub value_name: &'static str,
    /// The default value, in command-line syntax.
    pub default: &'static str,
    /// The help text: one or two sentences, including the unit.
    pub help: &'static str,
    /// Whether the option can change at runtime.
    pub change: Mutability,
    /// Whether the flag can be repeated, or given as a list in the file.
    pub several: bool,
    /// Parses and sets a value. Errors use Redis's wording.
    pub set: fn(&mut Settings, &str) -> Result<(), String>,
    /// Formats the value for `CONFIG GET`.
    pub get: fn(&Settings) -> String,
}

impl OptionRow {
    /// The environment variable, such as `CAIRN_IO_THREADS`.
    pub fn env_name(&self) -> String {
        format!("CAIRN_{}", self.name.replace('-', "_").to_ascii_uppercase())
    }
}

const GROUPS: &[&[OptionRow]] = &[
    storage::ROWS,
    network::ROWS,
    cluster::ROWS,
    sentinel::ROWS,
    security::ROWS,
    tls::ROWS,
    limits::ROWS,
    observability::ROWS,
];

const COUNT: usize = {
    let (mut count, mut group) = (0, 0);
    while group < GROUPS.len() {
        count += GROUPS[group].len();
        group += 1;
    }
    count
};

/// Every option of `cairn server`.
pub static OPTIONS: &[OptionRow] = &ROWS;

static ROWS: [OptionRow; COUNT] = {
    let mut rows = [GROUPS[0][0]; COUNT];
    let (mut group, mut at) = (0, 0);
    while group < GROUPS.len() {
        let mut row = 0;
        while row < GROUPS[group].len() {
            rows[at] = GROUPS[group][row];
            (at, row) = (at + 1, row + 1);
        }
        group += 1;
    }
    rows
};

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_default_parses_and_every_name_is_unique() {
        let mut settings = Settings::defaults();
        let mut names = HashSet::new();
        for row in OPTIONS {
            assert_eq!((row.set)(&mut settings, row.default), Ok(()), "--{}", row.name);
            assert!(names.insert(row.name), "--{} twice", row.name);
            assert!(!row.help.is_empty());
        }
    }

    #[test]
    fn a_live_option_reads_back_what_it_prints() {
        for row in OPTIONS.iter().filter(|row| row.change == Mutability::Live) {
            let mut settings = Settings::defaults();
            let printed = (row.get)(&settings);
            assert_eq!((row.set)(&mut settings, &printed), Ok(()), "{printed:?}");
            assert_eq!(settings, Settings::defaults(), "--{}", row.name);
        }
    }

    #[test]
    fn invalid_values_get_redis_error_texts() {
        for (name, text, phrase) in [
            ("port", "x", "argument couldn't be parsed into an integer"),
            ("port", "65536", "argument must be between 0 and 65535 inclusive"),
            ("port", "-1", "argument must be between 0 and 65535 inclusive"),
            ("databases", "0", "argument must be between 1 and 2147483647 inclusive"),
            ("memory", "lots", "argument must be a memory value"),
            ("protected-mode", "maybe", "argument must be 'yes' or 'no'"),
            ("durability", "never", "argument(s) must be one of the following: always, everysec"),
            (
                "maxmemory-policy",
                "lru",
                "argument(s) must be one of the following: volatile-lru, volatile-lfu, \
                 volatile-random, volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, \
                 noeviction, volatile-lrfu, allkeys-lrfu, volatile-lrm, allkeys-lrm",
            ),
            ("bind", "", "argument must name at least one address"),
            ("http-port", "yes", "argument couldn't be parsed into an integer"),
        ] {
            let row = OPTIONS.iter().find(|row| row.name == name).expect("a row");
            let refusal = (row.set)(&mut Settings::defaults(), text);
            assert_eq!(refusal, Err(phrase.to_owned()), "--{name} {text:?}");
        }
    }
}
