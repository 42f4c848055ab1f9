//! Scripted scenarios that random faults rarely produce. Each repeatedly tests one guarantee.

mod double_vote;
mod forgotten_lease;
mod late_read;
mod lost_snapshot;
mod torn_commit;

use std::sync::Arc;
use std::time::Duration;

use super::machine::{End, Machine};
use super::member::Member;
use super::world::{Trap, World};

/// A scripted scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scene {
    /// A leader pauses just before a read, and another is elected meanwhile.
    LateRead,
    /// The same, with its clock frozen during the pause.
    StoppedMachine,
    /// A follower crashes and restarts immediately while another member campaigns.
    ForgottenLease,
    /// A voter fails right after it has given its vote, and the next candidate asks for it.
    DoubleVote,
    /// A lagging member crashes during or just after a snapshot transfer.
    LostSnapshot,
    /// A member crashes during a checkpoint, restarts immediately, and crashes again.
    TornCommit,
}

impl Scene {
    /// All variants.
    pub const ALL: [Scene; 6] = [
        Scene::LateRead,
        Scene::StoppedMachine,
        Scene::ForgottenLease,
        Scene::DoubleVote,
        Scene::LostSnapshot,
        Scene::TornCommit,
    ];
}

const LOOK_US: u64 = 200;

/// Repeats a scenario until world time `until`.
pub async fn run(world: Arc<World>, scene: Scene, until: u64) {
    let stage = Stage { world, until };
    while stage.pause_us(50_000, 300_000).await.is_some() {
        match scene {
            Scene::LateRead => late_read::stage(&stage, Trap::Seen).await,
            Scene::StoppedMachine => late_read::stage(&stage, Trap::Unseen).await,
            Scene::ForgottenLease => forgotten_lease::stage(&stage).await,
            Scene::DoubleVote => double_vote::stage(&stage).await,
            Scene::LostSnapshot => lost_snapshot::stage(&stage).await,
            Scene::TornCommit => torn_commit::stage(&stage).await,
        };
        stage.clear();
    }
}

/// Building blocks of scenarios. A step returns `None`, aborting the scenario, if the run is over
/// or a wait times out.
struct Stage {
    world: Arc<World>,
    until: u64,
}

impl Stage {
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
            self.world.sleep_us(LOOK_US).await;
        }
    }

    /// Returns the leader and the other machines in random rotation, if all are up.
    fn cast(&self) -> Option<(Arc<Member>, Vec<Arc<Machine>>)> {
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

    /// Cuts a link with errors to senders, since a snapshot transfer would wait long for a reply.
    fn disconnect(&self, one: &Machine, other: &Machine) {
        self.close(one, other, true);
    }

    fn close(&self, one: &Machine, other: &Machine, refuses: bool) {
        self.world.tell(format!("{} and {} do not see each other", one.id, other.id));
        self.world.count("cuts");
        let mut links = self.world.links.lock();
        links.close(one.id, other.id, refuses);
        links.close(other.id, one.id, refuses);
    }

    /// Lets only votes and pre-votes pass from `from` to `to`.
    fn mute(&self, from: &Machine, to: &Machine) {
        self.world.tell(format!("{} hears of {} only what is about votes", to.id, from.id));
        self.world.links.lock().mute(from.id, to.id);
    }

    /// Crashes a machine if it is up.
    fn fail(&self, machine: &Machine) {
        if self.is_over() || !machine.is_up() {
            return;
        }
        let how = if machine.survives_power_loss() { End::PowerLoss } else { End::Kill };
        self.world.tell(format!("{} fails: {how:?}", machine.id));
        machine.end(how);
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
