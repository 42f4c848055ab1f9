//! Deletes the objects that only old restore points need.

use std::collections::BTreeSet;

use cairn_cluster::restore::point::Base;

use super::artifacts::{ARTIFACTS, LISTS};
use super::parts::{BASES, base_folder};
use super::segments::{LOG, hour};
use super::{Result, Timeline, time_prefix};
use crate::args::Keep;

/// Holds an empty object that is named after the oldest retained point. It is written first, so that
/// an interrupted deletion does not look like lost objects.
const MARKERS: &str = "retained-since/";
/// How far the bucket's clock may be behind the cluster's.
const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;

impl Timeline {
    /// Returns the time of the oldest point that is retained.
    pub(super) fn retained_since_ms(&self) -> Result<u64> {
        let names = self.names(MARKERS)?;
        Ok(names
            .iter()
            .filter_map(|name| name.strip_prefix(MARKERS)?.parse().ok())
            .max()
            .unwrap_or(0))
    }

    /// Applies a retention rule, given the newest point's time. That point is always retained.
    pub(crate) fn prune(&self, keep: Keep, newest_ms: u64) -> Result<()> {
        let mut retained = self.segments(self.retained_since_ms()?, |_| false)?;
        retained.retain(|segment| segment.first_point_ms.is_some());
        // A cluster whose clock has jumped must not expire its whole history.
        let stored = self.list(&format!("{LOG}{}/", hour(newest_ms)), &time_prefix(newest_ms))?;
        let newest_ms =
            stored.iter().fold(newest_ms, |ms, it| ms.min(it.modified_ms + CLOCK_SKEW_MS_MAX));
        let mut runs = BTreeSet::new();
        let excess = match keep {
            Keep::Millis(ms) => {
                retained.partition_point(|it| it.time_ms < newest_ms.saturating_sub(ms))
            }
            Keep::Count(count) if retained.iter().all(|it| runs.insert(it.run)) => {
                retained.len().saturating_sub(count)
            }
            Keep::Count(_) => {
                return Err("this prefix has a continuous backup: give --keep a duration"
                    .to_owned()
                    .into());
            }
        };
        let retained = &retained[excess..];
        let Some(since_ms) = retained.iter().filter_map(|it| it.first_point_ms).min() else {
            return Ok(());
        };
        // A run's later points have the same bases, or newer ones.
        let (mut runs, mut needed_ms) = (BTreeSet::new(), since_ms);
        for segment in retained.iter().filter(|segment| runs.insert(segment.run)) {
            let points = self.points(segment)?;
            needed_ms = points
                .iter()
                .flat_map(|it| it.bases())
                .fold(needed_ms, |ms, it| ms.min(it.time_ms));
        }
        let marker = format!("{MARKERS}{}", time_prefix(since_ms));
        // A full bucket takes the marker only after the deletion.
        let is_marked = excess == 0 || self.put(&marker, &[]).is_ok();
        for folder in self.folders(LOG)?.iter().filter(|folder| **folder <= hour(needed_ms)) {
            self.delete_before(&format!("{LOG}{folder}/"), needed_ms)?;
        }
        self.delete_before(BASES, needed_ms)?;
        self.delete_before(LISTS, needed_ms)?;
        self.delete_artifacts_before(needed_ms)?;
        if !is_marked {
            self.put(&marker, &[])?;
        }
        self.delete_before(MARKERS, self.retained_since_ms()?)
    }

    /// Deletes a base that no point will use. After a failure, retention does it later.
    pub(crate) fn discard_base(&self, base: &Base) {
        let _ = self.names(&base_folder(base)).and_then(|parts| self.delete(parts));
    }

    fn delete_before(&self, dir: &str, time_ms: u64) -> Result<()> {
        let first = format!("{dir}{}", time_prefix(time_ms));
        self.delete(self.names(dir)?.into_iter().filter(|name| *name < first))
    }

    /// A point's artifacts are in the list of its oldest base, or were created after it.
    fn delete_artifacts_before(&self, time_ms: u64) -> Result<()> {
        let (mut old, listed) = (self.list(ARTIFACTS, "")?, self.listed_artifacts(time_ms)?);
        old.retain(|it| {
            it.modified_ms < time_ms.saturating_sub(CLOCK_SKEW_MS_MAX)
                && !listed.contains_key(it.name.trim_end_matches(|c| c != '/'))
        });
        self.delete(old.into_iter().map(|object| object.name))
    }
}
