//! The shards, and the way to each. Where the data are spread, the table says which shard has which keys.
//!
//! What the table says of a key may be old: the shard itself knows whether it has it, and whoever was sent
//! to the wrong one tries the other that comes into question. So a look-up costs nothing but a look.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::slot_map::{ShardMap, Unit};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::remote::RemoteShard;
use super::router::{Lost, Router};
use crate::ops::metrics::Shard as Stats;
use crate::shard::batch::{Submission, Ticket};
use crate::shard::recovery::LONE_NODE;
use crate::shard::replica::{Replica, Role};
use crate::transport::CallError;

/// The way to a shard.
#[derive(Clone, Debug)]
pub enum Way {
    /// This node has a replica of it.
    Here(Arc<Router>),
    /// Others have.
    There(Arc<RemoteShard>),
}

impl Way {
    /// The shard's number.
    pub fn shard(&self) -> ShardId {
        match self {
            Way::Here(router) => router.replica().shard(),
            Way::There(remote) => remote.shard(),
        }
    }

    /// This node's replica of it, if it has one.
    #[inline]
    pub fn replica(&self) -> Option<&Arc<Replica>> {
        match self {
            Way::Here(router) => Some(router.replica()),
            Way::There(_) => None,
        }
    }

    /// Who leads it, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        match self {
            Way::Here(router) => match router.replica().role() {
                Role::Leader => Some(router.replica().status().node),
                Role::Follower(leader) => leader,
            },
            Way::There(remote) => Some(remote.leader()).filter(|leader| leader.0 != 0),
        }
    }

    /// As [`Router::run`].
    ///
    /// # Errors
    /// [`Lost`]; an empty submission takes its place.
    pub async fn run(
        &self,
        submission: &mut Arc<Submission>,
        session: u64,
        stats: &Stats,
    ) -> Result<(), Lost> {
        match self {
            Way::Here(router) => router.run(submission, session, stats).await,
            Way::There(remote) => remote.run(submission, session, stats).await,
        }
    }

    /// Answers reads by what this node has, however old that is; false if it has nothing.
    pub async fn read_stale(&self, submission: &Submission, stats: &Stats) -> bool {
        let Way::Here(router) = self else { return false };
        let may = router.replica().is_filled() && submission.batch().is_read_only();
        if may {
            router.answer_reads(submission, stats).await;
        }
        may
    }

    /// As [`Router::fetch_rest`].
    ///
    /// # Errors
    /// It is not to be had; what was executed has been.
    pub async fn fetch_rest(&self, from: Ticket) -> Result<(Bytes, Option<Ticket>), CallError> {
        match self {
            Way::Here(router) => router.fetch_rest(from).await,
            Way::There(remote) => remote.fetch_rest(from).await,
        }
    }

    /// Appends all that another node keeps of a reply.
    ///
    /// # Errors
    /// As [`Way::fetch_rest`].
    pub async fn fetch_all(
        &self,
        mut rest: Option<Ticket>,
        out: &mut Vec<u8>,
    ) -> Result<(), CallError> {
        while let Some(ticket) = rest {
            let (more, next) = self.fetch_rest(ticket).await?;
            out.extend_from_slice(&more);
            rest = next;
        }
        Ok(())
    }

    /// As [`Router::keep_wanting`].
    pub async fn keep_wanting(&self, rest: Ticket) {
        match self {
            Way::Here(router) => router.keep_wanting(rest).await,
            Way::There(remote) => remote.keep_wanting(rest).await,
        }
    }
}

/// Which shard has which keys, as far as this node knows.
#[derive(Debug)]
pub struct Table {
    /// What the cluster has agreed on.
    pub map: ShardMap,
    /// Whether some keys have yet to move.
    pub is_moving: bool,
    ways: BTreeMap<ShardId, Way>,
    /// The way to each shard's other nodes, the same in all tables.
    remotes: BTreeMap<ShardId, Arc<RemoteShard>>,
    /// The shard that had a unit when it was last asked for.
    holders: Box<[AtomicU32]>,
}

