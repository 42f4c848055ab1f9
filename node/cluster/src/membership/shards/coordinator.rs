//! The coordinator: the first shard's leader, and the only writer of the shard map.
//!
//! Each change is a compare-and-swap on the map's revision (`_SHARDMAP`). The map records all
//! started and completed work, so a new coordinator resumes where the last one stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_engine::read_shard_map;
use cairn_host::backoff::Backoff;
use cairn_host::units::human_bytes;
use cairn_protocol::cluster::forward::{ORDER, PeerRequest};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::command::CommandId;
use cairn_protocol::event::Event;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{KeyPattern, SHARDS_MAX, ShardMap, ShardedDatabases};
use cairn_raft::runtime::Instant;
use cairn_replica::batch::Submission;
use cairn_replica::replica::{GroupMember, Role};
use cairn_transport::{Call, CallError, Class};

use super::debounce::{DEBOUNCE, Debouncer, Reports};
use super::growth::Growth;
use super::key_groups::GroupChange;
use super::node_status::NodeStatus;
use super::operation::{Failure, OperationRequest};
use super::plan::{self, ClusterView};
use super::{PendingEvent, ShardManager, advice, auto_sharding, lost_shards, reshard};
use crate::membership::placement::{Action, ClusterState, Node, NodeState, step};
use crate::routing::shard_client::ShardClient;

/// Interval between planning passes.
const PLAN_INTERVAL: Duration = Duration::from_millis(100);
/// The same, additionally, while the data is unsharded.
const UNSHARDED_INTERVAL: Duration = Duration::from_millis(200);
/// A status report of this age is ignored.
pub(super) const STATUS_MAX_AGE: Duration = Duration::from_secs(3);
/// Changes stop waiting for a node after this much silence, which covers most restarts.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(10);
/// How long placement waits for status reports from all nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the data must stay small before shards merge automatically. A flushed cache soon refills.
const MERGE_DELAY: Duration = Duration::from_secs(30);
/// How long an emptied shard keeps running, to redirect clients, deliver its last events and answer
/// the retries of writes that it has executed.
const RETIRE_DELAY: Duration = Duration::from_secs(3);
/// Interval between checks whether unsharded data should be sharded.
const ADVICE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between log messages with the same advice.
const ADVICE_REPEAT: Duration = Duration::from_secs(3600);
/// Placement treats all shards below `smallest node's memory / GRANULARITY_DIVISOR` as equal.
pub(super) const GRANULARITY_DIVISOR: u64 = 64;
/// Timeout of an admin command, which only waits for a commit.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

const AUTO_ENABLED: &str = "the number of shards now follows the data";

/// An operator's command to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Reshard to this number of shards, or let the number follow the data. Unsharded data is
    /// sharded together with these databases.
    Shards(Option<usize>, ShardedDatabases),
    /// Divide one of the databases 0 to 15 by slot.
    ShardDatabase(u64),
    /// Make one of them whole.
    UnshardDatabase(u64),
    /// Keep the keys of a database that match these patterns on one shard.
    AddGroup(u64, Vec<KeyPattern>),
    /// Remove the key group of a database that has this pattern.
    RemoveGroup(u64, KeyPattern),
    /// Replace these lost shards with empty ones.
    Discard(BTreeSet<ShardId>),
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
    /// Let replicas vote that were started from copies. Each node executes this itself.
    AcceptCopies,
}

impl AdminCommand {
    /// Returns the command for this number of shards, or for `auto`.
    pub fn resharding(count: Option<usize>) -> AdminCommand {
        AdminCommand::Shards(count, ShardedDatabases::default())
    }

    /// Returns the wire form sent to the coordinator.
    pub fn encode(&self) -> String {
        match self {
            AdminCommand::Shards(count, databases) => {
                let count = count.map_or_else(|| "auto".to_owned(), |count| count.to_string());
                match databases.bits() {
                    0 => format!("shards {count}"),
                    bits => format!("shards {count} {bits}"),
                }
            }
            AdminCommand::ShardDatabase(db) => format!("shard-db {db}"),
            AdminCommand::UnshardDatabase(db) => format!("unshard-db {db}"),
            AdminCommand::AddGroup(db, patterns) => {
                let words: Vec<String> = patterns.iter().map(KeyPattern::encode).collect();
                format!("add-group {db} {}", words.join(" "))
            }
            AdminCommand::RemoveGroup(db, pattern) => {
                format!("remove-group {db} {}", pattern.encode())
            }
            AdminCommand::Discard(shards) => format!("discard {}", lost_shards::listed(shards)),
            AdminCommand::Replicas(count) => format!("replicas {count}"),
            AdminCommand::Drain(node, true) => format!("drain {node}"),
            AdminCommand::Drain(node, false) => format!("undrain {node}"),
            AdminCommand::Move(shard, from, to) => format!("move {shard} {from} {to}"),
            AdminCommand::TransferLeadership => "hand-over".to_owned(),
            AdminCommand::Remove(node) => format!("remove {node}"),
            AdminCommand::AcceptCopies => "accept-copies".to_owned(),
        }
    }

