//! Scripted scenarios that random faults rarely produce. Each repeatedly tests one guarantee.

mod double_vote;
mod forgotten_lease;
mod late_read;
mod snapshot_transfer_crash;
mod torn_checkpoint;

use std::sync::Arc;
use std::time::Duration;

use super::machine::{CrashKind, Machine};
use super::member::Member;
use super::world::{Trap, World};

/// A scripted scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A leader pauses just before a read, and another is elected meanwhile.
    LateRead,
    /// Like `LateRead`, but the leader's clock is also frozen during the pause.
    StoppedMachine,
    /// A follower crashes and restarts immediately while another member campaigns.
    ForgottenLease,
    /// A voter crashes right after voting, and another candidate then requests its vote.
    DoubleVote,
    /// A lagging member crashes during or just after a snapshot transfer.
    LostSnapshot,
    /// A member crashes during a checkpoint, restarts immediately, and crashes again.
    TornCommit,
}

impl Scenario {
    /// All variants.
    pub const ALL: [Scenario; 6] = [
        Scenario::LateRead,
        Scenario::StoppedMachine,
        Scenario::ForgottenLease,
        Scenario::DoubleVote,
        Scenario::LostSnapshot,
        Scenario::TornCommit,
    ];
}

const POLL_INTERVAL_US: u64 = 200;

/// Repeats a scenario until world time `until`.
pub async fn run(world: Arc<World>, scene: Scenario, until: u64) {
    let stage = ScenarioRunner { world, until };
    while stage.pause_us(50_000, 300_000).await.is_some() {
        match scene {
            Scenario::LateRead => late_read::run(&stage, Trap::Seen).await,
            Scenario::StoppedMachine => late_read::run(&stage, Trap::Unseen).await,
            Scenario::ForgottenLease => forgotten_lease::run(&stage).await,
            Scenario::DoubleVote => double_vote::run(&stage).await,
            Scenario::LostSnapshot => snapshot_transfer_crash::run(&stage).await,
            Scenario::TornCommit => torn_checkpoint::run(&stage).await,
        };
        stage.clear();
    }
}

/// Building blocks of scenarios. A step returns `None`, aborting the scenario, if the run is over
/// or a wait times out.
struct ScenarioRunner {
    world: Arc<World>,
    until: u64,
}

impl ScenarioRunner {
    fn is_over(&self) -> bool {
        self.world.now() >= self.until || self.world.is_over()
    }

    /// Resumes writes and heals the network.
    fn clear(&self) {
        if !self.is_over() {
            self.world.set_quiet(false);
            self.world.links.lock().heal();
        }
    }

    /// Sleeps for a random time in the range.
    async fn pause_us(&self, least: u64, most: u64) -> Option<()> {
        self.world.sleep_us(least + self.world.draw(most - least + 1)).await;
        (!self.is_over()).then_some(())
    }

    /// Polls `look` until it returns a value.
    async fn wait_for<T>(&self, longest: Duration, look: impl Fn() -> Option<T>) -> Option<T> {
        let end = self.world.now() + longest.as_nanos() as u64;
        loop {
            if self.is_over() || self.world.now() >= end {
                return None;
            }
            if let Some(found) = look() {
                return Some(found);
            }
            self.world.sleep_us(POLL_INTERVAL_US).await;
        }
    }

    /// Returns the leader and the other machines, starting with a random one. Returns `None` unless
    /// there is a leader and at least three machines, all up.
    fn roles(&self) -> Option<(Arc<Member>, Vec<Arc<Machine>>)> {
        let leader = self.world.leader()?;
        let mut others = self.world.machines();
        if others.len() < 3 || others.iter().any(|machine| !machine.is_up()) {
            return None;
        }
        others.retain(|machine| machine.id != leader.machine.id);
        let first = self.world.draw(others.len() as u64) as usize;
        others.rotate_left(first);
        Some((leader, others))
    }

    /// Silently drops all messages between two machines.
    fn cut(&self, one: &Machine, other: &Machine) {
        self.close(one, other, false);
    }

    /// Cuts a link so that senders get an error at once. If messages were dropped silently, a
    /// snapshot transfer would wait a long time for its reply.
    fn disconnect(&self, one: &Machine, other: &Machine) {
        self.close(one, other, true);
    }

    fn close(&self, one: &Machine, other: &Machine, refuses: bool) {
        self.world.record_action(format!("{} and {} do not see each other", one.id, other.id));
        self.world.count("cuts");
        let mut links = self.world.links.lock();
        links.close(one.id, other.id, refuses);
        links.close(other.id, one.id, refuses);
    }

    /// Lets only votes and pre-votes pass from `from` to `to`.
    fn mute(&self, from: &Machine, to: &Machine) {
        self.world
            .record_action(format!("{} hears of {} only what is about votes", to.id, from.id));
        self.world.links.lock().mute(from.id, to.id);
    }

    /// Crashes a machine if it is up.
    fn fail(&self, machine: &Machine) {
        if self.is_over() || !machine.is_up() {
            return;
        }
        let how =
            if machine.survives_power_loss() { CrashKind::PowerLoss } else { CrashKind::Kill };
        self.world.record_action(format!("{} fails: {how:?}", machine.id));
        machine.crash(how);
        self.world.count("failures");
    }

    /// Restarts a machine if it is still down.
    fn start(&self, machine: &Arc<Machine>) {
        let is_there = self.world.machines().iter().any(|there| Arc::ptr_eq(there, machine));
        if is_there && !machine.is_up() && !self.is_over() {
            self.world.start_node(machine);
        }
    }

    /// Counts a completed scenario.
    fn done(&self, what: &'static str) {
        self.world.count(what);
    }
}
