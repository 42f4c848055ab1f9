//! Compatibility with older builds: the highest engine version that all group members support.

use std::sync::atomic::Ordering;

use cairn_engine::{ENGINE_V4, ENGINE_VERSION, ENGINE_VERSION_BASE, Engine};
use cairn_protocol::cluster::envelope::{ENGINE_2, ENGINE_3, ENGINE_4};
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::ShardId;

use crate::replica::Replica;

impl Replica {
    /// Returns whether this node may rely on `rule` when it builds a request. Code that holds the
    /// engine lock asks the store instead.
    #[inline(always)]
    pub fn supports(&self, rule: Rule) -> bool {
        match rule.since() {
            // Versions before 4 are not activated by a log entry, so only the leader knows whether
            // all members support them.
            version @ ..ENGINE_V4 => self.accepts_version(version),
            ENGINE_V4 => self.all_support_engine_v4(),
            _ => self.is_standalone() || self.read_data().store().supports(rule),
        }
    }

    /// Returns the highest engine version that all members are known to support.
    pub fn engine_version(&self) -> u16 {
        match self.is_standalone() {
            true => ENGINE_VERSION,
            false => self.common_version.load(Ordering::Relaxed),
        }
    }

    /// Returns whether this node may accept a command that needs `engine_version`. An older member
    /// would halt on it. Followers leave the check to the leader.
    pub fn accepts_version(&self, engine_version: u16) -> bool {
        !self.leads() || self.all_support_version(engine_version)
    }

    /// Checks just before logging that all members support `engine_version`. The earlier check is
    /// skipped on a follower of the first shard, but that node may lead the command's shard. All
    /// builds with sharding support engine version 2.
    pub(super) fn may_log(&self, engine_version: u16) -> bool {
        engine_version <= self.cluster_version().max(2) || self.all_support_version(engine_version)
    }

    /// Returns whether all members are known to support `engine_version`.
    pub(super) fn all_support_version(&self, engine_version: u16) -> bool {
        engine_version <= self.engine_version() || engine_version <= self.refresh_common_version()
    }

    /// Recomputes and returns the common engine version. The pool records versions that all members
    /// once supported, so a member that is down need not announce its version again.
    pub(super) fn refresh_common_version(&self) -> u16 {
        // The caller may already hold the read lock.
        let engine = self.pool.engine.read_recursive();
        let store = engine.store();
        let (switched, had_third, is_filled) =
            (engine.upgraded_version(), store.needs_engine_v3(), store.supports(Rule::FullLimit));
        drop(engine);
        // Versions 4 and later take effect only once the log entry that switches to them is
        // applied.
        let found = if let Some(version) = switched {
            version
        } else if had_third || self.is_cluster_upgraded() || self.peers_support(ENGINE_3, || false)
        {
            3
        } else if is_filled || self.peers_support(ENGINE_2, || false) {
            2
        } else {
            ENGINE_VERSION_BASE
        };
        self.common_version.fetch_max(found, Ordering::Relaxed).max(found)
    }

    /// Records a version switch that was just applied. For callers that hold the engine lock.
    pub(super) fn record_version_switch(&self, engine: &Engine) {
        if let Some(version) = engine.upgraded_version().filter(|it| *it > self.engine_version()) {
            self.common_version.fetch_max(version, Ordering::Relaxed);
        }
    }

    /// Returns the engine version of the last applied switch. Never blocks on the engine lock.
    pub fn switched_version(&self) -> Option<u16> {
        let known = self.common_version.load(Ordering::Relaxed);
        let known = (known >= ENGINE_V4).then_some(known);
        if known == Some(ENGINE_VERSION) {
            return known;
        }
        known
            .max(self.pool.engine.try_read_recursive().and_then(|engine| engine.upgraded_version()))
    }

    /// Returns true if no switch has been applied yet and no member is known to be too old for one.
    pub fn expects_switch(&self) -> bool {
        self.switched_version().is_none() && self.peers_support(ENGINE_4, || true)
    }

    /// Returns whether all cluster nodes support engine version 4, which adds dedup records and
    /// named databases.
    pub fn all_support_engine_v4(&self) -> bool {
        let is_known = self.engine_version() >= ENGINE_V4 || self.is_cluster_upgraded();
        // Block on a busy engine: a false negative would reject a database name, or send a batch
        // that cannot be retried.
        let has_switched =
            || self.pool.engine.read_recursive().store().upgraded_version().is_some();
        is_known || has_switched() && self.refresh_common_version() >= ENGINE_V4
    }

    /// Records that the first shard has switched to `version`. All cluster nodes support it,
    /// including those that are down, and older nodes cannot join.
    pub fn record_cluster_version(&self, version: u16) {
        self.cluster_version.fetch_max(version, Ordering::Relaxed);
    }

    /// Returns the recorded cluster version, or 0.
    pub(super) fn cluster_version(&self) -> u16 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    fn is_cluster_upgraded(&self) -> bool {
        self.cluster_version() >= ENGINE_V4
    }

    /// Returns whether all other members support `feature`. `unheard` gives the answer for members
    /// that have not announced their features yet.
    pub(super) fn peers_support(&self, feature: u64, unheard: impl Fn() -> bool) -> bool {
        let Some(transport) = self.transport().filter(|_| !self.is_standalone()) else {
            return true;
        };
        let (peers, own) = (transport.peers(), transport.node());
        // A new shard begins with one member, and any node of the cluster may join it.
        let mut hellos = peers.iter().filter_map(|peer| peer.hello.as_ref());
        let is_open = self.shard != ShardId::FIRST && !self.is_cluster_upgraded();
        if is_open && hellos.any(|hello| !hello.has_feature(feature)) {
            return false;
        }
        self.members().into_iter().filter(|member| member.node != own).all(|member| {
            let peer = peers.iter().find(|peer| peer.node == member.node);
            let hello = peer.and_then(|peer| peer.hello.as_ref());
            hello.map_or_else(&unheard, |hello| hello.has_feature(feature))
        })
    }
}
