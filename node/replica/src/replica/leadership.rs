//! The leadership tasks that a replica drives: heartbeats, the first campaign, and transfers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_protocol::ids::NodeId;
use cairn_raft::consensus::{self, until_next_beat};
use cairn_raft::runtime;
use cairn_raft::state_machine::wait_for_engine;

use crate::replica::Replica;

/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Logs the loss or recovery of this leader's quorum.
fn log_quorum_change(is_lost: bool) {
    match is_lost {
        true => tracing::warn!(
            "this node is the leader, but no majority of the members answers it: reads and writes \
             are unavailable until one does (CAIRN.RAFT STATUS shows each member's last contact)"
        ),
        false => tracing::info!("the quorum is restored, or another node is the leader"),
    }
}

impl Replica {
    /// Spawns the task that sends heartbeats while this node leads.
    pub(super) fn spawn_heartbeats(self: &Arc<Self>) {
        let (Some(consensus), weak) = (self.raft.consensus().cloned(), Arc::downgrade(self)) else {
            return;
        };
        self.executor.spawn(async move {
            let (mut was_lost, mut has_timer) = (false, true);
            while let Some(replica) = weak.upgrade() {
                let (leads, is_lost) = (replica.leads(), replica.raft.check_quorum());
                // An election is due only after five missed heartbeats, so the timer can stay off
                // until one is missed.
                let heard_ago = replica.view().heard_ago(runtime::now());
                let is_led =
                    leads || heard_ago.is_some_and(|ago| ago < consensus::HEARTBEAT * 3 / 2);
                let needs_timer = !is_led || is_lost;
                if needs_timer != std::mem::replace(&mut has_timer, needs_timer) {
                    consensus.enable_timer(needs_timer);
                }
                drop(replica);
                if is_lost != std::mem::replace(&mut was_lost, is_lost) {
                    log_quorum_change(is_lost);
                }
                if leads && !consensus.heartbeat().await {
                    return;
                }
                runtime::sleep(until_next_beat(runtime::now())).await;
            }
        });
    }

    /// Suspends voting and campaigning while a lease from before the restart may be valid, since
    /// openraft does not persist leases. A sole voter campaigns immediately.
    pub(super) fn abstain(&self, votes_alone: bool) {
        let delay = if votes_alone { Duration::ZERO } else { consensus::STARTUP_VOTE_DELAY };
        self.raft.suspend_elections(delay);
        let Some(consensus) = self.raft.consensus().cloned() else { return };
        let replica = Weak::clone(&self.itself);
        self.executor.spawn(async move {
            runtime::sleep(delay).await;
            let Some(replica) = replica.upgrade() else { return };
            // A replica that cannot apply yet cannot lead.
            wait_for_engine(&*replica).await;
            replica.raft.end_restart();
            drop(replica);
            if votes_alone {
                consensus.campaign().await;
            }
        });
    }

    /// Transfers leadership to `to`, or else to the most up-to-date reachable voter, and waits
    /// briefly. Returns false if this node still leads, did not lead, or is standalone.
    pub async fn transfer_leadership(self: &Arc<Self>, to: Option<NodeId>) -> bool {
        if self.is_standalone() || !self.leads() {
            return false;
        }
        let Some(best) = self.raft.successor(to) else { return false };
        // Give up the lease first: the other node may lead at any moment.
        self.view().revoke_lease();
        let asked = self.with_consensus(move |consensus| async move {
            consensus.transfer_leadership(best.node).await
        });
        if asked.await.unwrap_or(false) {
            let (start, mut backoff) = (self.executor.now(), Backoff::fast());
            while self.leads()
                && self.executor.now() - start < self.timeouts().scale(TRANSFER_TIMEOUT, 4)
            {
                self.executor.sleep(backoff.next_delay()).await;
            }
        }
        !self.leads()
    }

    /// Updates the cached view from Raft's status. Requires the driver lock.
    pub(super) fn refresh_view(&self) {
        self.raft
            .refresh_view(&self.progress, |term, leader| self.failures.record_leader(term, leader));
    }

    /// Stops the replica if openraft has stopped, which would otherwise go unnoticed.
    pub(super) fn check_consensus(&self) {
        let Some(consensus) = self.raft.consensus() else { return };
        if self.raft.is_stopped() {
            return;
        }
        if let Some(why) = consensus.stop_reason() {
            self.stop(format!("raft has stopped: {why}; restart the node"));
        }
    }
}
