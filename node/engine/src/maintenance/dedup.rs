//! Finds expired dedup records.

use std::collections::BTreeSet;

use cairn_protocol::command::CommandId;
use cairn_protocol::once::{SenderKind, WINDOW_US};
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::slot_of;
use cairn_store::{Db, StoreError, cursor_at};

use crate::entry::engine::Engine;
use crate::keyspace::dedup::{Closed, Horizon, budget_bytes, has_saved_string, sender_in, time_of};

/// How long dedup records are kept. This is two retry windows, since a request may arrive at the
/// end of its window and its node may keep retrying it afterwards.
const RETENTION_US: u64 = 2 * WINDOW_US;
/// Dedup records scanned per lock acquisition.
const SWEEP_BATCH: usize = 1024;

impl Engine {
    /// Returns the name and time of each dedup record whose saved replies can hold stored data.
    ///
    /// # Errors
    /// The store is corrupt.
    pub fn requests_with_saved_data(&self) -> Result<BTreeSet<(Vec<u8>, u64)>, StoreError> {
        let (view, mut requests) = (self.store.view(), BTreeSet::new());
        for kind in [SenderKind::Node, SenderKind::Client] {
            let slot = kind.slot();
            view.scan(Db::STAGE, cursor_at(slot.get().into(), 0), &mut |record| {
                let name = record.key()?;
                if sender_in(kind, &name).is_some() {
                    let value = record.value().to_vec()?;
                    requests
                        .extend(has_saved_string(&value).then(|| (name.to_vec(), time_of(&value))));
                }
                Ok(slot_of(&name) == slot)
            })?;
        }
        Ok(requests)
    }

    /// Returns an operation that deletes some expired dedup records, or changes whether the shard
    /// accepts new records from clients. Resumes at `cursor`, which becomes `None` when the sweep
    /// is complete.
    ///
    /// # Errors
    /// The store is corrupt.
    pub fn sweep_dedup_records(
        &self,
        kind: SenderKind,
        cursor: &mut Option<u64>,
        now_ms: u64,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let (view, slot) = (self.store.view(), u64::from(kind.slot().get()));
        let before_us = now_ms.saturating_mul(1000).saturating_sub(RETENTION_US);
        let (mut old, mut seen, bytes) = (Vec::new(), 0, view.dedup_bytes(kind));
        if let Some(from) = cursor.take().filter(|_| bytes > 0) {
            let next = view.scan(Db::STAGE, from.max(cursor_at(slot, 0)), &mut |record| {
                if let Some(sender) = sender_in(kind, &record.key()?) {
                    let mut time = Vec::new();
                    record.value().read(0..8, |part| time.extend_from_slice(part))?;
                    old.extend((time_of(&time) < before_us).then_some(sender.to_le_bytes()));
                }
                seen += 1;
                Ok(seen < SWEEP_BATCH)
            })?;
            *cursor = (1..cursor_at(slot + 1, 0)).contains(&next).then_some(next);
        }
        let budget_bytes = budget_bytes(&self.store);
        let closed = match kind {
            // Never reject nodes: their number of records is bounded by their in-flight batches.
            SenderKind::Node => Closed::Not,
            _ if bytes > 2 * budget_bytes || bytes > 0 && self.store.is_storage_full() => {
                Closed::ToAll
            }
            _ if bytes > budget_bytes => Closed::ToNew,
            _ => Closed::Not,
        };
        if old.is_empty() && closed == Horizon::of(&self.store, kind)?.closed {
            return Ok(None);
        }
        let head = [&[kind as u8, closed as u8][..], &before_us.to_le_bytes()].concat();
        let mut words = vec![&b"_receipts"[..], b"forget", &head];
        words.extend(old.iter().map(|sender| &sender[..]));
        let mut op = Vec::new();
        encode_op(&mut op, CommandId::InternalReceipts, Db::STAGE.0, Argv::from(&words[..]));
        Ok(Some(op))
    }
}
