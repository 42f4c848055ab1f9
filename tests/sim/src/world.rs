//! The simulated world: time, randomness, machines, and a single-threaded scheduler.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_raft::runtime::{Executor, Instant};
use cairn_tests::rng::Rng;
use cairn_transport::BoxFuture;
use cairn_transport::mem::{Fate, MemNetwork, MessageInfo, Scheduler};
use futures_util::FutureExt;
use parking_lot::Mutex;

use super::interrupted_operations::StepTrap;
use super::invariants::{Invariants, Violation, leases};
use super::machine::Machine;
use super::member::Member;
use super::network::Links;
use super::plan::RunPlan;
use super::replica_host::HostedReplica;
use super::trace::{Event, Trace};

/// The state of a simulation.
pub struct World {
    plan: RunPlan,
    clock: Arc<AtomicU64>,
    executor: Arc<Executor>,
    rng: Mutex<Rng>,
    network: OnceLock<MemNetwork>,
    /// The network links.
    pub links: Mutex<Links>,
    machines: Mutex<BTreeMap<NodeId, Arc<Machine>>>,
    members: Mutex<BTreeMap<NodeId, Arc<Member>>>,
    trace: Mutex<Trace>,
    invariants: Mutex<BTreeMap<ShardId, Invariants>>,
    violation: Arc<Mutex<Option<Violation>>>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    /// The client operation being executed, or 0.
    asking: AtomicU64,
    /// Pauses to inject before a machine's next read.
    traps: Mutex<BTreeMap<NodeId, Trap>>,
    /// Stops a coordinator before one of its steps.
    pub step_trap: StepTrap,
    /// Client writes are suspended.
    quiet: AtomicBool,
    /// A membership change is in progress.
    changing: AtomicBool,
    over: AtomicBool,
}

/// A pause injected before a member's next read.
#[derive(Clone, Copy, Debug)]
pub enum Trap {
    /// The machine pauses for this long.
    Seen(Duration),
    /// The machine pauses, and so does its clock.
    Unseen(Duration),
}

impl World {
    /// Creates a world without machines.
    pub fn new(plan: RunPlan) -> Arc<World> {
        let clock = Arc::<AtomicU64>::default();
        let mut rng = Rng::new(plan.seed);
        let executor = Executor::simulated(Arc::clone(&clock), rng.bits());
        let world = Arc::new(World {
            plan,
            clock,
            executor,
            rng: Mutex::new(rng),
            network: OnceLock::new(),
            links: Mutex::default(),
            machines: Mutex::default(),
            members: Mutex::default(),
            trace: Mutex::default(),
            invariants: Mutex::default(),
            violation: Arc::default(),
            counts: Mutex::default(),
            asking: AtomicU64::new(0),
            traps: Mutex::default(),
            step_trap: StepTrap::default(),
            quiet: AtomicBool::new(false),
            changing: AtomicBool::new(false),
            over: AtomicBool::new(false),
        });
        let network = MemNetwork::new(Arc::new(SimScheduler(Arc::downgrade(&world))));
        // Cannot fail: it is set only here.
        let _ = world.network.set(network);
        world
    }

    /// Returns the run's parameters.
    pub fn plan(&self) -> &RunPlan {
        &self.plan
    }

    /// Returns the in-memory network.
    pub fn network(&self) -> &MemNetwork {
        self.network.get().expect("made with the world")
    }

