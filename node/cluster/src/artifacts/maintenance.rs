//! Periodic maintenance: fetches referenced files, removes unreferenced ones and promotes hot ones.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_engine::read_shard_map;
use cairn_host::clock;
use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::cluster::artifacts::NeededArtifacts;
use cairn_protocol::ids::{NodeId, ShardId};
use futures_util::future::join3;
use tokio::runtime::Handle;

use super::{Artifacts, run_blocking, strip_error_code};

const INTERVAL: Duration = Duration::from_millis(500);
/// How long an unreferenced file is kept. It may be read again, or be a new artifact that is not
/// yet staged in the log.
const GC_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Delay before a failed fetch is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// An artifact's last failed fetch.
#[derive(Clone, Copy)]
struct Failure {
    at: Instant,
    /// No node has the file, so waiting for it would keep this one unready forever.
    is_lost: bool,
}

type Failures = HashMap<ArtifactId, Failure>;
/// The voters of each shard.
type VotersByShard = BTreeMap<ShardId, Vec<NodeId>>;

impl Artifacts {
    /// Sets the runtime for fetches and peer requests.
    pub fn run_on(&self, runtime: &Handle) {
        self.runtime.get_or_init(|| runtime.clone());
    }

    /// Runs maintenance forever. The loops are independent, so that a long fetch does not delay
    /// garbage collection.
    pub async fn run_maintenance(self: &Arc<Self>) {
        join3(self.fetch_missing(), self.collect_garbage(), self.scrub()).await;
    }

    async fn fetch_missing(self: &Arc<Self>) {
        let mut failed = Failures::new();
        loop {
            let routers = self.shards.local();
            let replicas = || routers.iter().map(|router| router.replica());
            // Only a replica that is current at the start shows all the files that it needs.
            let current: HashMap<_, _> = replicas()
                .filter(|it| it.raft.is_member() && it.raft.is_populated() && !it.raft.is_behind())
                .map(|it| (it.shard(), it.executor().now()))
                .collect();
            let is_starting = current.len() < routers.len();
            let is_awaited = replicas().any(|it| self.is_behind(it));
            drop(routers);
            self.fetched_shards.lock().retain(|shard, _| current.contains_key(shard));
            // Ignore scan errors here: the garbage collection loop logs them.
            if let Ok(needs) = self.needs(false).await {
                failed = self.fetch_missing_once(needs, failed, is_awaited).await;
                if failed.values().all(|failure| failure.is_lost) {
                    *self.fetched_shards.lock() = current;
                }
            }
            tokio::time::sleep(if is_starting { INTERVAL / 10 } else { INTERVAL }).await;
        }
    }

    /// Fetches missing files, and returns those that are still missing. Skips recent failures,
    /// unless the node's readiness `is_awaited` and depends on them.
    async fn fetch_missing_once(
        self: &Arc<Self>,
        needs: NeededArtifacts,
        before: Failures,
        is_awaited: bool,
    ) -> Failures {
        let lacking = needs.artifacts.iter().filter(|need| need.has_key && !need.is_held);
        self.missing.store(lacking.clone().count() as u64, Ordering::Relaxed);
        let mut failed = Failures::new();
        for artifact in lacking.map(|need| need.artifact) {
            let last = before.get(&artifact.id).copied();
            if let Some(last) = last.filter(|last| last.at.elapsed() < RETRY_DELAY)
                && (last.is_lost || !is_awaited)
            {
                failed.insert(artifact.id, last);
                continue;
            }
            let Err(why) = self.fetch(artifact, None).await else {
                self.missing.fetch_sub(1, Ordering::Relaxed);
                continue;
            };
            if last.is_none() {
                tracing::warn!("an artifact is missing here: {}", strip_error_code(&why));
            }
            let is_lost = self.is_lost(artifact).await;
            failed.insert(artifact.id, Failure { at: clock::now(), is_lost });
        }
        failed
    }

