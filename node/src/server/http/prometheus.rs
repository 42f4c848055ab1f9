//! `/metrics`: everything that this node counts, for Prometheus.
//!
//! A family is one row of [`FAMILIES`], or a counter of [`ops::metrics`](crate::ops::metrics), which names
//! and explains itself; the table in `docs/monitoring.md` is made of the same rows.

use std::fmt;

use cairn_protocol::command::{Spec, TABLE};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::ops::metrics::{CommandTotals, Counter, Totals, command_bucket_end};
use crate::server::clients::account::{Account, UsageCounter};
use crate::server::stats::info::{LocalShardInfo, Snapshot};
use crate::shard::replica::{GroupMember, Role};
use crate::transport::{Class, LinkState, LinkStatus, RefusedCounts};

/// What the answer says that it is.
pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;

/// The buckets of holds and waits that are told, by their power of two of nanoseconds: from a microsecond
/// to 17 seconds by four.
const TOLD_BUCKETS: std::ops::RangeInclusive<usize> = 10..=34;

/// The text for what `seen` holds, whose totals are those since the start.
pub fn render(seen: Snapshot) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Scrape(seen)));
    let mut text = String::with_capacity(32 << 10);
    // A String takes everything.
    let _ = prometheus_text::encode(&mut text, &registry);
    text
}

