//! Retention of checkpointed log entries, for members that are down, slow or receiving a snapshot,
//! and for a continuous backup.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_protocol::ids::{LogIndex, ShardId};
use cairn_raft::follower_progress::FollowerPositions;
use cairn_raft::runtime::Executor;
use cairn_raft::snapshot::offer::{Offer, Offers, max_retained_bytes};
use cairn_store::Export;
use cairn_store::log::{Log, LogError, LogId};
use parking_lot::Mutex;

use super::full_sync::WriteThrottle;
use super::replicated_index::ReplicatedIndex;

/// Granularity at which entries from earlier runs are purged.
const PURGE_STEP_BYTES: u64 = 1 << 20;

/// The entries that a continuous backup has yet to upload.
#[derive(Clone, Copy, Default)]
pub(super) struct BackupRetention {
    pub(super) from: Option<LogIndex>,
    /// Two limits for all shards together, from the node's free space and from its memory.
    pub(super) free_bytes: u64,
    pub(super) budget_bytes: u64,
    /// The number of shards that share them.
    pub(super) shares: u64,
}

impl BackupRetention {
    /// Whether to retain the entry at `index`, which `later_bytes` follow.
    fn retains(&self, index: LogIndex, later_bytes: u64) -> bool {
        self.from.is_some_and(|from| from <= index)
            && later_bytes < self.free_bytes.min(self.budget_bytes) / self.shares.max(1)
    }
}

/// Decides how far the log may be purged.
pub(super) struct LogRetention {
    /// The last entry that may be purged. Never beyond the previous checkpoint, which recovery uses
    /// if the newest superblock is corrupt.
    purge_upto: Mutex<Option<LogId>>,
    /// Future purge points, each with the cumulative log bytes up to it, including those present at
    /// startup.
    marks: Mutex<VecDeque<(LogId, u64)>>,
    /// The index up to which the pool no longer needs the log.
    committed: Mutex<Option<LogIndex>>,
    /// The log's size at startup.
    held_bytes: AtomicU64,
    keep_bytes: AtomicU64,
    /// This shard's share of the node's memory, which overrides a larger `keep_bytes`.
    share_bytes: AtomicU64,
    /// The cumulative log bytes of the last two marks that were purged, oldest first.
    purged_bytes: Mutex<[u64; 2]>,
    /// The snapshot offered to lagging members, and the log retention that it requires.
    pub(super) offers: Offers,
    pub(super) throttle: WriteThrottle,
    pub(super) backup: Mutex<BackupRetention>,
    pub(super) positions: Arc<FollowerPositions>,
    pub(super) replicated: Mutex<ReplicatedIndex>,
}

impl LogRetention {
    pub(super) fn new(executor: &Arc<Executor>) -> LogRetention {
        LogRetention {
            purge_upto: Mutex::default(),
            marks: Mutex::default(),
            held_bytes: AtomicU64::new(0),
            keep_bytes: AtomicU64::new(0),
            share_bytes: AtomicU64::new(u64::MAX),
            purged_bytes: Mutex::default(),
            offers: Offers::new(executor),
            throttle: WriteThrottle::new(),
            backup: Mutex::default(),
            positions: Arc::default(),
            replicated: Mutex::default(),
            committed: Mutex::default(),
        }
    }

