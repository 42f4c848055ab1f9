//! The log's write state: per-shard state, the segment chain, and the queue of unwritten chunks.
//!
//! Every record goes into the newest *chunk*: the bytes of one batch, which one write makes
//! durable. A chunk's position is fixed as it fills, so its entries can be read before they are
//! written. Only the records' batch fields are filled in when it closes.
//!
//! In memory, a large payload bypasses the chunk: it is *written ahead*, directly to its final
//! position, and its chunk holds only the record header. Several threads may do this at once,
//! without the lock. Chunks are still written in order, so a crash leaves such payloads past the
//! log's end, where bytes are ignored.
//!
//! Crash behavior:
//! * During a chunk write, any of its sectors may persist. Recovery drops the whole batch.
//! * After a sync, and before it is reported, a marker at the log's end says so. If a crash loses the
//!   marker, recovery finds the batch intact and does not need it.
//! * While a segment is opened, it may have its old header, the new one with or without marks, or
//!   one marked as being replaced. Until header and marks are complete, the previous segment is the
//!   newest, and it is fully durable.
//! * A segment is reused only after the purge record or segment header that frees it is durable, so
//!   recovery never needs its old contents.

use super::error::{LogError, Result};

use super::index::{Loc, ShardLog, sequence_error};
use super::medium::LogFile;
use super::record::{EntryKind, Header, LogId, Record, salt, seal, sync_marker};
use super::spare_segments::{SegmentFile, Spares};
use super::sync_after_recovery::Inherited;
use super::{Done, Entry};
use crate::layout::log::{self as layout, kind};
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// A segment of the chain. Readers hold it while they read: that keeps its file from being reused.
pub(crate) struct Segment {
    pub seq: u32,
    pub generation: u64,
    /// Seed for its record header checksums.
    pub salt: u32,
    /// Set when the opening batch is about to be written.
    pub file: OnceLock<SegmentFile>,
    /// The log's directory, for messages.
    pub place: String,
}

impl Segment {
    /// Returns the file's path, for error messages.
    pub(crate) fn path(&self) -> String {
        let name = self.file.get().map_or("(unnamed)", |f| &f.name);
        format!("{}/{name}", self.place)
    }

    pub(crate) fn log_file(&self) -> Result<&Arc<dyn LogFile>> {
        // The file is unset only if opening the segment failed, which poisons the log.
        self.file.get().map(|f| &f.file).ok_or(LogError::Closed)
    }
}

/// A segment and its number of live entries, across all shards.
struct LiveSegment {
    segment: Arc<Segment>,
    entries: u32,
    /// Size of their records.
    bytes: u64,
}

impl LiveSegment {
    fn new(segment: Arc<Segment>) -> LiveSegment {
        LiveSegment { segment, entries: 0, bytes: 0 }
    }

    fn hold(&mut self, loc: Loc) {
        self.entries += 1;
        self.bytes += layout::record_bytes(loc.len as usize) as u64;
    }

    fn release(&mut self, loc: Loc) {
        self.entries -= 1;
        self.bytes -= layout::record_bytes(loc.len as usize) as u64;
    }
}

/// A position in the chain: segment sequence number and offset.
pub(crate) type Position = (u32, u32);

/// One batch of records waiting to be written.
pub(crate) struct Chunk {
    pub segment: Arc<Segment>,
    /// Offset of `buf` in the segment.
    pub base: u32,
    pub buf: Vec<u8>,
    /// Number of payload bytes after `buf` that were written directly to the segment, bypassing
    /// this chunk.
    ahead_bytes: u32,
    /// The entry whose payload is still being written directly to the segment. The chunk cannot be
    /// written until that finishes.
    pub filling: Option<(ShardId, LogIndex)>,
    /// Set if this chunk opens a segment, whose header goes before the marks.
    opening: Option<Box<Opening>>,
    /// Sync after writing. Always set unless the log syncs lazily.
    pub sync: bool,
    /// The durable length that a sync marker declares after this chunk; 0 for no marker.
    marks_durable_to: u32,
    pub dones: Callbacks,
}

/// Completion callbacks. The mutex is never contended; it only makes them `Sync`, because a chunk
/// is shared with readers while it is written.
#[derive(Default)]
pub(crate) struct Callbacks(Mutex<Vec<Done>>);

impl Callbacks {
    /// Returns the callbacks, in order.
    pub(crate) fn take(self) -> Vec<Done> {
        self.0.into_inner()
    }
}

struct Opening {
    header: Header,
    before: Option<Arc<Segment>>,
}

