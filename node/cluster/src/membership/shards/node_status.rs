//! Node status reports: capacity, usage and the shards led. Nodes poll each other, so reports are a
//! few hundred milliseconds old.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::{KeyCounts, UnitState, is_shardable};
use cairn_protocol::cluster::forward::{PeerRequest, STANDING};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{ShardMap, ShardedDatabases, UnitRange};
use cairn_raft::runtime::Instant;
use cairn_replica::replica::{GroupMember, Replica};
use cairn_store::{Db, Snapshot};
use cairn_transport::{Call, Class, SharedTransport};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Settings;
use crate::routing::Shards;
use crate::routing::key_usage::Proposal;

/// Timeout of a status request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A shard's status, as reported by its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardStatus {
    /// The voting members.
    pub voters: Vec<NodeId>,
    /// All members, including learners.
    pub members: Vec<NodeId>,
    /// A membership change is not yet committed, and may still need a departing member.
    pub is_changing: bool,
    /// Whether the leader has lost its quorum.
    pub is_quorum_lost: bool,
    /// Data size counted against the limit.
    pub bytes: u64,
    /// The sizes of databases 0 to 15.
    pub database_bytes: Vec<u64>,
    /// Those that have snapshots, branches or rules, which need them whole.
    pub whole_databases: Vec<u64>,
    /// The size of the largest other database with its family, among a sample.
    pub largest_named_bytes: u64,
    /// The size of the largest slot of a sharded database, which no split divides.
    pub largest_slot_bytes: u64,
    /// The size after a rollback to the largest snapshot, if there is one.
    pub rollback_bytes: u64,
    /// The size that the shard can reach without eviction.
    pub limit_bytes: u64,
    /// Key count and count of keys with a TTL: for each of databases 0 to 15, then for all others
    /// together.
    pub keys: Vec<(u64, u64)>,
    /// The sampled mean TTL of databases 0 to 15; 0 or absent without a sample.
    pub mean_ttls_ms: Vec<u64>,
    /// Units still to migrate out, according to the map at `revision`.
    pub leaving: u64,
    /// How many of them belong to key groups.
    pub leaving_grouped: u64,
    /// The size of all those units.
    pub leaving_bytes: u64,
    /// Why they cannot migrate, and what would help.
    pub blocked: Option<String>,
    /// Units that the same map assigns to the shard, and that it does not own yet.
    pub missing: u64,
    /// Number of hash slots currently served.
    pub slots: u64,
    /// The sharded databases, besides 0, of which it serves slots and so has the index definitions.
    pub served_databases: ShardedDatabases,
    /// The revision of the map.
    pub revision: u64,
    /// Number of snapshots.
    pub snapshots: u64,
    /// Its clients are blocked for an atomic operation on all shards.
    pub is_held: bool,
    /// The ID of the last cluster-wide operation that it has taken part in.
    pub operation: u64,
    /// The shards whose decisions its prepared transactions have long waited for.
    pub awaited_shards: Vec<u32>,
}

/// A node's status report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its capacity (`--memory`).
    pub capacity_bytes: u64,
    /// Total size of its replicas, without data in transit.
    pub used_bytes: u64,
    /// Number of replicas.
    pub replicas: u64,
    /// Its failure domain (`--zone`).
    pub zone: String,
    /// `--prefer-follower`.
    pub prefers_follower: bool,
    /// HOST:PORT for Redis Cluster clients, or empty if there is none. A missing host defaults to
    /// that of the regular client address.
    pub direct: String,
    /// HOST:PORT for Redis Sentinel clients, in the same format as `direct`.
    pub sentinel: String,
    /// The port for regular clients.
    pub port: u16,
    /// The status of each shard that the node leads.
    pub leads: BTreeMap<ShardId, ShardStatus>,
    /// The shards whose replica on this node is an up-to-date, writable voter.
    pub healthy: Vec<ShardId>,
    /// Whether `requirepass` is set.
    pub has_password: bool,
    /// The commands that it has lately received in a form that sharding a database rejects.
    pub cross_slot: Vec<(u64, String)>,
    /// The key groups that it proposes.
    pub proposals: Vec<Proposal>,
}

