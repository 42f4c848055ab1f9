//! `/metrics`: this node's metrics in the Prometheus text format.
//!
//! Each metric is a row of [`FAMILIES`] or a counter in [`cairn_host::metrics`].
//! The table in `docs/reference/metrics.md` is generated from both.

use std::fmt;

use cairn_host::metrics::{CommandTotals, Counter, Totals, command_bucket_end};
use cairn_protocol::command::{Spec, TABLE};
use cairn_replica::replica::{GroupMember, Role};
use cairn_transport::{Class, LinkState, LinkStatus, RefusedCounts};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::clients::tenant_account::{Account, UsageCounter};
use crate::stats::info::{LocalShardInfo, Snapshot};

/// The content type of the response.
pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;

/// Exported buckets of the lock and wait histograms, as powers of two in nanoseconds. Every second
/// one is used, from a microsecond to 17 seconds.
const EXPORTED_BUCKETS: std::ops::RangeInclusive<usize> = 10..=34;

/// Renders the metrics. The snapshot's totals must be cumulative since startup.
pub fn render(seen: Snapshot) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Scrape(seen)));
    let mut text = String::with_capacity(32 << 10);
    // Writing to a String cannot fail.
    let _ = prometheus_text::encode(&mut text, &registry);
    text
}

/// One value of a metric, with its labels.
struct Sample {
    labels: Vec<(&'static str, String)>,
    value: Value,
}

enum Value {
    Number(f64),
    Durations { seconds: f64, count: u64, buckets: Vec<(f64, u64)> },
}

/// A metric definition. The name excludes type suffixes such as `_total`.
struct Family {
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    /// Used only to generate the documentation.
    #[cfg_attr(not(test), allow(dead_code))]
    labels: &'static str,
    read: fn(&Snapshot) -> Vec<Sample>,
}

const fn gauge(
    name: &'static str,
    help: &'static str,
    read: fn(&Snapshot) -> Vec<Sample>,
) -> Family {
    Family { name, kind: MetricType::Gauge, help, labels: "", read }
}

const fn counter(
    name: &'static str,
    help: &'static str,
    read: fn(&Snapshot) -> Vec<Sample>,
) -> Family {
    Family { name, kind: MetricType::Counter, help, labels: "", read }
}

const fn histogram(
    name: &'static str,
    help: &'static str,
    read: fn(&Snapshot) -> Vec<Sample>,
) -> Family {
    Family { name, kind: MetricType::Histogram, help, labels: "", read }
}

impl Family {
    const fn by(self, labels: &'static str) -> Family {
        Family { labels, ..self }
    }
}

fn one(value: impl Into<Number>) -> Vec<Sample> {
    vec![labelled([], value)]
}

fn labelled<const N: usize>(
    labels: [(&'static str, String); N],
    value: impl Into<Number>,
) -> Sample {
    Sample { labels: labels.into(), value: Value::Number(value.into().0) }
}

/// A sample value converted from an integer, float or boolean.
struct Number(f64);

impl From<u64> for Number {
    fn from(number: u64) -> Number {
        Number(number as f64)
    }
}

impl From<f64> for Number {
    fn from(number: f64) -> Number {
        Number(number)
    }
}

impl From<bool> for Number {
    fn from(yes: bool) -> Number {
        Number(if yes { 1.0 } else { 0.0 })
    }
}

fn by_tenant<N: Into<Number>>(s: &Snapshot, read: fn(&Account) -> N) -> Vec<Sample> {
    s.tenants.iter().map(|it| labelled([("tenant", it.name.clone())], read(it))).collect()
}

fn milliseconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

fn microseconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// Metrics in output order. The counters in `cairn_host::metrics` follow them.
static FAMILIES: &[Family] = &[
    gauge("cairn_build_info", "Build version and storage types; always 1.", |s| {
        let labels = [
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("medium", s.medium.to_owned()),
            ("log_medium", s.log_medium.to_owned()),
        ];
        vec![labelled(labels, 1.0)]
    })
    .by("version, medium, log_medium"),
    gauge("process_start_time_seconds", "Process start time, in Unix seconds.", |s| {
        one(microseconds(s.server_time_usec).floor() - s.uptime_seconds as f64)
    }),
    counter("process_cpu_seconds", "User and system CPU time of the process.", |s| {
        one(s.cpu.0 + s.cpu.1)
    }),
    gauge("process_resident_memory_bytes", "Resident memory, including mapped pool pages.", |s| {
        one(s.used_memory_rss)
    }),
    gauge("cairn_anonymous_memory_bytes", "Resident memory outside the pool file.", |s| {
        one(s.anonymous_bytes)
    }),
    gauge(
        "cairn_halted",
        "1 if a local replica rejects writes because of storage failure or corruption.",
        |s| one(!s.stopped.is_empty()),
    ),
    gauge("cairn_ready", "1 if the node is ready for traffic.", |s| one(s.unready.is_none())),
    gauge("cairn_write_wait_seconds", "Age of the oldest pending write.", |s| {
        one(milliseconds(s.write_wait_ms))
    }),
    gauge("cairn_start_duration_seconds", "Time from process start to readiness.", |s| {
        one(microseconds(s.ready_us))
    }),
    gauge("cairn_start_replayed_entries", "Log entries replayed at startup.", |s| {
        one(s.recovered_entries)
    }),
    // Clients and commands.
    gauge("cairn_connected_clients", "Connected clients.", |s| one(s.connected_clients)),
    gauge("cairn_connected_clients_limit", "Maximum number of connected clients.", |s| {
        one(s.maxclients)
    }),
    gauge("cairn_watching_clients", "Clients of this node with watched keys.", |s| {
        one(s.watching_clients)
    }),
    gauge(
        "cairn_prepared_transactions",
        "Parts of cross-shard transactions that hold locks in this node's replicas.",
        |s| one(s.prepared_transactions),
    ),
    gauge("cairn_watched_keys", "Watched keys.", |s| one(s.watched_keys)),
    histogram(
        "cairn_command_duration_seconds",
        "Command execution time, excluding the log. Batched commands share their time evenly.",
        |s| by_command(&s.totals, durations_of),
    )
    .by("command"),
    counter("cairn_rejected_commands", "Commands rejected before execution.", |s| {
        by_command(&s.totals, |totals| Value::Number(totals.rejected as f64))
    })
    .by("command"),
    counter("cairn_failed_commands", "Commands that ran and returned an error.", |s| {
        by_command(&s.totals, |totals| Value::Number(totals.failed as f64))
    })
    .by("command"),
    counter("cairn_errors", "Error replies by code, since CONFIG RESETSTAT.", |s| {
        let errors = s.totals.errors.iter();
        errors.map(|(code, count)| labelled([("code", code.clone())], *count)).collect()
    })
    .by("code"),
    histogram(
        "cairn_wait_duration_seconds",
        "Latency of write batches and forwarded reads, including logging and replication.",
        |s| {
            let value = durations(&s.totals.waits, s.totals.wait_nanos);
            vec![Sample { labels: Vec::new(), value }]
        },
    ),
    histogram(
        "cairn_disk_wait_duration_seconds",
        "Time that commands waited for data that is larger than memory to be read from disk.",
        |s| {
            let value = durations(&s.totals.disk_waits, s.totals.disk_wait_nanos);
            vec![Sample { labels: Vec::new(), value }]
        },
    ),
    histogram(
        "cairn_lock_hold_duration_seconds",
        "Time the shard lock was held per acquisition.",
        |s| {
            let Totals { read_holds, write_holds, hold_nanos, .. } = &s.totals;
            let holds =
                [("read", read_holds, hold_nanos[0]), ("write", write_holds, hold_nanos[1])];
            let sample = |(lock, holds, nanos): (&str, &Vec<u64>, u64)| Sample {
                labels: vec![("lock", lock.to_owned())],
                value: durations(holds, nanos),
            };
            holds.map(sample).into()
        },
    )
    .by("lock"),
    // Data.
    gauge("cairn_keys", "Keys by database.", |s| {
        let keys = s.keyspace.iter().enumerate().filter(|(_, keys)| keys.keys > 0);
        keys.map(|(db, keys)| labelled([("db", db.to_string())], keys.keys)).collect()
    })
    .by("db"),
    gauge("cairn_databases", "Local databases above 15, including branches.", |s| {
        one(s.databases.databases)
    }),
    gauge("cairn_databases_keys", "Keys in databases above 15.", |s| one(s.databases.keys)),
    gauge("cairn_databases_bytes", "Data size of databases above 15.", |s| one(s.databases.bytes)),
    gauge("cairn_databases_snapshots", "Database snapshots on this node.", |s| {
        one(s.databases.snapshots)
    }),
    gauge("cairn_expiring_keys", "Keys with a TTL, by database.", |s| {
        let keys = s.keyspace.iter().enumerate().filter(|(_, keys)| keys.keys > 0);
        keys.map(|(db, keys)| labelled([("db", db.to_string())], keys.expires)).collect()
    })
    .by("db"),
    gauge("cairn_memory_limit_bytes", "Memory limit in effect (maxmemory).", |s| one(s.maxmemory)),
    gauge("cairn_memory_live_bytes", "Memory used by data and indexes.", |s| one(s.used_memory)),
    gauge("cairn_memory_mapped_bytes", "Memory used by copies that clients have mapped.", |s| {
        one(s.mapped_bytes)
    }),
    gauge("cairn_artifacts", "Artifact files on this node, by tier.", |s| {
        let tiers = [("hot", s.artifacts.hot), ("cold", s.artifacts.cold)];
        tiers.map(|(name, tier)| labelled([("tier", name.to_owned())], tier.files)).into()
    })
    .by("tier"),
    gauge(
        "cairn_artifacts_bytes",
        "Size of artifact files; the `draft` tier is uploads and fetches in progress.",
        |s| {
            let tiers = [
                ("hot", s.artifacts.hot.bytes),
                ("cold", s.artifacts.cold.bytes),
                ("draft", s.artifacts.draft_bytes),
            ];
            tiers.map(|(name, bytes)| labelled([("tier", name.to_owned())], bytes)).into()
        },
    )
    .by("tier"),
    gauge(
        "cairn_artifacts_damaged",
        "Corrupt local artifact files that have not been replaced.",
        |s| one(s.artifacts.damaged),
    ),
    gauge(
        "cairn_artifacts_missing",
        "Referenced artifacts that this node has not fetched yet.",
        |s| one(s.artifacts_missing),
    ),
    gauge("cairn_memory_snapshots_bytes", "Memory retained only by snapshots.", |s| {
        one(s.snapshots_kept_bytes)
    }),
    gauge("cairn_memory_dead_bytes", "Memory that upcoming checkpoints will free.", |s| {
        one(s.dead_bytes)
    }),
    gauge(
        "cairn_memory_used_bytes",
        "Size of all non-empty slabs, including live, snapshot and dead blocks.",
        |s| one(s.pool_used_bytes),
    ),
    gauge("cairn_pool_file_bytes", "Size of the pool files.", |s| one(s.pool_bytes)),
    gauge("cairn_log_file_bytes", "Size of the log files, including preallocated segments.", |s| {
        one(s.log.file_bytes)
    }),
    gauge("cairn_log_held_bytes", "Log bytes retained for recovery or for lagging members.", |s| {
        one(s.log.held_bytes)
    }),
    gauge("cairn_snapshots", "Snapshots of all data.", |s| one(s.snapshots)),
    // Background work.
    counter("cairn_pool_commits", "Pool checkpoints.", |s| one(s.commits)),
    gauge("cairn_pool_commit_last_duration_seconds", "Duration of the last checkpoint.", |s| {
        one(microseconds(s.checkpoint_us_last))
    }),
    gauge("cairn_pool_commit_max_duration_seconds", "Duration of the longest checkpoint.", |s| {
        one(microseconds(s.checkpoint_us_max))
    }),
    gauge("cairn_pool_uncommitted_entries", "Entries that a restart would replay.", |s| {
        one(s.entries_since_checkpoint)
    }),
    counter("cairn_evacuation_passes", "Compaction passes.", |s| one(s.compacted.passes)),
    counter("cairn_evacuated_bytes", "Bytes moved by compaction.", |s| one(s.compacted.bytes)),
    counter(
        "cairn_scrub_passes",
        "Completed scrub passes over all pools.",
        |s| one(s.scrub_passes),
    ),
    gauge("cairn_scrub_progress_ratio", "Progress of the current scrub pass, from 0 to 1.", |s| {
        let [done, extents] = s.scrub_extents;
        one(if extents == 0 { 1.0 } else { done as f64 / extents as f64 })
    }),
    gauge("cairn_damaged_blocks", "Corrupt blocks found by scrubbing.", |s| one(s.scrub_corrupt)),
    // Backups.
    gauge(
        "cairn_backup_age_seconds",
        "Age of the newest restore point, or time spent waiting for the first; absent \
         without backups.",
        |s| s.backup.age_ms.map_or_else(Vec::new, |ms| one(milliseconds(ms))),
    ),
    gauge(
        "cairn_backup_last_time_seconds",
        "Time of the newest restore point, in Unix seconds; 0 if there is none.",
        |s| one(milliseconds(s.backup.restorable_ms.unwrap_or(0))),
    ),
    gauge("cairn_backup_continuous", "1 if the backup is continuous.", |s| {
        one(s.backup.is_continuous)
    }),
    gauge("cairn_backup_failing", "1 if the backup uploader reports an error.", |s| {
        one(s.backup.error.is_some())
    }),
    gauge("cairn_rdb_save_failing", "1 if the last save of the RDB file failed.", |s| {
        one(s.saves().has_failed)
    }),
    // Raft.
    gauge("cairn_raft_leader", "1 if this node is the leader.", |s| one(s.role == Role::Leader)),
    gauge(
        "cairn_raft_leader_known",
        "1 if this node is, or is in contact with, the leader of every shard it votes in.",
        |s| {
            let is_known = match s.role {
                Role::Leader => true,
                Role::Follower(leader) => leader.is_some() && s.raft.hears_leader(),
            };
            one(is_known && !s.misses_shard_leader)
        },
    ),
    gauge("cairn_raft_voter", "1 if this node is a voter.", |s| one(s.is_voter)),
    gauge("cairn_raft_members", "Cluster members.", |s| one(s.members.len() as u64)),
    gauge("cairn_raft_term", "Current Raft term, which increases with each election.", |s| {
        one(s.raft.term.0)
    }),
    gauge("cairn_raft_last_index", "Index of the last entry in this node's log.", |s| {
        one(s.raft.last.map_or(0, |index| index.0))
    }),
    gauge("cairn_raft_commit_index", "Highest log index known to be committed.", |s| {
        one(s.raft.committed.map_or(0, |index| index.0))
    }),
    gauge("cairn_raft_applied_index", "Highest log index applied on this node.", |s| {
        one(s.applied_index)
    }),
    gauge(
        "cairn_raft_stale_seconds",
        "Staleness of READONLY reads on this node; 0 on the leader.",
        |s| s.raft.stale_ms.map_or_else(Vec::new, |ms| one(milliseconds(ms))),
    ),
    gauge(
        "cairn_raft_member_lag_entries",
        "Replication lag of a member, reported by the leader.",
        |s| by_member(s, |member| Some(s.raft.last?.0.saturating_sub(member.matched?.0) as f64)),
    )
    .by("member, address"),
    gauge(
        "cairn_raft_member_silence_seconds",
        "Time since a member last responded, reported by the leader.",
        |s| by_member(s, |member| member.seen_ms.map(milliseconds)),
    )
    .by("member, address"),
    // Shards.
    gauge("cairn_shard_leader", "1 if this node leads the shard, 0 if it follows.", |s| {
        by_shard(s, |shard| u64::from(shard.leads))
    })
    .by("shard"),
    gauge("cairn_shard_keys", "Keys in the local replica of the shard.", |s| {
        by_shard(s, |shard| shard.keys)
    })
    .by("shard"),
    gauge("cairn_shard_bytes", "Data size of the shard.", |s| by_shard(s, |shard| shard.bytes))
        .by("shard"),
    gauge("cairn_shard_limit_bytes", "The shard's share of the memory limit.", |s| {
        by_shard(s, |shard| shard.limit_bytes)
    })
    .by("shard"),
    gauge("cairn_shard_halted", "1 if the local replica has halted.", |s| {
        by_shard(s, |shard| u64::from(shard.is_halted))
    })
    .by("shard"),
    gauge("cairn_shard_damaged_blocks", "Corrupt blocks in the shard's pool.", |s| {
        by_shard(s, |shard| shard.corrupt_blocks)
    })
    .by("shard"),
    gauge(
        "cairn_shard_lag_entries",
        "Replication lag of the slowest replica, reported by the leader.",
        |s| by_shard(s, |shard| shard.lag_entries),
    )
    .by("shard"),
    gauge("cairn_shards_down", "Shards in the cluster without a leader that has a quorum.", |s| {
        one(s.unhealthy_shards.down.len() as u64)
    }),
    gauge(
        "cairn_shards_short_of_replicas",
        "Available but under-replicated shards in the cluster.",
        |s| one(s.unhealthy_shards.short.len() as u64),
    ),
    gauge("cairn_shards_moving", "1 while keys are migrating between shards.", |s| {
        if s.shards.is_empty() { Vec::new() } else { one(s.is_moving) }
    }),
    // Peers.
    gauge("cairn_peer_connected", "1 if the peer is connected.", |s| {
        by_link(s, |link| f64::from(link.state == LinkState::Connected))
    })
    .by("peer, class"),
    gauge("cairn_peer_round_trip_seconds", "Round-trip time to the peer.", |s| {
        by_link(s, |link| microseconds(link.rtt_us))
    })
    .by("peer, class"),
    counter("cairn_peer_sent_bytes", "Bytes of messages sent to the peer.", |s| {
        by_link(s, |link| link.sent_bytes as f64)
    })
    .by("peer, class"),
    counter("cairn_peer_received_bytes", "Bytes of messages received from the peer.", |s| {
        by_link(s, |link| link.received_bytes as f64)
    })
    .by("peer, class"),
    counter("cairn_peer_calls", "Requests sent to the peer.", |s| {
        by_link(s, |link| link.calls as f64)
    })
    .by("peer, class"),
    counter("cairn_peer_failed_calls", "Requests to the peer without a reply.", |s| {
        by_link(s, |link| link.failed_calls as f64)
    })
    .by("peer, class"),
    counter("cairn_peer_reconnects", "Reconnections to the peer.", |s| {
        by_link(s, |link| link.reconnects as f64)
    })
    .by("peer, class"),
    counter("cairn_peers_refused", "Connections and requests rejected at the peer port.", |s| {
        let RefusedCounts { handshakes, certificates, versions, clusters, .. } = s.peers_refused;
        let RefusedCounts { identities, malformed, busy, .. } = s.peers_refused;
        let counts = [
            ("handshake", handshakes),
            ("certificate", certificates),
            ("version", versions),
            ("cluster", clusters),
            ("identity", identities),
            ("malformed", malformed),
            ("busy", busy),
        ];
        counts.map(|(reason, count)| labelled([("reason", reason.to_owned())], count)).into()
    })
    .by("reason"),
    gauge(
        "cairn_peer_certificate_expiry_seconds",
        "Time until this node's peer certificate expires; absent with a cluster secret.",
        |s| s.peer_certificate_days.map_or_else(Vec::new, |days| one(days * 86_400)),
    ),
    gauge(
        "cairn_tls_certificate_expiry_seconds",
        "Time until this node's client-facing certificate expires; absent without TLS.",
        |s| s.tls_certificate_days.map_or_else(Vec::new, |days| one(days * 86_400)),
    ),
    gauge("cairn_tenant_held_bytes", "Memory used by the tenant on this node.", |s| {
        by_tenant(s, Account::held_bytes)
    })
    .by("tenant"),
    gauge("cairn_tenant_limit_bytes", "Memory quota of the tenant.", |s| {
        by_tenant(s, |it| it.limits().memory_bytes)
    })
    .by("tenant"),
    gauge("cairn_tenant_connections", "Open connections of the tenant.", |s| {
        by_tenant(s, Account::connections)
    })
    .by("tenant"),
    counter("cairn_tenant_operations", "Commands run by the tenant.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::Operations))
    })
    .by("tenant"),
    counter("cairn_tenant_cpu_seconds", "CPU time charged to the tenant.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::CpuNs) as f64 / 1e9)
    })
    .by("tenant"),
    counter("cairn_tenant_input_bytes", "Bytes received from the tenant.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::BytesIn))
    })
    .by("tenant"),
    counter("cairn_tenant_output_bytes", "Bytes sent to the tenant.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::BytesOut))
    })
    .by("tenant"),
    counter(
        "cairn_tenant_refusals",
        "Commands and connections rejected by the tenant's quotas.",
        |s| by_tenant(s, |it| it.get(UsageCounter::Refusals)),
    )
    .by("tenant"),
    counter(
        "cairn_tenant_throttled_seconds",
        "Time the tenant was throttled by its rate quotas.",
        |s| by_tenant(s, |it| it.get(UsageCounter::ThrottledNs) as f64 / 1e9),
    )
    .by("tenant"),
];

