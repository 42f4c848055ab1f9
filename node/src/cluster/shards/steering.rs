//! The coordinator: the first shard's leader, and the only writer of the shard map.
//!
//! Each change is a compare-and-swap on the map's revision (`_SHARDMAP`). The map records all
//! started and completed work, so a new coordinator resumes where the last one stopped.

use std::time::Duration;

use cairn_engine::{encode_shard_map, read_shard_map};
use cairn_protocol::cluster::forward::{Ask, ORDER};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{SHARDS_MAX, ShardMap};

use super::Keeper;
use super::operation::{Failure, OperationRequest};
use super::plan::{self, Seen};
use super::standing::Standing;
use crate::cluster::placement::{Action, Node, NodeState, place, step};
use crate::routing::client::ShardClient;
use crate::shard::batch::Submission;
use crate::shard::replica::{GroupMember, Role};
use crate::transport::{Call, CallError, Class};

/// Interval between planning passes.
const LOOK: Duration = Duration::from_millis(100);
/// A status report of this age is ignored.
const OLD: Duration = Duration::from_secs(3);
/// Changes stop waiting for a node after this much silence, which covers most restarts.
const LOST: Duration = Duration::from_secs(10);
/// How long placement waits for status reports from all nodes.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// How long an action must stay due before it starts.
const STEADY: Duration = Duration::from_secs(1);
/// Shard sizes are compared in units of the smallest node's memory divided by this.
pub(super) const GRAINS: u64 = 64;
/// Timeout of an admin command, which only waits for a commit.
pub const ORDER_WITHIN: Duration = Duration::from_secs(10);

/// An operator's command to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Reshard to this number of shards.
    Shards(usize),
    /// Set the replication factor.
    Replicas(u16),
    /// Start (true) or cancel (false) draining a node.
    Drain(NodeId, bool),
    /// Move a shard's replica from the first node to the second.
    Move(ShardId, NodeId, NodeId),
    /// Transfer leadership of the first shard.
    HandOver,
    /// Remove a member that no shard needs.
    Remove(NodeId),
}

impl Order {
    /// Returns the wire form sent to the coordinator.
    pub fn encode(&self) -> String {
        match self {
            Order::Shards(count) => format!("shards {count}"),
            Order::Replicas(count) => format!("replicas {count}"),
            Order::Drain(node, true) => format!("drain {node}"),
            Order::Drain(node, false) => format!("undrain {node}"),
            Order::Move(shard, from, to) => format!("move {shard} {from} {to}"),
            Order::HandOver => "hand-over".to_owned(),
            Order::Remove(node) => format!("remove {node}"),
        }
    }

    fn decode(text: &str) -> Option<Order> {
        let words: Vec<&str> = text.split(' ').collect();
        let node = |word: &str| word.parse().ok().map(NodeId);
        Some(match words[..] {
            ["shards", count] => Order::Shards(count.parse().ok()?),
            ["replicas", count] => Order::Replicas(count.parse().ok()?),
            ["drain", id] => Order::Drain(node(id)?, true),
            ["undrain", id] => Order::Drain(node(id)?, false),
            ["move", shard, from, to] => {
                Order::Move(ShardId(shard.parse().ok()?), node(from)?, node(to)?)
            }
            ["hand-over"] => Order::HandOver,
            ["remove", id] => Order::Remove(node(id)?),
            _ => return None,
        })
    }
}

impl Keeper {
    /// Runs the planning loop whenever this node is the coordinator.
    pub(super) async fn steer(&self) {
        loop {
            if self.settings.shards < 2 {
                self.shards.are_spread().await;
            }
            self.rest(LOOK).await;
            if !self.steers() {
                continue;
            }
            if !self.shards.is_spread() {
                self.spread_at_birth().await;
                continue;
            }
            let _alone = self.steering.lock().await;
            let Some(known) = self.kept_map() else { continue };
            let mut map = known.clone();
            let lines = self.go_on(&mut map);
            if map == known {
                continue;
            }
            match self.agree(map).await {
                Ok(()) => lines.iter().for_each(|line| tracing::warn!("{line}")),
                Err(why) => tracing::debug!("the shard map was not updated: {why}"),
            }
        }
    }

    async fn spread_at_birth(&self) {
        let first = self.shards.first().replica();
        let is_empty = || {
            let engine = first.read();
            let view = engine.store().view();
            view.all_keys() == 0 && view.database_from(0).is_ok_and(|first| first.is_none())
        };
        if self.settings.shards > 1
            && first.takes_version(2)
            // A client may already have written to a new cluster.
            && (self.settings.is_new || is_empty())
            && let Err(why) = self.obey(Order::Shards(self.settings.shards)).await
        {
            tracing::warn!("--shards {}: {why}", self.settings.shards);
            self.rest(OLD).await;
        }
    }

    /// Returns the map stored in the local replica of the first shard.
    pub(super) fn kept_map(&self) -> Option<ShardMap> {
        read_shard_map(&self.shards.first().replica().read().store().view())
    }

