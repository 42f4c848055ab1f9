//! The node's periodic work, beside that for each shard: it counts, closes idle connections, and learns the users that
//! its cluster has agreed on.

use std::sync::Arc;

use cairn_store::media::Medium;

use super::Node;
use crate::background::{eviction, expiry};
use crate::ops::{clock, host as machine};
use crate::routing::client::ShardClient;
use crate::server::tasks::cron;
use crate::server::{acl, rdb};
use crate::shard::batch::Submission;
use crate::shard::paging;

/// Ticks of the house between two looks at what a start after a kill goes by: some ten seconds.
const KEPT_TICKS: u64 = 100;

impl Node {
    /// Has a member of a cluster know its users; never ends.
    pub(super) async fn learn_users(&self) {
        if let Some(peers) = &self.peers {
            peers.follow_users_by(acl::follower(&self.shared));
        }
        if !self.shared.first_replica().is_alone() {
            acl::initial::learn(&self.shared, &self.stats).await;
        }
        std::future::pending().await
    }

    /// Does the node's periodic work, beside that for each shard: sampling, closing idle connections.
    pub(super) async fn keep_house(&self) {
        let mut ticks = tokio::time::interval(expiry::EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut submission = Submission::new();
        let shared = &self.shared;
        let mut last = clock::now();
        let mut limit_compared = !self.memory_given || shared.first_replica().is_alone();
        for tick in 1u64.. {
            ticks.tick().await;
            let now = clock::now();
            shared.metrics.sample(clock::millis(now.duration_since(last)));
            shared.io_threads.keep_up(shared);
            last = now;
            if tick % 10 == 1 {
                self.review_paging().await;
            }
            // Signals are heard by this thread too, so it drives the replica for nobody else.
            shared.first_replica().stand_by().await;
            acl::follow(shared);
            if shared.first_replica().leads() {
                let mut way =
                    ShardClient::new(shared.shards.first(), 0, &self.stats, &mut submission);
                self.keep_users(&mut way).await;
                if shared.first_replica().read().store().limit_bytes() == 0 {
                    // A new group's first leader says what all of them count by.
                    eviction::set_limit(&mut way, self.capacity_bytes).await;
                    way.batch().take_replies(&mut Vec::new());
                }
            }
            limit_compared = limit_compared || self.compare_limit();
            if tick % KEPT_TICKS == 0
                && let Some(kept) = &self.kept
            {
                kept.keep_up();
            }
            cron::keep_memory(shared, &self.stats);
            if tick % 10 == 0 {
                cron::sweep(shared, &self.stats, now);
                rdb::save_if_due(shared);
            }
        }
    }

    /// Tells the replicas whether their pools fit in memory. Pools grow, and a container's limit may be changed.
    async fn review_paging(&self) {
        if self.shared.identity.medium != Medium::File.name() {
            return;
        }
        let given = self.shared.config.get().page_cache_bytes;
        let Some(memory_bytes) = given.or_else(machine::memory_bytes) else { return };
        let mut replicas = Vec::new();
        for router in self.shared.shards.here() {
            router.replica().stand_by().await;
            replicas.push(Arc::clone(router.replica()));
        }
        paging::review(&replicas, memory_bytes);
    }

    /// Has the users that the cluster agreed on stay what they are when its data are rolled back, and come from
    /// this node's file where there were none yet.
    async fn keep_users(&self, way: &mut ShardClient<'_>) {
        let shared = &self.shared;
        let is_due = {
            let engine = way.replica().read();
            shared.acl.bring_back(engine.store().view(), &mut way.batch())
        };
        let settings = shared.config.get();
        let is_first =
            settings.names_users() && shared.acl.changes() == 0 && way.replica().takes_version(2);
        if is_first && let Ok(users) = acl::file::configured(&settings) {
            acl::records::push(&mut way.batch(), &acl::replace_users(shared, users));
        } else if !is_due {
            return;
        }
        way.run().await;
        way.batch().take_replies(&mut Vec::new());
        acl::follow(shared);
    }

    /// Says so if the cluster agreed on another memory limit than this node was started with: the
    /// agreed one holds. False while there is nobody yet to have it from.
    fn compare_limit(&self) -> bool {
        if self.shared.shards.is_spread() {
            // The shards' shares of the memory are computed anew all the time.
            return true;
        }
        let replica = self.shared.first_replica();
        let limit = replica.read().store().limit_bytes();
        if limit == 0 || !(replica.leads() || replica.status().hears_leader()) {
            return false;
        }
        if limit != self.capacity_bytes {
            tracing::warn!(
                "--memory {} is not what this node's cluster agreed on, {limit} bytes, which holds; \
                 CONFIG SET maxmemory on any node changes it for all of them",
                self.capacity_bytes
            );
        }
        true
    }
}
