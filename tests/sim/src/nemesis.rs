//! Random fault injection.

use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::ids::NodeId;

use super::machine::{CrashKind, Machine};
use super::member::Member;
use super::network::LinkQuality;
use super::replica_host::HostedReplica;
use super::resharding_operator;
use super::world::{World, run_on_member};

const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Injects faults until world time `until`.
pub async fn run(world: Arc<World>, until: u64) {
    while world.now() < until && !world.is_over() {
        world.sleep_us(1 + world.draw(world.plan().trouble_us)).await;
        if world.now() >= until {
            return;
        }
        world.check_disks();
        let troubles = world.plan().troubles;
        match world.draw(14) {
            0..=1 if troubles.network => change_link_quality(&world),
            2..=3 if troubles.network => partition(&world),
            4 if troubles.network => heal(&world),
            5..=6 if troubles.crashes => fail(&world),
            7 if troubles.crashes => light_fuse(&world),
            8 if troubles.crashes => fail_all(&world),
            9 if troubles.crashes && troubles.network => cut_one_and_restart_another(&world),
            10 if troubles.pauses => pause_machine(&world),
            11 if troubles.members => world.spawn(transfer_leadership(Arc::clone(&world))),
            12..=13 if troubles.members => change_members(&world),
            _ => {}
        }
    }
}

fn change_link_quality(world: &World) {
    let weather = world.draw_with(LinkQuality::draw);
    world.record_action(format!("the weather changes: {weather:?}"));
    world.links.lock().set_quality(weather);
    world.count("changes of weather");
}

/// Heals all partitions.
pub fn heal(world: &World) {
    world.record_action("all ways are open".into());
    world.links.lock().heal();
}

fn ids(world: &World) -> Vec<NodeId> {
    world.machines().iter().map(|machine| machine.id).collect()
}

/// Returns the leader of a random shard.
fn some_leader(world: &World) -> Option<Arc<HostedReplica>> {
    world.leader_of(world.pick(world.replicas())?.group.shard())
}

/// Picks a random machine, favouring leaders.
fn pick_victim(world: &World) -> Option<Arc<Machine>> {
    let leader = some_leader(world).filter(|_| world.draw(3) == 0);
    leader.map(|it| Arc::clone(&it.machine)).or_else(|| world.pick(world.machines()))
}

/// Partitions the network: in two, around one node, in one direction, or into a ring.
fn partition(world: &World) {
    let ids = ids(world);
    let Some(one) = pick_victim(world).map(|machine| machine.id) else { return };
    let (how, refuses) = (world.draw(5), world.draw(2) == 0);
    let side: Vec<bool> = ids.iter().map(|_| world.draw(2) == 0).collect();
    let mut links = world.links.lock();
    links.heal();
    for (at, from) in ids.iter().enumerate() {
        for (to_at, to) in ids.iter().enumerate() {
            let is_closed = match how {
                0 => side[at] != side[to_at],
                1 => (*from == one) != (*to == one),
                2 => *from == one && *to != one,
                3 => *from != one && *to == one,
                // A ring: each node reaches only its neighbours.
                _ => at.abs_diff(to_at) > 1 && at.abs_diff(to_at) < ids.len() - 1,
            };
            if is_closed {
                links.close(*from, *to, refuses);
            }
        }
    }
    drop(links);
    let name = ["two parts", "one alone", "one is not heard", "one does not hear", "a ring"];
    world.record_action(format!("ways are closed: {} ({one}), {side:?}", name[how as usize]));
    world.count("cuts");
}

fn draw_crash_kind(world: &World, machine: &Machine) -> CrashKind {
    match machine.survives_power_loss() && world.draw(4) > 0 {
        true => CrashKind::PowerLoss,
        false => CrashKind::Kill,
    }
}

/// Crashes a node.
pub(super) fn crash(world: &Arc<World>, machine: &Arc<Machine>) {
    let how = draw_crash_kind(world, machine);
    world.record_action(format!("{} fails: {how:?}", machine.id));
    machine.crash(how);
    world.count("failures");
}

/// Restarts a crashed node after a random delay.
fn start_later(world: &Arc<World>, machine: Arc<Machine>) {
    let after_us = world.draw_with(|rng| {
        let most = *rng.pick(&[5_000, 100_000, 500_000, 3_000_000]);
        1 + rng.below(most)
    });
    let (task, start) = (Arc::clone(world), machine.starts());
    world.spawn(async move {
        task.sleep_us(after_us).await;
        let is_there = task.machines().iter().any(|there| Arc::ptr_eq(there, &machine));
        if is_there && !machine.is_up() && machine.starts() == start && !task.is_over() {
            task.start_node(&machine);
        }
    });
}

fn fail(world: &Arc<World>) {
    let Some(machine) = pick_victim(world).filter(|machine| machine.is_up()) else { return };
    crash(world, &machine);
    start_later(world, machine);
}

fn fail_all(world: &Arc<World>) {
    for machine in world.machines() {
        if machine.is_up() {
            crash(world, &machine);
            start_later(world, machine);
        }
    }
    world.count("failures of all");
}

