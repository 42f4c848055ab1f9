//! Active expiry: proposes the deletion of expired keys and hash fields. Reads already ignore them;
//! this frees their space.

use std::time::Duration;

use cairn_engine::{Engine, Expired, ExpiryCursor, encode_expire};
use cairn_host::clock;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_protocol::command::CommandId;
use cairn_replica::replica::Replica;
use cairn_store::Db;

use crate::routing::shard_client::ShardClient;

/// Poll interval.
pub const INTERVAL: Duration = Duration::from_millis(100);
/// Keys and fields per batch: a few hundred microseconds under the lock.
const KEYS_PER_BATCH: usize = 128;
/// Pages read from disk per round while looking for a batch.
const PROBED_PAGES: usize = 256;
/// Maximum unreadable keys skipped per cycle. They cannot be deleted, so later cycles encounter
/// them again.
const MAX_UNREADABLE_KEYS: u64 = 1024;
/// Time budget per cycle: a quarter of [`INTERVAL`], as in Redis.
const TIME_BUDGET: Duration = Duration::from_millis(25);

/// State of active expiry between cycles.
#[derive(Debug, Default)]
pub struct Reclaimer {
    cursor: ExpiryCursor,
    has_logged_corruption: bool,
}

impl Reclaimer {
    /// Deletes expired keys within the time budget.
    pub async fn reclaim(&mut self, client: &mut ShardClient<'_>, stats: &Stats) {
        let start = clock::now();
        let mut unreadable = 0;
        while start.elapsed() < TIME_BUDGET && unreadable < MAX_UNREADABLE_KEYS {
            if client.replica().paging.is_on() {
                self.prefetch(client.replica()).await;
            }
            let expired = self.choose(client);
            unreadable += expired.unreadable;
            if !expired.has_more {
                // The next cycle starts from the beginning.
                self.cursor = ExpiryCursor::default();
            }
            let made_no_progress = !expired.is_empty() && !run(client, &expired, stats).await;
            let is_refused = made_no_progress && (!expired.unlists || client.is_lost());
            if is_refused || !expired.has_more {
                break;
            }
        }
    }

    /// Reads from disk what [`Self::choose`] will examine.
    async fn prefetch(&self, replica: &Replica) {
        let probe = |engine: &Engine| {
            let now_ms = replica.wall_ms();
            let work = || engine.expired(now_ms, &mut self.cursor.clone(), KEYS_PER_BATCH);
            engine.store().mem_arc().probe_some(PROBED_PAGES, work).err().unwrap_or_default()
        };
        replica.fetch_for(probe).await;
    }

    fn choose(&mut self, client: &ShardClient<'_>) -> Expired {
        let engine = client.replica().read();
        let now_ms = client.replica().wall_ms().max(engine.store().clock_ms());
        let expired = engine.expired(now_ms, &mut self.cursor, KEYS_PER_BATCH);
        if let Some(corruption) = expired.damage.as_ref().filter(|_| !self.has_logged_corruption) {
            self.has_logged_corruption = true;
            tracing::error!(
                "skipping an unreadable expired key; the others are reclaimed: {corruption}"
            );
        }
        expired
    }
}

/// Resets the clock of an idle shard if it is far ahead. Every proposal checks the clock, so a
/// no-op suffices.
pub async fn correct_clock(client: &mut ShardClient<'_>) {
    if client.replica().is_clock_ahead() {
        propose_noop(client).await;
    }
}

/// Proposes a no-op, so that any pending internal operations are logged along with it.
pub async fn propose_noop(client: &mut ShardClient<'_>) {
    let spec = CommandId::InternalExpire.spec();
    client.batch().push_encoded(spec, |out| encode_expire(out, Db(0), []));
    client.run().await;
    client.batch().take_replies(&mut Vec::new());
}

/// Deletes the expired keys. Returns false if none was deleted: the replica has stopped or another
/// leader's clock is behind, so a retry is pointless.
async fn run(client: &mut ShardClient<'_>, expired: &Expired, stats: &Stats) -> bool {
    push_expired(client, expired);
    run_pushed(client, stats).await
}

/// Adds the operations that delete the expired keys and fields.
pub(super) fn push_expired(client: &mut ShardClient<'_>, expired: &Expired) {
    let spec = CommandId::InternalExpire.spec();
    expired.encode(|encode| client.batch().push_encoded(spec, encode));
    let spec = CommandId::InternalExpireFields.spec();
    expired.encode_fields(|encode| client.batch().push_encoded(spec, encode));
}

/// Executes the batch and updates the expiry counters. Returns whether anything expired.
pub(super) async fn run_pushed(client: &mut ShardClient<'_>, stats: &Stats) -> bool {
    client.run().await;
    let effects = client.batch().take_replies(&mut Vec::new());
    stats.count(Counter::expired_keys, effects.expired.into());
    stats.count(Counter::expired_subkeys, effects.expired_fields.into());
    effects.expired > 0 || effects.expired_fields > 0
}
