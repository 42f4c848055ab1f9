//! Shares the quota of a sharded database among its shards.
//!
//! Each leader logs how much of the quota the other shards use, so that its replicas admit the same
//! writes. It takes their sizes from the status reports, and asks for fresh ones whenever its own shard
//! has used its part of what was free.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_engine::{DatabaseChange, Policy, remote_bytes};
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::ShardMap;
use cairn_replica::batch::Batch;
use cairn_store::Db;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::ShardManager;
use super::node_status::ShardStatus;
use crate::routing::multi_shard::Fanout;
use crate::routing::{RoutingTable, ShardRoute};

/// Interval between checks of the local shards' sizes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The same while no sharded database has a quota.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The shards can exceed the quota by this part of it before they notice.
const MARGIN_DIVISOR: u64 = 32;
/// A smaller part of the quota than this is not worth a log entry.
const PRECISION_DIVISOR: u64 = 256;

/// A sharded database with a quota, on a shard that this node leads.
struct Share {
    route: ShardRoute,
    db: Db,
    policy: Policy,
    own_bytes: u64,
    logged_bytes: u64,
    /// The last operation on all shards that this one has applied.
    operation: u64,
}

/// Returns how much of a quota counts as used by other shards, which hold `others_bytes`.
///
/// A shard that evicts may always fill its part of the slots, and the larger ones make room. Otherwise
/// it would keep evicting its new keys while their old ones stay.
fn charged_bytes(policy: Policy, others_bytes: u64, own_slots: usize) -> u64 {
    let Policy { limit_bytes, .. } = policy;
    let part_bytes = (limit_bytes as f64 * own_slots as f64 / f64::from(SLOTS)) as u64;
    let fair_bytes = others_bytes.min(limit_bytes.saturating_sub(part_bytes));
    match policy.eviction() {
        cairn_engine::EvictionPolicy::NoEviction => others_bytes,
        // The others may have no keys to evict.
        it if it.is_volatile() => {
            fair_bytes.max(others_bytes.saturating_sub(limit_bytes / MARGIN_DIVISOR))
        }
        _ => fair_bytes,
    }
}

/// Whether some of a database's keys are changing their shard.
fn is_migrating(map: &ShardMap, db: Db) -> bool {
    map.owned().iter().any(|owned| owned.shard != owned.before && owned.run.first.db() == db.0)
}

/// Whether a report follows the last flush and migration. Its node's map may lag, and so may `map`,
/// until a lost coordinator is replaced.
fn is_current(map: &ShardMap, led: &ShardStatus, assigned_slots: usize) -> bool {
    let last = map.operation.as_ref().map_or(map.committed.revision, |it| it.id);
    led.revision >= map.revision && map.operation.is_none()
        || led.operation >= last
            && !led.is_held
            && (led.slots, led.leaving) == (assigned_slots as u64, 0)
}

impl ShardManager {
    /// Keeps the shares of the shards that this node leads current. Never returns.
    pub(super) async fn share_quotas(&self) {
        self.shards.wait_until_sharded().await;
        // The size of each share at the last survey that it caused.
        let (mut surveyed, mut revision) = (BTreeMap::<(ShardId, Db), u64>::new(), 0);
        // They overlap, so that a silent node does not delay the sizes of the others.
        let mut surveys = FuturesUnordered::new();
        loop {
            let (version, table) = (self.shards.version(), self.shards.table());
            if std::mem::replace(&mut revision, table.map.revision) != table.map.revision {
                surveyed.clear();
            }
            let (has_quotas, shares) = self.local_shares(&table);
            let name = |it: &Share| (it.route.shard(), it.db);
            let has_grown = |it: &Share| {
                let Policy { limit_bytes, .. } = it.policy;
                let free_bytes = limit_bytes.saturating_sub(it.own_bytes + it.logged_bytes);
                let step_bytes = (free_bytes / 2).max(limit_bytes / MARGIN_DIVISOR);
                let allowed =
                    |bytes| it.own_bytes <= bytes + step_bytes / table.map.shards.len() as u64;
                !surveyed.get(&name(it)).copied().is_some_and(allowed)
            };
            if shares.iter().any(|it| !is_migrating(&table.map, it.db) && has_grown(it)) {
                surveys.push(self.refresh_statuses());
                tokio::select! {
                    biased;
                    () = surveys.by_ref().collect() => {}
                    () = self.sleep(POLL_INTERVAL) => {}
                }
                surveyed.clear();
            }
            for share in &shares {
                let bytes = surveyed.entry(name(share)).or_insert(u64::MAX);
                *bytes = share.own_bytes.min(*bytes);
            }
            // An operation may have begun during the survey.
            let shares = if has_quotas { self.local_shares(&table).1 } else { shares };
            join_all(shares.iter().map(|share| self.update_share(&table, share))).await;
            drop(shares);
            tokio::select! {
                biased;
                () = self.shards.wait_for_table_after(version) => {}
                Some(()) = surveys.next() => {}
                () = self.sleep(if has_quotas { POLL_INTERVAL } else { IDLE_INTERVAL }) => {}
            }
        }
    }

