//! Handling of a full disk under the pool or the log. Space may return at any time, so it is not
//! fatal: committed entries wait, new writes are rejected, a leader transfers leadership, and the
//! node reports itself unready.

use std::time::Duration;

use crate::shard::replica::Replica;

/// How long to wait for a leadership transfer, and the interval between attempts.
const TRANSFER_WAIT: Duration = Duration::from_secs(1);
const TRANSFER_INTERVAL: Duration = Duration::from_secs(30);

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unready {
    /// It is catching up, and needs no intervention.
    Behind,
    /// Any other reason, as human-readable text.
    Other(String),
}

impl Unready {
    /// Returns the human-readable reason.
    pub fn text(&self) -> &str {
        match self {
            Unready::Behind => "it has yet to catch up with the others",
            Unready::Other(why) => why,
        }
    }
}

impl Replica {
    /// Whether the pool's device is too full for the pool to grow.
    #[inline]
    pub(crate) fn is_disk_full(&self) -> bool {
        self.pool_room.is_disk_full()
    }

    /// Tries to reserve the pool's missing space on the device. Call periodically, since freed
    /// space triggers no notification.
    pub(crate) fn retry_disk_reservation(&self) {
        if self.read().store().needs_preallocation() {
            if self.is_disk_full() {
                self.log.release_spares();
            }
            let mut engine = self.engine.write();
            engine.store_mut().preallocate();
            self.pool_room.refresh(&engine);
        }
        let full = self.disk_full_error();
        if let Some(why) = full.filter(|why| self.said_full.should_log(self.executor.now(), why)) {
            tracing::error!("{why}; writes are limited to what fits until space is freed");
        }
    }

    /// Returns the out-of-space error of the pool's or the log's disk, if any.
    fn disk_full_error(&self) -> Option<String> {
        let refusal = self.read().store().storage_full_error().map(|refusal| refusal.to_string());
        refusal.or_else(|| self.log.disk_full_error().map(|refusal| refusal.to_string()))
    }

    /// Returns why this replica is not ready: it takes no writes, is no voter, or lags. `None` if
    /// it is ready.
    pub fn unready(&self) -> Option<Unready> {
        self.unready_reason()
            .map(Unready::Other)
            .or_else(|| self.is_behind().then_some(Unready::Behind))
    }

    fn unready_reason(&self) -> Option<String> {
        if let Some(stopped) = self.stop_reason() {
            return Some(stopped.reason.clone());
        }
        if let Some(stuck) = self.stuck() {
            return Some(stuck);
        }
        if self.is_removed() {
            return Some("it was taken out of its cluster".to_owned());
        }
        if !self.is_voter() {
            return Some("it is not a voter yet: it is still syncing".to_owned());
        }
        let full = if self.is_disk_full() || self.log.lacks_spare() {
            self.disk_full_error()
        } else {
            None
        };
        let missed = || {
            self.has_lost_quorum()
                .then(|| "it is the leader, but no majority answers it".to_owned())
        };
        full.or_else(missed)
    }

    /// Transfers leadership to a caught-up voter, whose disk may have space. Returns false if there
    /// is none, or a recent attempt failed.
    pub(super) fn step_down_for_full_disk(&self) -> bool {
        if self.is_standalone() {
            return false;
        }
        let now = self.executor.now();
        let mut made_way = self.leadership.made_way.lock();
        if let Some(ago) = made_way.map(|at| now - at).filter(|ago| *ago < TRANSFER_INTERVAL) {
            return ago < TRANSFER_WAIT;
        }
        let applied = self.applied();
        let next =
            self.successor(None).filter(|best| self.leads() && best.matched >= Some(applied));
        let Some(next) = next else { return false };
        *made_way = Some(now);
        tracing::warn!("transferring leadership to node {}: this node's disk is full", next.node);
        self.start_leadership_transfer(next.node);
        true
    }
}