/// A value with what tells it from others of its family.
struct Sample {
    labels: Vec<(&'static str, String)>,
    value: Value,
}

enum Value {
    Number(f64),
    Durations { seconds: f64, count: u64, buckets: Vec<(f64, u64)> },
}

/// A metric's name without the suffix that its kind gives it, and where its samples are read.
struct Family {
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    /// Read by the test that writes the documentation.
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

/// Whatever can be told as a number.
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

/// In the order of the answer; the counters of `ops::metrics` come behind them.
static FAMILIES: &[Family] = &[
    gauge("cairn_build_info", "The running build and what its data lie on; always 1.", |s| {
        let labels = [
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("medium", s.medium.to_owned()),
            ("log_medium", s.log_medium.to_owned()),
        ];
        vec![labelled(labels, 1.0)]
    })
    .by("version, medium, log_medium"),
    gauge("process_start_time_seconds", "When the process started, in Unix time.", |s| {
        one(microseconds(s.server_time_usec).floor() - s.uptime_seconds as f64)
    }),
    counter(
        "process_cpu_seconds",
        "CPU time of the process, in user mode and in the kernel.",
        |s| one(s.cpu.0 + s.cpu.1),
    ),
    gauge(
        "process_resident_memory_bytes",
        "Resident memory, the pool's mapped pages included.",
        |s| one(s.used_memory_rss),
    ),
    gauge("cairn_anonymous_memory_bytes", "Resident memory beside the pool's file.", |s| {
        one(s.anonymous_bytes)
    }),
    gauge(
        "cairn_halted",
        "1 when this node's medium or data failed, in any shard: it takes no writes there.",
        |s| one(!s.stopped.is_empty()),
    ),
    gauge("cairn_ready", "1 when the node knows of no reason not to be ready.", |s| {
        one(s.unready.is_none())
    }),
    gauge("cairn_write_wait_seconds", "The longest wait of a write that is not over yet.", |s| {
        one(milliseconds(s.write_wait_ms))
    }),
    gauge(
        "cairn_start_duration_seconds",
        "From the start of the process until it was ready.",
        |s| one(microseconds(s.ready_us)),
    ),
    gauge("cairn_start_replayed_entries", "Log entries that the start replayed.", |s| {
        one(s.recovered_entries)
    }),
    // Clients and commands.
    gauge("cairn_connected_clients", "Clients connected.", |s| one(s.connected_clients)),
    gauge("cairn_connected_clients_limit", "Clients that may be connected at once.", |s| {
        one(s.maxclients)
    }),
    gauge("cairn_watching_clients", "Clients of this node that watch keys.", |s| {
        one(s.watching_clients)
    }),
    gauge("cairn_watched_keys", "Keys watched.", |s| one(s.watched_keys)),
    histogram(
        "cairn_command_duration_seconds",
        "Time that commands took to execute, the log not included. Commands that ran together share \
         their time evenly.",
        |s| by_command(&s.totals, durations_of),
    )
    .by("command"),
    counter("cairn_rejected_commands", "Commands refused before they ran.", |s| {
        by_command(&s.totals, |totals| Value::Number(totals.rejected as f64))
    })
    .by("command"),
    counter("cairn_failed_commands", "Commands that ran and answered an error.", |s| {
        by_command(&s.totals, |totals| Value::Number(totals.failed as f64))
    })
    .by("command"),
    counter("cairn_errors", "Error replies by their first word, since CONFIG RESETSTAT.", |s| {
        let errors = s.totals.errors.iter();
        errors.map(|(code, count)| labelled([("code", code.clone())], *count)).collect()
    })
    .by("code"),
    histogram(
        "cairn_wait_duration_seconds",
        "Time that batches of writes waited for the log, the other nodes and their execution; on a \
         follower those of reads too, which the leader answers.",
        |s| {
            let value = durations(&s.totals.waits, s.totals.wait_nanos);
            vec![Sample { labels: Vec::new(), value }]
        },
    ),
    histogram(
        "cairn_lock_hold_duration_seconds",
        "Time that the shard's lock was held at once.",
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
    gauge("cairn_databases", "Databases from 16 on, and branches, on this node.", |s| {
        one(s.databases.databases)
    }),
    gauge("cairn_databases_keys", "Keys of those databases.", |s| one(s.databases.keys)),
    gauge("cairn_databases_bytes", "What their keys count as.", |s| one(s.databases.bytes)),
    gauge("cairn_databases_snapshots", "Snapshots of single databases on this node.", |s| {
        one(s.databases.snapshots)
    }),
    gauge("cairn_expiring_keys", "Keys with a deadline by database.", |s| {
        let keys = s.keyspace.iter().enumerate().filter(|(_, keys)| keys.keys > 0);
        keys.map(|(db, keys)| labelled([("db", db.to_string())], keys.expires)).collect()
    })
    .by("db"),
    gauge("cairn_memory_limit_bytes", "The limit that the cluster agreed on (maxmemory).", |s| {
        one(s.maxmemory)
    }),
    gauge("cairn_memory_live_bytes", "Memory of the data and their indexes.", |s| {
        one(s.used_memory)
    }),
    gauge("cairn_memory_mapped_bytes", "Memory of the copies that clients map.", |s| {
        one(s.mapped_bytes)
    }),
    gauge("cairn_artifacts", "Files of artifacts on this node, hot or cold.", |s| {
        let tiers = [("hot", s.artifacts.hot), ("cold", s.artifacts.cold)];
        tiers.map(|(name, tier)| labelled([("tier", name.to_owned())], tier.files)).into()
    })
    .by("tier"),
    gauge("cairn_artifacts_bytes", "Their size, beside the pool; `draft` is what is being written or fetched.", |s| {
        let tiers = [("hot", s.artifacts.hot.bytes), ("cold", s.artifacts.cold.bytes), ("draft", s.artifacts.draft_bytes)];
        tiers.map(|(name, bytes)| labelled([("tier", name.to_owned())], bytes)).into()
    })
    .by("tier"),
    gauge("cairn_artifacts_damaged", "Artifacts whose file here was found damaged, and has not been replaced.", |s| {
        one(s.artifacts.damaged)
    }),
    gauge("cairn_artifacts_missing", "Artifacts that keys here name and that this node has yet to fetch.", |s| {
        one(s.artifacts_missing)
    }),
    gauge("cairn_memory_snapshots_bytes", "Memory of what only snapshots still hold.", |s| {
        one(s.snapshots_kept_bytes)
    }),
    gauge(
        "cairn_memory_dead_bytes",
        "Memory that is free once the next commits are through.",
        |s| one(s.dead_bytes),
    ),
    gauge(
        "cairn_memory_used_bytes",
        "Memory of slabs that hold anything: all of the above but the mapped copies.",
        |s| one(s.pool_used_bytes),
    ),
    gauge("cairn_pool_file_bytes", "Size of the pool on its medium.", |s| one(s.pool_bytes)),
    gauge(
        "cairn_log_file_bytes",
        "Size of the log on its medium, the files that lie ready for it included.",
        |s| one(s.log.file_bytes),
    ),
    gauge(
        "cairn_log_held_bytes",
        "What of it a restart may need, or a node that was away.",
        |s| one(s.log.held_bytes),
    ),
    gauge("cairn_snapshots", "Snapshots there are.", |s| one(s.snapshots)),
    // What is done in the background.
    counter("cairn_pool_commits", "Commits of the pools.", |s| one(s.commits)),
    gauge("cairn_pool_commit_last_duration_seconds", "Duration of the last commit.", |s| {
        one(microseconds(s.commit_us_last))
    }),
    gauge("cairn_pool_commit_max_duration_seconds", "Duration of the longest commit.", |s| {
        one(microseconds(s.commit_us_max))
    }),
    gauge("cairn_pool_uncommitted_entries", "Entries that a restart would replay.", |s| {
        one(s.uncommitted_entries)
    }),
    counter("cairn_evacuation_passes", "Passes that moved blocks out of half-empty slabs.", |s| {
        one(s.evacuated.passes)
    }),
    counter("cairn_evacuated_bytes", "Bytes moved out of half-empty slabs.", |s| one(s.evacuated.bytes)),
    counter("cairn_scrub_passes", "Times that all pools were read and checked.", |s| {
        one(s.scrub_passes)
    }),
    gauge("cairn_scrub_progress_ratio", "How far the pass under way has come, 0 to 1.", |s| {
        let [done, extents] = s.scrub_extents;
        one(if extents == 0 { 1.0 } else { done as f64 / extents as f64 })
    }),
    gauge("cairn_damaged_blocks", "Damaged blocks that scrubbing has found.", |s| {
        one(s.scrub_damaged)
    }),
    // Raft.
    gauge("cairn_raft_leader", "1 on the node that leads.", |s| one(s.role == Role::Leader)),
    gauge(
        "cairn_raft_leader_known",
        "1 when this node leads, or hears the one that does, in each shard that it votes in.",
        |s| {
            let is_known = match s.role {
                Role::Leader => true,
                Role::Follower(leader) => leader.is_some() && s.raft.hears_leader(),
            };
            one(is_known && !s.misses_shard_leader)
        },
    ),
    gauge("cairn_raft_voter", "1 when this node's vote counts.", |s| one(s.is_voter)),
    gauge("cairn_raft_members", "Members of the cluster.", |s| one(s.members.len() as u64)),
    gauge("cairn_raft_term", "The term this node is in: it rises with each election.", |s| {
        one(s.raft.term.0)
    }),
    gauge("cairn_raft_last_index", "The last entry of this node's log.", |s| {
        one(s.raft.last.map_or(0, |index| index.0))
    }),
    gauge(
        "cairn_raft_commit_index",
        "The last entry that is agreed on, as far as it knows.",
        |s| one(s.raft.committed.map_or(0, |index| index.0)),
    ),
    gauge("cairn_raft_applied_index", "The last entry that is executed here.", |s| {
        one(s.applied_index)
    }),
    gauge(
        "cairn_raft_stale_seconds",
        "How old READONLY reads may be here; 0 on the leader.",
        |s| s.raft.stale_ms.map_or_else(Vec::new, |ms| one(milliseconds(ms))),
    ),
    gauge(
        "cairn_raft_member_lag_entries",
        "Entries that a member lacks; told by the leader.",
        |s| by_member(s, |member| Some(s.raft.last?.0.saturating_sub(member.matched?.0) as f64)),
    )
    .by("member, address"),
    gauge(
        "cairn_raft_member_silence_seconds",
        "Since a member last answered; told by the leader.",
        |s| by_member(s, |member| member.seen_ms.map(milliseconds)),
    )
    .by("member, address"),
    // Where the data are spread over several shards.
    gauge("cairn_shard_leader", "1 where this node leads the shard, 0 where it follows.", |s| {
        by_shard(s, |shard| u64::from(shard.leads))
    })
    .by("shard"),
    gauge("cairn_shard_keys", "Keys of the shard, as this node's replica has them.", |s| {
        by_shard(s, |shard| shard.keys)
    })
    .by("shard"),
    gauge("cairn_shard_bytes", "What the shard's keys take.", |s| {
        by_shard(s, |shard| shard.bytes)
    })
    .by("shard"),
    gauge("cairn_shard_limit_bytes", "What they may take: its share of the memory.", |s| {
        by_shard(s, |shard| shard.limit_bytes)
    })
    .by("shard"),
    gauge("cairn_shard_halted", "1 where this node's replica has stopped.", |s| {
        by_shard(s, |shard| u64::from(shard.is_halted))
    })
    .by("shard"),
    gauge("cairn_shard_damaged_blocks", "Damaged blocks in the shard's pool.", |s| {
        by_shard(s, |shard| shard.damaged_blocks)
    })
    .by("shard"),
    gauge("cairn_shard_lag_entries", "Entries that the slowest replica lacks; told by the leader.", |s| {
        by_shard(s, |shard| shard.lag_entries)
    })
    .by("shard"),
    gauge("cairn_shards_down", "Shards of the cluster that nobody leads with a majority.", |s| {
        one(s.troubles.down.len() as u64)
    }),
    gauge("cairn_shards_short_of_replicas", "Shards of the cluster that work with too few replicas.", |s| {
        one(s.troubles.short.len() as u64)
    }),
    gauge("cairn_shards_moving", "1 while keys are on their way to another shard.", |s| {
        if s.shards.is_empty() { Vec::new() } else { one(s.is_moving) }
    }),
    // From node to node.
    gauge("cairn_peer_connected", "1 when there is a connection to the peer.", |s| {
        by_link(s, |link| f64::from(link.state == LinkState::Connected))
    })
    .by("peer, class"),
    gauge("cairn_peer_round_trip_seconds", "Round trip to the peer.", |s| {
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
    counter("cairn_peer_reconnects", "Connections to the peer after the first.", |s| {
        by_link(s, |link| link.reconnects as f64)
    })
    .by("peer, class"),
    counter("cairn_peers_refused", "What was turned away at the peer port.", |s| {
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
        "For how long other nodes will believe this one's certificate; absent with a secret.",
        |s| s.peer_certificate_days.map_or_else(Vec::new, |days| one(days * 86_400)),
    ),
    gauge(
        "cairn_tls_certificate_expiry_seconds",
        "For how long clients under TLS will believe this node's certificate; absent without TLS.",
        |s| s.tls_certificate_days.map_or_else(Vec::new, |days| one(days * 86_400)),
    ),
    gauge("cairn_tenant_held_bytes", "Memory that a large tenant holds here.", |s| {
        by_tenant(s, Account::held_bytes)
    })
    .by("tenant"),
    gauge("cairn_tenant_limit_bytes", "A large tenant's memory limit.", |s| {
        by_tenant(s, |it| it.limits().memory_bytes)
    })
    .by("tenant"),
    gauge("cairn_tenant_connections", "A large tenant's connections.", |s| {
        by_tenant(s, Account::connections)
    })
    .by("tenant"),
    counter("cairn_tenant_operations", "A large tenant's commands.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::Operations))
    })
    .by("tenant"),
    counter("cairn_tenant_cpu_seconds", "A large tenant's processor time.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::CpuNs) as f64 / 1e9)
    })
    .by("tenant"),
    counter("cairn_tenant_input_bytes", "Bytes of a large tenant's requests.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::BytesIn))
    })
    .by("tenant"),
    counter("cairn_tenant_output_bytes", "Bytes of a large tenant's replies and messages.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::BytesOut))
    })
    .by("tenant"),
    counter("cairn_tenant_refusals", "Commands and connections that a large tenant's limits refused.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::Refusals))
    })
    .by("tenant"),
    counter("cairn_tenant_throttled_seconds", "Time for which a large tenant's rates held it back.", |s| {
        by_tenant(s, |it| it.get(UsageCounter::ThrottledNs) as f64 / 1e9)
    })
    .by("tenant"),
];

/// A sample for each command that was called.
fn by_command(totals: &Totals, value: impl Fn(&CommandTotals) -> Value) -> Vec<Sample> {
    let commands = TABLE.iter().zip(&totals.commands);
    let called = commands.filter(|(_, totals)| **totals != CommandTotals::default());
    let sample = |(spec, totals): (&Spec, &CommandTotals)| Sample {
        labels: vec![("command", spec.name.to_owned())],
        value: value(totals),
    };
    called.map(sample).collect()
}

/// A sample for each of several shards that this node has a replica of.
fn by_shard(s: &Snapshot, value: impl Fn(&LocalShardInfo) -> u64) -> Vec<Sample> {
    let sample =
        |shard: &LocalShardInfo| labelled([("shard", shard.shard.to_string())], value(shard));
    s.shards.iter().map(sample).collect()
}

/// A sample for each member of which there is something to tell.
fn by_member(s: &Snapshot, value: impl Fn(&GroupMember) -> Option<f64>) -> Vec<Sample> {
    let sample = |member: &GroupMember| {
        let labels = [("member", member.node.to_string()), ("address", member.address.clone())];
        Some(labelled(labels, value(member)?))
    };
    s.members.iter().filter_map(sample).collect()
}

fn by_link(s: &Snapshot, value: impl Fn(&LinkStatus) -> f64) -> Vec<Sample> {
    // Who was taken out may still be known to the transport.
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

/// Counts by power of two of nanoseconds as fewer buckets.
fn durations(counts: &[u64], nanos: u64) -> Value {
    let (mut buckets, mut gathered) = (Vec::new(), 0);
    for (power, count) in counts.iter().enumerate() {
        gathered += count;
        if TOLD_BUCKETS.contains(&power) && power % 2 == 0 {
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

/// `total_reads_processed`, as INFO has it, is `cairn_reads_processed_total` to Prometheus.
fn name_of(counter: Counter) -> String {
    format!("cairn_{}", in_base_unit(counter).0.trim_start_matches("total_"))
}

/// Prometheus has times in seconds: a counter's name there, and what its value is divided by.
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
                // As whole as it is, for people who read it.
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

    use super::*;
    use crate::ops::metrics::Metrics;

    /// The rows of the table in the documentation.
    fn table() -> String {
        let mut rows =
            String::from("| metric | kind | labels | what it tells |\n|---|---|---|---|\n");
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

    /// `CAIRN_WRITE_DOCS=1 cargo test -p cairn-node --lib prometheus` writes it anew.
    #[test]
    fn the_documentation_lists_every_metric_as_it_is() {
        const MARKS: [&str; 2] =
            ["<!-- metrics, made from the code -->\n", "<!-- end of metrics -->"];
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/monitoring.md");
        let text = std::fs::read_to_string(&path).expect("the documentation");
        let (before, rest) = text.split_once(MARKS[0]).expect("where the table begins");
        let (there, after) = rest.split_once(MARKS[1]).expect("where it ends");
        if std::env::var_os("CAIRN_WRITE_DOCS").is_some() {
            let text = [before, MARKS[0], &table(), MARKS[1], after].concat();
            return std::fs::write(&path, text).expect("it can be written");
        }
        assert_eq!(there, table(), "write it anew with CAIRN_WRITE_DOCS=1");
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
    fn only_commands_that_were_called_are_told_and_buckets_add_up() {
        let metrics = Metrics::new(TABLE.len());
        let shard = metrics.register_thread();
        [100, 900, 2_000, 5_000_000_000].iter().for_each(|nanos| shard.command(0, *nanos));
        shard.record_wait(3_000);
        let seen = Snapshot { totals: metrics.totals_since_start(), ..Snapshot::default() };
        let text = render(seen);
        let told: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("cairn_command_duration_seconds"))
            .collect();
        let name = TABLE[0].name;
        assert!(told.iter().all(|line| line.contains(&format!("command=\"{name}\""))), "{told:?}");
        let value = |le: &str| {
            let le = format!("le=\"{le}\"");
            let line = told.iter().find(|line| line.contains(&le)).expect("a bucket");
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
    fn texts_of_others_are_escaped() {
        let metrics = Metrics::new(0);
        metrics.error("A\"B\\C\nD");
        let seen = Snapshot { totals: metrics.totals_since_start(), ..Snapshot::default() };
        assert!(render(seen).contains("cairn_errors_total{code=\"A\\\"B\\\\C\\nD\"} 1\n"));
    }
}
