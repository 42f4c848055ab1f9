//! Segments: the objects that hold the stream of records. Their names alone tell which times can be
//! restored, and whether the stream has a gap.

use std::collections::BTreeMap;

use cairn_cluster::membership::shards::backup_messages::from_json;
use cairn_cluster::restore::point::Point;
use cairn_host::units::rfc3339;
use cairn_replica::log_records::{self, Record};

use super::{Result, Timeline, time_prefix};

pub(super) const LOG: &str = "log/";

/// A segment's name. One that has restore points ends with a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The time of the last record.
    pub time_ms: u64,
    pub first_point_ms: Option<u64>,
    pub run: u64,
    /// The offsets of the records in the stream.
    pub start: u64,
    pub end: u64,
}

/// Returns the folder of a time's segments, which keeps listings short.
pub(super) fn hour(time_ms: u64) -> String {
    rfc3339(time_ms).split(':').next().unwrap_or_default().to_owned()
}

impl Segment {
    pub(crate) fn name(&self) -> String {
        let Segment { time_ms, first_point_ms, run, start, end } = *self;
        let (time, first) = (time_prefix(time_ms), first_point_ms.unwrap_or(0));
        format!("{LOG}{}/{time}-{first}-{run}-{start}-{end}", hour(time_ms))
    }

    fn parse(name: &str) -> Option<Segment> {
        let numbers = name.rsplit('/').next()?.split('-').map(|number| number.parse().ok());
        let [time_ms, first, run, start, end] =
            numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()?;
        let segment =
            Segment { time_ms, first_point_ms: (first > 0).then_some(first), run, start, end };
        (start < end && segment.name() == name).then_some(segment)
    }
}

impl Timeline {
    fn segments_in(&self, hour: &str, since_ms: u64) -> Result<Vec<Segment>> {
        let listed = self.list(&format!("{LOG}{hour}/"), &time_prefix(since_ms))?;
        Ok(listed.iter().filter_map(|object| Segment::parse(&object.name)).collect())
    }

    /// Returns the segments from `since_ms` on, by time, at least until one satisfies `is_last`.
    pub(super) fn segments(
        &self,
        since_ms: u64,
        is_last: impl Fn(&Segment) -> bool,
    ) -> Result<Vec<Segment>> {
        let (first, mut all) = (hour(since_ms), Vec::new());
        for hour in self.folders(LOG)?.iter().filter(|hour| **hour >= first) {
            let some = self.segments_in(hour, since_ms)?;
            all.extend(&some);
            if some.iter().any(&is_last) {
                break;
            }
        }
        Ok(all)
    }

    /// Returns the newest segment that ends with a point in a range of times.
    pub(super) fn last_segment(&self, since_ms: u64, until_ms: u64) -> Result<Option<Segment>> {
        let hours = hour(since_ms)..=hour(until_ms);
        for hour in self.folders(LOG)?.iter().rev().filter(|hour| hours.contains(*hour)) {
            let mut some = self.segments_in(hour, since_ms)?.into_iter();
            if let Some(last) =
                some.rfind(|it| it.first_point_ms.is_some() && it.time_ms <= until_ms)
            {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }

    /// Decodes a segment's records, each with the stream offset of its end.
    pub(super) fn records<'a>(
        &self,
        segment: &Segment,
        bytes: &'a [u8],
    ) -> Result<Vec<(Record<'a>, u64)>> {
        let records = log_records::decode(bytes)
            .filter(|_| bytes.len() as u64 == segment.end - segment.start);
        let mut records = records.ok_or_else(|| self.damaged(&segment.name()))?;
        records.iter_mut().for_each(|(_, end)| *end += segment.start);
        Ok(records)
    }

    pub(super) fn decode_points(
        &self,
        segment: &Segment,
        records: &[(Record<'_>, u64)],
    ) -> Result<Vec<Point>> {
        let points = records.iter().filter_map(|&(record, end)| match record {
            Record::Point(json) => Some(from_json(json).ok().map(|point| Point { end, ..point })),
            _ => None,
        });
        points.collect::<Option<_>>().ok_or_else(|| self.damaged(&segment.name()))
    }

    pub(super) fn points(&self, segment: &Segment) -> Result<Vec<Point>> {
        self.decode_points(segment, &self.records(segment, &self.get(&segment.name())?)?)
    }

    /// Returns the segments from the offset `start` up to a point. None is older than `since_ms`.
    pub(super) fn path_to(&self, point: &Point, start: u64, since_ms: u64) -> Result<Vec<Segment>> {
        let last_run = point.run_at(point.end.saturating_sub(1));
        let all = self.segments(since_ms, |it| Some(it.run) == last_run && it.end >= point.end)?;
        let by_start: BTreeMap<_, _> = all.iter().map(|it| ((it.run, it.start), *it)).collect();
        let (mut path, mut at) = (Vec::<Segment>::new(), start);
        while at < point.end {
            let run = point.run_at(at).unwrap_or_default();
            let found =
                by_start.range((run, 0)..=(run, at)).next_back().filter(|(_, it)| at < it.end);
            let Some((_, segment)) = found else {
                return Err(self.gap(path.last().map_or(since_ms, |last| last.time_ms), run, at));
            };
            path.push(*segment);
            at = segment.end;
        }
        Ok(path)
    }

    /// Returns the error for a missing segment, of whose name only a part is known.
    pub(super) fn gap(&self, after_ms: u64, run: u64, start: u64) -> super::Error {
        self.missing(&format!(
            "{LOG} has a gap after {}: the segment of run {run} with offset {start}",
            rfc3339(after_ms)
        ))
    }

    /// Passes the stream from the offset `start` up to a point to `visit`, in pieces of whole
    /// records: encoded, and decoded with the offsets of their ends.
    pub(crate) fn read_stream(
        &self,
        point: &Point,
        (start, since_ms): (u64, u64),
        mut visit: impl FnMut(&[u8], &[(Record<'_>, u64)]) -> Result<()>,
    ) -> Result<()> {
        let path = self.path_to(point, start, since_ms)?;
        for (segment, bytes) in path.iter().zip(self.download(path.iter().map(Segment::name))) {
            let bytes = bytes?;
            let mut records = self.records(segment, &bytes)?;
            records.retain(|(_, end)| start < *end && *end <= point.end);
            let within =
                |offset: u64| (offset.clamp(segment.start, segment.end) - segment.start) as usize;
            visit(&bytes[within(start)..within(point.end)], &records)?;
        }
        Ok(())
    }
}
