//! Bounds the hand-overs of each tenant. No trial times them, and one write may bring a long value to hundreds of clients.

use std::collections::{BTreeMap, BTreeSet};

use cairn_engine::KeyId;

/// A tenant's hand-overs behind one write. Further ones begin the next entry.
pub(super) const TENANT_AT_ONCE: usize = 8;
/// The bytes that a tenant's waiting clients get at once, and each millisecond from then on.
const BURST_BYTES: u64 = 8 << 20;
const BYTES_A_MS: u64 = 64 << 10;

/// The bytes that tenants were handed of late.
#[derive(Debug, Default)]
pub(super) struct Rations {
    used_bytes: BTreeMap<u64, u64>,
    refilled_ms: u64,
    /// Keys whose clients wait for a refill.
    put_off: BTreeSet<KeyId>,
}

impl Rations {
    pub(super) fn count(&mut self, tenant: u64, bytes: usize) {
        *self.used_bytes.entry(tenant).or_default() += bytes as u64;
    }

    /// Puts a key off if its tenant has had enough.
    pub(super) fn puts_off(&mut self, tenant: u64, place: KeyId) -> bool {
        let is_used_up = self.used_bytes.get(&tenant).is_some_and(|bytes| *bytes > BURST_BYTES);
        self.put_off.extend(is_used_up.then_some(place));
        is_used_up
    }

    /// Returns the keys that are to be looked at again.
    pub(super) fn refill(&mut self, now_ms: u64) -> BTreeSet<KeyId> {
        let passed_ms = now_ms.abs_diff(std::mem::replace(&mut self.refilled_ms, now_ms));
        self.used_bytes.retain(|_, bytes| {
            *bytes = bytes.saturating_sub(passed_ms.saturating_mul(BYTES_A_MS));
            *bytes > 0
        });
        std::mem::take(&mut self.put_off)
    }
}
