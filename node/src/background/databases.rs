//! A leader's work for databases with a root block: it has their reads noted in the log, and sees to those that are
//! due. They may have expired keys, too much content, an index that waits, or a deadline that has passed.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_engine::{DatabaseChange, names};
use cairn_protocol::command::CommandId;
use cairn_store::Db;

use super::expiry;
use super::homes::Homes;
use super::indexing::Indexer;
use crate::ops::metrics::Shard as Stats;
use crate::ops::{clock, entropy};
use crate::routing::client::ShardClient;
use crate::shard::eviction::push_evictions;

/// Databases of one proposal: about a millisecond under the lock.
const DATABASES_AT_ONCE: usize = 128;
/// Expired keys of one proposal.
const KEYS_AT_ONCE: usize = 256;
/// The time that one tick may spend on due databases: as for expired keys.
const AT_MOST: Duration = Duration::from_millis(25);

/// Has the uses of these databases agreed on; those that could not be stay in the set.
pub async fn note_uses(way: &mut ShardClient<'_>, read: &mut BTreeSet<Db>) {
    while !read.is_empty() {
        let some: Vec<Db> = read.iter().take(DATABASES_AT_ONCE).copied().collect();
        some.iter().for_each(|db| push(way, &DatabaseChange::Use, *db));
        for &db in some.iter().filter(|db| db.member() >= Db::CLASSIC) {
            // A snapshot from before the fourth engine is not due although its index waits.
            if way.replica().read().waits_to_index(db) {
                push(way, &DatabaseChange::Tend, db);
            }
        }
        way.run().await;
        let has_failed = way.is_lost() || !way.batch().failed().is_empty();
        way.batch().take_replies(&mut Vec::new());
        if has_failed {
            return;
        }
        for db in &some {
            read.remove(db);
        }
    }
}

/// Sees to the databases that are due, as far as there is time. `expires` says whether keys are reclaimed.
pub(super) async fn tend(
    way: &mut ShardClient<'_>,
    stats: &Stats,
    homes: &mut Homes,
    indexer: &mut Indexer,
    expires: bool,
) {
    let (start, mut last) = (clock::now(), Vec::new());
    while start.elapsed() < AT_MOST && !way.is_lost() {
        let replica = way.replica();
        let (draw, samples) =
            ((replica.wall_ms(), entropy::random_u64()), replica.eviction().samples);
        let (due, expired, slice, victims) = {
            let engine = replica.read();
            let now_ms = draw.0.max(engine.store().clock_ms());
            let due = engine.due_databases(now_ms, DATABASES_AT_ONCE);
            let expired = engine.expired_in(if expires { &due } else { &[] }, now_ms, KEYS_AT_ONCE);
            let mut slices = due.iter().filter_map(|db| engine.next_to_index_in(*db));
            let slice = slices.find(|slice| indexer.may_run(slice));
            let mut victims = due.iter().map(|db| engine.victims_of_family(*db, samples, draw));
            let victims = victims.find(|victims| !victims.is_empty());
            (due, expired, slice, victims)
        };
        // The same ones stay due while their keys cannot be read, or are not to be reclaimed.
        let has_work = !expired.is_empty() || slice.is_some() || victims.is_some();
        if due.is_empty() || due == last && !has_work {
            return;
        }
        if let Some(slice) = slice.as_ref().filter(|slice| slice.needs_trial) {
            // A trial cannot have the other operations.
            indexer.run(way, slice).await;
        }
        expiry::push_expired(way, &expired);
        if let Some(slice) = slice.filter(|slice| !slice.needs_trial) {
            way.batch().push_encoded(CommandId::InternalIndex.spec(), |out| slice.encode(out));
        }
        // One family gives up keys at a time. All stay due meanwhile, since others may have to.
        match &victims {
            Some(victims) => push_evictions(&mut way.batch(), victims),
            None => push_tends(way, homes, &due).await,
        }
        expiry::run_pushed(way, stats).await;
        last = due;
    }
}

async fn push_tends(way: &mut ShardClient<'_>, homes: &mut Homes, due: &[Db]) {
    // Users know a home by its name, or else by its number.
    let mortal: Vec<Option<Vec<u8>>> = {
        let engine = way.replica().read();
        let name = |db: Db| {
            let name = names::name_of(&engine.store().view(), db).ok().flatten();
            name.unwrap_or_else(|| db.0.to_string().into_bytes())
        };
        due.iter().map(|db| engine.may_lose_rules(*db).then(|| name(*db))).collect()
    };
    if mortal.iter().any(Option::is_some) {
        homes.refresh().await;
    }
    for (db, name) in due.iter().zip(mortal) {
        match name.is_some_and(|name| homes.contains(&name)) {
            true => push(way, &DatabaseChange::TendHome, *db),
            false => push(way, &DatabaseChange::Tend, *db),
        }
    }
}

fn push(way: &mut ShardClient<'_>, change: &DatabaseChange, db: Db) {
    way.batch().push_encoded(CommandId::InternalDatabase.spec(), |out| change.encode(out, db));
}
