//! CLUSTER: the Redis Cluster view of the nodes, for cluster-aware clients.
//!
//! The direct port serves all subcommands. On the regular port a member answers only those that
//! lead such clients to the direct port, because some ordinary clients switch to cluster mode if
//! CLUSTER NODES succeeds.

use cairn_config::SlotMetrics;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec, help};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot::{SLOTS, SlotId, slot_of};
use cairn_protocol::slot_map::Unit;
use cairn_replica::replica::Replica;
use cairn_store::{Db, cursor_at};

use super::{Context, lossy, replication};
use crate::stats::slot_stats::SlotUsage;
use crate::stats::topology::{Node, Slots, Topology};

/// Executes a CLUSTER subcommand.
pub(super) fn answer(
    cx: &Context<'_>,
    spec: &'static Spec,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    use CommandId as Id;
    let is_discovery = matches!(spec.id, Id::ClusterSlots | Id::ClusterShards | Id::ClusterKeySlot);
    if !cx.session.is_direct && (cx.shared.peers.is_none() || !is_discovery) {
        return Err(replication::no_cluster());
    }
    let seen = || Topology::of(cx.shared, cx.client, cx.session.is_direct.then_some(cx.session.db));
    match spec.id {
        Id::ClusterKeySlot => w.int(slot_of(&argv[2]).get().into()),
        Id::ClusterSlots => slots(&seen(), w),
        Id::ClusterShards => shards(&seen(), w),
        Id::ClusterNodes => w.verbatim(b"txt", &all_lines(&seen())),
        Id::ClusterInfo => w.verbatim(b"txt", &info(&seen())),
        Id::ClusterMyId => w.bulk(own_node_id(&seen()).as_bytes()),
        Id::ClusterMyShardId => {
            let seen = seen();
            let own = seen.own.and_then(|own| seen.node(own));
            let master = own.and_then(|own| seen.node(own.master.unwrap_or(own.node)));
            w.bulk(master.map_or("", |master| &master.id).as_bytes());
        }
        Id::ClusterReplicas | Id::ClusterSlaves => replicas(&seen(), &argv[2], w)?,
        Id::ClusterCountKeysInSlot => {
            let slot = parse_i64(&argv[2]).ok_or(WireError::NotInteger)?;
            let slot = u16::try_from(slot).ok().and_then(SlotId::new);
            let slot = slot.ok_or(WireError::Static("ERR Invalid slot"))?;
            w.int(count_keys(cx, slot));
        }
        Id::ClusterGetKeysInSlot => {
            let (slot, count) = (parse_i64(&argv[2]), parse_i64(&argv[3]));
            let (slot, count) = slot.zip(count).ok_or(WireError::NotInteger)?;
            let slot = u16::try_from(slot).ok().and_then(SlotId::new);
            let requested = slot.zip(usize::try_from(count).ok());
            let invalid = WireError::Static("ERR Invalid slot or number of keys");
            let (slot, count) = requested.ok_or(invalid)?;
            let keys = keys_in(cx, slot, count)?;
            w.array(keys.len());
            keys.iter().for_each(|key| w.bulk(key));
        }
        Id::ClusterSlotStats => slot_stats(cx, &seen(), argv, w)?,
        // There are no failure reports; Raft elects the leaders.
        Id::ClusterCountFailureReports => find_node(&seen(), &argv[2]).map(|_| w.int(0))?,
        // The configuration is durable as soon as it is committed.
        Id::ClusterSaveConfig => w.ok(),
        Id::ClusterHelp => help::answer(Id::Cluster, w),
        _ => return Err(refusal(spec)),
    }
    Ok(())
}

/// Returns the error for a Redis Cluster command that would change the topology.
fn refusal(spec: &'static Spec) -> WireError {
    let instead = match spec.id {
        CommandId::ClusterMeet => "start the other node with --join and this one's peer port",
        CommandId::ClusterForget | CommandId::ClusterReset => {
            "CAIRN.CLUSTER DRAIN drains a node, and CAIRN.RAFT REMOVE removes it"
        }
        CommandId::ClusterFailover => "send FAILOVER TO with this node's address to its master",
        CommandId::ClusterLinks => "INFO and CAIRN.RAFT STATUS tell how the nodes reach each other",
        CommandId::ClusterReplicate => "CAIRN.CLUSTER REPLICAS sets the replicas per shard",
        _ => "slots are placed automatically; CAIRN.CLUSTER SHARDS and MOVE change the placement",
    };
    let name = spec.name.to_ascii_uppercase().replace('|', " ");
    WireError::Custom(format!("ERR {name} is not possible here: {instead}"))
}

fn own_node_id(seen: &Topology) -> &str {
    seen.own.and_then(|own| seen.node(own)).map_or("", |node| &node.id)
}