/// Returns one sample per command that has been called.
fn by_command(totals: &Totals, value: impl Fn(&CommandTotals) -> Value) -> Vec<Sample> {
    let commands = TABLE.iter().zip(&totals.commands);
    let called = commands.filter(|(_, totals)| **totals != CommandTotals::default());
    let sample = |(spec, totals): (&Spec, &CommandTotals)| Sample {
        labels: vec![("command", spec.name.to_owned())],
        value: value(totals),
    };
    called.map(sample).collect()
}

/// A sample for each local replica, if the data is sharded.
fn by_shard(s: &Snapshot, value: impl Fn(&LocalShardInfo) -> u64) -> Vec<Sample> {
    let sample =
        |shard: &LocalShardInfo| labelled([("shard", shard.shard.to_string())], value(shard));
    s.shards.iter().map(sample).collect()
}

/// A sample for each member that has a value.
fn by_member(s: &Snapshot, value: impl Fn(&GroupMember) -> Option<f64>) -> Vec<Sample> {
    let sample = |member: &GroupMember| {
        let labels = [("member", member.node.to_string()), ("address", member.address.clone())];
        Some(labelled(labels, value(member)?))
    };
    s.members.iter().filter_map(sample).collect()
}

fn by_link(s: &Snapshot, value: impl Fn(&LinkStatus) -> f64) -> Vec<Sample> {
    // The transport may still list removed members.
    let is_member = |node| s.members.iter().any(|member| member.node == node);
    let mut samples = Vec::new();
    for peer in s.peers.iter().filter(|peer| is_member(peer.node)) {
        for (class, link) in Class::ALL.into_iter().zip(&peer.links) {
            let labels = [("peer", peer.node.to_string()), ("class", class.name().to_owned())];
            samples.push(labelled(labels, value(link)));
        }
    }
    samples
}

