//! Reports the distribution of data over shards and nodes, for operators and tools.

use std::collections::BTreeMap;

use cairn_protocol::database::CLASSIC;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{ShardMap, ShardPlacement};
use cairn_replica::replica::GroupMember;
use serde_json::{Value, json};

use super::ShardManager;
use super::advice::large_whole_databases;
use super::node_status::slots_in;
use super::plan::is_resharding;
use super::progress::remaining_bytes;
use super::topology::LIVENESS_TIMEOUT;

/// The unhealthy shards of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnhealthyShards {
    /// Shards without a leader that has a quorum.
    pub down: Vec<ShardId>,
    /// Shards that are available but under-replicated.
    pub short: Vec<ShardId>,
}

impl ShardManager {
    /// Returns the unhealthy shards, according to the last reports.
    pub fn unhealthy_shards(&self) -> UnhealthyShards {
        let mut unhealthy_shards = UnhealthyShards::default();
        if self.peers.is_none() || !self.shards.is_sharded() {
            return unhealthy_shards;
        }
        let (table, led) =
            (self.shards.table(), self.statuses.shard_statuses(self.now(), LIVENESS_TIMEOUT));
        let members = self.shards.first().replica().members();
        let answering: Vec<NodeId> = members
            .iter()
            .map(|member| member.node)
            .filter(|node| self.is_responsive(*node))
            .collect();
        let wanted = members.len().min(usize::from(table.map.replicas));
        for shard in table.map.shards.keys() {
            let working = led.get(shard).filter(|led| !led.is_quorum_lost);
            match working.map(|led| led.voters.iter().filter(|n| answering.contains(n)).count()) {
                None => unhealthy_shards.down.push(*shard),
                Some(voters) if voters < wanted => unhealthy_shards.short.push(*shard),
                Some(_) => {}
            }
        }
        unhealthy_shards
    }

    /// Surveys all nodes and returns the layout, including whether this node is safe to stop.
    pub async fn layout(&self) -> Value {
        let since = self.survey().await;
        let (mut layout, groups) = (self.known_layout(), self.groups(since));
        let why_unsafe = self.check_stop(&groups);
        layout["safe_to_stop"] = why_unsafe.is_none().into();
        layout["why_unsafe_to_stop"] = why_unsafe.into();
        layout["is_rebuilding"] = groups.iter().any(|group| group.is_rebuilding).into();
        layout["cross_slot_commands"] = json!(self.reported_cross_slot_commands());
        let advice = self.advice().into_iter();
        layout["advice"] = advice
            .map(|it| json!({"what": it.what, "remedy": it.remedy, "is_blocking": it.is_blocking}))
            .collect();
        for node in layout["nodes"].as_array_mut().into_iter().flatten() {
            let id = NodeId(node["node"].as_str().and_then(|id| id.parse().ok()).unwrap_or(0));
            let mut own = groups.iter().filter(|group| group.voters.contains(&id));
            node["is_healthy"] = own.all(|group| group.healthy.contains(&id)).into();
        }
        layout
    }

    /// Returns the layout according to the last reports.
    pub fn known_layout(&self) -> Value {
        let map = self.map().unwrap_or_else(|| ShardMap::unsharded(self.settings.replicas));
        let members = self.shards.first().replica().members();
        let units = units_of(&map);
        let everywhere =
            ShardPlacement { nodes: members.iter().map(|m| m.node).collect(), seed: None };
        let first = (&ShardId::FIRST, &everywhere);
        let shards = [first].into_iter().chain(&map.shards);
        let seen = self.local_view();
        let remaining_bytes = remaining_bytes(&map, &seen);
        let seconds_left = self.progress.lock().seconds_left(self.now(), remaining_bytes);
        json!({
            "revision": map.revision,
            "replicas": map.replicas,
            "operation": map.operation.as_ref().map(|it| it.action.as_ref().map_or("preparing", |it| it.command_name())),
            "is_moving": is_resharding(&map) || map.gathered_database().is_some() || self.is_growth_due(&map, &seen) || !map.shards.is_empty() && self.has_newcomers(),
            "is_auto": self.is_auto(&map),
            "sharded_databases": map.sharded().others().collect::<Vec<_>>(),
            "whole_databases": Vec::from_iter((0..CLASSIC).filter(|db| map.shards.is_empty() || !map.sharded().contains(*db))),
            "large_databases": large_whole_databases(&map, &seen),
            "key_group_revision": map.groups().revision(),
            "key_groups": self.group_report(&map),
            "remaining_bytes": remaining_bytes,
            "seconds_left": seconds_left,
            "nodes": members.iter().map(|member| self.node_layout(&map, member)).collect::<Vec<_>>(),
            "shards": shards
                .map(|(shard, placed)| self.shard_layout(map.revision, *shard, placed, units.get(shard)))
                .collect::<Vec<_>>(),
        })
    }

