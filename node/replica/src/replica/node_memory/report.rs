//! The memory report that a node sends to its peers.

use std::collections::BTreeMap;

use cairn_protocol::ids::{LogIndex, ShardId};

/// Words of a node's record and of each grant. Unused ones are zero and reserved.
const RECORD_WORDS: usize = 8;

/// The state of a node's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// Its `--memory`.
    pub memory_bytes: u64,
    /// Size of its replicas, without data in transit.
    pub data_bytes: u64,
    /// How much clients have written beyond `memory_bytes`.
    pub excess_bytes: u64,
    /// Free space under `--dir`, where a unit can exist twice while it migrates.
    pub spare_bytes: u64,
    /// In a full cache, the size of the tenant or shared data that is evicted from; otherwise 0.
    pub largest_party_bytes: u64,
}

/// A node's request to evict from a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionRequest {
    /// How much to evict.
    pub bytes: u64,
    /// Evict from the shard's largest tenant, instead of from keys without a tenant.
    pub is_for_tenant: bool,
    /// The last entry that the node had applied. Later evictions count towards `bytes`.
    pub applied: LogIndex,
}

/// The memory that a node offers to one of its shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The memory that the node's other shards use.
    pub others_bytes: u64,
    /// How much of that can be evicted.
    pub evictable_bytes: u64,
    /// The eviction that the node requests.
    pub eviction: EvictionRequest,
    /// The size of the shard itself, as of `eviction.applied`.
    pub shard_bytes: u64,
}

/// A node's load and grants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryReport {
    /// Increases with each report, since they can overtake each other.
    pub sequence: u64,
    /// The node's load.
    pub load: NodeLoad,
    /// A grant for each of the node's replicas.
    pub grants: BTreeMap<ShardId, Grant>,
}

impl MemoryReport {
    /// Encodes the report as records of little-endian words.
    pub fn encode(&self) -> Vec<u8> {
        let NodeLoad { memory_bytes, data_bytes, excess_bytes, spare_bytes, .. } = self.load;
        let (sequence, party_bytes) = (self.sequence, self.load.largest_party_bytes);
        let head: [u64; RECORD_WORDS] =
            [sequence, memory_bytes, data_bytes, excess_bytes, spare_bytes, party_bytes, 0, 0];
        let grants = self.grants.iter().flat_map(|(shard, grant)| {
            let EvictionRequest { bytes, is_for_tenant, applied } = grant.eviction;
            let (shard, flags) = (shard.0.into(), is_for_tenant.into());
            let Grant { others_bytes, evictable_bytes, shard_bytes, .. } = *grant;
            [shard, others_bytes, evictable_bytes, bytes, flags, applied.0, shard_bytes, 0]
        });
        head.into_iter().chain(grants).flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes a report, or returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<MemoryReport> {
        let (words, []) = bytes.as_chunks() else { return None };
        let ([head, grants @ ..], []) = words.as_chunks::<RECORD_WORDS>() else { return None };
        // Clamped, so that sums cannot overflow.
        let read = |word| u64::from_le_bytes(word).min(1 << 60);
        let [
            sequence,
            memory_bytes,
            data_bytes,
            excess_bytes,
            spare_bytes,
            largest_party_bytes,
            ..,
        ] = head.map(read);
        let grants = grants.iter().map(|record| {
            let [shard, others_bytes, evictable_bytes, bytes, flags, applied, shard_bytes, _] =
                record.map(read);
            let eviction = EvictionRequest {
                bytes,
                is_for_tenant: flags & 1 == 1,
                applied: LogIndex(applied),
            };
            Some((
                ShardId(shard.try_into().ok()?),
                Grant { others_bytes, evictable_bytes, eviction, shard_bytes },
            ))
        });
        let load =
            NodeLoad { memory_bytes, data_bytes, excess_bytes, spare_bytes, largest_party_bytes };
        Some(MemoryReport { sequence, load, grants: grants.collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_partial_records_are_rejected() {
        let words = [1, 2, 3, 4, 5, 6, 0, 0, 7, 8, 9, 10, 1, 11, 12, 0];
        let bytes = words.map(u64::to_le_bytes).concat();
        let load = NodeLoad {
            memory_bytes: 2,
            data_bytes: 3,
            excess_bytes: 4,
            spare_bytes: 5,
            largest_party_bytes: 6,
        };
        let eviction = EvictionRequest { bytes: 10, is_for_tenant: true, applied: LogIndex(11) };
        let grant = Grant { others_bytes: 8, evictable_bytes: 9, eviction, shard_bytes: 12 };
        let grants = [(ShardId(7), grant)].into();
        let report = MemoryReport { sequence: 1, load, grants };
        assert_eq!(report.encode(), bytes);
        assert_eq!(MemoryReport::decode(&bytes), Some(report));
        for len in 0..bytes.len() {
            assert_eq!(MemoryReport::decode(&bytes[..len]).is_some(), len == 64, "{len}");
        }
        assert_eq!(MemoryReport::decode(&[0xff; 128]), None, "there is no such shard");
    }
}