impl NodeStatus {
    /// Returns this node's status. It must not wait for a slow write, since the network thread calls it.
    pub fn of(shards: &Shards, settings: &Settings, healthy: Vec<ShardId>) -> NodeStatus {
        let (routers, map) = (shards.local(), shards.is_sharded().then(|| shards.table()));
        let map = map.as_ref().map(|table| &table.map);
        let bytes = |replica: &Arc<Replica>| {
            let engine = replica.read_data();
            engine.store().content_bytes().saturating_sub(engine.bytes_in_transit())
        };
        let leads = routers.iter().map(|router| router.replica()).filter(|replica| replica.leads());
        NodeStatus {
            capacity_bytes: settings.capacity_bytes,
            used_bytes: routers.iter().map(|router| bytes(router.replica())).sum(),
            replicas: routers.len() as u64,
            zone: settings.zone.clone(),
            prefers_follower: settings.prefers_follower,
            direct: settings.direct.clone(),
            port: settings.address.1,
            sentinel: settings.sentinel.clone(),
            leads: leads.map(|replica| (replica.shard(), led(replica, map))).collect(),
            healthy,
            cross_slot: Vec::new(),
            proposals: Vec::new(),
            has_password: settings.has_password.load(Ordering::Relaxed),
        }
    }

    fn encode(&self) -> Bytes {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
        let leads = self.leads.iter().map(|(shard, led)| {
            json!({
                "shard": shard.0,
                "voters": ids(&led.voters),
                "members": ids(&led.members),
                "is_changing": led.is_changing,
                "is_missed": led.is_quorum_lost,
                "bytes": led.bytes,
                "database_bytes": led.database_bytes,
                "whole_databases": led.whole_databases,
                "largest_named_bytes": led.largest_named_bytes,
                "largest_slot_bytes": led.largest_slot_bytes,
                "rollback_bytes": led.rollback_bytes,
                "limit_bytes": led.limit_bytes,
                "keys": led.keys,
                "mean_ttls_ms": led.mean_ttls_ms,
                "leaving": led.leaving,
                "leaving_grouped": led.leaving_grouped,
                "leaving_bytes": led.leaving_bytes,
                "blocked": led.blocked,
                "missing": led.missing,
                "slots": led.slots,
                "served_databases": led.served_databases.bits(),
                "revision": led.revision,
                "snapshots": led.snapshots,
                "is_held": led.is_held,
                "operation": led.operation,
                "awaited_shards": led.awaited_shards,
            })
        });
        let document = json!({
            "capacity_bytes": self.capacity_bytes,
            "used_bytes": self.used_bytes,
            "replicas": self.replicas,
            "zone": self.zone,
            "prefers_follower": self.prefers_follower,
            "direct": self.direct,
            "port": self.port,
            "sentinel": self.sentinel,
            "leads": leads.collect::<Vec<_>>(),
            "healthy": self.healthy.iter().map(|it| it.0).collect::<Vec<_>>(),
            "cross_slot": self.cross_slot,
            "proposals": self.proposals.iter().map(Proposal::encode).collect::<Vec<_>>(),
            "has_password": self.has_password,
        });
        document.to_string().into()
    }

