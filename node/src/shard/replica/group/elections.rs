//! When this node may vote and campaign.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_protocol::cluster::Request;

use super::RaftGroup;
use super::initial_sync::InitialSync;
use crate::raft::runtime::Instant;
use crate::shard::pool_file::PoolLocation;

/// The state that keeps this node from voting or campaigning.
pub(super) struct Elections {
    /// No vote is granted before this time, since a leader may still hold a lease that this node
    /// granted before its restart.
    votes_from: OnceLock<Instant>,
    /// Set after a restart, until that time has passed and the pool is writable.
    is_restarting: AtomicBool,
    initial_sync: InitialSync,
    lacks_pool: AtomicBool,
}

impl Elections {
    pub(super) fn new(is_in_initial_sync: bool) -> Elections {
        Elections {
            votes_from: OnceLock::new(),
            is_restarting: AtomicBool::new(false),
            initial_sync: InitialSync::new(is_in_initial_sync),
            lacks_pool: AtomicBool::new(false),
        }
    }
}

impl RaftGroup {
    pub(crate) fn is_in_initial_sync(&self) -> bool {
        self.elections.initial_sync.is_on()
    }

    /// Whether this member has given up its pool, and awaits a full sync.
    #[inline]
    pub(crate) fn lacks_pool(&self) -> bool {
        self.elections.lacks_pool.load(Ordering::Acquire)
    }

    pub(crate) fn set_lacks_pool(&self, lacks_pool: bool) {
        self.elections.lacks_pool.store(lacks_pool, Ordering::Release);
        self.resume_elections();
    }

    /// Suspends voting for `delay`, and campaigning until [`Self::end_restart`]. Call once.
    pub(crate) fn suspend_elections(&self, delay: Duration) {
        let _ = self.elections.votes_from.set(self.executor.now() + delay);
        self.elections.is_restarting.store(true, Ordering::Release);
        self.resume_elections();
    }

    pub(crate) fn end_restart(&self) {
        self.elections.is_restarting.store(false, Ordering::Release);
        self.resume_elections();
    }

    /// Enables elections, or disables them while a restart or a sync forbids them.
    pub(crate) fn resume_elections(&self) {
        if let Some(consensus) = self.consensus.get() {
            let is_syncing = self.is_in_initial_sync() || self.lacks_pool();
            let is_restarting = self.elections.is_restarting.load(Ordering::Acquire);
            consensus.enable_elections(!is_restarting && !is_syncing);
        }
    }

    /// Whether a vote request must be rejected for now.
    pub(crate) fn abstains(&self, request: &Request) -> bool {
        let (Request::Vote(vote) | Request::PreVote(vote)) = request else { return false };
        !vote.leadership_transfer && self.is_voting_suspended()
    }

    fn is_voting_suspended(&self) -> bool {
        self.elections.votes_from.get().is_some_and(|from| self.executor.now() < *from)
    }

    /// Records the leader's commit index, which may complete the initial sync. `is_in_term`: that
    /// index is in the leader's own term, and so covers all earlier commits.
    pub(crate) fn on_leader_contact(
        &self,
        committed: u64,
        is_in_term: bool,
        location: &dyn PoolLocation,
    ) {
        let initial_sync = &self.elections.initial_sync;
        if initial_sync.is_on() && is_in_term {
            let last = self.consensus.get().and_then(|consensus| consensus.status().last());
            if initial_sync.ends_with(committed, last.map_or(0, |last| last.0)) {
                location.end_initial_sync();
                initial_sync.end();
                self.resume_elections();
            }
        }
        self.view.on_leader_message(
            self.executor.now(),
            committed,
            is_in_term,
            self.known_applied(),
        );
    }
}
