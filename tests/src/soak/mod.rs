//! A soak test against a model. All types churn, keys expire, and snapshots are created, rolled
//! back and dropped. The node is killed every few seconds, and must recover all acknowledged writes
//! and a prefix of the others.
//!
//! `model` holds the expected state, and [`writer`] writes and tracks the allowed states. This file
//! runs rounds of load, each ended by a kill, a graceful stop or a pause, and then checked.

mod model;
pub mod writer;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use model::Model;
use writer::{Candidates, Controls, Writer};

use crate::node::{Node, NodeOptions};
use crate::process;
use crate::resp::Conn;
use crate::rng::Rng;
use crate::scratch::{Medium, Scratch, disk_bytes};
use crate::tool;

const WRITERS: u64 = 4;
/// Maximum number of snapshots at a time.
const SNAPSHOTS: usize = 5;
/// The node's memory limit: several times the writers' maximum data size.
const MEMORY_BYTES: u64 = 1 << 30;
/// Disk usage allowed beyond twice the data: log segments, blocks that running checkpoints need,
/// and unreclaimed blocks from rollbacks.
const SPARE_BYTES: u64 = 512 << 20;
/// Limit on the process's anonymous memory.
const ANONYMOUS_BYTES: u64 = 256 << 20;
/// Timeout for reclaiming snapshot space.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the Unix time in milliseconds, on the clock that key expiry uses.
#[allow(clippy::disallowed_methods)] // Expiry times use the node's wall clock.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// Rounds of load and checking.
    pub rounds: u64,
    /// Number of times that the node was killed.
    pub kills: u64,
    /// Number of acknowledged changes.
    pub acknowledged: u64,
    /// Number of snapshots taken.
    pub taken: u64,
    /// Number of rollbacks.
    pub rolled_back: u64,
    /// Peak disk usage of the node's directory.
    pub disk_bytes_max: u64,
    /// Peak used bytes of the pool.
    pub used_bytes_max: u64,
    /// Peak live bytes.
    pub live_bytes_max: u64,
    /// Peak bytes retained by snapshots.
    pub kept_bytes_max: u64,
    /// Peak anonymous memory of the process.
    pub anonymous_bytes_max: u64,
}

/// A snapshot, and the possible states of each writer's keys when it was taken.
#[derive(Debug)]
struct Snapshot {
    name: String,
    states: Vec<Candidates>,
}

/// A snapshot command that was sent.
#[derive(Debug)]
struct SentCommand {
    what: SnapshotCommand,
    acknowledged: bool,
    /// The possible states of the snapshot it creates, by writer.
    states: Vec<Candidates>,
}

impl SentCommand {
    /// Records the possible states of an unacknowledged snapshot, after the writers have stopped.
    fn end(&mut self, writers: &[Writer]) {
        if matches!(self.what, SnapshotCommand::Create(_)) && !self.acknowledged {
            self.states = writers.iter().map(Writer::end_snapshot).collect();
        }
    }
}

/// A snapshot command. Existing snapshots are given by index.
#[derive(Clone, Debug)]
enum SnapshotCommand {
    Create(String),
    Drop(usize),
    RollBack(usize),
}

/// How a round ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundEnd {
    Kill,
    Stop,
    Quiet,
}

/// The state of a soak test run.
#[derive(Debug)]
pub struct Soak {
    seed: u64,
    rng: Rng,
    scratch: Scratch,
    options: NodeOptions,
    writers: Vec<Writer>,
    orders: Controls,
    /// Oldest first.
    snapshots: Vec<Snapshot>,
    names: u64,
    summary: Summary,
}

impl Soak {
    /// Creates a run without starting it.
    pub fn new(medium: Medium, seed: u64) -> Soak {
        let scratch = Scratch::new(medium);
        let options = NodeOptions::new(scratch.path()).set("memory", &MEMORY_BYTES.to_string());
        Soak {
            seed,
            rng: Rng::new(seed),
            options,
            scratch,
            writers: (0..WRITERS).map(|id| Writer::new(id, seed)).collect(),
            orders: Controls::default(),
            snapshots: Vec::new(),
            names: 0,
            summary: Summary::default(),
        }
    }

