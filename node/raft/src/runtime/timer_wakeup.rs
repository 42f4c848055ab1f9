//! Wakes the thread that fires the timers of one or more executors.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Instant;

/// The value of `until` while the timer thread looks for the earliest timer, so that any timer set
/// meanwhile signals the alarm.
const SCANNING: u64 = u64::MAX;

/// Wakes the timer thread before its planned wake-up time.
#[derive(Debug, Default)]
pub struct Alarm {
    /// The thread's planned wake-up time, on the executors' clock; 0 while it runs.
    until: AtomicU64,
    is_signaled: Mutex<bool>,
    wakeup: Condvar,
}

impl Alarm {
    /// Wakes the timer thread. If it is not waiting, its next wait returns immediately.
    pub fn signal(&self) {
        *self.is_signaled.lock() = true;
        self.wakeup.notify_one();
    }

    /// Wakes the timer thread if a new timer is due before its planned wake-up.
    pub(super) fn on_timer_set(&self, at: Instant) {
        if at.0 < self.until.load(Ordering::SeqCst) {
            self.signal();
        }
    }

    /// Ensures that the timer thread wakes by `at`. A running thread is signaled too, since it may
    /// already have checked for work.
    pub(super) fn ring_by(&self, at: Instant) {
        let until = self.until.load(Ordering::SeqCst);
        if until == 0 || at.0 < until {
            self.signal();
        }
    }

    /// Waits until the alarm is signaled, for a thread without executors.
    pub fn wait_for_signal(&self) {
        self.wakeup.wait_while(&mut self.is_signaled.lock(), |is| !std::mem::take(is));
    }

    /// Waits until the time returned by `next` or until the alarm is signaled, for at most
    /// `longest`.
    pub(super) fn wait(
        &self,
        now: impl Fn() -> Instant,
        next: impl FnOnce() -> Option<Instant>,
        longest: Duration,
    ) {
        // Any timer set after this store rings the alarm; `next` sees the earlier ones.
        self.until.store(SCANNING, Ordering::SeqCst);
        let latest = now() + longest;
        let until = next().map_or(latest, |at| at.min(latest));
        self.until.store(until.0, Ordering::SeqCst);
        let mut is_signaled = self.is_signaled.lock();
        let rest = until - now();
        if !*is_signaled && !rest.is_zero() {
            self.wakeup.wait_for(&mut is_signaled, rest);
        }
        *is_signaled = false;
        self.until.store(0, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lazy_wakeup_does_not_interrupt_a_shorter_wait() {
        let alarm = Alarm::default();
        let is_rung_by = |at, until| {
            alarm.until.store(until, Ordering::SeqCst);
            alarm.ring_by(Instant(at));
            std::mem::take(&mut *alarm.is_signaled.lock())
        };
        assert!(!is_rung_by(20, 10));
        assert!(is_rung_by(20, 30));
        assert!(is_rung_by(20, 0), "the thread may not have seen it");
        assert!(!is_rung_by(20, 20));
    }
}