    async fn collect_garbage(self: &Arc<Self>) {
        let mut last_failure = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.artifact_store.is_empty() {
                continue;
            }
            let failure = self.collect_garbage_once().await.err();
            if let Some(why) = failure.as_ref().filter(|_| failure != last_failure) {
                tracing::warn!("artifact garbage collection skipped: {}", strip_error_code(why));
            }
            last_failure = failure;
        }
    }

    async fn collect_garbage_once(self: &Arc<Self>) -> Result<(), String> {
        let grace = GC_GRACE_PERIOD + *self.backup_lag.lock();
        let Some(since) = clock::now().checked_sub(grace) else { return Ok(()) };
        let needed: HashSet<_> =
            self.needs(false).await?.artifacts.iter().map(|need| need.artifact.id).collect();
        // Forget corrupt artifacts only when all local replicas have caught up. A lagging one may
        // not yet have the key that references the artifact.
        if self.shards.local().iter().all(|router| !self.is_behind(router.replica())) {
            self.artifact_store.forget_corrupt(|id| !needed.contains(&id));
        }
        let store = Arc::clone(&self.artifact_store);
        let mut idle =
            run_blocking(move || Ok(store.idle(since, |id| !needed.contains(&id)))).await?;
        // Ask all nodes twice. One round can miss a key that migrates to a shard that has already
        // answered.
        for _ in 0..2 {
            if !idle.is_empty() {
                let all = self.collect_needs(true).await?;
                let this = Arc::clone(self);
                let groups = run_blocking(move || Ok(this.groups())).await?;
                idle = unneeded(idle, self.shards.node(), &groups, &all);
            }
        }
        let store = Arc::clone(&self.artifact_store);
        run_blocking(move || {
            store.remove(&idle, Some(since));
            store.promote();
            Ok(())
        })
        .await
    }

    /// Returns the voters according to the first shard's pool, which never lags the routing table.
    fn groups(&self) -> VotersByShard {
        let first = self.shards.first().replica();
        let map = read_shard_map(&first.read().store().view());
        // The map of a member converted to standalone still lists its former peers.
        let nodes = |placed: Vec<NodeId>| {
            if self.peers.is_some() { placed } else { vec![self.shards.node()] }
        };
        let others = map
            .into_iter()
            .flat_map(|map| map.shards)
            .map(|(shard, placed)| (shard, nodes(placed.nodes)));
        others
            .chain([(ShardId::FIRST, nodes(first.raft.committed_voters().into_iter().collect()))])
            .collect()
    }
}

/// Returns the `idle` files that node `own` may remove. A majority of each shard must report
/// up-to-date references, including `own` if it has a replica. A file is kept while any node needs
/// it and lacks it.
fn unneeded(
    mut idle: Vec<ArtifactId>,
    own: NodeId,
    groups: &VotersByShard,
    all: &BTreeMap<NodeId, NeededArtifacts>,
) -> Vec<ArtifactId> {
    let is_linearizable = |(shard, nodes): (&ShardId, &Vec<NodeId>)| {
        let proves =
            |node: &NodeId| all.get(node).is_some_and(|needs| needs.shards.contains(shard));
        nodes.iter().filter(|node| proves(node)).count() > nodes.len() / 2
            && (proves(&own) || !nodes.contains(&own))
    };
    if !groups.iter().all(is_linearizable) {
        return Vec::new();
    }
    let needs =
        all.iter().flat_map(|(node, needs)| needs.artifacts.iter().map(move |need| (*node, need)));
    let kept: HashSet<_> = needs
        .filter(|(node, need)| *node == own || !need.is_held)
        .map(|(_, need)| need.artifact.id)
        .collect();
    idle.retain(|id| !kept.contains(id));
    idle
}

#[cfg(test)]
mod tests {
    use cairn_protocol::artifact::Artifact;
    use cairn_protocol::cluster::artifacts::NeededArtifact;

    use super::*;

    const ID: ArtifactId = ArtifactId([1; 16]);

    /// Whether node 1 removes the file. Nodes 1 to 3 host shard 0, nodes 2 to 4 shard 1. Each
    /// answer is a node, its caught-up shards and, if it needs the file, whether it has it.
    fn is_removed(answers: &[(u64, &[u32], Option<bool>)]) -> bool {
        let nodes = |first: u64| (first..first + 3).map(NodeId).collect();
        let groups = VotersByShard::from([(ShardId(0), nodes(1)), (ShardId(1), nodes(2))]);
        let answer = |(node, shards, is_held): &(u64, &[u32], Option<bool>)| {
            let artifact = Artifact { id: ID, len_bytes: 1, crc32: 0 };
            let artifacts = is_held
                .iter()
                .map(|&is_held| NeededArtifact { artifact, has_key: true, is_held })
                .collect();
            (
                NodeId(*node),
                NeededArtifacts {
                    shards: shards.iter().copied().map(ShardId).collect(),
                    artifacts,
                },
            )
        };
        !unneeded(vec![ID], NodeId(1), &groups, &answers.iter().map(answer).collect()).is_empty()
    }

    #[test]
    fn a_file_is_removed_only_when_every_shard_confirms_no_node_lacks_it() {
        assert!(
            is_removed(&[(1, &[0], None), (2, &[0, 1], None), (4, &[1], None)]),
            "node 3 may be down"
        );
        assert!(is_removed(&[(1, &[0], None), (2, &[0, 1], Some(true)), (4, &[1], Some(true))]));
        assert!(!is_removed(&[(1, &[0], None), (2, &[0, 1], Some(true)), (4, &[1], Some(false))]));
        assert!(!is_removed(&[(1, &[0], Some(true)), (2, &[0, 1], None), (4, &[1], None)]));
        assert!(
            !is_removed(&[(1, &[0], None), (2, &[0, 1], None), (4, &[], None)]),
            "shard 1 has no majority"
        );
        assert!(
            !is_removed(&[(1, &[], None), (2, &[0, 1], None), (3, &[0, 1], None)]),
            "this node is behind"
        );
    }
}
