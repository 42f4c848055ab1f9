//! Online index backfill: indexes the keys that existed before an index was created.

use std::time::{Duration, Instant};

use cairn_engine::{BackfillBatch, Engine};
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_replica::replica::Replica;
use cairn_store::Db;

use super::expiry::INTERVAL;
use crate::routing::shard_client::ShardClient;

/// Time budget per [`INTERVAL`].
pub(super) const TIME_BUDGET: Duration = INTERVAL.checked_div(4).expect("four is not zero");
/// Delay before retrying a slice (a batch of keys to index) that did not fit in the pool. Each
/// attempt runs speculatively, which blocks writers.
const SPECULATION_BACKOFF: Duration = Duration::from_secs(10);

/// The index backfill state of one replica.
#[derive(Default)]
pub(super) struct Indexer {
    /// When speculative execution last rejected a slice.
    refused_at: Option<Instant>,
}

impl Indexer {
    /// Indexes slices within the time budget.
    pub(super) async fn backfill(&mut self, client: &mut ShardClient<'_>) {
        let start = clock::now();
        while start.elapsed() < TIME_BUDGET {
            let Some(slice) = self.next_slice(client.replica(), Db::classic().collect()).await
            else {
                return;
            };
            if !self.run(client, &slice).await {
                // Out of space, or no longer the leader: a later tick retries.
                return;
            }
        }
    }

    /// Returns the first slice in these databases that may run now.
    pub(super) async fn next_slice(
        &self,
        replica: &Replica,
        databases: Vec<Db>,
    ) -> Option<BackfillBatch> {
        let pending = move |engine: &Engine| {
            Vec::from_iter(databases.iter().copied().filter(|db| engine.needs_backfill(*db)))
        };
        for db in replica.read_cold(pending).await? {
            if let Some(slice) = replica.read_cold(move |engine| engine.scan_to_index(db)).await? {
                let slice = replica.read().fit_to_pool(slice);
                if self.may_run(&slice) {
                    return Some(slice);
                }
            }
        }
        None
    }

    /// Whether a slice may run now. One that needs speculative execution must wait for
    /// [`SPECULATION_BACKOFF`] after the last rejection.
    fn may_run(&self, slice: &BackfillBatch) -> bool {
        !slice.needs_speculation
            || self.refused_at.is_none_or(|at| at.elapsed() > SPECULATION_BACKOFF)
    }

    /// Proposes a slice in its own batch. Returns false if it is rejected.
    pub(super) async fn run(
        &mut self,
        client: &mut ShardClient<'_>,
        slice: &BackfillBatch,
    ) -> bool {
        client.batch().push_encoded(CommandId::InternalIndex.spec(), |out| slice.encode(out));
        if slice.needs_speculation {
            client.batch().require_speculation();
        }
        let is_done = run_step(client).await;
        if slice.needs_speculation && !is_done {
            self.refused_at = Some(clock::now());
        }
        is_done
    }
}

/// Executes the batch's one operation. Returns false if it is rejected.
pub(super) async fn run_step(client: &mut ShardClient<'_>) -> bool {
    client.run().await;
    let mut replies = Vec::new();
    client.batch().take_replies(&mut replies);
    replies.starts_with(b"+")
}
