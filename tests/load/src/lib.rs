//! The load generator and the latency percentiles of the benchmarks and rigs.
//!
//! It knows RESP2 and nothing of Cairn, so that it costs every server the same. It is a crate of
//! its own because it must be optimized, which the test harness is not.
#![forbid(unsafe_code)]

mod latencies;
mod pool;
mod resp;
mod workload;

pub use latencies::Latencies;
pub use pool::{Limits, Outcome, Pool};
pub use workload::Workload;
