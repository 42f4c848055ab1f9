//! Divides a node's memory among its replicas.
//!
//! Each shard's limit is committed through its log, so all replicas admit the same writes. The
//! leader periodically sets it to the shard's size plus its share of the free memory on its fullest
//! node. Half of the free memory is divided by growth rate. A node may briefly exceed `--memory`
//! slightly if all its shards grow at once.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_engine::encode_memory;
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::ShardId;

use super::ShardManager;
use super::node_status::NodeStatus;
use crate::routing::shard_client::ShardClient;
use crate::shard::batch::Submission;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Guaranteed headroom of the first shard, which stores the users and the map.
const FIRST_SHARD_HEADROOM_BYTES: u64 = 4 << 20;
/// `(divisor, bytes)`: a limit is updated only if it is off by more than `headroom / divisor +
/// bytes`.
const TOLERANCE: (u64, u64) = (8, 64 << 10);

/// Returns the limit that one node allows a shard that holds `bytes` and grew by `grown`.
fn share(status: &NodeStatus, bytes: u64, grown: u64, grown_in_all: u64) -> u64 {
    let free = status.capacity_bytes.saturating_sub(status.used_bytes);
    let even = free / 2 / status.replicas.max(1);
    let part = u128::from(free / 2) * u128::from(grown) / u128::from(grown_in_all.max(1));
    let for_growth = if grown_in_all == 0 { even } else { part as u64 };
    bytes + even + for_growth
}

impl ShardManager {
    /// Adjusts the limits of the shards that this node leads, forever.
    pub(super) async fn share_memory(&self) {
        let mut submission = Submission::new();
        // Each local shard's last size and exponentially decayed growth.
        let mut held: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
        loop {
            self.shards.wait_until_sharded().await;
            self.sleep(POLL_INTERVAL).await;
            let routers = self.shards.local();
            for router in &routers {
                let bytes = router.replica().read().store().content_bytes();
                let (last, grown) = held.entry(router.replica().shard()).or_insert((bytes, 0));
                *grown = (*grown - *grown / 4) + bytes.saturating_sub(*last);
                *last = bytes;
            }
            let grown_in_all = held.values().map(|(_, grown)| grown).sum();
            let own = NodeStatus {
                capacity_bytes: self.settings.capacity_bytes,
                used_bytes: held.values().map(|(bytes, _)| bytes).sum(),
                replicas: routers.len() as u64,
                ..NodeStatus::default()
            };
            let statuses = self.statuses.all();
            for router in &routers {
                let replica = router.replica();
                if !replica.leads() || !replica.supports(Rule::Sharding) {
                    continue;
                }
                let (bytes, grown) = held[&replica.shard()];
                let members = replica.members();
                let others = members.iter().filter(|member| member.node != self.shards.node());
                let others = others.filter_map(|member| statuses.get(&member.node));
                let others = others.map(|(_, status)| share(status, bytes, grown, grown_in_all));
                let own = share(&own, bytes, grown, grown_in_all);
                let min_bytes = match replica.shard() == ShardId::FIRST {
                    true => bytes + FIRST_SHARD_HEADROOM_BYTES,
                    // 0 would mean unlimited.
                    false => 1,
                };
                let wanted = others.chain([own]).min().unwrap_or(own).max(min_bytes);
                let limit = replica.read().store().limit_bytes();
                if limit.abs_diff(wanted) > (wanted - bytes) / TOLERANCE.0 + TOLERANCE.1 {
                    let mut client = ShardClient::new(router, 0, &self.stats, &mut submission);
                    let spec = CommandId::InternalMemory.spec();
                    client.batch().push_encoded(spec, |out| encode_memory(out, wanted));
                    client.run().await;
                    client.batch().take_replies(&mut Vec::new());
                }
            }
            held.retain(|shard, _| routers.iter().any(|router| router.replica().shard() == *shard));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_memory_is_split_evenly_and_by_growth() {
        let status = |used_bytes| NodeStatus {
            capacity_bytes: 1000,
            used_bytes,
            replicas: 4,
            ..NodeStatus::default()
        };
        assert_eq!(share(&status(200), 50, 0, 0), 50 + 100 + 100);
        assert_eq!(share(&status(200), 50, 10, 10), 50 + 100 + 400);
        assert_eq!(share(&status(200), 50, 0, 10), 50 + 100);
        assert_eq!(share(&status(1200), 50, 10, 10), 50, "a node that is full gives nothing");
    }
}