    /// Runs for at least `duration`, then rolls back all snapshots, stops the node and checks its
    /// directory. `tell` is called after each round.
    ///
    /// # Panics
    /// On the first failed check, with the seed.
    pub fn run(mut self, duration: Duration, mut tell: impl FnMut(&Summary)) -> Summary {
        let start = Instant::now();
        let mut node = self.options.start();
        while start.elapsed() < duration {
            node = self.round(node);
            self.summary.rounds += 1;
            self.measure(&node);
            tell(&self.summary);
        }
        node = self.roll_back_all(node);
        self.check_directory(node);
        self.summary
    }

    /// Runs load, ends it, and checks the resulting state.
    fn round(&mut self, node: Node) -> Node {
        let typical_bytes = *self.rng.pick(&[20, 100, 400, 2_000, 9_000]);
        self.orders.typical_bytes.store(typical_bytes, Ordering::Relaxed);
        self.orders.stop.store(false, Ordering::Relaxed);
        let end = *self.rng.pick(&[
            RoundEnd::Kill,
            RoundEnd::Kill,
            RoundEnd::Kill,
            RoundEnd::Stop,
            RoundEnd::Quiet,
        ]);
        let (node, sent) = self.load(node, end);
        let node = match node {
            Ok(node) if end == RoundEnd::Stop => node.stop().0.start(),
            Ok(node) => node,
            Err(options) => self.restart(&options),
        };
        self.settle(&node, sent);
        if self.rng.once_in(3) { self.run_idle_command(node) } else { node }
    }

    fn restart(&mut self, killed: &NodeOptions) -> Node {
        self.summary.kills += 1;
        killed.start()
    }

    /// Runs the writers until `end`, optionally with a snapshot command halfway.
    fn load(
        &mut self,
        node: Node,
        end: RoundEnd,
    ) -> (Result<Node, NodeOptions>, Option<SentCommand>) {
        let what = self.command_under_load();
        let half = Duration::from_micros(self.rng.below(2_000_000));
        let cut = (end == RoundEnd::Kill && self.rng.once_in(3)).then(|| self.kill_delay());
        let (address, seed) = (node.address(), self.rng.bits());
        let (writers, orders, taken) = (&self.writers, &self.orders, &self.snapshots);
        let (node, mut sent) = std::thread::scope(|scope| {
            for writer in writers {
                scope.spawn(move || writer.run(address, orders));
            }
            scope.spawn(move || writers[0].run_reader(address, seed, orders));
            std::thread::sleep(half);
            let (node, sent) = match what {
                Some(what) => {
                    let (node, sent) = ask(node, what, taken, writers, cut);
                    (node, Some(sent))
                }
                None => (Ok(node), None),
            };
            if node.is_ok() {
                std::thread::sleep(half);
            }
            orders.stop.store(true, Ordering::Relaxed);
            (
                node.and_then(
                    |node| if end == RoundEnd::Kill { Err(node.kill9()) } else { Ok(node) },
                ),
                sent,
            )
        });
        // If the killed node took the snapshot, it holds at most the writes sent by now.
        if let Some(sent) = &mut sent {
            sent.end(writers);
        }
        (node, sent)
    }

