//! Chooses the number of shards for `--shards auto`, as a pure function of data and nodes.

use cairn_protocol::ids::ShardId;
use cairn_protocol::slot_map::{SHARDS_MAX, ShardMap};

use super::plan::{ClusterView, shard_count};

const SHARDS_MIN: u64 = 4;
/// A full node holds at least this many replicas. Placement can leave up to one replica's size
/// unused on a node, whereas each replica costs RAM and CPU.
const REPLICAS_PER_FULL_NODE: u64 = 10;
/// Shards merge only if the data could then grow by this factor, or fill the cluster, without a
/// split.
const MERGE_HEADROOM: u64 = 3;

/// Returns the number of shards that the cluster should have.
pub(super) fn wanted_count(map: &ShardMap, seen: &ClusterView) -> usize {
    let bytes = map.shards.keys().chain([&ShardId::FIRST]).map(|shard| seen.bytes(*shard)).sum();
    count_for(shard_count(map), bytes, &seen.capacities(), map.replicas)
}

fn count_for(current: usize, bytes: u64, capacities: &[u64], replicas: u16) -> usize {
    let (Some(smallest), nodes) = (capacities.iter().min(), capacities.len() as u64) else {
        return current;
    };
    // One tiny node must not multiply the replicas on all others.
    let mean: u64 = capacities.iter().map(|bytes| bytes / nodes).sum();
    let shard_bytes = ((mean / 2).max(*smallest) / REPLICAS_PER_FULL_NODE).max(1);
    let one_per_node = nodes.div_ceil(replicas.max(1).into());
    // With powers of two, splitting every shard in place keeps their sizes equal.
    let needed = |bytes: u64| {
        let count = bytes.div_ceil(shard_bytes).max(one_per_node);
        count.clamp(SHARDS_MIN, SHARDS_MAX as u64).next_power_of_two() as usize
    };
    // After a shrink, the data cannot grow by that much.
    let full_bytes = mean.saturating_mul(nodes) / nodes.min(replicas.max(1).into());
    let grown_bytes = bytes.saturating_mul(MERGE_HEADROOM).min(full_bytes);
    current.clamp(needed(bytes), needed(grown_bytes.max(bytes.saturating_add(bytes / 4))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_follows_the_data_with_hysteresis() {
        let mut count = 0;
        for (bytes, wanted) in [
            (0, 4),
            (400, 4),
            (401, 8),
            (399, 8),
            (1000, 16),
            (267, 16),
            (266, 8),
            (800, 8),
            (0, 4),
        ] {
            count = count_for(count, bytes, &[1000; 3], 3);
            assert_eq!(count, wanted, "{bytes} bytes");
        }
    }

    #[test]
    fn the_count_follows_the_nodes() {
        assert_eq!(count_for(4, 0, &[1000; 12], 1), 16);
        assert_eq!(count_for(8, 800, &[1000, 1000, 500], 3), 16);
        assert_eq!(count_for(8, 600, &[1000, 1000, 1000, 10], 3), 32);
        assert_eq!(count_for(8, u64::MAX, &[1], 0), SHARDS_MAX);
        assert_eq!(count_for(64, 600, &[1000; 3], 3), 16);
        assert_eq!(count_for(8, 800, &[], 3), 8);
    }
}