    /// Retains `bytes` of entries for absent members, including entries from earlier runs. Call
    /// once, with the `applied` index, since later entries may still be truncated.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(super) fn set_retention(
        &self,
        bytes: u64,
        (log, shard): (&Log, ShardId),
        applied: LogIndex,
    ) -> Result<(), LogError> {
        let mut held = log.milestones(shard, PURGE_STEP_BYTES.max(bytes / 16))?;
        self.keep_bytes.store(bytes, Ordering::Relaxed);
        self.held_bytes.store(held.last().map_or(0, |(_, upto)| *upto), Ordering::Relaxed);
        held.retain(|(mark, _)| mark.index <= applied);
        *self.marks.lock() = held.into();
        Ok(())
    }

    /// Limits the entries retained for absent members.
    pub(super) fn set_share(&self, bytes: u64) {
        self.share_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the last share that was set, or `u64::MAX`.
    pub(super) fn share_bytes(&self) -> u64 {
        self.share_bytes.load(Ordering::Relaxed)
    }

    /// Returns the retention for absent members.
    fn keep_bytes(&self) -> u64 {
        self.keep_bytes.load(Ordering::Relaxed).min(self.share_bytes())
    }

    /// Whether a slow member or a full sync retains much more than an absent member would.
    pub(super) fn is_extended(&self, applied_bytes: u64) -> bool {
        let come_bytes = self.held_bytes.load(Ordering::Relaxed) + applied_bytes;
        let oldest = self.marks.lock().front().map_or(come_bytes, |(_, at)| *at);
        come_bytes.saturating_sub(oldest) / 2 > self.sync_budget_bytes()
    }

    /// Returns the writes that a throttled full sync plans for: half of what counts as extended.
    pub(super) fn sync_budget_bytes(&self) -> u64 {
        self.keep_bytes().max(PURGE_STEP_BYTES)
    }

    /// Returns the index up to which the pool no longer needs the log.
    pub(super) fn checkpointed(&self) -> Option<LogIndex> {
        *self.committed.lock()
    }

    /// Returns the purge point.
    pub(super) fn purge_upto(&self) -> Option<LogId> {
        *self.purge_upto.lock()
    }

    /// Forces the purge point after a snapshot was installed.
    pub(super) fn reset_to(&self, upto: LogId) {
        *self.purge_upto.lock() = Some(upto);
    }

    /// Gives up the retention for absent members up to `upto`, which the pool no longer needs.
    pub(super) fn release_upto(&self, upto: LogId) {
        self.marks.lock().retain(|(mark, _)| mark.index > upto.index);
        let mut purge_upto = self.purge_upto.lock();
        if purge_upto.is_none_or(|before| before.index < upto.index) {
            *purge_upto = Some(upto);
            self.positions.set_purged(upto.index);
        }
    }

    /// Returns the offered snapshot, creating it with `export` if needed.
    pub(super) fn offer(&self, applied_bytes: u64, export: impl FnOnce() -> Export) -> Arc<Offer> {
        self.offers.offer(applied_bytes, self.keep_bytes(), export)
    }

    /// Records that the pool no longer needs the entries up to `upto`.
    pub(super) fn on_checkpoint(&self, upto: LogId, applied_bytes: u64) {
        self.marks
            .lock()
            .push_back((upto, self.held_bytes.load(Ordering::Relaxed) + applied_bytes));
        *self.committed.lock() = Some(upto.index);
    }

    /// Advances the purge point, and returns it if it moved. On a full disk nothing is retained for
    /// absent members, which then get a snapshot. `reachable` is the last entry of the slowest
    /// member that answers heartbeats.
    pub(super) fn advance(
        &self,
        applied_bytes: u64,
        pool_bytes: u64,
        is_full: bool,
        reachable: Option<LogIndex>,
    ) -> Option<LogId> {
        let committed = (*self.committed.lock())?;
        let keep_bytes = self.keep_bytes();
        let is_share = keep_bytes < self.keep_bytes.load(Ordering::Relaxed);
        let (for_absent_bytes, for_slow_bytes) = match is_full {
            true => (0, keep_bytes),
            false => (keep_bytes, max_retained_bytes(pool_bytes, keep_bytes)),
        };
        let come_bytes = self.held_bytes.load(Ordering::Relaxed) + applied_bytes;
        let (needed, slowest) = (self.offers.retain_after(applied_bytes), self.positions.slowest());
        // A share may last only milliseconds, and one late append should not cause a full sync.
        let slowest = slowest.into_iter().chain(reachable.filter(|_| is_share)).min();
        let (backup, replicated) = (*self.backup.lock(), self.replicated.lock().get());
        let mut purged_bytes = self.purged_bytes.lock();
        let mut may_go = |(mark, at): &(LogId, u64)| {
            let kept_upto_bytes = match slowest.is_some_and(|slowest| slowest < mark.index) {
                true => at.saturating_add(for_slow_bytes),
                false if Some(mark.index) <= replicated => 0,
                // A share is a maximum, so it counts from the mark's first entry. A mark is recorded
                // one checkpoint after its last entry.
                false if is_share => purged_bytes[0] + for_absent_bytes,
                false => at.saturating_add(for_absent_bytes),
            };
            let may_go = kept_upto_bytes <= come_bytes
                && mark.index <= committed
                && (is_full || !backup.retains(mark.index, come_bytes.saturating_sub(*at)))
                && needed.is_none_or(|needed| mark.index <= needed);
            if may_go {
                *purged_bytes = [purged_bytes[1], *at];
            }
            may_go
        };
        let mut marks = self.marks.lock();
        let (upto, _) = std::iter::from_fn(|| marks.pop_front_if(|mark| may_go(mark))).last()?;
        *self.purge_upto.lock() = Some(upto);
        self.positions.set_purged(upto.index);
        Some(upto)
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::ids::Term;
    use cairn_store::log::{Entry, EntryKind, LogKind, LogOptions};

    use super::*;

    const SHARD: ShardId = ShardId(3);
    const KEEP_BYTES: u64 = 4 << 20;

    /// Simulates one run of a node: appends `count` entries of 100 KB after `last`, checkpointing
    /// each.
    fn run(dir: &std::path::Path, last: u64, count: u64) -> (u64, u64) {
        let options =
            LogOptions { segment_bytes: 1 << 20, ..LogOptions::new(dir, LogKind::Memory) };
        let (log, _) = Log::open(&options).expect("opens");
        let retention = LogRetention::new(&Executor::new());
        retention
            .set_retention(KEEP_BYTES, (&log, SHARD), LogIndex(last))
            .expect("the log can be read");
        let payload = vec![7; 100_000];
        for (number, index) in (1..).zip(last + 1..=last + count) {
            let id = LogId::new(Term(1), LogIndex(index));
            let entry = Entry {
                shard: SHARD,
                term: id.term,
                index: id.index,
                kind: EntryKind::Normal,
                payload: &[&payload],
                crc: None,
            };
            log.append_now(&[entry]).expect("there is room");
            let applied_bytes = number * payload.len() as u64;
            retention.on_checkpoint(id, applied_bytes);
            if let Some(upto) = retention.advance(applied_bytes, 0, false, None) {
                log.purge(SHARD, upto).expect("purges");
            }
        }
        (last + count, log.usage().held_bytes)
    }

    #[test]
    fn a_share_limits_retention_except_for_a_reachable_member() {
        let retention = LogRetention::new(&Executor::new());
        retention.keep_bytes.store(KEEP_BYTES, Ordering::Relaxed);
        // Ten epochs with one entry of 100 bytes each.
        for epoch in 1..=10 {
            retention.on_checkpoint(LogId::new(Term(1), LogIndex(epoch - 1)), 100 * epoch);
        }
        let purge = |reachable| retention.advance(1000, 0, false, reachable).map(|id| id.index.0);
        assert_eq!(purge(None), None);
        retention.set_share(350);
        assert_eq!(purge(Some(LogIndex(2))), Some(2));
        assert_eq!(purge(None), Some(7));
    }

    #[test]
    fn a_backup_retains_entries_within_its_share_unless_the_disk_is_full() {
        let retention = LogRetention::new(&Executor::new());
        for index in 1..=10 {
            retention.on_checkpoint(LogId::new(Term(1), LogIndex(index)), 100 * index);
        }
        let purge = |shares, is_full| {
            let from = Some(LogIndex(3));
            *retention.backup.lock() =
                BackupRetention { from, free_bytes: 1000, budget_bytes: 2000, shares };
            retention.advance(1000, 0, is_full, None).map(|id| id.index.0)
        };
        assert_eq!([purge(1, false), purge(2, false), purge(2, true)], [2, 5, 10].map(Some));
    }

    #[test]
    fn restarts_do_not_increase_retention() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut last, mut held_bytes) = (0, 0);
        for count in [3, 100, 10, 10, 10, 10, 1, 1, 10, 10, 10, 10, 10, 10] {
            (last, held_bytes) = run(dir.path(), last, count);
            assert!(
                held_bytes <= KEEP_BYTES + 2 * PURGE_STEP_BYTES,
                "{held_bytes} after entry {last}"
            );
        }
        assert!(held_bytes > KEEP_BYTES, "what nodes need that were away is there");
    }
}
