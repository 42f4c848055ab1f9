//! Cluster-wide operations whose coordinator is paused, partitioned or killed midway.
//!
//! Added link latency slows an operation down, and each round injects the fault a little later, so
//! as to hit every step. The simulation in `tests/sim` covers the same cases with exact timing.

use std::thread::JoinHandle;
use std::time::Duration;

use super::{DEFAULTS, Fault, partitions};
use crate::cluster::{await_sharded, call_ok, open};
use crate::fault_injection::scenario::Scenario;
use crate::fault_injection::switch::Link;
use crate::process::eventually;
use crate::resp::Reply;

pub(super) static FAULTS: &[Fault] = &[
    Fault {
        name: "coordinator paused",
        round: |s, n| sweep(s, CoordinatorFault::Pause, n),
        ..OPERATIONS
    },
    Fault {
        name: "coordinator cut off",
        round: |s, n| sweep(s, CoordinatorFault::Cut, n),
        ..OPERATIONS
    },
    Fault {
        name: "coordinator killed",
        round: |s, n| sweep(s, CoordinatorFault::Kill, n),
        ..OPERATIONS
    },
    Fault {
        name: "link cut, then killed",
        round: |s, n| sweep(s, CoordinatorFault::CutAndKill, n),
        ..OPERATIONS
    },
];

const OPERATIONS: Fault =
    Fault { family: "operations", rounds: Operation::ALL.len() as u64 * PHASES, ..DEFAULTS };

/// The delay of each link during an operation. A commit takes twice as long.
const DELAY_MS: u64 = 15;
/// Upper bound on the commits in one operation.
const PHASES: u64 = 14;
const SHARDS: usize = 4;
const KEYS: usize = 24;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The operation to interrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A rollback to the snapshot `a`.
    Rollback,
    /// FLUSHALL
    Flush,
    /// Creating snapshot `b` after `a`.
    Create,
    /// Dropping snapshot `b`.
    Drop,
    /// The deletion of a tenant.
    DeleteTenant,
}

impl Operation {
    const ALL: [Operation; 5] = [
        Operation::Rollback,
        Operation::Flush,
        Operation::Create,
        Operation::Drop,
        Operation::DeleteTenant,
    ];

    fn words(self) -> &'static [&'static str] {
        match self {
            Operation::Rollback => &["CAIRN.SNAPSHOT", "ROLLBACK", "a"],
            Operation::Flush => &["FLUSHALL"],
            Operation::Create => &["CAIRN.SNAPSHOT", "CREATE", "b"],
            Operation::Drop => &["CAIRN.SNAPSHOT", "DROP", "b"],
            Operation::DeleteTenant => &["CAIRN.TENANT", "DELETE", "ada"],
        }
    }
}

/// The fault injected into the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorFault {
    /// The coordinator's process is paused.
    Pause,
    /// The coordinator is partitioned from all other nodes.
    Cut,
    /// The coordinator is killed.
    Kill,
    /// The coordinator loses its link to one node, so that its steps reach only some shards, and is
    /// killed shortly after.
    CutAndKill,
}

fn sweep(scene: &mut Scenario, hit: CoordinatorFault, round: u64) {
    let count = Operation::ALL.len() as u64;
    interrupt(scene, Operation::ALL[(round % count) as usize], hit, round / count % PHASES);
}

/// Injects a fault into the coordinator about `phase` commits into an operation.
///
/// # Panics
/// If the operation is applied partly or twice, a key is not served, or a reply is wrong.
pub fn interrupt(scene: &mut Scenario, operation: Operation, hit: CoordinatorFault, phase: u64) {
    let what = format!("{operation:?}, {hit:?} in phase {phase}");
    set_up(scene, operation);
    let coordinator = scene.leader();
    let other = scene.follower();
    let delay = Duration::from_millis(DELAY_MS);
    scene.switch.set_all(Link { delay, ..Link::default() });
    let request = send(scene, coordinator, operation);
    scene.pause_for(phase * 2 * DELAY_MS..(phase + 1) * 2 * DELAY_MS);
    match hit {
        CoordinatorFault::Pause => scene.freeze(coordinator),
        CoordinatorFault::Cut => scene.switch.isolate(coordinator),
        CoordinatorFault::Kill => scene.cluster.kill9(coordinator),
        CoordinatorFault::CutAndKill => {
            scene.switch.set(coordinator, other, partitions::CUT);
            scene.pause_for(10 * DELAY_MS..11 * DELAY_MS);
            scene.cluster.kill9(coordinator);
        }
    }
    let has_successor = || {
        let mut others = scene.up().into_iter().filter(|at| *at != coordinator);
        others.any(|at| scene.status(at).is_some_and(|status| status.leads))
    };
    assert!(eventually(TIMEOUT, has_successor), "{what}: nobody takes over");
    // Give the successor time to find the unfinished operation.
    scene.pause_for(1500..1501);
    let is_idle = || scene.layout(other).is_some_and(|layout| layout["operation"].is_null());
    assert!(eventually(TIMEOUT, is_idle), "{what}: it stays unfinished");
    let was_done = is_done(scene, other, operation, "before", &what);
    write_all(scene, other, "after");
    if operation == Operation::DeleteTenant && was_done {
        create_tenant(scene, other);
    }
    scene.switch.heal();
    match hit {
        CoordinatorFault::Pause => scene.signal(coordinator, "CONT"),
        CoordinatorFault::Cut => {}
        CoordinatorFault::Kill | CoordinatorFault::CutAndKill => scene.cluster.up(coordinator),
    }
    let reply = request.join().expect("the client does not panic");
    scene.steady();
    scene.pause_for(500..501);
    // Check again: an operation that was aborted or had not started may run after its node
    // recovers.
    let is_done_now = is_done(scene, other, operation, "after", &what);
    let can_repeat = !matches!(operation, Operation::Create | Operation::Drop);
    assert!(!(can_repeat && was_done && is_done_now), "{what}: it has undone later writes");
    let is_acknowledged = reply.as_ref().is_some_and(|reply| !reply.is_error());
    assert!(!is_acknowledged || was_done || is_done_now, "{what}: {reply:?}, and it is not done");
    // Check that no leftover state blocks the next operation.
    if has_later_snapshot(scene, other) {
        call_ok(scene.address(other), &["CAIRN.SNAPSHOT", "DROP", "b"]);
    }
    call_ok(scene.address(other), &["CAIRN.SNAPSHOT", "ROLLBACK", "a"]);
    assert_eq!(read_all(scene, other), vec![None; KEYS], "{what}");
    call_ok(scene.address(other), &["CAIRN.SNAPSHOT", "DROP", "a"]);
}

