//! Compiles openraft's statistics out, by replacing its `base2histogram` dependency.
//!
//! openraft records histograms even without its `runtime-stats` feature, the only way to read them,
//! and the first one makes that crate build 25 MiB of lookup tables. Enabling the feature fails to
//! compile against these types.

#![forbid(unsafe_code)]

use std::fmt;
use std::marker::PhantomData;

/// A histogram that discards its samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram.
    pub fn new() -> Self {
        Histogram(PhantomData)
    }

    /// Discards a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Discards several samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the percentiles of no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// A sample count and percentiles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// An empty chart.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart.
    pub fn new() -> Self {
        AsciiChart
    }

    /// Discards a series.
    #[must_use]
    pub fn add(self, _name: &str, _series: Histogram) -> Self {
        self
    }
}
