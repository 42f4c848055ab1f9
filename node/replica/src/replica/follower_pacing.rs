//! Paces a leader's writers for followers that apply too slowly, which would otherwise fall behind for
//! good.
//!
//! While such a follower reports its progress, the leader admits somewhat less than that, so the
//! follower catches up. Stalls are bounded, and end when the reports do.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_protocol::ids::NodeId;
use cairn_raft::runtime::{Instant, sleep};
use parking_lot::Mutex;

use super::Replica;
use super::full_sync::WriteThrottle;
use super::shard_suffix;
use crate::logging_throttle::MessageThrottle;

/// The share of a follower's progress that the leader may add, in percent.
const ADMITTED_PERCENT: u64 = 80;
/// Interval at which the limit follows the reports.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a report is valid.
const REPORT_TTL: Duration = Duration::from_millis(250);

/// See the [module](self).
pub(super) struct FollowerPacing {
    pub(super) throttle: WriteThrottle,
    /// Per follower, the total size of applied entries that it allows, and its last report's time.
    limits: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    log: MessageThrottle,
}

impl FollowerPacing {
    pub(super) fn new() -> FollowerPacing {
        let (limits, log) = Default::default();
        FollowerPacing { throttle: WriteThrottle::new(), limits, log }
    }

    /// Records a report. Returns true if there was no valid one, so that the limit needs a task.
    fn record(&self, node: NodeId, progress_bytes: u64, applied_bytes: u64, now: Instant) -> bool {
        let mut limits = self.limits.lock();
        let is_first = limits.is_empty();
        let limit_bytes = limits.get(&node).map_or(applied_bytes, |(limit, _)| *limit);
        // Writes beyond the limit are a debt, but an unused allowance is not saved up.
        let credit_bytes = progress_bytes.saturating_mul(ADMITTED_PERCENT) / 100;
        limits.insert(node, (limit_bytes.min(applied_bytes).saturating_add(credit_bytes), now));
        is_first
    }

    /// Returns the lowest limit among the valid reports.
    fn limit_bytes(&self, now: Instant) -> Option<u64> {
        let mut limits = self.limits.lock();
        limits.retain(|_, (_, at)| now < *at + REPORT_TTL);
        limits.values().map(|(limit, _)| *limit).min()
    }
}

impl Replica {
    /// Handles the report of a lagging follower, which has applied `progress_bytes` since its last.
    pub fn pace_writes_for(&self, node: NodeId, progress_bytes: u64) {
        let (pacing, now) = (&self.follower_pacing, self.executor.now());
        if !pacing.record(node, progress_bytes, self.pool.pace.applied_bytes(), now) {
            return;
        }
        if pacing.log.should_log(now, &node.to_string()) {
            tracing::warn!(
                "node {node} is slow to apply the writes{}: they are paced until it has caught up",
                shard_suffix(self.shard)
            );
        }
        let weak = self.itself.clone();
        // The driver that runs this task then proposes what a higher limit admits.
        let task = async move {
            let mut open_at = now;
            while let Some(replica) = weak.upgrade() {
                let (pacing, now) = (&replica.follower_pacing, replica.executor.now());
                let limit_bytes = pacing.limit_bytes(now);
                let applied_bytes = replica.pool.pace.applied_bytes();
                pacing.throttle.update(limit_bytes, applied_bytes, now, &mut open_at);
                if limit_bytes.is_none() {
                    return;
                }
                drop(replica);
                sleep(POLL_INTERVAL).await;
            }
        };
        drop(self.executor.within(|| self.executor.spawn(task)));
        self.itself().drive();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_writes_less_than_its_slowest_follower_applies() {
        let (pacing, at) = (FollowerPacing::new(), |ms: u64| Instant::from_nanos(ms * 1_000_000));
        assert!(pacing.record(NodeId(2), 100, 1000, at(0)));
        assert!(!pacing.record(NodeId(3), 900, 1000, at(0)));
        assert_eq!(pacing.limit_bytes(at(1)), Some(1080));
        pacing.record(NodeId(2), 100, 1500, at(20));
        assert_eq!(pacing.limit_bytes(at(21)), Some(1160), "the excess is owed");
        assert_eq!(pacing.limit_bytes(at(400)), None, "the reports have ended");
    }
}
