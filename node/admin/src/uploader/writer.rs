//! Uploads the queued records in order, so that a point exists only after all that it needs. While
//! the bucket is slow, a segment holds several points.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_replica::log_records::cancel_point;

use super::run::{Activity, Batch, Queue, Run};
use crate::backup::REPLY_TIMEOUT;
use crate::repository::{POINT_DISTANCE_MS_MAX, Segment};

/// A segment takes no more records once it has this size.
const SEGMENT_BYTES: usize = 8 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Uploads until the run is over.
pub(super) fn upload(run: &Run) {
    let mut writer = Writer { run, batches: Vec::new() };
    while !run.is_over() {
        if writer.batches.is_empty() {
            let mut queue = run.queue.lock();
            writer.batches = take_segment(&mut queue);
            if writer.batches.is_empty() {
                run.queued.wait_for(&mut queue, RETRY_INTERVAL);
                continue;
            }
        }
        let problem = writer.upload_artifacts().and_then(|()| writer.upload_segment()).err();
        let delay = if problem.is_some() { RETRY_INTERVAL } else { Duration::ZERO };
        run.note(Activity::Upload, problem);
        std::thread::sleep(delay);
    }
}

/// Takes the batches up to a point, or a full segment without one.
fn take_segment(queue: &mut Queue) -> Vec<Batch> {
    let (mut count, mut bytes, mut point_ms) = (0, 0, None);
    for (batch, number) in queue.batches.iter().zip(1..) {
        // A segment's name must not hide a gap.
        if point_ms.is_some_and(|point_ms| batch.time_ms > point_ms + POINT_DISTANCE_MS_MAX) {
            break;
        }
        bytes += batch.records.len();
        if batch.point.is_some() {
            (count, point_ms) = (number, Some(batch.time_ms));
        }
        if bytes >= SEGMENT_BYTES {
            count = if count == 0 { number } else { count };
            break;
        }
    }
    let batches: Vec<_> = queue.batches.drain(..count).collect();
    queue.bytes -= batches.iter().map(|batch| batch.records.len()).sum::<usize>();
    batches
}

struct Writer<'a> {
    run: &'a Run,
    /// The next segment, which stays the same in all attempts.
    batches: Vec<Batch>,
}

impl Writer<'_> {
    fn upload_artifacts(&mut self) -> Result<(), String> {
        let (timeline, mut link) = (&self.run.timeline, self.run.new_link(REPLY_TIMEOUT));
        for batch in &mut self.batches {
            while let Some(&artifact) = batch.artifacts.last() {
                if !timeline.lacking(&[artifact])?.is_empty()
                    && !link.upload_artifact(&artifact, timeline)?
                {
                    let now_ms = link.topology()?.time_ms.max(self.run.head.lock().time_ms);
                    self.run.cancelled_until_ms.fetch_max(now_ms, Ordering::AcqRel);
                }
                batch.artifacts.pop();
            }
        }
        let until_ms = self.run.cancelled_until_ms.load(Ordering::Acquire);
        for batch in self.batches.iter_mut().filter(|it| it.time_ms <= until_ms) {
            if batch.point.take().is_some() {
                cancel_point(&mut batch.records);
            }
        }
        Ok(())
    }

    fn upload_segment(&mut self) -> Result<(), String> {
        let (Some(first), Some(last)) = (self.batches.first(), self.batches.last()) else {
            return Ok(());
        };
        let records = self.batches.iter().map(|it| &it.records[..]).collect::<Vec<_>>().concat();
        let segment = Segment {
            time_ms: last.time_ms,
            first_point_ms: self.batches.iter().find(|it| it.point.is_some()).map(|it| it.time_ms),
            run: self.run.id,
            start: first.start,
            end: first.start + records.len() as u64,
        };
        self.run.timeline.put(&segment.name(), &records)?;
        if let Some(point) = std::mem::take(&mut self.batches).pop().and_then(|last| last.point) {
            *self.run.uploaded.lock() = Some(point);
        }
        Ok(())
    }
}
