//! Whether a replica is ready to serve, and why not.

use crate::replica::Replica;

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unready {
    /// It is catching up, and needs no intervention.
    Behind,
    /// Any other reason, as human-readable text.
    Other(String),
}

impl Unready {
    /// Why a copy is not ready, and the remedy.
    pub const COPY: &str = "its data is a copy and may lack acknowledged writes, so it \
        does not vote until a leader has caught it up. If a majority of the members are copies, as \
        after moving all volumes, start all members and run `cairn cluster accept-copies`";

    /// Returns the human-readable reason.
    pub fn text(&self) -> &str {
        match self {
            Unready::Behind => "it has yet to catch up with the others",
            Unready::Other(why) => why,
        }
    }
}

impl Replica {
    /// Returns why this replica is not ready: it takes no writes, is no voter, or lags. `None` if
    /// it is ready.
    pub fn unready(&self) -> Option<Unready> {
        self.unready_reason()
            .map(Unready::Other)
            .or_else(|| self.raft.is_behind().then_some(Unready::Behind))
    }

    fn unready_reason(&self) -> Option<String> {
        if let Some(stopped) = self.stop_reason() {
            return Some(stopped.reason.clone());
        }
        if let Some(stuck) = self.failures.stuck() {
            return Some(stuck);
        }
        if self.raft.is_removed() {
            return Some("it was taken out of its cluster".to_owned());
        }
        if self.raft.is_copy() {
            return Some(Unready::COPY.to_owned());
        }
        if !self.raft.is_voter() {
            return Some("it is not a voter yet: it is still syncing".to_owned());
        }
        let full = if self.pool.is_disk_full() || self.log.lacks_spare() {
            self.pool.disk_full_error()
        } else {
            None
        };
        let missed = || {
            self.raft
                .has_lost_quorum()
                .then(|| "it is the leader, but no majority answers it".to_owned())
        };
        full.or_else(missed)
    }
}
