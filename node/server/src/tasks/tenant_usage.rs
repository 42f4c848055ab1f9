//! Stores this node's tenant counters, so that they survive restarts and the loss of the node.

use std::sync::Arc;
use std::time::Duration;

use cairn_acl::stored_users;
use cairn_acl::tenant::Tenant;
use cairn_cluster::routing::multi_shard::Fanout;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::WireError;
use cairn_protocol::resp::Value;
use cairn_replica::batch::Batch;

use crate::Shared;
use crate::acl::tenant_usage::StoredUsage;
use crate::acl::user_store::UserStore;
use crate::clients::tenant_account::Account;

/// Bounds of the interval between saves, which is the usage that a crash loses.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The interval grows by this much for each active tenant, to bound the rate of writes.
const INTERVAL_PER_TENANT: Duration = Duration::from_millis(2);
const TENANTS_PER_BATCH: usize = 128;
/// Attempts per save. One fails if another node has written the record meanwhile.
const ATTEMPTS: usize = 4;
/// A node without a leader must still stop.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Saves periodically, forever.
pub async fn run(shared: Arc<Shared>) {
    let (stats, mut interval) = (shared.metrics.register_thread(), INTERVAL_MIN);
    loop {
        tokio::time::sleep(interval).await;
        let accounts = unsaved(&shared);
        interval = (INTERVAL_PER_TENANT * accounts.len() as u32).clamp(INTERVAL_MIN, INTERVAL_MAX);
        // The counters are cumulative, so the next save makes up for a failed one.
        let _ = save(&shared, &stats, &accounts).await;
    }
}

/// Saves once more, before the node stops.
pub async fn save_at_stop(shared: &Shared, stats: &Stats) {
    let accounts = unsaved(shared);
    match tokio::time::timeout(FINAL_SAVE_TIMEOUT, save(shared, stats, &accounts)).await {
        Ok(Ok(())) => {}
        Ok(Err(why)) => tracing::warn!("the tenants' latest usage is not stored: {}", why.text()),
        Err(_) => tracing::warn!("the tenants' latest usage is not stored: no leader has answered"),
    }
}

fn unsaved(shared: &Shared) -> Vec<Arc<Account>> {
    shared.accounts.all().into_iter().filter(|account| account.has_unsaved_usage()).collect()
}

async fn save(shared: &Shared, stats: &Stats, accounts: &[Arc<Account>]) -> Result<(), WireError> {
    let store = UserStore::new(shared, Fanout::of_node(&shared.shards, stats));
    let mut outcome = Ok(());
    for some in accounts.chunks(TENANTS_PER_BATCH) {
        outcome = save_batch(shared, &store, some).await.and(outcome);
    }
    outcome
}

async fn save_batch(
    shared: &Shared,
    store: &UserStore<'_>,
    accounts: &[Arc<Account>],
) -> Result<(), WireError> {
    let node = shared.first_replica().status().node;
    let mut open: Vec<_> = accounts.iter().map(|account| (account, account.limits().db)).collect();
    for _ in 0..ATTEMPTS {
        let read = |batch: &mut Batch| {
            for (account, db) in &open {
                stored_users::push_read(batch, account.name.as_bytes());
                StoredUsage::push_read(batch, *db);
            }
        };
        let (replies, mut updates) = (store.execute_on_shard(None, read).await?, Vec::new());
        for ((account, db), [rules, record]) in open.drain(..).zip(replies.as_chunks().0) {
            // A deleted tenant must not get its record back.
            if rules.as_bytes().and_then(Tenant::of_rules).is_some_and(|it| it.db == db) {
                let mut usage = StoredUsage::of_reply(record);
                *usage.row(node) = account.cumulative(*usage.row(node));
                updates.push((account, db, usage));
            }
        }
        if updates.is_empty() {
            break;
        }
        let write = |batch: &mut Batch| {
            updates.iter().for_each(|(_, db, usage)| usage.push_write(batch, *db));
        };
        let replies = store.execute_on_shard(None, write).await?;
        for ((account, db, mut usage), reply) in updates.into_iter().zip(replies) {
            match reply {
                Value::Null => open.push((account, db)),
                _ => account.mark_saved(*usage.row(node)),
            }
        }
        if open.is_empty() {
            break;
        }
    }
    if open.is_empty() { Ok(()) } else { Err(WireError::TryAgain) }
}
