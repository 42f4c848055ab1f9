//! Node-wide periodic tasks: sampling metrics, closing idle connections and loading the committed
//! users.

use std::sync::Arc;

use cairn_cluster::background::{eviction, expiry};
use cairn_cluster::routing::shard_client::ShardClient;
use cairn_host::{clock, host as machine};
use cairn_replica::batch::Submission;
use cairn_replica::paging::{self, Resources};
use cairn_server::tasks::{cron, member_requests};
use cairn_server::{acl, rdb, settings};
use cairn_store::media::Medium;
use futures_util::future::join;

use super::Node;

/// Ticks between refreshes of the run markers: about ten seconds.
const RUN_MARKER_TICKS: u64 = 100;

impl Node {
    /// Loads a cluster member's users and settings. Never returns.
    pub(super) async fn load_users(&self) {
        if let Some(peers) = &self.peers {
            peers.set_user_sync(acl::catch_up_handler(&self.shared, Arc::clone(&self.stats)));
            let erasure = cairn_server::erasure::peer_handler(&self.shared);
            peers.set_member_handlers(erasure, member_requests::handler(&self.shared));
        }
        if !self.shared.first_replica().is_standalone() {
            let on_contact = async || {
                let settings = settings::apply_configuration(&self.shared, &self.stats);
                join(settings, member_requests::adopt_pause(&self.shared)).await;
            };
            acl::initial_sync::sync_users(&self.shared, &self.stats, on_contact).await;
        }
        settings::maintain(&self.shared, &self.stats).await;
    }

    /// Runs the node-wide periodic tasks. Never returns.
    pub(super) async fn run_housekeeping(&self) {
        let mut ticks = tokio::time::interval(expiry::INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut submission = Submission::new();
        let shared = &self.shared;
        let mut last = clock::now();
        let mut limit_compared = !self.memory_given || shared.first_replica().is_standalone();
        for tick in 1..=u64::MAX {
            ticks.tick().await;
            let now = clock::now();
            shared.metrics.sample(clock::millis(now.duration_since(last)));
            shared.io_threads.autoscale(shared);
            last = now;
            if tick % 10 == 1 {
                self.review_paging().await;
            }
            // Wait for the engine to be free first. This thread also handles signals, so it must
            // not end up doing the replica's work for other tasks.
            shared.first_replica().wait_for_engine().await;
            acl::refresh_users(shared);
            settings::refresh(shared);
            let first = shared.first_replica();
            if first.leads() && first.read().store().limit_bytes() == 0 {
                // A new group's first leader sets the memory limit for all replicas.
                let mut client =
                    ShardClient::new(shared.shards.first(), 0, &self.stats, &mut submission);
                eviction::set_limit(&mut client, self.capacity_bytes).await;
                client.batch().take_replies(&mut Vec::new());
            }
            limit_compared = limit_compared || self.compare_limit();
            if tick % RUN_MARKER_TICKS == 0
                && let Some(kept) = &self.kept
            {
                kept.refresh();
            }
            cron::enforce_client_memory(shared, &self.stats);
            if tick % 10 == 0 {
                cron::sweep(shared, &self.stats, now);
                rdb::save_if_due(shared);
                shared.artifacts.set_backup_lag(shared.shard_manager.backup_lag());
                let shared = std::sync::Arc::clone(shared);
                tokio::task::spawn_blocking(move || {
                    shared.shard_manager.maintain_backup_reports(&shared.identity.dir, false)
                });
            }
        }
    }

    /// Tells the replicas whether their pools fit in memory. Pools grow, and a container's limit may be changed.
    async fn review_paging(&self) {
        if self.shared.identity.medium != Medium::File.name() {
            return;
        }
        let given = self.shared.config.get().page_cache_bytes;
        let Some(cache_bytes) = given.or_else(machine::memory_bytes) else { return };
        let mut replicas = Vec::new();
        for router in self.shared.shards.local() {
            router.replica().wait_for_engine().await;
            replicas.push(Arc::clone(router.replica()));
        }
        let limit_bytes = match self.shared.shards.is_sharded() {
            true => self.capacity_bytes,
            false => self.shared.first_replica().read().store().limit_bytes(),
        };
        let free_bytes = cairn_store::media::free_bytes_in(&self.shared.identity.dir).unwrap_or(0);
        paging::review(&replicas, Resources { cache_bytes, limit_bytes, free_bytes });
        for replica in replicas {
            replica.review_retention(|node| self.shared.shard_manager.is_responsive(node));
        }
    }

    /// Warns if `--memory` differs from the cluster's committed limit, which takes precedence.
    /// Returns false while that limit is unknown.
    fn compare_limit(&self) -> bool {
        if self.shared.shard_manager.stored_map().is_some() {
            // There is nothing to compare: the shards' limits are continuously recomputed from each
            // node's `--memory`.
            return true;
        }
        let replica = self.shared.first_replica();
        let limit = replica.read().store().limit_bytes();
        if limit == 0 || !(replica.leads() || replica.status().hears_leader()) {
            return false;
        }
        if limit != self.capacity_bytes {
            tracing::warn!(
                "--memory {} is overridden by the cluster's limit of {limit} bytes; CONFIG SET \
                 maxmemory on any node changes it for all nodes",
                self.capacity_bytes
            );
        }
        true
    }
}