    /// Returns the nanoseconds since the simulation started.
    pub fn now(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    /// Returns a random number in `0..end`.
    pub fn draw(&self, end: u64) -> u64 {
        self.rng.lock().below(end)
    }

    /// Picks a random element of `all`.
    pub fn pick<T>(&self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = all.into_iter().collect();
        (!all.is_empty()).then(|| all.swap_remove(self.draw(all.len() as u64) as usize))
    }

    /// Calls `draw` with the world's generator.
    pub fn draw_with<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut self.rng.lock())
    }

    /// Draws a thread's pause at a pause point; usually zero.
    pub fn draw_pause(&self) -> Duration {
        let rng = &mut *self.rng.lock();
        match rng.once_in(self.plan.pause_once_in) {
            true => Duration::from_millis(1 + rng.below(1500)),
            false => Duration::ZERO,
        }
    }

    /// Increments an event counter.
    pub fn count(&self, what: &'static str) {
        *self.counts.lock().entry(what).or_default() += 1;
    }

    /// Returns the event counters.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.lock().clone()
    }

    /// Records an event in the trace.
    pub fn record(&self, event: Event) {
        self.trace.lock().record(self.now(), event);
    }

    /// Records an action in the trace.
    pub fn record_action(&self, what: String) {
        self.record(Event::Done(what));
    }

    /// Calls `look` with the trace.
    pub fn trace<T>(&self, look: impl FnOnce(&Trace) -> T) -> T {
        look(&self.trace.lock())
    }

    /// Calls `look` with a shard's invariant checkers.
    pub fn invariants<T>(&self, shard: ShardId, look: impl FnOnce(&mut Invariants) -> T) -> T {
        look(self.invariants.lock().entry(shard).or_default())
    }

    /// Runs a check on each shard that has ever had a replica.
    pub fn check_each_shard(
        &self,
        mut look: impl FnMut(ShardId, &mut Invariants) -> Result<(), Violation>,
    ) {
        for (shard, invariants) in &mut *self.invariants.lock() {
            if let Err(Violation { invariant, what }) = look(*shard, invariants) {
                self.report_violation(Violation {
                    invariant,
                    what: format!("in shard {shard}, {what}"),
                });
            }
        }
    }

    /// Reports a violation. Only the first is kept.
    pub fn report_violation(&self, violation: Violation) {
        self.violation.lock().get_or_insert(violation);
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<Violation> {
        self.violation.lock().clone()
    }

    /// Returns the client operation being executed.
    pub fn current_operation(&self) -> Option<u64> {
        Some(self.asking.load(Ordering::Relaxed)).filter(|operation| *operation != 0)
    }

    /// Schedules a pause before a machine's next read.
    pub fn set_trap(&self, id: NodeId, trap: Trap) {
        self.traps.lock().insert(id, trap);
    }

    /// Takes the pause scheduled for a machine.
    pub fn spring_trap(&self, id: NodeId) -> Option<Trap> {
        self.traps.lock().remove(&id)
    }

    /// Suspends or resumes client writes.
    pub fn set_quiet(&self, quiet: bool) {
        self.quiet.store(quiet, Ordering::Relaxed);
    }

    /// Whether client writes are suspended.
    pub fn is_quiet(&self) -> bool {
        self.quiet.load(Ordering::Relaxed)
    }

    /// Begins a membership change. Returns false if one is in progress.
    pub fn begin_change(&self) -> bool {
        !self.changing.swap(true, Ordering::Relaxed)
    }

    /// Ends the membership change.
    pub fn end_change(&self) {
        self.changing.store(false, Ordering::Relaxed);
    }

    /// Whether a membership change is in progress.
    pub fn is_changing(&self) -> bool {
        self.changing.load(Ordering::Relaxed)
    }

    /// Whether all tasks should exit.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Spawns a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let violation = Arc::clone(&self.violation);
        // The executor would swallow a panic.
        drop(self.executor.spawn(AssertUnwindSafe(task).catch_unwind().map(move |ran| {
            if let Err(panic) = ran {
                violation.lock().get_or_insert(super::panicked(&*panic));
            }
        })));
    }

    /// Sleeps in simulated time.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
        let until = self.executor.now() + duration;
        Arc::clone(&self.executor).sleep_until(until)
    }

    /// Sleeps for `us` simulated microseconds.
    pub fn sleep_us(&self, us: u64) -> impl Future<Output = ()> + Send + 'static {
        self.sleep(Duration::from_micros(us))
    }

    /// Waits while the machine is paused.
    pub async fn wait_while_paused(&self, machine: &Machine) {
        while machine.is_up() && machine.paused_until() > self.now() {
            let until = Instant::from_nanos(machine.paused_until());
            Arc::clone(&self.executor).sleep_until(until).await;
        }
    }

    /// Adds a machine.
    pub fn add(&self, machine: Arc<Machine>) {
        machine.set_clock(self.now());
        self.machines.lock().insert(machine.id, machine);
    }

    /// Removes a machine permanently.
    pub fn discard(&self, machine: &Machine) {
        self.machines.lock().remove(&machine.id);
    }

    /// Returns all machines.
    pub fn machines(&self) -> Vec<Arc<Machine>> {
        self.machines.lock().values().cloned().collect()
    }

    /// Returns all running nodes.
    pub fn members(&self) -> Vec<Arc<Member>> {
        let members = self.members.lock();
        members.values().filter(|member| member.is_running()).cloned().collect()
    }

    /// Returns the running node with this id.
    pub fn member(&self, id: NodeId) -> Option<Arc<Member>> {
        self.members.lock().get(&id).filter(|member| member.is_running()).cloned()
    }

    /// Returns all running replicas.
    pub fn replicas(&self) -> Vec<Arc<HostedReplica>> {
        let members = self.members.lock();
        members
            .values()
            .flat_map(|member| member.host.replicas())
            .filter(|it| it.is_running())
            .collect()
    }

    /// Returns a replica that considers itself the shard's leader.
    pub fn leader_of(&self, shard: ShardId) -> Option<Arc<HostedReplica>> {
        // Take the highest term: a deposed leader may not know yet.
        let leaders =
            self.replicas().into_iter().filter(|it| it.group.shard() == shard && it.group.leads());
        leaders.max_by_key(|replica| replica.group.status().term)
    }

    /// Returns the leader of the first shard.
    pub fn leader(&self) -> Option<Arc<Member>> {
        self.member(self.leader_of(ShardId::FIRST)?.machine.id)
    }

    /// Returns whether the node on `machine` considers itself the first shard's leader.
    pub fn leads(&self, machine: &Machine) -> bool {
        self.member(machine.id).is_some_and(|member| member.group.leads())
    }

    /// Starts a node on `machine`. A founding member is given the bootstrap member list at every
    /// start, not only the first.
    pub fn start_node(self: &Arc<Self>, machine: &Arc<Machine>) {
        let first = (1..=self.plan.members).map(|id| (NodeId(id), super::address(NodeId(id))));
        let first = (machine.id.0 <= self.plan.members).then(|| first.collect());
        machine.power_up();
        machine.set_clock(self.now());
        if let Err(violation) = machine.check_pools() {
            return self.report_violation(violation);
        }
        match Member::start(self, machine, first) {
            Ok(member) => {
                self.members.lock().insert(machine.id, member);
                self.record_action(format!("{} starts", machine.id));
            }
            Err(_) if !machine.is_up() => {
                self.record_action(format!("{} fails as it starts", machine.id))
            }
            Err(error) => self.report_violation(Violation {
                invariant: "what a failure leaves can be gone on with",
                what: format!("node {} does not start: {error}", machine.id),
            }),
        }
    }

    /// Runs until world time `end`, a violation, or `enough` returns true.
    pub fn run_until(self: &Arc<Self>, end: u64, mut enough: impl FnMut(&World) -> bool) {
        /// More steps than this without time advancing indicate a livelock.
        const STEPS_MAX: u32 = 20_000;
        let (mut moment, mut steps) = (self.now(), 0);
        while self.violation.lock().is_none() && !enough(self) {
            (moment, steps) = (self.now(), if self.now() == moment { steps + 1 } else { 0 });
            if steps > STEPS_MAX {
                let what = "the nodes keep each other busy without any wait".to_owned();
                return self.report_violation(Violation { invariant: "time goes on", what });
            }
            self.reap_crashed();
            if !self.step() && !self.advance(end) {
                return;
            }
        }
    }

    /// Runs one random ready task. Returns false if none is ready.
    fn step(self: &Arc<Self>) -> bool {
        let now = self.now();
        let ready = self.replicas().into_iter().filter(|replica| replica.is_ready(now)).map(Some);
        match self.pick(ready.chain(self.executor.has_ready().then_some(None))) {
            Some(Some(replica)) => replica.group.run_due_work(),
            Some(None) => drop(self.executor.run_one()),
            None => return false,
        }
        // Restore any clock that an injected bug rewound.
        self.machines.lock().values().for_each(|machine| machine.set_clock(now));
        self.members().iter().for_each(|member| member.write_log(self));
        let replicas = self.replicas();
        self.check_each_shard(|shard, invariants| {
            let group = replicas.iter().map(|it| &**it).filter(|it| it.group.shard() == shard);
            for replica in group.clone() {
                invariants.check(replica, now)?.into_iter().for_each(|event| self.record(event));
            }
            leases::check(group)
        });
        true
    }

    /// Checks the durability invariant on all disks.
    pub fn check_disks(&self) {
        self.check_each_shard(|shard, invariants| invariants.check_disks(shard, &self.machines()));
    }

    /// Advances time to the next timer. Returns false if that is not before `end`.
    fn advance(&self, end: u64) -> bool {
        let replicas: Vec<_> = self.members().iter().flat_map(|it| it.host.replicas()).collect();
        let next = replicas.iter().filter_map(|replica| replica.next_timer());
        let next = next.chain(self.executor.next_timer().map(Instant::nanos)).min();
        let next = next.unwrap_or(u64::MAX).max(self.now());
        let to = next.min(end);
        self.clock.store(to, Ordering::Relaxed);
        self.machines.lock().values().for_each(|machine| machine.set_clock(to));
        if next >= end {
            return false;
        }
        self.executor.fire_timers();
        for replica in replicas {
            if replica.machine.paused_until() <= to {
                replica.executor.fire_timers();
            }
        }
        true
    }

    /// Tears down nodes whose machines have failed.
    fn reap_crashed(&self) {
        let dead: Vec<_> =
            self.members.lock().extract_if(.., |_, member| !member.is_running()).collect();
        for (id, member) in dead {
            self.record_action(format!("{id} is gone"));
            member.tear_down();
            member.machine.wake_watchers();
        }
    }

    /// Stops all nodes and tasks, so that nothing leaks.
    pub fn shut_down(self: &Arc<Self>) {
        const STEPS: usize = 1_000_000;
        self.over.store(true, Ordering::Relaxed);
        for machine in self.machines() {
            machine.crash(super::machine::CrashKind::Kill);
        }
        self.reap_crashed();
        self.machines.lock().clear();
        for _ in 0..STEPS {
            if self.executor.run_one() {
                continue;
            }
            let Some(next) = self.executor.next_timer() else { break };
            self.clock.fetch_max(next.nanos(), Ordering::Relaxed);
            self.executor.fire_timers();
        }
        self.executor.abandon();
    }
}

