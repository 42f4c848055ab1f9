//! The leader measures the space used by the snapshots and branches of tenants that have written,
//! and logs the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::DatabaseChange;
use cairn_host::clock;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::command::CommandId;
use cairn_store::{Db, StoreError, View};

use crate::routing::router::Router;
use crate::routing::shard_client::ShardClient;

/// The delay between rounds, and the time budget of each round.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const TIME_BUDGET: Duration = Duration::from_millis(10);
/// A history with more blocks is measured on another thread, without the lock.
const MAX_INLINE_BLOCKS: u64 = 2000;
/// Delay before a tenant is measured again, as a multiple of the last measurement's duration.
/// Ignored if its writes are about to be rejected.
const BACKOFF_FACTOR: u32 = 50;
/// A measurement is urgent once the tenant has overwritten `limit / URGENT_DIVISOR` bytes since the
/// last one.
const URGENT_DIVISOR: u64 = 8;

/// Runs the measurements forever.
pub async fn run(router: Arc<Router>, stats: Arc<Stats>) {
    let (replica, mut submission) = (router.replica(), Arc::default());
    let (mut waiting, mut cooldowns, mut last) = (BTreeSet::new(), BTreeMap::new(), Db(0));
    loop {
        tokio::time::sleep(clock::until_tick(ROUND_INTERVAL)).await;
        replica.wait_for_engine().await;
        waiting.append(&mut replica.read().take_unmeasured());
        if waiting.is_empty() || !replica.leads() {
            waiting.clear();
            continue;
        }
        let (mut client, start) =
            (ShardClient::new(&router, 0, &stats, &mut submission), clock::now());
        cooldowns.retain(|_, until| *until > start);
        let (mut due, others): (Vec<Db>, Vec<Db>) = {
            let engine = replica.read();
            waiting.retain(|db| engine.owns(*db, b""));
            let round_robin = waiting.range(Db(last.0 + 1)..).chain(waiting.range(..=last));
            round_robin.partition(|db| is_urgent(&engine.store().view(), **db).unwrap_or(false))
        };
        let urgent = due.len();
        due.extend(others.into_iter().filter(|db| !cooldowns.contains_key(db)));
        for (number, db) in due.into_iter().enumerate() {
            let started = clock::now();
            if let Some(change) = measure(&router, &stats, db).await {
                client
                    .batch()
                    .push_encoded(CommandId::InternalDatabase.spec(), |out| change.encode(out, db));
            }
            waiting.remove(&db);
            cooldowns.insert(db, started + started.elapsed() * BACKOFF_FACTOR);
            // Always measure at least one non-urgent tenant.
            if number >= urgent {
                last = db;
                if start.elapsed() > TIME_BUDGET {
                    break;
                }
            }
        }
        if !client.batch().is_empty() {
            client.run().await;
            // Ignore errors: these tenants are due again within a second.
            client.batch().take_replies(&mut Vec::new());
        }
    }
}

fn is_urgent(view: &View<'_>, db: Db) -> Result<bool, StoreError> {
    let view = view.with_cached_db(db);
    let limit_bytes = view.db_info(db)?.unwrap_or_default().rules.limit_bytes;
    Ok(limit_bytes > 0 && view.history(db)?.unmeasured_bytes() > limit_bytes / URGENT_DIVISOR)
}

/// Returns `None` on corruption, which the scrubber reports.
async fn measure(router: &Router, stats: &Stats, db: Db) -> Option<DatabaseChange> {
    let replica = router.replica();
    replica.wait_for_engine().await;
    let inline = {
        let engine = replica.read();
        let view = engine.store().view();
        view.if_resident(|| measure_within(&view, db, MAX_INLINE_BLOCKS)).flatten()
    };
    if inline.is_some() {
        return inline;
    }
    let root = replica.pin(stats);
    tokio::task::spawn_blocking(move || measure_within(&root.view(), db, u64::MAX)).await.ok()?
}

fn measure_within(view: &View<'_>, db: Db, blocks_max: u64) -> Option<DatabaseChange> {
    let (history, weight) = (view.history(db).ok()?, view.measure_history(db, blocks_max).ok()??);
    // The result is provisional while blocks are still being freed. In that case, record one
    // overwritten byte as unmeasured, which triggers another measurement.
    let at = history.replaced_bytes.saturating_sub((!weight.is_settled).into());
    Some(DatabaseChange::HistoryMeasured { bytes: weight.bytes, at })
}
