//! The commits of a replica's pool, step by step: who has a thread takes them one after the other, a
//! simulation lets other things happen in between.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_protocol::ids::ShardId;
use cairn_store::log::LogId;
use cairn_store::{Committer, Evacuated, Sealed, StoreError};
use parking_lot::Mutex;

use super::replica::Replica;
use crate::ops::clock;

/// What commits have cost, for INFO.
#[derive(Debug, Default)]
pub struct CommitStats {
    /// Commits since the start.
    pub count: AtomicU64,
    /// Microseconds of the last one.
    pub last_us: AtomicU64,
    /// Microseconds of the longest one.
    pub max_us: AtomicU64,
    /// When the last one ended, in Unix milliseconds; 0 before the first.
    pub at_ms: AtomicU64,
    /// The last log entry that is in a durable root.
    pub applied_index: AtomicU64,
    /// What evacuation has done.
    pub evacuated: Mutex<Evacuated>,
    /// Whether a pass of evacuation is under way.
    pub evacuating: AtomicBool,
}

/// The same of all pools of a node together.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitTotals {
    /// Commits since the start.
    pub count: u64,
    /// Microseconds of the last one, in whichever pool.
    pub last_us: u64,
    /// Microseconds of the longest one.
    pub max_us: u64,
    /// When the last one ended, in Unix milliseconds; 0 before the first.
    pub at_ms: u64,
    /// What evacuation has done.
    pub evacuated: Evacuated,
    /// Whether a pass of evacuation is under way.
    pub is_evacuating: bool,
}

impl CommitTotals {
    fn add(&mut self, pool: &CommitStats) {
        let read = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
        self.count += read(&pool.count);
        self.max_us = self.max_us.max(read(&pool.max_us));
        if read(&pool.at_ms) > self.at_ms {
            (self.at_ms, self.last_us) = (read(&pool.at_ms), read(&pool.last_us));
        }
        let (sum, more) = (&mut self.evacuated, *pool.evacuated.lock());
        sum.passes += more.passes;
        sum.blocks += more.blocks;
        sum.bytes += more.bytes;
        sum.missed_slabs += more.missed_slabs;
        sum.damaged += more.damaged;
        self.is_evacuating |= pool.evacuating.load(Ordering::Relaxed);
    }
}

/// The figures of each pool of a node, and the totals of the pools that it had before: counters never fall.
#[derive(Debug, Default)]
pub struct AllCommits(Mutex<(BTreeMap<ShardId, Arc<CommitStats>>, CommitTotals)>);

impl AllCommits {
    /// Counts a shard's pool too.
    pub fn add(&self, shard: ShardId, stats: Arc<CommitStats>) {
        self.0.lock().0.insert(shard, stats);
    }

    /// Takes note that a shard's pool is gone.
    pub fn remove(&self, shard: ShardId) {
        let (pools, gone) = &mut *self.0.lock();
        if let Some(pool) = pools.remove(&shard) {
            gone.add(&pool);
            gone.is_evacuating = false;
        }
    }

    /// All pools together.
    pub fn totals(&self) -> CommitTotals {
        let (pools, gone) = &*self.0.lock();
        let mut totals = *gone;
        pools.values().for_each(|pool| totals.add(pool));
        totals
    }

    /// The last log entry that is in a durable root of a shard's pool.
    pub fn committed_index(&self, shard: ShardId) -> u64 {
        self.0.lock().0.get(&shard).map_or(0, |pool| pool.applied_index.load(Ordering::Relaxed))
    }
}

/// Commits the pool of a replica: always the one that it has now.
pub struct Commits {
    replica: Arc<Replica>,
    pub(crate) committer: Committer,
    pub(crate) stats: Arc<CommitStats>,
}

impl Commits {
    /// Of `replica`, whose pool `committer` commits.
    pub fn new(replica: Arc<Replica>, committer: Committer) -> Commits {
        Commits { replica, committer, stats: Arc::default() }
    }

    /// Lets the pool be changed, and entries be applied, if that is yet to be done.
    ///
    /// # Errors
    /// The medium failed.
    pub(crate) fn begin(&mut self) -> Result<(), StoreError> {
        if !self.committer.is_begun() {
            self.committer.begin()?;
            self.replica.hold_applies(false);
        }
        Ok(())
    }

    /// Ends the epoch and makes it durable.
    pub(crate) fn commit(&mut self) -> Result<(), StoreError> {
        let Some(sealed) = self.seal() else {
            // A slow member may have caught up since the last write.
            self.replica.purge_unneeded();
            return Ok(());
        };
        self.publish(sealed)
    }

    /// Ends an epoch of the pool that is committed here: of the one that took its place, if one did.
    /// None when nothing has changed.
    pub fn seal(&mut self) -> Option<Sealed> {
        self.follow();
        let sealed = self.replica.seal()?;
        if !self.committer.is_of(&sealed) {
            // Replaced in between.
            self.follow();
        }
        self.committer.is_of(&sealed).then_some(sealed)
    }

    /// Makes an epoch durable, hands the pool what that frees, and has the log purged behind it.
    ///
    /// A member may have applied what its own log is still about to make durable, as long as enough
    /// others have it. Its pool must not be ahead of its log: a start would take the log for one that
    /// was cut short.
    ///
    /// # Errors
    /// The medium failed.
    pub fn publish(&mut self, sealed: Sealed) -> Result<(), StoreError> {
        let start = clock::now();
        let durable = self.replica.log().wait_durable(self.replica.shard(), sealed.applied().1);
        durable.map_err(|error| StoreError::Stopped(error.to_string()))?;
        let published = self.committer.commit(sealed)?;
        let (term, index) = published.purge_upto;
        let applied = published.applied.1;
        if !self.replica.release(published) {
            return Ok(());
        }
        if index.0 > 0 {
            self.replica.purge(LogId::new(term, index));
        }
        let us = clock::nanos_since(start) / 1000;
        self.stats.count.fetch_add(1, Ordering::Relaxed);
        self.stats.last_us.store(us, Ordering::Relaxed);
        self.stats.max_us.fetch_max(us, Ordering::Relaxed);
        self.stats.applied_index.store(applied.0, Ordering::Relaxed);
        self.stats.at_ms.store(self.replica.wall_ms(), Ordering::Relaxed);
        Ok(())
    }

    /// Lets writers that had to wait for a commit go on.
    pub fn resume(&self) {
        self.replica.resume();
    }

    /// Commits another pool from here on, if one took the place of this.
    fn follow(&mut self) {
        if let Some(committer) = self.replica.take_committer() {
            self.committer = committer;
        }
    }
}
