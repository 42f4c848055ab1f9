//! Finds the restore point for a time.

use cairn_cluster::restore::point::Point;
use cairn_host::clock;
use cairn_host::units::rfc3339;

use super::{Error, Fault, REPLICATION_TIMEOUT, Repository, Result, Segment, Timeline};
use crate::eprint_line;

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

/// A timeline's best match, before its objects are checked.
enum Candidate {
    At(Target, u64),
    Newest(Timeline, Segment),
}

impl Target {
    /// Whether retention has dropped this state since it was found.
    pub(crate) fn has_expired(&self) -> bool {
        self.timeline.retained().is_ok_and(|retained| !retained.has(&self.point))
    }

    /// Returns the newest state, if retention has deleted this one.
    pub(crate) fn successor(&self) -> Result<Option<Target>> {
        let newest = || self.timeline.repository.find(Some(&self.timeline.id), None);
        self.has_expired().then(newest).transpose()
    }

    /// Returns the state that replaces the newest one, given the object that it has turned out to
    /// miss: a newer one after retention, or else the last before a late artifact.
    pub(crate) fn substitute(&self, missing: &Error) -> Result<Option<Target>> {
        let timeline = &self.timeline;
        if let Some(newer) = self.successor()? {
            return Ok(Some(newer));
        }
        let point = timeline.point_before_late_artifact(&self.point, missing)?;
        Ok(point.map(|point| timeline.target(point)))
    }
}

impl Timeline {
    fn newest_segment(&self, since_ms: u64) -> Result<Option<Segment>> {
        self.last_segment((since_ms, u64::MAX), |_| true)
    }

    /// Returns the newest point, unless it precedes `since_ms`. It may lack objects.
    pub(crate) fn newest_point(&self, since_ms: u64) -> Result<Option<Point>> {
        self.newest_segment(since_ms)?.map(|it| self.last_point_of(&it)).transpose()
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

    /// Returns the newest state whose objects have all arrived.
    fn newest_target(&self, newest: &Segment) -> Result<Target> {
        let point = self.await_objects(|| {
            let point = self.last_point_of(newest)?;
            self.check_present(&point).map(|()| point)
        });
        // An older gap is a loss, after which the operator must choose a time.
        let since_ms = newest.time_ms.saturating_sub(clock::millis(REPLICATION_TIMEOUT));
        point.or_else(|error| self.fall_back(error, since_ms, u64::MAX)).map(|it| self.target(it))
    }

    /// Waits for the late objects around a time, for which `found` may be too early or incomplete.
    fn settle(&self, found: Target, at_ms: u64) -> Result<Target> {
        let later = self.segments(at_ms, |it| it.first_point_ms.is_some())?;
        let next = later.iter().find(|it| it.first_point_ms.is_some());
        let check = || {
            self.check_present(&found.point)?;
            let next = next.filter(|_| found.time_ms < at_ms);
            next.map_or(Ok(()), |next| self.check_present(&self.last_point_of(next)?))
        };
        match self.await_objects(check) {
            Ok(()) if found.time_ms == at_ms => return Ok(found),
            Err(error) if error.fault != Fault::Lost => return Err(error),
            _ => {}
        }
        let target = self.target_at(at_ms)?.unwrap_or(found);
        let Err(error) = self.check_present(&target.point) else { return Ok(target) };
        let since_ms = at_ms.saturating_sub(POINT_DISTANCE_MS_MAX);
        self.fall_back(error, since_ms, at_ms).map(|point| self.target(point))
    }

    /// Replaces a point that lacks an object by the last complete one in a range of times.
    fn fall_back(&self, error: Error, since_ms: u64, until_ms: u64) -> Result<Point> {
        if !error.is_missing {
            return Err(error);
        }
        let Some(point) = self.last_complete_point(until_ms)? else { return Err(error) };
        let last = format!("the last complete restore point is {}", rfc3339(point.time_ms));
        if point.time_ms < since_ms {
            return Err(Error { message: format!("{}; {last}", error.message), ..error });
        }
        eprint_line(&format!("{}\n{last}, which is used instead", error.message));
        Ok(point)
    }

    /// Waits until the last point up to a time is listed. Only the next point shows that it is late.
    fn await_point_before(&self, at_ms: u64) -> Result<()> {
        let retained = self.retained()?;
        let is_usable =
            |it: &Segment| it.first_point_ms.is_some() && retained.since_ms(it.run) <= at_ms;
        let check = || {
            let next = self.segments(at_ms, is_usable)?.into_iter().find(is_usable);
            let Some(next) = next.filter(|it| it.first_point_ms > Some(at_ms)) else {
                return Ok(());
            };
            let previous_ms = self.points(&next)?.first().map_or(0, |point| point.previous_ms);
            let oldest_ms = at_ms.saturating_sub(POINT_DISTANCE_MS_MAX);
            let is_previous = |it: &Segment| it.time_ms == previous_ms && previous_ms < at_ms;
            match previous_ms < oldest_ms.max(retained.since_ms(next.run))
                || self.segments(previous_ms, |_| true)?.iter().any(is_previous)
            {
                true => Ok(()),
                false => Err(self.missing(&format!("the point of {}", rfc3339(previous_ms)))),
            }
        };
        self.await_objects(check)
            .or_else(|it| if it.fault == Fault::Lost { Ok(()) } else { Err(it) })
    }

    fn target_at(&self, at_ms: u64) -> Result<Option<Target>> {
        let (retained, since_ms) = (self.retained()?, at_ms.saturating_sub(POINT_DISTANCE_MS_MAX));
        let is_usable =
            |it: &Segment| it.first_point_ms.is_some() && retained.since_ms(it.run) <= at_ms;
        let later = self.segments(at_ms, is_usable)?;
        let mut points = Vec::new();
        if let Some(next) = later.iter().find(|it| is_usable(it)) {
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
        let is_match = |it: &Point| (since_ms..=at_ms).contains(&it.time_ms) && retained.has(it);
        let point = match points.into_iter().rfind(is_match) {
            None => self
                .last_segment((since_ms, at_ms), |it| retained.since_ms(it.run) <= it.time_ms)?
                .map(|segment| self.last_point_of(&segment))
                .transpose()?,
            point => point,
        };
        Ok(point.map(|point| self.target(point)))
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
                Some(at_ms) => {
                    timeline.await_point_before(at_ms)?;
                    timeline.target_at(at_ms)?.map(|it| Candidate::At(it, at_ms))
                }
                None => timeline.newest_segment(0)?.map(|it| Candidate::Newest(timeline, it)),
            });
        }
        found.sort_by_key(|candidate| match candidate {
            Candidate::At(target, _) => target.time_ms,
            Candidate::Newest(_, segment) => segment.time_ms,
        });
        let (fault, problem) = match (found.pop(), at_ms) {
            (Some(candidate), _) if found.is_empty() || wanted == Some(LATEST) => {
                return match candidate {
                    Candidate::At(target, at_ms) => target.timeline.clone().settle(target, at_ms),
                    Candidate::Newest(timeline, segment) => timeline.newest_target(&segment),
                };
            }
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
        Err(Error::new(fault, format!("{} {problem}{choices}", self.url)))
    }
}
