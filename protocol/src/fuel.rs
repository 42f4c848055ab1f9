//! Bounds the time and the reply of work that may be thrown away: a read, or a write on trial.
//!
//! Long loops [`burn`] fuel. When it is used up the caller's clock is asked, and late work is ended by unwinding to
//! [`within`]. Nothing is ever ended outside of that call, so an entry of the log always runs to its end.
//!
//! Code in between may catch the unwinding as it catches a panic. [`within`] reports the work as cut off all the same.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Copying or comparing so many bytes is one step.
const BYTES_A_STEP: usize = 64;

/// The limits of some work.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Steps between two looks at the clock. A step is some tens of nanoseconds.
    pub steps: isize,
    /// Reads the clock.
    pub now: fn() -> u64,
    /// The time by that clock from which the work is late.
    pub deadline: u64,
    /// The length to which a buffer of replies may grow.
    pub bytes: usize,
}

impl Bound {
    /// No limits.
    pub const NONE: Bound =
        Bound { steps: isize::MAX, now: || 0, deadline: u64::MAX, bytes: usize::MAX };
}

/// The limit at which work was cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutOff {
    /// Its deadline.
    Time,
    /// The length of its reply.
    Bytes,
}

thread_local! {
    static STEPS_LEFT: Cell<isize> = const { Cell::new(isize::MAX) };
    static BOUND: Cell<Bound> = const { Cell::new(Bound::NONE) };
    static CUT_OFF: Cell<Option<CutOff>> = const { Cell::new(None) };
}

/// Does `work` under `bound`, and under no outer one.
///
/// # Errors
/// It was cut off, perhaps in the middle of a change.
pub fn within<T>(bound: Bound, work: impl FnOnce() -> T) -> Result<T, CutOff> {
    let outer = (STEPS_LEFT.replace(bound.steps), BOUND.replace(bound), CUT_OFF.take());
    let ended = catch_unwind(AssertUnwindSafe(work));
    STEPS_LEFT.set(outer.0);
    BOUND.set(outer.1);
    match CUT_OFF.replace(outer.2) {
        Some(cut_off) => Err(cut_off),
        None => Ok(ended.unwrap_or_else(|panic| resume_unwind(panic))),
    }
}

/// Does a part of the work, for a caller that must not be unwound.
///
/// # Errors
/// The work was cut off, in this part or before.
#[inline]
pub fn catch<T>(part: impl FnOnce() -> T) -> Result<T, CutOff> {
    let ended = catch_unwind(AssertUnwindSafe(part));
    CUT_OFF.get().map_or_else(|| Ok(ended.unwrap_or_else(|panic| resume_unwind(panic))), Err)
}

/// Whether this thread's work has a deadline.
#[must_use]
pub fn has_deadline() -> bool {
    BOUND.get().deadline < u64::MAX
}

/// Whether it has any limit.
#[must_use]
pub fn is_bounded() -> bool {
    has_deadline() || bytes_left() < usize::MAX
}

/// Counts steps of the work, which may end here.
#[inline]
pub fn burn(steps: usize) {
    let left = STEPS_LEFT.get().wrapping_sub_unsigned(steps);
    STEPS_LEFT.set(left);
    if left < 0 {
        refuel();
    }
}

/// The same for one pass over so many bytes.
#[inline]
pub fn burn_bytes(bytes: usize) {
    burn(1 + bytes / BYTES_A_STEP);
}

#[cold]
#[inline(never)]
fn refuel() {
    match check() {
        Ok(()) => STEPS_LEFT.set(BOUND.get().steps),
        Err(why) => cut_off(why),
    }
}

/// Looks at the clock now.
///
/// # Errors
/// The caller has to end the work.
pub fn check() -> Result<(), CutOff> {
    let Bound { now, deadline, .. } = BOUND.get();
    let cut_off = CUT_OFF.get().or_else(|| (now() >= deadline).then_some(CutOff::Time));
    CUT_OFF.set(cut_off);
    cut_off.map_or(Ok(()), Err)
}

/// Brings the deadline forward, if there is one.
pub fn shorten(by: u64) {
    if has_deadline() {
        BOUND.set(Bound { deadline: BOUND.get().deadline.saturating_sub(by), ..BOUND.get() });
    }
}

/// The time until the deadline; `u64::MAX` without one.
#[must_use]
pub fn time_left() -> u64 {
    let Bound { now, deadline, .. } = BOUND.get();
    if has_deadline() { deadline.saturating_sub(now()) } else { u64::MAX }
}

/// The length to which a buffer may grow.
#[must_use]
#[inline]
pub fn bytes_left() -> usize {
    BOUND.get().bytes
}

/// Ends the work unless a buffer may have that length.
#[inline]
pub fn hold(bytes: usize) {
    if bytes > bytes_left() {
        cut_off(CutOff::Bytes);
    }
}

/// The same for a reply that counts on after its buffer is emptied.
pub fn keep(bytes: usize) {
    hold(bytes);
    if bytes_left() < usize::MAX {
        BOUND.set(Bound { bytes: bytes_left() - bytes, ..BOUND.get() });
    }
}

#[cold]
fn cut_off(why: CutOff) -> ! {
    CUT_OFF.set(CUT_OFF.get().or(Some(why)));
    STEPS_LEFT.set(0);
    // Unlike a panic this calls no hook, and so leaves nothing in the log.
    resume_unwind(Box::new(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Proto, Writer};

    const LATE: Bound = Bound { steps: 10, deadline: 0, ..Bound::NONE };

    #[test]
    fn late_work_ends_at_the_next_look_even_if_it_catches_that() {
        assert_eq!(within(LATE, || burn(10)), Ok(()));
        assert_eq!(within(LATE, || burn(11)), Err(CutOff::Time));
        assert_eq!(within(LATE, || catch_unwind(|| burn(11)).is_err()), Err(CutOff::Time));
        assert_eq!(within(LATE, || within(Bound::NONE, || burn(99))), Ok(Ok(())));
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn a_reply_never_takes_more_than_its_bound() {
        let mut out = Vec::new();
        let write = || (0..100).for_each(|_| Writer::new(&mut out, Proto::Resp2).bulk(&[0; 100]));
        assert_eq!(within(Bound { bytes: 1500, ..Bound::NONE }, write), Err(CutOff::Bytes));
        assert!(out.len() > 1300 && out.capacity() <= 1500);
    }
}
