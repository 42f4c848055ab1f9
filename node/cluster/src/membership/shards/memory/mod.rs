//! Keeps the grants of a [node's memory](cairn_replica::replica::node_memory) current, and exchanges them with
//! its peers. The fuller the node, the smaller the change that triggers a report.

mod eviction_shares;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::Evictable;
use cairn_protocol::cluster::forward::PeerRequest;
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_replica::capacity::STAGE_CHUNK_BYTES;
use cairn_replica::replica::Unready;
use cairn_replica::replica::node_memory::report::MemoryReport;
use cairn_transport::{Call, Class};
use futures_util::future::join_all;

use self::eviction_shares::EvictionShares;
use super::ShardManager;
use crate::routing::router::Router;

/// Minimum interval between reports to the leaders of this node's shards.
const MIN_INTERVAL: Duration = Duration::from_millis(4);
/// Minimum interval between reports to all nodes, which may migrate keys here or become leaders.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between reports while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between reports while evictions are not carried out, as when their keys are locked.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A report of this age is forgotten.
const REPORT_TTL: Duration = Duration::from_secs(3);
/// Keys sampled across all shards, and at least from each.
const SAMPLE_KEYS: u64 = 1024;
const SHARD_SAMPLE_KEYS_MIN: u64 = 8;
/// A sample is used for this long, or to evict the node's memory divided by `SAMPLE_DIVISOR`.
const SAMPLE_TTL: Duration = Duration::from_millis(250);
const SAMPLE_DIVISOR: u64 = 32;
/// Divides `SAMPLE_KEYS` and multiplies `SAMPLE_TTL` when sampling needs disk reads.
const PAGED_SAMPLE_FACTOR: u32 = 4;