    /// Returns whether any local replica has such a quota, and those of the shards led here.
    fn local_shares(&self, table: &RoutingTable) -> (bool, Vec<Share>) {
        // A follower may not have applied the operation that sets one yet.
        let (mut has_quotas, mut shares) = (table.map.operation.is_some(), Vec::new());
        for router in self.shards.with_data() {
            let Some(engine) = router.replica().try_read_data() else {
                has_quotas = true;
                continue;
            };
            let view = engine.store().view();
            let operation = engine.fence().map_or(0, |fence| fence.id());
            let is_current = table.map.operation.as_ref().is_none_or(|it| it.id <= operation)
                && !engine.is_held();
            for db in table.map.sharded().all().map(Db).filter(|db| view.may_have_block(*db)) {
                let policy = Policy::own(&view, db).unwrap_or_default();
                has_quotas |= policy.limit_bytes > 0;
                // The map may lag behind an operation that has made the database whole.
                let is_shared = policy.limit_bytes > 0 && engine.units().sharded().contains(db.0);
                if is_shared && is_current && router.replica().leads() {
                    let (own_bytes, logged_bytes) =
                        (view.bytes_with_derived(db), remote_bytes(&view, db));
                    let route = ShardRoute::Local(router.clone());
                    shares.push(Share { route, db, policy, own_bytes, logged_bytes, operation });
                }
            }
        }
        (has_quotas, shares)
    }

    async fn update_share(&self, table: &RoutingTable, share: &Share) {
        let (own, slots) = (share.route.shard(), table.map.slot_counts());
        let (mut others_bytes, mut least_bytes) = (0, 0);
        let is_shared = !is_migrating(&table.map, share.db);
        // The others' sizes must not predate a flush that this shard has applied, even if the map does.
        let has_flushed = |led: &ShardStatus| {
            share.operation <= table.map.revision
                || led.operation >= share.operation && !led.is_held
        };
        // Keys in transit are on two shards, so meanwhile each counts only its own.
        for shard in slots.keys().filter(|shard| **shard != own && is_shared) {
            match self.statuses.last_quorum_status(*shard) {
                Some((_, led))
                    if is_current(&table.map, &led, slots[shard]) && has_flushed(&led) =>
                {
                    others_bytes += led.bytes_of(share.db.0);
                }
                // The silent shard may still hold what was logged.
                _ => least_bytes = share.logged_bytes,
            }
        }
        let own_slots = slots.get(&own).copied().unwrap_or(0);
        let bytes = charged_bytes(share.policy, others_bytes, own_slots).max(least_bytes);
        let Policy { limit_bytes, .. } = share.policy;
        let free_bytes =
            limit_bytes.saturating_sub(share.own_bytes + bytes.max(share.logged_bytes));
        let tolerance_bytes =
            (free_bytes / 4 / slots.len() as u64).max(limit_bytes / PRECISION_DIVISOR);
        if bytes.abs_diff(share.logged_bytes) > tolerance_bytes {
            let encode = |out: &mut _| DatabaseChange::SetRemoteBytes(bytes).encode(out, share.db);
            let fill =
                |batch: &mut Batch| batch.push_encoded(CommandId::InternalDatabase.spec(), encode);
            // The next pass tries again.
            let _ = Fanout::of_node(&self.shards, &self.stats).ask(&share.route, fill).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_engine::EvictionPolicy::{AllKeysLru, NoEviction, VolatileLru};

    use super::*;

    #[test]
    fn a_shard_can_use_what_is_free_and_with_eviction_its_part() {
        for (policy, others_bytes, wanted) in [
            (NoEviction, 0, 0),
            (NoEviction, 3100, 3100),
            (AllKeysLru, 1000, 1000),
            (AllKeysLru, 3200, 2400),
            (VolatileLru, 2450, 2400),
            (VolatileLru, 3200, 3100),
        ] {
            let policy = Policy { limit_bytes: 3200, number: policy as u8 };
            assert_eq!(charged_bytes(policy, others_bytes, 4096), wanted, "{policy:?}");
        }
    }
}
