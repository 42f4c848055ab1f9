//! Latency percentiles.

use std::time::Duration;

use hdrhistogram::Histogram;

/// A distribution of durations, with three significant digits.
#[derive(Clone, Debug)]
pub struct Latencies {
    nanos: Histogram<u64>,
}

impl Latencies {
    /// Adds a sample.
    pub fn record(&mut self, latency: Duration) {
        self.nanos.record(latency.as_nanos() as u64).expect("the histogram grows");
    }

    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.nanos.len()
    }

    /// Returns the nearest-rank percentile, or zero without samples. 100 is the maximum.
    pub fn percentile(&self, percent: f64) -> Duration {
        Duration::from_nanos(self.nanos.value_at_percentile(percent))
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies { nanos: Histogram::new(3).expect("a supported precision") }
    }
}

impl FromIterator<Duration> for Latencies {
    fn from_iter<I: IntoIterator<Item = Duration>>(samples: I) -> Latencies {
        let mut latencies = Latencies::default();
        samples.into_iter().for_each(|sample| latencies.record(sample));
        latencies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let cases = [(0, 99.0, 0), (1, 99.0, 1), (100, 99.0, 99), (5, 50.0, 3), (500, 100.0, 500)];
        for (count, percent, rank) in cases {
            let latencies = Latencies::from_iter((1..=count).rev().map(Duration::from_secs));
            assert_eq!(latencies.percentile(percent).as_secs(), rank, "p{percent} of {count}");
        }
    }
}
