//! Redis tuning parameters that have no effect in Cairn. Tools and test suites set them, so `CONFIG
//! SET` validates the value as Redis does and remembers it until restart. A parameter that would
//! promise behavior Cairn lacks belongs in `FACTS` instead.

use super::values::{integer, memory_value, one_of, text_value, yes_no};

/// The type of a parameter's value.
#[derive(Clone, Copy, Debug)]
enum Kind {
    YesNo,
    /// An integer in this inclusive range.
    Between(u64, u64),
    Bytes,
    OneOf(&'static [(&'static str, ())]),
    /// Text, validated and normalized by this function.
    Text(fn(&str) -> Result<String, String>),
}

/// A parameter without effect.
#[derive(Debug)]
struct Kept {
    name: &'static str,
    /// An alternative name; empty if there is none.
    alias: &'static str,
    default: &'static str,
    kind: Kind,
}

const fn kept(name: &'static str, default: &'static str, kind: Kind) -> Kept {
    Kept { name, alias: "", default, kind }
}

const fn known_as(name: &'static str, alias: &'static str, row: Kept) -> Kept {
    Kept { name, alias, ..row }
}

const ANY: Kind = Kind::Between(0, i64::MAX as u64);
const DISKLESS_LOAD: Kind = Kind::OneOf(&[("disabled", ()), ("on-empty-db", ()), ("swapdb", ())]);
const ENDPOINT: Kind = Kind::OneOf(&[("ip", ()), ("hostname", ()), ("unknown-endpoint", ())]);
const SANITIZE: Kind = Kind::OneOf(&[("no", ()), ("yes", ()), ("clients", ())]);
const PROPAGATION: Kind = Kind::OneOf(&[("ignore", ()), ("panic", ()), ("panic-on-replicas", ())]);
const FACILITY: Kind = Kind::OneOf(&[
    ("user", ()),
    ("local0", ()),
    ("local1", ()),
    ("local2", ()),
    ("local3", ()),
    ("local4", ()),
    ("local5", ()),
    ("local6", ()),
    ("local7", ()),
]);
/// Shutdown flags for a signal. A clean shutdown persists all data regardless.
const STOP: Kind = Kind::Text(|text| {
    let words: Vec<String> =
        text_value(text).split_ascii_whitespace().map(str::to_ascii_lowercase).collect();
    let known = ["default", "save", "nosave", "now", "force"].map(|word| (word, ()));
    words.iter().try_for_each(|word| one_of(word, &known))?;
    let has = |name| words.iter().any(|word| word == name);
    match words.len() {
        0 => Err("argument must say how to stop".to_owned()),
        _ if has("save") && has("nosave") => {
            Err("SAVE and NOSAVE contradict each other".to_owned())
        }
        _ => Ok(words.join(" ")),
    }
});
const OOM_SCORES: Kind = Kind::Text(|text| {
    let scores: Vec<Option<i32>> =
        text_value(text).split_ascii_whitespace().map(|word| word.parse().ok()).collect();
    let is_score = |score: &Option<i32>| score.is_some_and(|n| (-2000..=2000).contains(&n));
    match scores.len() == 3 && scores.iter().all(is_score) {
        true => Ok(text_value(text).split_ascii_whitespace().collect::<Vec<_>>().join(" ")),
        false => Err("argument must be three integers between -2000 and 2000".to_owned()),
    }
});
pub(super) const LATENCY_PERCENTILES: &str = "latency-tracking-info-percentiles";
const PERCENTILES: Kind = Kind::Text(|text| {
    let of = |word: &str| word.parse().ok().filter(|share| (0.0..=100.0).contains(share));
    let shares = text_value(text).split_ascii_whitespace().map(of);
    let shares: Option<Vec<f64>> = shares.collect();
    let shares = shares.ok_or("argument must be percentiles between 0.0 and 100.0")?;
    Ok(shares.iter().map(f64::to_string).collect::<Vec<_>>().join(" "))
});
const ANY_TEXT: Kind = Kind::Text(|text| Ok(text_value(text).to_owned()));

