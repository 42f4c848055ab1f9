//! Salvages entries from a corrupt log, starting after the last entry applied to an intact pool.
//!
//! A normal open fails on corruption, since the lost contents are unknown. When there is no other
//! copy of the data, salvage scans every segment for valid records and keeps the entries up to the
//! first gap. They are written to a new log; the old one is not modified.

use super::error::{LogError, Result};
use super::medium::{DirMedium, LogMedium};
use super::record::{EntryKind, LogId, Record, decode_sync_marker, get_u64, salt};
use super::recovery::{Candidate, Window, candidate, is_known_kind};
use super::spare_segments::file_name;
use super::{Entry, EntryRef, Log, LogOptions};
use crate::layout::log::{self as layout, kind, mark};
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use std::path::Path;
use std::sync::Arc;

/// A corrupt byte range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hole {
    /// The file's path.
    pub file: String,
    /// Byte offset of the corrupt range.
    pub offset: u64,
    /// Length of the corrupt range.
    pub len_bytes: u64,
}

/// The salvageable part of one shard's log.
pub struct Salvage {
    shard: ShardId,
    from: LogId,
    segments: Vec<Candidate>,
    /// The consecutive entries after `from`: segment, offset and header.
    kept: Vec<(usize, u32, Record)>,
    /// The corrupt ranges.
    pub holes: Vec<Hole>,
    /// The last vote that can be read.
    pub vote: Option<Vec<u8>>,
    /// The newest term of any entry that can be read.
    pub term: Term,
    /// The last readable entry, whether or not it is salvaged.
    pub last_seen: LogIndex,
}

impl Log {
    /// Scans the log directory `dir`, skipping corruption, for the entries of `shard` after `from`,
    /// its pool's last entry. Read-only.
    ///
    /// # Errors
    /// [`LogError::Newer`], [`LogError::Foreign`], [`LogError::Io`].
    pub fn salvage(dir: &Path, shard: ShardId, from: LogId) -> Result<Salvage> {
        let medium: Arc<dyn LogMedium> = Arc::new(DirMedium::read_only(dir));
        Salvage::read(&medium, shard, from)
    }
}

impl Salvage {
    pub(crate) fn read(
        medium: &Arc<dyn LogMedium>,
        shard: ShardId,
        from: LogId,
    ) -> Result<Salvage> {
        let (segments, holes) = segments(medium)?;
        let (term, last_seen) = (from.term, from.index);
        let (kept, vote) = (Vec::new(), None);
        let mut salvage =
            Salvage { shard, from, segments: Vec::new(), kept, holes, vote, term, last_seen };
        let mut window = Window::new();
        // Whether records are missing between the last salvaged record and the current one.
        let mut is_torn = true;
        let mut chain = None;
        for (number, at) in segments.iter().enumerate() {
            let next = segments.iter().find(|c| c.header.prev_generation == at.header.generation);
            let end = next.map(|c| c.header.prev_end);
            let holes = each_record(at, end, &mut window, &mut |offset, record, payload| {
                is_torn |= chain != Some(record.prev_crc);
                chain = Some(record.crc);
                if record.shard == shard {
                    salvage.take((number, offset, *record), payload, &mut is_torn);
                }
            })?;
            salvage.holes.extend(holes);
        }
        salvage.segments = segments;
        Ok(salvage)
    }

    fn take(&mut self, place: (usize, u32, Record), payload: &[u8], is_torn: &mut bool) {
        let record = &place.2;
        let id = record.log_id();
        match record.kind {
            kind::VOTE => self.vote = Some(payload.to_vec()),
            kind::MARK => {
                let has_vote = payload.first().is_some_and(|present| present & mark::HAS_VOTE != 0);
                if let Some(vote) = payload.get(mark::VOTE..).filter(|_| has_vote) {
                    self.vote = Some(vote.to_vec());
                }
            }
            kind::TRUNCATE => self.truncate_from(id.index.0 + 1),
            kind::PURGE => {}
            _ => {
                self.term = self.term.max(id.term);
                self.last_seen = self.last_seen.max(id.index);
                self.take_entry(place, is_torn);
            }
        }
    }

    fn take_entry(&mut self, place: (usize, u32, Record), is_torn: &mut bool) {
        let (record, id) = (&place.2, place.2.log_id());
        let is_copy = record.flags & layout::FLAG_MOVED != 0;
        if id.index <= self.from.index || is_copy && id.index <= self.last().index {
            return;
        }
        // A rewritten index implies a truncation, even if that record is lost.
        self.truncate_from(id.index.0);
        let last = self.last();
        // After a corrupt range, accept an entry only if it has the same term as the previous one:
        // the lost records may have replaced earlier entries with a new leader's. Entries already
        // applied to the pool are never replaced, so any term may follow those.
        let follows = !*is_torn || last == self.from || id.term == last.term;
        if id.index == last.index.next() && id.term >= last.term && follows {
            self.kept.push(place);
            *is_torn = false;
        } else {
            *is_torn = true;
        }
    }

    /// Discards the salvaged entries at and after `index`.
    fn truncate_from(&mut self, index: u64) {
        let keep = index.saturating_sub(self.from.index.0 + 1);
        self.kept.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
    }

