//! Keeps a restore from evicting a cache's live keys.

use cairn_host::units::human_bytes;

use crate::connection::Client;

/// A full cache still takes a copy of 1/N of its size, like any other writes.
const EVICTION_DIVISOR: u64 = 100;

/// The bytes that a restore may write.
pub(super) struct Headroom {
    limit_bytes: u64,
    written_bytes: u64,
}

impl Headroom {
    pub(super) const UNLIMITED: Headroom = Headroom { limit_bytes: u64::MAX, written_bytes: 0 };

    /// Measures the fullest node. Without eviction, the cluster itself refuses what does not fit.
    pub(super) fn of(client: &mut Client) -> Result<Headroom, String> {
        let info = client.info("memory")?;
        if info.field("maxmemory_policy").is_none_or(|policy| policy == "noeviction") {
            return Ok(Headroom::UNLIMITED);
        }
        let status = client.call_raw(&[b"CAIRN.CLUSTER", b"STATUS"])?;
        let layout: serde_json::Value =
            serde_json::from_slice(status.as_bytes().unwrap_or_default()).unwrap_or_default();
        let is_sharded = layout["revision"].as_u64() > Some(0);
        let nodes = layout["nodes"].as_array().filter(|_| is_sharded).into_iter().flatten();
        let sizes = nodes
            .filter_map(|node| node["capacity_bytes"].as_u64().zip(node["used_bytes"].as_u64()));
        let sizes = sizes.chain(info.number("maxmemory").zip(info.number("used_memory")));
        let free = sizes
            .filter(|(max, _)| *max > 0)
            .map(|(max, used)| max.saturating_sub(used) + max / EVICTION_DIVISOR);
        Ok(Headroom { limit_bytes: free.min().unwrap_or(u64::MAX), written_bytes: 0 })
    }

    /// Accounts for keys that are about to be written.
    pub(super) fn take(&mut self, bytes: u64) -> Result<(), String> {
        self.written_bytes += bytes;
        if self.written_bytes <= self.limit_bytes {
            return Ok(());
        }
        Err(format!(
            "the copy needs more than {}, and would evict live keys: raise maxmemory, or \
             restore into another node",
            human_bytes(self.limit_bytes)
        ))
    }
}
