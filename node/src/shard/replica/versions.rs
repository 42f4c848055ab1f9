//! The newest engine that every member of the group has.

use std::sync::atomic::Ordering;

use cairn_engine::{ENGINE_VERSION, ENGINE_VERSION_USUAL, Engine, FOURTH_ENGINE};
use cairn_protocol::cluster::envelope::{ENGINE_2, ENGINE_3, ENGINE_4};
use cairn_protocol::ids::ShardId;

use crate::shard::replica::Replica;

impl Replica {
    /// The newest engine that every member is known to have.
    pub(crate) fn engine_version(&self) -> u16 {
        match self.is_alone() {
            true => ENGINE_VERSION,
            false => self.common_version.load(Ordering::Relaxed),
        }
    }

    /// Whether this node need not refuse what needs an engine of that version: a member that has an older one
    /// would stop at it. Whoever follows leaves that to the leader.
    pub fn takes_version(&self, engine_version: u16) -> bool {
        !self.leads() || self.have_all(engine_version)
    }

    /// The last check before the log. A node lets a new command pass while it follows the first shard, and may lead
    /// the command's own shard, now or after an election. All builds with shards have the second engine.
    pub(super) fn may_log(&self, engine_version: u16) -> bool {
        engine_version <= self.cluster_version().max(2) || self.have_all(engine_version)
    }

    /// Whether every member is known to have that engine.
    pub(super) fn have_all(&self, engine_version: u16) -> bool {
        engine_version <= self.engine_version() || engine_version <= self.note_upgraded()
    }

    /// Takes note of the newest engine that every member has. The pool shows what each of them had once, so that one
    /// which is down now need not say it again.
    pub(super) fn note_upgraded(&self) -> u16 {
        // The caller may be in a run of reads.
        let engine = self.engine.read_recursive();
        let store = engine.store();
        let (switched, had_third, is_filled) =
            (engine.switched_version(), store.needs_third_engine(), store.fills_limit());
        drop(engine);
        // Versions from 4 on count only from their switch on.
        let found = if let Some(version) = switched {
            version
        } else if had_third || self.is_cluster_upgraded() || self.others_know(ENGINE_3, || false) {
            3
        } else if is_filled || self.others_know(ENGINE_2, || false) {
            2
        } else {
            ENGINE_VERSION_USUAL
        };
        self.common_version.fetch_max(found, Ordering::Relaxed).max(found)
    }

    /// Takes note of a switch that has just been applied, for a caller that holds the engine.
    pub(super) fn note_switch(&self, engine: &Engine) {
        if let Some(version) = engine.switched_version().filter(|it| *it > self.engine_version()) {
            self.common_version.fetch_max(version, Ordering::Relaxed);
        }
    }

    /// The engine version of the last switch that is applied here. It never waits for the engine.
    pub(crate) fn switched_version(&self) -> Option<u16> {
        let known = self.common_version.load(Ordering::Relaxed);
        let known = (known >= FOURTH_ENGINE).then_some(known);
        if known == Some(ENGINE_VERSION) {
            return known;
        }
        known.max(self.engine.try_read_recursive().and_then(|engine| engine.switched_version()))
    }

    /// Whether no switch is applied here yet, although no member is known to be too old for one.
    pub(crate) fn expects_switch(&self) -> bool {
        self.switched_version().is_none() && self.others_know(ENGINE_4, || true)
    }

    /// Whether every node of the cluster has the fourth engine, and so receipts and the names of databases.
    pub(crate) fn all_have_fourth_engine(&self) -> bool {
        let is_known = self.engine_version() >= FOURTH_ENGINE || self.is_cluster_upgraded();
        // A busy engine is waited for: a wrong "no" would refuse a name, or send a batch that cannot be repeated.
        let has_switched = || self.engine.read_recursive().store().has_fourth_engine();
        is_known || has_switched() && self.note_upgraded() >= FOURTH_ENGINE
    }

    /// Takes note that the first shard has switched to `version`: every node of the cluster has that engine, also one
    /// that is down, and no older one is let in.
    pub(crate) fn note_cluster_version(&self, version: u16) {
        self.membership.cluster_version.fetch_max(version, Ordering::Relaxed);
    }

    /// The version noted there, or 0.
    pub(super) fn cluster_version(&self) -> u16 {
        self.membership.cluster_version.load(Ordering::Relaxed)
    }

    fn is_cluster_upgraded(&self) -> bool {
        self.cluster_version() >= FOURTH_ENGINE
    }

    /// Whether all other members know `feature`; `unheard` answers for one that has not said what it knows.
    pub(super) fn others_know(&self, feature: u64, unheard: impl Fn() -> bool) -> bool {
        let Some(transport) = self.transport.get().filter(|_| !self.is_alone()) else {
            return true;
        };
        let (peers, own) = (transport.peers(), transport.node());
        // A new shard begins with one member, and any node of the cluster may join it.
        let mut hellos = peers.iter().filter_map(|peer| peer.hello.as_ref());
        let is_open = self.shard != ShardId::FIRST && !self.is_cluster_upgraded();
        if is_open && hellos.any(|hello| hello.features & feature == 0) {
            return false;
        }
        self.members().into_iter().filter(|member| member.node != own).all(|member| {
            let peer = peers.iter().find(|peer| peer.node == member.node);
            let hello = peer.and_then(|peer| peer.hello.as_ref());
            hello.map_or_else(&unheard, |hello| hello.features & feature != 0)
        })
    }
}