impl Chunk {
    pub(crate) fn end(&self) -> u32 {
        self.base + self.buf.len() as u32 + self.ahead_bytes
    }

    /// Whether the chunk starts a new segment.
    pub(crate) fn is_opening(&self) -> bool {
        self.opening.is_some()
    }

    /// Returns the record at `loc`, if it is in this chunk.
    pub(crate) fn slice(&self, loc: Loc) -> Option<&[u8]> {
        if self.segment.seq != loc.seq {
            return None;
        }
        let at = loc.offset.checked_sub(self.base)? as usize;
        self.buf.get(at..at + layout::RECORD_BYTES + loc.len as usize)
    }
}

/// Settings that are fixed while the log is open.
pub(crate) struct LogConfig {
    pub uuid: [u8; 16],
    pub boot_id: [u8; 16],
    pub segment_bytes: u32,
    pub max_payload: usize,
    pub place: String,
    /// Whether writes return before they are durable, and are synced later.
    pub lazy: bool,
}

pub(crate) struct State {
    pub fixed: LogConfig,
    pub shards: BTreeMap<ShardId, ShardLog>,
    segments: VecDeque<LiveSegment>,
    /// Position of the next record.
    head: Position,
    /// The position up to which the log is written and can be read from its files.
    pub written: Position,
    /// The position up to which the log is durable.
    pub durable: Position,
    /// Checksum of the last record of the last closed chunk, and where that chunk ends.
    chain: u32,
    chain_end: u32,
    pub next_generation: u64,
    /// Whether the next record must start a new segment, for example because appending here could
    /// make stale records past the log's end look valid.
    pub must_rotate: bool,
    pub queue: VecDeque<Chunk>,
    pub inflight: Option<Arc<Chunk>>,
    /// Empty segments, each with the position that must be durable before it is reused.
    retired: VecDeque<(Position, Arc<Segment>)>,
    /// The files of the segments before this one are deleted instead of reused.
    wiped_below: u32,
    /// Data from earlier runs that may not be durable yet.
    pub inherited: Option<Arc<Inherited>>,
    /// The end of the data inherited from earlier runs.
    inherited_to: Position,
    /// A spare buffer for the next chunk.
    buf: Vec<u8>,
    pub poison: Option<LogError>,
    pub closed: bool,
}

/// The recovered state from which writing continues.
pub(crate) struct Resume {
    pub shards: BTreeMap<ShardId, ShardLog>,
    /// The live segments, oldest first, with `seq` starting at 0.
    pub segments: Vec<Arc<Segment>>,
    pub end: u32,
    /// Bytes of the newest segment known to be durable.
    pub known_durable_bytes: u32,
    pub inherited: Arc<Inherited>,
    pub chain: u32,
    pub next_generation: u64,
    pub must_rotate: bool,
}

/// Maximum capacity of a buffer kept for reuse.
const RETAINED_BUFFER_BYTES: usize = 1 << 20;

impl State {
    pub(crate) fn new(fixed: LogConfig, resume: Resume) -> Self {
        let mut segments: VecDeque<LiveSegment> =
            resume.segments.into_iter().map(LiveSegment::new).collect();
        for loc in resume.shards.values().flat_map(|shard| &shard.locs) {
            segments[loc.seq as usize].hold(*loc);
        }
        let head = (segments.back().map_or(0, |live| live.segment.seq), resume.end);
        Self {
            fixed,
            shards: resume.shards,
            head,
            written: head,
            durable: (head.0, resume.known_durable_bytes),
            inherited: Some(resume.inherited),
            inherited_to: head,
            chain: resume.chain,
            chain_end: resume.end,
            next_generation: resume.next_generation,
            must_rotate: resume.must_rotate || segments.is_empty(),
            segments,
            queue: VecDeque::new(),
            inflight: None,
            retired: VecDeque::new(),
            wiped_below: 0,
            buf: Vec::new(),
            poison: None,
            closed: false,
        }
    }

    /// Fails if the log is poisoned or closed.
    pub(crate) fn check_usable(&self) -> Result<()> {
        match &self.poison {
            Some(e) => Err(e.clone()),
            None if self.closed => Err(LogError::Closed),
            None => Ok(()),
        }
    }

    /// Returns the log's end position, including queued records.
    pub(crate) fn head(&self) -> Position {
        self.head
    }