/// Names, defaults and ranges are those of Redis 7.2.
const KEPT: &[Kept] = &[
    // How often and how hard Redis works in the background.
    kept("hz", "10", Kind::Between(0, i32::MAX as u64)),
    kept("dynamic-hz", "yes", Kind::YesNo),
    kept("activerehashing", "yes", Kind::YesNo),
    kept("active-expire-effort", "1", Kind::Between(1, 10)),
    kept("maxmemory-eviction-tenacity", "10", Kind::Between(0, 100)),
    kept("jemalloc-bg-thread", "yes", Kind::YesNo),
    // Large values are always freed lazily, and the pool is compacted when worthwhile.
    kept("lazyfree-lazy-eviction", "no", Kind::YesNo),
    kept("lazyfree-lazy-expire", "no", Kind::YesNo),
    kept("lazyfree-lazy-server-del", "no", Kind::YesNo),
    kept("lazyfree-lazy-user-del", "no", Kind::YesNo),
    kept("lazyfree-lazy-user-flush", "no", Kind::YesNo),
    known_as("replica-lazy-flush", "slave-lazy-flush", kept("", "no", Kind::YesNo)),
    kept("activedefrag", "no", Kind::YesNo),
    kept("active-defrag-cycle-min", "1", Kind::Between(1, 99)),
    kept("active-defrag-cycle-max", "25", Kind::Between(1, 99)),
    kept("active-defrag-threshold-lower", "10", Kind::Between(0, 1000)),
    kept("active-defrag-threshold-upper", "100", Kind::Between(0, 1000)),
    kept("active-defrag-ignore-bytes", "104857600", Kind::Bytes),
    kept("active-defrag-max-scan-fields", "1000", Kind::Between(1, i64::MAX as u64)),
    // Tuning of Redis's RDB saves and AOF rewrites.
    kept("stop-writes-on-bgsave-error", "yes", Kind::YesNo),
    kept("rdbcompression", "yes", Kind::YesNo),
    kept("rdb-save-incremental-fsync", "yes", Kind::YesNo),
    kept("no-appendfsync-on-rewrite", "no", Kind::YesNo),
    kept("auto-aof-rewrite-percentage", "100", Kind::Between(0, i32::MAX as u64)),
    kept("auto-aof-rewrite-min-size", "67108864", Kind::Bytes),
    kept("aof-rewrite-incremental-fsync", "yes", Kind::YesNo),
    kept("aof-use-rdb-preamble", "yes", Kind::YesNo),
    kept("aof-load-truncated", "yes", Kind::YesNo),
    kept("aof-timestamp-enabled", "no", Kind::YesNo),
    kept("aof-disable-auto-gc", "no", Kind::YesNo),
    kept("rdb-del-sync-files", "no", Kind::YesNo),
    kept("sanitize-dump-payload", "no", SANITIZE),
    // Redis replication. Raft has its own limits.
    kept("repl-timeout", "60", Kind::Between(1, i32::MAX as u64)),
    known_as(
        "repl-ping-replica-period",
        "repl-ping-slave-period",
        kept("", "10", Kind::Between(1, i32::MAX as u64)),
    ),
    kept("repl-backlog-ttl", "3600", ANY),
    kept("repl-disable-tcp-nodelay", "no", Kind::YesNo),
    kept("repl-diskless-sync", "yes", Kind::YesNo),
    kept("repl-diskless-sync-delay", "5", Kind::Between(0, i32::MAX as u64)),
    kept("repl-diskless-sync-max-replicas", "0", Kind::Between(0, i32::MAX as u64)),
    kept("repl-diskless-load", "disabled", DISKLESS_LOAD),
    known_as(
        "min-replicas-max-lag",
        "min-slaves-max-lag",
        kept("", "10", Kind::Between(0, i32::MAX as u64)),
    ),
    // Raft elects the leader, which transfers leadership before a clean shutdown.
    known_as(
        "replica-priority",
        "slave-priority",
        kept("", "100", Kind::Between(0, i32::MAX as u64)),
    ),
    kept("shutdown-timeout", "10", Kind::Between(0, i32::MAX as u64)),
    kept("shutdown-on-sigint", "default", STOP),
    kept("shutdown-on-sigterm", "default", STOP),
    kept("propagation-error-behavior", "ignore", PROPAGATION),
    // How nodes of Redis Cluster behave. Redis ignores them too while `cluster-enabled` is no.
    kept("cluster-node-timeout", "15000", ANY),
    kept("cluster-migration-barrier", "1", Kind::Between(0, i32::MAX as u64)),
    kept("cluster-allow-replica-migration", "yes", Kind::YesNo),
    kept("cluster-require-full-coverage", "yes", Kind::YesNo),
    kept("cluster-allow-reads-when-down", "no", Kind::YesNo),
    kept("cluster-allow-pubsubshard-when-down", "yes", Kind::YesNo),
    kept("cluster-link-sendbuf-limit", "0", Kind::Bytes),
    kept("cluster-preferred-endpoint-type", "ip", ENDPOINT),
    known_as(
        "cluster-replica-no-failover",
        "cluster-slave-no-failover",
        kept("", "no", Kind::YesNo),
    ),
    known_as(
        "cluster-replica-validity-factor",
        "cluster-slave-validity-factor",
        kept("", "10", Kind::Between(0, i32::MAX as u64)),
    ),
    // Details of disabled features: `syslog-enabled`, `set-proc-title`, `oom-score-adj`.
    kept("syslog-ident", "redis", ANY_TEXT),
    kept("syslog-facility", "local0", FACILITY),
    kept("proc-title-template", "{title} {listen-addr} {server-mode}", ANY_TEXT),
    kept("oom-score-adj-values", "0 200 800", OOM_SCORES),
    kept("ignore-warnings", "", ANY_TEXT),
    // Latency is always tracked; INFO latencystats reports these percentiles.
    kept("latency-tracking", "yes", Kind::YesNo),
    kept(LATENCY_PERCENTILES, "50 99 99.9", PERCENTILES),
    // Redis's crash reports.
    kept("crash-log-enabled", "yes", Kind::YesNo),
    kept("crash-memcheck-enabled", "yes", Kind::YesNo),
    // How Redis encodes small values; here their length alone decides.
    kept("hll-sparse-max-bytes", "3000", ANY),
    kept("stream-node-max-bytes", "4096", ANY),
];

