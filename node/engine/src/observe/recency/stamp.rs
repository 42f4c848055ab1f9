//! One key's access stamp and its meaning under each policy.

/// Width of the millisecond timestamp, which wraps after 198 days. Redis's counts seconds and wraps
/// after 194.
const TIME_BITS: u32 = 34;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;
/// Width of a stamp.
pub(super) const STAMP_BITS: u32 = TIME_BITS + u8::BITS;
/// Maximum idle time. A larger value means that the timestamp is in the future, because it came
/// from another node's clock.
pub(super) const IDLE_MS_MAX: u64 = TIME_MASK - (TIME_MASK >> 4);
/// A new key's LFU counter, so that it is not evicted first.
pub(super) const USES_INITIAL: u8 = 5;
/// Controls how slowly the logarithmic counter grows (Redis's `lfu-log-factor`).
const USES_LOG_FACTOR: u32 = 10;
/// Idle time per decrement of the counter (Redis's `lfu-decay-time`).
const DECAY_MS: u64 = 60_000;
/// Cap on LRFU's counter. A once-popular key stays at most 22 times as long as a new one.
const BLENDED_USES_MAX: u8 = 15;

/// LRFU ageing rate by access count. Each extra access adds 1.5 times a new key's lifetime.
const AGEING: [u64; BLENDED_USES_MAX as usize + 1] = {
    let (mut ageing, mut uses) = ([0; _], 1);
    while uses < ageing.len() {
        ageing[uses] = 2048 / (3 * uses as u64 - 1);
        uses += 1;
    }
    ageing
};

/// The metric that the eviction policy tracks and `OBJECT` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecencyPolicy {
    /// The last access time, for all policies not listed below.
    LastUse = 0,
    /// LFU: a decaying logarithmic counter of uses.
    Frequency = 1,
    /// LRFU: the last access time, weighted by the access count.
    Lrfu = 2,
    /// LRM: the time of the last write. Reads do not count.
    LastWrite = 3,
}

/// A key's last access time (high bits) and its nonzero access counter (low byte).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AccessStamp(pub(super) u64);

impl AccessStamp {
    #[inline]
    pub(super) fn new(used_ms: u64, uses: u8) -> AccessStamp {
        AccessStamp((used_ms & TIME_MASK) << u8::BITS | u64::from(uses.max(1)))
    }

    /// Returns the stamp of a first access.
    #[inline]
    pub(super) fn first(policy: RecencyPolicy, now_ms: u64) -> AccessStamp {
        AccessStamp::new(now_ms, if policy == RecencyPolicy::Lrfu { 1 } else { USES_INITIAL })
    }

    /// Returns the stamp after another access to the key with `hash`.
    #[inline]
    pub(super) fn used(self, policy: RecencyPolicy, hash: u64, now_ms: u64) -> AccessStamp {
        let uses = match policy {
            RecencyPolicy::LastUse | RecencyPolicy::LastWrite => self.frequency(now_ms),
            RecencyPolicy::Frequency => raised(self.frequency(now_ms), hash ^ now_ms ^ self.0),
            // A read-modify-write counts as one access.
            RecencyPolicy::Lrfu if self.idle_ms(now_ms) == 0 => self.uses(),
            RecencyPolicy::Lrfu => self.uses().saturating_add(1).min(BLENDED_USES_MAX),
        };
        AccessStamp::new(now_ms, uses)
    }

    /// Merges two stamps of a key, keeping the later time and the greater count.
    pub(super) fn joined(self, other: AccessStamp, now_ms: u64) -> AccessStamp {
        let idle_ms = self.idle_ms(now_ms).min(other.idle_ms(now_ms));
        AccessStamp::new(now_ms.wrapping_sub(idle_ms), self.uses().max(other.uses()))
    }

    #[inline]
    pub(super) fn uses(self) -> u8 {
        self.0 as u8
    }

    #[inline]
    pub(super) fn idle_ms(self, now_ms: u64) -> u64 {
        let idle_ms = now_ms.wrapping_sub(self.0 >> u8::BITS) & TIME_MASK;
        if idle_ms > IDLE_MS_MAX { 0 } else { idle_ms }
    }

    /// Returns the LFU counter, after decay.
    #[inline]
    pub(super) fn frequency(self, now_ms: u64) -> u8 {
        self.uses().saturating_sub(u8::try_from(self.idle_ms(now_ms) / DECAY_MS).unwrap_or(u8::MAX))
    }

    /// Returns the eviction score; higher is evicted first.
    #[inline]
    pub(super) fn coldness(self, policy: RecencyPolicy, now_ms: u64) -> u64 {
        let idle_ms = self.idle_ms(now_ms);
        match policy {
            RecencyPolicy::LastUse | RecencyPolicy::LastWrite => idle_ms,
            RecencyPolicy::Frequency => u64::from(!self.frequency(now_ms)) << TIME_BITS | idle_ms,
            RecencyPolicy::Lrfu => {
                (idle_ms + 1) * AGEING[self.uses().min(BLENDED_USES_MAX) as usize]
            }
        }
    }
}

/// Increments the counter with a probability that falls as it grows. `noise` supplies the
/// randomness.
fn raised(uses: u8, noise: u64) -> u8 {
    let mixed = noise.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let odds = u32::from(uses.saturating_sub(USES_INITIAL)) * USES_LOG_FACTOR + 1;
    if ((mixed >> 33) as u32).is_multiple_of(odds) { uses.saturating_add(1) } else { uses }
}