    /// Returns the last salvaged entry, or the pool's last entry if there are none.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.kept.last().map_or(self.from, |(_, _, record)| record.log_id())
    }

    /// Calls `visit` with the last salvaged entry, if any.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn with_last_entry<T>(&self, visit: impl FnOnce(EntryRef<'_>) -> T) -> Result<Option<T>> {
        let Some(place) = self.kept.last() else { return Ok(None) };
        self.with_entry(place, &mut Window::new(), visit).map(Some)
    }

    fn with_entry<T>(
        &self,
        (number, offset, record): &(usize, u32, Record),
        window: &mut Window,
        visit: impl FnOnce(EntryRef<'_>) -> T,
    ) -> Result<T> {
        let at = &self.segments[*number];
        let payload = window.payload(at, *offset, record)?;
        let gone = || {
            LogError::corrupt(&at.path, u64::from(*offset), "the record changed during the repair")
        };
        let kind = EntryKind::from_code(record.kind).ok_or_else(gone)?;
        if crc32fast::hash(payload) != record.payload_crc {
            return Err(gone());
        }
        let LogId { term, index } = record.log_id();
        Ok(visit(EntryRef { shard: self.shard, term, index, kind, payload }))
    }

    /// Writes a new log with each shard's salvaged entries and the given vote. It is durable on
    /// return.
    ///
    /// # Errors
    /// As [`Log::open`] and [`Log::append`].
    pub fn write(shards: &[(Salvage, Vec<u8>)], options: &LogOptions) -> Result<()> {
        let (log, _) = Log::open(options)?;
        shards.iter().try_for_each(|(salvage, vote)| salvage.write_to(&log, vote))?;
        log.close()
    }

    fn write_to(&self, log: &Log, vote: &[u8]) -> Result<()> {
        if self.from.index > LogIndex(0) {
            log.purge(self.shard, self.from)?;
        }
        // An error poisons the log, and closing it reports that.
        log.save_vote(self.shard, vote, Box::new(drop));
        let mut window = Window::new();
        for place in &self.kept {
            self.with_entry(place, &mut window, |entry| {
                let EntryRef { shard, term, index, kind, payload } = entry;
                log.append(
                    &[Entry { shard, term, index, kind, payload: &[payload], crc: None }],
                    Box::new(drop),
                );
            })?;
        }
        Ok(())
    }
}

/// Returns the segments with readable headers, oldest first, and the others as holes.
fn segments(medium: &Arc<dyn LogMedium>) -> Result<(Vec<Candidate>, Vec<Hole>)> {
    let failed = |e: &std::io::Error| LogError::io("listing", medium.location(), 0, e);
    let (mut found, mut holes) = (Vec::<Candidate>::new(), Vec::new());
    let names = match medium.list() {
        // The whole log is missing.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(|e| failed(&e))?,
    };
    for name in names {
        let number = name.strip_suffix(".seg").and_then(|n| n.parse::<u32>().ok());
        let Some(number) = number.filter(|n| file_name(*n) == name) else { continue };
        match candidate(medium, number, &name) {
            Ok(segment) => found.extend(segment.filter(|s| s.header.generation > 0)),
            Err(LogError::Corrupt { file, .. }) => {
                let len_bytes = medium.open(&name).and_then(|file| file.len_bytes());
                let len_bytes = len_bytes.map_err(|e| failed(&e))?;
                holes.push(Hole { file, offset: 0, len_bytes });
            }
            Err(e) => return Err(e),
        }
    }
    if let Some(other) = found.iter().find(|c| c.header.uuid != found[0].header.uuid) {
        return Err(LogError::Foreign { file: other.path.clone() });
    }
    found.sort_by_key(|segment| segment.header.generation);
    Ok((found, holes))
}

/// Visits each valid record of a segment, up to `end` if known. Returns the holes between them.
fn each_record(
    at: &Candidate,
    end: Option<u32>,
    window: &mut Window,
    visit: &mut dyn FnMut(u32, &Record, &[u8]),
) -> Result<Vec<Hole>> {
    let salt = salt(&at.header.uuid, at.header.generation);
    let limit = end.unwrap_or(u32::MAX).min(at.header.segment_bytes as u32);
    let hole = |from: u32, to: u32| Hole {
        file: at.path.clone(),
        offset: u64::from(from),
        len_bytes: u64::from(to - from),
    };
    let (mut offset, mut bad_from, mut holes) = (layout::HEADER_BYTES as u32, None, Vec::new());
    while limit.saturating_sub(offset) >= layout::RECORD_BYTES as u32 {
        let Some(record) = valid_record(at, salt, offset, limit, window)? else {
            let bytes = window.get(at, offset, layout::SYNC_MARKER_BYTES)?;
            if let Some(to) = decode_sync_marker(bytes, at.header.generation, salt) {
                holes.extend(bad_from.take_if(|from| *from < to).map(|from| hole(from, to)));
            }
            bad_from.get_or_insert(offset);
            offset += layout::ALIGN as u32;
            continue;
        };
        holes.extend(bad_from.take().map(|from| hole(from, offset)));
        visit(offset, &record, window.payload(at, offset, &record)?);
        offset += record.bytes() as u32;
    }
    // The bytes after the newest segment's last record are arbitrary.
    holes.extend(bad_from.filter(|_| end.is_some()).map(|from| hole(from, limit)));
    Ok(holes)
}

fn valid_record(
    at: &Candidate,
    salt: u32,
    offset: u32,
    limit: u32,
    window: &mut Window,
) -> Result<Option<Record>> {
    let bytes = window.get(at, offset, layout::RECORD_BYTES)?;
    // This cheap check rejects most positions in a hole.
    if get_u64(bytes, layout::record::GENERATION) != at.header.generation {
        return Ok(None);
    }
    let record = Record::decode(bytes, salt).filter(|record| is_known_kind(record.kind));
    let fits = |record: &Record| record.bytes() as u64 <= u64::from(limit - offset);
    let Some(record) = record.filter(fits) else { return Ok(None) };
    let payload = window.payload(at, offset, &record)?;
    Ok((crc32fast::hash(payload) == record.payload_crc).then_some(record))
}
