//! The record of one key's use, and its meaning under each policy.

/// Milliseconds are kept modulo 2^34 (198 days); Redis keeps seconds for 194.
const TIME_BITS: u32 = 34;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;
/// Bits of a mark.
pub(super) const MARK_BITS: u32 = TIME_BITS + u8::BITS;
/// A use that seems to lie farther back is one in the future, by the clock of another node.
pub(super) const IDLE_MS_MAX: u64 = TIME_MASK - (TIME_MASK >> 4);
/// Uses that LFU credits a new key with, so that it is not the first to be evicted.
pub(super) const USES_INITIAL: u8 = 5;
/// How hard the logarithmic counter is to raise (Redis's `lfu-log-factor`).
const USES_LOG_FACTOR: u32 = 10;
/// The counter falls by one in this time (Redis's `lfu-decay-time`).
const DECAY_MS: u64 = 60_000;
/// Uses that LRFU counts. A key that was popular once stays 22 times as long as a new one, at most.
const BLENDED_USES_MAX: u8 = 15;

/// How fast a key ages under LRFU, by its uses. Each further use lets it stay as long as one and a half new keys.
const AGEING: [u64; BLENDED_USES_MAX as usize + 1] = {
    let (mut ageing, mut uses) = ([0; _], 1);
    while uses < ageing.len() {
        ageing[uses] = 2048 / (3 * uses as u64 - 1);
        uses += 1;
    }
    ageing
};

/// The measure of the operator's eviction policy, and so the figure that `OBJECT` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecencyPolicy {
    /// The time of the last use: every policy but these others.
    LastUse = 0,
    /// LFU: a decaying logarithmic counter of uses.
    Frequency = 1,
    /// LRFU: the time of the last use, weighed by the number of uses.
    Blend = 2,
    /// LRM: the time of the last write. Reads do not count.
    LastWrite = 3,
}

/// The time of a key's last use, above a counter of its uses that is never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark(pub(super) u64);

impl Mark {
    #[inline]
    pub(super) fn new(used_ms: u64, uses: u8) -> Mark {
        Mark((used_ms & TIME_MASK) << u8::BITS | u64::from(uses.max(1)))
    }

    /// That of a first use.
    #[inline]
    pub(super) fn first(policy: RecencyPolicy, now_ms: u64) -> Mark {
        Mark::new(now_ms, if policy == RecencyPolicy::Blend { 1 } else { USES_INITIAL })
    }

    /// The same after another use. `hash` is the key's.
    #[inline]
    pub(super) fn used(self, policy: RecencyPolicy, hash: u64, now_ms: u64) -> Mark {
        let uses = match policy {
            RecencyPolicy::LastUse | RecencyPolicy::LastWrite => self.frequency(now_ms),
            RecencyPolicy::Frequency => raised(self.frequency(now_ms), hash ^ now_ms ^ self.0),
            // A command that reads its key and writes it has used it once.
            RecencyPolicy::Blend if self.idle_ms(now_ms) == 0 => self.uses(),
            RecencyPolicy::Blend => self.uses().saturating_add(1).min(BLENDED_USES_MAX),
        };
        Mark::new(now_ms, uses)
    }

    /// The later use and the greater count of two marks of one key.
    pub(super) fn joined(self, other: Mark, now_ms: u64) -> Mark {
        let idle_ms = self.idle_ms(now_ms).min(other.idle_ms(now_ms));
        Mark::new(now_ms.wrapping_sub(idle_ms), self.uses().max(other.uses()))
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

    /// LFU's counter, decayed.
    #[inline]
    pub(super) fn frequency(self, now_ms: u64) -> u8 {
        self.uses().saturating_sub(u8::try_from(self.idle_ms(now_ms) / DECAY_MS).unwrap_or(u8::MAX))
    }

    /// The higher this is, the sooner the key goes.
    #[inline]
    pub(super) fn coldness(self, policy: RecencyPolicy, now_ms: u64) -> u64 {
        let idle_ms = self.idle_ms(now_ms);
        match policy {
            RecencyPolicy::LastUse | RecencyPolicy::LastWrite => idle_ms,
            RecencyPolicy::Frequency => u64::from(!self.frequency(now_ms)) << TIME_BITS | idle_ms,
            RecencyPolicy::Blend => {
                (idle_ms + 1) * AGEING[self.uses().min(BLENDED_USES_MAX) as usize]
            }
        }
    }
}

/// Raises the counter with a probability that falls as it grows; `noise` decides.
fn raised(uses: u8, noise: u64) -> u8 {
    let mixed = noise.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let odds = u32::from(uses.saturating_sub(USES_INITIAL)) * USES_LOG_FACTOR + 1;
    if ((mixed >> 33) as u32).is_multiple_of(odds) { uses.saturating_add(1) } else { uses }
}