    /// Decodes a report. Missing fields get their defaults.
    fn decode(bytes: &[u8]) -> Option<NodeStatus> {
        let document: Value = serde_json::from_slice(bytes).ok()?;
        let number = |of: &Value, name: &str| of[name].as_u64().unwrap_or_default();
        let text = |name: &str| document[name].as_str().unwrap_or_default().to_owned();
        let ids = |of: &Value| -> Vec<NodeId> {
            let ids = of.as_array().into_iter().flatten();
            ids.filter_map(Value::as_u64).map(NodeId).collect()
        };
        let shard = |of: &Value| u32::try_from(of.as_u64()?).ok().map(ShardId);
        let led = |of: &Value| {
            let keys = of["keys"].as_array().into_iter().flatten();
            let pair = |pair: &Value| Some((pair[0].as_u64()?, pair[1].as_u64()?));
            let led = ShardStatus {
                voters: ids(&of["voters"]),
                members: ids(&of["members"]),
                is_changing: of["is_changing"] == true,
                is_quorum_lost: of["is_missed"] == true,
                bytes: number(of, "bytes"),
                database_bytes: serde_json::from_value(of["database_bytes"].clone())
                    .unwrap_or_default(),
                whole_databases: serde_json::from_value(of["whole_databases"].clone())
                    .unwrap_or_default(),
                largest_named_bytes: number(of, "largest_named_bytes"),
                largest_slot_bytes: number(of, "largest_slot_bytes"),
                rollback_bytes: number(of, "rollback_bytes"),
                limit_bytes: number(of, "limit_bytes"),
                keys: keys.filter_map(pair).collect(),
                mean_ttls_ms: serde_json::from_value(of["mean_ttls_ms"].clone())
                    .unwrap_or_default(),
                leaving: number(of, "leaving"),
                leaving_grouped: number(of, "leaving_grouped"),
                leaving_bytes: number(of, "leaving_bytes"),
                blocked: of["blocked"].as_str().map(str::to_owned),
                missing: number(of, "missing"),
                slots: number(of, "slots"),
                served_databases: ShardedDatabases::from_bits(number(of, "served_databases") as u16),
                revision: number(of, "revision"),
                snapshots: number(of, "snapshots"),
                is_held: of["is_held"] == true,
                operation: number(of, "operation"),
                awaited_shards: serde_json::from_value(of["awaited_shards"].clone())
                    .unwrap_or_default(),
            };
            Some((shard(&of["shard"])?, led))
        };
        Some(NodeStatus {
            capacity_bytes: number(&document, "capacity_bytes"),
            used_bytes: number(&document, "used_bytes"),
            replicas: number(&document, "replicas"),
            zone: text("zone"),
            prefers_follower: document["prefers_follower"].as_bool().unwrap_or(false),
            direct: text("direct"),
            port: document["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(0),
            sentinel: text("sentinel"),
            leads: document["leads"].as_array().into_iter().flatten().filter_map(led).collect(),
            healthy: document["healthy"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(shard)
                .collect(),
            cross_slot: serde_json::from_value(document["cross_slot"].clone()).unwrap_or_default(),
            proposals: document["proposals"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|it| Proposal::decode(it.as_str()?))
                .collect(),
            has_password: document["has_password"] == true,
        })
    }
}

impl ShardStatus {
    /// Returns the size of one of databases 0 to 15, or 0 if it was not reported.
    pub fn bytes_of(&self, db: u64) -> u64 {
        self.database_bytes.get(db as usize).copied().unwrap_or(0)
    }

    /// Whether the group has committed the removal of `node` and has seen the map at `revision`,
    /// which excludes it.
    pub fn has_removed(&self, node: NodeId, revision: u64) -> bool {
        self.revision >= revision && !self.is_changing && !self.members.contains(&node)
    }
}

/// Whether the group is in joint consensus.
pub(super) fn is_joint_consensus(replica: &Replica, members: &[GroupMember]) -> bool {
    let committed = replica.raft.committed_voters();
    members.iter().any(|member| member.is_voter != committed.contains(&member.node))
}

fn led(replica: &Arc<Replica>, map: Option<&ShardMap>) -> ShardStatus {
    let members = replica.members();
    // Check this after reading `members`: if the current membership is committed, so is the one
    // that was read.
    let is_changing =
        !replica.raft.is_membership_committed() || is_joint_consensus(replica, &members);
    let voters = members.iter().filter(|member| member.is_voter).map(|member| member.node);
    let engine = replica.read_data();
    // The map names a sharded database or a key group before the shard knows it.
    let units = engine.units().with_sharded(map.map(ShardMap::sharded).unwrap_or_default());
    let units = map.map(|map| units.with_groups(map.groups())).unwrap_or(units);
    let store = engine.store();
    let (view, now_ms) = (store.view(), replica.wall_ms().max(store.clock_ms()));
    let key_counts = |db| {
        let KeyCounts { keys, expires, .. } = KeyCounts::estimate(&view, Db(db), now_ms);
        (keys, expires)
    };
    let others = map.into_iter().flat_map(ShardMap::owned).filter(|it| it.shard != replica.shard());
    let leaving = others.flat_map(|owned| {
        let held = units.runs().filter(|(_, state)| *state != UnitState::Unowned);
        held.filter_map(|(run, _)| run.intersection(owned.run))
    });
    let leaving: Vec<UnitRange> = leaving.collect();
    let missing = |map: &ShardMap| {
        let assigned = map.owned().iter().filter(|owned| owned.shard == replica.shard());
        let absent = assigned.flat_map(|owned| {
            let runs = units
                .runs()
                .filter(|(_, state)| matches!(state, UnitState::Unowned | UnitState::Importing(_)));
            runs.map(|(run, _)| u64::from(run.overlap(owned.run)))
        });
        absent.sum::<u64>()
    };
    let served =
        units.runs().filter(|(_, state)| matches!(state, UnitState::Owned | UnitState::Paused));
    let served: Vec<UnitRange> = served.map(|(run, _)| run).collect();
    let slots = served.iter().copied().map(slots_in).sum();
    let (others, snapshots) = (view.totals(), store.snapshots().unwrap_or_default());
    let sharded = map.into_iter().flat_map(|map| map.sharded().all());
    let largest_slot = |db| view.if_resident(|| view.largest_slot_bytes(Db(db)));
    let content_of = |it: &Snapshot| Some(store.pin_snapshot(&it.name).ok()??.view().total_bytes());
    ShardStatus {
        voters: voters.collect(),
        members: members.iter().map(|member| member.node).collect(),
        is_changing,
        is_quorum_lost: replica.raft.has_lost_quorum(),
        bytes: store.content_bytes(),
        database_bytes: (0..Db::CLASSIC).map(|db| view.bytes_with_derived(Db(db))).collect(),
        whole_databases: (0..Db::CLASSIC)
            .filter(|db| is_shardable(store, Db(*db)).is_ok_and(|it| !it))
            .collect(),
        largest_named_bytes: engine.largest_family_bytes(),
        largest_slot_bytes: sharded.filter_map(largest_slot).max().unwrap_or(0),
        rollback_bytes: snapshots
            .iter()
            .max_by_key(|it| it.live_bytes)
            .and_then(content_of)
            .unwrap_or(0),
        limit_bytes: replica.attainable_bytes().unwrap_or(store.limit_bytes()),
        keys: (0..Db::CLASSIC).map(key_counts).chain([(others.keys, others.expires)]).collect(),
        mean_ttls_ms: Vec::new(),
        leaving: leaving.iter().map(|run| u64::from(run.count())).sum(),
        leaving_grouped: leaving
            .iter()
            .filter(|run| run.first.is_grouped())
            .map(|run| u64::from(run.count()))
            .sum(),
        leaving_bytes: leaving.iter().map(|run| engine.bytes_in_units(*run)).sum(),
        blocked: replica.memory().and_then(|memory| memory.migration_obstacle.lock().clone()),
        missing: map.map_or(0, missing),
        slots,
        served_databases: served.iter().map(|run| u64::from(run.first.series())).collect(),
        revision: map.map_or(0, |map| map.revision),
        snapshots: snapshots.len() as u64,
        is_held: engine.is_held(),
        operation: engine.fence().map_or(0, |fence| fence.id()),
        awaited_shards: replica.transactions.blockers().iter().map(|shard| shard.0).collect(),
    }
}

/// Counts the base units in a range that are hash slots.
pub(super) fn slots_in(run: UnitRange) -> u64 {
    run.overlap(UnitRange::SLOTS).into()
}

/// The latest status of each node, including this one, with the time of the request.
#[derive(Debug, Default)]
pub struct NodeStatuses {
    nodes: Mutex<BTreeMap<NodeId, (Instant, NodeStatus)>>,
    /// Each shard's last report from a leader with a quorum, retained after that leader is gone.
    last_leader_reports: Mutex<BTreeMap<ShardId, (Instant, ShardStatus)>>,
}

impl NodeStatuses {
    /// Returns all reports with their request times.
    pub fn all(&self) -> BTreeMap<NodeId, (Instant, NodeStatus)> {
        self.nodes.lock().clone()
    }

    /// Concatenates a part of each report.
    pub fn collect<T>(&self, part: impl Fn(&NodeStatus) -> Vec<T>) -> Vec<T> {
        self.nodes.lock().values().flat_map(|(_, status)| part(status)).collect()
    }

    /// Applies `part` to a node's latest report and its request time.
    pub fn with_report<T>(
        &self,
        node: NodeId,
        part: impl FnOnce(Instant, &NodeStatus) -> T,
    ) -> Option<T> {
        self.nodes.lock().get(&node).map(|(requested_at, status)| part(*requested_at, status))
    }

    /// Returns a shard's most recently reported leader and status.
    pub fn shard_status(&self, shard: ShardId) -> Option<(NodeId, ShardStatus)> {
        let known = self.nodes.lock();
        let newest = known.iter().filter(|(_, (_, status))| status.leads.contains_key(&shard));
        let (node, (_, status)) = newest.max_by_key(|(_, (reported_at, _))| *reported_at)?;
        Some((*node, status.leads[&shard].clone()))
    }

    /// Returns each shard's best report: from a leader with a quorum if any, else the newest. A
    /// report older than `old` counts as having no quorum.
    pub fn shard_statuses(&self, now: Instant, old: Duration) -> BTreeMap<ShardId, ShardStatus> {
        let known = self.nodes.lock();
        let mut words = Vec::new();
        for (reported_at, status) in known.values() {
            let is_old = now - *reported_at >= old;
            for (shard, led) in &status.leads {
                let is_quorum_lost = led.is_quorum_lost || is_old;
                words.push((
                    (!is_quorum_lost, *reported_at),
                    *shard,
                    ShardStatus { is_quorum_lost, ..led.clone() },
                ));
            }
        }
        words.sort_by_key(|(rank, ..)| *rank);
        let mut best = BTreeMap::new();
        best.extend(words.into_iter().map(|(_, shard, led)| (shard, led)));
        best
    }

    /// Whether all leaders of `shard`, in reports requested at `since` or later, have removed
    /// `node` as the map at `revision` requires.
    pub fn have_removed(
        &self,
        node: NodeId,
        shard: ShardId,
        revision: u64,
        since: Instant,
    ) -> bool {
        let known = self.nodes.lock();
        let newer = known.iter().filter(|(_, (requested_at, _))| *requested_at >= since);
        let mut leaders =
            newer.filter_map(|(by, (_, status))| Some((*by, status.leads.get(&shard)?)));
        let has_removed =
            |(by, led): (NodeId, &ShardStatus)| by != node && led.has_removed(node, revision);
        leaders.next().is_some_and(has_removed) && leaders.all(has_removed)
    }

    /// Records a status that was requested at `requested_at`.
    pub fn record(&self, node: NodeId, status: NodeStatus, requested_at: Instant) {
        let mut nodes = self.nodes.lock();
        // Surveys can overlap.
        if nodes.get(&node).is_some_and(|(newest, _)| *newest > requested_at) {
            return;
        }
        let mut last_leader_reports = self.last_leader_reports.lock();
        for (shard, led) in status.leads.iter().filter(|(_, led)| !led.is_quorum_lost) {
            if last_leader_reports.get(shard).is_none_or(|(newest, _)| *newest <= requested_at) {
                last_leader_reports.insert(*shard, (requested_at, led.clone()));
            }
        }
        nodes.insert(node, (requested_at, status));
    }

    /// Returns the time and contents of a shard's last report from a leader with a quorum.
    pub fn last_quorum_status(&self, shard: ShardId) -> Option<(Instant, ShardStatus)> {
        self.last_leader_reports.lock().get(&shard).cloned()
    }

    /// Polls `nodes`, and forgets former members.
    pub async fn ask(&self, transport: &SharedTransport, nodes: &[NodeId], now: Instant) {
        self.nodes.lock().retain(|node, _| nodes.contains(node) || *node == transport.node());
        let others = nodes.iter().filter(|node| **node != transport.node());
        let calls = others.map(|node| async move {
            if let Some(status) = ask(transport, *node).await {
                self.record(*node, status, now);
            }
        });
        join_all(calls).await;
    }
}

async fn ask(transport: &SharedTransport, node: NodeId) -> Option<NodeStatus> {
    let request = Request::Forward(PeerRequest::NodeStatus.into());
    let (class, shard, deadline) = (Class::Replication, ShardId::FIRST, REQUEST_TIMEOUT);
    match transport.call(Call { to: node, class, shard, request, deadline }).await {
        Ok(Reply::Forward(Forwarded::Done { flags, payload, .. })) if flags & STANDING != 0 => {
            NodeStatus::decode(&payload)
        }
        _ => None,
    }
}

/// Encodes a status as a reply.
pub fn answer(status: &NodeStatus) -> Reply {
    Reply::Forward(Forwarded::Done { count: 0, flags: STANDING, payload: status.encode() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_a_member_until_its_removal_commits() {
        let led = |members: &[u64], is_changing, revision| {
            let members = members.iter().copied().map(NodeId).collect();
            ShardStatus { members, is_changing, revision, ..ShardStatus::default() }
                .has_removed(NodeId(1), 5)
        };
        assert!(led(&[2], false, 5));
        assert!(!led(&[2], true, 5), "its vote may be needed to agree that it goes");
        assert!(!led(&[1, 2], false, 5));
        assert!(!led(&[2], false, 4), "it may have been taken in since");
    }

    #[test]
    fn only_a_fresh_report_allows_replica_removal() {
        let (own, shard) = (NodeId(1), ShardId(2));
        let (statuses, requested_at) = (NodeStatuses::default(), Instant::from_nanos(0));
        let later = requested_at + Duration::from_millis(1);
        let leads = |members: &[u64]| {
            let members = members.iter().copied().map(NodeId).collect();
            let led = ShardStatus { members, revision: 5, ..ShardStatus::default() };
            NodeStatus { leads: [(shard, led)].into(), ..NodeStatus::default() }
        };
        let has_removed = |since| statuses.have_removed(own, shard, 5, since);
        assert!(!has_removed(requested_at), "nobody has said anything");
        statuses.record(NodeId(2), leads(&[2]), requested_at);
        assert!(has_removed(requested_at));
        assert!(!has_removed(later), "it may have been taken in since");
        statuses.record(NodeId(3), leads(&[1, 3]), later);
        assert!(!has_removed(requested_at), "another leads, and has taken it in");
        statuses.record(NodeId(3), NodeStatus::default(), later);
        assert!(has_removed(requested_at));
        statuses.record(own, leads(&[2]), later);
        assert!(!has_removed(requested_at), "it leads itself");
    }

    #[test]
    fn a_status_does_not_wait_for_a_slow_write() {
        let dir = tempfile::tempdir().expect("a directory");
        let status = cairn_replica::replica::testing::beside_a_slow_write(dir.path(), |replica| {
            NodeStatus::of(&Shards::one(Arc::clone(replica)), &Settings::default(), Vec::new())
        });
        assert_eq!(status.map(|it| it.leads.len()), Some(1));
    }

    #[test]
    fn a_status_round_trips() {
        let led = ShardStatus {
            database_bytes: vec![7, 8],
            whole_databases: vec![0, 3],
            largest_named_bytes: 12,
            largest_slot_bytes: 11,
            rollback_bytes: 9,
            voters: vec![NodeId(1), NodeId(u64::MAX >> 1)],
            members: vec![NodeId(1)],
            is_changing: true,
            is_quorum_lost: true,
            bytes: 5,
            limit_bytes: 10,
            leaving_bytes: 11,
            blocked: Some("full".to_owned()),
            keys: vec![(3, 1), (0, 0)],
            mean_ttls_ms: vec![70],
            leaving: 7,
            leaving_grouped: 3,
            missing: 6,
            slots: 9,
            served_databases: ShardedDatabases::from_bits(6),
            revision: 4,
            snapshots: 2,
            is_held: true,
            operation: 4,
            awaited_shards: vec![3],
        };
        let status = NodeStatus {
            capacity_bytes: 100,
            used_bytes: 50,
            replicas: 3,
            zone: "a \"quoted\" one".to_owned(),
            prefers_follower: true,
            direct: "db.example:7379".to_owned(),
            port: 6379,
            sentinel: ":26379".to_owned(),
            leads: [(ShardId(2), led)].into(),
            healthy: vec![ShardId(0), ShardId(2)],
            has_password: true,
            cross_slot: vec![(1, "RENAME".to_owned())],
            proposals: vec![Proposal::decode("1 613a2a 613a62").expect("valid")],
        };
        assert_eq!(NodeStatus::decode(&status.encode()), Some(status));
        assert_eq!(NodeStatus::decode(b"{}"), Some(NodeStatus::default()));
        assert_eq!(NodeStatus::decode(b"no json"), None);
    }
}