fn find_node<'a>(seen: &'a Topology, id: &[u8]) -> Result<&'a Node, WireError> {
    seen.by_id(id).ok_or_else(|| WireError::Custom(format!("ERR Unknown node {}", lossy(id))))
}

/// CLUSTER SLOTS
fn slots(seen: &Topology, w: &mut Writer<'_>) {
    w.array(seen.slots.len());
    for Slots { first, last, master, replicas } in &seen.slots {
        let nodes = [master].into_iter().chain(replicas).filter_map(|node| seen.node(*node));
        let nodes: Vec<&Node> = nodes.collect();
        w.array(2 + nodes.len());
        w.int((*first).into());
        w.int((*last).into());
        for node in nodes {
            w.array(4);
            w.bulk(node.host.as_bytes());
            w.int(node.port.into());
            w.bulk(node.id.as_bytes());
            w.map(usize::from(!node.zone.is_empty()));
            zone(node, w);
        }
    }
}

/// CLUSTER SHARDS. In Redis's terms, a shard is a master and its replicas.
fn shards(seen: &Topology, w: &mut Writer<'_>) {
    let masters = seen.masters();
    w.array(masters.len());
    for master in masters {
        let slots: Vec<&Slots> = seen.slots_of(master.node).collect();
        let nodes: Vec<&Node> = [master].into_iter().chain(seen.replicas_of(master.node)).collect();
        w.map(2);
        w.bulk(b"slots");
        w.array(slots.len() * 2);
        slots.iter().flat_map(|slots| [slots.first, slots.last]).for_each(|at| w.int(at.into()));
        w.bulk(b"nodes");
        w.array(nodes.len());
        for node in nodes {
            let role = if node.master.is_some() { "replica" } else { "master" };
            let health = if node.is_reachable { "online" } else { "failed" };
            w.map(7 + usize::from(!node.zone.is_empty()));
            w.bulk(b"id");
            w.bulk(node.id.as_bytes());
            w.bulk(b"port");
            w.int(node.port.into());
            for (name, text) in [("ip", &node.host), ("endpoint", &node.host)] {
                w.bulk(name.as_bytes());
                w.bulk(text.as_bytes());
            }
            w.bulk(b"role");
            w.bulk(role.as_bytes());
            w.bulk(b"replication-offset");
            w.int(i64::try_from(seen.applied).unwrap_or(i64::MAX));
            w.bulk(b"health");
            w.bulk(health.as_bytes());
            zone(node, w);
        }
    }
}

/// Writes Valkey's availability zone field, if the node has a zone.
fn zone(node: &Node, w: &mut Writer<'_>) {
    if !node.zone.is_empty() {
        w.bulk(b"availability-zone");
        w.bulk(node.zone.as_bytes());
    }
}

/// CLUSTER NODES
fn all_lines(seen: &Topology) -> String {
    seen.nodes.iter().map(|node| line(seen, node) + "\n").collect()
}

/// Formats a node's line of CLUSTER NODES.
fn line(seen: &Topology, node: &Node) -> String {
    let own = if seen.own == Some(node.node) { "myself," } else { "" };
    let role = if node.master.is_some() { "slave" } else { "master" };
    let failed = if node.is_reachable { "" } else { ",fail" };
    let master = node.master.and_then(|master| seen.node(master)).map_or("-", |node| &node.id);
    let pong_ms = if own.is_empty() && node.is_reachable { clock::wall_ms() } else { 0 };
    let link = if node.is_reachable { "connected" } else { "disconnected" };
    let Node { id, host, port, peer_port, .. } = node;
    let mut line = format!(
        "{id} {host}:{port}@{peer_port} {own}{role}{failed} {master} 0 {pong_ms} {} {link}",
        seen.epoch
    );
    for Slots { first, last, .. } in seen.slots_of(node.node) {
        match first == last {
            true => line.push_str(&format!(" {first}")),
            false => line.push_str(&format!(" {first}-{last}")),
        }
    }
    line
}

/// CLUSTER INFO
fn info(seen: &Topology) -> String {
    let (served, epoch) = (seen.served(), seen.epoch);
    let fields = [
        ("cluster_state", if seen.has_full_coverage() { "ok" } else { "fail" }.to_owned()),
        ("cluster_slots_assigned", SLOTS.to_string()),
        ("cluster_slots_ok", served.to_string()),
        ("cluster_slots_pfail", "0".to_owned()),
        ("cluster_slots_fail", (u32::from(SLOTS) - served).to_string()),
        ("cluster_known_nodes", seen.nodes.len().to_string()),
        ("cluster_size", seen.masters().len().to_string()),
        ("cluster_current_epoch", epoch.to_string()),
        ("cluster_my_epoch", epoch.to_string()),
    ];
    fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
}