    /// Draws a delay from a command to a kill, short enough to race with it.
    fn kill_delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.below(3000))
    }

    /// Picks a command to run under load. Never a rollback, which would leave the writers' state
    /// unknown.
    fn command_under_load(&mut self) -> Option<SnapshotCommand> {
        match self.rng.below(4) {
            0 => self.any_snapshot().map(SnapshotCommand::Drop),
            1 | 2 if self.snapshots.len() < SNAPSHOTS => Some(self.create()),
            _ => None,
        }
    }

    fn create(&mut self) -> SnapshotCommand {
        self.names += 1;
        SnapshotCommand::Create(format!("s{}", self.names))
    }

    fn any_snapshot(&mut self) -> Option<usize> {
        let count = self.snapshots.len();
        (count > 0).then(|| self.rng.below(count as u64) as usize)
    }

    /// Runs a snapshot command without load, sometimes followed at once by a kill.
    fn run_idle_command(&mut self, node: Node) -> Node {
        let what = match (self.any_snapshot(), self.rng.below(4)) {
            (Some(at), 0) => SnapshotCommand::Drop(at),
            (Some(at), 1 | 2) => SnapshotCommand::RollBack(at),
            (_, _) if self.snapshots.len() < SNAPSHOTS => self.create(),
            _ => return node,
        };
        let cut = self.rng.once_in(2).then(|| self.kill_delay());
        self.ask_and_settle(node, what, cut)
    }

    fn ask_and_settle(&mut self, node: Node, what: SnapshotCommand, cut: Option<Duration>) -> Node {
        let (node, mut sent) = ask(node, what, &self.snapshots, &self.writers, cut);
        sent.end(&self.writers);
        let node = node.unwrap_or_else(|options| self.restart(&options));
        self.settle(&node, Some(sent));
        node
    }

    /// Checks the node against the allowed states, and adopts the one that matches. An
    /// unacknowledged command may or may not have been executed.
    fn settle(&mut self, node: &Node, sent: Option<SentCommand>) {
        let mut conn = node.connect();
        let names = listed(&mut conn);
        let found: Vec<_> = self.writers.iter().map(|writer| writer.read_back(&mut conn)).collect();
        let may_be_done: &[bool] = match &sent {
            None => &[false],
            Some(sent) if sent.acknowledged => &[true],
            Some(_) => &[false, true],
        };
        let mut complaints = Vec::new();
        for done in may_be_done {
            let what = sent.as_ref().map(|sent| &sent.what).filter(|_| *done);
            match self.match_states(what, &names, &found) {
                Ok(models) => {
                    self.adopt(models, sent.filter(|_| *done));
                    return;
                }
                Err(complaint) => complaints.push(complaint),
            }
        }
        let log = node.log();
        panic!("seed {}: after {sent:?}: {}\n{log}", self.seed, complaints.join("; or else "));
    }

    /// For each writer, returns the candidate state that matches the data in `found`, assuming that
    /// `what` was the last snapshot command executed.
    fn match_states(
        &self,
        what: Option<&SnapshotCommand>,
        names: &[String],
        found: &[(Model, (u64, u64))],
    ) -> Result<Vec<Model>, String> {
        let mut wanted: Vec<&str> = self.snapshots.iter().map(|taken| &*taken.name).collect();
        match what {
            Some(SnapshotCommand::Create(name)) => wanted.push(name),
            Some(SnapshotCommand::Drop(at)) => drop(wanted.remove(*at)),
            Some(SnapshotCommand::RollBack(at)) => wanted.truncate(at + 1),
            None => {}
        }
        if names != wanted {
            return Err(format!("there are the snapshots {names:?}, not {wanted:?}"));
        }
        let judged = found.iter().enumerate().map(|(number, (model, times))| {
            let candidates = match what {
                Some(SnapshotCommand::RollBack(at)) => self.snapshots[*at].states[number].clone(),
                _ => self.writers[number].candidates(),
            };
            let matched = candidates.matching(model, *times);
            matched.map_err(|complaint| format!("writer {number}: {complaint}"))
        });
        judged.collect()
    }

    fn adopt(&mut self, models: Vec<Model>, done: Option<SentCommand>) {
        match done {
            Some(SentCommand { what: SnapshotCommand::Create(name), states, .. }) => {
                self.summary.taken += 1;
                self.snapshots.push(Snapshot { name, states });
            }
            Some(SentCommand { what: SnapshotCommand::Drop(at), .. }) => {
                drop(self.snapshots.remove(at))
            }
            Some(SentCommand { what: SnapshotCommand::RollBack(at), .. }) => {
                self.summary.rolled_back += 1;
                self.snapshots.truncate(at + 1);
                // The rollback revealed which candidate state the snapshot holds. Any later
                // rollback to it must restore the same state.
                let known = models
                    .iter()
                    .map(|model| Candidates { first: model.clone(), then: Vec::new() });
                self.snapshots[at].states = known.collect();
            }
            None => {}
        }
        for (writer, model) in self.writers.iter().zip(models) {
            writer.settle(model);
        }
    }

    fn measure(&mut self, node: &Node) {
        let number = |field| node.info(field).parse().unwrap_or(0);
        let summary = &mut self.summary;
        summary.acknowledged = self.writers.iter().map(Writer::acknowledged_count).sum();
        let measured = [
            (&mut summary.disk_bytes_max, disk_bytes(self.scratch.path())),
            (&mut summary.used_bytes_max, number("pool_used_bytes")),
            (&mut summary.live_bytes_max, number("pool_live_bytes")),
            (&mut summary.kept_bytes_max, number("snapshots_kept_bytes")),
            (&mut summary.anonymous_bytes_max, node.anonymous_bytes()),
        ];
        for (most, bytes) in measured {
            *most = bytes.max(*most);
        }
        let Summary { disk_bytes_max, anonymous_bytes_max, .. } = *summary;
        let data_max = summary.live_bytes_max + summary.kept_bytes_max;
        assert!(
            disk_bytes_max <= data_max * 2 + SPARE_BYTES && anonymous_bytes_max <= ANONYMOUS_BYTES,
            "seed {}: too much room is taken: {summary:?}",
            self.seed
        );
    }

    /// Rolls back to each remaining snapshot, newest first, and drops it.
    fn roll_back_all(&mut self, mut node: Node) -> Node {
        while let Some(at) = self.snapshots.len().checked_sub(1) {
            node = self.ask_and_settle(node, SnapshotCommand::RollBack(at), None);
            node = self.ask_and_settle(node, SnapshotCommand::Drop(at), None);
        }
        let sorted = || node.info("snapshots_kept_bytes") == "0";
        assert!(process::eventually(RECLAIM_TIMEOUT, sorted), "seed {}: never sorted", self.seed);
        node
    }

    /// Stops the node gracefully and runs `cairn check --deep`.
    fn check_directory(&self, node: Node) {
        let (_, status) = node.stop();
        assert!(status.success(), "seed {}: {status}", self.seed);
        let checked = tool::check_deep(self.scratch.path());
        assert!(checked.is_ok(), "seed {}: cairn check: {}", self.seed, checked.said());
    }
}

