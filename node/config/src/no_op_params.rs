//! Redis tuning parameters that have no effect in Cairn. Tools and test suites set them, so `CONFIG
//! SET` validates the value as Redis does and remembers it until restart. A parameter that would
//! promise behavior Cairn lacks belongs in `FIXED_PARAMS` instead.

use super::values::{integer, memory_value, one_of, text_value, yes_no};

/// The type of a parameter's value.
#[derive(Clone, Copy, Debug)]
enum ParamType {
    YesNo,
    /// An integer in this inclusive range.
    Between(u64, u64),
    Bytes,
    OneOf(&'static [(&'static str, ())]),
    /// Text, validated and normalized by this function.
    Text(fn(&str) -> Result<String, String>),
}

/// A parameter that has no effect.
#[derive(Debug)]
struct InertParam {
    name: &'static str,
    /// An alternative name; empty if there is none.
    alias: &'static str,
    default: &'static str,
    kind: ParamType,
}

const fn inert(name: &'static str, default: &'static str, kind: ParamType) -> InertParam {
    InertParam { name, alias: "", default, kind }
}

const fn with_alias(name: &'static str, alias: &'static str, row: InertParam) -> InertParam {
    InertParam { name, alias, ..row }
}

const ANY: ParamType = ParamType::Between(0, i64::MAX as u64);
const DISKLESS_LOAD: ParamType =
    ParamType::OneOf(&[("disabled", ()), ("on-empty-db", ()), ("swapdb", ())]);
const ENDPOINT: ParamType =
    ParamType::OneOf(&[("ip", ()), ("hostname", ()), ("unknown-endpoint", ())]);
const SANITIZE: ParamType = ParamType::OneOf(&[("no", ()), ("yes", ()), ("clients", ())]);
const PROPAGATION: ParamType =
    ParamType::OneOf(&[("ignore", ()), ("panic", ()), ("panic-on-replicas", ())]);
