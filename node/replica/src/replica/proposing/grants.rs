//! Keeps a shard's writes within the memory that its nodes [grant](crate::replica::node_memory).

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{encode_memory, encode_shared_limit};
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::Term;
use cairn_protocol::transaction::StepKind;
use tokio::sync::Notify;

use super::Proposer;
use crate::batch::Submission;
use crate::capacity;
use crate::replica::Replica;
use crate::replica::node_memory::{Budget, ShardMemory, SharedLedger};

/// How long a write waits before it gets OOM. A client may just have deleted keys of another shard,
/// whose followers apply that a few milliseconds later.
const GRANT_TIMEOUT: Duration = Duration::from_millis(25);
/// How long writes wait for colder shards to evict.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which waiting writes check the budget.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A shard with less free memory than this may reject the next write.
const SCARCE_BYTES: u64 = 4 << 10;

/// The values that this node has proposed last, and may not have applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProposedLimits {
    term: Term,
    limit_bytes: u64,
    node_bytes: u64,
}

impl Proposer {
    /// Logs the limit for the next entry, unless the current one is close enough.
    pub(super) fn follow_budget(&mut self, replica: &Arc<Replica>) {
        self.budget = replica.budget();
        // A script waits until nothing is in flight, so a stream of limits would starve it.
        let Some(budget) = self.budget.filter(|_| !self.has_fresh_limit && replica.leads()) else {
            return;
        };
        let (term, is_idle) = (replica.view().term(), replica.in_flight.is_empty());
        let engine = replica.read();
        let store = engine.store();
        let stores_node_bytes = !store.is_storage_full();
        let (limit_bytes, node_bytes) = (store.limit_bytes(), store.shared_limit_bytes());
        // Parts that were prepared without a reservation can need more than a pool may exceed its
        // capacity by. They must still commit, so the capacity follows the content.
        let has_outgrown = !engine.units().locks().is_empty()
            && store.content_bytes() > store.capacity_under(limit_bytes);
        let min_bytes = if has_outgrown { store.content_bytes() } else { 0 };
        drop(engine);
        self.proposed_limits.take_if(|it| is_idle || it.term != term);
        let old = self.proposed_limits.unwrap_or(ProposedLimits { term, limit_bytes, node_bytes });
        let mut new = old;
        if stores_node_bytes && old.node_bytes != budget.node_bytes {
            new.node_bytes = budget.node_bytes;
            self.propose_internal(replica, CommandId::InternalLimits, |out| {
                encode_shared_limit(out, budget.node_bytes);
            });
        }
        let bytes = budget.new_limit(old.limit_bytes).unwrap_or(old.limit_bytes).max(min_bytes);
        if bytes != old.limit_bytes {
            new.limit_bytes = bytes;
            self.propose_internal(replica, CommandId::InternalMemory, |out| {
                encode_memory(out, bytes)
            });
        }
        if new != old {
            (self.proposed_limits, self.has_fresh_limit) = (Some(new), true);
        }
    }
}

impl Replica {
    /// Returns the replica's part in its node's memory, or `None` while the data is unsharded.
    #[inline]
    pub fn memory(&self) -> Option<&ShardMemory> {
        self.pool.space.memory.get()
    }

    /// Returns the memory that the shard may use, or `None` while the data is unsharded.
    #[inline]
    pub fn budget(&self) -> Option<Budget> {
        self.memory()?.budget()
    }

    /// Signals that one of the shard's nodes has asked it to evict.
    pub fn eviction_requested(&self) -> &Notify {
        &self.pool.space.eviction_requested
    }

    /// Starts recording the replica's usage in its node's ledger.
    pub fn share_memory(&self, node: &Arc<SharedLedger>) {
        let memory = || ShardMemory::new(Arc::clone(node), self.shard);
        self.pool.space.memory.get_or_init(memory).record(&self.read());
    }

    /// Returns the size that the shard can reach without eviction. Unlike the logged limit, this is
    /// current on an idle shard too.
    pub fn attainable_bytes(&self) -> Option<u64> {
        Some(self.budget()?.attainable_bytes())
    }

    /// Returns how long writes that add data should wait for memory, if at all.
    pub(super) fn memory_timeout(&self) -> Option<Duration> {
        let Budget { is_cache, is_congested, is_capped, free_bytes, .. } = self.budget()?;
        match is_cache {
            true => (is_congested && !is_capped).then_some(EVICTION_TIMEOUT),
            false => (free_bytes < SCARCE_BYTES && !self.is_standalone()).then_some(GRANT_TIMEOUT),
        }
    }

    /// Queues a submission, after a wait for memory if it adds data. Deletes, evictions and imports
    /// go ahead.
    #[cold]
    pub(super) fn submit_when_memory_allows(&self, submission: Arc<Submission>) {
        // A node without eviction can stay full, and scripts may be what frees its memory.
        let (evicts, batch) = (self.eviction().is_on(), submission.batch());
        let waits = match batch.transaction_step().map(|step| step.kind) {
            None => capacity::needs_memory(&batch) || evicts && batch.has_scripts(),
            Some(StepKind::AwaitEviction) => true,
            // Its transaction may have locked the keys that are to be evicted.
            Some(_) if self.budget().is_some_and(|budget| budget.is_cache) => false,
            Some(kind) => kind.is_vote() && capacity::needs_memory(&batch),
        };
        drop(batch);
        if !waits {
            return self.queue.extend(std::iter::once(submission));
        }
        if !self.queue.delay(submission) {
            return;
        }
        let (weak, start) = (self.itself.clone(), self.executor.now());
        drop(self.executor.spawn(async move {
            loop {
                cairn_raft::runtime::sleep(POLL_INTERVAL).await;
                let Some(replica) = weak.upgrade() else { return };
                let timeout = replica.memory_timeout();
                if timeout.is_some_and(|timeout| replica.executor.now() - start < timeout) {
                    continue;
                }
                if let Some(memory) = replica.memory().filter(|_| timeout == Some(EVICTION_TIMEOUT))
                {
                    memory.node.ledger().stop_waiting_for_evictions(replica.shard);
                }
                return replica.queue.release_delayed();
            }
        }));
    }
}
