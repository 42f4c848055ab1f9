//! Handling of a full disk under the pool or the log. Space may return at any time, so it is not
//! fatal: committed entries wait, new writes are rejected, a leader transfers leadership, and the
//! node reports itself unready.

use std::time::Duration;

use crate::shard::replica::Replica;

/// How long to wait for a leadership transfer, and the interval between attempts.
const MAKING_WAY: Duration = Duration::from_secs(1);
const MAKE_WAY_AGAIN: Duration = Duration::from_secs(30);

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unready {
    /// It is catching up, and needs no intervention.
    Behind,
    /// Any other reason, in words.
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
    pub(crate) fn is_medium_full(&self) -> bool {
        self.pool_room.is_medium_full()
    }

    /// Tries to reserve the pool's missing space on the device. Call periodically, since freed
    /// space triggers no notification.
    pub(crate) fn ask_medium(&self) {
        if self.read().store().lacks_medium() {
            if self.is_medium_full() {
                self.log.give_back();
            }
            let mut engine = self.engine.write();
            engine.store_mut().ask_medium();
            self.pool_room.note(&engine);
        }
        let full = self.full_medium();
        if let Some(why) = full.filter(|why| self.said_full.is_news(self.executor.now(), why)) {
            tracing::error!("{why}; writes are limited to what fits until space is freed");
        }
    }

    /// Returns the out-of-space error of the pool's or the log's disk, if any.
    fn full_medium(&self) -> Option<String> {
        let refusal = self.read().store().medium_refusal().map(|refusal| refusal.to_string());
        refusal.or_else(|| self.log.refusal().map(|refusal| refusal.to_string()))
    }

    /// Returns why this replica is not ready: it takes no writes, is no voter, or lags. `None` if
    /// it is ready.
    pub fn unready(&self) -> Option<Unready> {
        self.hindrance().map(Unready::Other).or_else(|| self.is_behind().then_some(Unready::Behind))
    }

    fn hindrance(&self) -> Option<String> {
        if let Some(stopped) = self.stop_reason() {
            return Some(stopped.reason.clone());
        }
        if let Some(stuck) = self.stuck() {
            return Some(stuck);
        }
        if self.is_taken_out() {
            return Some("it was taken out of its cluster".to_owned());
        }
        if !self.is_voter() {
            return Some("it is not a voter yet: it is still syncing".to_owned());
        }
        let full =
            if self.is_medium_full() || self.log.is_short() { self.full_medium() } else { None };
        let missed = || self.is_missed().then(|| "it is the leader, but no majority answers it".to_owned());
        full.or_else(missed)
    }

    /// Transfers leadership to a caught-up voter, whose disk may have space. Returns false if there
    /// is none, or a recent attempt failed.
    pub(super) fn make_way(&self) -> bool {
        if self.is_alone() {
            return false;
        }
        let now = self.executor.now();
        let mut made_way = self.leadership.made_way.lock();
        if let Some(ago) = made_way.map(|at| now - at).filter(|ago| *ago < MAKE_WAY_AGAIN) {
            return ago < MAKING_WAY;
        }
        let applied = self.applied();
        let next =
            self.successor(None).filter(|best| self.leads() && best.matched >= Some(applied));
        let Some(next) = next else { return false };
        *made_way = Some(now);
        tracing::warn!("transferring leadership to node {}: this node's disk is full", next.node);
        self.hand_to(next.node);
        true
    }
}
