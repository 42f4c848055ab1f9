//! The coordinator: the first shard's leader, and the only writer of the shard map.
//!
//! Each change is a compare-and-swap on the map's revision (`_SHARDMAP`). The map records all
//! started and completed work, so a new coordinator resumes where the last one stopped.

use std::time::Duration;

use cairn_engine::{encode_shard_map, read_shard_map};
use cairn_protocol::cluster::forward::{ORDER, PeerRequest};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{SHARDS_MAX, ShardMap};

use super::ShardManager;
use super::node_status::NodeStatus;
use super::operation::{Failure, OperationRequest};
use super::plan::{self, ClusterView};
use crate::cluster::placement::{Action, Node, NodeState, place, step};
use crate::ops::backoff::Backoff;
use crate::routing::shard_client::ShardClient;
use crate::shard::batch::Submission;
use crate::shard::replica::{GroupMember, Role};
use crate::transport::{Call, CallError, Class};

/// Interval between planning passes.
const PLAN_INTERVAL: Duration = Duration::from_millis(100);
/// A status report of this age is ignored.
const STATUS_MAX_AGE: Duration = Duration::from_secs(3);
/// Changes stop waiting for a node after this much silence, which covers most restarts.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// How long placement waits for status reports from all nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long placement must keep proposing an action before it is started.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// Shard sizes are rounded to multiples of `smallest node's memory / GRANULARITY_DIVISOR` before
/// they are compared.
pub(super) const GRANULARITY_DIVISOR: u64 = 64;
/// Timeout of an admin command, which only waits for a commit.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

/// An operator's command to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Reshard to this number of shards.
    Shards(usize),
    /// Set the replication factor.
    Replicas(u16),
    /// Start (true) or cancel (false) draining a node.
    Drain(NodeId, bool),
    /// Move a shard's replica from the first node to the second.
    Move(ShardId, NodeId, NodeId),
    /// Transfer leadership of the first shard.
    TransferLeadership,
    /// Remove a member that no shard needs.
    Remove(NodeId),
}

impl AdminCommand {
    /// Returns the wire form sent to the coordinator.
    pub fn encode(&self) -> String {
        match self {
            AdminCommand::Shards(count) => format!("shards {count}"),
            AdminCommand::Replicas(count) => format!("replicas {count}"),
            AdminCommand::Drain(node, true) => format!("drain {node}"),
            AdminCommand::Drain(node, false) => format!("undrain {node}"),
            AdminCommand::Move(shard, from, to) => format!("move {shard} {from} {to}"),
            AdminCommand::TransferLeadership => "hand-over".to_owned(),
            AdminCommand::Remove(node) => format!("remove {node}"),
        }
    }

    fn decode(text: &str) -> Option<AdminCommand> {
        let words: Vec<&str> = text.split(' ').collect();
        let node = |word: &str| word.parse().ok().map(NodeId);
        Some(match words[..] {
            ["shards", count] => AdminCommand::Shards(count.parse().ok()?),
            ["replicas", count] => AdminCommand::Replicas(count.parse().ok()?),
            ["drain", id] => AdminCommand::Drain(node(id)?, true),
            ["undrain", id] => AdminCommand::Drain(node(id)?, false),
            ["move", shard, from, to] => {
                AdminCommand::Move(ShardId(shard.parse().ok()?), node(from)?, node(to)?)
            }
            ["hand-over"] => AdminCommand::TransferLeadership,
            ["remove", id] => AdminCommand::Remove(node(id)?),
            _ => return None,
        })
    }
}