/// Schedules a power failure during a write.
fn light_fuse(world: &Arc<World>) {
    let Some(machine) = pick_victim(world).filter(|machine| machine.is_up()) else { return };
    if !machine.survives_power_loss() {
        return;
    }
    machine.set_fuse(world.draw(40) as i64);
    world.record_action(format!("{} will fail as it writes", machine.id));
    world.count("failures in a write");
}

/// Periodically restarts nodes that are down.
pub async fn restart_failed(world: Arc<World>, until: u64) {
    while world.now() < until && !world.is_over() {
        world.sleep_us(50_000).await;
        for machine in world.machines() {
            if !machine.is_up() && world.draw(10) == 0 {
                start_later(&world, machine);
            }
        }
    }
}

/// Cuts one node off from a leader and restarts another. The restarted node's vote can then decide
/// an election, which exposes any state that it lost.
fn cut_one_and_restart_another(world: &Arc<World>) {
    let Some(leader) = some_leader(world) else { return };
    let others: Vec<_> =
        world.machines().into_iter().filter(|m| m.id != leader.machine.id).collect();
    if others.len() < 2 {
        return;
    }
    let at = world.draw(others.len() as u64) as usize;
    let (cut, restarted) = (others[at].id, &others[(at + 1) % others.len()]);
    let refuses = world.draw(2) == 0;
    let mut links = world.links.lock();
    links.heal();
    links.close(cut, leader.machine.id, refuses);
    links.close(leader.machine.id, cut, refuses);
    drop(links);
    world.record_action(format!("{cut} does not see the leader any more"));
    world.count("cuts");
    let (task, machine) = (Arc::clone(world), Arc::clone(restarted));
    let after_us = 100_000 + world.draw(400_000);
    world.spawn(async move {
        task.sleep_us(after_us).await;
        if machine.is_up() && !task.is_over() {
            crash(&task, &machine);
            let start = machine.starts();
            task.sleep_us(1 + task.draw(50_000)).await;
            if !machine.is_up() && machine.starts() == start && !task.is_over() {
                task.start_node(&machine);
            }
        }
    });
}

fn pause_machine(world: &World) {
    let Some(machine) = pick_victim(world) else { return };
    let ms = world.draw_with(|rng| {
        let most = *rng.pick(&[50, 500, 2000]);
        1 + rng.below(most)
    });
    machine.pause_until(world.now() + ms * 1_000_000);
    world.record_action(format!("{} stands still for {ms} ms", machine.id));
    world.count("pauses");
}

async fn transfer_leadership(world: Arc<World>) {
    let Some(leader) = some_leader(&world) else { return };
    let Some(member) = world.member(leader.machine.id) else { return };
    world.record_action(format!("{} is to hand over", leader.machine.id));
    run_on_member(&world, &member, LEADER_TRANSFER_TIMEOUT, leader.group.transfer_leadership(None))
        .await;
    world.count("hand-overs");
}

/// Adds a machine with a new id, possibly replacing an existing one.
fn change_members(world: &Arc<World>) {
    if !world.begin_change() {
        return;
    }
    let machines = world.machines();
    let replaced = machines.iter().find(|_| world.draw(machines.len() as u64) == 0);
    let replaced = replaced
        .or(machines.last())
        .filter(|_| world.draw(3) > 0 && resharding_operator::are_placed(world))
        .cloned();
    if replaced.is_none() && machines.len() as u64 > world.plan().members {
        return world.end_change();
    }
    let id = NodeId(machines.iter().map(|machine| machine.id.0).max().unwrap_or(0) + 1);
    let address = match &replaced {
        Some(machine) => machine.address.clone(),
        None => super::address(id),
    };
    if let Some(machine) = &replaced {
        machine.crash(CrashKind::Kill);
        world.discard(machine);
    }
    let new = super::new_machine(world, id, address);
    world.add(Arc::clone(&new));
    world.record_action(match &replaced {
        Some(old) => format!("{id} with a new disk takes the place of {}", old.id),
        None => format!("{id} wants to come in"),
    });
    world.start_node(&new);
    world.count(if replaced.is_some() { "members replaced" } else { "members added" });
    let old = replaced.map(|machine| machine.id);
    world.spawn(join(Arc::clone(world), new, old));
}

/// Asks the leader to admit `new`, until it is a voter and `old` is removed.
async fn join(world: Arc<World>, new: Arc<Machine>, old: Option<NodeId>) {
    while !world.is_over() {
        world.sleep_us(200_000).await;
        let Some(leader) = world.leader() else { continue };
        let members = leader.group.members();
        let is_in = members.iter().any(|member| member.node == new.id && member.is_voter);
        let is_out = members.iter().all(|member| Some(member.node) != old);
        if is_in && is_out && is_log_committed(&leader) {
            world.record_action(format!("{} is in", new.id));
            world.count("members taken in");
            return world.end_change();
        }
        leader.group.admit(new.id, &new.address);
    }
}

/// Whether the leader's whole log is committed, including membership changes.
fn is_log_committed(leader: &Member) -> bool {
    let status = leader.group.status();
    leader.group.leads() && status.committed == status.last
}
