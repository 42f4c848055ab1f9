//! The engine's write lock during apply. It is released between operations, so readers wait at most
//! about a millisecond, however large the entry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use cairn_engine::Engine;
use cairn_host::clock;
use cairn_host::metrics::{LockKind, ThreadMetrics as Stats};
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{Flags, Spec};
use parking_lot::RwLockWriteGuard;

/// Maximum hold time before yielding to readers.
const HOLD_NANOS: u64 = 1_000_000;
/// The hold time before yielding between two batches. Yielding after every batch would make the
/// threads contend constantly.
const BATCHES_NANOS: u64 = 100_000;
/// Cheap operations between two clock reads.
const OPS_PER_CLOCK_READ: u32 = 16;
/// An operation of this size no longer counts as cheap.
const SHORT_BYTES: usize = 4 << 10;

/// A write lock that yields periodically. While it is released the entry is partly applied: reads
/// are safe, since each operation is atomic, but no epoch may be sealed.
pub(crate) struct WriteGuard<'g> {
    engine: RwLockWriteGuard<'g, Engine>,
    half_applied: &'g AtomicBool,
    stats: &'g Stats,
    /// When the lock was taken.
    since: Instant,
    short: u32,
    /// Nanoseconds from earlier holds that [`WriteGuard::lap`] has not reported yet.
    before: u64,
    /// The start of the current lap within this lock hold.
    lap_start: Instant,
    /// The total duration of all laps so far.
    work_nanos: u64,
    /// Readers use a read snapshot, so the lock must not yield: they would see newer data and then
    /// older data again.
    pub has_read_snapshot: bool,
}

impl<'g> WriteGuard<'g> {
    /// Starts applying an entry under the write lock.
    pub fn begin(
        engine: RwLockWriteGuard<'g, Engine>,
        half_applied: &'g AtomicBool,
        stats: &'g Stats,
    ) -> WriteGuard<'g> {
        half_applied.store(true, Ordering::Relaxed);
        let since = clock::now();
        let (short, before, work_nanos) = (0, 0, 0);
        WriteGuard {
            engine,
            half_applied,
            stats,
            since,
            short,
            before,
            lap_start: since,
            work_nanos,
            has_read_snapshot: false,
        }
    }

    /// Returns the locked engine.
    pub fn engine(&mut self) -> &mut Engine {
        &mut self.engine
    }

    /// Call after each operation. Yields the lock if it has been held too long.
    #[inline]
    pub fn after_operation(&mut self, spec: &Spec, bytes: usize) {
        let is_short = bytes < SHORT_BYTES
            && (spec.flags.contains(Flags::FAST) || spec.space == Space::Values);
        self.short += 1;
        if is_short && self.short < OPS_PER_CLOCK_READ {
            return;
        }
        self.short = 0;
        let now = clock::now();
        if nanos(self.since, now) >= HOLD_NANOS {
            self.pause(now);
        }
    }

    /// Yields the lock between two batches if it has been held long enough. Call right after
    /// [`Self::lap`].
    pub fn yield_if_due(&mut self) {
        if nanos(self.since, self.lap_start) >= BATCHES_NANOS {
            self.pause(self.lap_start);
        }
    }

    fn pause(&mut self, now: Instant) {
        self.stats.record_lock_hold(LockKind::Write, nanos(self.since, now));
        self.before += nanos(self.lap_start, now);
        if !self.has_read_snapshot {
            RwLockWriteGuard::bump(&mut self.engine);
        }
        self.since = clock::now();
        self.lap_start = self.since;
    }

    /// Returns the nanoseconds of work since the previous lap, and starts a new one.
    pub fn lap(&mut self) -> u64 {
        let now = clock::now();
        let lap = self.before + nanos(self.lap_start, now);
        self.before = 0;
        self.lap_start = now;
        self.work_nanos += lap;
        lap
    }

    /// Releases the lock once the entry is fully applied, and returns the nanoseconds of work. Call
    /// right after [`Self::lap`].
    pub fn end(self) -> u64 {
        self.half_applied.store(false, Ordering::Relaxed);
        self.stats.record_lock_hold(LockKind::Write, nanos(self.since, self.lap_start));
        self.work_nanos
    }
}

fn nanos(from: Instant, to: Instant) -> u64 {
    u64::try_from(to.saturating_duration_since(from).as_nanos()).unwrap_or(u64::MAX)
}