impl ShardManager {
    /// Runs the planning loop whenever this node is the coordinator.
    pub(super) async fn run_coordinator(&self) {
        loop {
            if self.settings.shards < 2 {
                self.shards.wait_until_sharded().await;
            }
            self.sleep(PLAN_INTERVAL).await;
            if !self.is_coordinator() {
                continue;
            }
            if !self.shards.is_sharded() {
                self.create_initial_shards().await;
                continue;
            }
            let _guard = self.map_lock.lock().await;
            let Some(known) = self.stored_map() else { continue };
            let mut map = known.clone();
            let lines = self.advance_map(&mut map);
            if map == known {
                continue;
            }
            match self.commit_map(map).await {
                Ok(()) => lines.iter().for_each(|line| tracing::warn!("{line}")),
                Err(why) => tracing::debug!("the shard map was not updated: {why}"),
            }
        }
    }

    async fn create_initial_shards(&self) {
        let first = self.shards.first().replica();
        let is_empty = || {
            let engine = first.read();
            let view = engine.store().view();
            view.all_keys() == 0 && view.database_from(0).is_ok_and(|first| first.is_none())
        };
        if self.settings.shards > 1
            && first.supports(Rule::Sharding)
            // `--shards` applies to a new cluster even if a client has already written to it.
            && (self.settings.is_new || is_empty())
            && let Err(why) = self.execute_admin(AdminCommand::Shards(self.settings.shards)).await
        {
            tracing::warn!("--shards {}: {why}", self.settings.shards);
            self.sleep(STATUS_MAX_AGE).await;
        }
    }

    /// Returns the map stored in the local replica of the first shard.
    pub(super) fn stored_map(&self) -> Option<ShardMap> {
        read_shard_map(&self.shards.first().replica().read().store().view())
    }

    /// Commits `map`, which must derive from the latest revision.
    pub(super) async fn commit_map(&self, mut map: ShardMap) -> Result<(), String> {
        map.revision += 1;
        let mut submission = Submission::new();
        let mut client = ShardClient::new(self.shards.first(), 0, &self.stats, &mut submission);
        let spec = CommandId::InternalShardMap.spec();
        client.batch().push_encoded(spec, |out| encode_shard_map(out, &map));
        client.run().await;
        let mut reply = Vec::new();
        client.batch().take_replies(&mut reply);
        match &reply[..] {
            b":1\r\n" => {
                self.follow_map();
                Ok(())
            }
            b":0\r\n" => {
                Err("this node is no longer the cluster's coordinator: try again".to_owned())
            }
            b"" => {
                Err("the first shard has not answered: the change may have been made".to_owned())
            }
            other => {
                Err(String::from_utf8_lossy(other).trim_start_matches('-').trim_end().to_owned())
            }
        }
    }

    /// Records completed changes and starts new ones. Returns a log message for each rollback.
    fn advance_map(&self, map: &mut ShardMap) -> Vec<String> {
        let seen = self.cluster_view(map);
        plan::record_progress(map, &seen);
        if self.peers.is_none() || !self.has_all_statuses() {
            return Vec::new();
        }
        let lines = plan::roll_back_blocked(map, &seen);
        for action in self.debounce(step(&seen.placement_state(map))) {
            plan::apply_action(map, &seen, action);
        }
        lines
    }

    /// Returns the actions that placement has kept proposing for [`DEBOUNCE`]. Under writes,
    /// reports taken at different times can briefly show a false imbalance.
    fn debounce(&self, actions: Vec<Action>) -> Vec<Action> {
        let goal = |action: &Action| match action {
            Action::Move { to, .. } => *to,
            Action::Lead { to, .. } => Some(*to),
        };
        let (now, mut due) = (self.now(), self.due.lock());
        due.retain(|to, _| actions.iter().any(|action| goal(action) == *to));
        let is_steady = |action: &Action| {
            let since = due.entry(goal(action)).or_insert(now);
            now - *since >= DEBOUNCE
        };
        actions.into_iter().filter(is_steady).collect()
    }

