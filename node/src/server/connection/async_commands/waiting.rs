//! WAIT and WAITAOF: block a client until enough replicas have its writes.

use cairn_protocol::resp::Writer;

use crate::ops::backoff::Backoff;
use crate::ops::clock;
use crate::server::commands::WaitRequest;
use crate::server::connection::{Connection, Disconnected};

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
        let mut backoff = Backoff::fast();
        loop {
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
            let pause = backoff.next_delay();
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