    fn node_layout(&self, map: &ShardMap, member: &GroupMember) -> Value {
        let statuses = self.statuses.all();
        let (reported_at, status) = statuses.get(&member.node).cloned().unzip();
        let answers = reported_at.is_some_and(|at| self.now() - at < LIVENESS_TIMEOUT);
        let status = status.unwrap_or_default();
        let (host, port) = match &self.peers {
            Some(_) => member.client_host_port(),
            None => self.settings.address.clone(),
        };
        json!({
            // A string, because not all JSON parsers preserve 64-bit integers.
            "node": member.node.to_string(),
            "address": format!("{host}:{port}"),
            "zone": status.zone,
            "capacity_bytes": status.capacity_bytes,
            "used_bytes": status.used_bytes,
            "replicas": status.replicas,
            "leads": if answers { status.leads.len() } else { 0 },
            "answers": answers,
            "is_draining": map.draining.contains(&member.node),
        })
    }

    fn shard_layout(
        &self,
        revision: u64,
        shard: ShardId,
        placed: &ShardPlacement,
        units: Option<&AssignedUnits>,
    ) -> Value {
        let text = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>();
        // Ignore unresponsive leaders, since a dead node's last report still claims leadership.
        let led = self.statuses.shard_status(shard);
        let (leader, led) =
            led.filter(|(by, led)| self.is_responsive(*by) && !led.is_quorum_lost).unzip();
        let last = self.statuses.last_quorum_status(shard).map(|(_, last)| last);
        let units = units.cloned().unwrap_or_default();
        // Trust a report of zero units to migrate only if the leader had seen this revision of the
        // map.
        let leaving = last.as_ref().filter(|last| last.revision >= revision || last.leaving > 0);
        json!({
            "shard": shard.0,
            "leader": leader.map(|leader| leader.to_string()),
            "nodes": text(&placed.nodes),
            "voters": last.as_ref().map(|last| text(&last.voters)).unwrap_or_default(),
            // Null (unknown) without a leader.
            "keys": led.as_ref().map(|led| led.keys.iter().map(|(keys, _)| keys).sum::<u64>()),
            "bytes": led.as_ref().map(|led| led.bytes),
            "limit_bytes": led.as_ref().map(|led| led.limit_bytes),
            "slots": units.slots,
            "slots_held": last.as_ref().map_or(units.slots_before, |last| last.slots),
            "databases": units.databases,
            "coming": units.incoming,
            "leaving": leaving.map_or(units.leaving, |last| last.leaving),
        })
    }
}

/// The slots and databases assigned to a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AssignedUnits {
    /// Inclusive slot ranges.
    slots: Vec<[u16; 2]>,
    /// Whole databases.
    databases: Vec<u64>,
    /// Number of units still to migrate in.
    incoming: u64,
    /// Number of units to migrate out.
    leaving: u64,
    /// Number of slots owned before the current migration.
    slots_before: u64,
}

fn units_of(map: &ShardMap) -> BTreeMap<ShardId, AssignedUnits> {
    let mut shards: BTreeMap<ShardId, AssignedUnits> = BTreeMap::new();
    for owned in map.owned() {
        let source = shards.entry(owned.before).or_default();
        source.slots_before += slots_in(owned.run);
        if owned.shard != owned.before {
            source.leaving += u64::from(owned.run.count());
        }
        let units = shards.entry(owned.shard).or_default();
        if owned.shard != owned.before {
            units.incoming += u64::from(owned.run.count());
        }
        let slots: Vec<u16> = owned
            .run
            .units()
            .filter(|unit| unit.db() == 0 && !unit.is_grouped())
            .map(|unit| unit.get())
            .collect();
        match (slots.first(), slots.last(), units.slots.last_mut()) {
            (Some(first), Some(last), Some(before)) if before[1] + 1 == *first => before[1] = *last,
            (Some(first), Some(last), _) => units.slots.push([*first, *last]),
            _ => {}
        }
        let whole = owned.run.units().filter(|unit| map.sharded().is_whole(*unit));
        units.databases.extend(whole.map(|unit| unit.db()));
    }
    shards
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_lists_slots_and_databases_per_shard() {
        let mut map = ShardMap::unsharded(1);
        let all = units_of(&map);
        assert_eq!(all[&ShardId::FIRST].slots, [[0, 16383]]);
        assert_eq!(all[&ShardId::FIRST].databases, (1..16).collect::<Vec<_>>());
        for shard in 1..=4 {
            map.shards.insert(ShardId(shard), ShardPlacement::default());
        }
        map.rebalance();
        let all = units_of(&map);
        assert_eq!(all[&ShardId(2)].slots, [[4096, 8191]]);
        assert_eq!(all.values().map(|units| units.databases.len()).sum::<usize>(), 15);
        assert!(
            all.values().skip(1).all(|units| units.incoming >= 4096 && units.slots_before == 0)
        );
        assert_eq!(
            (all[&ShardId::FIRST].slots_before, all[&ShardId::FIRST].leaving),
            (16384, 16399)
        );
    }
}