/// Creates an empty snapshot `a`, sets all keys to `before`, and creates whatever the operation
/// will remove.
fn set_up(scene: &mut Scenario, operation: Operation) {
    scene.stop_load();
    let at = scene.leader();
    if scene.layout(at).is_some_and(|layout| layout["revision"] == 0) {
        scene.cluster_command(&["SHARDS", &SHARDS.to_string()]);
        await_sharded(scene.address(at), SHARDS, TIMEOUT);
    }
    scene.steady();
    call_ok(scene.address(at), &["FLUSHALL"]);
    call_ok(scene.address(at), &["CAIRN.SNAPSHOT", "CREATE", "a"]);
    write_all(scene, at, "before");
    match operation {
        Operation::Drop => drop(call_ok(scene.address(at), &["CAIRN.SNAPSHOT", "CREATE", "b"])),
        Operation::DeleteTenant => {
            call_ok(scene.address(at), &["CAIRN.TENANT", "DELETE", "ada"]);
            create_tenant(scene, at);
        }
        _ => {}
    }
}

fn create_tenant(scene: &Scenario, at: usize) {
    call_ok(scene.address(at), &["CAIRN.TENANT", "CREATE", "ada"]);
    call_ok(scene.address(at), &["CAIRN.IN", "@ada", "SET", "own", "data"]);
}

/// Sends the operation and returns a thread that yields its reply, if any.
fn send(scene: &Scenario, at: usize, operation: Operation) -> JoinHandle<Option<Reply>> {
    let mut conn = open(scene.address(at), TIMEOUT).expect("the node listens");
    conn.queue(operation.words());
    conn.flush().expect("the request is sent");
    std::thread::spawn(move || conn.receive().ok())
}

/// Returns whether the operation has taken effect since all keys were set to `value`. Asserts that
/// it did so in all shards or in none.
fn is_done(scene: &Scenario, at: usize, operation: Operation, value: &str, what: &str) -> bool {
    let values = read_all(scene, at);
    let is_kept = values.iter().all(|it| it.as_deref() == Some(value));
    let is_gone = values.iter().all(Option::is_none);
    let changes_keys = matches!(operation, Operation::Rollback | Operation::Flush);
    assert!(
        is_kept || is_gone && changes_keys,
        "{what}: all keys had {value}, and have {values:?}"
    );
    match operation {
        Operation::Rollback | Operation::Flush => is_gone,
        Operation::Create => has_later_snapshot(scene, at),
        Operation::Drop => !has_later_snapshot(scene, at),
        Operation::DeleteTenant => is_tenant_gone(scene, at, what),
    }
}

fn has_later_snapshot(scene: &Scenario, at: usize) -> bool {
    call_ok(scene.address(at), &["CAIRN.SNAPSHOT", "LIST"]).items().len() == 2
}

/// Waits until the tenant is either intact or deleted with its user.
fn is_tenant_gone(scene: &Scenario, at: usize, what: &str) -> bool {
    let (mut is_gone, mut told) = (false, None);
    let is_decided = || {
        let info = told.insert(scene.call(at, &["CAIRN.TENANT", "INFO", "ada"]).expect("answered"));
        let field = |name| info.field(name).map(Reply::text);
        is_gone = call_ok(scene.address(at), &["ACL", "GETUSER", "ada"]).is_null();
        is_gone
            || field("state").as_deref() == Some("active") && field("keys").as_deref() == Some("1")
    };
    let is_decided = eventually(Duration::from_secs(20), is_decided);
    assert!(is_decided, "{what}: the tenant is half deleted: {told:?}");
    is_gone
}

fn write_all(scene: &Scenario, at: usize, value: &str) {
    let keys: Vec<String> = (0..KEYS).map(|n| format!("key:{n}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(), value]);
    call_ok(scene.address(at), &["MSET"].into_iter().chain(pairs).collect::<Vec<_>>());
}

fn read_all(scene: &Scenario, at: usize) -> Vec<Option<String>> {
    let keys: Vec<String> = (0..KEYS).map(|n| format!("key:{n}")).collect();
    let words: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let values = call_ok(scene.address(at), &words);
    values.items().iter().map(|value| (!value.is_null()).then(|| value.text())).collect()
}