/// Schedules message delivery.
struct SimScheduler(Weak<World>);

impl SimScheduler {
    fn world(&self) -> Arc<World> {
        self.0.upgrade().expect("messages are sent in a world")
    }
}

impl Scheduler for SimScheduler {
    fn fate(&self, flight: &MessageInfo) -> Fate {
        let world = &self.world();
        let is_up = |id| world.machines.lock().get(&id).is_some_and(|machine| machine.is_up());
        let fate = match (is_up(flight.from), is_up(flight.to)) {
            (false, _) => Fate::Lost,
            (true, false) => Fate::Disconnect,
            (true, true) => world.links.lock().fate(flight, &mut world.rng.lock()),
        };
        world.record(Event::Sent(*flight, fate));
        fate
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(self.world().sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.world().spawn(task);
    }
}

/// Runs `future` with `operation` as the current client operation.
pub async fn on_behalf_of<T>(
    world: &World,
    operation: u64,
    future: impl Future<Output = T> + Send,
) -> T {
    let mut future = Box::pin(future);
    std::future::poll_fn(|cx| {
        let before = world.asking.swap(operation, Ordering::Relaxed);
        let polled = future.as_mut().poll(cx);
        world.asking.store(before, Ordering::Relaxed);
        polled
    })
    .await
}

/// Runs `future` as a task of `member`, suspended while its machine is paused. Returns `None` if
/// the node crashes or `longest` elapses.
pub async fn run_on_member<T>(
    world: &World,
    member: &Member,
    longest: Duration,
    future: impl Future<Output = T> + Send,
) -> Option<T> {
    let (mut future, mut late) = (Box::pin(future), Box::pin(world.sleep(longest)));
    loop {
        let outcome = std::future::poll_fn(|cx| {
            if !member.is_running() || late.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Some(None));
            }
            member.machine.watch_for(cx.waker());
            if member.machine.paused_until() > world.now() {
                return Poll::Ready(None);
            }
            match future.as_mut().poll(cx) {
                // Discard the result if the machine failed while producing it.
                Poll::Ready(outcome) => Poll::Ready(Some(member.is_running().then_some(outcome))),
                Poll::Pending => Poll::Pending,
            }
        });
        match outcome.await {
            Some(outcome) => return outcome,
            None => world.wait_while_paused(&member.machine).await,
        }
    }
}
