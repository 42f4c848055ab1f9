//! Retries a batch whose outcome is unknown until a leader answers. Its operations have dedup ids,
//! so the shard answers those already executed from its dedup record.

use std::sync::Arc;

use cairn_host::backoff::Backoff;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_protocol::error::{Retry, retry_of};
use cairn_replica::batch::Submission;

use super::leader_locator::Locator;
use super::router::UnknownOutcome;

impl Locator<'_> {
    /// Resolves the outcome of a submission, executing it if that has not happened.
    ///
    /// # Errors
    /// [`UnknownOutcome`]; the submission is replaced by an empty one.
    pub async fn retry(
        self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        let (forwarder, mut backoff, mut recall) = (self.forwarder(), Backoff::doubling(), None);
        let mut deadline = forwarder.in_doubt_deadline();
        while !deadline.has_expired(forwarder.now()) {
            let next = Arc::clone(recall.as_ref().unwrap_or(&*submission));
            if !next.batch().has_dedup_ids() {
                break;
            }
            forwarder.sleep(backoff.next_delay()).await;
            next.batch().reset_for_retry();
            if self.deliver(&next, session, stats).await.is_err() {
                continue;
            }
            let mut batch = next.batch();
            if !batch.is_unlogged() {
                if recall.is_some() {
                    submission.batch().take_recalled(std::mem::take(&mut *batch));
                }
                stats.count(Counter::repeated_batches, 1);
                return Ok(());
            }
            if self.is_retired() {
                // Its dedup records are gone, and the keys' new owner could execute the batch again.
                break;
            }
            let lacks_leader =
                batch.failed().iter().any(|(_, code)| retry_of(code) == Retry::Refresh);
            if recall.is_none() && !lacks_leader {
                // The retry was rejected, but an earlier attempt could still execute. Fence it off
                // before reporting the rejection to the client.
                *recall.insert(Submission::new()).batch() = batch.recall_batch();
            }
        }
        stats.count(Counter::lost_batches, 1);
        *submission = Submission::new();
        Err(UnknownOutcome)
    }
}