/// The ways to all shards, and to their other nodes.
type Ways = (BTreeMap<ShardId, Way>, BTreeMap<ShardId, Arc<RemoteShard>>);

impl Table {
    fn new(map: ShardMap, (ways, remotes): Ways, before: Option<&Table>) -> Table {
        let holder = |unit: Unit| {
            let owned = map.owner(unit);
            let known = before.map(|before| before.holder(unit));
            // What has yet to move is where it was.
            let holder = known.filter(|known| [owned.shard, owned.before].contains(known));
            AtomicU32::new(holder.unwrap_or(owned.before).0)
        };
        let holders = (0..Unit::COUNT).filter_map(Unit::new).map(holder).collect();
        Table { is_moving: map.is_moving(), map, ways, remotes, holders }
    }

    /// The shard that has a unit, or had it a moment ago.
    #[inline]
    pub fn holder(&self, unit: Unit) -> ShardId {
        let holder = self.holders.get(usize::from(unit.get()));
        ShardId(holder.map_or(0, |holder| holder.load(Ordering::Relaxed)))
    }

    /// The way to a shard.
    pub fn way(&self, shard: ShardId) -> Option<&Way> {
        self.ways.get(&shard)
    }

    /// The ways to all shards that hold data.
    pub fn ways(&self) -> impl Iterator<Item = &Way> {
        self.ways.values()
    }

    /// The ways to the other nodes of each shard but the first, which all nodes have.
    pub fn remotes(&self) -> impl Iterator<Item = &Arc<RemoteShard>> {
        self.remotes.values()
    }

    /// The ways to those that have keys of a database.
    pub fn ways_of(&self, db: u64) -> impl Iterator<Item = &Way> {
        self.map.shards_of(db).into_iter().filter_map(|shard| self.ways.get(&shard))
    }

    /// Takes note that `shard` does not have a unit: the other that may have it is asked next.
    pub fn note_elsewhere(&self, unit: Unit, shard: ShardId) {
        let owned = self.map.owner(unit);
        let other = if owned.shard == shard { owned.before } else { owned.shard };
        if let Some(holder) = self.holders.get(usize::from(unit.get())) {
            holder.store(other.0, Ordering::Relaxed);
        }
    }
}

/// All shards of the cluster. Clones are the same.
#[derive(Clone, Debug)]
pub struct Shards(Arc<Known>);

#[derive(Debug)]
struct Known {
    first: Arc<Router>,
    /// The way to its other nodes.
    first_remote: Arc<RemoteShard>,
    /// This node's replicas of the others.
    others: RwLock<BTreeMap<ShardId, Arc<Router>>>,
    /// The data are spread: the table says where.
    is_spread: AtomicBool,
    table: RwLock<Arc<Table>>,
    /// Rises when the table is exchanged.
    version: AtomicU64,
    /// Tells that to those who wait for keys.
    changes: watch::Sender<u64>,
}

impl Shards {
    /// This node.
    pub fn node(&self) -> NodeId {
        self.first().replica().transport().map_or(LONE_NODE, |transport| transport.node())
    }

    /// One shard, which has all keys.
    pub fn one(replica: Arc<Replica>) -> Shards {
        let table = Table::new(ShardMap::unspread(0), Ways::default(), None);
        let first_remote = RemoteShard::new(replica.shard(), Arc::clone(&replica));
        let first = Router::new(replica);
        first_remote.place(&[], Some(&first));
        Shards(Arc::new(Known {
            first,
            first_remote: Arc::new(first_remote),
            others: RwLock::default(),
            is_spread: AtomicBool::new(false),
            table: RwLock::new(Arc::new(table)),
            version: AtomicU64::new(0),
            changes: watch::Sender::new(0),
        }))
    }

    /// The one that the cluster began with: it has all keys until they are spread, and always what each
    /// node must know.
    #[inline]
    pub fn first(&self) -> &Arc<Router> {
        &self.0.first
    }

    /// Whether the data are spread over several.
    #[inline]
    pub fn is_spread(&self) -> bool {
        self.0.is_spread.load(Ordering::Acquire)
    }

