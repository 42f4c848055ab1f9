//! A disk that is full, under the pool or under the log. It may have room again at any moment, so nothing
//! ends over it: what was agreed on waits, what is asked for is refused, a leader has another member lead
//! whose disk may have room, and the node says that it is not ready.

use std::time::Duration;

use crate::shard::replica::Replica;

/// For how long whoever was asked to lead is waited for, and for how long nobody else is asked.
const MAKING_WAY: Duration = Duration::from_secs(1);
const MAKE_WAY_AGAIN: Duration = Duration::from_secs(30);

/// The reason why nobody should count on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unready {
    /// It will be ready soon, by itself.
    Behind,
    /// Any other reason, in words.
    Other(String),
}

impl Unready {
    /// The reason for people.
    pub fn text(&self) -> &str {
        match self {
            Unready::Behind => "it has yet to catch up with the others",
            Unready::Other(why) => why,
        }
    }
}

impl Replica {
    /// Whether the pool's medium has no room for it to grow into.
    #[inline]
    pub(crate) fn is_medium_full(&self) -> bool {
        self.pool_room.is_medium_full()
    }

    /// Asks the pool's medium for the room that should be set aside on it. To be called again and
    /// again: nobody tells when others have given some back.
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
            tracing::error!("{why}; no more is written than there is room for until there is some");
        }
    }

    /// What the disk under the pool or under the log said when it had no room.
    fn full_medium(&self) -> Option<String> {
        let refusal = self.read().store().medium_refusal().map(|refusal| refusal.to_string());
        refusal.or_else(|| self.log.refusal().map(|refusal| refusal.to_string()))
    }

    /// Why nobody should count on this node: it takes no writes, has no vote that counts, or lacks what the
    /// others have agreed on. None when it is ready.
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
            return Some("it is no voter yet: it is being filled".to_owned());
        }
        let full =
            if self.is_medium_full() || self.log.is_short() { self.full_medium() } else { None };
        let missed = || self.is_missed().then(|| "it leads, and no majority answers it".to_owned());
        full.or_else(missed)
    }

    /// Has another voter lead, if one has all that is applied here: its disk may have room. False when
    /// there is none, or one was asked a while ago and this node leads all the same.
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
        tracing::warn!("node {} is to lead: the disk of this one is full", next.node);
        self.hand_to(next.node);
        true
    }
}
