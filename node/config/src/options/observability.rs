//! Options for logging, notifications and diagnostics.

use cairn_host::logging::LogLevel;

use super::{Group, Mutability, OptionRow};
use crate::keyspace_events::NotifyFlags;
use crate::slot_stats::SlotMetrics;
use crate::values::{integer, one_of, text_value};

/// Maximum length of a command log.
const LOG_ENTRIES_MAX: u64 = 100_000;

/// Parses a command log threshold; -1 disables the log.
fn threshold(text: &str) -> Result<i64, String> {
    match text_value(text) {
        "-1" => Ok(-1),
        text => integer(text, 0, i64::MAX as u64),
    }
}

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "notify-keyspace-events",
        config_name: "notify-keyspace-events",
        group: Group::Observability,
        value_name: "LETTERS",
        default: "",
        help: "Keyspace notifications to publish: K for per-key channels, E for per-event \
               channels, A for all event classes, or any of g$lshzxetdnm",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.notify = NotifyFlags::parse(text_value(text))?;
            Ok(())
        },
        get: |s| s.notify.text(),
    },
    OptionRow {
        name: "log-level",
        config_name: "loglevel",
        group: Group::Observability,
        value_name: "LEVEL",
        default: "notice",
        help: "Log level for standard error: debug, verbose, notice, warning or nothing",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.log_level = one_of(text, &LogLevel::NAMES)?;
            Ok(())
        },
        get: |s| {
            let named = LogLevel::NAMES.iter().find(|(_, level)| *level == s.log_level);
            named.map_or("notice", |(name, _)| name).into()
        },
    },
    OptionRow {
        name: "slowlog-log-slower-than",
        config_name: "slowlog-log-slower-than",
        group: Group::Observability,
        value_name: "US",
        default: "10000",
        help: "Record commands slower than this many microseconds in SLOWLOG; 0 records all, -1 \
               none",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.slowlog_slower_than_us = threshold(text)?;
            Ok(())
        },
        get: |s| s.slowlog_slower_than_us.to_string(),
    },
    OptionRow {
        name: "slowlog-max-len",
        config_name: "slowlog-max-len",
        group: Group::Observability,
        value_name: "N",
        default: "128",
        help: "Maximum SLOWLOG entries, up to 100000",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.slowlog_max_len = integer(text, 0, LOG_ENTRIES_MAX)?;
            Ok(())
        },
        get: |s| s.slowlog_max_len.to_string(),
    },
    OptionRow {
        name: "commandlog-execution-slower-than",
        config_name: "commandlog-execution-slower-than",
        group: Group::Observability,
        value_name: "US",
        default: "10000",
        help: "Valkey's alias of slowlog-log-slower-than",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.slowlog_slower_than_us = threshold(text)?;
            Ok(())
        },
        get: |s| s.slowlog_slower_than_us.to_string(),
    },
    OptionRow {
        name: "commandlog-slow-execution-max-len",
        config_name: "commandlog-slow-execution-max-len",
        group: Group::Observability,
        value_name: "N",
        default: "128",
        help: "Valkey's alias of slowlog-max-len",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.slowlog_max_len = integer(text, 0, LOG_ENTRIES_MAX)?;
            Ok(())
        },
        get: |s| s.slowlog_max_len.to_string(),
    },
    OptionRow {
        name: "commandlog-request-larger-than",
        config_name: "commandlog-request-larger-than",
        group: Group::Observability,
        value_name: "BYTES",
        default: "1048576",
        help: "Record requests of at least this many bytes in COMMANDLOG; 0 records all, -1 none",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.request_larger_than = threshold(text)? as u64;
            Ok(())
        },
        get: |s| (s.request_larger_than as i64).to_string(),
    },
    OptionRow {
        name: "commandlog-large-request-max-len",
        config_name: "commandlog-large-request-max-len",
        group: Group::Observability,
        value_name: "N",
        default: "128",
        help: "Maximum COMMANDLOG entries for large requests, up to 100000",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.large_request_max_len = integer(text, 0, LOG_ENTRIES_MAX)?;
            Ok(())
        },
        get: |s| s.large_request_max_len.to_string(),
    },
    OptionRow {
        name: "commandlog-reply-larger-than",
        config_name: "commandlog-reply-larger-than",
        group: Group::Observability,
        value_name: "BYTES",
        default: "1048576",
        help: "Record commands with replies of at least this many bytes in COMMANDLOG; 0 records \
               all, -1 none",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.reply_larger_than = threshold(text)? as u64;
            Ok(())
        },
        get: |s| (s.reply_larger_than as i64).to_string(),
    },
    OptionRow {
        name: "commandlog-large-reply-max-len",
        config_name: "commandlog-large-reply-max-len",
        group: Group::Observability,
        value_name: "N",
        default: "128",
        help: "Maximum COMMANDLOG entries for large replies, up to 100000",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.large_reply_max_len = integer(text, 0, LOG_ENTRIES_MAX)?;
            Ok(())
        },
        get: |s| s.large_reply_max_len.to_string(),
    },
    OptionRow {
        name: "cluster-slot-stats-enabled",
        config_name: "cluster-slot-stats-enabled",
        group: Group::Observability,
        value_name: "no|yes|cpu|net",
        default: "no",
        help: "Per-slot metrics in CLUSTER SLOT-STATS besides the key count: command time (cpu), \
               request and reply bytes (net), or both",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.slot_metrics = SlotMetrics::parse(text)?;
            Ok(())
        },
        get: |s| s.slot_metrics.text(),
    },
    OptionRow {
        name: "latency-monitor-threshold",
        config_name: "latency-monitor-threshold",
        group: Group::Observability,
        value_name: "MS",
        default: "0",
        help: "Record events that take at least this many milliseconds for LATENCY; 0 disables \
               recording",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.latency_threshold_ms = integer(text, 0, i64::MAX as u64)?;
            Ok(())
        },
        get: |s| s.latency_threshold_ms.to_string(),
    },
];
