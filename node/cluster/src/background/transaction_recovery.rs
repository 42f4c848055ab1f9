//! Finishes the cross-shard transactions whose coordinating node has gone, and deletes decisions
//! that no shard needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::stored_decisions;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::frame::bulk;
use cairn_protocol::transaction::{Decision, Step, StepKind, TransactionId};
use cairn_raft::runtime::Instant;
use cairn_replica::replica::Replica;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::routing::multi_shard::Fanout;
use crate::routing::router::Router;
use crate::routing::{ShardRoute, Shards};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same while no part is prepared.
const IDLE_INTERVAL: Duration = Duration::from_millis(300);
/// Commands on a part's keys fail at once after it is overdue by this much.
const BLOCKED_AFTER: Duration = Duration::from_secs(5);
/// Decisions are kept at least this long, for coordinating nodes that ask for them.
const DECISION_TTL_US: u64 = 120_000_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

struct Recovery<'a> {
    fanout: Fanout<'a>,
    route: ShardRoute,
    replica: &'a Arc<Replica>,
}

/// Runs until the replica stops.
pub async fn run(router: Arc<Router>, shards: Shards, stats: Arc<Stats>) {
    let due = abandoned_parts(router.replica()).await;
    loop {
        let version = shards.version();
        if shards.is_sharded() {
            break;
        }
        shards.wait_for_table_after(version).await;
    }
    let (fanout, route) =
        (Fanout::of_node(&shards, &stats), ShardRoute::Local(Arc::clone(&router)));
    let recovery = Recovery { fanout, route, replica: router.replica() };
    tokio::select! {
        biased;
        () = recovery.finish_overdue(due) => {}
        () = recovery.sweep_decisions() => {}
    }
}

/// Returns the parts that are due at startup. On a standalone node that is all of them, since their
/// coordinator was an earlier process.
async fn abandoned_parts(replica: &Arc<Replica>) -> BTreeMap<TransactionId, Instant> {
    if !replica.is_standalone() {
        return BTreeMap::new();
    }
    replica.wait_for_engine().await;
    let now = replica.executor().now();
    replica.read().units().locks().parts().map(|it| (it.step.id, now)).collect()
}

impl Recovery<'_> {
    async fn finish_overdue(&self, mut due: BTreeMap<TransactionId, Instant>) {
        let (replica, executor) = (self.replica, self.replica.executor());
        let (mut started, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        // Followers keep the times too, so that a new leader need not wait again.
        while replica.stop_reason().is_none() {
            replica.wait_for_engine().await;
            let steps: Vec<Step> =
                replica.read().units().locks().parts().map(|it| it.step).collect();
            let (now, before, mut blocked) =
                (executor.now(), std::mem::take(&mut due), BTreeMap::new());
            for step in steps {
                let timeout = Duration::from_millis(step.timeout_ms.into());
                let due_at = before.get(&step.id).copied().unwrap_or(now + timeout);
                due.insert(step.id, due_at);
                if now >= due_at && replica.leads() && started.insert(step.id) {
                    running.push(self.finish(step));
                }
                if now >= due_at + BLOCKED_AFTER {
                    blocked.insert(step.id, step.decider);
                }
            }
            replica.transactions.update(due.len(), blocked);
            replica.retry_parked();
            let interval = if due.is_empty() { IDLE_INTERVAL } else { POLL_INTERVAL };
            let mut pause = std::pin::pin!(executor.sleep(interval));
            loop {
                tokio::select! {
                    biased;
                    () = &mut pause => break,
                    Some(id) = running.next() => started.remove(&id),
                };
            }
        }
    }

    /// Makes one attempt to commit or abort a prepared part.
    async fn finish(&self, step: Step) -> TransactionId {
        let (fanout, id) = (&self.fanout, step.id);
        match fanout.resolve(&step).await {
            None => return id,
            Some(Decision::Aborted | Decision::Forgotten) => {
                fanout.abort_part(&self.route, id).await
            }
            Some(Decision::Committed) => {
                if fanout.shards.table().route(step.decider).is_none() {
                    // This shard was asked too, and has answered that it will not commit.
                    fanout.change_decisions(&self.route, StepKind::Adopt, &[id]).await;
                }
                self.replica.wait_for_engine().await;
                let Some((ops, has_scripts)) = self.prepared(id) else { return id };
                fanout.commit_abandoned(&self.route, &step, &ops, has_scripts).await;
            }
        }
        self.replica.wait_for_engine().await;
        let is_finished = self.replica.read().units().locks().part(id).is_none();
        fanout.stats.count(Counter::recovered_transactions, is_finished.into());
        id
    }

    /// Returns a part's operations, and whether they include scripts.
    fn prepared(&self, id: TransactionId) -> Option<(Vec<u8>, bool)> {
        let engine = self.replica.read();
        Some((engine.prepared_operations(id).ok()??, engine.units().locks().part(id)?.has_scripts))
    }

    async fn sweep_decisions(&self) {
        loop {
            self.replica.executor().sleep(SWEEP_INTERVAL).await;
            self.replica.wait_for_engine().await;
            if let Some(unneeded) = self.unneeded_decisions().await {
                self.fanout.change_decisions(&self.route, StepKind::Forget, &unneeded).await;
            }
        }
    }

    /// Returns the old decisions for which no shard has a prepared part. All shards must answer.
    async fn unneeded_decisions(&self) -> Option<Vec<TransactionId>> {
        let before_us = (self.replica.wall_ms() * 1000).saturating_sub(DECISION_TTL_US);
        let stored = stored_decisions(&self.replica.read().store().view()).ok()?;
        let mut old: BTreeSet<_> =
            stored.into_iter().map(|it| it.0).filter(|id| id.time_us < before_us).collect();
        if old.is_empty() || !self.replica.leads() {
            return None;
        }
        let spec = CommandId::InternalPrepared.spec();
        for route in self.fanout.current_routes().await? {
            let asked = self.fanout.ask(&route, |batch| {
                batch.push_read(spec, 0, Argv::from(&[spec.name.as_bytes()]), false)
            });
            for id in TransactionId::decode_all(bulk(&asked.await.ok()?.reply)?) {
                old.remove(&id);
            }
        }
        Some(old.into_iter().collect())
    }
}

/// Copies a shard's commit decisions to `target`, before the shard is removed.
pub(super) async fn pass_on_decisions(
    fanout: Fanout<'_>,
    source: &Replica,
    target: &ShardRoute,
) -> Result<(), String> {
    let stored = stored_decisions(&source.read().store().view()).map_err(|it| it.to_string())?;
    let ids: Vec<_> =
        stored.into_iter().filter(|it| it.1 == Decision::Committed).map(|it| it.0).collect();
    let is_adopted = fanout.change_decisions(target, StepKind::Adopt, &ids).await;
    is_adopted.then_some(()).ok_or_else(|| format!("shard {} does not answer", target.shard()))
}
