//! Confirms leadership through openraft, which also waits until the commit index is applied. Clients'
//! reads try the cheaper [rounds](super::read_rounds) first.

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_raft::consensus::Consensus;
use cairn_raft::runtime;
use futures_util::future::{Either, select};
use tokio::sync::oneshot;

use crate::replica::Replica;

/// Timeout of a confirmation round, excluding slow applies. A leader that cannot commit would never
/// finish one.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Callers waiting for a leadership confirmation. A round is valid only for requests made before
/// it, so later ones share the next round.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    is_in_progress: bool,
    waiting: Vec<oneshot::Sender<bool>>,
}

impl Confirmations {
    /// Queues `answer` for the next round. Returns true if the caller must start it.
    fn wait(&mut self, answer: oneshot::Sender<bool>) -> bool {
        self.waiting.push(answer);
        !std::mem::replace(&mut self.is_in_progress, true)
    }

    /// Takes the callers for the next round. If there are none, the rounds end.
    fn next_round(&mut self) -> Vec<oneshot::Sender<bool>> {
        self.is_in_progress = !self.waiting.is_empty();
        std::mem::take(&mut self.waiting)
    }
}

/// Runs confirmation rounds while callers are waiting.
async fn confirm_all(replica: Weak<Replica>, consensus: Consensus) {
    loop {
        let Some(waiting) =
            replica.upgrade().map(|replica| replica.confirmations.lock().next_round())
        else {
            return;
        };
        if waiting.is_empty() {
            return;
        }
        let proof = pin!(consensus.confirm_leadership());
        let leads = match select(proof, pin!(takes_too_long(&replica))).await {
            Either::Left((leads, _)) => leads,
            Either::Right(_) => false,
        };
        for answer in waiting {
            // The caller may have been cancelled.
            let _ = answer.send(leads);
        }
    }
}

/// Resolves when a leadership confirmation round times out.
async fn takes_too_long(replica: &Weak<Replica>) {
    let is_applying = || replica.upgrade().is_some_and(|replica| replica.progress.is_offloaded());
    let round = replica
        .upgrade()
        .map_or(CONFIRM_TIMEOUT, |replica| replica.timeouts().scale(CONFIRM_TIMEOUT, 2));
    runtime::sleep(round).await;
    while is_applying() {
        runtime::sleep(round).await;
    }
}

impl Replica {
    /// Confirms leadership with a quorum and waits until earlier commits are applied, so that a
    /// following read is linearizable. Yields false if this node does not lead or has no quorum.
    pub fn confirm_leadership(self: &Arc<Self>) -> impl Future<Output = bool> + Send + 'static {
        let is_alone = self.is_standalone();
        let (answer, confirmed) = oneshot::channel();
        if !is_alone && self.confirmations.lock().wait(answer) {
            let weak = Arc::downgrade(self);
            drop(self.with_consensus(move |consensus| confirm_all(weak, consensus)));
        }
        async move { is_alone || confirmed.await.unwrap_or(false) }
    }
}
