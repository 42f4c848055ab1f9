//! Merges the segments of the search indexes in databases 0 to 15 while few documents are added.

use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_store::Db;

use super::indexing::{TIME_BUDGET, run_step};
use crate::routing::shard_client::ShardClient;

/// Ticks between checks of the indexes.
const CHECK_TICKS: u64 = 10;
/// A database's indexes are idle if at most this many documents were added since the last check.
/// Their size would not tell, since a full cache evicts as many.
const IDLE_DOCUMENTS_MAX: u64 = 100;

/// The consolidation state of one replica.
#[derive(Default)]
pub(super) struct Consolidator([DatabaseState; Db::CLASSIC as usize]);

#[derive(Default)]
struct DatabaseState {
    /// The documents ever added to its indexes, as of the last check.
    added: u64,
    /// The size of its indexes when `pending` was last filled.
    listed_bytes: u64,
    /// The indexes that may need consolidation.
    pending: Vec<Vec<u8>>,
}

impl Consolidator {
    /// Proposes steps within the time budget.
    pub(super) async fn run(&mut self, client: &mut ShardClient<'_>, tick: u64) {
        let start = clock::now();
        for (db, state) in Db::classic().zip(&mut self.0) {
            if tick.is_multiple_of(CHECK_TICKS) {
                state.check(client, db);
            }
            while start.elapsed() < TIME_BUDGET && !state.pending.is_empty() {
                if state.step(client, db).await.is_none() {
                    // Try again after the next check.
                    (state.listed_bytes, state.pending) = Default::default();
                }
            }
        }
    }
}

impl DatabaseState {
    /// Lists the indexes if they are idle and have changed.
    fn check(&mut self, client: &ShardClient<'_>, db: Db) {
        let engine = client.replica().read();
        let bytes = engine.store().view().content_bytes(db.derived());
        // A paged pool would read each index's state from disk.
        if bytes == self.listed_bytes || !engine.may_consolidate(db) {
            return;
        }
        let (names, added) = engine.indexes_and_added_documents(db);
        if added > std::mem::replace(&mut self.added, added).saturating_add(IDLE_DOCUMENTS_MAX) {
            self.pending.clear();
        } else if self.pending.is_empty() {
            (self.listed_bytes, self.pending) = (bytes, names);
        }
    }

    /// Advances or finishes one index. Returns `None` if that is not possible now.
    async fn step(&mut self, client: &mut ShardClient<'_>, db: Db) -> Option<()> {
        let next = {
            let engine = Some(client.replica().read()).filter(|it| it.may_consolidate(db))?;
            engine.next_consolidation_step(db, self.pending.last()?)
        };
        let Some(op) = next else { return self.pending.pop().map(drop) };
        let spec = CommandId::InternalConsolidate.spec();
        client.batch().push_encoded(spec, |out| out.extend_from_slice(&op));
        run_step(client).await.then_some(())
    }
}
