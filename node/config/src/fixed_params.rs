//! Redis parameters that have a fixed value in Cairn. `CONFIG SET` accepts that value and rejects
//! any other with an explanation.

/// A parameter with a fixed value.
#[derive(Debug)]
pub(super) struct FixedParam {
    pub(super) name: &'static str,
    pub(super) value: &'static str,
    /// A hint at Cairn's alternative; empty if there is none.
    instead: &'static str,
}

const fn fixed(name: &'static str, value: &'static str) -> FixedParam {
    FixedParam { name, value, instead: "" }
}

const fn with_hint(name: &'static str, value: &'static str, instead: &'static str) -> FixedParam {
    FixedParam { name, value, instead }
}

impl FixedParam {
    /// Validates a value for `CONFIG SET`.
    ///
    /// # Errors
    /// The value differs from the fixed one.
    pub(super) fn validate(&self, value: &str) -> Result<(), String> {
        if self.value.eq_ignore_ascii_case(value) {
            return Ok(());
        }
        let instead = match self.instead {
            "" => String::new(),
            instead => format!(": {instead}"),
        };
        Err(format!("Cairn supports only '{}'{instead}", self.value))
    }
}

const CLIENT_ADDRESS_HINT: &str = "--client-advertise sets the address advertised to clients";
const PEER_ADDRESS_HINT: &str = "--advertise and --peer-port set the address advertised to peers";
const PEER_CERT_HINT: &str = "--peer-cert and --peer-key configure TLS between nodes";
const CLUSTER_SECRET_HINT: &str = "--cluster-secret authenticates the nodes of a cluster";
const CPU_AFFINITY_HINT: &str =
    "set this in the service manager, for example with systemd's CPUAffinity";
const PERSISTENCE_HINT: &str =
    "the data is in the pool; `--save-rdb yes` and `cairn export` export it for Redis";
const REPLICATION_HINT: &str = "a node follows the leader of the cluster that --join names";

pub(super) const FIXED_PARAMS: &[FixedParam] = &[
    // Every acknowledged write is in a log first, and dump files are optional (`redis_files.rs`).
    with_hint("save", "", PERSISTENCE_HINT),
    with_hint("dbfilename", "", PERSISTENCE_HINT),
    fixed("appendonly", "yes"),
    with_hint("appendfilename", "", PERSISTENCE_HINT),
    with_hint("appenddirname", "", PERSISTENCE_HINT),
    fixed("rdbchecksum", "yes"),
    // Every node accepts writes. No replica minimum is needed, since each write reaches a majority.
    fixed("replica-read-only", "no"),
    fixed("slave-read-only", "no"),
    fixed("replica-serve-stale-data", "yes"),
    fixed("slave-serve-stale-data", "yes"),
    fixed("min-replicas-to-write", "0"),
    fixed("min-slaves-to-write", "0"),
    with_hint("replicaof", "", REPLICATION_HINT),
    with_hint("slaveof", "", REPLICATION_HINT),
    with_hint("masterauth", "", CLUSTER_SECRET_HINT),
    with_hint("masteruser", "", CLUSTER_SECRET_HINT),
    fixed("replica-ignore-maxmemory", "yes"),
    fixed("slave-ignore-maxmemory", "yes"),
    fixed("replica-ignore-disk-write-errors", "no"),
    fixed("replica-announced", "yes"),
    with_hint("replica-announce-ip", "", CLIENT_ADDRESS_HINT),
    with_hint("slave-announce-ip", "", CLIENT_ADDRESS_HINT),
    with_hint("replica-announce-port", "0", CLIENT_ADDRESS_HINT),
    with_hint("slave-announce-port", "0", CLIENT_ADDRESS_HINT),
    // Nodes find each other without Redis Cluster's bus, and always speak TLS among themselves.
    with_hint(
        "cluster-enabled",
        "no",
        "--join forms a cluster, and --direct-port serves its clients",
    ),
    fixed("cluster-config-file", ""),
    with_hint("cluster-port", "0", PEER_ADDRESS_HINT),
    with_hint("cluster-announce-ip", "", CLIENT_ADDRESS_HINT),
    with_hint("cluster-announce-port", "0", CLIENT_ADDRESS_HINT),
    with_hint("cluster-announce-tls-port", "0", CLIENT_ADDRESS_HINT),
    with_hint("cluster-announce-hostname", "", CLIENT_ADDRESS_HINT),
    fixed("cluster-announce-human-nodename", ""),
    with_hint("cluster-announce-bus-port", "0", PEER_ADDRESS_HINT),
    fixed("tls-cluster", "yes"),
    fixed("tls-replication", "yes"),
    with_hint("tls-client-cert-file", "", PEER_CERT_HINT),
    with_hint("tls-client-key-file", "", PEER_CERT_HINT),
    with_hint("tls-client-key-file-pass", "", PEER_CERT_HINT),
    fixed("tls-dh-params-file", ""),
    // Clients.
    fixed("io-threads-do-reads", "yes"),
    fixed("bind-source-addr", ""),
    fixed("socket-mark-id", "0"),
    fixed("enable-protected-configs", "no"),
    fixed("enable-module-command", "no"),
    // Fixed, so that all nodes evict alike.
    fixed("lfu-log-factor", "10"),
    fixed("lfu-decay-time", "1"),
    // SORT ALPHA compares bytes, so that all nodes agree.
    fixed("locale-collate", "C"),
    // The process.
    fixed("daemonize", "no"),
    fixed("supervised", "no"),
    fixed("syslog-enabled", "no"),
    fixed("logfile", ""),
    fixed("pidfile", ""),
    fixed("always-show-logo", "no"),
    fixed("set-proc-title", "no"),
    fixed("disable-thp", "no"),
    fixed("oom-score-adj", "no"),
    with_hint("server_cpulist", "", CPU_AFFINITY_HINT),
    with_hint("bio_cpulist", "", CPU_AFFINITY_HINT),
    with_hint("aof_rewrite_cpulist", "", CPU_AFFINITY_HINT),
    with_hint("bgsave_cpulist", "", CPU_AFFINITY_HINT),
];
