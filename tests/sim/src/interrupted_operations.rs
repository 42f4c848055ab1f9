//! Cluster-wide operations whose coordinator is paused, partitioned or killed before each step in
//! turn.
//!
//! After each fault a successor must finish the operation with the same outcome in all shards.
//! Clients then write, the former coordinator returns, and their writes must survive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_cluster::membership::shards::AdminCommand;
use cairn_engine::read_shard_map;
use cairn_protocol::ids::{NodeId, ShardId};
use cairn_protocol::operation::Action;
use parking_lot::Mutex;

use super::clients::{Answer, History, call};
use super::invariants::Violation;
use super::member::Member;
use super::world::{World, run_on_member};
use super::{nemesis, resharding_operator};

/// Duration of a coordinator's pause: long enough for its successor to finish and for clients to
/// write.
const PAUSE: Duration = Duration::from_secs(4);
/// Timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(30);
const KEYS: u64 = 6;
const SNAPSHOT: &[u8] = b"s";

/// The operation that is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// CAIRN.SNAPSHOT CREATE
    Create,
    /// CAIRN.SNAPSHOT DROP
    Drop,
    /// CAIRN.SNAPSHOT ROLLBACK
    Rollback,
    /// FLUSHALL
    Flush,
    /// FLUSHALL while keys migrate to a new shard. The interrupted step is chosen at random, since
    /// each round adds a shard.
    FlushDuringMigration,
}

impl OperationKind {
    /// All variants.
    pub const ALL: [OperationKind; 5] = [
        OperationKind::Create,
        OperationKind::Drop,
        OperationKind::Rollback,
        OperationKind::Flush,
        OperationKind::FlushDuringMigration,
    ];

    fn action(self) -> Action {
        match self {
            OperationKind::Create => Action::Create(SNAPSHOT.to_vec()),
            OperationKind::Drop => Action::Drop(SNAPSHOT.to_vec()),
            OperationKind::Rollback => {
                Action::Rollback { name: SNAPSHOT.to_vec(), drops_later: false }
            }
            OperationKind::Flush | OperationKind::FlushDuringMigration => Action::FlushAll,
        }
    }
}

/// The fault injected into the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its machine is paused.
    Pause,
    /// It is partitioned from all other nodes.
    Cut,
    /// The coordinator is killed and later restarted.
    Kill,
}

impl Fault {
    /// All variants.
    pub const ALL: [Fault; 3] = [Fault::Pause, Fault::Cut, Fault::Kill];
}

/// Stops a coordinator before one of its steps.
#[derive(Debug, Default)]
pub struct StepTrap(Mutex<Option<(NodeId, u64, Duration)>>);

impl StepTrap {
    /// Counts a step of `node`. Returns the pause to insert before it, if any.
    pub fn pass(&self, node: NodeId) -> Option<Duration> {
        let mut trap = self.0.lock();
        let (_, left, _) = trap.as_mut().filter(|(id, ..)| *id == node)?;
        match left.checked_sub(1) {
            Some(fewer) => *left = fewer,
            None => return trap.take().map(|(.., pause)| pause),
        }
        None
    }

    fn is_set(&self) -> bool {
        self.0.lock().is_some()
    }
}

/// Runs all rounds, on a cluster that has just been started.
pub fn run(world: &Arc<World>, history: &History, (kind, fault): (OperationKind, Fault)) {
    let is_over = Arc::<AtomicBool>::default();
    let rounds = Rounds { world: Arc::clone(world), history: history.clone(), kind, fault };
    let done = Arc::clone(&is_over);
    world.spawn(async move {
        if let Err(violation) = rounds.run().await {
            rounds.world.report_violation(violation);
        }
        done.store(true, Ordering::Relaxed);
    });
    world.run_until(u64::MAX, |_| is_over.load(Ordering::Relaxed));
}

type Result<T = ()> = std::result::Result<T, Violation>;
/// A slot for an operation's reply. The inner `None` means that the node was killed before
/// replying.
type Reply = Arc<Mutex<Option<Option<std::result::Result<(), String>>>>>;

struct Rounds {
    world: Arc<World>,
    history: History,
    kind: OperationKind,
    fault: Fault,
}

fn ensure(holds: bool, invariant: &'static str, what: impl FnOnce() -> String) -> Result {
    if holds { Ok(()) } else { Err(Violation { invariant, what: what() }) }
}

impl Rounds {
    async fn run(&self) -> Result {
        self.add_shards(2).await?;
        if self.kind == OperationKind::FlushDuringMigration {
            for count in 3..5 {
                self.round(self.world.draw(16), Some(count)).await?;
            }
            return Ok(());
        }
        let mut step = 0;
        while self.round(step, None).await? {
            step += 1;
        }
        Ok(())
    }

