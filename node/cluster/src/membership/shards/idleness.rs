//! Slows the periodic tasks of an idle node.
//!
//! One cheap check replaces their polls. It watches everything that they react to, and wakes them
//! at the first change, so they respond as quickly as on a busy node.

use std::time::Duration;

use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_raft::runtime::Instant;

use super::ShardManager;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A node is idle once nothing has changed for this long.
const IDLE_AFTER: Duration = Duration::from_secs(3);
/// The interval of all polls on an idle node. Well below the age at which a report is ignored.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A node that is silent for this long has missed a poll.
const SILENCE_MAX: Duration = Duration::from_millis(1300);

/// The state of a healthy node. It changes with any write, election, report or routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Activity {
    table_version: u64,
    changed_reports: u64,
    /// Each local replica's applied index and leader.
    replicas: Vec<(LogIndex, Option<NodeId>)>,
}

/// The last state seen, and since when.
#[derive(Default)]
struct Unchanged(Option<(Activity, Instant)>);

impl Unchanged {
    /// Records the state, which is `None` while something is amiss. Returns whether the node is idle.
    fn is_idle(&mut self, activity: Option<Activity>, now: Instant) -> bool {
        if self.0.as_ref().map(|(last, _)| last) != activity.as_ref() {
            self.0 = activity.map(|activity| (activity, now));
        }
        self.0.as_ref().is_some_and(|(_, since)| now - *since >= IDLE_AFTER)
    }
}

impl ShardManager {
    /// Whether the cluster is healthy, and for some seconds this node has seen no change in it.
    pub fn is_idle(&self) -> bool {
        *self.is_idle.borrow()
    }

    /// Keeps [`Self::is_idle`] current. Never returns.
    pub(super) async fn watch_idleness(&self) {
        let mut unchanged = Unchanged::default();
        loop {
            self.sleep_until_tick(CHECK_INTERVAL).await;
            let is_idle = unchanged.is_idle(self.activity(), self.now());
            self.is_idle.send_if_modified(|was| std::mem::replace(was, is_idle) != is_idle);
        }
    }

    fn activity(&self) -> Option<Activity> {
        let (table_version, table) = (self.shards.version(), self.shards.table());
        let first = self.shards.first().replica();
        let answers = |node| self.silence(node).is_some_and(|silence| silence < SILENCE_MAX);
        let are_all_up = self.peers.is_none()
            || first.members().iter().all(|member| {
                // Only the leader exchanges heartbeats with all members.
                answers(member.node) && (!first.leads() || member.is_reachable())
            });
        if !are_all_up || table.is_moving || table.map.operation.is_some() {
            return None;
        }
        let replicas = self.shards.local().into_iter().map(|router| {
            let replica = router.replica();
            replica.unready().is_none().then(|| (replica.applied(), replica.view().leader()))
        });
        let replicas = replicas.collect::<Option<_>>()?;
        Some(Activity { table_version, changed_reports: self.statuses.change_count(), replicas })
    }

    /// Sleeps until the next poll of a task: for at most `interval`, unless the node is idle.
    pub(super) async fn pause(&self, interval: Duration) {
        let mut is_idle = self.is_idle.subscribe();
        if !self.is_idle() {
            return self.sleep_until_tick(interval).await;
        }
        tokio::select! {
            biased;
            _ = is_idle.changed() => {}
            () = self.sleep_until_tick(IDLE_INTERVAL.max(interval)) => {}
        }
    }

    pub(super) async fn sleep_until_tick(&self, interval: Duration) {
        self.shards.first().replica().executor().sleep_until_tick(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_or_fault_ends_idleness_for_some_seconds() {
        let mut unchanged = Unchanged::default();
        for (second, table_version, wanted) in [
            (0, Some(1), false),
            (2, Some(1), false),
            (3, Some(1), true),
            (4, Some(2), false),
            (7, Some(2), true),
            (8, None, false),
            (20, None, false),
            (21, Some(2), false),
            (24, Some(2), true),
        ] {
            let activity = table_version
                .map(|table_version| Activity { table_version, ..Activity::default() });
            let now = Instant::from_nanos(0) + Duration::from_secs(second);
            assert_eq!(unchanged.is_idle(activity, now), wanted, "at {second}");
        }
    }
}
