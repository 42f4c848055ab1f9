//! Per-tenant quotas for deliveries to blocked clients. One write may deliver a large value to
//! hundreds of clients, and the tenant's command time limit does not cover that work.

use std::collections::{BTreeMap, BTreeSet};

use cairn_engine::KeyId;

/// Maximum delivery attempts per tenant after one write. The rest go at the start of the next
/// entry.
pub(super) const MAX_ATTEMPTS_PER_TENANT: usize = 8;
/// Token bucket for a tenant's blocked clients: burst size and refill rate.
const BURST_BYTES: u64 = 8 << 20;
const REFILL_BYTES_PER_MS: u64 = 64 << 10;

/// Bytes recently delivered to each tenant.
#[derive(Debug, Default)]
pub(super) struct DeliveryQuotas {
    used_bytes: BTreeMap<u64, u64>,
    refilled_ms: u64,
    /// Keys whose deliveries are deferred until their tenant's quota refills.
    throttled: BTreeSet<KeyId>,
}

impl DeliveryQuotas {
    pub(super) fn charge(&mut self, tenant: u64, bytes: usize) {
        *self.used_bytes.entry(tenant).or_default() += bytes as u64;
    }

    /// Defers a key if its tenant is over quota, and returns whether it did.
    pub(super) fn defer_if_exhausted(&mut self, tenant: u64, place: KeyId) -> bool {
        let is_used_up = self.used_bytes.get(&tenant).is_some_and(|bytes| *bytes > BURST_BYTES);
        self.throttled.extend(is_used_up.then_some(place));
        is_used_up
    }

    /// Refills the quotas and returns the deferred keys.
    pub(super) fn refill(&mut self, now_ms: u64) -> BTreeSet<KeyId> {
        let passed_ms = now_ms.abs_diff(std::mem::replace(&mut self.refilled_ms, now_ms));
        self.used_bytes.retain(|_, bytes| {
            *bytes = bytes.saturating_sub(passed_ms.saturating_mul(REFILL_BYTES_PER_MS));
            *bytes > 0
        });
        std::mem::take(&mut self.throttled)
    }
}