/// The slots that CLUSTER SLOT-STATS reports.
#[derive(Debug, PartialEq, Eq)]
enum SlotSelection {
    /// An inclusive range.
    Range(u16, u16),
    /// The top or bottom slots by a metric.
    Ordered { by: Metric, limit: usize, is_ascending: bool },
}

/// A per-slot metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    Keys,
    Time,
    BytesIn,
    BytesOut,
}

impl Metric {
    /// In reply order.
    const ALL: [(Metric, &'static str); 4] = [
        (Metric::Keys, "key-count"),
        (Metric::Time, "cpu-usec"),
        (Metric::BytesIn, "network-bytes-in"),
        (Metric::BytesOut, "network-bytes-out"),
    ];

    /// Returns the enabled metrics.
    fn enabled(by: SlotMetrics) -> impl Iterator<Item = (Metric, &'static str)> {
        Metric::ALL.into_iter().filter(move |(metric, _)| match metric {
            Metric::Keys => true,
            Metric::Time => by.time,
            Metric::BytesIn | Metric::BytesOut => by.bytes,
        })
    }

    fn of(self, keys: i64, used: SlotUsage) -> i64 {
        let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        match self {
            Metric::Keys => keys,
            Metric::Time => number(used.nanos / 1000),
            Metric::BytesIn => number(used.bytes_in),
            Metric::BytesOut => number(used.bytes_out),
        }
    }
}

impl SlotSelection {
    /// Parses `SLOTSRANGE start end` or `ORDERBY metric [LIMIT limit] [ASC | DESC]`. The metric
    /// must be enabled in `counted`.
    fn parse(argv: Argv<'_>, counted: SlotMetrics) -> Result<SlotSelection, WireError> {
        let is = |at: usize, word: &[u8]| argv[at].eq_ignore_ascii_case(word);
        if argv.len() == 5 && is(2, b"SLOTSRANGE") {
            let slot = |at: usize| {
                let slot = parse_i64(&argv[at]).and_then(|slot| u16::try_from(slot).ok());
                let slot = slot.filter(|slot| *slot < SLOTS);
                slot.ok_or(WireError::Static("ERR Invalid or out of range slot"))
            };
            let (first, last) = (slot(3)?, slot(4)?);
            return match first <= last {
                true => Ok(SlotSelection::Range(first, last)),
                false => Err(WireError::Custom(format!(
                    "ERR Start slot number {first} is greater than end slot number {last}"
                ))),
            };
        }
        if !is(2, b"ORDERBY") {
            return Err(WireError::Custom(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try CLUSTER HELP.",
                lossy(&argv[1])
            )));
        }
        let by = Metric::enabled(counted).find(|(_, name)| is(3, name.as_bytes()));
        let Some((by, _)) = by else {
            return Err(WireError::Static("ERR Unrecognized sort metric for ORDERBY."));
        };
        let (mut max_slots, mut is_ascending, mut at) = (None, None, 4);
        while at < argv.len() {
            let is_again = if is(at, b"LIMIT") && at + 1 < argv.len() {
                at += 1;
                let limit = parse_i64(&argv[at]).and_then(|limit| usize::try_from(limit).ok());
                let limit = limit.filter(|limit| (1..=usize::from(SLOTS)).contains(limit));
                max_slots
                    .replace(limit.ok_or(WireError::Static(
                        "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
                    ))?)
                    .is_some()
            } else if is(at, b"ASC") || is(at, b"DESC") {
                is_ascending.replace(is(at, b"ASC")).is_some()
            } else {
                return Err(WireError::Syntax);
            };
            if is_again {
                return Err(WireError::Static(
                    "ERR Multiple filters of the same type are disallowed.",
                ));
            }
            at += 1;
        }
        let max_slots = max_slots.unwrap_or(usize::from(SLOTS));
        Ok(SlotSelection::Ordered {
            by,
            limit: max_slots,
            is_ascending: is_ascending.unwrap_or(false),
        })
    }
}

/// CLUSTER SLOT-STATS SLOTSRANGE start end | ORDERBY metric [LIMIT limit] [ASC | DESC]
fn slot_stats(
    cx: &Context<'_>,
    seen: &Topology,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let metrics = cx.shared.config.get().slot_metrics;
    let counted = SlotSelection::parse(argv, metrics)?;
    let master = seen.own.and_then(|own| seen.node(own)).map(|own| own.master.unwrap_or(own.node));
    let own = master.into_iter().flat_map(|master| seen.slots_of(master));
    let own = own.flat_map(|slots| slots.first..=slots.last).filter_map(SlotId::new);
    let is_requested = |slot: &SlotId| match counted {
        SlotSelection::Range(first, last) => (first..=last).contains(&slot.get()),
        SlotSelection::Ordered { .. } => true,
    };
    let mut counts = Vec::new();
    for slot in own.filter(is_requested) {
        counts.push((slot.get(), count_keys(cx, slot), cx.shared.slot_stats.of(slot)));
    }
    counts.sort_unstable_by_key(|(slot, ..)| *slot);
    if let SlotSelection::Ordered { by, limit, is_ascending } = counted {
        counts.sort_by_key(|(_, keys, used)| {
            let count = by.of(*keys, *used);
            if is_ascending { count } else { -count }
        });
        counts.truncate(limit);
    }
    w.array(counts.len());
    for (slot, keys, used) in counts {
        w.array(2);
        w.int(slot.into());
        w.map(Metric::enabled(metrics).count());
        for (metric, name) in Metric::enabled(metrics) {
            w.bulk(name.as_bytes());
            w.int(metric.of(keys, used));
        }
    }
    Ok(())
}

