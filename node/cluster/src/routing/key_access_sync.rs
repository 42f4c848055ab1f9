//! Exchanges key access metadata between leader and followers, since reads are not logged.

use std::sync::Arc;

use cairn_engine::Recency;
use cairn_protocol::cluster::forward::{PeerRequest, RECENCY};
use cairn_protocol::cluster::message::Forwarded;
use cairn_replica::replica::Role;

use super::router::Router;

/// Maximum clock skew between two members.
const MAX_SKEW_MS: u64 = 2000;
/// Accesses per report. The leader processes them in a fraction of a millisecond.
const ACCESSES_PER_REPORT: usize = 8192;

impl Router {
    pub(super) async fn recency(&self) -> Arc<Recency> {
        self.replica.wait_for_engine().await;
        Arc::clone(self.replica.read().recency())
    }

    /// Reports the keys of follower reads to the leader. Failures are not retried.
    pub async fn report_accesses(&self) {
        let _guard = self.reporting.lock().await;
        let accesses = self.recency().await.take_unreported();
        let Role::Follower(Some(leader)) = self.replica.raft.role() else { return };
        for report in accesses.chunks(ACCESSES_PER_REPORT) {
            let request = PeerRequest::KeyAccesses(report.concat().into());
            if self.ask_leader(leader, request).await.is_err() {
                return;
            }
        }
    }

    /// Handles [`PeerRequest::Recency`] on the leader.
    pub(super) fn serve_recency(&self, since_ms: u64, from: u64) -> Forwarded {
        let (recency, now_ms) = (Arc::clone(self.replica.read().recency()), self.replica.wall_ms());
        let mut payload = [now_ms.to_le_bytes(), [0; 8]].concat();
        let next = recency.export_chunk(since_ms, from, now_ms, &mut payload);
        payload[8..16].copy_from_slice(&next.to_le_bytes());
        Forwarded::Done { count: 0, flags: RECENCY, payload: payload.into() }
    }

    /// Fetches the accesses since `since_ms`, and returns the leader's time up to which they are
    /// complete. `None` if this replica is no follower or the request fails.
    pub async fn sync_recency(&self, since_ms: u64) -> Option<u64> {
        let Role::Follower(Some(leader)) = self.replica.raft.role() else { return None };
        // A timestamp in the future means that the clock has since been set back.
        let since_ms = if since_ms > self.replica.wall_ms() + MAX_SKEW_MS { 0 } else { since_ms };
        let (mut from, mut began_ms) = (0, None);
        loop {
            let response =
                self.ask_leader(leader, PeerRequest::Recency { since_ms, from }).await.ok()?;
            let Forwarded::Done { flags: RECENCY, payload, .. } = response else { return None };
            let (now_ms, rest) = payload.split_first_chunk()?;
            let (next, chunk) = rest.split_first_chunk()?;
            let began_ms = *began_ms.get_or_insert(u64::from_le_bytes(*now_ms));
            self.recency().await.import_chunk(chunk, self.replica.wall_ms());
            match u64::from_le_bytes(*next) {
                next if next > from => from = next,
                _ => return Some(began_ms),
            }
        }
    }
}
