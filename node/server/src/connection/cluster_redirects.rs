//! Redirects Redis Cluster clients on the direct port to the leader of their keys' shard.
//!
//! A client is redirected only to a node whose direct address is known. While a shard has no leader
//! or its keys are migrating, commands are routed, and wait, like those of other clients.
//! Clients know nothing of key groups, so the node of a key's slot forwards commands to its group.

use std::time::Duration;

use cairn_cluster::routing::{ShardRoute, target_shards};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::slot_of;
use cairn_protocol::slot_map::ShardMap;

use super::caller::Caller;
use super::routes::Routes;
use crate::stats::topology::address_of;

/// The cross-slot error in Redis Cluster's exact wording, without Cairn's advice to use another
/// database.
const CROSS_SLOT: WireError =
    WireError::Static("CROSSSLOT Keys in request don't hash to the same slot");

/// How long a topology request waits for leaderless shards.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the redirect or error that a Redis Cluster client gets instead of executing a
/// command.
pub(super) fn redirect(
    caller: &Caller,
    routes: &Routes,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Option<WireError> {
    let db = caller.session.db;
    if let Some(refusal) = refusal(spec, argv).filter(|_| db == 0) {
        return Some(refusal);
    }
    if let (Some(queue), CommandId::Exec) = (&caller.session.queue, spec.id) {
        let of_one =
            target_shards::of_transaction(&ShardMap::by_slot(routes.sharded()), queue.ops());
        return of_one.err().filter(|error| *error == WireError::CrossSlot).map(|_| CROSS_SLOT);
    }
    let shared = &caller.thread.shared;
    if db == 0 && matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb) {
        let leads = shared.shards.local().iter().any(|router| router.replica().leads());
        return (!leads).then_some(WireError::ReadOnly);
    }
    let mut slots = keys_of(spec, argv).map(|at| slot_of(&argv[at]));
    let slot = slots.next()?;
    // A home database is on one shard, so its commands may span slots.
    if routes.sharded().contains(db) && slots.any(|other| other != slot) {
        return Some(CROSS_SLOT);
    }
    let route = match routes.table() {
        None => &ShardRoute::Local(shared.shards.first().clone()),
        Some(table) => table.route(table.holder(routes.sharded().unit_of_slot(db, slot)))?,
    };
    if let Some(replica) = route.replica() {
        let may_stay = match spec.answered_by {
            AnsweredBy::Read => replica.raft.is_populated(),
            // A read-only script runs on the leader, but the client need not be redirected.
            _ => spec.flags.contains(Flags::READONLY),
        };
        if replica.leads() || caller.session.readonly && may_stay {
            return None;
        }
    }
    let leader = shared.shard_manager.leader(route)?;
    if leader == shared.first_replica().status().node {
        return None;
    }
    let (host, port) = address_of(shared, leader, caller.client.local.ip())?;
    Some(WireError::Moved { slot, address: format!("{host}:{port}") })
}

/// Whether a command reports the slot topology.
pub(super) fn asks_for_slots(caller: &Caller, spec: &'static Spec) -> bool {
    match spec.id {
        CommandId::ClusterSlots | CommandId::ClusterShards => caller.thread.shared.peers.is_some(),
        CommandId::ClusterNodes => caller.session.is_direct,
        _ => false,
    }
}

/// Waits briefly for every shard to have a leader, so that clients do not see uncovered slots.
pub(super) async fn await_leaders(caller: &Caller, routes: &Routes) {
    let (start, shared) = (clock::now(), &caller.thread.shared);
    // A leader's direct port becomes known shortly after the leader does.
    let is_reached = |leader| {
        !caller.session.is_direct || address_of(shared, leader, caller.client.local.ip()).is_some()
    };
    let has_leader =
        |route: &ShardRoute| shared.shard_manager.leader(route).is_some_and(is_reached);
    let is_led = || match routes.table() {
        None => has_leader(&ShardRoute::Local(shared.shards.first().clone())),
        Some(table) => {
            table.map.slot_counts().into_keys().filter_map(|it| table.route(it)).all(has_leader)
        }
    };
    let mut backoff = Backoff::fast();
    while start.elapsed() < LEADER_WAIT_TIMEOUT && !is_led() {
        backoff.wait().await;
    }
}

/// Rejects multi-database commands, as Redis Cluster does.
fn refusal(spec: &'static Spec, argv: Argv<'_>) -> Option<WireError> {
    let text = match spec.id {
        CommandId::Move => "ERR MOVE is not allowed in cluster mode",
        CommandId::SwapDb => "ERR SWAPDB is not allowed in cluster mode",
        CommandId::Copy if argv.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"db")) => {
            "ERR Copying to another database is not allowed in cluster mode"
        }
        _ => return None,
    };
    Some(WireError::Static(text))
}
