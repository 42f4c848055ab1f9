//! Limits the run time and reply size of discardable work: reads and speculative writes.
//!
//! Long loops [`burn`] fuel. When it runs out, the caller's clock is checked, and work past its
//! deadline is aborted by unwinding to [`within`]. Nothing is aborted outside that call, so
//! applying a log entry always runs to completion.
//!
//! Independently, [`with_memory`] and [`with_growing_memory`] abort work before it allocates more
//! than its caller can provide.
//!
//! Intermediate code may catch the unwind like a panic. The work is still reported as aborted.

use std::cell::{Cell, RefCell};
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

/// The memory that work may use without asking.
#[derive(Clone, Copy)]
struct Memory {
    /// The capacity of its reply buffer.
    reply_bytes: usize,
    /// Its other memory, such as query rows.
    other_bytes: usize,
    can_grow: bool,
    /// The total that it was denied, or 0.
    denied_bytes: usize,
}

impl Memory {
    const fn fixed(reply_bytes: usize, other_bytes: usize) -> Memory {
        Memory { reply_bytes, other_bytes, can_grow: false, denied_bytes: 0 }
    }
}

/// Tries to raise the work's memory to a total, in bytes.
pub type Grow = Box<dyn Fn(usize) -> bool>;

thread_local! {
    static MEMORY: Cell<Memory> = const { Cell::new(Memory::fixed(usize::MAX, usize::MAX)) };
    static GROW: RefCell<Option<Grow>> = const { RefCell::new(None) };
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

/// Runs `work`, whose reply buffer may grow to `reply_bytes` and which may
/// [need](need_memory) `other_bytes`.
///
/// # Errors
/// The work was aborted, and needs at least this many bytes.
#[inline]
pub fn with_memory<T>(
    reply_bytes: usize,
    other_bytes: usize,
    work: impl FnOnce() -> T,
) -> Result<T, usize> {
    run_in(Memory::fixed(reply_bytes, other_bytes), work)
}

/// Runs `work`, which calls `grow` before it uses more than a few pages.
///
/// # Errors
/// As [`with_memory`].
pub fn with_growing_memory<T>(grow: Grow, work: impl FnOnce() -> T) -> Result<T, usize> {
    const FREE_BYTES: usize = 16 << 10;
    let outer = GROW.replace(Some(grow));
    let memory = Memory { can_grow: true, ..Memory::fixed(FREE_BYTES, FREE_BYTES) };
    let ended = catch_unwind(AssertUnwindSafe(|| run_in(memory, work)));
    GROW.set(outer);
    ended.unwrap_or_else(|panic| resume_unwind(panic))
}

#[inline]
fn run_in<T>(memory: Memory, work: impl FnOnce() -> T) -> Result<T, usize> {
    let outer = MEMORY.replace(memory);
    let ended = catch_unwind(AssertUnwindSafe(work));
    match MEMORY.replace(outer).denied_bytes {
        0 => Ok(ended.unwrap_or_else(|panic| resume_unwind(panic))),
        denied_bytes => Err(denied_bytes),
    }
}

/// Call before the work's memory, other than its reply, grows to `bytes`. Unwinds if it may not.
#[inline]
pub fn need_memory(bytes: usize) {
    let Memory { reply_bytes, other_bytes, .. } = MEMORY.get();
    if bytes > other_bytes {
        let other_bytes = acquire(reply_bytes, bytes, bytes.saturating_add(bytes / 4));
        MEMORY.set(Memory { other_bytes, ..MEMORY.get() });
    }
}

/// Returns the capacity for a reply buffer that must grow to `len_bytes`, at most `wanted_bytes`.
/// Unwinds if it may not grow.
pub(crate) fn reply_capacity(len_bytes: usize, wanted_bytes: usize) -> usize {
    if len_bytes > bytes_left() {
        abort_work(LimitExceeded::Bytes);
    }
    let (memory, wanted_bytes) = (MEMORY.get(), wanted_bytes.min(bytes_left()));
    if len_bytes > memory.reply_bytes {
        let reply_bytes = acquire(memory.other_bytes, len_bytes, wanted_bytes);
        MEMORY.set(Memory { reply_bytes, ..memory });
    }
    wanted_bytes.min(MEMORY.get().reply_bytes)
}

/// Acquires `wanted_bytes` beside `kept_bytes`, or else little more than `needed_bytes`.
#[cold]
fn acquire(kept_bytes: usize, needed_bytes: usize, wanted_bytes: usize) -> usize {
    let (memory, least_bytes) = (MEMORY.get(), needed_bytes.saturating_add(needed_bytes / 64));
    let total = |bytes: usize| kept_bytes.saturating_add(bytes).min(isize::MAX as usize / 4);
    let grow = |bytes: &usize| GROW.with_borrow(|grow| grow.iter().any(|it| it(total(*bytes))));
    [wanted_bytes, least_bytes].into_iter().filter(|_| memory.can_grow).find(grow).unwrap_or_else(
        || {
            MEMORY.set(Memory { denied_bytes: total(least_bytes), ..memory });
            resume_unwind(Box::new(LimitExceeded::Bytes))
        },
    )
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

/// Aborts the work if a buffer of this size would exceed the limit, or the available memory.
#[inline]
pub fn check_size(bytes: usize) {
    if bytes > bytes_left() {
        abort_work(LimitExceeded::Bytes);
    }
    need_memory(bytes);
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
    fn a_reply_and_other_memory_are_acquired_together_before_they_are_allocated() {
        let mut out = Vec::new();
        let mut work = |other_bytes| {
            out = Vec::new();
            with_growing_memory(Box::new(|total_bytes| total_bytes <= 1 << 20), || {
                need_memory(other_bytes);
                (0..900).for_each(|_| Writer::new(&mut out, Proto::Resp2).bulk(&[0; 1000]));
            })
        };
        assert_eq!(work(1000), Ok(()));
        assert!(work(400_000).is_err_and(|needed_bytes| needed_bytes > 1 << 20));
        assert!(out.capacity() + 400_000 <= 1 << 20);
        assert!(with_memory(0, 9, || catch_unwind(|| need_memory(10)).is_err()).is_err());
        need_memory(usize::MAX);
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