    /// Whether every node has a fresh report or has been down for a while. Otherwise a new
    /// coordinator would see healthy nodes as absent.
    fn has_all_statuses(&self) -> bool {
        let (now, statuses) = (self.now(), self.statuses.all());
        self.shards.first().replica().members().iter().all(|member| {
            let report = statuses.get(&member.node);
            let is_new = report.is_some_and(|(at, _)| now - *at < STATUS_MAX_AGE);
            let is_unreachable =
                member.missing_ms.is_some_and(|ms| ms >= STATUS_MAX_AGE.as_millis() as u64);
            member.is_reachable() && is_new || is_unreachable && !member.is_reachable()
        })
    }

    /// Waits for all status reports. Shards placed while other nodes are briefly silent would all
    /// land on this node.
    async fn await_all_statuses(&self) -> Result<(), String> {
        let start = self.now();
        let mut backoff = Backoff::slow();
        while self.peers.is_some() && !self.has_all_statuses() {
            if self.now() - start > STATUS_TIMEOUT {
                return Err("some nodes have not reported their status recently: try again once \
                            CAIRN.CLUSTER STATUS shows all running nodes"
                    .to_owned());
            }
            self.sleep(backoff.next_delay()).await;
            self.refresh_statuses().await;
        }
        Ok(())
    }

    /// Returns this node's current view of the cluster.
    fn cluster_view(&self, map: &ShardMap) -> ClusterView {
        let now = self.now();
        self.statuses.record(self.shards.node(), self.node_status(), now);
        let statuses = self.statuses.all();
        let members = self.shards.first().replica().members();
        let node = |member: &GroupMember| {
            let report = statuses.get(&member.node);
            let is_new = report.is_some_and(|(at, _)| now - *at < STATUS_MAX_AGE);
            let status = report.map_or_else(NodeStatus::default, |(_, status)| status.clone());
            let state = match () {
                () if member.is_gone() => NodeState::Lost,
                () if map.draining.contains(&member.node) => NodeState::Draining,
                () if member.is_reachable() && is_new => NodeState::Up,
                () => NodeState::Unreachable,
            };
            let NodeStatus { capacity_bytes, zone, .. } = status;
            (member.node, Node { capacity_bytes, zone, state })
        };
        let is_silent = |member: &&GroupMember| {
            !member.is_reachable() && member.missing_ms >= Some(LOST_AFTER.as_millis() as u64)
        };
        let capacities = statuses.values().map(|(_, status)| status.capacity_bytes);
        ClusterView {
            nodes: members.iter().map(node).collect(),
            silent: members.iter().filter(is_silent).map(|member| member.node).collect(),
            led: self.statuses.shard_statuses(now, STATUS_MAX_AGE),
            granularity_bytes: capacities.min().unwrap_or_default() / GRANULARITY_DIVISOR,
        }
    }

    /// Executes an admin command, or forwards it to the coordinator. Returns a one-line result.
    ///
    /// # Errors
    /// The command is rejected, or its outcome is unknown.
    pub async fn submit_admin(&self, command: AdminCommand) -> Result<String, String> {
        let start = self.now();
        let mut backoff = Backoff::request();
        while self.now() - start < ADMIN_TIMEOUT {
            let first = self.shards.first().replica();
            let leader = match first.raft.role() {
                Role::Leader if first.is_in_term() => return self.execute_admin(command).await,
                Role::Leader => None,
                Role::Follower(leader) => leader,
            };
            if let Some(to) = leader {
                match self.send_admin(to, command.encode(), ADMIN_TIMEOUT).await {
                    Ok(Some(answer)) => return answer,
                    Err(error) if error.may_be_executed() => {
                        return Err(format!(
                            "{error}: the change may still have been applied, so check before you \
                             try again"
                        ));
                    }
                    _ => {}
                }
            }
            self.sleep(backoff.next_delay()).await;
        }
        Err("the cluster has no leader: a majority of its nodes cannot be reached".to_owned())
    }

