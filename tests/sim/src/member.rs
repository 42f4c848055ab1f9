//! A running node: the product's routing and shard management over a simulated [`Host`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_cluster::background::eviction;
use cairn_cluster::background::migration::Migrator;
use cairn_cluster::background::transaction_recovery;
use cairn_cluster::membership::shards::{
    OnReplicaDrop, OnReplicaStart, ReplicaHost, Settings, ShardManager, SpawnReplicaTasks,
};
use cairn_cluster::routing::Shards;
use cairn_cluster::routing::remote_shard::RemoteShard;
use cairn_engine::{Eviction, EvictionPolicy};
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::cluster::forward::{PeerRequest, SEVERAL};
use cairn_protocol::cluster::message::{Forwarded, Refused};
use cairn_protocol::cluster::{Reply, Request, multi_batch};
use cairn_protocol::ids::{ClusterId, NodeId, ShardId};
use cairn_raft::timeouts::Timeouts;
use cairn_replica::recovery;
use cairn_replica::replica::{Replica, ReplicaConfig};
use cairn_transport::mem::MemTransport;
use cairn_transport::{BoxFuture, Handler, Incoming, SharedTransport, Transport};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::injected_bugs::{
    Bug, falsify_read_index, with_faulty_steps, without_dedup_ids, without_fences,
};
use super::machine::{CAPACITY_BYTES, Machine};
use super::replica_host::{HASH_KEY, Host};
use super::resharding_operator::REPLICAS;
use super::workloads::Workload;
use super::world::{World, on_behalf_of, run_on_member};

const CLUSTER: ClusterId = ClusterId([7; 16]);
/// A clock jump large enough to make a node forget the lease it granted.
const CLOCK_JUMP_NANOS: u64 = 1_000_000_000;

/// A running node.
pub struct Member {
    /// The node's machine.
    pub machine: Arc<Machine>,
    /// The node's incarnation number on that machine.
    pub start: u64,
    /// The host of all the node's replicas.
    pub host: Arc<Host>,
    /// The node's replica of the first shard.
    pub group: Arc<Replica>,
    /// The routes to all shards.
    pub shards: Shards,
    /// The route for clients blocked on keys of the first shard.
    pub shard: Arc<RemoteShard>,
    /// Applies and updates the shard map.
    pub shard_manager: Arc<ShardManager>,
    /// Client statistics.
    pub stats: Arc<Stats>,
    transport: MemTransport,
    log_is_writing: AtomicBool,
    /// The reply that [`Bug::PointNotConfirmed`] repeats.
    unpaused_positions: Mutex<Option<Reply>>,
}

impl Member {
    /// Starts a node on `machine`, which has power. The members in `first` bootstrap a new group.
    ///
    /// # Errors
    /// If the node refuses to start.
    pub fn start(
        world: &Arc<World>,
        machine: &Arc<Machine>,
        first: Option<Vec<(NodeId, String)>>,
    ) -> Result<Arc<Member>, String> {
        let host = Host::open(world, machine)?;
        let transport = world.network().join(machine.id, &machine.address, CLUSTER);
        let shared: SharedTransport = Arc::new(transport.clone());
        let own = recovery::Member { node: machine.id, hash_key: HASH_KEY };
        let own = (!world.plan().is_standalone()).then_some(own);
        let group = host.start_replica(ShardId::FIRST, None, own, config(world, &shared, first))?;
        if world.plan().bug == Some(Bug::LeaseForgotten) {
            machine.jump_clock(CLOCK_JUMP_NANOS);
        }
        if world.plan().workload == Some(Workload::FullCache) {
            group.set_eviction(Eviction { policy: EvictionPolicy::VolatileLru, samples: 5 });
        }
        let shards = Shards::one(Arc::clone(&group));
        let shard_manager = new_keeper(world, &host, &shards, (shared, own));
        shard_manager.start_existing_replicas()?;
        let member = Arc::new(Member {
            machine: Arc::clone(machine),
            start: machine.starts(),
            shard: shards.remote(ShardId::FIRST).expect("all nodes have it"),
            stats: host.metrics.register_thread(),
            host,
            group,
            shards,
            shard_manager: Arc::clone(&shard_manager),
            transport,
            log_is_writing: AtomicBool::new(false),
            unpaused_positions: Mutex::default(),
        });
        member.transport.serve(Arc::new(PeerHandler(Arc::clone(world), Arc::downgrade(&member))));
        if world.plan().shards > 1 {
            member.spawn(world, async move { shard_manager.run().await });
        }
        if world.plan().workload == Some(Workload::Jobs) {
            let router = Arc::clone(member.shards.first());
            member.spawn(world, async move { router.expire_silent_waiters().await });
            member.spawn(world, Arc::clone(&member.shard).poll_deliveries());
        }
        Ok(member)
    }

