//! Limits the run time and reply size of discardable work: reads and speculative writes.
//!
//! Long loops [`burn`] fuel. When it runs out, the caller's clock is checked, and work past its
//! deadline is aborted by unwinding to [`within`]. Nothing is aborted outside that call, so
//! applying a log entry always runs to completion.
//!
//! Intermediate code may catch the unwind like a panic. [`within`] still reports the work as
//! aborted.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Bytes copied or compared per step of fuel.
const BYTES_PER_STEP: usize = 64;
/// The shortest time that a step is expected to take.
const STEP_NANOS_MIN: u64 = 10;

/// The time and size limits of a unit of work.
#[derive(Clone, Copy, Debug)]
pub struct FuelLimits {
    /// Steps between clock checks. A step takes tens of nanoseconds.
    pub steps: isize,
    /// Reads the clock, in nanoseconds.
    pub now: fn() -> u64,
    /// The deadline, on that clock.
    pub deadline: u64,
    /// Maximum size of a reply buffer, in bytes.
    pub bytes: usize,
}

impl FuelLimits {
    /// No limits.
    pub const NONE: FuelLimits =
        FuelLimits { steps: isize::MAX, now: || 0, deadline: u64::MAX, bytes: usize::MAX };
}

/// The limit that aborted the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitExceeded {
    /// The deadline passed.
    Time,
    /// The reply grew too large.
    Bytes,
}

thread_local! {
    static STEPS_LEFT: Cell<isize> = const { Cell::new(isize::MAX) };
    static BOUND: Cell<FuelLimits> = const { Cell::new(FuelLimits::NONE) };
    static CUT_OFF: Cell<Option<LimitExceeded>> = const { Cell::new(None) };
}

/// Runs `work` under `bound`, which replaces any enclosing limits.
///
/// # Errors
/// The work was aborted, possibly in the middle of a mutation.
pub fn within<T>(bound: FuelLimits, work: impl FnOnce() -> T) -> Result<T, LimitExceeded> {
    let outer = (STEPS_LEFT.replace(bound.steps), BOUND.replace(bound), CUT_OFF.take());
    let ended = catch_unwind(AssertUnwindSafe(work));
    STEPS_LEFT.set(outer.0);
    BOUND.set(outer.1);
    match CUT_OFF.replace(outer.2) {
        Some(cut_off) => Err(cut_off),
        None => Ok(ended.unwrap_or_else(|panic| resume_unwind(panic))),
    }
}

/// Runs part of the work without unwinding through the caller.
///
/// # Errors
/// The work was aborted, in this part or earlier.
#[inline]
pub fn catch<T>(part: impl FnOnce() -> T) -> Result<T, LimitExceeded> {
    let ended = catch_unwind(AssertUnwindSafe(part));
    CUT_OFF.get().map_or_else(|| Ok(ended.unwrap_or_else(|panic| resume_unwind(panic))), Err)
}

/// Whether this thread's work has a deadline.
#[must_use]
pub fn has_deadline() -> bool {
    BOUND.get().deadline < u64::MAX
}

/// Whether this thread's work has any limit.
#[must_use]
pub fn is_bounded() -> bool {
    has_deadline() || bytes_left() < usize::MAX
}

/// Consumes `steps` of fuel. Unwinds if the work is aborted.
#[inline]
pub fn burn(steps: usize) {
    let left = STEPS_LEFT.get().wrapping_sub_unsigned(steps);
    STEPS_LEFT.set(left);
    if left < 0 {
        refuel();
    }
}

/// Consumes the fuel for one pass over `bytes` bytes.
#[inline]
pub fn burn_bytes(bytes: usize) {
    burn(1 + bytes / BYTES_PER_STEP);
}

/// Call before `steps` that cannot be interrupted. Aborts the work if they would pass its deadline.
#[inline]
pub fn check_ahead(steps: usize) {
    let is_long = steps > BOUND.get().steps.unsigned_abs();
    if is_long && (steps as u64).saturating_mul(STEP_NANOS_MIN) > time_left() {
        abort_work(LimitExceeded::Time);
    }
}

