//! A node's replicas, stepped manually. They share its log, and each has its own pool and executor.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_cluster::membership::shards::ReplicaHost;
use cairn_config::Durability;
use cairn_host::metrics::Metrics;
use cairn_protocol::ids::ShardId;
use cairn_raft::runtime::{self, Executor, PausePoint};
use cairn_replica::checkpoints::Checkpoints;
use cairn_replica::recovery::{self, Options, PoolAndLog};
use cairn_replica::replica::{Replica, ReplicaConfig};
use cairn_replica::start::start;
use cairn_store::PoolOptions;
use cairn_store::log::{Log, Recovered};
use cairn_store::media::Medium;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::injected_bugs::Bug;
use super::invariants::ReadAttempt;
use super::invariants::Violation;
use super::machine::{CAPACITY_BYTES, Machine};
use super::world::{Trap, World};

/// The cluster's hash key.
pub const HASH_KEY: [u64; 2] = [3, 5];

/// Replaces the product's replica host, which needs files and threads.
pub struct Host {
    /// The node's machine.
    pub machine: Arc<Machine>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    world: Arc<World>,
    log: Arc<Log>,
    replicas: Mutex<Vec<Arc<HostedReplica>>>,
}

impl Host {
    /// Opens the machine's log.
    ///
    /// # Errors
    /// If the log cannot be opened.
    pub fn open(world: &Arc<World>, machine: &Arc<Machine>) -> Result<Arc<Host>, String> {
        let (world, machine) = (Arc::clone(world), Arc::clone(machine));
        let (log, metrics) = (Arc::new(machine.open_log()?.0), Metrics::new(0).into());
        Ok(Arc::new(Host { machine, metrics, world, log, replicas: Mutex::default() }))
    }

    /// Returns every replica opened since the node started. Removed replicas are included, because
    /// a router may still be waiting for one of their timers.
    pub fn replicas(&self) -> Vec<Arc<HostedReplica>> {
        self.replicas.lock().clone()
    }

    fn replica(&self, shard: ShardId) -> Option<Arc<HostedReplica>> {
        self.replicas().into_iter().rfind(|replica| replica.group.shard() == shard)
    }

    fn new_executor(&self, shard: ShardId) -> Arc<Executor> {
        let (world, machine) = (Arc::clone(&self.world), Arc::clone(&self.machine));
        let is_counted = world.plan().bug != Some(Bug::PauseUnseen);
        let ticks = if is_counted { machine.ticks() } else { machine.clock() };
        let [clock, ticks] = [machine.clock(), ticks].map(Arc::clone);
        let executor = Executor::simulated_with(clock, ticks, world.draw(u64::MAX));
        let (log, looked_at) = (Arc::clone(&self.log), Mutex::default());
        executor.set_machine(Box::new(SimEnvironment { shard, log, world, machine, looked_at }));
        executor
    }

    fn forget(&self, shard: ShardId) {
        self.log
            .remove_shard(shard)
            .and_then(|()| self.log.flush())
            .expect("a simulated disk works");
    }
}

impl ReplicaHost for Host {
    fn has_pool(&self, shard: ShardId) -> bool {
        self.machine.pools().contains_key(&shard)
    }

    fn start_replica(
        &self,
        shard: ShardId,
        _pool: Option<recovery::OpenPool>,
        member: Option<recovery::Member>,
        config: ReplicaConfig,
    ) -> Result<Arc<Replica>, String> {
        let (machine, capacity_bytes) = (Arc::clone(&self.machine), CAPACITY_BYTES);
        if shard != ShardId::FIRST && !self.has_pool(shard) {
            // Clear any state left by an earlier replica of this shard, in case a power failure
            // interrupted its removal.
            self.forget(shard);
        }
        let joins = matches!(config, ReplicaConfig::Member { first: None, .. });
        let location = machine.pool_location(shard, joins && shard != ShardId::FIRST);
        let new_uuid = [machine.id.0 as u8; 16];
        let pool =
            location.open(&PoolOptions { capacity_bytes, new_hash_key: HASH_KEY, new_uuid })?;
        let shards = [(shard, self.log.shard(shard))].into();
        let log = (Arc::clone(&self.log), Recovered { shards, ..Recovered::default() });
        let (dir, durability) = (Path::new("simulated"), Durability::Always);
        let options = Options { dir, shard, durability, capacity_bytes, member };
        let recovery = recovery::resume(
            &options,
            PoolAndLog { location, pool, log, log_medium: Medium::File },
        )?;

        let executor = self.new_executor(shard);
        let stats = [self.metrics.register_thread(), self.metrics.register_thread()];
        let (group, checkpointer, _) = start(
            recovery,
            Arc::clone(&executor),
            config,
            capacity_bytes,
            stats,
            Box::new(|_| ()),
        )?;
        let commits = Checkpoints::new(Arc::clone(&group), checkpointer);
        let (start, (committed, has_left)) = (machine.starts(), Default::default());
        let replica =
            Arc::new(HostedReplica { machine, start, group, executor, committed, has_left });
        self.world.spawn(Arc::clone(&replica).checkpoint_loop(Arc::clone(&self.world), commits));
        self.replicas.lock().push(Arc::clone(&replica));
        self.world.invariants(shard, |all| all.forget(self.machine.id));
        Ok(Arc::clone(&replica.group))
    }

