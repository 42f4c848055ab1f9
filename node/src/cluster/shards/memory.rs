//! Shares out a node's memory among the shards that it has replicas of.
//!
//! Each shard has a limit, on which its group has agreed: so all its replicas admit the same. Who leads it sets it
//! again and again, to what the shard holds and its part of what is free on the fullest of its nodes. Half of that
//! goes to those that grow, as fast as they do. What a node holds together may come to a little more than its
//! `--memory` for the moment in which all of them grow at once.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_engine::encode_memory;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;

use super::Keeper;
use super::standing::Standing;
use crate::routing::client::ShardClient;
use crate::shard::batch::Submission;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
/// What the first shard may always take: users and the map are kept there.
const FIRST_BYTES: u64 = 4 << 20;
/// A limit is set anew when it leaves another room than it should, by this part of that and so many bytes.
const OFF: (u64, u64) = (8, 64 << 10);

/// What a shard may come to that holds `bytes` and grew by `grown`, on a node that stands like this.
fn share(standing: &Standing, bytes: u64, grown: u64, grown_in_all: u64) -> u64 {
    let free = standing.capacity_bytes.saturating_sub(standing.used_bytes);
    let even = free / 2 / standing.replicas.max(1);
    let part = u128::from(free / 2) * u128::from(grown) / u128::from(grown_in_all.max(1));
    let for_growth = if grown_in_all == 0 { even } else { part as u64 };
    bytes + even + for_growth
}

impl Keeper {
    /// Shares out for as long as the node runs.
    pub(super) async fn share_memory(&self) {
        let mut submission = Submission::new();
        // What each shard here held at the last look, and what it grew by, older growth counting less.
        let mut held: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
        loop {
            self.shards.are_spread().await;
            self.rest(LOOK).await;
            let here = self.shards.here();
            for router in &here {
                let bytes = router.replica().read().store().content_bytes();
                let (last, grown) = held.entry(router.replica().shard()).or_insert((bytes, 0));
                *grown = (*grown - *grown / 4) + bytes.saturating_sub(*last);
                *last = bytes;
            }
            let grown_in_all = held.values().map(|(_, grown)| grown).sum();
            let own = Standing {
                capacity_bytes: self.settings.capacity_bytes,
                used_bytes: held.values().map(|(bytes, _)| bytes).sum(),
                replicas: here.len() as u64,
                ..Standing::default()
            };
            let standings = self.standings.all();
            for router in &here {
                let replica = router.replica();
                if !replica.leads() || !replica.takes_version(2) {
                    continue;
                }
                let (bytes, grown) = held[&replica.shard()];
                let members = replica.members();
                let others = members.iter().filter(|member| member.node != self.shards.node());
                let others = others.filter_map(|member| standings.get(&member.node));
                let others =
                    others.map(|(_, standing)| share(standing, bytes, grown, grown_in_all));
                let own = share(&own, bytes, grown, grown_in_all);
                let least = match replica.shard() == ShardId::FIRST {
                    true => bytes + FIRST_BYTES,
                    // 0 would be no limit.
                    false => 1,
                };
                let wanted = others.chain([own]).min().unwrap_or(own).max(least);
                let limit = replica.read().store().limit_bytes();
                if limit.abs_diff(wanted) > (wanted - bytes) / OFF.0 + OFF.1 {
                    let mut way = ShardClient::new(router, 0, &self.stats, &mut submission);
                    let spec = CommandId::InternalMemory.spec();
                    way.batch().push_encoded(spec, |out| encode_memory(out, wanted));
                    way.run().await;
                    way.batch().take_replies(&mut Vec::new());
                }
            }
            held.retain(|shard, _| here.iter().any(|router| router.replica().shard() == *shard));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_free_goes_to_those_that_grow_and_to_all() {
        let standing = |used_bytes| Standing {
            capacity_bytes: 1000,
            used_bytes,
            replicas: 4,
            ..Standing::default()
        };
        assert_eq!(share(&standing(200), 50, 0, 0), 50 + 100 + 100);
        assert_eq!(share(&standing(200), 50, 10, 10), 50 + 100 + 400);
        assert_eq!(share(&standing(200), 50, 0, 10), 50 + 100);
        assert_eq!(share(&standing(1200), 50, 10, 10), 50, "a node that is full gives nothing");
    }
}
