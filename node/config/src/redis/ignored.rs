//! Directives that are safe to ignore, whatever their value. A directive that protects something
//! does not belong here.

use cairn_protocol::glob;

pub(super) const ALREADY: &str = "Cairn does so by default";
pub(super) const TUNING: &str = "Cairn's internals differ";
pub(super) const ENCODINGS: &str =
    "encoding limits are stored with the data, and CONFIG SET changes them";

/// Pairs of a reason and the patterns of the directives ignored for it. Source: CONFIG GET of Redis
/// 8.8 and Valkey 9.1.
const ROWS: &[(&str, &str)] = &[
    (
        "every write is kept in the log and the pool",
        "save dbfilename appendonly appendfilename appenddirname aof-* auto-aof-* rdb-* rdbchecksum \
         rdbcompression no-appendfsync-on-rewrite stop-writes-on-bgsave-error",
    ),
    (
        "nodes replicate by --join, and each takes writes, which need a majority",
        "repl-* masterauth masteruser primaryauth primaryuser min-replicas-* min-slaves-* \
         replica-read-only slave-read-only *-serve-stale-data replica-ignore-* slave-ignore-* \
         replica-priority slave-priority replica-full-sync-* dual-channel-replication-enabled \
         tls-replication tls-cluster tls-client-* cluster-config-* cluster-blacklist-ttl \
         cluster-compatibility-* cluster-manual-* *slot-migration-* \
         replica-announce* slave-announce-* cluster-announce-* cluster-port bind-source-addr",
    ),
    (
        "a node stays in the foreground, and leaves its process to a service manager (Type=simple)",
        "daemonize supervised pidfile set-proc-title proc-title-template oom-score-adj* *cpulist",
    ),
    (
        "a node logs to standard error, in its own format",
        "logfile syslog-* log-format log-timestamp-format always-show-logo hide-user-data-from-log",
    ),
    (
        "Redis ignores them too",
        "list-max-ziplist-entries list-max-ziplist-value lua-replicate-commands",
    ),
    (
        "modules are built in or absent, and take no options",
        "search-* search.* json.* bf-* bf.* cf-* ts-*",
    ),
    ("SORT ALPHA compares bytes", "locale-collate"),
    ("XCFGSET sets that for each stream", "stream-idmp-*"),
    (
        TUNING,
        "disable-thp io-threads-do-reads lfu-* active-defrag-* array-* vset-* hash-seed hash-rdb-load-* \
         lookahead prefetch-batch-max-size max-new-* mptcp key-memory-histograms slowlog-entry-* \
         extended-redis-compatibility enable-module-command enable-protected-configs rdma-bind \
         rdma-completion-vector rdma-rx-size tls-auto-reload-interval tls-dh-params-file watchdog-period \
         key-load-delay loading-process-events-* use-exit-on-panic events-per-io-thread hash-max-zipmap-*",
    ),
];

pub(super) fn reason(name: &str) -> Option<&'static str> {
    let is_match = |pattern: &str| glob::matches(pattern.as_bytes(), name.as_bytes(), false);
    ROWS.iter().find(|(_, patterns)| patterns.split(' ').any(is_match)).map(|(reason, _)| *reason)
}