/// Sends a snapshot command. If `cut` is set, kills the node after that delay; the reply may arrive
/// first.
fn ask(
    node: Node,
    what: SnapshotCommand,
    taken: &[Snapshot],
    writers: &[Writer],
    cut: Option<Duration>,
) -> (Result<Node, NodeOptions>, SentCommand) {
    let words = match &what {
        SnapshotCommand::Create(name) => vec!["CREATE", name],
        SnapshotCommand::Drop(at) => vec!["DROP", &taken[*at].name],
        SnapshotCommand::RollBack(at) => vec!["ROLLBACK", &taken[*at].name, "DROPLATER"],
    };
    let request: Vec<&str> = std::iter::once("CAIRN.SNAPSHOT").chain(words).collect();
    let creates = matches!(what, SnapshotCommand::Create(_));
    if creates {
        writers.iter().for_each(Writer::begin_snapshot);
    }
    let mut conn = node.connect();
    conn.queue(&request);
    conn.flush().expect("the node takes a request");
    let node = match cut {
        None => Ok(node),
        Some(cut) => {
            std::thread::sleep(cut);
            Err(node.kill9())
        }
    };
    let reply = conn.receive();
    let acknowledged = match (&reply, &node) {
        (Ok(reply), _) => {
            assert_eq!(reply.text(), "OK", "{request:?}");
            true
        }
        (Err(_), Err(_)) => false,
        (Err(error), Ok(_)) => panic!("{request:?}: {error}"),
    };
    let states = match creates && acknowledged {
        true => writers.iter().map(Writer::end_snapshot).collect(),
        false => Vec::new(),
    };
    (node, SentCommand { what, acknowledged, states })
}

/// Returns the names of a node's snapshots, oldest first.
fn listed(conn: &mut Conn) -> Vec<String> {
    let list = conn.call(&["CAIRN.SNAPSHOT", "LIST"]).expect("the node answers");
    assert!(!list.is_error(), "{list:?}");
    list.items().iter().rev().map(|snapshot| snapshot.items()[1].text()).collect()
}
