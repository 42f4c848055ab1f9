//! A replica's part in a continuous backup: it pauses for restore points, and reads its committed
//! log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_engine::read_shard_map;
use cairn_protocol::ids::{LogIndex, ShardId};
use cairn_raft::runtime;
use cairn_raft::state_machine::APPLY_POLL_INTERVAL;
use cairn_store::log::{LogError, LogId};
use serde::{Deserialize, Serialize};

use super::Replica;
use crate::log_records::push_entry;

/// How long a leader that does not pause waits for a slow entry.
const BUSY_TIMEOUT: Duration = Duration::from_millis(200);

/// The last entry of a shard that a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The entry's term.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// Its checksum, if known. Two copies of a directory can reach the same term and index.
    pub crc32: Option<u32>,
}

impl LogPosition {
    fn is(&self, id: Option<LogId>) -> bool {
        id.is_some_and(|id| (id.term.0, id.index.0) == (self.term, self.index))
    }
}

impl Replica {
    /// On the leader: proposes nothing for up to `pause`, which may be zero, and returns the last
    /// applied entry. The caller must know the shard map at `map_revision`.
    pub async fn pause_for_backup(
        &self,
        pause: Duration,
        map_revision: u64,
    ) -> Result<LogPosition, &'static str> {
        let until = self.executor.now() + if pause.is_zero() { BUSY_TIMEOUT } else { pause };
        if !pause.is_zero() {
            self.backup_pause_end.store(until.nanos(), Ordering::SeqCst);
            // The timer wakes the driver thread in case the caller has gone.
            let timer = async move { runtime::sleep(pause).await };
            drop(self.executor.within(|| self.executor.spawn(timer)));
        }
        loop {
            if !self.leads() || !self.is_in_term() || self.raft.is_stopped() {
                return Err("has no leader");
            }
            let next = self.applied().next();
            let is_drained = || self.in_flight.is_empty() && !self.driver.is_locked();
            if (pause.is_zero() || is_drained()) && !self.is_engine_busy() {
                return self.restorable_position(map_revision);
            }
            if self.executor.now() >= until {
                return Err("is busy with a slow write");
            }
            self.progress.applies_within(next, APPLY_POLL_INTERVAL).await;
        }
    }

    fn restorable_position(&self, map_revision: u64) -> Result<LogPosition, &'static str> {
        let engine = self.read();
        if engine.has_pending_abort() {
            return Err("is aborting an operation");
        }
        if self.shard == ShardId::FIRST {
            let map = read_shard_map(&engine.store().view()).unwrap_or_default();
            if map.revision != map_revision || map.operation.is_some() {
                return Err("is changing the shard map, or running an operation on all shards");
            }
        }
        let (term, index) = engine.store().applied();
        Ok(LogPosition { term: term.0, index: index.0, crc32: None })
    }

    /// Ends the pause. Returns the last entry that any client can have seen before this call.
    pub async fn resume_after_backup(self: &Arc<Self>) -> Result<LogPosition, &'static str> {
        let (term, index) = (self.term(), self.progress.visible());
        if self.backup_pause_end.swap(0, Ordering::SeqCst) != 0 && !self.queue.wake_owners() {
            self.executor.wake_timer_thread();
        }
        let leads = self.raft.lease().is_some() || self.confirm_leadership().await;
        match leads && self.is_in_term() && self.term() == term {
            true => Ok(LogPosition { term: term.0, index: index.0, crc32: None }),
            false => Err("has no leader"),
        }
    }

    #[inline]
    pub(super) fn is_paused_for_backup(&self) -> bool {
        let end = self.backup_pause_end.load(Ordering::SeqCst);
        end != 0 && self.executor.now().nanos() < end
    }

    /// Retains the log from the entry `from` on, within the node's budget and `node_bytes`.
    pub fn retain_for_backup(&self, from: Option<LogIndex>, node_bytes: u64) {
        let mut backup = self.retention.backup.lock();
        (backup.from, backup.free_bytes) = (from, node_bytes);
    }

    /// Returns the RAM that the node can still get, if its files are in RAM. Reads system files.
    pub fn free_ram_bytes(&self) -> Option<u64> {
        self.pool.location().free_ram_bytes()
    }

    /// Whether the log ends at `position`.
    pub fn log_ends_at(&self, position: LogPosition) -> bool {
        position.is(self.log.last(self.shard))
    }

    /// Returns about `max_bytes` of the applied entries after `after` as records, or `None` if the
    /// log does not continue from there. Blocks.
    pub fn read_committed(
        &self,
        after: LogPosition,
        upto: Option<u64>,
        max_bytes: usize,
    ) -> Result<Option<Vec<u8>>, String> {
        let last = LogIndex(after.index.min(u64::MAX - 1));
        let end = self.applied().min(LogIndex(upto.unwrap_or(u64::MAX))).next();
        let read = |range| match self.log.read(self.shard, range, max_bytes) {
            Err(LogError::NotHeld { .. }) => Ok(None),
            read => read.map(Some).map_err(|error| error.to_string()),
        };
        let continues = match read(last..last.next())?.and_then(|mut one| one.pop()) {
            Some(entry) => {
                entry.term.0 == after.term
                    && after.crc32.is_none_or(|crc32| crc32 == crc32fast::hash(&entry.payload))
            }
            None => after.is(self.log.purged(self.shard)),
        };
        if !continues {
            return Ok(None);
        }
        Ok(read(last.next()..end)?.map(|entries| {
            let mut records = Vec::new();
            entries.iter().for_each(|entry| push_entry(&mut records, entry));
            records
        }))
    }
}
