//! The node's clocks. Nothing else reads them, so that a test or a simulator can find every use.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::steady_clock::SteadyClock;

/// Wall-clock milliseconds since the Unix epoch; 0 if the clock is before 1970.
pub fn wall_ms() -> u64 {
    millis(since_epoch())
}

/// Microseconds since the Unix epoch, for `TIME` and INFO's `server_time_usec`.
pub fn wall_us() -> u64 {
    u64::try_from(since_epoch().as_micros()).unwrap_or(u64::MAX)
}

/// The monotonic clock, for durations only.
pub fn now() -> Instant {
    Instant::now()
}

/// Nanoseconds since boot, including suspend time and, where the TSC reveals them, VM pauses. Used
/// for leases and election timers, which must not stall while other machines' clocks advance.
pub fn boot_nanos() -> u64 {
    static STEADY: SteadyClock = SteadyClock::new();
    match *HAS_STABLE_TSC {
        true => STEADY.now(machine_nanos, || cairn_store::ticks().unwrap_or_default()),
        false => machine_nanos(),
    }
}

/// Milliseconds since boot, without the TSC correction.
pub fn uptime_ms() -> u64 {
    machine_nanos() / 1_000_000
}

/// Whether the kernel offers the TSC as a clock source, meaning it has a constant rate and is
/// synchronized across cores.
static HAS_STABLE_TSC: LazyLock<bool> = LazyLock::new(|| {
    const TRUSTED: &str = "/sys/devices/system/clocksource/clocksource0/available_clocksource";
    let trusted = std::fs::read_to_string(TRUSTED).unwrap_or_default();
    cairn_store::ticks().is_some() && trusted.split_ascii_whitespace().any(|name| name == "tsc")
});

fn machine_nanos() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    // Neither field is ever negative.
    let part = |value: i64| u64::try_from(value).unwrap_or_default();
    part(time.tv_sec).saturating_mul(1_000_000_000).saturating_add(part(time.tv_nsec))
}

/// Returns the time until the next multiple of `interval` since boot. Periodic tasks that sleep this
/// long wake their thread once for all shards.
pub fn until_tick(interval: Duration) -> Duration {
    let interval_nanos = (interval.as_nanos() as u64).max(1);
    Duration::from_nanos(interval_nanos - machine_nanos() % interval_nanos)
}

/// Nanoseconds since `start`, saturating.
pub fn nanos_since(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Converts a duration to milliseconds, saturating.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[allow(clippy::disallowed_methods)] // The one place that reads the wall clock.
fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_clock_is_monotonic_and_does_not_drift() {
        let (start, steady) = (machine_nanos(), boot_nanos());
        let mut last = steady;
        while machine_nanos() - start < 150_000_000 {
            let now = boot_nanos();
            assert!(now >= last);
            last = now;
        }
        let (machine, steady) = (machine_nanos() - start, boot_nanos() - steady);
        assert!(machine.abs_diff(steady) < 100_000_000, "{machine} ns, or {steady}");
    }

    #[test]
    fn wall_clocks_agree_and_are_after_2020() {
        let (ms, us) = (wall_ms(), wall_us());
        assert!(ms > 1_577_836_800_000, "the machine's clock stands at {ms} ms");
        assert!((us / 1000).abs_diff(ms) < 10_000);
    }
}