    /// Commits `map`, which must derive from the latest revision.
    pub(super) async fn agree(&self, mut map: ShardMap) -> Result<(), String> {
        map.revision += 1;
        let mut submission = Submission::new();
        let mut way = ShardClient::new(self.shards.first(), 0, &self.stats, &mut submission);
        let spec = CommandId::InternalShardMap.spec();
        way.batch().push_encoded(spec, |out| encode_shard_map(out, &map));
        way.run().await;
        let mut reply = Vec::new();
        way.batch().take_replies(&mut reply);
        match &reply[..] {
            b":1\r\n" => {
                self.follow_map();
                Ok(())
            }
            b":0\r\n" => Err("this node is no longer the cluster's coordinator: try again".to_owned()),
            b"" => {
                Err("the first shard has not answered: the change may have been made".to_owned())
            }
            other => {
                Err(String::from_utf8_lossy(other).trim_start_matches('-').trim_end().to_owned())
            }
        }
    }

    /// Records completed changes and starts new ones. Returns a log message for each rollback.
    fn go_on(&self, map: &mut ShardMap) -> Vec<String> {
        let seen = self.seen(map);
        plan::take_note(map, &seen);
        if self.peers.is_none() || !self.knows_all() {
            return Vec::new();
        }
        let lines = plan::take_back(map, &seen);
        for action in self.steady(step(&seen.situation(map))) {
            plan::begin(map, &seen, action);
        }
        lines
    }

    /// Returns the actions that have been due for a while. Under writes, reports taken at different
    /// times can show a false imbalance.
    fn steady(&self, actions: Vec<Action>) -> Vec<Action> {
        let goal = |action: &Action| match action {
            Action::Move { to, .. } => *to,
            Action::Lead { to, .. } => Some(*to),
        };
        let (now, mut due) = (self.now(), self.due.lock());
        due.retain(|to, _| actions.iter().any(|action| goal(action) == *to));
        let is_steady = |action: &Action| {
            let since = due.entry(goal(action)).or_insert(now);
            now - *since >= STEADY
        };
        actions.into_iter().filter(is_steady).collect()
    }

    /// Whether every node has a fresh report or has been down for a while. Otherwise a new
    /// coordinator would see healthy nodes as absent.
    fn knows_all(&self) -> bool {
        let (now, standings) = (self.now(), self.standings.all());
        self.shards.first().replica().members().iter().all(|member| {
            let heard = standings.get(&member.node);
            let is_new = heard.is_some_and(|(at, _)| now - *at < OLD);
            let is_away = member.missing_ms.is_some_and(|ms| ms >= OLD.as_millis() as u64);
            member.is_there() && is_new || is_away && !member.is_there()
        })
    }

    /// Waits for all status reports. Shards placed while other nodes are briefly silent would all
    /// land on this node.
    async fn await_all(&self) -> Result<(), String> {
        let start = self.now();
        while self.peers.is_some() && !self.knows_all() {
            if self.now() - start > KNOWN_WITHIN {
                return Err("some nodes have not reported their status recently: try again once \
                            CAIRN.CLUSTER STATUS shows all running nodes"
                    .to_owned());
            }
            self.rest(LOOK).await;
            self.ask_all().await;
        }
        Ok(())
    }

    /// The cluster as this node sees it now.
    fn seen(&self, map: &ShardMap) -> Seen {
        let now = self.now();
        self.standings.note(self.shards.node(), self.standing(), now);
        let standings = self.standings.all();
        let members = self.shards.first().replica().members();
        let node = |member: &GroupMember| {
            let heard = standings.get(&member.node);
            let is_new = heard.is_some_and(|(at, _)| now - *at < OLD);
            let standing = heard.map_or_else(Standing::default, |(_, standing)| standing.clone());
            let state = match () {
                () if member.is_gone() => NodeState::Gone,
                () if map.draining.contains(&member.node) => NodeState::Draining,
                () if member.is_there() && is_new => NodeState::There,
                () => NodeState::Away,
            };
            let Standing { capacity_bytes, zone, .. } = standing;
            (member.node, Node { capacity_bytes, zone, state })
        };
        let is_silent = |member: &&GroupMember| {
            !member.is_there() && member.missing_ms >= Some(LOST.as_millis() as u64)
        };
        let capacities = standings.values().map(|(_, standing)| standing.capacity_bytes);
        Seen {
            nodes: members.iter().map(node).collect(),
            silent: members.iter().filter(is_silent).map(|member| member.node).collect(),
            led: self.standings.all_led(now, OLD),
            grain_bytes: capacities.min().unwrap_or_default() / GRAINS,
        }
    }

