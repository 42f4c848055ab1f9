//! Rate limiting of a tenant's commands and CPU time. Reads no clock.

use std::time::{Duration, Instant};

use cairn_acl::tenant::Tenant;

/// A tenant's time slice, after which it yields to the thread's other clients.
pub const TIME_SLICE_NS: i64 = 300_000;

/// A token bucket with a one-second burst, stored as the tokens consumed.
#[derive(Debug, Default)]
struct Bucket {
    taken: f64,
}

impl Bucket {
    /// Refills the bucket and returns the seconds until tokens are available.
    fn wait(&mut self, passed: Duration, per_second: f64) -> f64 {
        if per_second == 0.0 {
            self.taken = 0.0;
            return 0.0;
        }
        self.taken = (self.taken - passed.as_secs_f64() * per_second).max(0.0);
        (self.taken / per_second - 1.0).max(0.0)
    }
}

/// A tenant's rate limiter.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    refilled: Option<Instant>,
    ops: Bucket,
    cpu_ns: Bucket,
    time_slice_ns: i64,
}

impl RateLimiter {
    /// Consumes tokens. A negative time refunds an overestimate.
    pub fn take(&mut self, ops: u64, cpu_ns: i64) {
        self.ops.taken += ops as f64;
        self.cpu_ns.taken += cpu_ns as f64;
        self.time_slice_ns = self.time_slice_ns.saturating_add(cpu_ns).max(0);
    }

    /// Returns how long commands must wait: `None` if they can start now, or zero if they can after
    /// [`RateLimiter::end_turn`].
    pub fn wait(&mut self, now: Instant, limits: &Tenant) -> Option<Duration> {
        let before = self.refilled.unwrap_or(now);
        let passed = now.saturating_duration_since(before);
        self.refilled = Some(before + passed);
        let for_cpu = self.cpu_ns.wait(passed, limits.cpu_ms as f64 * 1e6);
        let seconds = self.ops.wait(passed, limits.ops as f64).max(for_cpu);
        (seconds > 0.0 || self.time_slice_ns > TIME_SLICE_NS)
            .then(|| Duration::from_secs_f64(seconds))
    }

    /// Starts a new time slice after yielding.
    pub fn end_turn(&mut self) {
        self.time_slice_ns = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_one_second_burst_then_the_stricter_rate() {
        let (start, mut limiter) = (cairn_host::clock::now(), RateLimiter::default());
        let limits = Tenant { ops: 100, cpu_ms: 10, ..Tenant::new(0) };
        let seconds = Duration::from_secs;
        limiter.take(100, 0);
        assert_eq!(limiter.wait(start, &limits), None);
        limiter.take(200, 0);
        assert_eq!(limiter.wait(start, &limits), Some(seconds(2)));
        limiter.take(0, 60_000_000);
        assert_eq!(limiter.wait(start + seconds(1), &limits), Some(seconds(4)));
        assert_eq!(limiter.wait(start + seconds(60), &limits), Some(Duration::ZERO));
        limiter.end_turn();
        limiter.take(200, 0);
        assert_eq!(
            limiter.wait(start + seconds(60), &limits),
            Some(seconds(1)),
            "idle time is not saved up"
        );
        assert_eq!(limiter.wait(start + seconds(60), &Tenant::new(0)), None);
    }
}
