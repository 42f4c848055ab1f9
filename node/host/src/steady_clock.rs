//! A monotonic clock that includes VM pauses.
//!
//! When a host pauses a virtual machine, the guest's clocks may stop too, so a lease that has
//! expired for other nodes still looks valid. The TSC keeps counting unless the host adjusts it.
//! Each clock reading is therefore compared with the TSC, and any missing time is added from then
//! on.
//!
//! The TSC's rate is calibrated against the clock, and recalibrated when it changes, for example
//! after a live migration.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// Resynchronize after this much drift between clock and TSC, and at least every
/// [`RESYNC_INTERVAL_NS`].
const MAX_DRIFT_NS: u64 = 1_000_000;
const RESYNC_INTERVAL_NS: u64 = 1_000_000_000;
/// Minimum duration of a calibration.
const MIN_CALIBRATION_NS: u64 = 50_000_000;
/// A sample (clock, TSC, clock) that takes longer than this is considered interrupted.
const MAX_SAMPLE_NS: u64 = 20_000;

/// The machine's clock, corrected by the TSC.
#[derive(Debug)]
pub struct SteadyClock {
    /// Nanoseconds per tick, times 2^32; 0 until calibrated.
    rate: AtomicU64,
    /// The TSC's offset from the clock at the last resync, in nanoseconds.
    ahead: AtomicU64,
    /// Clock time of the last resync.
    synced_at: AtomicU64,
    /// Total pause time that the clock has missed, in nanoseconds.
    paused_ns: AtomicU64,
    measured: Mutex<Calibration>,
}

/// State of the TSC calibration.
#[derive(Debug)]
struct Calibration {
    /// Clock and TSC at the start of the current measurement.
    from: Option<(u64, u64)>,
    /// The previous measurement. A rate is accepted only when two agree, since one may span a
    /// pause.
    rate: u64,
}

fn nanos(ticks: u64, rate: u64) -> u64 {
    ((u128::from(ticks) * u128::from(rate)) >> 32) as u64
}

/// Whether two rates are equal, allowing for clock slewing.
fn is_same(one: u64, other: u64) -> bool {
    one.abs_diff(other) <= one >> 10
}

impl Default for SteadyClock {
    fn default() -> SteadyClock {
        SteadyClock::new()
    }
}

impl SteadyClock {
    /// Creates an uncalibrated clock.
    pub const fn new() -> SteadyClock {
        SteadyClock {
            rate: AtomicU64::new(0),
            ahead: AtomicU64::new(0),
            synced_at: AtomicU64::new(0),
            paused_ns: AtomicU64::new(0),
            measured: Mutex::new(Calibration { from: None, rate: 0 }),
        }
    }

    /// Returns `clock` in nanoseconds, plus all pauses that it has missed since the first call.
    #[inline]
    pub fn now(&self, clock: impl Fn() -> u64, ticks: impl Fn() -> u64) -> u64 {
        // Read the clock before the TSC. Preemption between the two reads then only causes a
        // harmless resync.
        let (at, counted) = (clock(), ticks());
        let (rate, known) = (self.rate.load(Ordering::Acquire), self.ahead.load(Ordering::Acquire));
        let ahead = nanos(counted, rate).wrapping_sub(at);
        let is_within_drift =
            ahead.wrapping_sub(known).wrapping_add(MAX_DRIFT_NS) <= 2 * MAX_DRIFT_NS;
        if rate != 0
            && is_within_drift
            && at.wrapping_sub(self.synced_at.load(Ordering::Relaxed)) < RESYNC_INTERVAL_NS
        {
            // `paused_ns` is stored before `ahead`, so it is up to date.
            return at + self.paused_ns.load(Ordering::Relaxed);
        }
        self.resync(clock, ticks)
    }

    #[cold]
    fn resync(&self, clock: impl Fn() -> u64, ticks: impl Fn() -> u64) -> u64 {
        const TRIES: u32 = 8;
        let mut measured = self.measured.lock();
        let sample = || {
            let (before, counted) = (clock(), ticks());
            (before, counted, clock().saturating_sub(before))
        };
        let is_precise = |(_, _, took): &(u64, u64, u64)| *took <= MAX_SAMPLE_NS;
        let (at, counted, took) =
            (1..TRIES).map(|_| sample()).find(is_precise).unwrap_or_else(sample);
        let rate = self.rate.load(Ordering::Relaxed);
        if rate != 0 {
            let ahead = nanos(counted, rate).wrapping_sub(at);
            let more = ahead.wrapping_sub(self.ahead.load(Ordering::Relaxed)).cast_signed();
            let since = at.saturating_sub(self.synced_at.load(Ordering::Relaxed));
            // The gap must exceed both normal drift and the sampling error.
            if more > (since >> 9).saturating_add(2 * took.max(MAX_SAMPLE_NS)).cast_signed() {
                self.paused_ns.fetch_add(more.cast_unsigned(), Ordering::Relaxed);
            }
            self.ahead.store(ahead, Ordering::Release);
        }
        self.synced_at.store(at, Ordering::Relaxed);
        self.measure(&mut measured, (at, counted));
        at + self.paused_ns.load(Ordering::Relaxed)
    }

