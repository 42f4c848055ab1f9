//! Time series for the console's plots: the last five minutes at two-second resolution, and the
//! last day at five-minute resolution. The node stores them, so that a page opened after an
//! incident still shows it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use cairn_host::clock;
use cairn_host::host;
use cairn_host::metrics::{ActivityTotals, HISTOGRAM_BUCKETS, Metrics};
use parking_lot::Mutex;

/// Tolerance for a sample that is taken early.
const JITTER_TOLERANCE: Duration = Duration::from_millis(200);

/// A node's activity during one interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// The interval's end, in Unix milliseconds.
    pub at_ms: u64,
    /// Commands per second.
    pub commands: f64,
    /// p99 latency of read runs in microseconds; `None` if there were none.
    pub read_us: Option<f64>,
    /// p99 time that batches waited for their shard (log and replication), in microseconds.
    pub wait_us: Option<f64>,
    /// CPU usage, in cores.
    pub cpu: f64,
}

/// The recorded time series.
#[derive(Debug)]
pub struct History {
    recent: Mutex<Series>,
    today: Mutex<Series>,
}

impl Default for History {
    fn default() -> History {
        let series = |step, max_points| {
            Mutex::new(Series { step, max_points, last: None, points: VecDeque::new() })
        };
        History {
            recent: series(Duration::from_secs(2), 150),
            today: series(Duration::from_secs(300), 288),
        }
    }
}

#[derive(Debug)]
struct Series {
    /// The sampling interval.
    step: Duration,
    /// Maximum number of points.
    max_points: usize,
    last: Option<(Instant, ActivityTotals, f64)>,
    points: VecDeque<Point>,
}

impl History {
    /// Takes any samples that are due. Must be called at least once per interval.
    pub fn note(&self, metrics: &Metrics, now: Instant) {
        self.recent.lock().note(metrics, now);
        self.today.lock().note(metrics, now);
    }

    /// Returns the points of the last five minutes, oldest first.
    pub fn recent(&self) -> Vec<Point> {
        self.recent.lock().points.iter().copied().collect()
    }

    /// The points of the last day, the oldest first.
    pub fn today(&self) -> Vec<Point> {
        self.today.lock().points.iter().copied().collect()
    }
}

impl Series {
    fn note(&mut self, metrics: &Metrics, now: Instant) {
        let since = self.last.as_ref().map(|(at, ..)| now.saturating_duration_since(*at));
        // Tolerate timer jitter.
        if since.is_some_and(|since| since + JITTER_TOLERANCE < self.step) {
            return;
        }
        let (totals, (user, system)) = (metrics.activity_totals(), host::cpu_seconds());
        let cpu = user + system;
        let last = self.last.replace((now, totals.clone(), cpu));
        if let Some(((_, old, old_cpu), since)) = last.zip(since) {
            let seconds = since.as_secs_f64();
            let point = Point {
                at_ms: clock::wall_ms(),
                commands: (totals.commands - old.commands) as f64 / seconds,
                read_us: p99_us(&totals.reads, &old.reads),
                wait_us: p99_us(&totals.waits, &old.waits),
                cpu: (cpu - old_cpu).max(0.0) / seconds,
            };
            if self.points.len() == self.max_points {
                self.points.pop_front();
            }
            self.points.push_back(point);
        }
    }
}

/// Returns the p99 of the samples since `old` in microseconds, interpolated linearly within its
/// bucket.
fn p99_us(now: &[u64; HISTOGRAM_BUCKETS], old: &[u64; HISTOGRAM_BUCKETS]) -> Option<f64> {
    let new: Vec<u64> = now.iter().zip(old).map(|(now, old)| now - old).collect();
    let mut left = new.iter().sum::<u64>() as f64 * 0.99;
    for (bucket, count) in new.into_iter().enumerate().filter(|(_, count)| *count > 0) {
        let (from, to) = ((1u64 << bucket) as f64 / 2.0, (1u64 << bucket) as f64);
        if left <= count as f64 {
            return Some((from + (to - from) * left / count as f64) / 1000.0);
        }
        left -= count as f64;
    }
    None
}

#[cfg(test)]
mod tests {
    use cairn_host::metrics::{Counter, LockKind};

    use super::*;

    #[test]
    fn a_point_covers_the_interval_since_the_previous_one() {
        let (metrics, history) = (Metrics::new(0), History::default());
        let (shard, start) = (metrics.register_thread(), clock::now());
        shard.count(Counter::total_commands_processed, 7);
        history.note(&metrics, start);
        assert_eq!(history.recent(), [], "nobody knows how long the first seven took");
        shard.count(Counter::total_commands_processed, 400);
        (0..100).for_each(|_| shard.record_lock_hold(LockKind::Read, 900));
        history.note(&metrics, start + Duration::from_secs(1));
        assert_eq!(history.recent(), []);
        history.note(&metrics, start + Duration::from_secs(2));
        let point = history.recent()[0];
        assert_eq!((point.commands, point.wait_us), (200.0, None));
        let read_us = point.read_us.expect("there were some");
        assert!((1.0..1.024).contains(&read_us), "{read_us}");
    }

    #[test]
    fn each_series_keeps_its_newest_points() {
        let (metrics, history) = (Metrics::new(0), History::default());
        let start = clock::now();
        let seconds = |seconds| start + Duration::from_secs(seconds);
        (0..2000).step_by(2).for_each(|at| history.note(&metrics, seconds(at)));
        assert_eq!((history.recent().len(), history.today().len()), (150, 6));
        (0..400).for_each(|step| history.note(&metrics, seconds(2000 + step * 300)));
        assert_eq!((history.recent().len(), history.today().len()), (150, 288));
    }
}