#[cold]
#[inline(never)]
fn refuel() {
    match check() {
        Ok(()) => STEPS_LEFT.set(BOUND.get().steps),
        Err(why) => abort_work(why),
    }
}

/// Checks the deadline now, without unwinding.
///
/// # Errors
/// The caller must abort the work.
pub fn check() -> Result<(), LimitExceeded> {
    let FuelLimits { now, deadline, .. } = BOUND.get();
    let cut_off = CUT_OFF.get().or_else(|| (now() >= deadline).then_some(LimitExceeded::Time));
    CUT_OFF.set(cut_off);
    cut_off.map_or(Ok(()), Err)
}

/// Brings the deadline forward, if there is one.
pub fn shorten_deadline(by: u64) {
    if has_deadline() {
        BOUND.set(FuelLimits { deadline: BOUND.get().deadline.saturating_sub(by), ..BOUND.get() });
    }
}

/// Returns the time until the deadline, or `u64::MAX` if there is none.
#[must_use]
pub fn time_left() -> u64 {
    let FuelLimits { now, deadline, .. } = BOUND.get();
    if has_deadline() { deadline.saturating_sub(now()) } else { u64::MAX }
}

/// Returns the maximum size of a buffer, in bytes.
#[must_use]
#[inline]
pub fn bytes_left() -> usize {
    BOUND.get().bytes
}

/// Aborts the work if a buffer of this size would exceed the limit.
#[inline]
pub fn check_size(bytes: usize) {
    if bytes > bytes_left() {
        abort_work(LimitExceeded::Bytes);
    }
}

/// Deducts `bytes` from the remaining size limit, aborting the work if they exceed it. Used for
/// replies that must still count after their buffer is cleared.
pub fn charge_bytes(bytes: usize) {
    check_size(bytes);
    if bytes_left() < usize::MAX {
        BOUND.set(FuelLimits { bytes: bytes_left() - bytes, ..BOUND.get() });
    }
}

#[cold]
fn abort_work(why: LimitExceeded) -> ! {
    CUT_OFF.set(CUT_OFF.get().or(Some(why)));
    STEPS_LEFT.set(0);
    // Unlike a panic, this does not run the panic hook, so nothing is logged.
    resume_unwind(Box::new(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Proto, Writer};

    const LATE: FuelLimits = FuelLimits { steps: 10, deadline: 0, ..FuelLimits::NONE };

    #[test]
    fn late_work_aborts_at_the_next_check_even_if_it_catches_the_unwind() {
        assert_eq!(within(LATE, || burn(10)), Ok(()));
        assert_eq!(within(LATE, || burn(11)), Err(LimitExceeded::Time));
        assert_eq!(within(LATE, || catch_unwind(|| burn(11)).is_err()), Err(LimitExceeded::Time));
        assert_eq!(within(LATE, || within(FuelLimits::NONE, || burn(99))), Ok(Ok(())));
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn work_that_cannot_be_interrupted_starts_only_if_it_can_finish() {
        let limits = FuelLimits { deadline: 1000, ..LATE };
        assert_eq!(within(limits, || check_ahead(100)), Ok(()));
        assert_eq!(within(limits, || check_ahead(101)), Err(LimitExceeded::Time));
        check_ahead(usize::MAX);
    }

    #[test]
    fn a_reply_never_takes_more_than_its_bound() {
        let mut out = Vec::new();
        let write = || (0..100).for_each(|_| Writer::new(&mut out, Proto::Resp2).bulk(&[0; 100]));
        assert_eq!(
            within(FuelLimits { bytes: 1500, ..FuelLimits::NONE }, write),
            Err(LimitExceeded::Bytes)
        );
        assert!(out.len() > 1300 && out.capacity() <= 1500);
    }
}