fn durations_of(totals: &CommandTotals) -> Value {
    let end = |bucket| command_bucket_end(bucket).map_or(f64::INFINITY, |nanos| nanos as f64 / 1e9);
    let buckets = totals.buckets.iter().enumerate().map(|(bucket, count)| (end(bucket), *count));
    Value::Durations {
        seconds: totals.nanos as f64 / 1e9,
        count: totals.calls,
        buckets: buckets.collect(),
    }
}

/// Merges power-of-two nanosecond buckets into the exported buckets.
fn durations(counts: &[u64], nanos: u64) -> Value {
    let (mut buckets, mut gathered) = (Vec::new(), 0);
    for (power, count) in counts.iter().enumerate() {
        gathered += count;
        if EXPORTED_BUCKETS.contains(&power) && power % 2 == 0 {
            buckets.push(((1u64 << power) as f64 / 1e9, std::mem::take(&mut gathered)));
        }
    }
    buckets.push((f64::INFINITY, gathered));
    Value::Durations { seconds: nanos as f64 / 1e9, count: counts.iter().sum(), buckets }
}

#[derive(Debug)]
struct Scrape(Snapshot);

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in FAMILIES {
            let samples = (family.read)(&self.0);
            encode(&mut encoder, family.name, family.help, family.kind, &samples)?;
        }
        for counter in Counter::ALL {
            let samples = one(self.0.totals.get(*counter) as f64 / in_base_unit(*counter).1);
            encode(&mut encoder, &name_of(*counter), counter.doc(), MetricType::Counter, &samples)?;
        }
        Ok(())
    }
}