const FACILITY: ParamType = ParamType::OneOf(&[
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
const STOP: ParamType = ParamType::Text(|text| {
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
const OOM_SCORES: ParamType = ParamType::Text(|text| {
    let scores: Vec<Option<i32>> =
        text_value(text).split_ascii_whitespace().map(|word| word.parse().ok()).collect();
    let is_score = |score: &Option<i32>| score.is_some_and(|n| (-2000..=2000).contains(&n));
    match scores.len() == 3 && scores.iter().all(is_score) {
        true => Ok(text_value(text).split_ascii_whitespace().collect::<Vec<_>>().join(" ")),
        false => Err("argument must be three integers between -2000 and 2000".to_owned()),
    }
});
pub(super) const LATENCY_PERCENTILES: &str = "latency-tracking-info-percentiles";
const PERCENTILES: ParamType = ParamType::Text(|text| {
    let of = |word: &str| word.parse().ok().filter(|share| (0.0..=100.0).contains(share));
    let shares = text_value(text).split_ascii_whitespace().map(of);
    let shares: Option<Vec<f64>> = shares.collect();
    let shares = shares.ok_or("argument must be percentiles between 0.0 and 100.0")?;
    Ok(shares.iter().map(f64::to_string).collect::<Vec<_>>().join(" "))
});
const ANY_TEXT: ParamType = ParamType::Text(|text| Ok(text_value(text).to_owned()));

/// Names, defaults and ranges are those of Redis 7.2.
const INERT_PARAMS: &[InertParam] = &[
    // How often and how hard Redis works in the background.
    inert("hz", "10", ParamType::Between(0, i32::MAX as u64)),
    inert("dynamic-hz", "yes", ParamType::YesNo),
    inert("activerehashing", "yes", ParamType::YesNo),
    inert("active-expire-effort", "1", ParamType::Between(1, 10)),
    inert("maxmemory-eviction-tenacity", "10", ParamType::Between(0, 100)),
    inert("jemalloc-bg-thread", "yes", ParamType::YesNo),
    // Large values are always freed lazily, and the pool is compacted when worthwhile.
    inert("lazyfree-lazy-eviction", "no", ParamType::YesNo),
    inert("lazyfree-lazy-expire", "no", ParamType::YesNo),
    inert("lazyfree-lazy-server-del", "no", ParamType::YesNo),
    inert("lazyfree-lazy-user-del", "no", ParamType::YesNo),
    inert("lazyfree-lazy-user-flush", "no", ParamType::YesNo),
    with_alias("replica-lazy-flush", "slave-lazy-flush", inert("", "no", ParamType::YesNo)),
    inert("activedefrag", "no", ParamType::YesNo),
    inert("active-defrag-cycle-min", "1", ParamType::Between(1, 99)),
    inert("active-defrag-cycle-max", "25", ParamType::Between(1, 99)),
    inert("active-defrag-threshold-lower", "10", ParamType::Between(0, 1000)),
    inert("active-defrag-threshold-upper", "100", ParamType::Between(0, 1000)),
    inert("active-defrag-ignore-bytes", "104857600", ParamType::Bytes),
    inert("active-defrag-max-scan-fields", "1000", ParamType::Between(1, i64::MAX as u64)),
    // Tuning of Redis's RDB saves and AOF rewrites.
    inert("stop-writes-on-bgsave-error", "yes", ParamType::YesNo),
    inert("rdbcompression", "yes", ParamType::YesNo),
    inert("rdb-save-incremental-fsync", "yes", ParamType::YesNo),
    inert("no-appendfsync-on-rewrite", "no", ParamType::YesNo),
    inert("auto-aof-rewrite-percentage", "100", ParamType::Between(0, i32::MAX as u64)),
    inert("auto-aof-rewrite-min-size", "67108864", ParamType::Bytes),
    inert("aof-rewrite-incremental-fsync", "yes", ParamType::YesNo),
    inert("aof-use-rdb-preamble", "yes", ParamType::YesNo),
    inert("aof-load-truncated", "yes", ParamType::YesNo),
    inert("aof-timestamp-enabled", "no", ParamType::YesNo),
    inert("aof-disable-auto-gc", "no", ParamType::YesNo),
    inert("rdb-del-sync-files", "no", ParamType::YesNo),
    inert("sanitize-dump-payload", "no", SANITIZE),
    // Redis replication. Raft has its own limits.
    inert("repl-timeout", "60", ParamType::Between(1, i32::MAX as u64)),
    with_alias(
        "repl-ping-replica-period",
        "repl-ping-slave-period",
        inert("", "10", ParamType::Between(1, i32::MAX as u64)),
    ),
    inert("repl-backlog-ttl", "3600", ANY),
    inert("repl-disable-tcp-nodelay", "no", ParamType::YesNo),
    inert("repl-diskless-sync", "yes", ParamType::YesNo),
    inert("repl-diskless-sync-delay", "5", ParamType::Between(0, i32::MAX as u64)),
    inert("repl-diskless-sync-max-replicas", "0", ParamType::Between(0, i32::MAX as u64)),
    inert("repl-diskless-load", "disabled", DISKLESS_LOAD),
    with_alias(
        "min-replicas-max-lag",
        "min-slaves-max-lag",
        inert("", "10", ParamType::Between(0, i32::MAX as u64)),
    ),
    // Raft elects the leader, which transfers leadership before a clean shutdown.
    with_alias(
        "replica-priority",
        "slave-priority",
        inert("", "100", ParamType::Between(0, i32::MAX as u64)),
    ),
    inert("shutdown-timeout", "10", ParamType::Between(0, i32::MAX as u64)),
    inert("shutdown-on-sigint", "default", STOP),
    inert("shutdown-on-sigterm", "default", STOP),
    inert("propagation-error-behavior", "ignore", PROPAGATION),
    // Redis Cluster tuning. Redis also ignores these unless `cluster-enabled` is set.
    inert("cluster-node-timeout", "15000", ANY),
    inert("cluster-migration-barrier", "1", ParamType::Between(0, i32::MAX as u64)),
    inert("cluster-allow-replica-migration", "yes", ParamType::YesNo),
    inert("cluster-require-full-coverage", "yes", ParamType::YesNo),
    inert("cluster-allow-reads-when-down", "no", ParamType::YesNo),
    inert("cluster-allow-pubsubshard-when-down", "yes", ParamType::YesNo),
    inert("cluster-link-sendbuf-limit", "0", ParamType::Bytes),
    inert("cluster-preferred-endpoint-type", "ip", ENDPOINT),
    with_alias(
        "cluster-replica-no-failover",
        "cluster-slave-no-failover",
        inert("", "no", ParamType::YesNo),
    ),
    with_alias(
        "cluster-replica-validity-factor",
        "cluster-slave-validity-factor",
        inert("", "10", ParamType::Between(0, i32::MAX as u64)),
    ),
    // Details of disabled features: `syslog-enabled`, `set-proc-title`, `oom-score-adj`.
    inert("syslog-ident", "redis", ANY_TEXT),
    inert("syslog-facility", "local0", FACILITY),
    inert("proc-title-template", "{title} {listen-addr} {server-mode}", ANY_TEXT),
    inert("oom-score-adj-values", "0 200 800", OOM_SCORES),
    inert("ignore-warnings", "", ANY_TEXT),
    // Latency is always tracked; INFO latencystats reports these percentiles.
    inert("latency-tracking", "yes", ParamType::YesNo),
    inert(LATENCY_PERCENTILES, "50 99 99.9", PERCENTILES),
    // Redis's crash reports.
    inert("crash-log-enabled", "yes", ParamType::YesNo),
    inert("crash-memcheck-enabled", "yes", ParamType::YesNo),
    // Redis's encodings of small values. In Cairn the encoding depends only on length.
    inert("hll-sparse-max-bytes", "3000", ANY),
    inert("stream-node-max-bytes", "4096", ANY),
];

/// The values that have been set, each with its index in `INERT_PARAMS`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InertValues(Vec<(usize, String)>);

impl InertValues {
    /// Iterates over all parameters and their values, listing aliases separately.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&'static str, String)> {
        INERT_PARAMS.iter().enumerate().flat_map(|(row, kept)| {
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
        let is_named = |kept: &InertParam| kept.name == name || kept.alias == name;
        let row = INERT_PARAMS.iter().position(is_named)?;
        let value = match INERT_PARAMS[row].kind {
            ParamType::YesNo => yes_no(text).map(|on| if on { "yes" } else { "no" }.to_owned()),
            ParamType::Between(low, high) => integer(text, low, high).map(|n: u64| n.to_string()),
            ParamType::Bytes => memory_value(text).map(|bytes| bytes.to_string()),
            ParamType::OneOf(names) => {
                one_of(text, names).map(|()| text_value(text).to_ascii_lowercase())
            }
            ParamType::Text(read) => read(text),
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
        let mut values = InertValues::default();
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
