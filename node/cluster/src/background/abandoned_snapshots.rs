//! Drops snapshots left by interrupted backups. A backup of sharded data holds a snapshot of all
//! shards for a few seconds, and the node that should drop it may crash.

use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Argv;
use cairn_replica::backup::SNAPSHOT_TIMEOUT;
use cairn_store::Snapshot;
use cairn_store::layout::backup::SNAPSHOT_PREFIX;

use crate::routing::shard_client::ShardClient;

/// Age at which a backup's snapshot counts as abandoned. No backup needs its snapshot this long.
const MAX_AGE_MS: u64 = SNAPSHOT_TIMEOUT.as_millis() as u64 * 3 / 2;

/// Whether a snapshot belongs to a backup and is too old to be in use.
fn is_abandoned(snapshot: &Snapshot, now_ms: u64) -> bool {
    snapshot.name.starts_with(SNAPSHOT_PREFIX) && snapshot.taken_ms + MAX_AGE_MS < now_ms
}

/// Drops abandoned backup snapshots, if this node leads.
pub async fn drop_backup_snapshots(client: &mut ShardClient<'_>) {
    let replica = client.replica();
    if !replica.leads() {
        return;
    }
    let now_ms = replica.wall_ms();
    // Ignore read errors here: the scrubber reports corruption.
    let mut existing = replica.read().store().snapshots().unwrap_or_default();
    existing.retain(|snapshot| is_abandoned(snapshot, now_ms));
    for snapshot in existing {
        tracing::warn!(
            "cleaning up after a backup that never started in shard {}",
            client.replica().shard()
        );
        let argv = [&b"CAIRN.SNAPSHOT"[..], b"DROP", &snapshot.name];
        let spec = CommandId::SnapshotDrop.spec();
        client.batch().push_write(spec, 0, Argv::from(&argv[..]), false);
        client.run().await;
        // On failure, the next pass retries.
        client.batch().take_replies(&mut Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::layout::backup::backup_snapshot_name;

    use super::*;

    #[test]
    fn only_old_backup_snapshots_are_abandoned() {
        let taken = |name: &[u8], taken_ms| {
            let name = name.to_vec();
            Snapshot { name, taken_ms, index: 1, live_bytes: 0, kept_blocks: 0 }
        };
        let name = backup_snapshot_name(&[7; 16]);
        assert!(is_abandoned(&taken(&name, 1000), 1001 + MAX_AGE_MS));
        assert!(!is_abandoned(&taken(&name, 1000), 1000 + MAX_AGE_MS));
        assert!(!is_abandoned(&taken(b"backup:07", 1000), u64::MAX));
    }
}
