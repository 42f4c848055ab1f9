//! Divides a node's evictions among its shards.
//!
//! A single shard evicts from the coldest tenth of its keys. To keep the same keys, the node samples
//! all its replicas, and asks each shard to evict in proportion to its part of the node's coldest
//! tenth.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cairn_engine::Evictable;
use cairn_protocol::ids::ShardId;
use cairn_replica::replica::node_memory::report::{EvictionRequest, NodeLoad};

/// The coldest `1 / COLD_DIVISOR` of a node's data are candidates.
const COLD_DIVISOR: u64 = 10;

/// The evictable data of a node's shards.
#[derive(Debug, Default)]
pub(super) struct EvictionShares {
    pub shards: BTreeMap<ShardId, Evictable>,
    /// Each shard's cold bytes, largest first.
    cold: Vec<(ShardId, u64)>,
}

/// Returns how much a full node evicts beyond its excess, so that not every write causes a round.
fn ahead_bytes(memory_bytes: u64) -> u64 {
    (memory_bytes / 256).clamp(128 << 10, 4 << 20)
}

impl EvictionShares {
    /// Finds the cold data, given the eviction scores of a sample of each shard's keys.
    pub fn set_samples(&mut self, samples: Vec<(ShardId, Vec<(u64, u64)>)>) {
        let mut keys = Vec::new();
        for (shard, scores) in samples {
            let bytes = self.shards[&shard].shared_bytes.div_ceil(scores.len().max(1) as u64);
            keys.extend(scores.into_iter().map(|score| (score, shard, bytes)));
        }
        keys.sort_unstable();
        let mut left_bytes = keys.iter().map(|key| key.2).sum::<u64>().div_ceil(COLD_DIVISOR);
        let mut cold = BTreeMap::new();
        while let Some((_, shard, bytes)) = keys.pop().filter(|_| left_bytes > 0) {
            *cold.entry(shard).or_default() += bytes;
            left_bytes = left_bytes.saturating_sub(bytes);
        }
        self.cold = cold.into_iter().collect();
        self.cold.sort_by_key(|(_, bytes)| Reverse(*bytes));
    }

    /// Returns the shard and size of the largest evictable tenant.
    fn largest_tenant(&self) -> Option<(ShardId, u64)> {
        let tenants = self.shards.iter().map(|(shard, it)| (*shard, it.tenant_bytes));
        tenants.filter(|(_, bytes)| *bytes > 0).max_by_key(|(_, bytes)| *bytes)
    }

    fn all_shared_bytes(&self) -> u64 {
        self.shards.values().map(|it| it.all_shared_bytes).sum()
    }

    /// Returns [`NodeLoad::largest_party_bytes`].
    pub fn largest_party_bytes(&self, load: &NodeLoad) -> u64 {
        if load.data_bytes + 4 * ahead_bytes(load.memory_bytes) < load.memory_bytes {
            return 0;
        }
        self.largest_tenant().map_or(0, |(_, bytes)| bytes).max(self.all_shared_bytes())
    }

    /// Returns the evictions that reduce a node's excess.
    pub fn requests(&self, load: &NodeLoad) -> BTreeMap<ShardId, EvictionRequest> {
        let NodeLoad { memory_bytes, data_bytes, excess_bytes, .. } = *load;
        if excess_bytes == 0 {
            return BTreeMap::new();
        }
        let extra_bytes = match data_bytes - excess_bytes > memory_bytes {
            // The excess from migrations is evicted in proportion to clients' writes.
            true => excess_bytes / 8,
            false => ahead_bytes(memory_bytes),
        };
        // The sample says nothing about warmer keys, so a large excess takes several rounds.
        let wanted_bytes = (excess_bytes + extra_bytes).min(data_bytes / (2 * COLD_DIVISOR));
        let request =
            |bytes, is_for_tenant| EvictionRequest { bytes, is_for_tenant, ..Default::default() };
        let cold = self.cold.iter().filter_map(|(shard, cold_bytes)| {
            let shared = self.shards.get(shard)?;
            Some((*shard, *cold_bytes, shared.shared_bytes.checked_div(shared.shared_keys)?))
        });
        let all_cold_bytes: u64 = cold.clone().map(|(_, bytes, _)| bytes).sum();
        if let Some((shard, bytes)) = self.largest_tenant()
            && (bytes > self.all_shared_bytes() || all_cold_bytes == 0)
        {
            return [(shard, request(wanted_bytes.min(bytes), true))].into();
        }
        let mut left_bytes = wanted_bytes;
        let requests = cold.map_while(|(shard, cold_bytes, key_bytes)| {
            let share = cold_bytes as f64 / all_cold_bytes as f64;
            let bytes = ((share * wanted_bytes as f64).ceil() as u64).min(left_bytes);
            // A shard evicts whole keys. If they are large, a few shards free enough.
            left_bytes = left_bytes.saturating_sub(bytes.next_multiple_of(key_bytes.max(1)));
            (bytes > 0).then(|| (shard, request(bytes, false)))
        });
        requests.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns shards of 64 MiB, whose keys have been idle for up to the given times.
    fn shards(key_bytes: u64, idle: [u64; 4]) -> EvictionShares {
        let shared_bytes = 64 * MIB;
        let shared_keys = shared_bytes / key_bytes;
        let data = Evictable {
            shared_keys,
            shared_bytes,
            all_shared_bytes: shared_bytes,
            ..Evictable::default()
        };
        let ids = (0..4).map(ShardId);
        let shards = ids.clone().map(|shard| (shard, data)).collect();
        let mut shares = EvictionShares { shards, cold: Vec::new() };
        let scores = |idle| (1..=100).map(|rank| (idle * rank, 0)).collect();
        shares.set_samples(ids.zip(idle.map(scores)).collect());
        shares
    }

    /// Returns the KiB that each shard must evict for an excess of 1 MiB.
    fn requested_kib(shares: &EvictionShares) -> Vec<(u32, u64)> {
        let (memory_bytes, data_bytes) = (256 * MIB, 257 * MIB);
        let load = NodeLoad { memory_bytes, data_bytes, excess_bytes: MIB, ..NodeLoad::default() };
        shares.requests(&load).iter().map(|(shard, it)| (shard.0, it.bytes >> 10)).collect()
    }

    #[test]
    fn only_shards_with_cold_keys_evict() {
        assert_eq!(requested_kib(&shards(128, [1, 50, 2, 50])), [(1, 1024), (3, 1024)]);
    }

    #[test]
    fn large_keys_are_not_evicted_from_every_shard() {
        assert_eq!(requested_kib(&shards(128, [1; 4])).len(), 4);
        assert_eq!(requested_kib(&shards(2 * MIB, [1; 4])).len(), 1);
    }

    #[test]
    fn a_tenant_is_compared_with_the_shared_data_of_all_shards() {
        let mut shares = shards(128, [1, 50, 1, 1]);
        for (tenant_mib, evicting) in [(100, 1), (300, 2)] {
            shares.shards.get_mut(&ShardId(2)).unwrap().tenant_bytes = tenant_mib * MIB;
            assert_eq!(requested_kib(&shares), [(evicting, 2048)]);
        }
    }
}
