//! Periodic maintenance of a replica. The leader expires and evicts keys, backfills and
//! consolidates indexes, drops abandoned stages and backup snapshots, and delivers claimable pending
//! stream entries to blocked consumers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_host::clock;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_replica::batch::Submission;
use cairn_store::Db;
use tokio::time::{MissedTickBehavior, interval_at};

use super::abandoned_snapshots::drop_backup_snapshots;
use super::abandoned_staged_arguments::{self, AbandonedStages, drop_abandoned};
use super::consolidation::Consolidator;
use super::home_databases::Homes;
use super::{databases, eviction, expiry, indexing, stale_database_names};
use crate::routing::router::Router;
use crate::routing::shard_client::ShardClient;

/// Ticks between checks for abandoned stages.
const CLEANUP_TICKS: u64 =
    (abandoned_staged_arguments::INTERVAL.as_millis() / expiry::INTERVAL.as_millis()) as u64;
/// Ticks after startup at which a partly received snapshot is no longer expected to resume.
const PARTIAL_SNAPSHOT_TICKS: u64 = 60 * CLEANUP_TICKS;

/// Maintenance state of one replica.
#[derive(Default)]
struct Maintenance {
    submission: Arc<Submission>,
    reclaimer: expiry::Reclaimer,
    indexer: indexing::Indexer,
    consolidator: Consolidator,
    abandoned: AbandonedStages,
    dedup_sweep: super::dedup_record_expiry::Sweep,
    /// Databases whose reads are not in the log yet.
    read: BTreeSet<Db>,
}

impl Maintenance {
    /// Runs the work due at `tick`; ticks are [`expiry::INTERVAL`] apart. `expires` enables active
    /// expiry and consolidation, which change the data of an idle shard.
    async fn tick(
        &mut self,
        router: &Arc<Router>,
        stats: &Stats,
        homes: &mut Homes,
        expires: bool,
        tick: u64,
    ) {
        let replica = router.replica();
        let mut client = ShardClient::new(router, 0, stats, &mut self.submission);
        self.read.append(&mut replica.read().recency().take_databases());
        if replica.leads() {
            databases::log_accesses(&mut client, &mut self.read).await;
            // Wait until all reads are logged. Otherwise a database that is still in use could
            // expire as idle.
            if self.read.is_empty() {
                databases::maintain(&mut client, stats, homes, &mut self.indexer, expires).await;
            }
            if expires {
                self.reclaimer.reclaim(&mut client, stats).await;
            }
            if tick.is_multiple_of(10) {
                expiry::correct_clock(&mut client).await;
            }
            eviction::evict_excess(&mut client).await;
            self.indexer.backfill(&mut client).await;
            if expires {
                self.consolidator.run(&mut client, tick).await;
            }
            stale_database_names::sweep(&mut client, tick).await;
            self.dedup_sweep.step(&mut client, tick).await;
            if replica.has_due_claims() {
                expiry::propose_noop(&mut client).await;
            }
        } else {
            self.read.clear();
        }
        if tick.is_multiple_of(CLEANUP_TICKS) {
            drop_abandoned(&mut client, &mut self.abandoned).await;
            drop_backup_snapshots(&mut client).await;
            replica.discard_stale_snapshot(tick > PARTIAL_SNAPSHOT_TICKS);
            replica.backups.abort_idle();
        }
    }
}

/// Runs maintenance forever.
pub async fn run(
    router: Arc<Router>,
    stats: Arc<Stats>,
    mut homes: Homes,
    expires: Arc<AtomicBool>,
) {
    let start = clock::now() + clock::until_tick(expiry::INTERVAL);
    let (mut maintenance, mut ticks) =
        (Maintenance::default(), interval_at(start.into(), expiry::INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for tick in 1..=u64::MAX {
        ticks.tick().await;
        router.replica().wait_for_engine().await;
        maintenance.tick(&router, &stats, &mut homes, expires.load(Ordering::Relaxed), tick).await;
    }
}
