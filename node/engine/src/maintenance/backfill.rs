//! Selects the next keys for index backfill.

use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::{encode_op, operations};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Role, SpaceReserve, View};

use crate::entry::engine::Engine;
use crate::index::catalogue;
use crate::index::incremental_update::Index;
use crate::index::vector::approximate::Approximate;
use crate::keyspace::backfill::{
    ANY_IDENTITY, BYTES_MAX, SCANNED_KEYS_MAX, has_capacity, is_eligible, needs_backfill,
};

/// Maximum keys per batch.
const KEYS_MAX: usize = 128;
/// Maximum keys per batch if each may split a vector partition.
const APPROXIMATE_KEYS_MAX: usize = 12;
/// A document whose estimated index growth is at most this fits in the pool's reserve, so it needs
/// no speculative execution.
const UNCHECKED_BYTES_MAX: u64 = 2 << 20;

/// A batch of keys to backfill into an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackfillBatch {
    db: Db,
    index: Vec<u8>,
    identity: u64,
    /// The leader's scan cursor (0 when finished) and the number of keys it scanned. Used before
    /// engine version 4.
    next: u64,
    seen: u64,
    keys: Vec<Vec<u8>>,
    /// The document may not fit in the pool; only speculative execution can tell.
    pub needs_speculation: bool,
}

impl BackfillBatch {
    /// Returns the batch at `cursor` for a migration's target, whose index has another identity.
    pub(crate) fn for_migration(
        view: &View<'_>,
        index: &Index,
        cursor: u64,
    ) -> cairn_store::Result<BackfillBatch> {
        batch_at(view, index, cursor, ANY_IDENTITY)
    }

    /// Returns the cursor of the next batch, if keys remain.
    pub(crate) fn next_cursor(&self) -> Option<u64> {
        (self.next != 0).then_some(self.next)
    }

    /// Truncates the batch to `keys` keys.
    #[cfg(test)]
    pub(crate) fn first(mut self, keys: usize) -> BackfillBatch {
        self.keys.truncate(keys);
        self
    }

    /// Appends the operation that indexes the keys.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [self.identity, self.next, self.seen].map(u64::to_le_bytes);
        let head = [&b"_index"[..], &self.index, numbers.as_flattened()];
        let argv: Vec<&[u8]> =
            head.into_iter().chain(self.keys.iter().map(Vec::as_slice)).collect();
        encode_op(out, CommandId::InternalIndex, self.db.0, Argv::from(&argv[..]));
    }
}

impl Engine {
    /// Finds the keys of the next batch in `db`, if an index is backfilling and there is space. It
    /// also works on a read snapshot. Corruption is left for commands to report. Databases 16 and
    /// up stay due for maintenance while an index is backfilling.
    pub fn scan_to_index(&self, db: Db) -> Option<BackfillBatch> {
        if !self.needs_backfill(db) || !has_capacity(&self.store, db) {
            return None;
        }
        let view = self.store.view().with_cached_db(db);
        self.derived.indexes.with(&view, db, |set| {
            set.backfilling().find_map(|index| next_batch(&view, index).ok().flatten())
        })
    }

    /// Halves a batch until it fits. Each term copies an index chunk, so a whole batch could exhaust a
    /// nearly full pool.
    pub fn fit_to_pool(&self, mut slice: BackfillBatch) -> BackfillBatch {
        while self.store.supports(Rule::BoundedBackfill) {
            let mut op = Vec::new();
            slice.encode(&mut op);
            let estimate = self.estimate(operations(&op));
            if self.store.fits_free_slabs(&estimate.demand(&self.store), SpaceReserve::Deletes) {
                break;
            }
            if slice.keys.len() <= 1 {
                slice.needs_speculation = estimate.added_bytes() > UNCHECKED_BYTES_MAX;
                break;
            }
            slice.keys.truncate(slice.keys.len() / 2);
        }
        slice
    }

    /// Whether an index in `db` needs backfill.
    pub fn needs_backfill(&self, db: Db) -> bool {
        let view = self.store.view().with_cached_db(db);
        // Clients never search a merge base.
        !matches!(view.role(db), Ok(Some(Role::Base)))
            && needs_backfill(&self.derived.indexes, &view, db)
    }
}

fn next_batch(view: &View<'_>, index: &Index) -> cairn_store::Result<Option<BackfillBatch>> {
    let state = catalogue::state(view, index.db, &index.name)?;
    state.map(|state| batch_at(view, index, state.cursor, state.identity)).transpose()
}

fn batch_at(
    view: &View<'_>,
    index: &Index,
    cursor: u64,
    identity: u64,
) -> cairn_store::Result<BackfillBatch> {
    let (db, mut keys, mut seen, mut bytes) = (index.db, Vec::new(), 0, 0);
    let keys_max =
        Approximate::all(&index.definition).next().map_or(KEYS_MAX, |_| APPROXIMATE_KEYS_MAX);
    let next = view.scan(db, cursor, &mut |record| {
        seen += 1;
        let key = record.key()?;
        if is_eligible(index, &key, record) {
            bytes += record.bytes();
            keys.push(key.into_owned());
        }
        Ok(seen < SCANNED_KEYS_MAX && keys.len() < keys_max && bytes < BYTES_MAX)
    })?;
    let index = index.name.clone();
    Ok(BackfillBatch { db, index, identity, next, seen, keys, needs_speculation: false })
}
