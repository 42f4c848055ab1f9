//! When this node may vote and campaign.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_protocol::cluster::Request;
use cairn_raft::runtime::Instant;

use super::RaftGroup;
use super::copied_state::CopiedState;
use super::initial_sync::InitialSync;
use crate::pool_file::PoolLocation;

/// The state that keeps this node from voting or campaigning.
pub(super) struct Elections {
    /// No vote is granted before this time, since a leader may still hold a lease that this node
    /// granted before its restart.
    votes_from: OnceLock<Instant>,
    /// Set after a restart, until that time has passed and the pool is writable.
    is_restarting: AtomicBool,
    initial_sync: InitialSync,
    lacks_pool: AtomicBool,
    copied: CopiedState,
}

impl Elections {
    pub(super) fn new(is_in_initial_sync: bool) -> Elections {
        Elections {
            votes_from: OnceLock::new(),
            is_restarting: AtomicBool::new(false),
            initial_sync: InitialSync::new(is_in_initial_sync),
            lacks_pool: AtomicBool::new(false),
            copied: CopiedState::default(),
        }
    }
}

impl RaftGroup {
    /// Whether this replica has yet to catch up with its group for the first time.
    pub fn is_in_initial_sync(&self) -> bool {
        self.elections.initial_sync.is_on()
    }

    /// Whether this member has given up its pool, and awaits a full sync.
    #[inline]
    pub fn lacks_pool(&self) -> bool {
        self.elections.lacks_pool.load(Ordering::Acquire)
    }

    pub(crate) fn set_lacks_pool(&self, lacks_pool: bool) {
        self.elections.lacks_pool.store(lacks_pool, Ordering::Release);
        self.resume_elections();
    }

    /// Whether this member may have forgotten entries that it acknowledged, and so must not vote.
    #[inline]
    pub fn is_copy(&self) -> bool {
        self.elections.copied.is_copy()
    }

    pub(crate) fn set_copy(&self, is_copy: bool) {
        self.elections.copied.set(is_copy);
        self.resume_elections();
    }

    /// Lets a copy vote, on an operator's authority.
    ///
    /// # Errors
    /// The storage failed.
    pub fn accept_copy(&self, location: &dyn PoolLocation) -> Result<(), String> {
        if self.is_copy() {
            location.set_copy(false)?;
            self.elections.copied.accept(self.executor.now(), self.timeouts.election());
            self.resume_elections();
            tracing::warn!("an operator has accepted the copy {}", location.describe());
        }
        Ok(())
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

    /// Whether this member needs data from a leader before it may campaign.
    pub(crate) fn is_syncing(&self) -> bool {
        self.is_in_initial_sync() || self.lacks_pool() || self.is_copy()
    }

    /// Enables elections, or disables them while a restart or a sync forbids them.
    pub(crate) fn resume_elections(&self) {
        if let Some(consensus) = self.consensus.get() {
            let is_restarting = self.elections.is_restarting.load(Ordering::Acquire);
            consensus.enable_elections(!is_restarting && !self.is_syncing());
        }
    }

    /// Whether a vote request must be rejected for now.
    pub(crate) fn abstains(&self, request: &Request) -> bool {
        let (Request::Vote(vote) | Request::PreVote(vote)) = request else { return false };
        // A new replica becomes a voter only after it has caught up. So if an empty one is asked, its
        // node runs on a copy from before it had the replica.
        let is_empty = || self.consensus.get().is_some_and(|it| it.status().last().is_none());
        self.is_in_initial_sync() && is_empty()
            || self.elections.copied.abstains(self.executor.now(), vote.last)
            || !vote.leadership_transfer && self.is_voting_suspended()
    }

    fn is_voting_suspended(&self) -> bool {
        self.elections.votes_from.get().is_some_and(|from| self.executor.now() < *from)
    }

    /// Records the leader's commit index, which may complete the initial sync or a copy's catching
    /// up. `is_in_term`: that index is in the leader's own term, and so covers all earlier commits.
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
        if self.is_copy() && is_in_term {
            let own = self.consensus.get().and_then(|consensus| consensus.status().committed());
            if self.elections.copied.has_caught_up(committed, own.map_or(0, |own| own.0)) {
                // A leftover marker only repeats this after the next start.
                let _ = location.set_copy(false);
                self.set_copy(false);
                tracing::info!("the copy {} has caught up, and votes again", location.describe());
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