    /// Executes an admin command, or forwards it to the coordinator. Returns a one-line result.
    ///
    /// # Errors
    /// The command is rejected, or its outcome is unknown.
    pub async fn order(&self, order: Order) -> Result<String, String> {
        let start = self.now();
        while self.now() - start < ORDER_WITHIN {
            let first = self.shards.first().replica();
            let leader = match first.role() {
                Role::Leader if first.is_in_term() => return self.obey(order).await,
                Role::Leader => None,
                Role::Follower(leader) => leader,
            };
            if let Some(to) = leader {
                match self.send_order(to, order.encode(), ORDER_WITHIN).await {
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
            self.rest(LOOK).await;
        }
        Err("the cluster has no leader: a majority of its nodes cannot be reached".to_owned())
    }

    /// Sends an encoded command to the coordinator and returns its answer, if any.
    pub(super) async fn send_order(
        &self,
        to: NodeId,
        text: String,
        deadline: Duration,
    ) -> Result<Option<Result<String, String>>, CallError> {
        let Some((transport, _)) = &self.peers else { return Ok(None) };
        let request = Request::Forward(Ask::Order(text.into()).into());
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
    pub async fn obey_text(&self, text: &[u8]) -> Option<Reply> {
        if !self.steers() {
            return None;
        }
        let text = std::str::from_utf8(text).unwrap_or_default();
        let done = if let Some(order) = Order::decode(text) {
            self.obey(order).await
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

    async fn obey(&self, order: Order) -> Result<String, String> {
        // No shards are added while a snapshot is taken.
        let _idle = match order {
            Order::Shards(_) => Some(self.lock_operations().await.map_err(Failure::into_text)?),
            _ => None,
        };
        let _alone = self.steering.lock().await;
        self.ask_all().await;
        if matches!(order, Order::Shards(_)) {
            self.await_all().await?;
        }
        let known = self.kept_map();
        let mut map = known.unwrap_or_else(|| ShardMap::unspread(self.settings.replicas));
        let done = match order {
            Order::HandOver => return self.hand_over().await,
            Order::Remove(node) => return self.remove_checked(node).await,
            Order::Shards(count) => self.spread(&mut map, count),
            _ if map.shards.is_empty() => {
                Err("the data is in one shard, replicated on every node: reshard it first with \
                     CAIRN.CLUSTER SHARDS"
                    .to_owned())
            }
            Order::Replicas(0) => Err("a shard needs at least one replica".to_owned()),
            Order::Replicas(count) => {
                map.replicas = count;
                Ok(format!("replication factor set to {count}, capped at the number of nodes"))
            }
            Order::Drain(node, is_draining) => self.drain(&mut map, node, is_draining),
            Order::Move(shard, from, to) => self.move_replica(&mut map, shard, from, to),
        }?;
        self.agree(map).await.map(|()| done)
    }

    async fn hand_over(&self) -> Result<String, String> {
        match self.switch_over().await {
            true => Ok("another node is the leader".to_owned()),
            false => Err("no other node took over: see CAIRN.RAFT STATUS".to_owned()),
        }
    }

    fn spread(&self, map: &mut ShardMap, count: usize) -> Result<String, String> {
        let there = map.shards.len();
        let first = self.shards.first().replica();
        if count <= there || count < 2 {
            return Err(match there {
                0 => "the data is already in one shard: give 2 or more".to_owned(),
                _ => format!("there are {there} shards, and the count can only be increased"),
            });
        }
        if count > SHARDS_MAX {
            return Err(format!("there can be {SHARDS_MAX} shards at most"));
        }
        if !first.takes_version(2) {
            return Err("other nodes have not been upgraded yet".to_owned());
        }
        let has_some =
            |shard: &ShardId| self.standings.led(*shard).is_some_and(|(_, led)| led.snapshots > 0);
        let first_has_none = first.read().store().snapshots().is_ok_and(|all| all.is_empty());
        if !first_has_none || map.shards.keys().any(has_some) {
            return Err(
                "there are snapshots, which block key migration: drop them first".to_owned()
            );
        }
        let places = match self.peers {
            None => vec![vec![self.shards.node()]; count - there],
            Some(_) => place(&self.seen(map).situation(map), count - there),
        };
        if places.iter().any(Vec::is_empty) {
            return Err("no node is available to host a shard".to_owned());
        }
        plan::add_shards(map, places);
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
        let stays =
            |member: &&GroupMember| member.node != node && !map.draining.contains(&member.node);
        let left = members.iter().filter(stays).count();
        let most = map.shards.values().map(|placed| placed.nodes.len()).max().unwrap_or(0);
        if left < most.min(usize::from(map.replicas)) {
            return Err(format!(
                "{left} nodes would be left for {most} replicas of each shard: add a node first, or have \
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
        let situation = self.seen(map).situation(map);
        let placed = map.shards.get_mut(&shard);
        let placed = placed.ok_or_else(|| format!("there is no shard {shard}"))?;
        if !placed.nodes.contains(&from) {
            return Err(format!("node {from} has no replica of shard {shard}"));
        }
        if placed.nodes.contains(&to) {
            return Err(format!("node {to} has a replica of shard {shard} already"));
        }
        if situation.nodes.get(&to).is_none_or(|node| node.state != NodeState::There) {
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
    fn orders_travel_as_text() {
        for order in [
            Order::Shards(16),
            Order::Replicas(2),
            Order::Drain(NodeId(u64::MAX), true),
            Order::Drain(NodeId(5), false),
            Order::Move(ShardId(3), NodeId(1), NodeId(2)),
        ] {
            assert_eq!(Order::decode(&order.encode()), Some(order));
        }
        assert_eq!(Order::decode("dance"), None);
        assert_eq!(Order::decode("shards -1"), None);
    }
}
