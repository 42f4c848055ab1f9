//! WAIT and WAITAOF: block a client until enough replicas have its writes.

use std::time::Duration;

use cairn_protocol::resp::Writer;

use crate::ops::clock;
use crate::server::commands::WaitRequest;
use crate::server::connection::{Connection, Disconnected};

/// Backoff schedule for polling the replicas' progress.
const POLL_INTERVALS: [Duration; 5] = [
    Duration::from_millis(1),
    Duration::from_millis(1),
    Duration::from_millis(2),
    Duration::from_millis(5),
    Duration::from_millis(10),
];

impl Connection {
    /// Waits for the acknowledgments requested by WAIT or WAITAOF, then replies.
    pub(super) async fn wait_for_replicas(
        &self,
        waiting: WaitRequest,
        out: &mut Vec<u8>,
    ) -> Result<(), Disconnected> {
        let WaitRequest { replicas, longest, local } = waiting;
        let (shard, start) = (self.thread.shared.shards.first(), clock::now());
        let replica = shard.replica();
        let local = match local {
            Some(wanted) => {
                Some(!replica.acknowledges_early() || wanted && replica.sync_log().await)
            }
            None => None,
        };
        if let Some(found) = self.guaranteed_replicas() {
            if found < replicas && !longest.is_zero() {
                self.interrupted(Some(longest)).await;
            }
            self.answer_waiting(local, found, out);
            return Ok(());
        }
        // Later writes are not waited for.
        let (mut found, mut upto) = (replica.replicas_in_sync(), None);
        let is_over = || !longest.is_zero() && start.elapsed() >= longest;
        for look in 0.. {
            if let Some((now, index)) = shard.replica_acks(upto).await {
                // Keep the maximum: replicas retain acknowledged writes, but a new leader must
                // rediscover their progress.
                found = if upto.is_some() { found.max(now) } else { now };
                upto = Some(index);
            }
            // A standalone node never gains replicas, and a stopping node does not wait.
            let stops = replica.is_standalone() || self.thread.shared.stop.is_draining();
            if found >= replicas || is_over() || stops {
                break;
            }
            if self.socket.is_disconnected() {
                return Err(Disconnected);
            }
            let left = longest.saturating_sub(start.elapsed());
            let pause = POLL_INTERVALS[POLL_INTERVALS.len().min(look + 1) - 1];
            tokio::time::sleep(if longest.is_zero() { pause } else { pause.min(left) }).await;
        }
        self.answer_waiting(local, found, out);
        Ok(())
    }

    /// With several shards, returns the number of other replicas guaranteed by the commit quorum to
    /// have every acknowledged write.
    pub(in crate::server::connection) fn guaranteed_replicas(&self) -> Option<usize> {
        let shards = &self.thread.shared.shards;
        let table = shards.is_sharded().then(|| shards.table())?;
        table.map.shards.values().map(|placed| placed.nodes.len() / 2).min()
    }

    pub(in crate::server::connection) fn answer_waiting(
        &self,
        local: Option<bool>,
        replicas: usize,
        out: &mut Vec<u8>,
    ) {
        WaitRequest::answer(local, replicas, &mut Writer::new(out, self.session.proto));
    }
}
