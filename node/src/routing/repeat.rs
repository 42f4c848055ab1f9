//! Retries a batch whose outcome is unknown until a leader answers. Its operations have dedup ids,
//! so the shard answers those already executed from its dedup record.

use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::error::{Retry, retry_of};

use super::line::Line;
use super::remote::RemoteShard;
use super::router::{Lost, Router};
use crate::ops::metrics::{Counter, Shard as Stats};
use crate::shard::batch::Submission;

/// Initial and maximum retry delay.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The shard that a batch has gone to.
#[derive(Clone, Copy)]
pub(super) enum To<'a> {
    Here(&'a Router),
    There(&'a RemoteShard),
}

impl<'a> To<'a> {
    fn line(self) -> Line<'a> {
        match self {
            To::Here(router) => router.line(),
            To::There(remote) => remote.line(),
        }
    }

    /// Resolves the outcome of a submission, executing it if that has not happened.
    ///
    /// # Errors
    /// [`Lost`]; the submission is replaced by an empty one.
    pub(super) async fn repeat(
        self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), Lost> {
        let (line, mut pause, mut recall) = (self.line(), PAUSE, None);
        let mut patience = line.doubt();
        while !patience.is_over(line.now()) {
            let next = Arc::clone(recall.as_ref().unwrap_or(&*submission));
            if !next.batch().is_named() {
                break;
            }
            line.rest(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
            next.batch().begin_again();
            let delivered = match self {
                To::Here(router) => router.deliver(&next, session, stats).await,
                To::There(remote) => remote.deliver(&next, session, stats).await,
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
                *recall.insert(Submission::new()).batch() = batch.recalling();
            }
        }
        stats.count(Counter::lost_batches, 1);
        *submission = Submission::new();
        Err(Lost)
    }
}