    /// Whether the newest segment has space for the largest entry, plus votes.
    pub(crate) fn fits_max_entry(&self) -> bool {
        let longest = layout::record_bytes(self.fixed.max_payload) as u32;
        let votes = self.fixed.segment_bytes / 32;
        !self.must_rotate && self.head.1 + longest + votes <= self.fixed.segment_bytes
    }

    /// Returns the bytes of the newest segment that are written but not yet durable.
    pub(crate) fn dirty_bytes(&self) -> u32 {
        let durable = if self.durable.0 == self.written.0 { self.durable.1 } else { 0 };
        self.written.1 - durable
    }

    /// Returns segment `seq`, if it is still in the chain.
    pub(crate) fn segment(&self, seq: u32) -> Option<&Arc<Segment>> {
        let front = self.segments.front()?.segment.seq;
        Some(&self.segments.get(seq.checked_sub(front)? as usize)?.segment)
    }

    /// Returns the distance from the start of the oldest segment to the end of the log.
    pub(crate) fn span_bytes(&self) -> u64 {
        let full_segments = self.segments.len().saturating_sub(1) as u64;
        full_segments * u64::from(self.fixed.segment_bytes) + u64::from(self.head.1)
    }

    /// Returns the number of segments in the chain.
    pub(crate) fn chain_len(&self) -> usize {
        self.segments.len()
    }

    /// Returns the number of segments not yet reusable, and the size of the live entries.
    pub(crate) fn in_use(&self) -> (usize, u64) {
        let held_bytes = self.segments.iter().map(|live| live.bytes).sum();
        (self.segments.len() + self.retired.len(), held_bytes)
    }

    /// Returns sampled indices of `shard`, one per `every_bytes` plus the last, each with its
    /// cumulative bytes; and the last log id.
    pub(crate) fn milestones(
        &self,
        shard: ShardId,
        every_bytes: u64,
    ) -> (Vec<(u64, u64)>, Option<LogId>) {
        let Some(log) = self.shards.get(&shard) else { return (Vec::new(), None) };
        let (mut marks, mut upto_bytes) = (Vec::new(), 0);
        for (index, loc) in (log.first..).zip(&log.locs) {
            let before = upto_bytes;
            upto_bytes += u64::from(loc.len);
            let is_last = log.last.is_some_and(|last| last.index.0 == index);
            if before / every_bytes != upto_bytes / every_bytes || is_last {
                marks.push((index, upto_bytes));
            }
        }
        (marks, log.last)
    }

