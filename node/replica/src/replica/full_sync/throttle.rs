//! Throttles a leader's writers after a full sync has restarted for lack of RAM.
//!
//! The leader must retain all writes made during a transfer, so under the same load the next one
//! would fail too. Writes therefore advance in step with it. A stall is bounded: when it ends, the
//! queued batches are proposed whatever their size. Each further restart doubles that bound.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use cairn_raft::runtime::{Instant, sleep};

use crate::replica::Replica;

/// Maximum stall after the first restart, and after any number of them.
const FIRST_STALL: Duration = Duration::from_millis(100);
const MAX_STALL: Duration = Duration::from_millis(1600);
/// Interval at which the limit follows the transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Restarts are forgotten once no member has lagged for this long.
const FORGET_AFTER: Duration = Duration::from_secs(5);
const UNLIMITED: u64 = u64::MAX;

/// See the [module](self).
pub(crate) struct WriteThrottle {
    /// Proposing pauses once the total size of applied entries reaches this.
    limit_bytes: AtomicU64,
    /// Recent restarts. While there are any, one task updates the limit.
    restarts: AtomicU32,
}

impl WriteThrottle {
    pub(crate) fn new() -> WriteThrottle {
        WriteThrottle { limit_bytes: AtomicU64::new(UNLIMITED), restarts: AtomicU32::new(0) }
    }

    #[inline]
    pub(crate) fn is_stalled(&self, applied_bytes: u64) -> bool {
        applied_bytes >= self.limit_bytes.load(Ordering::SeqCst)
    }

    fn max_stall(&self) -> Duration {
        let doublings = self.restarts.load(Ordering::SeqCst).saturating_sub(1);
        FIRST_STALL.saturating_mul(2u32.saturating_pow(doublings)).min(MAX_STALL)
    }

    /// Sets the limit to `paced_bytes`, or beyond if writers have stalled for too long. `open_at`
    /// tracks when they could last proceed.
    pub(crate) fn update(
        &self,
        paced_bytes: Option<u64>,
        applied_bytes: u64,
        now: Instant,
        open_at: &mut Instant,
    ) {
        let mut limit_bytes = paced_bytes.unwrap_or(UNLIMITED);
        // An opening lasts until a write has used it.
        let is_unused = self.limit_bytes.load(Ordering::SeqCst) == applied_bytes + 1;
        if is_unused || now >= *open_at + self.max_stall() {
            limit_bytes = limit_bytes.max(applied_bytes + 1);
        }
        self.limit_bytes.store(limit_bytes, Ordering::SeqCst);
        if applied_bytes < limit_bytes {
            *open_at = now;
        }
    }
}

impl Replica {
    /// Whether writers wait for a full sync or a slow follower to advance.
    #[inline]
    pub(crate) fn is_throttled(&self) -> bool {
        let applied_bytes = self.pool.pace.applied_bytes();
        self.retention.throttle.is_stalled(applied_bytes)
            || self.follower_pacing.throttle.is_stalled(applied_bytes)
    }

    /// Records that the log retained for a full sync was given up. If a member still needed it,
    /// writers are throttled during its next transfer.
    pub(crate) fn throttle_next_sync(&self) {
        if !self.leads_lagging_member()
            || self.retention.throttle.restarts.fetch_add(1, Ordering::SeqCst) > 0
        {
            return;
        }
        let (weak, start) = (self.itself.clone(), self.executor.now());
        // The driver that runs this task then proposes what a higher limit admits.
        drop(self.executor.spawn(async move {
            let (mut open_at, mut lagged_at) = (start, start);
            loop {
                sleep(POLL_INTERVAL).await;
                let Some(replica) = weak.upgrade() else { return };
                let (retention, now) = (&replica.retention, replica.executor.now());
                let mut paced_bytes = None;
                if replica.leads_lagging_member() {
                    lagged_at = now;
                    paced_bytes = retention.offers.paced_bytes(retention.sync_budget_bytes());
                }
                let applied_bytes = replica.pool.pace.applied_bytes();
                retention.throttle.update(paced_bytes, applied_bytes, now, &mut open_at);
                if now >= lagged_at + FORGET_AFTER {
                    retention.throttle.restarts.store(0, Ordering::SeqCst);
                    return;
                }
            }
        }));
    }

    /// Takes no engine lock, since waiting for one would stall Raft.
    fn leads_lagging_member(&self) -> bool {
        self.leads()
            && self.retention.checkpointed().is_some_and(|index| self.has_member_before(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_follow_the_transfer_with_bounded_stalls() {
        let (throttle, mut open_at) = (WriteThrottle::new(), Instant::from_nanos(0));
        let mut stalls = |ms: u64, paced_bytes: Option<u64>, applied_bytes: u64| {
            let now = Instant::from_nanos(ms * 1_000_000);
            throttle.update(paced_bytes, applied_bytes, now, &mut open_at);
            throttle.is_stalled(applied_bytes)
        };
        assert!(!stalls(0, Some(50), 40));
        assert!(stalls(10, Some(50), 60));
        assert!(!stalls(20, Some(70), 60), "the transfer has advanced");
        assert!(stalls(110, Some(70), 80));
        assert!(!stalls(120, Some(70), 80), "the stall is over");
        assert!(!stalls(130, Some(70), 80), "nothing was written yet");
        assert!(stalls(140, Some(70), 90));
        assert!(!stalls(150, None, 90), "the member has caught up or is gone");
    }

    #[test]
    fn each_restart_doubles_the_stall_up_to_a_limit() {
        let throttle = WriteThrottle::new();
        let stalls_ms = [1, 2, 5, 99].map(|restarts| {
            throttle.restarts.store(restarts, Ordering::SeqCst);
            throttle.max_stall().as_millis()
        });
        assert_eq!(stalls_ms, [100, 200, 1600, 1600]);
    }
}
