//! One round's disruption: a command that moves keys or replicas, and faults while they move.

use std::time::Duration;

use serde_json::Value;

use super::nodes::{NODES, Nodes, members, retry, texts};
use crate::rng::Rng;

/// Injects a fault into a node, and leaves all nodes running.
type Fault = fn(&mut Nodes<'_>, usize, &mut Rng) -> Result<(), String>;

/// Faults after which every node still has all its data.
const FAULTS: [Fault; 6] = [kill, kill, kill, restart, kill_all, kill_all_and_keep_one_down];
/// Faults that destroy a replica. A round has at most one, as its last fault.
const DISK_LOSSES: [Fault; 2] = [wipe, replace];

/// Issues the round's command and injects faults. The cluster must be healthy.
pub(super) fn disrupt(nodes: &mut Nodes<'_>, round: u64, rng: &mut Rng) -> Result<(), String> {
    // Choose the faults first, so that they depend only on the seed and not on how often the
    // command is retried.
    let mut hits = vec![*rng.pick(&FAULTS)];
    match rng.below(4) {
        0 => hits = vec![*rng.pick(&DISK_LOSSES)],
        1 => hits.push(*rng.pick(&DISK_LOSSES)),
        2 => hits.push(*rng.pick(&FAULTS)),
        _ => {}
    }
    let mut order_rng = Rng::new(rng.bits());
    let involved = match round.is_multiple_of(2) {
        true => add_shards(nodes, &mut order_rng)?,
        false => retry(|| move_replica(nodes, &mut order_rng))?,
    };
    let involved: Vec<usize> = involved.iter().filter_map(|id| nodes.node_of(id)).collect();
    for hit in hits {
        let longest_ms = *rng.pick(&[30, 300, 1200]);
        pause(rng, longest_ms);
        let any = rng.below(NODES as u64) as usize;
        let at = involved.get(rng.below(4) as usize).copied().unwrap_or(any);
        hit(nodes, at, rng)?;
    }
    Ok(())
}

fn pause(rng: &mut Rng, longest_ms: u64) {
    std::thread::sleep(Duration::from_millis(rng.below(longest_ms)));
}

/// Adds shards. Returns the coordinator, and the node that bootstraps the last shard.
fn add_shards(nodes: &mut Nodes<'_>, rng: &mut Rng) -> Result<Vec<String>, String> {
    nodes.shards += 2 + rng.below(2);
    let count = nodes.shards;
    nodes.note(format!("SHARDS {count}"));
    let last_of = |layout: &Value| layout["shards"][count as usize]["nodes"][0].clone();
    let layout = retry(|| {
        // The command may have taken effect even if its reply was lost.
        let ordered = nodes.call(&["CAIRN.CLUSTER", "SHARDS", &count.to_string()]);
        let layout = nodes.layout()?;
        match last_of(&layout).is_null() {
            true => Err(format!("there are no {count} shards after {ordered:?}")),
            false => Ok(layout),
        }
    })?;
    Ok(owned([&layout["shards"][0]["leader"], &last_of(&layout)]))
}

/// Starts a replica move. Returns its target, its sender and the coordinator.
fn move_replica(nodes: &Nodes<'_>, rng: &mut Rng) -> Result<Vec<String>, String> {
    let layout = nodes.layout()?;
    let shard = &layout["shards"][1 + rng.below(nodes.shards) as usize];
    // The shard's number may differ from its position in the list: a shard that is lost before it
    // has keys is recreated under a new number.
    let number = &shard["shard"];
    let there = texts(&shard["nodes"]);
    let from = there.get(rng.below(3) as usize);
    let to = members(&layout).into_iter().find(|id| !there.contains(id));
    let (from, to) = from.zip(to).ok_or_else(|| format!("no replica can move in {shard}"))?;
    nodes.call(&["CAIRN.CLUSTER", "MOVE", &number.to_string(), from, to])?;
    nodes.note(format!("MOVE {number} {from} {to}"));
    Ok(owned([&Value::from(to), &shard["leader"], &layout["shards"][0]["leader"]]))
}

fn owned<const N: usize>(ids: [&Value; N]) -> Vec<String> {
    ids.into_iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn kill(nodes: &mut Nodes<'_>, at: usize, rng: &mut Rng) -> Result<(), String> {
    nodes.kill(at);
    // A node that is down for over three seconds counts as unavailable.
    let longest_ms = if rng.once_in(8) { 4500 } else { 800 };
    pause(rng, longest_ms);
    nodes.up(&[at]);
    Ok(())
}

fn restart(nodes: &mut Nodes<'_>, at: usize, _: &mut Rng) -> Result<(), String> {
    nodes.stop(at);
    nodes.up(&[at]);
    Ok(())
}

fn kill_all(nodes: &mut Nodes<'_>, _: usize, _: &mut Rng) -> Result<(), String> {
    let all: Vec<usize> = (0..NODES).collect();
    all.iter().for_each(|at| nodes.kill(*at));
    nodes.up(&all);
    Ok(())
}

/// Kills all nodes and restarts all but `late`. The others must serve all data without having heard
/// from it.
fn kill_all_and_keep_one_down(
    nodes: &mut Nodes<'_>,
    late: usize,
    rng: &mut Rng,
) -> Result<(), String> {
    (0..NODES).for_each(|at| nodes.kill(at));
    nodes.up(&(0..NODES).filter(|at| *at != late).collect::<Vec<_>>());
    std::thread::sleep(Duration::from_millis(1000 + rng.below(1000)));
    nodes.up(&[late]);
    Ok(())
}

/// Restarts a node at the same address with an empty disk, so that it replaces the old member.
fn wipe(nodes: &mut Nodes<'_>, at: usize, rng: &mut Rng) -> Result<(), String> {
    nodes.kill(at);
    nodes.wipe(at);
    pause(rng, 800);
    nodes.up(&[at]);
    Ok(())
}

/// An empty node joins at another address, and the old member is removed.
fn replace(nodes: &mut Nodes<'_>, at: usize, _: &mut Rng) -> Result<(), String> {
    let old = retry(|| nodes.id_of(at))?;
    nodes.kill(at);
    nodes.wipe(at);
    nodes.readdress(at);
    nodes.up(&[at]);
    nodes.note(format!("REMOVE {old}"));
    retry(|| match nodes.call(&["CAIRN.RAFT", "REMOVE", &old]) {
        // An earlier attempt may have taken effect.
        Err(why) if !why.contains("there is no member") => Err(why),
        _ => Ok(()),
    })
}