    fn measure(&self, measured: &mut Calibration, (at, counted): (u64, u64)) {
        let (since, from) = *measured.from.get_or_insert((at, counted));
        if at.saturating_sub(since) < MIN_CALIBRATION_NS {
            return;
        }
        let ticks = counted.saturating_sub(from).max(1);
        let rate = (u128::from(at - since) << 32) / u128::from(ticks);
        let rate = u64::try_from(rate).unwrap_or(u64::MAX);
        if is_same(rate, measured.rate) && !is_same(rate, self.rate.load(Ordering::Relaxed)) {
            self.ahead.store(nanos(counted, rate).wrapping_sub(at), Ordering::Release);
            self.rate.store(rate, Ordering::Release);
        }
        *measured = Calibration { from: Some((at, counted)), rate };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MS: u64 = 1_000_000;

    /// A simulated machine whose CPU counter advances `speed` ticks per microsecond.
    struct Machine {
        steady: SteadyClock,
        clock: Cell<u64>,
        ticks: Cell<u64>,
        speed: Cell<u64>,
    }

    impl Machine {
        fn new() -> Machine {
            let (clock, ticks) = (Cell::new(9_000 * MS), Cell::new(77));
            let machine =
                Machine { steady: SteadyClock::default(), clock, ticks, speed: Cell::new(2_900) };
            machine.run(300);
            machine
        }

        fn count(&self, ms: u64) {
            self.ticks.set(self.ticks.get() + ms * MS / 1000 * self.speed.get());
        }

        /// Advances time, reading the clock every millisecond.
        fn run(&self, ms: u64) {
            for _ in 0..ms {
                self.clock.set(self.clock.get() + MS);
                self.count(1);
                self.now();
            }
        }

        fn now(&self) -> u64 {
            self.steady.now(|| self.clock.get(), || self.ticks.get())
        }
    }

    // Promise: reference/guarantees.md#reads
    #[test]
    fn time_advances_across_a_vm_pause() {
        let machine = Machine::new();
        assert_eq!(machine.now(), machine.clock.get());
        let before = machine.now();
        machine.count(700);
        let paused_ns = machine.now() - before;
        assert!(paused_ns.abs_diff(700 * MS) < MS, "{paused_ns}");
        // The pause is added only once.
        assert_eq!(machine.now() - before, paused_ns);
        machine.run(5_000);
        assert_eq!(machine.now() - before, paused_ns + 5_000 * MS);
    }

    #[test]
    fn nothing_is_added_to_a_clock_that_counted_the_pause_itself() {
        let machine = Machine::new();
        machine.clock.set(machine.clock.get() + 700 * MS);
        machine.count(700);
        assert_eq!(machine.now(), machine.clock.get());
        // Suspended, with the TSC stopped.
        machine.clock.set(machine.clock.get() + 900_000 * MS);
        assert_eq!(machine.now(), machine.clock.get());
        machine.ticks.set(5);
        machine.run(10);
        assert_eq!(machine.now(), machine.clock.get());
    }

    #[test]
    fn an_interrupted_sample_is_not_mistaken_for_a_pause() {
        let machine = Machine::new();
        let late = || {
            machine.clock.set(machine.clock.get() + 5 * MS);
            machine.count(5);
            machine.ticks.get()
        };
        machine.steady.now(|| machine.clock.get(), late);
        assert_eq!(machine.now(), machine.clock.get());
    }

    #[test]
    fn recalibrates_when_the_tsc_rate_changes() {
        let machine = Machine::new();
        machine.speed.set(3_700);
        machine.run(300);
        let (ahead, before) = (machine.now() - machine.clock.get(), machine.now());
        assert!(ahead < 100 * MS, "{ahead}");
        machine.run(1_000);
        assert_eq!(machine.now() - before, 1_000 * MS);
        machine.count(400);
        let paused_ns = machine.now() - before - 1_000 * MS;
        assert!(paused_ns.abs_diff(400 * MS) < MS, "{paused_ns}");
    }
}
