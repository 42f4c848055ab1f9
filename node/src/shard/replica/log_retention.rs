//! Retention of checkpointed log entries, for members that are down, slow or receiving a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_protocol::ids::{LogIndex, ShardId};
use cairn_store::Export;
use cairn_store::log::{Log, LogError, LogId};
use parking_lot::Mutex;

use crate::raft::follower_progress::FollowerPositions;
use crate::raft::runtime::Executor;
use crate::raft::snapshot::offer::{Offer, Offers, max_retained_bytes};

/// Granularity at which entries from earlier runs are purged.
const PURGE_STEP_BYTES: u64 = 1 << 20;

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
    /// The snapshot offered to lagging members, and the log retention that it requires.
    pub(super) offers: Offers,
    pub(super) positions: Arc<FollowerPositions>,
}

impl LogRetention {
    pub(super) fn new(executor: &Arc<Executor>) -> LogRetention {
        LogRetention {
            purge_upto: Mutex::default(),
            marks: Mutex::default(),
            held_bytes: AtomicU64::new(0),
            keep_bytes: AtomicU64::new(0),
            offers: Offers::new(executor),
            positions: Arc::default(),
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

    /// Returns the purge point.
    pub(super) fn purge_upto(&self) -> Option<LogId> {
        *self.purge_upto.lock()
    }

    /// Forces the purge point after a snapshot was installed.
    pub(super) fn reset_to(&self, upto: LogId) {
        *self.purge_upto.lock() = Some(upto);
    }

    /// Returns the offered snapshot, creating it with `export` if needed.
    pub(super) fn offer(&self, applied_bytes: u64, export: impl FnOnce() -> Export) -> Arc<Offer> {
        self.offers.offer(applied_bytes, self.keep_bytes.load(Ordering::Relaxed), export)
    }

    /// Records that the pool no longer needs the entries up to `upto`.
    pub(super) fn on_checkpoint(&self, upto: LogId, applied_bytes: u64) {
        self.marks
            .lock()
            .push_back((upto, self.held_bytes.load(Ordering::Relaxed) + applied_bytes));
        *self.committed.lock() = Some(upto.index);
    }

    /// Advances the purge point, and returns it if it moved. On a full disk nothing is retained for
    /// absent members, which then get a snapshot.
    pub(super) fn advance(
        &self,
        applied_bytes: u64,
        pool_bytes: u64,
        is_full: bool,
    ) -> Option<LogId> {
        let committed = (*self.committed.lock())?;
        let keep_bytes = self.keep_bytes.load(Ordering::Relaxed);
        let (for_absent_bytes, for_slow_bytes) = match is_full {
            true => (0, keep_bytes),
            false => (keep_bytes, max_retained_bytes(pool_bytes, keep_bytes)),
        };
        let come_bytes = self.held_bytes.load(Ordering::Relaxed) + applied_bytes;
        let (needed, slowest) = (self.offers.retain_after(applied_bytes), self.positions.slowest());
        let may_go = |(mark, at): &(LogId, u64)| {
            let is_lacked = slowest.is_some_and(|slowest| slowest < mark.index);
            at.saturating_add(if is_lacked { for_slow_bytes } else { for_absent_bytes })
                <= come_bytes
                && mark.index <= committed
                && needed.is_none_or(|needed| mark.index <= needed)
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
            if let Some(upto) = retention.advance(applied_bytes, 0, false) {
                log.purge(SHARD, upto).expect("purges");
            }
        }
        (last + count, log.usage().held_bytes)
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
