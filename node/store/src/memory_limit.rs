//! The replicated memory limit: how much content it admits, and how much storage the pool may use
//! for it.

use crate::layout::pool::SHARDED;
use crate::pool::Store;
use cairn_protocol::compat::Rule;

/// Fixed headroom above the limit, for partly filled slabs and for deletes in a full pool.
const HEADROOM_BYTES: u64 = 8 << 20;
/// Additional headroom is `limit / HEADROOM_DIVISOR`, for fragmentation and copy-on-write copies.
const HEADROOM_DIVISOR: u64 = 8;

/// Returns the pool capacity needed to hold `limit_bytes` of content, including headroom.
pub const fn pool_bytes(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_add(limit_bytes / HEADROOM_DIVISOR + HEADROOM_BYTES)
}

/// Returns the largest limit whose pool fits in `pool_bytes`.
pub const fn limit_within(pool_bytes: u64) -> u64 {
    pool_bytes.saturating_sub(HEADROOM_BYTES) / (HEADROOM_DIVISOR + 1) * HEADROOM_DIVISOR
}

impl Store {
    /// The number of the setting that holds [`Self::shared_limit_bytes`].
    pub const SHARED_LIMIT_SETTING: usize = 12;

    /// Returns the limit that this shard shares with others, which is the memory of its smallest
    /// node, or 0 if there is none.
    pub fn shared_limit_bytes(&self) -> u64 {
        self.view().setting(Self::SHARED_LIMIT_SETTING).unwrap_or(0)
    }

    /// Returns how much content the shard could hold if it had its nodes to itself, or `None`
    /// without a limit.
    pub fn content_bytes_max(&self) -> Option<u64> {
        (self.limit_bytes > 0)
            .then(|| self.admitted_bytes(self.limit_bytes).max(self.shared_limit_bytes()))
    }

    /// Returns the shard's replicated memory limit, or 0 if it has not been set.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Marks the data as sharded. Older builds refuse this pool from its next checkpoint on.
    pub fn mark_sharded(&mut self) {
        self.features |= SHARDED;
    }

    /// Sets the shard's memory limit. This goes through the log, because every replica must admit
    /// the same writes.
    pub fn set_limit_bytes(&mut self, limit_bytes: u64) {
        self.limit_bytes = limit_bytes;
    }

    /// Bytes of content that this limit admits.
    pub fn admitted_bytes(&self, limit_bytes: u64) -> u64 {
        if self.supports(Rule::FullLimit) {
            return limit_bytes;
        }
        let percent = limit_bytes / 100;
        percent * 85 - (7 << 20).min(percent * 35)
    }

    /// Returns the pool capacity for this limit.
    pub fn capacity_under(&self, limit_bytes: u64) -> u64 {
        if self.supports(Rule::FullLimit) { pool_bytes(limit_bytes) } else { limit_bytes }
    }

    /// Returns the extra capacity that makes writes to a pool on disk cheaper.
    #[inline]
    pub fn spare_bytes(&self) -> u64 {
        self.limit_bytes / 8
            * self.heap.mem.spare_eighths.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether `bytes` of additional content fit within the memory limit.
    pub fn fits_limit(&self, bytes: u64) -> bool {
        self.overflow_bytes(self.limit_bytes, bytes) == 0
    }

    /// Bytes by which content would exceed a limit (0 is unlimited) after growing by `more_bytes`.
    pub fn overflow_bytes(&self, limit_bytes: u64, more_bytes: u64) -> u64 {
        let admitted = if limit_bytes == 0 { u64::MAX } else { self.admitted_bytes(limit_bytes) };
        self.content_bytes().saturating_add(more_bytes).saturating_sub(admitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_within_inverts_pool_bytes() {
        for there in [16 << 20, 20_000_001, 64 << 20, 1 << 30, 3 << 40] {
            let taken = pool_bytes(limit_within(there));
            assert!((there - HEADROOM_DIVISOR..=there).contains(&taken), "{taken} of {there}");
        }
    }
}
