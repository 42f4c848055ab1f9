//! One shard's log during replay.
//!
//! Replay starts at the oldest live segment, whose mark claims entries from older segments. Each
//! has since been purged, truncated, or relocated, in which case it appears later, in any order. A
//! mark is untrusted input and may claim any number of entries, so only those found take memory.
//!
//! Does no I/O.

use super::index::{Loc, ShardLog};
use super::record::{LogId, Record};
use crate::layout::log::{self as layout, kind};
use cairn_protocol::ids::LogIndex;
use std::collections::BTreeMap;
use std::ops::Range;

/// One shard's replay state.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    /// The shard's log, without the entries in `marked`. Those come directly before its first
    /// entry.
    log: ShardLog,
    /// Indices claimed by the mark that have not been purged or truncated since.
    marked: Range<u64>,
    /// Locations of the claimed entries found so far.
    found: BTreeMap<u64, Loc>,
}

impl Replayed {
    /// Starts from a mark's payload. Returns `None` if it is invalid.
    pub(crate) fn from_mark(payload: &[u8]) -> Option<Self> {
        let (log, marked) = ShardLog::from_mark(payload)?;
        Some(Self { log, marked, found: BTreeMap::new() })
    }

    /// Records a replayed vote.
    pub(crate) fn vote(&mut self, vote: Vec<u8>) {
        self.log.vote = Some(vote);
    }

    /// Applies the record at `loc`, which is not a vote or a mark. Returns an error description, if
    /// any.
    pub(crate) fn apply(&mut self, record: &Record, loc: Loc) -> Option<String> {
        let id = record.log_id();
        match record.kind {
            kind::TRUNCATE => {
                let keep = (record.flags & layout::FLAG_NOTHING == 0).then_some(id);
                let problem = self.log.truncate_error(keep);
                if problem.is_none() && self.log.has_after(keep) {
                    self.truncate(keep);
                }
                problem
            }
            kind::PURGE => {
                if self.log.would_purge(id) {
                    self.purge(id);
                }
                None
            }
            _ if record.flags & layout::FLAG_MOVED != 0 => self.moved(id, loc),
            _ => {
                let problem = self.log.append_error(id);
                if problem.is_none() {
                    self.log.push(id, loc);
                }
                problem
            }
        }
    }

    fn truncate(&mut self, keep: Option<LogId>) {
        let end = keep.map_or(0, |keep| keep.index.0.saturating_add(1));
        self.marked.end = self.marked.end.min(end);
        self.found.split_off(&end);
        self.log.truncate(keep, drop);
    }

    fn purge(&mut self, upto: LogId) {
        let start = upto.index.0.saturating_add(1);
        self.marked.start = self.marked.start.max(start);
        self.found = self.found.split_off(&start);
        self.log.purge(upto, drop);
    }

    /// Records a relocated copy of entry `id` at `loc`. The entry may have been purged meanwhile.
    fn moved(&mut self, id: LogId, loc: Loc) -> Option<String> {
        let index = id.index.0;
        if self.log.last.is_none_or(|last| last.index < id.index) {
            return Some("a copy of an entry that was never appended".to_owned());
        }
        if self.marked.contains(&index) {
            self.found.insert(index, loc);
        } else if let Some(place) = self.log.loc_mut(index) {
            *place = loc;
        }
        None
    }

    fn first_held(&self) -> Option<LogIndex> {
        let marked = (!self.marked.is_empty()).then_some(LogIndex(self.marked.start));
        marked.or_else(|| self.log.first_held())
    }

    /// Whether both states are equal, ignoring entry locations.
    pub(crate) fn same_state(&self, other: &Self) -> bool {
        self.log.vote == other.log.vote
            && self.log.purged == other.log.purged
            && self.log.last == other.log.last
            && self.first_held() == other.first_held()
    }

