//! Decides whether the nodes of a migration's target have space for a chunk.
//!
//! A chunk counts against no limit while it is in transit, and a node that also holds the source
//! gains nothing in the end. Other nodes may exceed their memory by their reserve, so that full nodes
//! can exchange data.

use cairn_protocol::ids::NodeId;

use super::report::NodeLoad;
use super::reserve_bytes;

/// Why a chunk cannot start, and what would help.
#[derive(Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The error text.
    pub reason: String,
    /// Whether the target could take the chunks after this one.
    pub is_oversized: bool,
}

/// Checks that one node of the target can take a chunk of `bytes`.
pub fn check(
    node: NodeId,
    load: &NodeLoad,
    holds_source: bool,
    bytes: u64,
) -> Result<(), Obstacle> {
    let reserve_bytes = reserve_bytes(load.memory_bytes);
    let free_bytes = (load.memory_bytes + reserve_bytes).saturating_sub(load.data_bytes);
    let (is_oversized, mib) = (bytes > reserve_bytes, |bytes: u64| bytes.div_ceil(1 << 20));
    let pool_bytes = bytes + bytes / 4;
    let reason = match () {
        () if bytes <= free_bytes => return Ok(()),
        () if !holds_source => format!(
            "node {node} lacks {} MiB of memory: raise its --memory or delete keys",
            mib(bytes - free_bytes)
        ),
        () if !is_oversized || pool_bytes <= load.spare_bytes => return Ok(()),
        () => format!(
            "node {node} needs {} MiB for a temporary second copy: give its --dir more space (RAM, if it is \
             in memory) or delete keys",
            mib(pool_bytes)
        ),
    };
    Err(Obstacle { reason, is_oversized })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_takes_what_fits_its_reserve_or_what_it_already_holds() {
        let check = |data_mib: u64, spare_mib: u64, holds_source, mib: u64| {
            let (data_bytes, spare_bytes) = (data_mib << 20, spare_mib << 20);
            let load =
                NodeLoad { memory_bytes: 64 << 20, data_bytes, spare_bytes, ..NodeLoad::default() };
            check(NodeId(7), &load, holds_source, mib << 20).map_err(|it| it.reason)
        };
        assert_eq!(check(64, 0, false, 4), Ok(()));
        assert!(check(67, 99, false, 4).unwrap_err().starts_with("node 7 lacks 3 MiB"));
        assert_eq!(check(99, 0, true, 4), Ok(()));
        assert_eq!(check(64, 50, true, 40), Ok(()));
        assert!(check(64, 49, true, 40).unwrap_err().starts_with("node 7 needs 50 MiB"));
    }
}