    /// Sends an encoded command to the coordinator and returns its answer, if any.
    pub(super) async fn send_admin(
        &self,
        to: NodeId,
        text: String,
        deadline: Duration,
    ) -> Result<Option<Result<String, String>>, CallError> {
        let Some((transport, _)) = &self.peers else { return Ok(None) };
        let request = Request::Forward(PeerRequest::Admin(text.into()).into());
        let (class, shard) = (Class::Replication, ShardId::FIRST);
        Ok(match transport.call(Call { to, class, shard, request, deadline }).await? {
            Reply::Forward(Forwarded::Done { count, flags, payload }) if flags & ORDER != 0 => {
                let text = String::from_utf8_lossy(&payload).into_owned();
                Some(if count == 0 { Ok(text) } else { Err(text) })
            }
            Reply::Forward(Forwarded::Done { .. }) => {
                Some(Err(format!("node {to} has not been upgraded yet")))
            }
            _ => None,
        })
    }

    /// Executes a forwarded command. Returns `None` if this node is not the coordinator.
    pub async fn serve_admin(&self, text: &[u8]) -> Option<Reply> {
        if !self.is_coordinator() {
            return None;
        }
        let text = std::str::from_utf8(text).unwrap_or_default();
        let done = if let Some(command) = AdminCommand::decode(text) {
            self.execute_admin(command).await
        } else if let Some(request) = OperationRequest::decode(text) {
            match self.coordinate(&request).await {
                Ok(()) => Ok("OK".to_owned()),
                Err(Failure::Deposed) if request.can_be_retried() => return None,
                Err(failure) => Err(failure.into_text()),
            }
        } else {
            Err("the node that steers is of a build that does not know this".to_owned())
        };
        let (count, text) = done.map_or_else(|text| (1, text), |text| (0, text));
        Some(Reply::Forward(Forwarded::Done { count, flags: ORDER, payload: text.into() }))
    }

    async fn execute_admin(&self, command: AdminCommand) -> Result<String, String> {
        // Take the operation lock, so that no shards are added during a cluster-wide snapshot.
        let _idle = match command {
            AdminCommand::Shards(_) => {
                Some(self.lock_operations().await.map_err(Failure::into_text)?)
            }
            _ => None,
        };
        let _guard = self.map_lock.lock().await;
        self.refresh_statuses().await;
        if matches!(command, AdminCommand::Shards(_)) {
            self.await_all_statuses().await?;
        }
        let known = self.stored_map();
        let mut map = known.unwrap_or_else(|| ShardMap::unsharded(self.settings.replicas));
        let done = match command {
            AdminCommand::TransferLeadership => return self.transfer_leadership().await,
            AdminCommand::Remove(node) => return self.remove_checked(node).await,
            AdminCommand::Shards(count) => self.reshard(&mut map, count),
            _ if map.shards.is_empty() => {
                Err("the data is in one shard, replicated on every node: reshard it first with \
                     CAIRN.CLUSTER SHARDS"
                    .to_owned())
            }
            AdminCommand::Replicas(0) => Err("a shard needs at least one replica".to_owned()),
            AdminCommand::Replicas(count) => {
                map.replicas = count;
                Ok(format!("replication factor set to {count}, capped at the number of nodes"))
            }
            AdminCommand::Drain(node, is_draining) => self.drain(&mut map, node, is_draining),
            AdminCommand::Move(shard, from, to) => self.move_replica(&mut map, shard, from, to),
        }?;
        self.commit_map(map).await.map(|()| done)
    }

    async fn transfer_leadership(&self) -> Result<String, String> {
        match self.switch_over().await {
            true => Ok("another node is the leader".to_owned()),
            false => Err("no other node took over: see CAIRN.RAFT STATUS".to_owned()),
        }
    }

