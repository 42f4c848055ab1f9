//! Shard health for two probes. *Readiness* covers this node's replicas; a leaderless shard counts
//! against no node, or it would empty a load balancer. *Safe to stop* covers all shards, and
//! [`safe_to_stop`] decides it from a survey of the nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::ShardMap;
use cairn_raft::runtime::Instant;
use cairn_replica::replica::{Replica, Unready};
use parking_lot::Mutex;

use super::ShardManager;
use super::coordinator::GRANULARITY_DIVISOR;
use super::node_status::ShardStatus;
use super::plan::{ClusterView, empty_shards};
use super::safe_to_stop::{self, Group};
use super::topology::LIVENESS_TIMEOUT;
use crate::artifacts::Artifacts;
use crate::membership::placement::{Node, NodeState, next_target};

/// A report this recent proves that the leader was alive after a lagging follower lost contact.
const RECENT: Duration = Duration::from_millis(700);
/// A shard without a leader for this long is unavailable. Covers an election, even after a restart.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(4);

/// The state of a node's health checks.
#[derive(Default)]
pub(super) struct Health {
    artifacts: OnceLock<Arc<Artifacts>>,
    /// When this node first polled its peers.
    first_survey: OnceLock<Instant>,
    /// Whether the shard table is at least as recent as the first shard's replica was when it
    /// became ready.
    has_map: AtomicBool,
    /// Whether this node has had all its replicas at some point since startup. Replicas assigned
    /// later do not make it unready, because a repair or drain assigns some to every node at once.
    was_complete: AtomicBool,
    /// Whether this node has been ready at some point since startup.
    was_ready: AtomicBool,
    /// The shards whose local replica has ever been healthy. A new replica lags briefly after
    /// becoming a voter.
    were_healthy: Mutex<BTreeSet<ShardId>>,
    is_stopping: AtomicBool,
}

impl ShardManager {
    /// Makes replicas count as unready while their artifact files are missing.
    pub fn watch_artifacts(&self, artifacts: &Arc<Artifacts>) {
        self.health.artifacts.get_or_init(|| Arc::clone(artifacts));
    }