/// CLUSTER REPLICAS id
fn replicas(seen: &Topology, id: &[u8], w: &mut Writer<'_>) -> Result<(), WireError> {
    let master = find_node(seen, id)?;
    if master.master.is_some() {
        return Err(WireError::Static("ERR The specified node is not a master"));
    }
    let lines: Vec<String> = seen.replicas_of(master.node).map(|node| line(seen, node)).collect();
    w.array(lines.len());
    lines.iter().for_each(|line| w.bulk(line.as_bytes()));
    Ok(())
}

fn count_keys(cx: &Context<'_>, slot: SlotId) -> i64 {
    let count = |replica: &Replica| {
        let engine = replica.read_data();
        let (units, view) = (engine.units(), engine.store().view());
        let grouped = units.groups().of(0).map(|group| Unit::of_series(group.series, slot));
        let own = grouped
            .chain([units.sharded().unit_of_slot(0, slot)])
            .filter(|it| units.of(*it).is_visible());
        own.map(|unit| units.measure(&view, unit, slot).0).sum::<u64>()
    };
    let count: u64 = cx.shared.shards.local().iter().map(|router| count(router.replica())).sum();
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn keys_in(cx: &Context<'_>, slot: SlotId, limit: usize) -> Result<Vec<Vec<u8>>, WireError> {
    let (mut keys, from) = (Vec::new(), cursor_at(u64::from(slot.get()), 0));
    for router in cx.shared.shards.local() {
        let engine = router.replica().read_data();
        let scanned = engine.store().view().scan(Db(0), from, &mut |record| {
            let key = record.key()?;
            let is_in_slot = slot_of(&key) == slot;
            if is_in_slot && engine.units().of_key(Db(0), &key).is_visible() {
                keys.push(key.to_vec());
            }
            Ok(is_in_slot && keys.len() < limit)
        });
        scanned.map_err(|corruption| WireError::Corrupt(corruption.to_string()))?;
    }
    // A scan returns whole leaves, so it may return more than `limit` keys.
    keys.truncate(limit);
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_stats_arguments_parse_as_in_redis() {
        let counted = |text: &str| {
            let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            let time = SlotMetrics { time: true, ..SlotMetrics::default() };
            SlotSelection::parse(Argv::from(&words[..]), time)
                .map_err(|error| error.text().into_owned())
        };
        let ordered =
            |by, limit, is_ascending| Ok(SlotSelection::Ordered { by, limit, is_ascending });
        let (keys, time) = (Metric::Keys, Metric::Time);
        let stats = "CLUSTER SLOT-STATS";
        assert_eq!(
            counted(&format!("{stats} SLOTSRANGE 5 16383")),
            Ok(SlotSelection::Range(5, 16383))
        );
        assert_eq!(
            counted(&format!("{stats} ORDERBY KEY-COUNT ASC LIMIT 3")),
            ordered(keys, 3, true)
        );
        assert_eq!(counted(&format!("{stats} ORDERBY key-count LIMIT 9")), ordered(keys, 9, false));
        assert_eq!(counted(&format!("{stats} ORDERBY CPU-USEC LIMIT 9")), ordered(time, 9, false));
        for (requested, wanted) in [
            ("SLOTSRANGE 5 1", "ERR Start slot number 5 is greater than end slot number 1"),
            ("SLOTSRANGE 0 16384", "ERR Invalid or out of range slot"),
            ("SLOTSRANGE x 1", "ERR Invalid or out of range slot"),
            ("ORDERBY NETWORK-BYTES-IN", "ERR Unrecognized sort metric for ORDERBY."),
            (
                "ORDERBY KEY-COUNT LIMIT 0",
                "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ),
            ("ORDERBY KEY-COUNT ASC DESC", "ERR Multiple filters of the same type are disallowed."),
            (
                "FOO 0 1",
                "ERR unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try CLUSTER \
                 HELP.",
            ),
        ] {
            assert_eq!(
                counted(&format!("{stats} {requested}")),
                Err(wanted.to_owned()),
                "{requested}"
            );
        }
    }
}