/// The values that were set, by row.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeptValues(Vec<(usize, String)>);

impl KeptValues {
    /// Iterates over all parameters and their values, listing aliases separately.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&'static str, String)> {
        KEPT.iter().enumerate().flat_map(|(row, kept)| {
            let set = self.0.iter().find(|(of, _)| *of == row).map(|(_, value)| value.clone());
            let value = set.unwrap_or_else(|| kept.default.to_owned());
            let names = [kept.name, kept.alias].into_iter().filter(|name| !name.is_empty());
            names.map(move |name| (name, value.clone()))
        })
    }

    /// The value of a parameter.
    pub fn get(&self, name: &str) -> Option<String> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Returns the percentiles that INFO reports for each command.
    pub fn latency_percentiles(&self) -> Vec<f64> {
        let text = self.get(LATENCY_PERCENTILES).unwrap_or_default();
        text.split(' ').filter_map(|share| share.parse().ok()).collect()
    }

    /// Validates and stores a value. Returns `None` if there is no such parameter.
    pub(super) fn set(&mut self, name: &str, text: &str) -> Option<Result<(), String>> {
        let is_named = |kept: &Kept| kept.name == name || kept.alias == name;
        let row = KEPT.iter().position(is_named)?;
        let value = match KEPT[row].kind {
            Kind::YesNo => yes_no(text).map(|on| if on { "yes" } else { "no" }.to_owned()),
            Kind::Between(low, high) => integer(text, low, high).map(|n: u64| n.to_string()),
            Kind::Bytes => memory_value(text).map(|bytes| bytes.to_string()),
            Kind::OneOf(names) => {
                one_of(text, names).map(|()| text_value(text).to_ascii_lowercase())
            }
            Kind::Text(read) => read(text),
        };
        Some(value.map(|value| {
            self.0.retain(|(of, _)| *of != row);
            self.0.push((row, value));
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_and_kept() {
        let mut values = KeptValues::default();
        let defaults: Vec<_> = values.iter().collect();
        for (name, value) in &defaults {
            assert_eq!(values.set(name, value), Some(Ok(())), "{name}");
        }
        assert_eq!(values.iter().collect::<Vec<_>>(), defaults);
        assert_eq!(values.set("hz", "50"), Some(Ok(())));
        assert_eq!(values.set("slave-priority", "7"), Some(Ok(())));
        assert_eq!(values.set("active-defrag-ignore-bytes", "1mb"), Some(Ok(())));
        let get = |name| values.get(name).expect("a parameter");
        assert_eq!(["hz", "replica-priority", "slave-priority"].map(get), ["50", "7", "7"]);
        assert_eq!(get("active-defrag-ignore-bytes"), "1048576");
        assert_eq!(values.set("shutdown-on-sigterm", "\"NOW  force\""), Some(Ok(())));
        assert_eq!(values.get("shutdown-on-sigterm").as_deref(), Some("now force"));
        assert_eq!(values.latency_percentiles(), [50.0, 99.0, 99.9]);
        assert_eq!(values.set("latency-tracking-info-percentiles", "99.90 100.0"), Some(Ok(())));
        assert_eq!(values.latency_percentiles(), [99.9, 100.0]);
        for (name, value) in [
            ("hz", "x"),
            ("active-expire-effort", "11"),
            ("activedefrag", "maybe"),
            ("repl-diskless-load", "often"),
            ("shutdown-on-sigterm", "save nosave"),
            ("shutdown-on-sigint", ""),
            ("oom-score-adj-values", "0 200"),
            ("latency-tracking-info-percentiles", "50 101"),
        ] {
            assert!(matches!(values.set(name, value), Some(Err(_))), "{name} {value}");
        }
        assert_eq!(values.set("maxmemory", "1"), None);
    }
}
