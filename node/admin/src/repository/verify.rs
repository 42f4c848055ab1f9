//! Verifies a timeline without restoring it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_cluster::restore::point::{Base, Point};
use cairn_replica::log_records::Record;

use super::artifacts::{self, artifacts_in};
use super::parts::{base_folder, part_names};
use super::{Error, Fault, Result, Segment, Timeline};
use crate::{backup, progress_bar};

/// The outcome of a verification.
#[derive(Default)]
pub(crate) struct Findings {
    pub points: u64,
    /// A message for each object that is missing or corrupt.
    pub problems: BTreeSet<String>,
}

impl Findings {
    /// Records a lost object, and passes other errors on.
    fn note(&mut self, outcome: Result<()>) -> Result<()> {
        let Err(Error { fault: Fault::Lost, message }) = outcome else { return outcome };
        self.problems.insert(message);
        Ok(())
    }
}

impl Timeline {
    /// Checks by listings that a point's bases and log exist.
    pub(crate) fn check_present(&self, point: &Point) -> Result<()> {
        for base in point.bases() {
            let stored = self.names(&base_folder(&base))?;
            if let Some(name) =
                part_names(base_folder(&base), base.bytes).find(|it| !stored.contains(it))
            {
                return Err(self.missing(&name));
            }
        }
        self.check_log(point)
    }

    fn check_log(&self, point: &Point) -> Result<()> {
        let (start, since_ms) = Base::replay_start(point.bases());
        self.path_to(point, start, since_ms).map(drop)
    }

    /// Reads a base and verifies the checksum of each block.
    pub(crate) fn verify_base(&self, base: &Base, quiet: bool) -> Result<()> {
        self.read_base(base, |reader| {
            let chunks = reader.header().chunks;
            Ok(backup::verify(reader, chunks, quiet)?)
        })
    }

    /// Reads all objects that the retained points need.
    pub(crate) fn verify(&self, quiet: bool) -> Result<Findings> {
        let (since_ms, segments) = (self.retained_since_ms()?, self.segments(0, |_| false)?);
        let (mut findings, mut artifacts) = (Findings::default(), self.listed_artifacts(0)?);
        // Of a run's points that start at the same offset, the last needs all that the others do.
        let (mut bases, mut last_points) = (BTreeSet::new(), BTreeMap::new());
        let (bar, mut progress) = progress_bar(quiet, "log segments");
        let downloads = self.download(segments.iter().map(Segment::name));
        for ((segment, bytes), done) in segments.iter().zip(downloads).zip(1..) {
            let outcome = bytes.and_then(|bytes| {
                let records = self.records(segment, &bytes)?;
                for (record, _) in &records {
                    let Record::Entry(entry) = record else { continue };
                    artifacts
                        .extend(artifacts_in(entry).iter().map(|it| (artifacts::folder(it), *it)));
                }
                for point in self
                    .decode_points(segment, &records)?
                    .into_iter()
                    .filter(|it| it.time_ms >= since_ms)
                {
                    findings.points += 1;
                    bases.extend(point.bases());
                    last_points.insert((segment.run, Base::replay_start(point.bases())), point);
                }
                Ok(())
            });
            findings.note(outcome)?;
            progress(done, segments.len() as u64);
        }
        bar.finish_and_clear();
        last_points.values().try_for_each(|point| findings.note(self.check_log(point)))?;
        bases.iter().try_for_each(|base| findings.note(self.verify_base(base, quiet)))?;
        for artifact in artifacts.values() {
            let read = self.read_artifact(artifact, &mut |_| Ok(()));
            if read.is_err() && !self.has_tombstone(artifact)? {
                findings.note(read)?;
            }
        }
        // Retention may have deleted objects meanwhile.
        match !findings.problems.is_empty() && self.retained_since_ms()? != since_ms {
            true => {
                Err("old backups were deleted during the check: run it again".to_owned().into())
            }
            false => Ok(findings),
        }
    }
}
