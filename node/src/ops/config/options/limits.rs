//! Limits on the resources that one client may use.

use super::{Change, Group, OptionRow};
use crate::ops::config::ClientMemory;
use crate::ops::config::values::{
    at_least, integer, memory_value, output_limits, output_limits_text,
};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "client-query-buffer-limit",
        config_name: "client-query-buffer-limit",
        group: Group::Limits,
        value_name: "BYTES",
        default: "1gb",
        help: "Bytes of a request that may have arrived incomplete before the client is closed",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.query_buffer_limit = at_least(memory_value(text)?, 1 << 20)?;
            Ok(())
        },
        get: |s| s.query_buffer_limit.to_string(),
    },
    OptionRow {
        name: "client-output-buffer-limit",
        config_name: "client-output-buffer-limit",
        group: Group::Limits,
        value_name: "\"CLASS HARD SOFT SECONDS ...\"",
        default: "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60",
        help: "Bytes that may wait for a client of a class (normal, replica, pubsub) before it is \
               closed: at once above HARD, after SECONDS above SOFT; 0 is no limit",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.output_limits = output_limits(text, s.output_limits)?;
            Ok(())
        },
        get: |s| output_limits_text(&s.output_limits),
    },
    OptionRow {
        name: "maxmemory-clients",
        config_name: "maxmemory-clients",
        group: Group::Limits,
        value_name: "BYTES",
        default: "0",
        help: "Memory that all connections may hold before the largest are closed, or a share of --memory \
               such as 5%; 0 is no limit",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.maxmemory_clients = match text.strip_suffix('%') {
                Some(percent) => ClientMemory::Percent(integer(percent, 0, 100)?),
                None => ClientMemory::Bytes(memory_value(text)?),
            };
            Ok(())
        },
        get: |s| match s.maxmemory_clients {
            ClientMemory::Bytes(bytes) => bytes.to_string(),
            ClientMemory::Percent(percent) => format!("{percent}%"),
        },
    },
    OptionRow {
        name: "output-stall-timeout",
        config_name: "output-stall-timeout",
        group: Group::Limits,
        value_name: "SECONDS",
        default: "60",
        help: "Close a client that has taken nothing of its waiting replies for so long; 0 never does",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.output_stall_seconds = integer(text, 0, i32::MAX as u64)?;
            Ok(())
        },
        get: |s| s.output_stall_seconds.to_string(),
    },
    OptionRow {
        name: "proto-max-bulk-len",
        config_name: "proto-max-bulk-len",
        group: Group::Limits,
        value_name: "BYTES",
        default: "512mb",
        help: "Longest single argument of a request, 1mb at least. More than 512mb counts as 512mb",
        change: Change::Live,
        several: false,
        set: |s, text| {
            // A value of the store is 512 MiB at most, so a longer argument could never be kept.
            s.proto_max_bulk_len = at_least(memory_value(text)?, 1 << 20)?.min(512 << 20);
            Ok(())
        },
        get: |s| s.proto_max_bulk_len.to_string(),
    },
    OptionRow {
        name: "tracking-table-max-keys",
        config_name: "tracking-table-max-keys",
        group: Group::Limits,
        value_name: "KEYS",
        default: "1000000",
        help: "Keys that clients may keep by CLIENT TRACKING, all together; for more of them others are \
               forgotten; 0 is no limit",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.tracking_keys_max = integer(text, 0, i64::MAX as u64)?;
            Ok(())
        },
        get: |s| s.tracking_keys_max.to_string(),
    },
    OptionRow {
        name: "busy-reply-threshold",
        config_name: "busy-reply-threshold",
        group: Group::Limits,
        value_name: "MS",
        default: "5000",
        help: "When a script has run for so many milliseconds, clients that write are told BUSY instead of \
               waiting for it; 0 has them wait",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.busy_reply_threshold_ms = integer(text, 0, i64::MAX as u64)?;
            Ok(())
        },
        get: |s| s.busy_reply_threshold_ms.to_string(),
    },
    OptionRow {
        name: "lua-time-limit",
        config_name: "lua-time-limit",
        group: Group::Limits,
        value_name: "MS",
        default: "5000",
        help: "The same, by its name in Redis before 7",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.busy_reply_threshold_ms = integer(text, 0, i64::MAX as u64)?;
            Ok(())
        },
        get: |s| s.busy_reply_threshold_ms.to_string(),
    },
];