impl ShardManager {
    /// Returns the memory that this node's shards share.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.ledger().load().memory_bytes
    }

    /// Limits that memory to `limit_bytes` or, if that is 0 or more, to the node's `--memory`.
    pub fn set_memory_limit(&self, limit_bytes: u64) {
        let own_bytes = self.settings.capacity_bytes;
        let bytes = if limit_bytes == 0 { own_bytes } else { limit_bytes.min(own_bytes) };
        self.memory.ledger().set_memory(bytes);
        self.memory.changed.notify_one();
    }

    /// Issues this node's grants and eviction requests, forever.
    pub(super) async fn share_memory(&self) {
        self.shards.wait_until_sharded().await;
        let first = self.shards.first().replica();
        let (mut shares, mut requested_bytes, mut spare_bytes) = (EvictionShares::default(), 0, 0);
        let [mut next_sample, mut next_broadcast, mut next_measurement] = [self.now(); 3];
        let peers_heard_by = self.now() + REPORT_TTL;
        // Starts above the numbers of this node's previous process.
        for sequence in first.wall_ms().. {
            let (version, routers) = (self.shards.version(), self.shards.local());
            let is_catching_up = routers.iter().any(|it| !it.replica().raft.has_caught_up());
            self.open_accounts(&routers).await;
            self.survey_evictable(&routers, &mut shares);
            let (now, load) = (self.now(), self.memory.ledger().load());
            let is_stale =
                now >= next_sample || requested_bytes > load.memory_bytes / SAMPLE_DIVISOR;
            if load.excess_bytes > 0 && is_stale {
                let factor = if first.paging.is_on() { PAGED_SAMPLE_FACTOR } else { 1 };
                let keys = SAMPLE_KEYS / u64::from(factor);
                sample_keys(&routers, &mut shares, keys, first.wall_ms()).await;
                (next_sample, requested_bytes) = (now + SAMPLE_TTL * factor, 0);
            }
            let is_broadcast = now >= next_broadcast;
            if is_broadcast {
                next_broadcast = now + self.scaled_interval(BROADCAST_INTERVAL);
                if now >= next_measurement {
                    (next_measurement, spare_bytes) =
                        (now + IDLE_INTERVAL, first.location().import_space_bytes());
                }
                self.memory.ledger().retain_reports(|at| now < at + REPORT_TTL);
            }
            let lagging = lagging_shards(&routers);
            let report = {
                let mut ledger = self.memory.ledger();
                let load = ledger.load();
                let requests = shares.requests(&load);
                requested_bytes += requests.values().map(|request| request.bytes).sum::<u64>();
                let party_bytes = shares.largest_party_bytes(&load);
                ledger.set_lagging(&lagging);
                let mut report = ledger.report(sequence, &requests, spare_bytes, party_bytes);
                if now < peers_heard_by && lagging.iter().any(|it| ledger.lacks_peer_size(*it)) {
                    // The sizes predate the restart, so set no limit yet, as while it was down.
                    report.grants.clear();
                }
                report
            };
            self.start_evictions(&report);
            self.send_report(&report, &routers, is_broadcast);
            drop(routers);
            self.sleep(MIN_INTERVAL).await;
            let is_settled = is_broadcast && !is_catching_up && lagging.is_empty();
            let interval = match report.grants.values().any(|grant| grant.eviction.bytes > 0) {
                true => EVICTION_RETRY_INTERVAL,
                false if is_settled => IDLE_INTERVAL,
                false => BROADCAST_INTERVAL,
            };
            tokio::select! {
                biased;
                () = self.memory.changed.notified() => {}
                () = self.shards.wait_for_table_after(version) => {}
                () = self.sleep(interval) => {}
            }
        }
    }

    /// Makes the ledger's accounts match the local replicas.
    async fn open_accounts(&self, routers: &[Arc<Router>]) {
        let local: BTreeSet<ShardId> = routers.iter().map(|it| it.replica().shard()).collect();
        self.memory.ledger().retain_shards(|shard| local.contains(&shard));
        for replica in routers.iter().map(|router| router.replica()) {
            // A replica that catches up may grow before another one applies the matching deletes.
            let is_syncing = replica.raft.is_in_initial_sync() || !replica.raft.has_caught_up();
            let shard = replica.shard();
            if !self.memory.ledger().open(shard, is_syncing) {
                continue;
            }
            replica.wait_for_engine().await;
            // Keys that are about to migrate may exceed this node's memory.
            let table = self.shards.table();
            let is_resharding = table.is_moving || table.map.has_units_on_first();
            self.memory.ledger().open(shard, is_resharding);
            replica.share_memory(&self.memory);
            self.memory.ledger().open(shard, is_syncing);
        }
    }

    /// Records what each shard could evict now.
    fn survey_evictable(&self, routers: &[Arc<Router>], shares: &mut EvictionShares) {
        let before = std::mem::take(&mut shares.shards);
        for replica in routers.iter().map(|router| router.replica()) {
            let (shard, rules) = (replica.shard(), replica.eviction());
            let evictable = match () {
                () if !rules.is_on() => None,
                () if replica.is_engine_busy() => before.get(&shard).copied(),
                // The scrubber reports corruption.
                () => replica.read().evictable(rules.policy).ok(),
            };
            shares.shards.extend(evictable.map(|it| (shard, it)));
            let evicts_all_keys = rules.is_on() && !rules.policy.is_volatile();
            let Evictable { shared_bytes, tenant_bytes, hidden_bytes, .. } =
                evictable.unwrap_or_default();
            // A staged value is about to become a key, and may be one on the leader already.
            let has_staged = evicts_all_keys && hidden_bytes >= STAGE_CHUNK_BYTES as u64;
            let bytes = shared_bytes + tenant_bytes + if has_staged { hidden_bytes } else { 0 };
            self.memory.ledger().set_evictable(shard, bytes, evicts_all_keys);
        }
    }

    /// Sends a report without waiting for replies. The next one makes up for a lost one.
    fn send_report(&self, report: &MemoryReport, routers: &[Arc<Router>], is_broadcast: bool) {
        let Some((transport, _)) = &self.peers else { return };
        let (first, payload) = (self.shards.first().replica(), Bytes::from(report.encode()));
        let nodes: BTreeSet<NodeId> = match is_broadcast {
            true => first.members().iter().map(|member| member.node).collect(),
            false => routers.iter().filter_map(|it| it.replica().view().leader()).collect(),
        };
        for to in nodes.into_iter().filter(|node| *node != transport.node()) {
            let request = Request::Forward(PeerRequest::MemoryReport(payload.clone()).into());
            let (class, shard, deadline) = (Class::Replication, ShardId::FIRST, IDLE_INTERVAL);
            let (transport, call) =
                (Arc::clone(transport), Call { to, class, shard, request, deadline });
            drop(first.executor().spawn(async move { drop(transport.call(call).await) }));
        }
    }

    /// Adopts a peer's encoded report.
    pub fn serve_memory_report(&self, from: NodeId, payload: &[u8]) -> Reply {
        if let Some(report) = MemoryReport::decode(payload) {
            let now = self.now();
            self.memory.ledger().record_report(from, report.clone(), now);
            self.start_evictions(&report);
        }
        Reply::Forward(Forwarded::Done { count: 0, flags: 0, payload: Bytes::new() })
    }

    /// Wakes the local leaders that a report asks to evict.
    fn start_evictions(&self, report: &MemoryReport) {
        let asked = report.grants.iter().filter(|(_, grant)| grant.eviction.bytes > 0);
        for router in asked.filter_map(|(shard, _)| self.shards.by_id(*shard)) {
            if router.replica().leads() {
                router.replica().eviction_requested().notify_one();
            }
        }
    }
}

/// Returns the shards whose local replica is catching up. One that is stuck will free no memory.
fn lagging_shards(routers: &[Arc<Router>]) -> Vec<ShardId> {
    let behind = routers.iter().map(|it| it.replica()).filter(|it| it.raft.is_behind());
    behind.filter(|it| it.unready() == Some(Unready::Behind)).map(|it| it.shard()).collect()
}

/// Samples the keys of the shards that can evict now, in proportion to their size.
async fn sample_keys(routers: &[Arc<Router>], shares: &mut EvictionShares, keys: u64, now_ms: u64) {
    let all_bytes: u64 = shares.shards.values().map(|it| it.shared_bytes).sum();
    let samples = routers.iter().map(|router| router.replica()).filter_map(|replica| {
        let has_leader = replica.leads() || replica.view().leader().is_some();
        let shared = shares.shards.get(&replica.shard())?;
        if shared.shared_keys == 0 || !has_leader || replica.is_engine_busy() {
            return None;
        }
        let count = (keys * shared.shared_bytes / all_bytes.max(1)).max(SHARD_SAMPLE_KEYS_MIN);
        Some(async move { Some((replica.shard(), replica.sample_scores(count, now_ms).await?)) })
    });
    let samples = join_all(samples).await.into_iter().flatten().collect();
    shares.set_samples(samples);
}