    /// Makes this node report no healthy replicas.
    pub fn mark_stopping(&self) {
        self.health.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns why this node's replicas are not ready for traffic, if so.
    pub fn unready(&self) -> Option<Unready> {
        // A replica may be added or promoted between the first two checks, and escape both.
        let why = self.unready_replicas().or_else(|| self.missing_replica());
        let was_ready = self.health.was_ready.load(Ordering::Relaxed);
        let why = why.or_else(|| if was_ready { None } else { self.unready_replicas() });
        self.health.was_ready.fetch_or(why.is_none(), Ordering::Relaxed);
        why
    }

    fn unready_replicas(&self) -> Option<Unready> {
        let routers = self.shards.local();
        let counted = routers.iter().map(|router| router.replica()).filter_map(|replica| {
            self.unready_replica(replica).filter(|why| self.counts_against_node(replica, why))
        });
        // A transient reason must not hide a persistent one.
        counted.min_by_key(|why| *why == Unready::Behind)
    }

    /// Whether a replica's problem should make this node unready. False if the shard has no healthy
    /// leader: that affects all its replicas, and would take all their nodes out of service.
    pub fn is_at_fault(&self, replica: &Replica) -> bool {
        let shard = replica.shard();
        let is_leader_unhealthy = || {
            let (leader, _) = self.statuses.shard_status(shard)?;
            self.statuses.with_report(leader, |_, status| !status.healthy.contains(&shard))
        };
        self.has_leader(replica) && (replica.leads() || is_leader_unhealthy() != Some(true))
    }

    /// Whether the replica's shard has, or very recently had, a leader.
    fn has_leader(&self, replica: &Replica) -> bool {
        match replica.leads() {
            true => !replica.raft.has_lost_quorum(),
            false => replica.status().hears_leader() || !self.is_unavailable(replica.shard()),
        }
    }

    /// Polls all nodes and returns why this node is unsafe to stop, or `None` if it is safe.
    pub async fn why_unsafe_to_stop(&self) -> Option<String> {
        let since = self.survey().await;
        self.check_stop(&self.groups(since))
    }

    pub(super) fn check_stop(&self, groups: &[Group]) -> Option<String> {
        // A removed node gets no more updates from the cluster.
        let has_left =
            self.shards.first().replica().raft.is_removed() && self.shards.local().len() == 1;
        if has_left { None } else { safe_to_stop::why_unsafe_to_stop(groups, self.shards.node()) }
    }

    /// Polls all nodes and returns the start time. A node with an older report did not respond.
    pub(super) async fn survey(&self) -> Instant {
        let start = self.now();
        self.refresh_statuses().await;
        start
    }

    /// Returns when this node first polled its peers.
    pub(super) fn first_survey(&self) -> Option<Instant> {
        self.health.first_survey.get().copied()
    }

    /// Records a completed survey.
    pub(super) fn record_survey(&self) {
        self.health.first_survey.get_or_init(|| self.now());
        // Evaluate readiness now, in case no probe arrives before this node is assigned more
        // replicas.
        if self.shards.is_sharded() && !self.health.was_complete.load(Ordering::Relaxed) {
            self.unready();
        }
    }

    /// Returns the shards whose local replica is healthy.
    pub(super) fn healthy_shards(&self) -> Vec<ShardId> {
        if self.health.is_stopping.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let routers = self.shards.local();
        let replicas = routers.iter().map(|router| router.replica());
        let healthy = replicas.filter(|it| self.unready_replica(it).is_none());
        let healthy: Vec<ShardId> = healthy.map(|it| it.shard()).collect();
        let mut were_healthy = self.health.were_healthy.lock();
        were_healthy
            .retain(|shard| routers.iter().any(|router| router.replica().shard() == *shard));
        were_healthy.extend(&healthy);
        healthy
    }

    fn unready_replica(&self, replica: &Replica) -> Option<Unready> {
        replica.unready().or_else(|| self.lacks_files(replica).then_some(Unready::Behind))
    }

    fn lacks_files(&self, replica: &Replica) -> bool {
        self.health.artifacts.get().is_some_and(|artifacts| artifacts.is_behind(replica))
    }

    fn counts_against_node(&self, replica: &Replica, why: &Unready) -> bool {
        let shard = replica.shard();
        if shard == ShardId::FIRST || self.peers.is_none() {
            return true;
        }
        if replica.stop_reason().is_some() {
            return replica.members().len() == 1 || !self.is_unavailable(shard);
        }
        // The replica is joining, which `missing_replica` covers, or leaving.
        if !replica.raft.is_voter() || replica.raft.is_removed() {
            return false;
        }
        let is_recent = |(at, _)| self.now() - at < RECENT;
        let was_ready = self.health.was_ready.load(Ordering::Relaxed);
        if !was_ready && self.lacks_files(replica) && !self.is_unavailable(shard) {
            return true;
        }
        let is_newcomer = was_ready && !self.health.were_healthy.lock().contains(&shard);
        match why {
            Unready::Other(_) => self.is_at_fault(replica),
            Unready::Behind if is_newcomer && replica.raft.has_caught_up() => false,
            Unready::Behind if !replica.raft.has_caught_up() => self.has_leader(replica),
            // The replica had caught up before. Blame this node only if the leader is known to be
            // alive, so that an election does not make it unready.
            Unready::Behind => {
                replica.status().hears_leader()
                    || self.statuses.last_quorum_status(shard).is_some_and(is_recent)
            }
        }
    }

    fn is_unavailable(&self, shard: ShardId) -> bool {
        let led = self.statuses.last_quorum_status(shard).map(|(at, _)| at);
        let since = led.or_else(|| self.first_survey());
        let timeout = self.shards.first().replica().timeouts().scale(UNAVAILABLE_AFTER, 12);
        since.is_some_and(|since| self.now() - since >= timeout)
    }

    /// Returns a reason to be unready if this node has been waiting for a replica since startup.
    /// Any shard under repair counts, even if the map does not assign it here: after a disk
    /// replacement, the map lists this node's old id for a while.
    fn missing_replica(&self) -> Option<Unready> {
        if self.peers.is_none() || self.health.was_complete.load(Ordering::Relaxed) {
            return None;
        }
        if !self.shards.is_sharded() {
            let is_late =
                !self.health.has_map.load(Ordering::Relaxed) && self.stored_map().is_some();
            self.health.has_map.store(!is_late, Ordering::Relaxed);
            return is_late.then_some(Unready::Behind);
        }
        let (table, own, seen) = (self.shards.table(), self.shards.node(), self.local_view());
        let (map, empty, mut votes) = (&table.map, empty_shards(&table.map), false);
        for (shard, placed) in map.shards.iter().filter(|(shard, _)| !empty.contains(shard)) {
            if self.shards.by_id(*shard).is_some_and(|router| router.replica().raft.is_voter()) {
                votes = true;
                continue;
            }
            let is_due = |(_, led)| is_being_repaired(map, &seen, *shard, &led);
            let is_missing = placed.nodes.contains(&own)
                || self.statuses.last_quorum_status(*shard).is_none_or(is_due);
            if is_missing && !self.is_unavailable(*shard) {
                return Some(Unready::Behind);
            }
        }
        self.health.was_complete.fetch_or(votes, Ordering::Relaxed);
        None
    }

    /// Returns a cluster view for placement queries. Unlike the coordinator's view, it does not
    /// require leadership.
    pub(super) fn local_view(&self) -> ClusterView {
        let table = self.shards.table();
        let node = |node: NodeId| {
            let state = match self.is_responsive(node) {
                _ if table.map.draining.contains(&node) => NodeState::Draining,
                true => NodeState::Up,
                false => NodeState::Unreachable,
            };
            let (capacity_bytes, prefers_follower) = self
                .statuses
                .with_report(node, |_, status| (status.capacity_bytes, status.prefers_follower))
                .unwrap_or_default();
            (node, Node { capacity_bytes, zone: self.zone(node), prefers_follower, state })
        };
        let members = self.shards.first().replica().members();
        let nodes = members.iter().map(|member| node(member.node)).collect();
        let capacities = self.statuses.all().into_values().map(|(_, status)| status.capacity_bytes);
        let granularity_bytes = capacities.min().unwrap_or_default() / GRANULARITY_DIVISOR;
        let led = self.statuses.shard_statuses(self.now(), LIVENESS_TIMEOUT);
        ClusterView { nodes, led, granularity_bytes, ..ClusterView::default() }
    }

    /// Returns every shard's Raft group, starting with the first shard, based on reports requested
    /// at or after `since`.
    pub(super) fn groups(&self, since: Instant) -> Vec<Group> {
        let (table, seen, mut reports) =
            (self.shards.table(), self.local_view(), self.statuses.all());
        reports.retain(|node, (at, _)| *at >= since && seen.nodes.contains_key(node));
        let group = |shard: ShardId, placed: BTreeSet<NodeId>| {
            let healthy = reports.iter().filter(|(_, (_, status))| status.healthy.contains(&shard));
            let healthy = healthy.map(|(node, _)| *node).collect();
            let mut claims = reports.values().filter_map(|(_, status)| status.leads.get(&shard));
            let Some(led) = claims.find(|led| !led.is_quorum_lost) else {
                let last = self
                    .statuses
                    .last_quorum_status(shard)
                    .into_iter()
                    .flat_map(|(_, led)| led.voters);
                return Group {
                    shard,
                    voters: last.chain(placed).collect(),
                    healthy,
                    ..Group::default()
                };
            };
            let voters: BTreeSet<NodeId> = led.voters.iter().copied().collect();
            let is_rebuilding = led.is_changing
                || led.members.len() != voters.len()
                || voters != placed
                || is_being_repaired(&table.map, &seen, shard, led);
            Group { shard, voters, healthy, is_led: true, is_rebuilding }
        };
        let first = group(ShardId::FIRST, seen.nodes.keys().copied().collect());
        let others = table.map.shards.iter();
        let others =
            others.map(|(shard, placed)| group(*shard, placed.nodes.iter().copied().collect()));
        [first].into_iter().chain(others).collect()
    }
}

/// Whether a shard is under-replicated and a repair is in progress or possible.
fn is_being_repaired(
    map: &ShardMap,
    seen: &ClusterView,
    shard: ShardId,
    led: &ShardStatus,
) -> bool {
    let Some(placed) = map.shards.get(&shard) else { return false };
    let is_member = |node: &&NodeId| seen.nodes.contains_key(node);
    let voters = led.voters.iter().filter(is_member).count();
    if voters == led.voters.len() && voters >= seen.nodes.len().min(map.replicas.into()) {
        return false;
    }
    led.is_changing
        || placed.nodes.iter().filter(is_member).any(|node| !led.voters.contains(node))
        || next_target(&seen.placement_state(map), shard).is_some()
}