    /// Interrupts the operation before step `step`. Returns false if the operation has fewer steps.
    async fn round(&self, step: u64, shard_count: Option<usize>) -> Result<bool> {
        let world = &self.world;
        let before = self.set_up(shard_count).await?;
        let coordinator = self.wait_for("a coordinator", || world.leader()).await?;
        let (id, origin) = (coordinator.machine.id, world.pick(world.members()).expect("a node"));
        world.record_action(format!(
            "{} asks for {:?}; {id} fails before step {step}",
            origin.machine.id, self.kind
        ));
        let pause = if self.fault == Fault::Pause { PAUSE } else { Duration::from_millis(1) };
        *world.step_trap.0.lock() = Some((id, step, pause));
        let is_asked_elsewhere = origin.machine.id != id;
        let reply = self.ask(origin, self.kind.action());
        let has_ended = || reply.lock().is_some();
        self.wait_for("a step", || (has_ended() || !world.step_trap.is_set()).then_some(()))
            .await?;
        let is_interrupted = world.step_trap.0.lock().take().is_none();
        if is_interrupted {
            world.count("operations interrupted");
            self.inject_fault(&coordinator);
        }

        if is_asked_elsewhere {
            // The requesting node resends its request to the new coordinator.
            self.wait_for("the reply", || has_ended().then_some(())).await?;
        }
        let survivor = self.idle_coordinator(is_interrupted.then_some(id)).await?;
        let is_done = self.is_done(&survivor, &before).await?;
        let after = self.write_all(&survivor).await?;
        nemesis::heal(world);
        if !coordinator.machine.is_up() {
            world.start_node(&coordinator.machine);
        }
        world.wait_while_paused(&coordinator.machine).await;
        let reply = self.wait_for("the reply", || reply.lock().clone()).await?;
        // Steps of the former coordinator may still be in flight.
        world.sleep(Duration::from_millis(500)).await;

        let leader = self.idle_coordinator(None).await?;
        let is_done_now = self.is_done(&leader, &after).await?;
        let changes_keys = !matches!(self.kind, OperationKind::Create | OperationKind::Drop);
        ensure(!(changes_keys && is_done && is_done_now), "an operation is executed once", || {
            format!("{:?} has undone the writes that followed it", self.kind)
        })?;
        let is_told = match &reply {
            Some(Ok(())) => is_done || is_done_now,
            Some(Err(why)) => why.starts_with("ERR") || !is_done && !is_done_now,
            None => true,
        };
        ensure(is_told, "an operation's reply is true", || {
            format!("{reply:?}, and done: {is_done_now}")
        })?;
        world.count(if reply == Some(Ok(())) {
            "operations acknowledged"
        } else {
            "operations not acknowledged"
        });
        Ok(is_interrupted)
    }

    /// Prepares the data for a round and returns the value that all keys hold.
    async fn set_up(&self, shard_count: Option<usize>) -> Result<String> {
        let is_whole =
            || self.world.members().len() == 3 && resharding_operator::are_settled(&self.world);
        self.wait_for("all nodes", || is_whole().then_some(())).await?;
        let leader = self.idle_coordinator(None).await?;
        if self.has_snapshot().await? {
            self.run_to_completion(&leader, Action::Drop(SNAPSHOT.to_vec())).await?;
        }
        if matches!(self.kind, OperationKind::Drop | OperationKind::Rollback) {
            self.run_to_completion(&leader, Action::FlushAll).await?;
            self.run_to_completion(&leader, Action::Create(SNAPSHOT.to_vec())).await?;
        }
        let value = self.write_all(&leader).await?;
        if let Some(count) = shard_count {
            self.add_shards(count).await?;
            let is_moving =
                || resharding_operator::map(&self.world).filter(|map| map.is_migrating());
            self.wait_for("a migration", is_moving).await?;
            self.world.sleep_us(self.world.draw(120_000)).await;
        }
        Ok(value)
    }

    fn inject_fault(&self, coordinator: &Member) {
        let (world, id) = (&self.world, coordinator.machine.id);
        world.record_action(format!("{id}: {:?}", self.fault));
        match self.fault {
            Fault::Pause => {}
            Fault::Kill => nemesis::crash(world, &coordinator.machine),
            Fault::Cut => {
                for other in world.machines().iter().filter(|other| other.id != id) {
                    let mut links = world.links.lock();
                    links.close(id, other.id, false);
                    links.close(other.id, id, false);
                }
            }
        }
    }

