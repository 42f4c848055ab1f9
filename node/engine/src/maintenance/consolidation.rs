//! Selects the indexes whose [segments](crate::index::runs) to merge while they are idle.

use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::Epoch;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Demand, SpaceReserve};

use crate::entry::engine::Engine;
use crate::index::catalogue;
use crate::index::runs::PostingLists;
use crate::keyspace::consolidation::STEP_COPY_BYTES;

/// Consolidation leaves 1/N of the pool free for writes.
const FREE_DIVISOR: u64 = 16;

impl Engine {
    /// Returns the names of a database's indexes, and the number of documents ever added to them.
    /// Corruption is left for commands to report.
    pub fn indexes_and_added_documents(&self, db: Db) -> (Vec<Vec<u8>>, u64) {
        let view = self.store.view();
        let names = catalogue::indexes(&view, db).unwrap_or_default();
        let states = names.iter().filter_map(|name| catalogue::state(&view, db, name).ok()?);
        let added = states.map(|state| state.last).fold(0, u64::saturating_add);
        (names, added)
    }

    /// Whether the indexes of `db` can be consolidated without harm to clients.
    pub fn may_consolidate(&self, db: Db) -> bool {
        let (store, view, usage) = (&self.store, self.store.view(), self.store.usage());
        // A snapshot or branch would keep the old pages.
        let is_shared =
            store.newest_snapshot() != Epoch(0) || !matches!(view.relatives(db), Ok((0, _)));
        // So does a pin, which shows as dead bytes.
        let has_space = store.free_bytes().saturating_sub(usage.dead_bytes)
            >= usage.capacity_bytes / FREE_DIVISOR
            && store.fits_free_slabs(&Demand::of_nodes(STEP_COPY_BYTES), SpaceReserve::Deletes);
        // A step that met a corrupt page would halt the shard.
        let is_readable = store.is_trusted() && !view.is_paged();
        store.supports(Rule::SegmentConsolidation) && !is_shared && has_space && is_readable
    }

    /// Returns the operation for the next step of consolidating an index, if it needs one.
    pub fn next_consolidation_step(&self, db: Db, index: &[u8]) -> Option<Vec<u8>> {
        // A step skips an index whose definition is unreadable, so it would be proposed forever.
        let (_, tree) = catalogue::find(&self.store.view(), db, index).ok()?;
        PostingLists::of(&tree).ok()?.needs_consolidation(&tree).ok()?.then(|| {
            let (mut op, words) = (Vec::new(), [&b"_consolidate"[..], index]);
            encode_op(&mut op, CommandId::InternalConsolidate, db.0, Argv::from(&words));
            op
        })
    }
}
