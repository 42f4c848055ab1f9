//! Leader maintenance of databases with a root block: logs their reads and services those that are
//! due. A due database may have expired keys, exceed its limit, await an index backfill, or have
//! expired itself.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_engine::{DatabaseChange, Engine, database_names};
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_host::{clock, entropy};
use cairn_protocol::command::CommandId;
use cairn_replica::eviction::push_evictions;
use cairn_store::Db;

use super::expiry;
use super::home_databases::Homes;
use super::indexing::Indexer;
use crate::routing::shard_client::ShardClient;

/// Databases per proposal: about a millisecond under the lock.
const DATABASES_PER_BATCH: usize = 128;
/// Expired keys per proposal.
const KEYS_PER_BATCH: usize = 256;
/// Time budget per tick, as for active expiry.
const TIME_BUDGET: Duration = Duration::from_millis(25);

/// Records in the Raft log that the databases in `read` were accessed, and removes them from the
/// set. On failure they stay in it for a retry.
pub async fn log_accesses(client: &mut ShardClient<'_>, read: &mut BTreeSet<Db>) {
    while !read.is_empty() {
        let some: Vec<Db> = read.iter().take(DATABASES_PER_BATCH).copied().collect();
        some.iter().for_each(|db| push(client, &DatabaseChange::Touch, *db));
        for &db in some.iter().filter(|db| db.member() >= Db::CLASSIC) {
            // Request maintenance explicitly: a snapshot from before engine version 4 is not marked
            // as due when its index needs a backfill.
            if client.replica().read().needs_backfill(db) {
                push(client, &DatabaseChange::Maintain, db);
            }
        }
        client.run().await;
        let has_failed = client.is_lost() || !client.batch().failed().is_empty();
        client.batch().take_replies(&mut Vec::new());
        if has_failed {
            return;
        }
        for db in &some {
            read.remove(db);
        }
    }
}

/// Services due databases within the time budget. `expires` enables active expiry.
pub(super) async fn maintain(
    client: &mut ShardClient<'_>,
    stats: &Stats,
    homes: &mut Homes,
    indexer: &mut Indexer,
    expires: bool,
) {
    let (start, mut last) = (clock::now(), Vec::new());
    while start.elapsed() < TIME_BUDGET && !client.is_lost() {
        let replica = client.replica();
        let (draw, samples) =
            ((replica.wall_ms(), entropy::random_u64()), replica.eviction().samples);
        let select = move |engine: &Engine| {
            let now_ms = draw.0.max(engine.store().clock_ms());
            let due = engine.due_databases(now_ms, DATABASES_PER_BATCH);
            let expired =
                engine.expired_in(if expires { &due } else { &[] }, now_ms, KEYS_PER_BATCH);
            let mut victims = due.iter().map(|db| engine.victims_of_family(*db, samples, draw));
            let victims = victims.find(|victims| !victims.is_empty());
            (due, expired, victims)
        };
        let Some((due, expired, victims)) = replica.read_cold(select).await else { return };
        let slice = indexer.next_slice(replica, due.clone()).await;
        // Stop if no progress is possible. A database stays due for as long as its expired keys are
        // unreadable or active expiry is off.
        let has_work = !expired.is_empty() || slice.is_some() || victims.is_some();
        if due.is_empty() || due == last && !has_work {
            return;
        }
        if let Some(slice) = slice.as_ref().filter(|slice| slice.needs_speculation) {
            // A backfill slice that needs speculative execution must run in its own batch.
            indexer.run(client, slice).await;
        }
        expiry::push_expired(client, &expired);
        if let Some(slice) = slice.filter(|slice| !slice.needs_speculation) {
            client.batch().push_encoded(CommandId::InternalIndex.spec(), |out| slice.encode(out));
        }
        // Evict from one family per round. Postpone the maintenance operations meanwhile, so that
        // other families that need eviction stay due.
        match &victims {
            Some(victims) => push_evictions(&mut client.batch(), victims),
            None => push_maintenance(client, homes, &due).await,
        }
        expiry::run_pushed(client, stats).await;
        last = due;
    }
}

async fn push_maintenance(client: &mut ShardClient<'_>, homes: &mut Homes, due: &[Db]) {
    // User records refer to a home by name, or else by number.
    let expiring: Vec<Option<Vec<u8>>> = {
        let engine = client.replica().read();
        let name = |db: Db| {
            let name = database_names::name_of(&engine.store().view(), db).ok().flatten();
            name.unwrap_or_else(|| db.0.to_string().into_bytes())
        };
        due.iter().map(|db| engine.may_lose_rules(*db).then(|| name(*db))).collect()
    };
    if expiring.iter().any(Option::is_some) {
        homes.refresh().await;
    }
    for (db, name) in due.iter().zip(expiring) {
        match name.is_some_and(|name| homes.contains(&name)) {
            true => push(client, &DatabaseChange::MaintainHome, *db),
            false => push(client, &DatabaseChange::Maintain, *db),
        }
    }
}

fn push(client: &mut ShardClient<'_>, change: &DatabaseChange, db: Db) {
    client.batch().push_encoded(CommandId::InternalDatabase.spec(), |out| change.encode(out, db));
}
