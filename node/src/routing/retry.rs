//! Retries a batch whose outcome is unknown until a leader answers. Its operations have dedup ids,
//! so the shard answers those already executed from its dedup record.

use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::error::{Retry, retry_of};

use super::forwarder::Forwarder;
use super::remote::RemoteShard;
use super::router::{Router, UnknownOutcome};
use crate::ops::metrics::{Counter, ThreadMetrics as Stats};
use crate::shard::batch::Submission;

/// Initial and maximum retry delay.
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// The shard to which a batch was sent.
#[derive(Clone, Copy)]
pub(super) enum RetryTarget<'a> {
    Here(&'a Router),
    There(&'a RemoteShard),
}

impl<'a> RetryTarget<'a> {
    fn forwarder(self) -> Forwarder<'a> {
        match self {
            RetryTarget::Here(router) => router.forwarder(),
            RetryTarget::There(remote) => remote.forwarder(),
        }
    }

    /// Resolves the outcome of a submission, executing it if that has not happened.
    ///
    /// # Errors
    /// [`UnknownOutcome`]; the submission is replaced by an empty one.
    pub(super) async fn retry(
        self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), UnknownOutcome> {
        let (line, mut pause, mut recall) = (self.forwarder(), MIN_BACKOFF, None);
        let mut patience = line.in_doubt_deadline();
        while !patience.has_expired(line.now()) {
            let next = Arc::clone(recall.as_ref().unwrap_or(&*submission));
            if !next.batch().has_dedup_ids() {
                break;
            }
            line.sleep(pause).await;
            pause = MAX_BACKOFF.min(pause * 2);
            next.batch().reset_for_retry();
            let delivered = match self {
                RetryTarget::Here(router) => router.deliver(&next, session, stats).await,
                RetryTarget::There(remote) => remote.deliver(&next, session, stats).await,
            };
            if delivered.is_err() {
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
            let lacks_leader =
                batch.failed().iter().any(|(_, code)| retry_of(code) == Retry::Refresh);
            if recall.is_none() && !lacks_leader {
                // A rejection may be reported only after the earlier attempts are fenced off.
                *recall.insert(Submission::new()).batch() = batch.recall_batch();
            }
        }
        stats.count(Counter::lost_batches, 1);
        *submission = Submission::new();
        Err(UnknownOutcome)
    }
}
