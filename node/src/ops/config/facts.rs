//! Redis parameters that have a fixed value in Cairn. `CONFIG SET` accepts that value and rejects
//! any other with an explanation.

/// A parameter with a fixed value.
#[derive(Debug)]
pub(super) struct Fact {
    pub(super) name: &'static str,
    pub(super) value: &'static str,
    /// A hint at Cairn's alternative; empty if there is none.
    instead: &'static str,
}

const fn fact(name: &'static str, value: &'static str) -> Fact {
    Fact { name, value, instead: "" }
}

const fn instead(name: &'static str, value: &'static str, instead: &'static str) -> Fact {
    Fact { name, value, instead }
}

impl Fact {
    /// Validates a value for `CONFIG SET`.
    ///
    /// # Errors
    /// The value differs from the fixed one.
    pub(super) fn admit(&self, value: &str) -> Result<(), String> {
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

const CLIENTS_FIND_IT_BY: &str = "--client-advertise sets the address advertised to clients";
const PEERS_FIND_IT_BY: &str = "--advertise and --peer-port set the address advertised to peers";
const PEERS_KNOW_IT_BY: &str = "--peer-cert and --peer-key configure TLS between nodes";
const PEERS_TRUST_IT_BY: &str = "--cluster-secret authenticates the nodes of a cluster";
const SERVICE_MANAGER: &str = "set this in the service manager, for example with systemd's CPUAffinity";
const NO_FILES: &str =
    "the data is in the pool; `--save-rdb yes` and `cairn export` export it for Redis";
const LEADS_OR_FOLLOWS: &str = "a node follows the leader of the cluster that --join names";

pub(super) const FACTS: &[Fact] = &[
    // Every acknowledged write is in a log first, and dump files are optional (`redis_files.rs`).
    instead("save", "", NO_FILES),
    instead("dbfilename", "", NO_FILES),
    fact("appendonly", "yes"),
    instead("appendfilename", "", NO_FILES),
    instead("appenddirname", "", NO_FILES),
    fact("rdbchecksum", "yes"),
    // Every node accepts writes. No replica minimum is needed, since each write reaches a majority.
    fact("replica-read-only", "no"),
    fact("slave-read-only", "no"),
    fact("replica-serve-stale-data", "yes"),
    fact("slave-serve-stale-data", "yes"),
    fact("min-replicas-to-write", "0"),
    fact("min-slaves-to-write", "0"),
    instead("replicaof", "", LEADS_OR_FOLLOWS),
    instead("slaveof", "", LEADS_OR_FOLLOWS),
    instead("masterauth", "", PEERS_TRUST_IT_BY),
    instead("masteruser", "", PEERS_TRUST_IT_BY),
    fact("replica-ignore-maxmemory", "yes"),
    fact("slave-ignore-maxmemory", "yes"),
    fact("replica-ignore-disk-write-errors", "no"),
    fact("replica-announced", "yes"),
    instead("replica-announce-ip", "", CLIENTS_FIND_IT_BY),
    instead("slave-announce-ip", "", CLIENTS_FIND_IT_BY),
    instead("replica-announce-port", "0", CLIENTS_FIND_IT_BY),
    instead("slave-announce-port", "0", CLIENTS_FIND_IT_BY),
    // Nodes find each other without Redis Cluster's bus, and always speak TLS among themselves.
    instead(
        "cluster-enabled",
        "no",
        "--join forms a cluster, and --direct-port serves its clients",
    ),
    fact("cluster-config-file", ""),
    instead("cluster-port", "0", PEERS_FIND_IT_BY),
    instead("cluster-announce-ip", "", CLIENTS_FIND_IT_BY),
    instead("cluster-announce-port", "0", CLIENTS_FIND_IT_BY),
    instead("cluster-announce-tls-port", "0", CLIENTS_FIND_IT_BY),
    instead("cluster-announce-hostname", "", CLIENTS_FIND_IT_BY),
    fact("cluster-announce-human-nodename", ""),
    instead("cluster-announce-bus-port", "0", PEERS_FIND_IT_BY),
    fact("tls-cluster", "yes"),
    fact("tls-replication", "yes"),
    instead("tls-client-cert-file", "", PEERS_KNOW_IT_BY),
    instead("tls-client-key-file", "", PEERS_KNOW_IT_BY),
    instead("tls-client-key-file-pass", "", PEERS_KNOW_IT_BY),
    fact("tls-dh-params-file", ""),
    // Clients.
    fact("io-threads-do-reads", "yes"),
    fact("bind-source-addr", ""),
    fact("socket-mark-id", "0"),
    fact("enable-protected-configs", "no"),
    fact("enable-module-command", "no"),
    // Fixed, so that all nodes evict alike.
    fact("lfu-log-factor", "10"),
    fact("lfu-decay-time", "1"),
    // SORT ALPHA compares bytes, so that all nodes agree.
    fact("locale-collate", "C"),
    // The process.
    fact("daemonize", "no"),
    fact("supervised", "no"),
    fact("syslog-enabled", "no"),
    fact("logfile", ""),
    fact("pidfile", ""),
    fact("always-show-logo", "no"),
    fact("set-proc-title", "no"),
    fact("disable-thp", "no"),
    fact("oom-score-adj", "no"),
    instead("server_cpulist", "", SERVICE_MANAGER),
    instead("bio_cpulist", "", SERVICE_MANAGER),
    instead("aof_rewrite_cpulist", "", SERVICE_MANAGER),
    instead("bgsave_cpulist", "", SERVICE_MANAGER),
];
