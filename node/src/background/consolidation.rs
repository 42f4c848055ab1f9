//! Merges the segments of the search indexes in databases 0 to 15 while their writes pause.

use std::time::Duration;

use cairn_protocol::command::CommandId;
use cairn_store::Db;

use super::expiry::INTERVAL;
use crate::ops::clock;
use crate::routing::shard_client::ShardClient;

/// Time budget per [`INTERVAL`].
const TIME_BUDGET: Duration = INTERVAL.checked_div(4).expect("four is not zero");
/// Ticks between checks of the indexes' sizes.
const CHECK_TICKS: u64 = 10;
/// A database's indexes are idle if they have grown by less than this since the last check.
const IDLE_GROWTH_BYTES: u64 = 64 << 10;

/// The consolidation state of one replica.
#[derive(Default)]
pub(super) struct Consolidator([DatabaseState; Db::CLASSIC as usize]);

#[derive(Default)]
struct DatabaseState {
    /// The size of its indexes at the last check.
    bytes: u64,
    /// Their size when `pending` was last filled.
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
        if bytes > std::mem::replace(&mut self.bytes, bytes) + IDLE_GROWTH_BYTES {
            self.pending.clear();
        } else if bytes != self.listed_bytes
            && self.pending.is_empty()
            && engine.may_consolidate(db)
        {
            (self.listed_bytes, self.pending) = (bytes, engine.index_names(db));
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
        client.run().await;
        let mut replies = Vec::new();
        client.batch().take_replies(&mut replies);
        replies.starts_with(b"+").then_some(())
    }
}
