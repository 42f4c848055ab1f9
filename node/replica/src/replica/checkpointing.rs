//! The steps of a checkpoint that involve more than the pool: sealing between entries, resuming
//! writers, and purging the log.

use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_store::log::LogId;
use cairn_store::{Demand, SealedEpoch};
use parking_lot::RwLockWriteGuard;

use crate::memory_budget::MemoryBudget;
use crate::replica::Replica;

/// Bytes of entries relocated to the log tail after a checkpoint, when a few entries pin much of
/// the log.
const RELOCATED_BYTES: usize = 4 << 20;

impl Replica {
    /// Seals the current epoch for a checkpoint. Returns `None` if nothing has changed. Until
    /// [`Replica::resume`], writers stall once they have filled another epoch.
    pub fn seal(&self) -> Option<SealedEpoch> {
        let mut engine = self.pool.engine.write();
        // Epochs must end on entry boundaries, because replay applies whole entries.
        while self.progress.is_partly_applied() || self.failures.is_held() {
            if self.raft.is_stopped() || self.failures.is_held() {
                return None;
            }
            RwLockWriteGuard::bump(&mut engine);
        }
        self.pool.seal(engine)
    }

    /// Resumes stalled writers after a checkpoint.
    pub(crate) fn resume(&self) {
        self.pool.pace.on_checkpoint();
        self.pool.space.notify_checkpoint();
        if let Some(nanos) = self.pool.pace.resume() {
            // The checkpointer must not drive the replica: writers would keep it busy and starve
            // checkpoints.
            if let Some(first) = self.queue.first() {
                self.pool.count_stall(nanos);
                first.wake();
            }
        }
    }

    /// Fits the pool, the entry cache and optionally the retained log to the node's budget.
    pub(crate) fn apply_budget(&self, budget: &MemoryBudget, is_busy: bool, limits_log: bool) {
        self.pool.engine.write().store_mut().set_memory_sharing(budget.memory_sharing());
        if limits_log {
            self.retention.set_share(budget.log_keep_bytes());
        }
        if let Some(consensus) = self.raft.consensus() {
            consensus.limit_entry_cache(if is_busy { budget.entry_cache_bytes() } else { 0 });
        }
        let mut backup = self.retention.backup.lock();
        (backup.budget_bytes, backup.shares) = budget.backup_log();
    }

    /// Returns the log that `--log-keep auto` allows this shard, or `u64::MAX` for a numeric value.
    pub fn log_share_bytes(&self) -> u64 {
        self.retention.share_bytes()
    }

    /// Lets a paged replica with `--log-keep auto` purge what all members have. Call once a second.
    pub fn review_retention(&self, is_responsive: impl Fn(NodeId) -> bool) {
        let applies = self.paging.is_on() && self.log_share_bytes() < u64::MAX;
        let (members, leads) = (if applies { self.members() } else { Vec::new() }, self.leads());
        let indexes = members.iter().map(|member| {
            let index = if leads { member.matched } else { Some(self.applied()) };
            index.filter(|_| is_responsive(member.node))
        });
        self.retention.replicated.lock().record(indexes.min().flatten());
    }

    /// Allows purging the log up to `upto`, which the last two checkpoints no longer need.
    pub(crate) fn purge(&self, upto: LogId) {
        if self.log.is_sparse() && !self.log.lacks_spare() {
            // The next append reports any log error.
            let _ = self.log.relocate(RELOCATED_BYTES);
        }
        self.retention.on_checkpoint(upto, self.pool.pace.applied_bytes());
        self.purge_unneeded();
    }

    /// Purges the entries that neither the pool nor any member needs.
    pub(crate) fn purge_unneeded(&self) {
        let mut is_full = self.pool.is_disk_full() || self.log.disk_full_error().is_some();
        let pool_bytes = self.read().store().usage().extents_bytes;
        let applied_bytes = self.pool.pace.applied_bytes();
        if self.retention.positions.take_full_sync_request() {
            // openraft sends a snapshot only to a member whose next entry is purged, so purge as
            // on a full disk.
            is_full = true;
            self.pool.space.want(Demand::default());
            let (term, index) = self.read().store().purgeable_upto();
            self.retention.on_checkpoint(LogId::new(term, index), applied_bytes);
        }
        // Only a leader retains entries for members that it has synced.
        let members = if self.leads() { self.members() } else { Vec::new() };
        let matched = members.iter().map(|member| member.matched.unwrap_or_default()).min();
        self.retention.offers.release_caught_up(matched.unwrap_or(LogIndex(u64::MAX)));
        let slowest = if is_full { None } else { self.slowest_reachable() };
        let mut upto = self.retention.advance(applied_bytes, pool_bytes, is_full, slowest);
        if self.retention.is_extended(applied_bytes) && self.pool.is_ram_short() {
            // A full disk only stalls writers, but running out of RAM would kill the leader.
            if self.retention.offers.withdraw_for_ram() {
                self.throttle_next_sync();
            }
            upto = self.retention.advance(applied_bytes, pool_bytes, true, None).or(upto);
        }
        if let Some(upto) = upto {
            self.purge_log(upto);
        }
    }

    /// Works towards purging the log up to `index`, without retention for absent members. Returns
    /// what it still waits for.
    pub fn purge_for_wipe(&self, index: LogIndex) -> Option<&'static str> {
        if self.log.shard(self.shard).first.is_none_or(|first| first > index) {
            return None;
        }
        if self.read().store().purgeable_upto().1 < index {
            self.pool.wipe_step(|store| store.request_checkpoints());
            return Some("a checkpoint");
        }
        if !self.is_standalone() && self.leads() && self.has_member_before(index) {
            return Some("a member that lags");
        }
        // The uploader can continue after its last entry even if that is purged.
        if self.retention.backup.lock().from.is_some_and(|uploaded| uploaded < index) {
            return Some("the continuous backup; if you have stopped it, run CAIRN.BACKUP FORGET");
        }
        // The read fails if the entry has just been purged. The next append reports other errors.
        if let Some(last) =
            self.log.read(self.shard, index..index.next(), 0).ok().and_then(|mut it| it.pop())
        {
            let upto = LogId::new(last.term, index);
            self.retention.release_upto(upto);
            self.purge_log(upto);
        }
        Some("the log to be purged")
    }

    fn purge_log(&self, upto: LogId) {
        if let Some(standalone) = self.raft.standalone() {
            standalone.purge(upto);
        } else if let Some(consensus) = self.raft.consensus() {
            consensus.on_checkpoint();
        }
    }

    /// On the leader: whether a member that answers heartbeats needs entries that the other members
    /// may have purged.
    pub fn has_lagging_member(&self) -> bool {
        let (_, purgeable) = self.read().store().purgeable_upto();
        self.has_member_before(purgeable)
    }

    /// On the leader: whether a member that answers heartbeats lacks the entry at `index`.
    pub(super) fn has_member_before(&self, index: LogIndex) -> bool {
        self.members().iter().any(|it| it.is_reachable() && it.matched.unwrap_or_default() < index)
    }

    /// On the leader: returns the last entry of the slowest member that answers heartbeats and can
    /// catch up from the log.
    fn slowest_reachable(&self) -> Option<LogIndex> {
        let members = self.leads().then(|| self.members())?;
        let purged = self.retention.purge_upto().map(|upto| upto.index);
        let matched = members.iter().filter(|it| it.is_reachable()).map(|it| it.matched);
        matched.filter(|matched| *matched >= purged).flatten().min()
    }
}
