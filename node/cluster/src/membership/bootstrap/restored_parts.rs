//! The bootstrap rules for nodes that each hold one part of a restore.

use cairn_protocol::cluster::message::Member;

use crate::membership::identity::{Identity, RestoredParts};

/// Set in the tag of a restored part. No shard count is this high.
const RESTORED_BIT: u32 = 1 << 31;

/// Returns the value of the `shards` field in bootstrap messages, which is otherwise unused.
pub(super) fn founding_tag(own: &Identity) -> u32 {
    own.restored.map_or(1, |restored| restored.checksum | RESTORED_BIT)
}

/// Returns the reason, if any, why this node cannot found a cluster with the sender of `tag`.
pub(super) fn mismatch(own: &Identity, tag: u32) -> Option<&'static str> {
    match (own.restored.is_some(), tag & RESTORED_BIT != 0) {
        (true, true) if tag != founding_tag(own) => Some(
            "that node holds a part of another restore: restore all parts with the same --from, \
             --at and number of parts",
        ),
        (true, false) => Some("that node holds no part, and joins once all parts have met"),
        (false, true) => Some("that node holds a part of a restore, and waits for the other parts"),
        _ => None,
    }
}

/// Keeps a part out of a cluster that it did not found, where it would be a second, outdated leader
/// of its shards.
pub(super) fn check_may_join(own: &Identity, address: &str) -> Result<(), String> {
    let Some(RestoredParts { count, .. }) = own.restored else { return Ok(()) };
    Err(format!(
        "--dir holds part {}/{count} of a restore, but {address} already belongs to a cluster: to \
         join that cluster, start with an empty --dir; to replace it, stop all its nodes and \
         restore every part",
        own.node
    ))
}

/// Names the parts that are not among `met`.
pub(super) fn progress(RestoredParts { count, .. }: RestoredParts, met: &[Member]) -> String {
    let absent = (1..=u64::from(count)).filter(|part| met.iter().all(|it| it.node.0 != *part));
    let absent: Vec<_> = absent.map(|part| format!("{part}/{count}")).collect();
    match absent.is_empty() {
        true => format!("all {count} parts of the restore have met"),
        false => format!("waiting for the other parts of the restore: {}", absent.join(", ")),
    }
}
