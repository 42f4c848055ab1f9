//! Finds the restore point for a time.

use cairn_cluster::restore::point::Point;
use cairn_host::units::rfc3339;

use super::{Error, Fault, Repository, Result, Timeline};

/// Points that are further apart have a gap between them, in which no time can be restored.
pub(crate) const POINT_DISTANCE_MS_MAX: u64 = 10_000;
/// Selects the timeline with the newest matching point.
pub(crate) const LATEST: &str = "latest";
/// The ranges that an error message lists.
const RANGES_SHOWN: usize = 10;

/// A state to restore.
#[derive(Clone)]
pub(crate) struct Target {
    pub timeline: Timeline,
    pub point: Point,
    /// The state's time. With a single shard it can precede the point's, since one log can be
    /// replayed up to any entry.
    pub time_ms: u64,
}

impl Timeline {
    /// Returns the newest point in a range of times that ends a segment.
    fn last_point(&self, since_ms: u64, until_ms: u64) -> Result<Option<Point>> {
        let Some(segment) = self.last_segment(since_ms, until_ms)? else { return Ok(None) };
        Ok(self.points(&segment)?.pop())
    }

    /// Returns the newest point, unless it precedes `since_ms`.
    pub(crate) fn newest_point(&self, since_ms: u64) -> Result<Option<Point>> {
        self.last_point(since_ms, u64::MAX)
    }

    /// Returns the newest point, for a writer. A new timeline must have the key of the others, which
    /// is easily forgotten after a disaster.
    pub(crate) fn open_for_writing(&self) -> Result<Option<Point>> {
        let newest = self.newest_point(0)?;
        if newest.is_none() {
            for other in self.repository.timelines(None)? {
                other
                    .newest_point(0)
                    .err()
                    .filter(|it| it.fault != Fault::Lost)
                    .map_or(Ok(()), Err)?;
            }
        }
        Ok(newest)
    }

    pub(crate) fn target(&self, point: Point) -> Target {
        Target { timeline: self.clone(), time_ms: point.time_ms, point }
    }

    fn target_at(&self, at_ms: u64) -> Result<Option<Target>> {
        let since_ms = self.retained_since_ms()?.max(at_ms.saturating_sub(POINT_DISTANCE_MS_MAX));
        if at_ms < since_ms {
            return Ok(None);
        }
        let later = self.segments(at_ms, |it| it.first_point_ms.is_some())?;
        let mut points = Vec::new();
        if let Some(next) = later.iter().find(|it| it.first_point_ms.is_some()) {
            points = match self.points(next) {
                // The times before a corrupt segment do not need it.
                Err(Error { fault: Fault::Lost, .. }) if next.first_point_ms > Some(at_ms) => {
                    points
                }
                points => points?,
            };
        }
        let next = points.iter().find(|point| (point.previous_ms..=point.time_ms).contains(&at_ms));
        if let Some(point) =
            next.filter(|it| it.shards.len() == 1 && it.bases().all(|it| it.ready_ms <= at_ms))
        {
            match self.check_present(point) {
                Err(Error { fault: Fault::Lost, .. }) => {}
                present => {
                    return present
                        .map(|()| Some(Target { time_ms: at_ms, ..self.target(point.clone()) }));
                }
            }
        }
        let point = match points.into_iter().rfind(|it| (since_ms..=at_ms).contains(&it.time_ms)) {
            None => self.last_point(since_ms, at_ms)?,
            point => point,
        };
        Ok(point.map(|point| self.target(point)))
    }

    /// Returns the first and last point of each range without a gap.
    fn ranges(&self) -> Result<Vec<(u64, u64)>> {
        let (since_ms, mut ranges) = (self.retained_since_ms()?, Vec::<(u64, u64)>::new());
        for segment in self.segments(since_ms, |_| false)? {
            let Some(first_ms) = segment.first_point_ms else { continue };
            match ranges.last_mut() {
                Some((_, last_ms))
                    if first_ms.saturating_sub(*last_ms) <= POINT_DISTANCE_MS_MAX =>
                {
                    *last_ms = segment.time_ms;
                }
                _ => ranges.push((first_ms.max(since_ms), segment.time_ms)),
            }
        }
        Ok(ranges)
    }
}

impl Repository {
    /// Returns a line for each range of restorable times, oldest first.
    pub(crate) fn ranges(&self, timeline: Option<&str>) -> Result<Vec<String>> {
        let mut all = Vec::new();
        for timeline in self.timelines(timeline)? {
            all.extend(timeline.ranges()?.into_iter().map(|range| (range, timeline.id.clone())));
        }
        all.sort();
        let line = |((first, last), id)| format!("{id} {} {}", rfc3339(first), rfc3339(last));
        Ok(all.into_iter().map(line).collect())
    }

    /// Finds the state at a time, or else the newest. Guesses no timeline: after a disaster, the
    /// newest may be that of an empty cluster.
    pub(crate) fn find(&self, wanted: Option<&str>, at_ms: Option<u64>) -> Result<Target> {
        let mut found = Vec::new();
        for timeline in self.timelines(wanted)? {
            found.extend(match at_ms {
                Some(at_ms) => timeline.target_at(at_ms)?,
                None => timeline.newest_point(0)?.map(|point| timeline.target(point)),
            });
        }
        found.sort_by_key(|target| target.time_ms);
        let (fault, problem) = match (found.pop(), at_ms) {
            (Some(target), _) if found.is_empty() || wanted == Some(LATEST) => return Ok(target),
            (Some(_), _) => (
                Fault::Fatal,
                "has the backups of several clusters: choose one with --timeline".into(),
            ),
            (None, Some(at_ms)) => {
                (Fault::Fatal, format!("has no restore point for {}", rfc3339(at_ms)))
            }
            (None, None) => (Fault::Unavailable, "has no restore point".into()),
        };
        let ranges = self.ranges(None)?;
        let choices = match &ranges[ranges.len().saturating_sub(RANGES_SHOWN)..] {
            [] => ": check the location".to_owned(),
            newest => format!(". The newest ranges of --list are:\n{}", newest.join("\n")),
        };
        Err(Error { fault, message: format!("{} {problem}{choices}", self.url) })
    }
}
