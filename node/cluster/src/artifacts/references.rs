//! The artifacts that this node needs: those its pools reference, and those being fetched or backed
//! up.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_host::clock;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_protocol::cluster::artifacts::{NeededArtifact, NeededArtifacts};
use cairn_protocol::ids::ShardId;
use cairn_replica::replica::Replica;
use cairn_store::artifacts::{ArtifactSearch, Reference};
use futures_util::future::join_all;

use super::{Artifacts, run_blocking};
use crate::routing::router::Router;

/// A replica that takes longer to catch up is not reported as up to date.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// References checked per acquisition of the engine lock.
const CHECK_BATCH_SIZE: usize = 256;

/// Caches the result of each pool's last scan for artifact references.
pub(super) struct ReferenceCache {
    last: HashMap<ShardId, ArtifactSearch>,
    stats: Arc<Stats>,
}

impl ReferenceCache {
    pub(super) fn new(stats: Arc<Stats>) -> ReferenceCache {
        ReferenceCache { last: HashMap::new(), stats }
    }

    /// Returns the references in a replica's pool. Rescans only if they have changed.
    fn of(&mut self, replica: &Replica) -> Result<&[Reference], String> {
        let holds = |search: &ArtifactSearch| {
            let mut parts = search.found().chunks(CHECK_BATCH_SIZE).chain([&[][..]]);
            parts.all(|part| replica.read().store().is_search_current(search, part))
        };
        let last = match self.last.remove(&replica.shard()).filter(holds) {
            Some(last) => last,
            None => self.search(replica)?,
        };
        Ok(self.last.entry(replica.shard()).or_insert(last).found())
    }

    fn search(&self, replica: &Replica) -> Result<ArtifactSearch, String> {
        // The scan finds all references added before the root is pinned. One added later makes the
        // next call scan again.
        let mut search = replica.read().store().search_artifacts();
        let _pinned = replica.pin(&self.stats);
        let failed =
            |error| format!("the artifacts of shard {} cannot be listed: {error}", replica.shard());
        while !replica.read().store().step_artifact_search(&mut search).map_err(failed)? {}
        Ok(search)
    }
}

impl Artifacts {
    /// Returns the files that this node no longer needs, and has yet to remove.
    ///
    /// # Errors
    /// A pool cannot be scanned.
    pub async fn garbage(self: &Arc<Self>) -> Result<Vec<ArtifactId>, String> {
        let needs = self.needs(false).await?.artifacts;
        let needed: HashSet<_> = needs.iter().map(|need| need.artifact.id).collect();
        // Readers postpone the removal, but do not make the file needed.
        let (store, later) = (Arc::clone(&self.artifact_store), clock::now() + CATCH_UP_TIMEOUT);
        run_blocking(move || Ok(store.idle(later, |id| !needed.contains(&id)))).await
    }

    /// Returns the artifacts that this node needs. With `is_linearizable`, a shard is listed only if its
    /// replica has first applied all acknowledged writes.
    pub(super) async fn needs(
        self: &Arc<Self>,
        is_linearizable: bool,
    ) -> Result<NeededArtifacts, String> {
        let routers = self.shards.local();
        let proves = async |router: &Arc<Router>| {
            !is_linearizable
                || tokio::time::timeout(CATCH_UP_TIMEOUT, router.catch_up()).await.unwrap_or(false)
        };
        let proven = join_all(routers.iter().map(proves)).await;
        let shards = routers
            .iter()
            .zip(proven)
            .filter(|(_, is)| *is)
            .map(|(router, _)| router.replica().shard())
            .collect();
        let mut all: HashMap<ArtifactId, (Artifact, bool)> = HashMap::new();
        let mut add = |artifact: Artifact, has_key| {
            all.entry(artifact.id).or_insert((artifact, false)).1 |= has_key
        };
        // This thread also handles signals, so it must not block on an engine.
        if routers.iter().any(|router| router.replica().pool.may_have_artifacts()) {
            let this = Arc::clone(self);
            let named = run_blocking(move || this.references(&routers)).await?;
            named.into_iter().for_each(|reference| add(reference.artifact, !reference.is_staged));
        }
        self.fetches.lock().values().for_each(|fetch| add(fetch.artifact, false));
        let pinned: Vec<_> =
            self.pinned.lock().iter().filter_map(std::sync::Weak::upgrade).collect();
        pinned.iter().flat_map(|pinned| &pinned.0).for_each(|artifact| add(*artifact, false));
        let need = |(artifact, has_key): (Artifact, bool)| NeededArtifact {
            artifact,
            has_key,
            is_held: self.artifact_store.tier_of(artifact.id).is_some(),
        };
        Ok(NeededArtifacts { shards, artifacts: all.into_values().map(need).collect() })
    }

    fn references(&self, routers: &[Arc<Router>]) -> Result<Vec<Reference>, String> {
        let (mut reference_cache, mut all) = (self.reference_cache.lock(), Vec::new());
        reference_cache
            .last
            .retain(|shard, _| routers.iter().any(|router| router.replica().shard() == *shard));
        for replica in routers.iter().map(|router| router.replica()) {
            if replica.read().store().has_artifacts() {
                all.extend(reference_cache.of(replica)?);
            }
        }
        Ok(all)
    }
}