    /// Rises when [`Shards::table`] does not say any more what it said.
    #[inline]
    pub fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// Returns once the data are spread.
    pub async fn are_spread(&self) {
        let mut changes = self.changes();
        while !self.is_spread() {
            // It lives as long as this does.
            let _ = changes.changed().await;
        }
    }

    /// Tells whoever waits for it that the table was exchanged.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Which shard has which keys.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.0.table.read())
    }

    /// The way to a shard's leader, wherever that is.
    pub fn remote(&self, id: ShardId) -> Option<Arc<RemoteShard>> {
        match self.0.first.replica().shard() == id {
            true => Some(Arc::clone(&self.0.first_remote)),
            false => self.table().remotes.get(&id).cloned(),
        }
    }

    /// The same of all shards.
    pub fn remotes(&self) -> Vec<Arc<RemoteShard>> {
        let (first, table) = (&self.0.first_remote, self.table());
        [first].into_iter().chain(table.remotes.values()).cloned().collect()
    }

    /// This node's replica of a shard, as others reach it.
    pub fn by_id(&self, id: ShardId) -> Option<Arc<Router>> {
        match self.0.first.replica().shard() == id {
            true => Some(Arc::clone(&self.0.first)),
            false => self.0.others.read().get(&id).cloned(),
        }
    }

    /// Those that this node has a replica of.
    pub fn here(&self) -> Vec<Arc<Router>> {
        let others = self.0.others.read();
        [&self.0.first].into_iter().chain(others.values()).cloned().collect()
    }

    /// Those of them that hold data: the first only while it is the only one.
    pub fn with_data(&self) -> Vec<Arc<Router>> {
        let mut here = self.here();
        if self.is_spread() && !self.table().map.is_moving() {
            here.remove(0);
        }
        here
    }

    /// This node has a replica of another shard from now on.
    pub fn add(&self, replica: Arc<Replica>) -> Arc<Router> {
        let router = Router::new(replica);
        self.put_back(Arc::clone(&router));
        router
    }

    /// It has a replica again that [`remove`](Self::remove) took away.
    pub fn put_back(&self, router: Arc<Router>) {
        self.0.others.write().insert(router.replica().shard(), router);
        self.exchange(None);
    }

    /// It has none any more.
    pub fn remove(&self, shard: ShardId) {
        self.0.others.write().remove(&shard);
        self.exchange(None);
    }

    /// Whether this node has a replica of every shard.
    pub fn are_all_here(&self) -> bool {
        !self.is_spread() || self.table().ways().all(|way| way.replica().is_some())
    }

    /// Goes by what the cluster has agreed on.
    pub fn follow(&self, map: ShardMap) {
        self.exchange(Some(map));
    }

    fn exchange(&self, map: Option<ShardMap>) {
        let mut table = self.0.table.write();
        if map.as_ref().is_some_and(|map| map.revision < table.map.revision) {
            // Two have read it, and this one was slower.
            return;
        }
        let map = map.unwrap_or_else(|| table.map.clone());
        let (near, others) = (self.0.first.replica(), self.0.others.read());
        let (mut ways, mut remotes) = (BTreeMap::new(), BTreeMap::new());
        // What has yet to move is in the first shard still.
        ways.insert(near.shard(), Way::Here(Arc::clone(&self.0.first)));
        for (shard, placed) in &map.shards {
            let new = || Arc::new(RemoteShard::new(*shard, Arc::clone(near)));
            let remote = table.remotes.get(shard).cloned().unwrap_or_else(new);
            remote.place(&placed.nodes, others.get(shard));
            remotes.insert(*shard, Arc::clone(&remote));
            let way = match others.get(shard) {
                Some(here) => {
                    here.set_others(remote);
                    Way::Here(Arc::clone(here))
                }
                None => Way::There(remote),
            };
            ways.insert(*shard, way);
        }
        let is_spread = !map.shards.is_empty();
        *table = Arc::new(Table::new(map, (ways, remotes), Some(&table)));
        let version = self.0.version.fetch_add(1, Ordering::AcqRel) + 1;
        self.0.is_spread.store(is_spread, Ordering::Release);
        self.0.changes.send_replace(version);
    }
}