    fn remove_replica(&self, group: Arc<Replica>) -> BoxFuture<'_, ()> {
        let replica = self.replica(group.shard()).expect("it was begun here");
        group.stop("the replica has left".to_owned());
        replica.has_left.store(true, Ordering::Relaxed);
        replica.executor.abandon();
        self.remove_pools(&|shard| shard == group.shard());
        Box::pin(async {})
    }

    fn remove_pools(&self, is_over: &dyn Fn(ShardId) -> bool) {
        for shard in self.machine.pools().into_keys().filter(|shard| is_over(*shard)) {
            self.world.record_action(format!("{} leaves shard {shard}", self.machine.id));
            self.world.count("replicas that have left");
            self.machine.remove_pool(shard);
            self.forget(shard);
        }
    }

    fn finish_removals(&self) {}

    fn replayed_entries(&self) -> u64 {
        0
    }
}

/// A replica running on a simulated machine.
pub struct HostedReplica {
    /// The machine that hosts the replica.
    pub machine: Arc<Machine>,
    start: u64,
    /// The real replica under test.
    pub group: Arc<Replica>,
    /// The executor for the replica's openraft tasks.
    pub executor: Arc<Executor>,
    committed: AtomicU64,
    has_left: AtomicBool,
}

impl HostedReplica {
    /// Whether the node is running and still hosts this replica.
    pub fn is_running(&self) -> bool {
        self.machine.is_running(self.start) && !self.has_left.load(Ordering::Relaxed)
    }

    /// Whether it has runnable tasks and its machine is not paused.
    pub fn is_ready(&self, now: u64) -> bool {
        self.executor.has_ready() && self.machine.paused_until() <= now
    }

    /// Returns the world time at which the replica's next timer fires.
    pub fn next_timer(&self) -> Option<u64> {
        let due = self.executor.next_timer()?;
        let counted = self.machine.ticks().load(Ordering::Relaxed);
        // The executor's clock does not advance during a pause that it cannot detect, so its timers
        // fire that much later.
        let late = counted.saturating_sub(self.executor.now().nanos());
        Some(self.machine.world_time(due.nanos() + late).max(self.machine.paused_until()))
    }

    /// Checkpoints the pool periodically until the machine fails.
    async fn checkpoint_loop(self: Arc<Self>, world: Arc<World>, mut commits: Checkpoints) {
        loop {
            world.sleep_us(world.plan().disk.checkpoint_us(&world)).await;
            world.wait_while_paused(&self.machine).await;
            if !self.is_running() || world.is_over() {
                return;
            }
            let Some(sealed) = commits.seal() else { continue };
            // Other tasks run while the pages are written.
            world.sleep_us(world.plan().disk.delay_us(&world)).await;
            if !self.is_running() {
                return;
            }
            let published = commits.publish(sealed);
            if let Err(error) = published {
                return self.group.stop(format!("the pool could not be committed: {error}"));
            }
            commits.resume();
            self.committed.fetch_add(1, Ordering::Relaxed);
            world.count("commits of a pool");
        }
    }

    /// Returns the number of checkpoints since the replica started.
    pub fn checkpoint_count(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }
}

/// The simulated environment of a replica's executor.
struct SimEnvironment {
    shard: ShardId,
    log: Arc<Log>,
    world: Arc<World>,
    machine: Arc<Machine>,
    /// The machine's clock and CPU tick counter at the first lease check of each client operation.
    looked_at: Mutex<BTreeMap<u64, [u64; 2]>>,
}