    /// Validates all of `entries` before any is appended.
    pub(crate) fn admit(&self, entries: &[Entry<'_>]) -> Result<()> {
        self.check_usable()?;
        let mut at: Option<(ShardId, Option<LogId>)> = None;
        for (i, entry) in entries.iter().enumerate() {
            let len = entry.payload_len();
            if len > self.fixed.max_payload {
                return Err(too_large("payload", len, self.fixed.max_payload));
            }
            // Find this shard's previous entry, which usually comes directly before.
            let last = match at {
                Some((shard, last)) if shard == entry.shard => last,
                _ => match entries[..i].iter().rev().find(|e| e.shard == entry.shard) {
                    Some(earlier) => Some(earlier.log_id()),
                    None => self.last_of(entry.shard)?,
                },
            };
            if let Some(expected) = sequence_error(last, entry.log_id()) {
                return Err(LogError::OutOfOrder {
                    shard: entry.shard,
                    index: entry.index,
                    expected,
                });
            }
            at = Some((entry.shard, Some(entry.log_id())));
        }
        Ok(())
    }

    fn last_of(&self, shard: ShardId) -> Result<Option<LogId>> {
        match self.shards.get(&shard) {
            Some(log) => Ok(log.last),
            None => self.admit_shard().map(|()| None),
        }
    }

    /// Rejects a new shard if all marks would exceed a quarter of a segment, or leave no space for
    /// the largest entry.
    fn admit_shard(&self) -> Result<()> {
        let mark = layout::record_bytes(layout::MARK_BYTES + layout::MAX_VOTE_BYTES);
        let segment = self.fixed.segment_bytes as usize;
        let longest = layout::HEADER_BYTES
            + layout::record_bytes(self.fixed.max_payload)
            + layout::SYNC_MARKER_BYTES;
        let (len, max) = ((self.shards.len() + 1) * mark, (segment / 4).min(segment - longest));
        if len > max { Err(too_large("the set of shards", len, max)) } else { Ok(()) }
    }

    /// Adds a validated entry to the in-memory index and the open chunk. `crc` is its payload's
    /// checksum.
    pub(crate) fn append(&mut self, entry: &Entry<'_>, crc: u32) {
        let (kind, id) = (entry.kind.code(), entry.log_id());
        let loc = self.record_with_crc(entry.shard, (kind, 0), id, entry.payload, crc);
        self.index_entry(entry, loc);
    }

    fn index_entry(&mut self, entry: &Entry<'_>, loc: Loc) {
        if entry.kind == EntryKind::Membership {
            self.sync_next();
        }
        self.hold(loc);
        self.shards.entry(entry.shard).or_default().push(entry.log_id(), loc);
    }

    /// Reserves space for an admitted entry without copying its payload, and returns its position.
    /// Its header is a separate chunk, which waits for [`State::mark_filled`].
    pub(crate) fn reserve(&mut self, entry: &Entry<'_>, payload_crc: u32) -> (Arc<Segment>, u32) {
        let len = entry.payload_len();
        self.rotate_if_needed(len);
        let (seq, offset) = self.head;
        let chunk = self.new_chunk();
        let segment = Arc::clone(&chunk.segment);
        let record = blank(segment.generation, entry.shard, entry.kind.code(), 0, entry.log_id());
        let record = Record { payload_len: len as u32, payload_crc, ..record };
        chunk.buf.extend_from_slice(&record.encode());
        chunk.ahead_bytes = (record.bytes() - layout::RECORD_BYTES) as u32;
        chunk.filling = Some((entry.shard, entry.index));
        self.head.1 = chunk.end();
        self.index_entry(entry, Loc { seq, offset, len: len as u32 });
        (segment, offset)
    }

    /// Marks the oldest chunk's payload as written ahead, and returns the chunk's end position.
    pub(crate) fn mark_filled(&mut self) -> Position {
        let chunk = &mut self.queue[0];
        assert!(chunk.filling.take().is_some(), "all chunks before it are written");
        (chunk.segment.seq, chunk.end())
    }

    /// Whether one of these entries cannot be read yet, because its payload is being written ahead.
    pub(crate) fn is_filling(&self, shard: ShardId, range: &Range<LogIndex>) -> bool {
        let mut filling = self.queue.iter().filter_map(|chunk| chunk.filling);
        filling.any(|(other, index)| other == shard && range.contains(&index))
    }

    pub(crate) fn save_vote(&mut self, shard: ShardId, vote: &[u8]) -> Result<()> {
        self.check_usable()?;
        if vote.len() > layout::MAX_VOTE_BYTES {
            return Err(too_large("vote", vote.len(), layout::MAX_VOTE_BYTES));
        }
        self.last_of(shard)?;
        self.record(shard, kind::VOTE, 0, NO_LOG_ID, &[vote]);
        self.shards.entry(shard).or_default().vote = Some(vote.to_vec());
        self.sync_next();
        Ok(())
    }

    /// Forces a sync of the last record before it completes, for any kind of log. A node that
    /// forgot a vote or a membership could form a false majority.
    fn sync_next(&mut self) {
        if let Some(chunk) = self.queue.back_mut() {
            chunk.sync = true;
        }
    }

    pub(crate) fn truncate(&mut self, shard: ShardId, keep: Option<LogId>) -> Result<()> {
        self.check_usable()?;
        let Some(log) = self.shards.get(&shard) else { return Ok(()) };
        if !log.has_after(keep) {
            return Ok(());
        }
        if let Some(expected) = log.truncate_error(keep) {
            let index = keep.map_or(LogIndex(0), |id| id.index);
            return Err(LogError::OutOfOrder { shard, index, expected });
        }
        let (id, flags) = match keep {
            Some(id) => (id, 0),
            None => (NO_LOG_ID, layout::FLAG_NOTHING),
        };
        self.record(shard, kind::TRUNCATE, flags, id, &[]);
        let Self { shards, segments, .. } = self;
        if let Some(log) = shards.get_mut(&shard) {
            log.truncate(keep, |loc| release(segments, loc));
        }
        Ok(())
    }

    /// Removes all state of a shard.
    pub(crate) fn remove_shard(&mut self, shard: ShardId) -> Result<()> {
        self.check_usable()?;
        let Some(log) = self.shards.get(&shard) else { return Ok(()) };
        if let Some(last) = log.last {
            // Purge first, because the purge record is what frees the segments that only this shard
            // needed.
            self.purge(shard, last)?;
        }
        let flags = layout::FLAG_NOTHING | layout::FLAG_FORGOTTEN;
        // Write the record before removing the shard, so that if it opens a new segment, that
        // segment's marks still include the shard.
        self.record(shard, kind::TRUNCATE, flags, NO_LOG_ID, &[]);
        self.sync_next();
        self.shards.remove(&shard);
        Ok(())
    }

    pub(crate) fn purge(&mut self, shard: ShardId, upto: LogId) -> Result<()> {
        self.check_usable()?;
        self.last_of(shard)?;
        if self.shards.get(&shard).is_some_and(|log| !log.would_purge(upto)) {
            return Ok(());
        }
        // Rotate first: a new segment's marks must not reflect this purge yet.
        self.rotate_if_needed(layout::PURGE_BYTES);
        let Self { shards, segments, .. } = self;
        shards.entry(shard).or_default().purge(upto, |loc| release(segments, loc));
        let newest = self.segments.back().map_or(0, |live| live.segment.generation);
        let first_live = self.first_held().unwrap_or(newest);
        self.record(shard, kind::PURGE, 0, upto, &[&first_live.to_le_bytes()]);
        self.retire();
        Ok(())
    }

    /// Copies the entry at `old` to the head, so that its segment can be reused. Does nothing if it
    /// is no longer there.
    pub(crate) fn move_entry(
        &mut self,
        shard: ShardId,
        old: Loc,
        record: &Record,
        payload: &[u8],
    ) -> Result<()> {
        self.check_usable()?;
        let (kind, id) = ((record.kind, layout::FLAG_MOVED), record.log_id());
        if self.shards.get(&shard).and_then(|log| log.loc(id.index.0)) != Some(old) {
            return Ok(());
        }
        let loc = self.record_with_crc(shard, kind, id, &[payload], record.payload_crc);
        let Self { shards, segments, .. } = self;
        if let Some(place) = shards.get_mut(&shard).and_then(|log| log.loc_mut(id.index.0)) {
            *place = loc;
            release(segments, old);
        }
        self.hold(loc);
        Ok(())
    }

    /// Returns entries in the oldest segment, up to `budget` payload bytes but at least one; none
    /// when it is also the newest, or a payload is still being written to it.
    pub(crate) fn oldest_entries(&self, budget: usize) -> Vec<(ShardId, u64, Loc)> {
        let oldest = self.segments.front().map_or(self.head.0, |live| live.segment.seq);
        let mut found = Vec::new();
        let mut bytes = 0;
        let is_filling = |chunk: &Chunk| chunk.filling.is_some() && chunk.segment.seq == oldest;
        if oldest == self.head.0 || self.queue.iter().any(is_filling) {
            return found;
        }
        for (shard, log) in &self.shards {
            for (i, loc) in log.locs.iter().enumerate().filter(|(_, loc)| loc.seq == oldest) {
                bytes += loc.len as usize;
                if bytes > budget && !found.is_empty() {
                    return found;
                }
                found.push((*shard, log.first + i as u64, *loc));
            }
        }
        found
    }

    /// Writes a record into the open chunk, opening a segment first when it does not fit.
    fn record(&mut self, shard: ShardId, kind: u8, flags: u8, id: LogId, payload: &[&[u8]]) -> Loc {
        self.record_with_crc(shard, (kind, flags), id, payload, crc_of(payload))
    }

    fn record_with_crc(
        &mut self,
        shard: ShardId,
        (kind, flags): (u8, u8),
        id: LogId,
        payload: &[&[u8]],
        payload_crc: u32,
    ) -> Loc {
        let len = payload.iter().map(|part| part.len()).sum::<usize>();
        let bytes = self.rotate_if_needed(len);
        let (seq, offset) = self.head;
        let chunk = self.open_chunk();
        let record = blank(chunk.segment.generation, shard, kind, flags, id);
        put(&mut chunk.buf, Record { payload_crc, ..record }, len, payload);
        self.head.1 += bytes;
        Loc { seq, offset, len: len as u32 }
    }

    /// Starts a new segment if a payload of `len` bytes does not fit in the current one. Returns
    /// the record's length.
    fn rotate_if_needed(&mut self, len: usize) -> u32 {
        let bytes = layout::record_bytes(len) as u32;
        let end = self.head.1 + bytes + layout::SYNC_MARKER_BYTES as u32;
        if self.must_rotate || end > self.fixed.segment_bytes {
            self.rotate();
        }
        bytes
    }

    /// Returns the chunk to append records to. Starts a new one if the newest opens a segment or
    /// has a payload written ahead.
    fn open_chunk(&mut self) -> &mut Chunk {
        let open =
            |c: &Chunk| c.segment.seq == self.head.0 && !c.is_opening() && c.ahead_bytes == 0;
        if !self.queue.back().is_some_and(open) {
            return self.new_chunk();
        }
        let last = self.queue.len() - 1;
        &mut self.queue[last]
    }

    fn new_chunk(&mut self) -> &mut Chunk {
        let base = self.head.1;
        let Some(newest) = self.segments.back() else {
            unreachable!("`record` opens a segment before anything else");
        };
        let segment = Arc::clone(&newest.segment);
        let buf = std::mem::take(&mut self.buf);
        let (opening, dones) = (None, Callbacks::default());
        let chunk = Chunk {
            segment,
            base,
            buf,
            ahead_bytes: 0,
            filling: None,
            opening,
            sync: false,
            marks_durable_to: 0,
            dones,
        };
        self.queue.push_back(chunk);
        let last = self.queue.len() - 1;
        &mut self.queue[last]
    }

    /// Starts a new segment, which opens with a mark of every shard's current state.
    fn rotate(&mut self) {
        self.must_rotate = false;
        let generation = self.next_generation;
        self.next_generation += 1;
        let before = self.segments.back().map(|live| Arc::clone(&live.segment));
        let seq = before.as_ref().map_or(0, |segment| segment.seq + 1);
        let header = Header {
            uuid: self.fixed.uuid,
            boot_id: self.fixed.boot_id,
            generation,
            segment_bytes: u64::from(self.fixed.segment_bytes),
            prev_generation: before.as_ref().map_or(0, |segment| segment.generation),
            first_live: self.first_held().unwrap_or(generation),
            ..Header::default()
        };
        let mut buf = vec![0; layout::HEADER_BYTES];
        for (shard, log) in &self.shards {
            let mark = log.mark();
            let record = blank(generation, *shard, kind::MARK, 0, NO_LOG_ID);
            put(&mut buf, Record { payload_crc: crc_of(&[&mark]), ..record }, mark.len(), &[&mark]);
        }
        if self.shards.is_empty() {
            // Write a placeholder mark if there are no shards. Recovery needs a complete opening
            // batch to tell that the segment was fully opened.
            put(&mut buf, blank(generation, ShardId(0), kind::MARK, 0, NO_LOG_ID), 0, &[]);
        }
        let place = self.fixed.place.clone();
        let salt = salt(&self.fixed.uuid, generation);
        let segment = Arc::new(Segment { seq, generation, salt, file: OnceLock::new(), place });
        self.segments.push_back(LiveSegment::new(Arc::clone(&segment)));
        self.head = (seq, buf.len() as u32);
        let opening = Some(Box::new(Opening { header, before }));
        let dones = Callbacks::default();
        let chunk = Chunk {
            segment,
            base: 0,
            buf,
            ahead_bytes: 0,
            filling: None,
            opening,
            sync: true,
            marks_durable_to: 0,
            dones,
        };
        self.queue.push_back(chunk);
        self.retire();
    }

    /// Generation of the oldest segment with a live entry.
    fn first_held(&self) -> Option<u64> {
        let held = self.segments.iter().find(|live| live.entries > 0);
        held.map(|live| live.segment.generation)
    }

    /// Retires empty segments from the front of the chain. They may be reused only once everything
    /// queued so far is durable, since that includes the record that frees them.
    fn retire(&mut self) {
        while self.segments.len() > 1 && self.segments[0].entries == 0 {
            if let Some(live) = self.segments.pop_front() {
                self.retired.push_back((self.head, live.segment));
            }
        }
    }

    /// Recycles the retired segments whose retirement is durable and that no reader holds.
    pub(crate) fn recycle(&mut self, spares: &Spares) {
        let durable = self.durable;
        let free = |(at, segment): &(Position, Arc<Segment>)| {
            *at <= durable && Arc::strong_count(segment) == 1
        };
        while self.retired.front().is_some_and(free) {
            let segment = self.retired.pop_front().and_then(|(_, s)| Arc::into_inner(s));
            match segment.and_then(|s| Some((s.seq, s.file.into_inner()?))) {
                Some((seq, file)) if seq < self.wiped_below => spares.discard(file),
                Some((_, file)) => spares.put(file),
                None => {}
            }
        }
    }

    /// Continues the log in a `blank` file, and bars all other files from reuse.
    pub(crate) fn begin_wipe(&mut self, blank: SegmentFile, spares: &Spares) {
        spares.replace_all(blank);
        self.rotate();
        self.wiped_below = self.head.0;
    }

    /// Whether no segment from before the last wipe began is in use.
    pub(crate) fn is_wiped(&self) -> bool {
        let retired = self.retired.iter().map(|(_, segment)| segment);
        let mut all = retired.chain(self.segments.iter().map(|live| &live.segment));
        all.next().is_none_or(|oldest| oldest.seq >= self.wiped_below)
    }

    fn hold(&mut self, loc: Loc) {
        if let Some(live) = live(&mut self.segments, loc) {
            live.hold(loc);
        }
    }

    /// Attaches `done` to the last queued chunk. Returns it instead if nothing is in flight and all
    /// inherited data is durable.
    pub(crate) fn attach(&mut self, done: Done) -> Option<Done> {
        if self.queue.is_empty() {
            let is_settled = self.inherited.is_none() || self.segments.is_empty();
            if self.inflight.is_none() && is_settled {
                return Some(done);
            }
            // Queue an empty chunk, so that callbacks complete in order.
            self.open_chunk();
        }
        match self.queue.back_mut() {
            Some(chunk) => chunk.dones.0.get_mut().push(done),
            None => return Some(done),
        }
        None
    }

    /// Queues a sync marker after a lazy log's sync, unless records are queued, which say the same.
    pub(crate) fn queue_sync_marker(&mut self) {
        let (seq, durable_to) = self.durable;
        let fits = self.head.1 + layout::SYNC_MARKER_BYTES as u32 <= self.fixed.segment_bytes;
        if self.queue.is_empty() && seq == self.head.0 && fits && self.check_usable().is_ok() {
            self.new_chunk().marks_durable_to = durable_to;
        }
    }

    /// Dequeues the oldest chunk and fills in its records' batch fields.
    pub(crate) fn close_next(&mut self) -> Option<Chunk> {
        let mut chunk = self.queue.pop_front()?;
        let (end, seq) = (chunk.end(), chunk.segment.seq);
        if chunk.buf.is_empty() {
            return Some(chunk);
        }
        let (mut records, mut durable_to) = (0, chunk.base);
        if let Some(opening) = &mut chunk.opening {
            opening.header.prev_crc = self.chain;
            opening.header.prev_end = self.chain_end;
            records = layout::HEADER_BYTES;
        } else if self.fixed.lazy {
            durable_to = if self.durable.0 == seq { self.durable.1 } else { 0 };
        }
        chunk.sync |= !self.fixed.lazy;
        chunk.marks_durable_to = if chunk.sync { end } else { 0 };
        let salt = chunk.segment.salt;
        self.chain = seal(&mut chunk.buf[records..], end, durable_to, self.chain, salt);
        self.chain_end = end;
        Some(chunk)
    }

    /// Records that `chunk` has been written.
    pub(crate) fn mark_written(&mut self, chunk: &Chunk, spares: &Spares) {
        if chunk.buf.is_empty() {
            return;
        }
        self.written = (chunk.segment.seq, chunk.end());
        if chunk.sync {
            self.mark_synced(self.written, spares);
        }
    }

    /// Records that everything before `position` is durable.
    pub(crate) fn mark_synced(&mut self, position: Position, spares: &Spares) {
        if position > self.durable {
            self.durable = position;
        }
        if !self.retired.is_empty() {
            self.recycle(spares);
        }
    }

    /// Records that the data from earlier runs is durable.
    pub(crate) fn mark_inherited_durable(&mut self, spares: &Spares) {
        if self.inherited.take().is_some() {
            self.mark_synced(self.inherited_to, spares);
        }
    }

    /// Keeps a written chunk's buffer for reuse.
    pub(crate) fn reuse(&mut self, mut buf: Vec<u8>) {
        if buf.capacity() <= RETAINED_BUFFER_BYTES && buf.capacity() > self.buf.capacity() {
            buf.clear();
            self.buf = buf;
        }
    }

    /// Poisons the log and discards the queue. Returns the callbacks to notify.
    pub(crate) fn fail(&mut self, e: &LogError) -> Vec<Done> {
        self.poison.get_or_insert_with(|| e.clone());
        (self.inflight, self.inherited) = (None, None);
        self.queue.drain(..).flat_map(|chunk| chunk.dones.take()).collect()
    }
}

/// The placeholder for records that have no term or index.
const NO_LOG_ID: LogId = LogId { term: Term(0), index: LogIndex(0) };

fn too_large(what: &'static str, len: usize, max: usize) -> LogError {
    LogError::TooLarge { what, len_bytes: len as u64, max_bytes: max as u64 }
}

fn live(segments: &mut VecDeque<LiveSegment>, loc: Loc) -> Option<&mut LiveSegment> {
    let front = segments.front()?.segment.seq;
    segments.get_mut(loc.seq.checked_sub(front)? as usize)
}

/// Removes the entry at `loc` from its segment's counts.
fn release(segments: &mut VecDeque<LiveSegment>, loc: Loc) {
    if let Some(live) = live(segments, loc) {
        live.release(loc);
    }
}

/// A record header with empty batch and payload fields.
fn blank(generation: u64, shard: ShardId, kind: u8, flags: u8, id: LogId) -> Record {
    Record {
        crc: 0,
        payload_crc: 0,
        generation,
        durable_to: 0,
        batch_end: 0,
        prev_crc: 0,
        payload_len: 0,
        shard,
        kind,
        flags,
        term: id.term.0,
        index: id.index.0,
    }
}

/// Returns the CRC-32 of the concatenated parts.
pub(crate) fn crc_of(payload: &[&[u8]]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    payload.iter().for_each(|part| crc.update(part));
    crc.finalize()
}

/// Adds a record to `buf`; [`seal`] completes it.
fn put(buf: &mut Vec<u8>, record: Record, len: usize, payload: &[&[u8]]) {
    buf.reserve(layout::record_bytes(len));
    buf.extend_from_slice(&Record { payload_len: len as u32, ..record }.encode());
    for part in payload {
        buf.extend_from_slice(part);
    }
    buf.resize(buf.len().next_multiple_of(layout::ALIGN), 0);
}

/// Writes the payload and padding of the record at `offset`.
pub(crate) fn write_ahead(segment: &Segment, offset: u32, payload: &[&[u8]]) -> Result<()> {
    let file = segment.log_file()?;
    let failed = |e: io::Error| LogError::io("writing", segment.path(), offset.into(), &e);
    let mut at = u64::from(offset) + layout::RECORD_BYTES as u64;
    for part in payload.iter().filter(|part| !part.is_empty()) {
        file.write_at(at, part).map_err(failed)?;
        at += part.len() as u64;
    }
    let zeros = (at.next_multiple_of(layout::ALIGN as u64) - at) as usize;
    if zeros > 0 {
        file.write_at(at, &[0; layout::ALIGN][..zeros]).map_err(failed)?;
    }
    Ok(())
}

/// Writes a closed chunk, syncs it if required, and adds its sync marker.
pub(crate) fn write(chunk: &Chunk, spares: &Spares) -> Result<()> {
    write_records(chunk, spares)?;
    if chunk.marks_durable_to > 0 {
        let Segment { generation, salt, .. } = *chunk.segment;
        let marker = sync_marker(generation, salt, chunk.marks_durable_to);
        // The records are durable regardless, and a failing device also fails the next batch.
        let _ = chunk.segment.log_file()?.write_unsynced(chunk.end().into(), &marker);
    }
    Ok(())
}

fn write_records(chunk: &Chunk, spares: &Spares) -> Result<()> {
    if chunk.buf.is_empty() {
        return Ok(());
    }
    if let Some(opening) = &chunk.opening {
        return open_segment(chunk, opening, spares);
    }
    let file = chunk.segment.log_file()?;
    let failed = |operation| move |e: io::Error| io_error(operation, chunk, &e);
    file.append_at(u64::from(chunk.base), &chunk.buf).map_err(failed("writing"))?;
    if chunk.sync { file.persist().map_err(failed("syncing")) } else { Ok(()) }
}

fn open_segment(chunk: &Chunk, opening: &Opening, spares: &Spares) -> Result<()> {
    let mut header = opening.header;
    if let Some(before) = &opening.before {
        // The new header declares the whole previous segment durable, so sync that first.
        before.log_file()?.persist().map_err(|e| io_error("syncing", chunk, &e))?;
        header.prev_file = before.file.get().map_or(0, |f| f.number);
    }
    let file = spares.take()?;
    header.file_number = file.number;
    let mut bytes = header.encode().to_vec();
    bytes.extend_from_slice(&chunk.buf[layout::HEADER_BYTES..]);
    let log_file = Arc::clone(&file.file);
    // Cannot fail: a segment is opened only once.
    let _ = chunk.segment.file.set(file);
    let failed = |operation| move |e: io::Error| io_error(operation, chunk, &e);
    log_file.replace_front(&bytes).map_err(failed("opening segment"))
}

fn io_error(operation: &'static str, chunk: &Chunk, e: &io::Error) -> LogError {
    LogError::io(operation, chunk.segment.path(), u64::from(chunk.base), e)
}