    fn decode(text: &str) -> Option<AdminCommand> {
        let words: Vec<&str> = text.split(' ').collect();
        let node = |word: &str| word.parse().ok().map(NodeId);
        Some(match words[..] {
            ["shards", count] | ["shards", count, _] => {
                let count = if count == "auto" { None } else { Some(count.parse().ok()?) };
                let bits = words.get(2).map_or(Some(0), |bits| bits.parse::<u16>().ok())?;
                AdminCommand::Shards(count, ShardedDatabases::from_bits(bits))
            }
            ["shard-db", db] => AdminCommand::ShardDatabase(db.parse().ok()?),
            ["unshard-db", db] => AdminCommand::UnshardDatabase(db.parse().ok()?),
            ["add-group", db, ref patterns @ ..] => {
                let patterns = patterns.iter().map(|word| KeyPattern::decode(word));
                AdminCommand::AddGroup(db.parse().ok()?, patterns.collect::<Option<_>>()?)
            }
            ["remove-group", db, pattern] => {
                AdminCommand::RemoveGroup(db.parse().ok()?, KeyPattern::decode(pattern)?)
            }
            ["discard", _, ..] => {
                let shards = words[1..].iter().map(|shard| shard.parse().ok().map(ShardId));
                AdminCommand::Discard(shards.collect::<Option<_>>()?)
            }
            ["replicas", count] => AdminCommand::Replicas(count.parse().ok()?),
            ["drain", id] => AdminCommand::Drain(node(id)?, true),
            ["undrain", id] => AdminCommand::Drain(node(id)?, false),
            ["move", shard, from, to] => {
                AdminCommand::Move(ShardId(shard.parse().ok()?), node(from)?, node(to)?)
            }
            ["accept-copies"] => AdminCommand::AcceptCopies,
            ["hand-over"] => AdminCommand::TransferLeadership,
            ["remove", id] => AdminCommand::Remove(node(id)?),
            _ => return None,
        })
    }
}

/// A pending change, and since when it has been due.
#[derive(Default)]
pub(super) struct Pending<T>(Option<(T, Instant)>);

impl<T: PartialEq> Pending<T> {
    /// Returns the change once each call for `delay` has asked for it, and starts over.
    pub(super) fn after(&mut self, delay: Duration, now: Instant, change: Option<T>) -> Option<T> {
        if self.0.as_ref().map(|(known, _)| known) != change.as_ref() {
            self.0 = change.map(|change| (change, now));
        }
        self.0.take_if(|(_, since)| now - *since >= delay).map(|(change, _)| change)
    }
}

/// The changes that the coordinator delays.
#[derive(Default)]
struct Delayed {
    retire: Pending<Vec<ShardId>>,
    discard: Pending<BTreeSet<ShardId>>,
    count: Pending<usize>,
    first_split: Pending<usize>,
}

impl ShardManager {
    /// Runs the planning loop whenever this node is the coordinator.
    pub(super) async fn run_coordinator(&self) {
        let mut delayed = Delayed::default();
        loop {
            if self.settings.shards < 2 {
                tokio::select! {
                    biased;
                    () = self.shards.wait_until_sharded() => {}
                    () = self.sleep(UNSHARDED_INTERVAL), if self.peers.is_some() => {}
                }
            }
            self.sleep(self.move_interval(PLAN_INTERVAL)).await;
            if !self.is_coordinator() {
                delayed = Delayed::default();
                *self.debouncer.lock() = Debouncer::default();
                continue;
            }
            self.grow(&mut delayed.first_split).await;
            if !self.shards.is_sharded() {
                self.create_initial_shards().await;
                continue;
            }
            let _guard = self.map_lock.lock().await;
            let Some(known) = self.stored_map() else { continue };
            let mut map = known.clone();
            let lines = self.advance_map(&mut map, &mut delayed);
            if map == known {
                continue;
            }
            match self.commit_map(map, &PendingEvent::default()).await {
                Ok(()) => lines.iter().for_each(|line| tracing::warn!("{line}")),
                Err(why) => tracing::debug!("the shard map was not updated: {why}"),
            }
        }
    }