impl runtime::Machine for SimEnvironment {
    fn work(&self) {
        self.log.write_next();
    }

    fn cover(&self, path: &'static str) {
        self.world.count(path);
    }

    /// Pauses either one thread or the whole machine. The latter stops heartbeats too, so another
    /// leader may be elected.
    fn pause(&self, at: PausePoint) -> Duration {
        match at {
            PausePoint::BeforeStep => {
                let pause = self.world.step_trap.pass(self.machine.id);
                return pause.map_or(Duration::ZERO, |pause| self.pause_machine(pause));
            }
            PausePoint::BeforeRead => {}
            PausePoint::AfterRead { by_lease } => self.record_read(by_lease),
            PausePoint::AfterFollowerRead => self.record_follower_read(),
        }
        if self.world.plan().bug == Some(Bug::LeaseLookedAtBefore)
            && self.rewind_clock_after_read(at)
        {
            return Duration::ZERO;
        }
        let trap = (at == PausePoint::BeforeRead).then(|| self.world.spring_trap(self.machine.id));
        if let Some(pause) = trap.flatten() {
            return match pause {
                Trap::Seen(pause) => self.pause_machine(pause),
                Trap::Unseen(pause) => self.pause_machine_and_clock(pause),
            };
        }
        let pause = self.world.draw_pause();
        if !pause.is_zero() && self.world.draw(2) == 0 {
            return self.pause_machine(pause);
        }
        pause
    }
}

impl SimEnvironment {
    fn pause_machine(&self, pause: Duration) -> Duration {
        let nanos = u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX);
        self.machine.pause_until(self.world.now() + nanos);
        pause
    }

    /// Pauses the machine and its clock, as a hypervisor does.
    fn pause_machine_and_clock(&self, pause: Duration) -> Duration {
        let now = self.world.now();
        self.machine.freeze_clock(now, now + pause.as_nanos() as u64);
        self.pause_machine(pause);
        Duration::from_micros(1)
    }

    /// Records that the state was just read for a client.
    fn record_read(&self, by_lease: bool) {
        let replica = self.world.member(self.machine.id).and_then(|it| it.host.replica(self.shard));
        let (Some(operation), Some(replica)) = (self.world.current_operation(), replica) else {
            return;
        };
        let applied = replica.group.read().store().applied().1;
        let reading = ReadAttempt { node: self.machine.id, applied, by_lease };
        self.world.invariants(self.shard, |all| {
            all.fresh_reads.record_read(operation, reading, all.acknowledged.count());
        });
    }

    /// Records a follower read, and checks that the follower has not applied more entries than the
    /// leader. The linearizability check would catch that only by chance.
    fn record_follower_read(&self) {
        self.record_read(false);
        self.world.count("reads at followers");
        let own = self.world.member(self.machine.id).and_then(|it| it.host.replica(self.shard));
        let Some((own, leader)) = own.zip(self.world.leader_of(self.shard)) else { return };
        // A new leader has yet to apply earlier commits, and a deposed one lacks later ones.
        if !leader.group.is_in_term() || leader.group.term() < own.group.term() {
            return;
        }
        let (read, applied) = (own.group.applied(), leader.group.applied());
        if read > applied {
            let what =
                format!("{} has read entry {read}, the leader has {applied}", self.machine.id);
            self.world
                .report_violation(Violation { invariant: "no read is ahead of the leader", what });
        }
    }

    /// Injected bug: rewinds the clock for the lease check after a read to its value before the
    /// read. Returns whether it did.
    fn rewind_clock_after_read(&self, at: PausePoint) -> bool {
        let Some(operation) = self.world.current_operation() else { return false };
        let (clock, ticks) = (self.machine.clock(), self.machine.ticks());
        match at {
            PausePoint::BeforeRead => {
                let now = [clock, ticks].map(|of| of.load(Ordering::Relaxed));
                self.looked_at.lock().insert(operation, now);
                false
            }
            PausePoint::BeforeStep | PausePoint::AfterFollowerRead => false,
            PausePoint::AfterRead { by_lease } => {
                let then = self.looked_at.lock().remove(&operation).filter(|_| by_lease);
                let show = |[then, counted]: &[u64; 2]| {
                    clock.store(*then, Ordering::Relaxed);
                    ticks.store(*counted, Ordering::Relaxed);
                };
                then.inspect(show).is_some()
            }
        }
    }
}
