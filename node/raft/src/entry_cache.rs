//! A cache of the newest entries, for applying them and for up-to-date followers. Reading them from
//! the log would copy and checksum them again.

use std::collections::VecDeque;
use std::ops::Range;

use cairn_protocol::ids::LogIndex;
use openraft::EntryPayload;

use super::types::{Batch, Entry};

/// An applied entry is evicted once this many bytes were applied after it.
const APPLIED_BYTES: usize = 4 << 20;
/// Above this size, unapplied entries are evicted too.
const BYTES_MAX: usize = 32 << 20;
/// Maximum number of cached entries. Kept low, so that their memory is reused while it is still in
/// the CPU caches.
const ENTRIES_MAX: usize = 512;

/// A contiguous run of the newest entries.
#[derive(Default)]
pub(super) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Overrides `APPLIED_BYTES`.
    applied_bytes_max: Option<usize>,
    /// The index of the first unapplied entry.
    unapplied_from: u64,
}

impl EntryCache {
    pub(super) fn extend(&mut self, entries: Vec<Entry>) {
        entries.into_iter().for_each(|entry| self.push(entry));
    }

    fn push(&mut self, entry: Entry) {
        if self.entries.back().is_some_and(|last| last.log_id.index + 1 != entry.log_id.index) {
            self.clear();
        }
        self.bytes += payload_bytes(&entry);
        self.entries.push_back(entry);
        while self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
            self.pop_oldest();
        }
    }

    fn pop_oldest(&mut self) {
        self.bytes -= self.entries.pop_front().as_ref().map_or(0, payload_bytes);
    }

    /// Returns the entries in `range` if all are cached, and marks them as applied.
    pub(super) fn take_to_apply(&mut self, range: &Range<LogIndex>) -> Option<Vec<Entry>> {
        let taken = self.get(range, usize::MAX);
        self.unapplied_from = range.end.0;
        self.evict_applied();
        taken
    }

    /// Limits the size of the applied entries.
    pub(super) fn limit_applied(&mut self, bytes: u64) {
        self.applied_bytes_max = Some(bytes.min(APPLIED_BYTES as u64) as usize);
        self.evict_applied();
    }

    fn evict_applied(&mut self) {
        let later =
            self.entries.iter().rev().take_while(|it| it.log_id.index >= self.unapplied_from);
        let kept_bytes = self.applied_bytes_max.unwrap_or(APPLIED_BYTES)
            + later.map(payload_bytes).sum::<usize>();
        while self.entries.front().is_some_and(|it| self.bytes - payload_bytes(it) >= kept_bytes) {
            self.pop_oldest();
        }
    }

    pub(super) fn truncate_after(&mut self, last: Option<u64>) {
        while self.entries.back().is_some_and(|entry| last.is_none_or(|l| entry.log_id.index > l)) {
            let newest = self.entries.pop_back();
            self.bytes -= newest.as_ref().map_or(0, payload_bytes);
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// Returns about `max_bytes` of `range`, at least one entry. `None` unless the whole range is
    /// cached.
    pub(super) fn get(&self, range: &Range<LogIndex>, max_bytes: usize) -> Option<Vec<Entry>> {
        let (first, last) = (self.entries.front()?.log_id.index, self.entries.back()?.log_id.index);
        if range.is_empty() || range.start.0 < first || range.end.0 > last + 1 {
            return None;
        }
        let mut bytes = 0;
        let wanted = self.entries.range((range.start.0 - first) as usize..);
        let taken = wanted.take((range.end.0 - range.start.0) as usize).take_while(|entry| {
            let fits = bytes < max_bytes;
            bytes += payload_bytes(entry);
            fits
        });
        Some(taken.cloned().collect())
    }
}

fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Batch(bytes)) => bytes.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::checksum::ChecksummedBytes;

    use super::*;
    use crate::types::RaftLogId;

    #[test]
    fn long_entries_stay_until_they_are_applied_and_within_bounds() {
        let (mut recent, long) =
            (EntryCache::default(), ChecksummedBytes::on_demand(vec![0; APPLIED_BYTES]));
        for index in 1..=10 {
            let payload = EntryPayload::Normal(Batch(long.clone()));
            recent.push(Entry { log_id: RaftLogId::new_term_index(1, index), payload });
        }
        let first = |recent: &EntryCache| recent.entries[0].log_id.index;
        assert_eq!(first(&recent), 3);
        for (from, until) in [(3, 6), (6, 11)] {
            let taken = recent.take_to_apply(&(LogIndex(from)..LogIndex(until))).expect("kept");
            assert_eq!((taken.len() as u64, first(&recent)), (until - from, until - 1));
        }
    }
}