    /// Logs the advice to shard, whenever it applies and this node is the coordinator.
    pub(super) async fn advise_sharding(&self) {
        while self.peers.is_some() && !self.shards.is_sharded() {
            if self.is_coordinator()
                && let Some(advice) = self.advice_to_shard(&self.local_view())
            {
                tracing::warn!("{} {}", advice.what, advice.remedy);
                self.sleep(ADVICE_REPEAT).await;
            }
            self.sleep(ADVICE_INTERVAL).await;
        }
    }

    /// Whether the number of shards follows the data. A command overrides `--shards auto`.
    pub(super) fn is_auto(&self, map: &ShardMap) -> bool {
        map.is_auto.unwrap_or_else(|| self.growth().is_auto)
    }

    async fn create_initial_shards(&self) {
        let first = self.shards.first().replica();
        let is_empty = || {
            let engine = first.read();
            let view = engine.store().view();
            view.all_keys() == 0 && view.database_from(0).is_ok_and(|first| first.is_none())
        };
        // A number applies to a new cluster even if a client has already written to it.
        if self.settings.shards < 2 || !(self.settings.is_new || is_empty()) {
            return;
        }
        let command = AdminCommand::resharding(Some(self.settings.shards));
        if let Err(why) = self.execute_admin(command.clone(), &PendingEvent::default()).await {
            tracing::warn!("--{}: {why}", command.encode());
            self.sleep(STATUS_MAX_AGE).await;
        }
    }

    /// Returns the map stored in the local replica of the first shard.
    pub fn stored_map(&self) -> Option<ShardMap> {
        read_shard_map(&self.shards.first().replica().read().store().view())
    }