/// Maps an INFO name such as `total_reads_processed` to `cairn_reads_processed`.
fn name_of(counter: Counter) -> String {
    format!("cairn_{}", in_base_unit(counter).0.trim_start_matches("total_"))
}

/// Returns a counter's name and divisor after converting time units to seconds.
fn in_base_unit(counter: Counter) -> (String, f64) {
    match counter.name().rsplit_once('_') {
        Some((name, "ms")) => (format!("{name}_seconds"), 1e3),
        Some((name, "usec")) => (format!("{name}_seconds"), 1e6),
        _ => (counter.name().to_owned(), 1.0),
    }
}

fn encode(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    kind: MetricType,
    samples: &[Sample],
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
    for Sample { labels, value } in samples {
        let mut metric = metric.encode_family(labels)?;
        match value {
            Value::Number(number) => {
                // Print whole numbers without a fraction, for readability.
                let whole = Some(*number as u64).filter(|whole| *whole as f64 == *number);
                match (kind, whole) {
                    (MetricType::Counter, Some(whole)) => {
                        metric.encode_counter::<NoLabelSet, _, f64>(&whole, None)?;
                    }
                    (MetricType::Counter, None) => {
                        metric.encode_counter::<NoLabelSet, _, f64>(number, None)?;
                    }
                    (_, Some(whole)) => metric.encode_gauge(&whole)?,
                    (_, None) => metric.encode_gauge(number)?,
                }
            }
            Value::Durations { seconds, count, buckets } => {
                metric.encode_histogram::<NoLabelSet>(*seconds, *count, buckets, None)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use cairn_host::metrics::Metrics;

    use super::*;

    /// Renders the documentation's table of metrics.
    fn table() -> String {
        let mut rows =
            String::from("| Metric | Type | Labels | Description |\n|---|---|---|---|\n");
        let mut row = |name: &str, kind: MetricType, labels: &str, help: &str| {
            let (kind, suffix) = match kind {
                MetricType::Counter => ("counter", "_total"),
                MetricType::Histogram => ("histogram", ""),
                _ => ("gauge", ""),
            };
            rows.push_str(&format!("| `{name}{suffix}` | {kind} | {labels} | {help} |\n"));
        };
        FAMILIES.iter().for_each(|f| row(f.name, f.kind, f.labels, f.help));
        let counters = Counter::ALL.iter();
        counters.for_each(|c| row(&name_of(*c), MetricType::Counter, "", c.doc()));
        rows
    }

    /// `CAIRN_WRITE_DOCS=1 cargo test --workspace --lib prometheus` regenerates the table.
    #[test]
    fn the_documentation_matches_the_metrics() {
        const MARKS: [&str; 2] =
            ["<!-- metrics, generated from the code -->\n", "<!-- end of metrics -->"];
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
        let text = std::fs::read_to_string(&path).expect("the documentation");
        let (before, rest) = text.split_once(MARKS[0]).expect("where the table begins");
        let (documented, after) = rest.split_once(MARKS[1]).expect("where it ends");
        if std::env::var_os("CAIRN_WRITE_DOCS").is_some() {
            let text = [before, MARKS[0], &table(), MARKS[1], after].concat();
            return std::fs::write(&path, text).expect("it can be written");
        }
        assert_eq!(documented, table(), "regenerate it with CAIRN_WRITE_DOCS=1");
    }

    #[test]
    fn names_are_unique_and_helps_are_sentences() {
        let names: BTreeSet<&str> = FAMILIES.iter().map(|family| family.name).collect();
        assert_eq!(names.len(), FAMILIES.len());
        assert!(Counter::ALL.iter().all(|counter| !names.contains(&*name_of(*counter))));
        for family in FAMILIES {
            assert!(family.help.ends_with('.'), "{}", family.name);
        }
    }

    #[test]
    fn only_called_commands_are_exported_and_buckets_are_cumulative() {
        let metrics = Metrics::new(TABLE.len());
        let shard = metrics.register_thread();
        [100, 900, 2_000, 5_000_000_000].iter().for_each(|nanos| shard.command(0, *nanos));
        shard.record_wait(3_000);
        let seen = Snapshot { totals: metrics.totals_since_start(), ..Snapshot::default() };
        let text = render(seen);
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("cairn_command_duration_seconds"))
            .collect();
        let name = TABLE[0].name;
        assert!(
            lines.iter().all(|line| line.contains(&format!("command=\"{name}\""))),
            "{lines:?}"
        );
        let value = |le: &str| {
            let le = format!("le=\"{le}\"");
            let line = lines.iter().find(|line| line.contains(&le)).expect("a bucket");
            line.rsplit(' ').next().and_then(|value| value.parse::<u64>().ok())
        };
        assert_eq!([value("1.024e-06"), value("4.096e-06"), value("+Inf")], [2, 3, 4].map(Some));
        assert!(
            text.contains("cairn_wait_duration_seconds_bucket{le=\"4.096e-06\"} 1\n"),
            "{text}"
        );
        let sum =
            text.lines().find_map(|line| line.strip_prefix("cairn_wait_duration_seconds_sum "));
        assert_eq!(sum.and_then(|sum| sum.parse().ok()), Some(3e-6));
    }

    #[test]
    fn label_values_are_escaped() {
        let metrics = Metrics::new(0);
        metrics.error("A\"B\\C\nD");
        let seen = Snapshot { totals: metrics.totals_since_start(), ..Snapshot::default() };
        assert!(render(seen).contains("cairn_errors_total{code=\"A\\\"B\\\\C\\nD\"} 1\n"));
    }
}
