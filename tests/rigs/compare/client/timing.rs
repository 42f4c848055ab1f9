//! The open-loop schedule and latency percentiles. Times are measured from the start of the run.

use std::time::Duration;

/// Returns when each request is due, at `rate` evenly spaced requests per second.
pub fn schedule(rate: u64, duration: Duration) -> impl Iterator<Item = Duration> {
    (0..)
        .map(move |number: u64| Duration::from_nanos(number * 1_000_000_000 / rate))
        .take_while(move |due| *due < duration)
}

/// Returns the nearest-rank percentile, or `None` without samples.
pub fn percentile(samples: &mut [Duration], percent: usize) -> Option<Duration> {
    let index = (samples.len() * percent).div_ceil(100).checked_sub(1)?;
    Some(*samples.select_nth_unstable(index).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_does_not_accumulate() {
        let times = Vec::from_iter(schedule(30_000, Duration::from_secs(2)));
        assert_eq!(times.len(), 60_000);
        assert_eq!([0, 1, 30_000].map(|at| times[at].as_nanos()), [0, 33_333, 1_000_000_000]);
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        assert_eq!(percentile(&mut [], 99), None);
        for (count, percent, rank) in [(1, 99, 1), (99, 99, 99), (100, 99, 99), (5, 50, 3)] {
            let mut samples = Vec::from_iter((1..=count).rev().map(Duration::from_secs));
            assert_eq!(percentile(&mut samples, percent), Some(Duration::from_secs(rank)));
        }
    }
}
