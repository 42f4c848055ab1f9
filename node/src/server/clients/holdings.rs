//! A tenant's drafts of artifacts and its ids of CAIRN.ONCE. No shard knows whose they are, so each node bounds those
//! that came through it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use cairn_engine::tenant_receipt_bytes;
use cairn_protocol::WireError;
use cairn_protocol::once::WINDOW_US;
use parking_lot::Mutex;

use super::account::Account;
use crate::ops::clock;

/// A receipt in the pool, and each of its steps with a tiny reply.
const RECEIPT_BYTES: u64 = 64;
const STEP_BYTES: u64 = 32;
/// A shard keeps a receipt for so long after its time.
const KEPT_MS: u64 = 2 * WINDOW_US / 1000;
const SWEEP_EVERY_MS: u64 = 1000;

/// Those of one tenant.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    draft_bytes: AtomicU64,
    ids: Mutex<Ids>,
}

#[derive(Debug, Default)]
struct Ids {
    /// By the hash of each id: the bytes of its longest request, and the time of its last use.
    known: BTreeMap<u64, (u64, u64)>,
    bytes: u64,
    swept_ms: u64,
}

impl Ids {
    /// Forgets those whose receipts are gone, unless that was done a moment ago.
    fn sweep(&mut self, now_ms: u64) {
        if now_ms.abs_diff(self.swept_ms) > SWEEP_EVERY_MS {
            self.known.retain(|_, (_, used_ms)| now_ms.abs_diff(*used_ms) < KEPT_MS);
            (self.bytes, self.swept_ms) = (self.known.values().map(|it| it.0).sum(), now_ms);
        }
    }
}

impl Holdings {
    /// The bytes of the drafts and the ids.
    pub(super) fn bytes(&self) -> u64 {
        let mut ids = self.ids.lock();
        if ids.bytes > 0 {
            ids.sweep(clock::wall_ms());
        }
        ids.bytes + self.draft_bytes.load(Relaxed)
    }
}

/// The bytes of a draft in an account.
#[derive(Debug)]
pub struct HeldDraft(Arc<Account>, u64);

impl Drop for HeldDraft {
    fn drop(&mut self) {
        self.0.holdings.draft_bytes.fetch_sub(self.1, Relaxed);
    }
}

impl Account {
    /// Counts a draft until the result is dropped. All drafts together may have `room_bytes`.
    ///
    /// # Errors
    /// The reply.
    pub fn hold_draft(
        self: &Arc<Self>,
        bytes: u64,
        room_bytes: u64,
    ) -> Result<HeldDraft, WireError> {
        let add = |held: u64| held.checked_add(bytes).filter(|sum| *sum <= room_bytes);
        let Err(held) = self.holdings.draft_bytes.fetch_update(Relaxed, Relaxed, add) else {
            return Ok(HeldDraft(Arc::clone(self), bytes));
        };
        self.refuse("memory");
        Err(WireError::Custom(format!(
            "OOM this tenant has room for an artifact of {} bytes: delete keys, or have its MAXMEMORY raised",
            room_bytes.saturating_sub(held)
        )))
    }

    /// Counts the receipt of a step. A known id has twice the room, so that a pipeline is hardly ever refused in part.
    ///
    /// # Errors
    /// The reply.
    pub fn hold_receipt(&self, id: u64, step: u32, limit_bytes: u64) -> Result<(), WireError> {
        let (room_bytes, now_ms) = (tenant_receipt_bytes(limit_bytes), clock::wall_ms());
        let ids = &mut *self.holdings.ids.lock();
        if step == 0 {
            ids.sweep(now_ms);
        }
        let old_bytes = ids.known.get(&id).map_or(0, |it| it.0);
        let bytes = old_bytes.max(RECEIPT_BYTES + (u64::from(step) + 1) * STEP_BYTES);
        let sum = ids.bytes + bytes - old_bytes;
        if bytes > old_bytes && sum > room_bytes.saturating_mul(if old_bytes > 0 { 2 } else { 1 }) {
            self.refuse("memory");
            return Err(WireError::Static(
                "NOONCE this tenant's room for kept replies is used up: use ids again, or have its MAXMEMORY raised",
            ));
        }
        ids.known.insert(id, (bytes, now_ms));
        ids.bytes = sum;
        Ok(())
    }
}
