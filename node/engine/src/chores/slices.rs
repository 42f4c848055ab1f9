//! Selects the next keys for index backfill.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::{encode_op, operations};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Role, Spare, View};

use crate::entry::engine::Engine;
use crate::index::catalogue;
use crate::index::elements::Index;
use crate::index::vector::approximate::Approximate;
use crate::keyspace::backlog::{BYTES_MAX, SEEN_MAX, has_room, is_for, waits};

/// Maximum keys per batch.
const KEYS_MAX: usize = 128;
/// Maximum keys per batch if each may split a vector partition.
const APPROXIMATE_KEYS_MAX: usize = 12;
/// A document with an estimate up to this fits in the pool's reserve.
const UNTRIED_BYTES_MAX: u64 = 2 << 20;

/// A batch of keys to backfill into an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    db: Db,
    index: Vec<u8>,
    identity: u64,
    /// The leader's scan cursor (0 when finished) and the number of keys it scanned. Used before
    /// engine version 4.
    next: u64,
    seen: u64,
    keys: Vec<Vec<u8>>,
    /// The document may not fit in the pool; only speculative execution can tell.
    pub needs_trial: bool,
}

impl Slice {
    /// Truncates the batch to `keys` keys.
    #[cfg(test)]
    pub(crate) fn first(mut self, keys: usize) -> Slice {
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
    /// Returns the next batch, if an index is backfilling and there is space. Corruption is left
    /// for commands to report.
    pub fn next_to_index(&self) -> Option<Slice> {
        Db::classic().find_map(|db| self.next_to_index_in(db))
    }

    /// Returns the next batch in `db`. Databases 16 and up stay due while an index is backfilling.
    pub fn next_to_index_in(&self, db: Db) -> Option<Slice> {
        if !self.waits_to_index(db) || !has_room(&self.store, db) {
            return None;
        }
        let view = self.store.view().knowing(db);
        let mut slice = self.derived.indexes.with(&view, db, |set| {
            set.filling().find_map(|index| slice_of(&view, index).ok().flatten())
        })?;
        // Each term copies an index chunk, so a whole batch could exhaust a nearly full pool.
        while self.store.has_fourth_engine() {
            let mut op = Vec::new();
            slice.encode(&mut op);
            let estimate = self.estimate(operations(&op));
            if self.store.has_plenty(&estimate.demand(&self.store), Spare::Deletes) {
                break;
            }
            if slice.keys.len() <= 1 {
                slice.needs_trial = estimate.added_bytes() > UNTRIED_BYTES_MAX;
                break;
            }
            slice.keys.truncate(slice.keys.len() / 2);
        }
        Some(slice)
    }

    /// Whether an index in `db` needs backfill.
    pub fn waits_to_index(&self, db: Db) -> bool {
        let view = self.store.view().knowing(db);
        // Clients never search a merge base.
        !matches!(view.role(db), Ok(Some(Role::Base))) && waits(&self.derived.indexes, &view, db)
    }
}

fn slice_of(view: &View<'_>, index: &Index) -> cairn_store::Result<Option<Slice>> {
    let db = index.db;
    let Some(state) = catalogue::state(view, db, &index.name)? else { return Ok(None) };
    let (mut keys, mut seen, mut bytes) = (Vec::new(), 0, 0);
    let keys_max =
        Approximate::all(&index.definition).next().map_or(KEYS_MAX, |_| APPROXIMATE_KEYS_MAX);
    let next = view.scan(db, state.cursor, &mut |record| {
        seen += 1;
        let key = record.key()?;
        if is_for(index, &key, record) {
            bytes += record.bytes();
            keys.push(key.into_owned());
        }
        Ok(seen < SEEN_MAX && keys.len() < keys_max && bytes < BYTES_MAX)
    })?;
    let (index, identity) = (index.name.clone(), state.identity);
    Ok(Some(Slice { db, index, identity, next, seen, keys, needs_trial: false }))
}