    fn reshard(&self, map: &mut ShardMap, count: usize) -> Result<String, String> {
        let existing = map.shards.len();
        let first = self.shards.first().replica();
        if count <= existing || count < 2 {
            return Err(match existing {
                0 => "the data is already in one shard: give 2 or more".to_owned(),
                _ => format!("there are {existing} shards, and the count can only be increased"),
            });
        }
        if count > SHARDS_MAX {
            return Err(format!("there can be {SHARDS_MAX} shards at most"));
        }
        if !first.supports(Rule::Sharding) {
            return Err("other nodes have not been upgraded yet".to_owned());
        }
        let has_some = |shard: &ShardId| {
            self.statuses.shard_status(*shard).is_some_and(|(_, led)| led.snapshots > 0)
        };
        let first_has_none = first.read().store().snapshots().is_ok_and(|all| all.is_empty());
        if !first_has_none || map.shards.keys().any(has_some) {
            return Err(
                "there are snapshots, which block key migration: drop them first".to_owned()
            );
        }
        let placements = match self.peers {
            None => vec![vec![self.shards.node()]; count - existing],
            Some(_) => place(&self.cluster_view(map).placement_state(map), count - existing),
        };
        if placements.iter().any(Vec::is_empty) {
            return Err("no node is available to host a shard".to_owned());
        }
        plan::add_shards(map, placements);
        Ok(format!("resharding to {count} shards"))
    }

    fn drain(&self, map: &mut ShardMap, node: NodeId, is_draining: bool) -> Result<String, String> {
        let members = self.shards.first().replica().members();
        if !members.iter().any(|member| member.node == node) {
            return Err(format!("there is no node {node}"));
        }
        if !is_draining {
            return match map.draining.remove(&node) {
                true => Ok(format!("node {node} accepts replicas again")),
                false => Err(format!("node {node} is not being drained")),
            };
        }
        let remains =
            |member: &&GroupMember| member.node != node && !map.draining.contains(&member.node);
        let left = members.iter().filter(remains).count();
        let max_replicas = map.shards.values().map(|placed| placed.nodes.len()).max().unwrap_or(0);
        if left < max_replicas.min(usize::from(map.replicas)) {
            return Err(format!(
                "{left} nodes would be left for {max_replicas} replicas of each shard: add a node first, or have \
                 fewer replicas with CAIRN.CLUSTER REPLICAS"
            ));
        }
        map.draining.insert(node);
        Ok(format!("node {node} is being drained"))
    }

    fn move_replica(
        &self,
        map: &mut ShardMap,
        shard: ShardId,
        from: NodeId,
        to: NodeId,
    ) -> Result<String, String> {
        let situation = self.cluster_view(map).placement_state(map);
        let placed = map.shards.get_mut(&shard);
        let placed = placed.ok_or_else(|| format!("there is no shard {shard}"))?;
        if !placed.nodes.contains(&from) {
            return Err(format!("node {from} has no replica of shard {shard}"));
        }
        if placed.nodes.contains(&to) {
            return Err(format!("node {to} has a replica of shard {shard} already"));
        }
        if situation.nodes.get(&to).is_none_or(|node| node.state != NodeState::Up) {
            return Err(format!("node {to} is unavailable, or is being drained"));
        }
        if situation.shards.get(&shard).is_some_and(|replicas| replicas.is_changing) {
            return Err(format!("the replicas of shard {shard} are changing already: try again"));
        }
        plan::exchange(placed, Some(from), Some(to));
        Ok(format!("moving a replica of shard {shard} from node {from} to node {to}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_commands_round_trip() {
        for command in [
            AdminCommand::Shards(16),
            AdminCommand::Replicas(2),
            AdminCommand::Drain(NodeId(u64::MAX), true),
            AdminCommand::Drain(NodeId(5), false),
            AdminCommand::Move(ShardId(3), NodeId(1), NodeId(2)),
        ] {
            assert_eq!(AdminCommand::decode(&command.encode()), Some(command));
        }
        assert_eq!(AdminCommand::decode("dance"), None);
        assert_eq!(AdminCommand::decode("shards -1"), None);
    }
}