    /// Whether the operation has taken effect since all keys were given `value`.
    async fn is_done(&self, node: &Arc<Member>, value: &str) -> Result<bool> {
        let values = self.read_all(node).await?;
        let (is_kept, is_gone) =
            (values.iter().all(|it| it.contains(value)), values.iter().all(|it| it == "$-1\r\n"));
        let changes_keys = !matches!(self.kind, OperationKind::Create | OperationKind::Drop);
        ensure(
            is_kept || is_gone && changes_keys,
            "an operation is executed once, in all shards",
            || format!("all keys had {value}, and have {values:?}"),
        )?;
        Ok(match self.kind {
            OperationKind::Create => self.has_snapshot().await?,
            OperationKind::Drop => !self.has_snapshot().await?,
            _ => is_gone,
        })
    }

    /// Returns whether the snapshot exists, once all shard leaders agree.
    async fn has_snapshot(&self) -> Result<bool> {
        let agreed = || {
            let map = resharding_operator::map(&self.world)?;
            let has = |shard: &ShardId| {
                let leader = self.world.leader_of(*shard)?;
                Some(!leader.group.read().store().snapshots().ok()?.is_empty())
            };
            let all: Vec<bool> = map.shards.keys().map(has).collect::<Option<_>>()?;
            all.iter().all(|has| *has == all[0]).then_some(all[0])
        };
        self.wait_for("the same snapshots in all shards", agreed).await
    }

    /// Waits for a coordinator, other than `former`, that has no operation in progress.
    async fn idle_coordinator(&self, former: Option<NodeId>) -> Result<Arc<Member>> {
        let is_idle = |leader: &Arc<Member>| {
            let map = read_shard_map(&leader.group.read().store().view());
            Some(leader.machine.id) != former
                && leader.group.raft.lease().is_some()
                && map.is_some_and(|map| map.operation.is_none())
        };
        self.wait_for("the end of the operation", || self.world.leader().filter(is_idle)).await
    }

    async fn add_shards(&self, count: usize) -> Result {
        let end = self.world.now() + TIMEOUT.as_nanos() as u64;
        while resharding_operator::map(&self.world).is_none_or(|map| map.shards.len() < count) {
            ensure(self.world.now() < end, "shards can be added", || format!("no {count}"))?;
            let leader = self.wait_for("a leader", || self.world.leader()).await?;
            run_on_member(
                &self.world,
                &leader,
                TIMEOUT,
                leader.shard_manager.submit_admin(AdminCommand::resharding(Some(count))),
            )
            .await;
            self.world.sleep_us(10_000).await;
        }
        Ok(())
    }

    fn ask(&self, node: Arc<Member>, action: Action) -> Reply {
        let (world, reply) = (Arc::clone(&self.world), Reply::default());
        let told = Arc::clone(&reply);
        self.world.spawn(async move {
            let done =
                run_on_member(&world, &node, 2 * TIMEOUT, node.shard_manager.operate(action)).await;
            world.record_action(format!("{} answers {done:?}", node.machine.id));
            *told.lock() = Some(done);
        });
        reply
    }

    /// Runs an operation without a fault.
    async fn run_to_completion(&self, node: &Arc<Member>, action: Action) -> Result {
        let reply = self.ask(Arc::clone(node), action.clone());
        let reply = self.wait_for("the reply", || reply.lock().clone()).await?;
        ensure(reply == Some(Ok(())), "a sound cluster completes operations", || {
            format!("{action:?}: {reply:?}")
        })
    }

    async fn write_all(&self, node: &Arc<Member>) -> Result<String> {
        let value = format!("w{:08}", self.history.next_value());
        for key in 0..KEYS {
            self.command(node, &format!("SET key{key} {value}")).await?;
        }
        Ok(value)
    }

    async fn read_all(&self, node: &Arc<Member>) -> Result<Vec<String>> {
        let mut values = Vec::new();
        for key in 0..KEYS {
            values.push(self.command(node, &format!("GET key{key}")).await?);
        }
        Ok(values)
    }

    async fn command(&self, node: &Arc<Member>, command: &str) -> Result<String> {
        for _ in 0..10 {
            match call(&self.world, node, self.history.next_value(), command).await {
                Answer::Reply(reply, _) if !reply.starts_with('-') => return Ok(reply),
                _ => self.world.sleep_us(100_000).await,
            }
        }
        Err(Violation {
            invariant: "all keys are served after an operation",
            what: command.to_owned(),
        })
    }

    async fn wait_for<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> Result<T> {
        let end = self.world.now() + TIMEOUT.as_nanos() as u64;
        loop {
            if let Some(found) = look() {
                return Ok(found);
            }
            ensure(self.world.now() < end, "an operation comes to its end", || {
                format!("waited in vain for {what}; {:?}", resharding_operator::map(&self.world))
            })?;
            self.world.sleep_us(if self.world.step_trap.is_set() { 200 } else { 5000 }).await;
        }
    }
}