    /// Runs a task until the machine fails.
    fn spawn(
        self: &Arc<Self>,
        world: &Arc<World>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (member, own) = (Arc::clone(self), Arc::clone(world));
        world.spawn(async move {
            run_on_member(&own, &member, Duration::from_secs(3600), task).await;
        });
    }

    async fn serve_backup_request(&self, world: &World, request: &[u8]) -> Result<Reply, Refused> {
        let served = self.shard_manager.serve_backup_request(request);
        let Some(reply) = run_on_member(world, self, Duration::from_secs(3600), served).await
        else {
            // A crashed node never replies.
            return std::future::pending().await;
        };
        let reply = reply.map_err(|_| refused())?;
        if world.plan().bug != Some(Bug::PointNotConfirmed) {
            return Ok(reply);
        }
        // The first of a point's three rounds does not pause.
        let mut first = self.unpaused_positions.lock();
        first.take_if(|_| String::from_utf8_lossy(request).contains(r#""pause_ms":0"#));
        Ok(first.get_or_insert(reply).clone())
    }

    /// Returns whether this incarnation of the node is still running.
    pub fn is_running(&self) -> bool {
        self.machine.is_running(self.start)
    }

    /// Schedules the next queued log write after a simulated disk delay.
    pub fn write_log(self: &Arc<Self>, world: &Arc<World>) {
        if !self.group.log().has_queued() || self.log_is_writing.swap(true, Ordering::Relaxed) {
            return;
        }
        let (member, world) = (Arc::clone(self), Arc::clone(world));
        world.clone().spawn(async move {
            world.sleep_us(world.plan().disk.delay_us(&world)).await;
            world.wait_while_paused(&member.machine).await;
            member.log_is_writing.store(false, Ordering::Relaxed);
            if member.is_running() {
                member.group.log().write_next();
            }
        });
    }

    /// Tears the node down. Any further messages from it are lost.
    pub fn tear_down(&self) {
        drop(self.transport.close());
        self.host.replicas().iter().for_each(|replica| replica.executor.abandon());
    }
}

fn config(
    world: &World,
    transport: &SharedTransport,
    first: Option<Vec<(NodeId, String)>>,
) -> ReplicaConfig {
    if world.plan().is_standalone() {
        return ReplicaConfig::Standalone;
    }
    let (keep_bytes, reads) = (world.plan().keep_bytes, world.plan().reads);
    let (transport, timeouts) = (Arc::clone(transport), Timeouts::default());
    ReplicaConfig::Member { transport, first, has_voted: false, keep_bytes, reads, timeouts }
}

fn new_keeper(
    world: &Arc<World>,
    host: &Arc<Host>,
    shards: &Shards,
    (transport, member): (SharedTransport, Option<recovery::Member>),
) -> Arc<ShardManager> {
    let (id, address) = (host.machine.id, host.machine.address.clone());
    let (own, peers) = (Arc::clone(world), member.map(|member| (Arc::clone(&transport), member)));
    let configure = Box::new(move |is_seed: bool| {
        config(&own, &transport, is_seed.then(|| vec![(id, address.clone())]))
    });
    let is_full = world.plan().workload == Some(Workload::FullNodes);
    let world = Arc::clone(world);
    let attend: SpawnReplicaTasks = Box::new(move |router, _| {
        let Some(member) = world.member(id) else { return };
        member.spawn(
            &world,
            eviction::serve_requests(Arc::clone(&router), Arc::clone(&member.stats)),
        );
        member.spawn(
            &world,
            transaction_recovery::run(
                Arc::clone(&router),
                member.shards.clone(),
                Arc::clone(&member.stats),
            ),
        );
        let mover = Migrator::new(router, member.shards.clone(), Arc::clone(&member.host.metrics));
        member.spawn(&world, mover.run());
    });
    let hooks: (OnReplicaStart, SpawnReplicaTasks, OnReplicaDrop) =
        (Box::new(|_| ()), attend, Box::new(|| ()));
    let capacity_bytes = if is_full { crate::ballast::MEMORY_BYTES } else { CAPACITY_BYTES };
    let settings = Settings { capacity_bytes, replicas: REPLICAS, ..Settings::default() };
    let stats = host.metrics.register_thread();
    ShardManager::new(Arc::clone(host), shards.clone(), settings, peers, configure, hooks, stats)
}

/// Handles requests from peers.
struct PeerHandler(Arc<World>, Weak<Member>);

impl Handler for PeerHandler {
    fn handle(&self, incoming: Incoming) -> BoxFuture<Result<Reply, Refused>> {
        let (world, member) = (Arc::clone(&self.0), self.1.upgrade());
        Box::pin(async move {
            let member = member.ok_or_else(refused)?;
            world.wait_while_paused(&member.machine).await;
            let router = member.shards.by_id(incoming.shard).filter(|_| member.is_running());
            let (router, stats) = (router.ok_or_else(refused)?, &member.stats);
            match incoming.request {
                Request::Forward(forward) => {
                    let (operation, from) = (forward.session, incoming.from);
                    let serve = |operation: u64, ask: PeerRequest| {
                        let ask = match (ask, world.plan().bug) {
                            (PeerRequest::Commands(commands), Some(Bug::RepetitionUnseen)) => {
                                PeerRequest::Commands(without_dedup_ids(commands))
                            }
                            (PeerRequest::Commands(commands), Some(Bug::FenceIgnored)) => {
                                PeerRequest::Commands(without_fences(commands))
                            }
                            (
                                PeerRequest::Commands(commands),
                                Some(bug @ (Bug::DecisionIgnored | Bug::PrepareWithoutLocks)),
                            ) => PeerRequest::Commands(with_faulty_steps(commands, bug)),
                            (ask, _) => ask,
                        };
                        let served = Arc::clone(&router).serve(from, ask, Arc::clone(stats));
                        on_behalf_of(&world, operation, served)
                    };
                    match PeerRequest::from(forward) {
                        PeerRequest::NodeStatus => Ok(member.shard_manager.status_reply()),
                        PeerRequest::MemoryReport(report) => {
                            Ok(member.shard_manager.serve_memory_report(from, &report))
                        }
                        PeerRequest::ContinuousBackup(request) => {
                            member.serve_backup_request(&world, &request).await
                        }
                        PeerRequest::Admin(text) => {
                            let obeyed = member.shard_manager.serve_admin(&text);
                            let longest = Duration::from_secs(3600);
                            match run_on_member(&world, &member, longest, obeyed).await {
                                Some(reply) => reply.ok_or_else(refused),
                                // A crashed node never replies.
                                None => std::future::pending().await,
                            }
                        }
                        PeerRequest::ReadIndex(shards) => {
                            let told = member.shards.serve_read_indexes(from, &shards).await;
                            Ok(Reply::Forward(match world.plan().bug.zip(world.member(from)) {
                                Some((bug, follower)) => {
                                    falsify_read_index(told, bug, &follower.group)
                                }
                                None => told,
                            }))
                        }
                        // Serve each batch separately, so that reads are checked per client.
                        PeerRequest::MultiBatch(all) => {
                            let each = all.into_iter();
                            let each =
                                each.map(|one| serve(one.session, PeerRequest::Commands(one)));
                            let payload = multi_batch::encode_outcomes(&join_all(each).await);
                            let (count, flags) = (0, SEVERAL);
                            Ok(Reply::Forward(Forwarded::Done { count, flags, payload }))
                        }
                        ask => serve(operation, ask).await.map(Reply::Forward),
                    }
                }
                request => router.replica().answer(request).await,
            }
        })
    }
}

fn refused() -> Refused {
    use cairn_protocol::cluster::message::RefusedCode;
    cairn_transport::refused(RefusedCode::Unavailable, "the replica is not here")
}