    /// Returns the replayed log, or the index of a claimed entry that was not found.
    pub(crate) fn complete(self) -> Result<ShardLog, u64> {
        let Self { mut log, marked, found } = self;
        let mut found_indices = found.keys().copied();
        // This stops at the first missing entry, so a mark that claims a huge range cannot make it
        // slow.
        if let Some(missing) = marked.clone().find(|index| found_indices.next() != Some(*index)) {
            return Err(missing);
        }
        if !marked.is_empty() {
            log.first = marked.start;
        }
        found.into_values().rev().for_each(|loc| log.locs.push_front(loc));
        Ok(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::log::FLAG_MOVED;
    use cairn_protocol::ids::{ShardId, Term};

    fn record(kind: u8, flags: u8, index: u64) -> Record {
        let (generation, durable_to, batch_end) = (1, 0, 0);
        let (crc, payload_crc, prev_crc, payload_len) = (0, 0, 0, 0);
        Record {
            crc,
            payload_crc,
            generation,
            durable_to,
            batch_end,
            prev_crc,
            payload_len,
            shard: ShardId(1),
            kind,
            flags,
            term: 1,
            index,
        }
    }

    fn loc(index: u64) -> Loc {
        Loc { seq: 0, offset: index as u32, len: 0 }
    }

    /// Starts a replay from a mark that claims the entries in `held`.
    fn marked(held: Range<u64>) -> Replayed {
        let mut log = ShardLog { last: Some(at(held.start - 1)), ..ShardLog::default() };
        log.push(at(held.start), loc(held.start));
        log.last = Some(at(held.end - 1));
        Replayed::from_mark(&log.mark()).expect("a sound mark")
    }

    fn at(index: u64) -> LogId {
        LogId::new(Term(1), LogIndex(index))
    }

    fn apply(replayed: &mut Replayed, kind: u8, flags: u8, indices: &[u64]) {
        for index in indices {
            assert_eq!(replayed.apply(&record(kind, flags, *index), loc(*index)), None, "{index}");
        }
    }

    #[test]
    fn entries_of_a_mark_are_found_in_any_order_and_come_before_later_ones() {
        let mut replayed = marked(5..10);
        apply(&mut replayed, kind::NORMAL, 0, &[10, 11]);
        apply(&mut replayed, kind::NORMAL, FLAG_MOVED, &[8, 9, 6, 7, 10, 7, 5]);
        apply(&mut replayed, kind::PURGE, 0, &[5]);
        let copy = Loc { seq: 1, ..loc(11) };
        assert_eq!(replayed.apply(&record(kind::NORMAL, FLAG_MOVED, 11), copy), None);
        let log = replayed.complete().expect("all were met");
        assert_eq!((log.first, log.locs), (6, (6..=10).map(loc).chain([copy]).collect()));
    }

    #[test]
    fn an_entry_of_a_mark_that_is_in_no_segment_is_named() {
        for (found, missing) in [(&[][..], 5), (&[6, 7], 5), (&[5, 7], 6), (&[5, 6], 7)] {
            let mut replayed = marked(5..8);
            apply(&mut replayed, kind::NORMAL, FLAG_MOVED, found);
            assert_eq!(replayed.complete(), Err(missing), "{found:?}");
        }
        // The largest possible range, with no entry present.
        assert_eq!(marked(1..u64::MAX).complete(), Err(1));
    }

    #[test]
    fn truncated_or_purged_entries_need_not_be_found() {
        let mut replayed = marked(5..1 << 60);
        apply(&mut replayed, kind::NORMAL, FLAG_MOVED, &[8, 9, 1 << 50]);
        apply(&mut replayed, kind::TRUNCATE, 0, &[9]);
        apply(&mut replayed, kind::NORMAL, 0, &[10, 11]);
        apply(&mut replayed, kind::PURGE, 0, &[6]);
        // A copy of an already purged entry.
        apply(&mut replayed, kind::NORMAL, FLAG_MOVED, &[6, 7]);
        let log = replayed.complete().expect("all were met");
        assert_eq!((log.first, log.locs), (7, (7..=11).map(loc).collect()));

        let mut replayed = marked(5..1 << 60);
        apply(&mut replayed, kind::PURGE, 0, &[(1 << 60) + 5]);
        apply(&mut replayed, kind::NORMAL, 0, &[(1 << 60) + 6]);
        let log = replayed.complete().expect("all were purged");
        assert_eq!((log.first, log.locs.len()), ((1 << 60) + 6, 1));
    }
}
