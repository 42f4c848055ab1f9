//! Frees staged chunks of large arguments whose command will never arrive: the staging node
//! crashed, or a chunk's outcome is unknown.
//!
//! Only the leader checks, using its own observations. A staging node sends chunks back to back and
//! waits at most ten seconds for a leader, so a stage that is idle for longer is abandoned.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_engine::encode_drop_stages;
use cairn_engine::system_records::{SystemRecord, scan_skipping_large_slots};
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_replica::replica::Replica;
use cairn_store::Db;

use crate::routing::shard_client::ShardClient;

/// Poll interval.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// All stages are dropped when no chunk has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// A stage this old is dropped even while others are active.
const MAX_AGE: Duration = Duration::from_secs(600);
/// Maximum stages examined and dropped per pass.
const BATCH_SIZE: usize = 1024;

/// The staged arguments seen in the last pass.
#[derive(Debug, Default)]
pub struct AbandonedStages {
    /// Length and first-seen time, by stage id.
    seen: BTreeMap<u64, (u64, Instant)>,
    /// When `seen` last changed.
    changed: Option<Instant>,
}

impl AbandonedStages {
    /// Records the current stages (id to length) and returns the ids to drop.
    fn find_abandoned(&mut self, now: Instant, found: &BTreeMap<u64, u64>) -> Vec<u64> {
        let seen = |(id, len): (&u64, &u64)| {
            let first = self.seen.get(id).map_or(now, |(_, first)| *first);
            (*id, (*len, first))
        };
        let seen: BTreeMap<u64, (u64, Instant)> = found.iter().map(seen).collect();
        if seen != self.seen {
            self.changed = Some(now);
        }
        self.seen = seen;
        let since = |at: Instant| now.duration_since(at);
        let is_quiet = self.changed.is_some_and(|at| since(at) >= IDLE_TIMEOUT);
        let old = self.seen.iter().filter(|(_, (_, first))| is_quiet || since(*first) >= MAX_AGE);
        old.map(|(id, _)| *id).collect()
    }
}

/// Drops abandoned stages, if this node leads.
pub async fn drop_abandoned(client: &mut ShardClient<'_>, abandoned: &mut AbandonedStages) {
    if !client.replica().leads() {
        *abandoned = AbandonedStages::default();
        return;
    }
    let old = abandoned.find_abandoned(clock::now(), &staged(client.replica()));
    if old.is_empty() {
        return;
    }
    tracing::warn!("dropping {} large staged arguments whose commands never arrived", old.len());
    let spec = CommandId::InternalDropStages.spec();
    client.batch().push_encoded(spec, |out| encode_drop_stages(out, &old));
    client.run().await;
    // On failure, the next pass retries.
    client.batch().take_replies(&mut Vec::new());
}

/// Returns the length of each stage, by id.
fn staged(replica: &Replica) -> BTreeMap<u64, u64> {
    let engine = replica.read();
    let mut found = BTreeMap::new();
    if engine.store().len(Db::STAGE) == 0 {
        return found;
    }
    // Corruption is reported by the command that reads the stage.
    let _ = scan_skipping_large_slots(&engine.store().view(), &mut |record| {
        if let SystemRecord::Staged(id) = SystemRecord::named(&record.key()?) {
            found.insert(id, record.value().len());
        }
        Ok(found.len() < BATCH_SIZE)
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_stages_are_kept_and_idle_ones_dropped() {
        let (mut abandoned, start) = (AbandonedStages::default(), clock::now());
        let mut check = |seconds, found: &[(u64, u64)]| {
            let found = found.iter().copied().collect();
            abandoned.find_abandoned(start + Duration::from_secs(seconds), &found)
        };
        assert!(check(0, &[]).is_empty());
        assert!(check(100, &[]).is_empty());
        assert!(check(101, &[(7, 10)]).is_empty());
        assert!(check(110, &[(7, 20)]).is_empty());
        assert!(check(124, &[(7, 20), (9, 1)]).is_empty());
        assert!(check(138, &[(7, 20), (9, 1)]).is_empty());
        assert_eq!(check(139, &[(7, 20), (9, 1)]), [7, 9]);
        // Other stages stay active throughout.
        for second in (140..700).step_by(10) {
            assert!(check(second, &[(7, 20), (9, second)]).is_empty());
        }
        assert_eq!(check(701, &[(7, 20), (10, 3)]), [7]);
    }
}