    /// Commits `map`, which must derive from the latest revision.
    pub(super) async fn commit_map(
        &self,
        mut map: ShardMap,
        event: &PendingEvent,
    ) -> Result<(), String> {
        let old = self.stored_map().unwrap_or_default();
        map.revision += 1;
        let mut submission = Submission::new();
        let mut client = ShardClient::new(self.shards.first(), 0, &self.stats, &mut submission);
        let words = [&b"_shardmap"[..], &map.encode().into_bytes()];
        event.push_signed(&mut client.batch(), CommandId::InternalShardMap, 0, &words);
        client.run().await;
        let mut reply = Vec::new();
        client.batch().take_replies(&mut reply);
        match &reply[..] {
            b":1\r\n" => {
                event.take();
                self.same_owners.lock().extend(&old, &map);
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

    /// Records completed changes and starts new ones. Returns the messages to log.
    fn advance_map(&self, map: &mut ShardMap, delayed: &mut Delayed) -> Vec<String> {
        let (seen, now) = (self.cluster_view(map), self.now());
        plan::record_progress(map, &seen);
        // A node that is briefly cut off may still have a write to retry at an emptied shard.
        let is_away = |member: &GroupMember| !member.is_reachable() && !seen.is_lost(member.node);
        let members = self.shards.first().replica().members();
        let emptied = (!members.iter().any(is_away)).then(|| plan::emptied_shards(map));
        if delayed.retire.after(RETIRE_DELAY, now, emptied).is_some() {
            plan::retire_emptied(map);
        }
        if self.peers.is_some() && !self.has_all_statuses() {
            return Vec::new();
        }
        let mut lines = Vec::from_iter(self.follow_data(map, &seen, &mut delayed.count));
        if self.peers.is_none() {
            return lines;
        }
        let lost = self
            .settings
            .discards_lost_shards
            .then(|| self.orphaned_shards(map, &seen))
            .filter(|it| !it.is_empty());
        if let Some(lost) = delayed.discard.after(STATUS_MAX_AGE, now, lost) {
            lines.extend(lost_shards::replace(map, &seen, &lost));
        }
        lines.extend(plan::roll_back_blocked(map, &seen));
        for action in self.due_actions(&seen.placement_state(map)) {
            plan::apply_action(map, &seen, action);
        }
        lines
    }

    /// Starts an automatic split or merge if one is due. Returns the message to log.
    fn follow_data(
        &self,
        map: &mut ShardMap,
        seen: &ClusterView,
        pending: &mut Pending<usize>,
    ) -> Option<String> {
        if !self.is_auto(map) {
            return None;
        }
        map.is_auto = Some(true);
        let count = plan::shard_count(map);
        let is_unsettled = map.gathered_database().is_some() || self.has_newcomers();
        let wanted = match plan::is_resharding(map) || is_unsettled {
            true => count,
            false => auto_sharding::wanted_count(map, seen),
        };
        // Keys would move twice during a drain, and the previous release would undo a merge.
        let may_merge = map.draining.is_empty() && self.shards.runs_scripts_across();
        let is_known = |shard: &ShardId| seen.is_current(map, *shard);
        let is_due = wanted > count || wanted < count && may_merge;
        if is_due && (map.operation.is_some() || !map.shards.keys().all(is_known)) {
            return None;
        }
        let delay = if wanted < count { MERGE_DELAY } else { DEBOUNCE };
        pending.after(delay, self.now(), is_due.then_some(wanted))?;
        reshard::reshard(map, seen, wanted).ok()?;
        Some(format!("resharding automatically from {count} to {wanted} shards"))
    }

    /// Returns the placement actions to start now.
    fn due_actions(&self, situation: &ClusterState) -> Vec<Action> {
        let (now, actions) = (self.now(), step(situation));
        let is_changing = situation.shards.values().any(|it| it.is_changing && !it.is_down);
        let mut reports = Reports { oldest_at: now, is_changing, with_surplus: BTreeSet::new() };
        let members = self.shards.first().replica().members();
        for node in members.iter().filter(|it| it.is_reachable()).map(|it| it.node) {
            let report = self.statuses.with_report(node, |at, status| (at, status.replicas));
            let Some((at, replicas)) = report else { continue };
            reports.oldest_at = reports.oldest_at.min(at);
            let assigned = situation.shards.values().filter(|it| it.nodes.contains(&node));
            // The map does not list the first shard.
            if !actions.is_empty() && replicas > assigned.count() as u64 + 1 {
                reports.with_surplus.insert(node);
            }
        }
        self.debouncer.lock().filter(actions, now, &reports)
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
    pub(super) fn cluster_view(&self, map: &ShardMap) -> ClusterView {
        let now = self.now();
        self.statuses.record(self.shards.node(), self.node_status(), now);
        let statuses = self.statuses.all();
        let members = self.shards.first().replica().members();
        let node = |member: &GroupMember| {
            let report = statuses.get(&member.node);
            let is_new = report.is_some_and(|(at, _)| now - *at < STATUS_MAX_AGE);
            let status = report.map_or_else(NodeStatus::default, |(_, status)| status.clone());
            let state = match () {
                () if self.peers.is_none() => NodeState::Up,
                () if member.is_gone() => NodeState::Lost,
                () if map.draining.contains(&member.node) => NodeState::Draining,
                () if member.is_reachable() && is_new => NodeState::Up,
                () => NodeState::Unreachable,
            };
            let NodeStatus { capacity_bytes, zone, prefers_follower, .. } = status;
            (member.node, Node { capacity_bytes, zone, prefers_follower, state })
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
            joining: self.shards.first().replica().membership_change.waiting_count(),
            same_owners: *self.same_owners.lock(),
        }
    }

    /// Executes an admin command, or forwards it to the coordinator. Returns a one-line result.
    ///
    /// # Errors
    /// The command is rejected, or its outcome is unknown.
    pub async fn submit_admin(&self, command: AdminCommand) -> Result<String, String> {
        self.submit_admin_as(command, &PendingEvent::default()).await
    }

    /// Like [`Self::submit_admin`], for a client's command.
    ///
    /// # Errors
    /// As [`Self::submit_admin`].
    pub async fn submit_admin_as(
        &self,
        command: AdminCommand,
        event: &PendingEvent,
    ) -> Result<String, String> {
        if command == AdminCommand::AcceptCopies {
            return self.accept_copies().await;
        }
        let signature = event.encoded().map(|event| format!("\n{}", hex::encode(event)));
        let text = command.encode() + &signature.unwrap_or_default();
        let start = self.now();
        let mut backoff = Backoff::request();
        while self.now() - start < ADMIN_TIMEOUT {
            let first = self.shards.first().replica();
            let leader = match first.raft.role() {
                Role::Leader if first.is_in_term() => {
                    return self.execute_admin(command, event).await;
                }
                Role::Leader => None,
                Role::Follower(leader) => leader,
            };
            if let Some(to) = leader {
                match self.send_admin(to, text.clone(), ADMIN_TIMEOUT).await {
                    Ok(Some(answer)) => return answer.inspect(|_| drop(event.take())),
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
            Reply::Forward(Forwarded::Done { count, payload, .. }) => {
                let text = String::from_utf8_lossy(&payload).into_owned();
                Some(if count == 0 { Ok(text) } else { Err(text) })
            }
            _ => None,
        })
    }

    /// Executes a forwarded command. Returns `None` if this node is not the coordinator.
    pub async fn serve_admin(&self, text: &[u8]) -> Option<Reply> {
        let text = std::str::from_utf8(text).unwrap_or_default();
        let (text, event) = text.split_once('\n').unwrap_or((text, ""));
        let event = hex::decode(event).ok().and_then(|bytes| Event::decode_all(&bytes)?.pop());
        let (command, event) = (AdminCommand::decode(text), PendingEvent::new(event));
        if !self.is_coordinator() && command != Some(AdminCommand::AcceptCopies) {
            return None;
        }
        let done = if let Some(command) = command {
            let done = self.execute_admin(command, &event).await;
            if done.is_ok() {
                self.record_unsigned(&event).await;
            }
            done
        } else if let Some(request) = OperationRequest::decode(text) {
            match self.coordinate(&request).await {
                Ok(()) => Ok("OK".to_owned()),
                Err(Failure::Deposed) => return None,
                Err(failure) => Err(failure.into_text()),
            }
        } else {
            Err("the coordinator's release does not have this command".to_owned())
        };
        let (count, text) = done.map_or_else(|text| (1, text), |text| (0, text));
        Some(Reply::Forward(Forwarded::Done { count, flags: ORDER, payload: text.into() }))
    }

    pub(super) async fn execute_admin(
        &self,
        command: AdminCommand,
        event: &PendingEvent,
    ) -> Result<String, String> {
        match command {
            AdminCommand::Shards(count, databases) => self.reshard(count, databases, event).await,
            AdminCommand::ShardDatabase(db) => self.shard_database(db, event).await,
            AdminCommand::UnshardDatabase(db) => {
                self.change_groups(GroupChange::Gather(db), event).await
            }
            AdminCommand::AddGroup(db, patterns) => {
                self.change_groups(GroupChange::Add(db, &patterns), event).await
            }
            AdminCommand::RemoveGroup(db, pattern) => {
                self.change_groups(GroupChange::Remove(db, &pattern), event).await
            }
            AdminCommand::AcceptCopies => self.accept_own_copies(),
            AdminCommand::TransferLeadership => {
                let _guard = self.map_lock.lock().await;
                self.refresh_statuses().await;
                self.transfer_leadership().await
            }
            AdminCommand::Remove(node) => {
                let _guard = self.map_lock.lock().await;
                self.refresh_statuses().await;
                self.remove_checked(node).await
            }
            AdminCommand::Discard(shards) => {
                let done = self
                    .change_map(true, event, |map, seen| self.discard(map, seen, &shards))
                    .await;
                done.inspect(|done| tracing::warn!("{done}"))
            }
            AdminCommand::Replicas(count) => {
                self.change_map(false, event, |map, _| self.set_replicas(map, count)).await
            }
            AdminCommand::Drain(node, is_draining) => {
                self.change_map(false, event, |map, _| self.drain(map, node, is_draining)).await
            }
            AdminCommand::Move(shard, from, to) => {
                self.change_map(false, event, |map, _| self.move_replica(map, shard, from, to))
                    .await
            }
        }
    }

    /// Polls the nodes, and returns the map and the view of the cluster.
    pub(super) async fn survey_for_change(
        &self,
        needs_all: bool,
    ) -> Result<(ShardMap, ClusterView), String> {
        self.refresh_statuses().await;
        if needs_all {
            self.await_all_statuses().await?;
        }
        let map = self.stored_map().unwrap_or_else(|| ShardMap::unsharded(self.settings.replicas));
        // The leaders learn of an operation that has just ended within moments.
        let (start, mut backoff) = (self.now(), Backoff::fast());
        loop {
            let seen = self.cluster_view(&map);
            let lags = |it: &ShardId| seen.working(*it).is_some() && !seen.is_current(&map, *it);
            if !needs_all || !map.shards.keys().any(lags) || self.now() - start > STATUS_TIMEOUT {
                return Ok((map, seen));
            }
            self.sleep(backoff.next_delay()).await;
            self.refresh_statuses().await;
        }
    }

    /// Commits a change to the map of sharded data.
    async fn change_map(
        &self,
        needs_all_statuses: bool,
        event: &PendingEvent,
        change: impl FnOnce(&mut ShardMap, &ClusterView) -> Result<String, String>,
    ) -> Result<String, String> {
        let _guard = self.map_lock.lock().await;
        let (mut map, seen) = self.survey_for_change(needs_all_statuses).await?;
        if map.shards.is_empty() {
            return Err(
                "the data is in one shard, replicated on every node: reshard it first with \
                        CAIRN.CLUSTER SHARDS"
                    .to_owned(),
            );
        }
        let done = change(&mut map, &seen)?;
        self.commit_map(map, event).await.map(|()| done)
    }

    /// Starts resharding to `count` shards, or automatically.
    async fn reshard(
        &self,
        count: Option<usize>,
        databases: ShardedDatabases,
        event: &PendingEvent,
    ) -> Result<String, String> {
        // No shards may be added during a cluster-wide snapshot.
        let idle = self.lock_operations().await.map_err(Failure::into_text)?;
        if count.is_some_and(|count| (2..=SHARDS_MAX).contains(&count)) {
            self.shard_zero_before_split(&idle).await?;
        }
        let _guard = self.map_lock.lock().await;
        let (mut map, seen) = self.survey_for_change(true).await?;
        if map.shards.is_empty() && count.is_none_or(|count| count == 1) {
            // `cairn cluster` sends this only with `--yes` while such commands are in use.
            let is_confirmed =
                count.is_none() && self.reported_cross_slot_commands().contains_key(&0);
            let growth =
                Growth { is_auto: count.is_none(), databases, is_confirmed, ..self.growth() };
            let planned =
                count.map_or_else(|| self.plan_first_split(growth, &seen, true), |_| Ok(None));
            let Some(planned) = planned.map_err(|it| format!("{} {}", it.what, it.remedy))? else {
                self.store_growth(growth, event).await?;
                return Ok(match count {
                    None => format!(
                        "{AUTO_ENABLED}; it stays in one until more would add memory that it needs"
                    ),
                    Some(_) => "the number of shards stays at 1".to_owned(),
                });
            };
            map = planned;
        } else {
            self.shard_initial_databases(&mut map, databases)?;
        }
        if map.shards.is_empty() {
            self.add_initial_groups(&mut map, &seen).await;
        }
        let done = match count {
            Some(count) => self.set_count(&mut map, &seen, count)?,
            None => enable_auto(&mut map, &seen)?,
        };
        self.commit_map(map, event).await.map(|()| done)
    }

    /// Starts the first split, if it is still due and takes nothing away.
    pub(super) async fn split_first(&self, databases: ShardedDatabases) -> Result<String, String> {
        let _idle = self.lock_operations().await.map_err(Failure::into_text)?;
        let _guard = self.map_lock.lock().await;
        let (_, seen) = self.survey_for_change(true).await?;
        let planned = self.plan_first_split(Growth { databases, ..self.growth() }, &seen, false);
        let mut map = planned.map_err(|it| it.what)?.ok_or("it is no longer needed")?;
        self.add_initial_groups(&mut map, &seen).await;
        let done = enable_auto(&mut map, &seen)?;
        self.commit_map(map, &PendingEvent::default()).await.map(|()| done)
    }

    fn set_replicas(&self, map: &mut ShardMap, count: u16) -> Result<String, String> {
        if count == 0 {
            return Err("a shard needs at least one replica".to_owned());
        }
        if std::mem::replace(&mut map.replicas, count) < count {
            self.check_space(map, "add nodes or delete data first")?;
        }
        Ok(format!("replication factor set to {count}, capped at the number of nodes"))
    }

    async fn transfer_leadership(&self) -> Result<String, String> {
        match self.switch_over().await {
            true => Ok("another node is the leader".to_owned()),
            false => Err("no other node took over: see CAIRN.RAFT STATUS".to_owned()),
        }
    }

    /// Sets a fixed number of shards.
    fn set_count(
        &self,
        map: &mut ShardMap,
        seen: &ClusterView,
        count: usize,
    ) -> Result<String, String> {
        if self.is_auto(map) {
            map.is_auto = Some(false);
            if count > 0 && count == plan::shard_count(map) {
                return Ok(format!("the number of shards stays at {count}"));
            }
        }
        reshard::reshard(map, seen, count)?;
        let note = match count > 1 && !map.sharded().contains(0) {
            true => "; database 0 stays whole until you run `cairn cluster shard-db 0`",
            false => "",
        };
        Ok(format!("resharding to {count} shards{note}"))
    }

    /// Checks that the nodes can hold all replicas that `map` asks for.
    fn check_space(&self, map: &ShardMap, remedy: &str) -> Result<(), String> {
        let check = |seen: &ClusterView, remedy: &str| match advice::unplaced_bytes(map, seen) {
            0 => Ok(()),
            bytes => Err(format!(
                "{} of replicas would not fit on any node: {remedy}",
                human_bytes(bytes)
            )),
        };
        let seen = self.cluster_view(map);
        check(&seen, remedy)?;
        check(&seen.with_snapshots(), "add a node, or drop the snapshots that retain deleted data")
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
        if map.draining.insert(node) {
            let remedy = match map.replicas {
                1 => "add a node or delete data",
                _ => "add a node, delete data, or have fewer replicas with CAIRN.CLUSTER REPLICAS",
            };
            if let Err(why) = self.check_space(map, remedy) {
                // `auto` splits shards that are too large for the other nodes.
                let finer = || auto_sharding::count_for_drain(map, &self.cluster_view(map));
                self.is_auto(map).then(finer).flatten().ok_or(why)?;
            }
        }
        Ok(format!("node {node} is being drained"))
    }

    fn move_replica(
        &self,
        map: &mut ShardMap,
        shard: ShardId,
        from: NodeId,
        to: NodeId,
    ) -> Result<String, String> {
        let seen = self.cluster_view(map).with_snapshots();
        let (situation, lacking_bytes) =
            (seen.placement_state(map), seen.lacking_bytes(map, shard, to));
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
        if lacking_bytes > 0 {
            return Err(format!(
                "node {to} lacks {} for shard {shard}: choose another node, or delete data or snapshots",
                human_bytes(lacking_bytes)
            ));
        }
        plan::exchange(placed, Some(from), Some(to));
        // Placement would otherwise undo the operator's move as soon as it completes.
        self.debouncer.lock().end_rebalance();
        Ok(format!("moving a replica of shard {shard} from node {from} to node {to}"))
    }
}

/// Lets the number of shards follow the data, and starts the resharding that is due now.
fn enable_auto(map: &mut ShardMap, seen: &ClusterView) -> Result<String, String> {
    map.is_auto = Some(true);
    let wanted = auto_sharding::wanted_count(map, seen);
    match reshard::reshard(map, seen, wanted) {
        Ok(()) => Ok(format!("{AUTO_ENABLED}: resharding to {wanted} shards")),
        Err(why) if map.shards.is_empty() => Err(why),
        Err(why) => Ok(format!("{AUTO_ENABLED}; {why}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_commands_round_trip() {
        for command in [
            AdminCommand::resharding(Some(16)),
            AdminCommand::Replicas(2),
            AdminCommand::resharding(None),
            AdminCommand::Shards(None, [1, 15].into_iter().collect()),
            AdminCommand::ShardDatabase(2),
            AdminCommand::UnshardDatabase(0),
            AdminCommand::AddGroup(
                1,
                [&b"a b"[..], b"c*"].map(|it| KeyPattern::new(it).unwrap()).into(),
            ),
            AdminCommand::RemoveGroup(0, KeyPattern::new(b"c*").unwrap()),
            AdminCommand::Discard([ShardId(2), ShardId(7)].into()),
            AdminCommand::Drain(NodeId(u64::MAX), true),
            AdminCommand::Drain(NodeId(5), false),
            AdminCommand::Move(ShardId(3), NodeId(1), NodeId(2)),
        ] {
            assert_eq!(AdminCommand::decode(&command.encode()), Some(command));
        }
        assert_eq!(AdminCommand::resharding(Some(16)).encode(), "shards 16");
        assert_eq!(AdminCommand::decode("dance"), None);
        assert_eq!(AdminCommand::decode("shards -1"), None);
    }
}
