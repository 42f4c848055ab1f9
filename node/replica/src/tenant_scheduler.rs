//! Fair scheduling of tenants. Each has its own queue in front of a shard, from which about 2 ms of
//! work is admitted at a time. The shard's queue thus stays short however many connections a tenant
//! has.
//!
//! Slow reads run on threads shared by all shards, so they have one process-wide queue per tenant.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{CommandLimits, TimeRules};
use cairn_raft::runtime::Instant;
use cairn_store::Db;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::batch::{Submission, SubmissionOutcome};
use super::replica::Replica;

/// Maximum work in flight per tenant.
const SHARE_US: u32 = 2048;
/// Minimum cost of an operation, and of a speculative execution.
const OPERATION_US: u32 = 4;
const SPECULATION_US: u32 = 128;
/// After a batch at least this slow, the tenant's next batch is delayed by the same duration, or
/// longer if its CPU quota requires. A delay per connection would not work, since all connections
/// may submit at once.
const SLOW_BATCH: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

static LONG_READS: TenantScheduler =
    TenantScheduler(Mutex::new(TenantQueues { all: BTreeMap::new(), swept_len: 0 }));

/// The queues of all tenants.
#[derive(Default)]
pub(crate) struct TenantScheduler(Mutex<TenantQueues>);

#[derive(Default)]
struct TenantQueues {
    all: BTreeMap<u64, Arc<TenantQueue>>,
    /// Number of queues left after the last sweep of idle ones.
    swept_len: usize,
}

struct TenantQueue {
    /// Held by the head of the queue, so that its cost estimate uses the latest batches.
    front: tokio::sync::Mutex<()>,
    share: Arc<Semaphore>,
    /// The last batch's duration in microseconds, and the end of the tenant's backoff.
    last: Mutex<(u32, Option<Instant>)>,
}

/// A tenant's permit to run, released on drop.
pub struct TenantPermit {
    queue: Arc<TenantQueue>,
    _share: Option<OwnedSemaphorePermit>,
    /// Whether the batch had to wait behind other batches of its tenant.
    has_waited: bool,
    /// The backoff after a slow batch, as a multiple of its duration.
    backoff_factor: u32,
}

impl TenantScheduler {
    /// Records a tenant's speculative execution. If it was slow, the tenant's potentially slow
    /// batches move from `queued` back to the tenant's queue, because they were admitted on the
    /// assumption that they are cheap.
    pub(crate) fn record_speculation(
        &self,
        tenant: u64,
        took: Duration,
        queued: &mut VecDeque<Arc<Submission>>,
    ) {
        if took < SLOW_BATCH {
            return;
        }
        self.queue_of(tenant).last.lock().0 = SHARE_US;
        queued.retain(|submission| {
            let goes = submission.batch().mark_requeued(tenant);
            if goes {
                submission.end(SubmissionOutcome::NotLeader);
            }
            !goes
        });
    }

    fn queue_of(&self, tenant: u64) -> Arc<TenantQueue> {
        let TenantQueues { all, swept_len } = &mut *self.0.lock();
        if all.len() > 2 * *swept_len + 2048 {
            all.retain(|_, queue| Arc::strong_count(queue) > 1);
            *swept_len = all.len();
        }
        Arc::clone(all.entry(tenant).or_insert_with(|| {
            let share = Arc::new(Semaphore::new(SHARE_US as usize));
            Arc::new(TenantQueue { front: Default::default(), share, last: Mutex::default() })
        }))
    }
}

impl TenantPermit {
    /// Acquires a permit for a slow read, waiting for the tenant's other slow reads to finish.
    pub async fn for_read(tenant: Option<u64>) -> Option<TenantPermit> {
        let queue = LONG_READS.queue_of(tenant?);
        Some(TenantPermit {
            _share: Arc::clone(&queue.share).acquire_many_owned(SHARE_US).await.ok(),
            queue,
            has_waited: false,
            backoff_factor: 1,
        })
    }

    /// Waits until a batch may be submitted, and attaches its tenant's limits.
    pub async fn for_write(
        replica: &Replica,
        tenant: u64,
        submission: &Submission,
    ) -> TenantPermit {
        let (work, is_risky) = {
            let batch = submission.batch();
            (batch.work().max(batch.len() as u32), batch.is_risky())
        };
        let least_us = work.saturating_mul(OPERATION_US).saturating_add(if is_risky {
            SPECULATION_US
        } else {
            0
        });
        let mut turn = TenantPermit::acquire(replica, tenant, least_us).await;
        replica.wait_for_data().await;
        let engine = replica.read_data();
        submission.batch().assess_index_cost(&engine);
        let budget = replica.budget();
        if engine.is_above_share(Db(tenant), budget.map(|it| it.tenant_share_bytes)) {
            submission.batch().bar_growth();
        }
        if submission.batch().is_risky() {
            let allowance = CommandLimits::of(&engine.store().view(), Db(tenant));
            let limits = Arc::clone(engine.time_limits());
            drop(engine);
            let TimeRules { time_limit_ms, cpu_ms, is_suspended } = limits.of(&allowance.name);
            turn.backoff_factor = 1000u64.checked_div(cpu_ms).unwrap_or(0).max(2) as u32 - 1;
            let mut batch = submission.batch();
            batch.limit_to(CommandLimits { time_limit_ms, ..allowance });
            // Reject only batches that were waiting in the queue, so that the operator can still
            // work on a suspended tenant's data.
            if is_suspended && turn.has_waited {
                batch.reject_suspended();
            }
        }
        turn
    }

    async fn acquire(replica: &Replica, tenant: u64, least_us: u32) -> TenantPermit {
        let (queue, executor) = (replica.tenant_scheduler.queue_of(tenant), replica.executor());
        let is_behind = queue.front.try_lock().is_err();
        let front = queue.front.lock().await;
        let weight = queue.last.lock().0.max(least_us).min(SHARE_US);
        let waits = queue.share.available_permits() < weight as usize;
        let share = Arc::clone(&queue.share).acquire_many_owned(weight).await.ok();
        let rests_until = queue.last.lock().1.take();
        match rests_until.map(|until| (until, executor.now())) {
            Some((until, now)) if until > now => executor.sleep(until - now).await,
            // Let the thread poll other clients first.
            _ if waits => tokio::task::yield_now().await,
            _ => {}
        }
        drop(front);
        TenantPermit {
            queue,
            _share: share,
            has_waited: is_behind || waits || rests_until.is_some(),
            backoff_factor: 1,
        }
    }

    /// Releases the permit of a finished batch. Returns true if the batch was requeued and needs a
    /// new one.
    pub fn end(self, replica: &Replica, submission: &Submission) -> bool {
        if submission.batch().take_requeued() {
            return true;
        }
        let took = Duration::from_nanos(submission.batch().apply_nanos());
        let (last_us, rests_until) = &mut *self.queue.last.lock();
        *last_us = took.as_micros().try_into().unwrap_or(u32::MAX);
        let has_others = self.queue.front.try_lock().is_err() || Arc::strong_count(&self.queue) > 2;
        if took >= SLOW_BATCH && has_others {
            *rests_until =
                Some(replica.executor().now() + (took * self.backoff_factor).min(MAX_BACKOFF));
        }
        false
    }
}
