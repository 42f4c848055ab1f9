//! The engine version whose rules new entries follow.
//!
//! A leader logs a switch to [`ENGINE_VERSION_OLDEST`] or later before any other entry, so code
//! above the replica relies on that version without asking. The switch to [`ENGINE_VERSION`] waits
//! until all nodes support it.

use std::sync::atomic::Ordering;

use cairn_engine::{ENGINE_VERSION, ENGINE_VERSION_OLDEST, Engine};
use cairn_protocol::cluster::envelope::ENGINE_6;
use cairn_protocol::ids::ShardId;

use crate::replica::Replica;

impl Replica {
    /// Returns the engine version of the next entry.
    pub fn engine_version(&self) -> u16 {
        match self.is_standalone() {
            true => ENGINE_VERSION,
            false => self.switched_version().max(ENGINE_VERSION_OLDEST),
        }
    }

    /// Returns whether this node may accept a command that needs `engine_version`. An older member
    /// would halt on it. Followers leave the check to the leader.
    #[inline]
    pub fn accepts_version(&self, engine_version: u16) -> bool {
        engine_version <= ENGINE_VERSION_OLDEST
            || !self.leads()
            || engine_version <= self.engine_version()
    }

    /// Checks just before logging that all members support `engine_version`. The earlier check is
    /// skipped on a follower of the first shard, but that node may lead the command's shard.
    pub(super) fn may_log(&self, engine_version: u16) -> bool {
        engine_version <= self.cluster_version() || engine_version <= self.engine_version()
    }

    /// Returns the version of the last applied switch, or 0. Never blocks on the engine lock.
    pub fn switched_version(&self) -> u16 {
        match self.switched_version.load(Ordering::Relaxed) {
            ENGINE_VERSION => ENGINE_VERSION,
            known => self.try_read_data().map_or(known, |engine| self.record_switch(&engine)),
        }
    }

    /// Records and returns the version of the last switch that `engine` has applied, or 0.
    pub(super) fn record_switch(&self, engine: &Engine) -> u16 {
        let applied = engine.upgraded_version().unwrap_or(0);
        self.switched_version.fetch_max(applied, Ordering::Relaxed).max(applied)
    }

    /// Returns whether the switch to the newest version is still to come, and no member is known
    /// to be too old for it.
    pub fn expects_switch(&self) -> bool {
        self.switched_version() < ENGINE_VERSION && self.members_support_newest(true)
    }

    /// Returns whether every node that can hold this shard supports the newest version.
    pub(super) fn may_switch(&self) -> bool {
        match self.shard == ShardId::FIRST || self.is_standalone() {
            true => self.members_support_newest(false),
            // Checking the group's members is not enough: any cluster node may join it.
            false => self.cluster_version() == ENGINE_VERSION,
        }
    }

    /// Records that the first shard has switched to `version`. All cluster nodes support it,
    /// including those that are down, and older nodes cannot join.
    pub fn record_cluster_version(&self, version: u16) {
        self.cluster_version.fetch_max(version, Ordering::Relaxed);
    }

    pub(super) fn cluster_version(&self) -> u16 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// `if_unheard` is the answer for a member that has sent no Hello yet.
    fn members_support_newest(&self, if_unheard: bool) -> bool {
        let Some(transport) = self.transport().filter(|_| !self.is_standalone()) else {
            return true;
        };
        let (peers, own) = (transport.peers(), transport.node());
        self.members().into_iter().filter(|member| member.node != own).all(|member| {
            let peer = peers.iter().find(|peer| peer.node == member.node);
            let hello = peer.and_then(|peer| peer.hello.as_ref());
            hello.map_or(if_unheard, |hello| hello.has_feature(ENGINE_6))
        })
    }
}
