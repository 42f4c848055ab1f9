//! A follower that cannot keep up with applying asks its leader to slow down.

use std::sync::Arc;
use std::time::Duration;

use cairn_host::clock;
use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::ids::LogIndex;
use cairn_replica::replica::{Replica, Role};

use crate::routing::router::Router;

/// Interval between checks, and between reports once the follower lags.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_millis(20);
/// A follower lags if the entries that it applies are this much older than usual.
const LAG_MS: i64 = 1000;
/// Per check, the usual age may rise by this much, so that it follows a clock that is adjusted.
const DRIFT_MS: i64 = 10;

/// Returns the age of the entry being applied. It includes the offset between two nodes' clocks.
fn age_ms(replica: &Replica) -> i64 {
    replica.wall_ms().cast_signed() - replica.progress.applied_at_ms().cast_signed()
}

/// A replica's progress at one time.
#[derive(Clone, Copy)]
struct Sample {
    at_nanos: u64,
    applied: LogIndex,
    committed: Option<LogIndex>,
    work_nanos: u64,
}

impl Sample {
    fn of(replica: &Replica) -> Sample {
        Sample {
            at_nanos: clock::boot_nanos(),
            applied: replica.applied(),
            committed: replica.status().committed,
            work_nanos: replica.pool.pace.applied_work_nanos(),
        }
    }

    /// Whether applying was the bottleneck since `before`. A replica that is stuck, or merely gets
    /// its entries late, must not slow the others.
    fn is_limited_by_applying(&self, before: &Sample) -> bool {
        let is_busy = 2 * (self.work_nanos - before.work_nanos) > self.at_nanos - before.at_nanos;
        self.applied > before.applied && (is_busy || Some(self.applied) < before.committed)
    }
}

/// Reports this replica's progress to its leader whenever it lags. Never returns on a member.
pub async fn report(router: Arc<Router>) {
    let replica = router.replica();
    if replica.is_standalone() {
        return;
    }
    let (mut before, mut is_lagging) = (Sample::of(replica), false);
    let mut usual_ms = i64::MAX / 2;
    loop {
        match is_lagging {
            true => report_for_a_while(&router, usual_ms + LAG_MS / 2).await,
            false => tokio::time::sleep(CHECK_INTERVAL).await,
        }
        let now = Sample::of(replica);
        let age_ms = age_ms(replica);
        if now.applied > before.applied {
            usual_ms = age_ms.min(usual_ms + DRIFT_MS);
        }
        is_lagging =
            !replica.leads() && age_ms > usual_ms + LAG_MS && now.is_limited_by_applying(&before);
        before = now;
    }
}

/// Reports for one check interval, while entries are older than `age_max_ms`.
async fn report_for_a_while(router: &Router, age_max_ms: i64) {
    let (replica, start) = (router.replica(), clock::now());
    let mut reported_bytes = replica.pool.pace.applied_bytes();
    while start.elapsed() < CHECK_INTERVAL {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let total_bytes = replica.pool.pace.applied_bytes();
        let applied_bytes = total_bytes - std::mem::replace(&mut reported_bytes, total_bytes);
        let is_behind = age_ms(replica) > age_max_ms;
        if let (Role::Follower(Some(leader)), true) = (replica.raft.role(), is_behind) {
            // A lost report only delays the effect.
            let _ = router.ask_leader(leader, PeerRequest::ApplyLag { applied_bytes }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_is_limited_by_applying_asks_for_less() {
        let sample = |at_nanos, applied, committed, work_nanos| Sample {
            at_nanos,
            applied: LogIndex(applied),
            committed: Some(LogIndex(committed)),
            work_nanos,
        };
        let is_limited = |now: Sample| now.is_limited_by_applying(&sample(0, 10, 50, 0));
        assert!(is_limited(sample(100, 20, 90, 5)), "it waits for its disk");
        assert!(is_limited(sample(100, 60, 60, 80)), "it is busy");
        assert!(!is_limited(sample(100, 60, 60, 5)), "its link is slow");
        assert!(!is_limited(sample(100, 10, 90, 0)), "it is stuck");
    }
}
