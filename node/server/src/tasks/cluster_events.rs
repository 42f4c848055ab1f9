//! Adds the events that no command causes directly to the event log: elections, changes of members
//! and shards, and the start from a restored directory.
//!
//! Each node records the elections that it wins. The coordinator compares the cluster with what the
//! log says about it, so its successor neither repeats nor misses a change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use cairn_cluster::membership::shards::shard_count;
use cairn_protocol::event::{Event, Kind};
use cairn_protocol::ids::{ShardId, Term};
use cairn_replica::recovery::RESTORED;
use cairn_replica::replica::GroupMember;

use crate::Shared;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failure, which a cluster without a quorum would otherwise repeat at once.
const BACKOFF: Duration = Duration::from_secs(2);
const UNSHARDED: &str = "one shard has all data";

/// Records events, forever.
pub async fn run(shared: Arc<Shared>) {
    let (mut terms, mut logged) = (BTreeMap::new(), None);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if shared.shard_manager.has_event_log()
            && (record_elections(&shared, &mut terms).await.is_err()
                || record_changes(&shared, &mut logged).await.is_err())
        {
            tokio::time::sleep(BACKOFF).await;
        }
    }
}

/// `terms` has the last recorded term of each shard.
async fn record_elections(
    shared: &Shared,
    terms: &mut BTreeMap<ShardId, Term>,
) -> Result<(), String> {
    for router in shared.shards.local() {
        let replica = router.replica();
        if replica.is_standalone() || !replica.leads() {
            continue;
        }
        let (shard, status) = (replica.shard(), replica.status());
        if terms.get(&shard) == Some(&status.term) {
            continue;
        }
        let members = shared.first_replica().members();
        let Some(own) = members.iter().find(|it| it.node == status.node) else { continue };
        let detail = format!("leads shard {shard} in term {}", status.term.0).into();
        shared
            .shard_manager
            .record_event(&Event { detail, ..of_member(Kind::Election, own) })
            .await?;
        terms.insert(shard, status.term);
    }
    Ok(())
}

/// `logged` is valid for one term of this node as the coordinator.
async fn record_changes(
    shared: &Shared,
    logged: &mut Option<(Term, Logged)>,
) -> Result<(), String> {
    let (manager, first) = (&shared.shard_manager, shared.first_replica());
    if !first.leads() {
        return Ok(());
    }
    // After a failure it is read again, since the event may have been recorded.
    let term = first.status().term;
    let mut known = match logged.take() {
        Some((since, known)) if since == term => known,
        _ => Logged::read(shared).await?,
    };
    for event in known.changes(shared) {
        manager.record_event(&event).await?;
        known.apply(event);
    }
    *logged = Some((term, known));
    Ok(())
}

/// The cluster according to the event log.
struct Logged {
    /// The members' joins, by node.
    members: BTreeMap<u64, Event>,
    layout: Vec<u8>,
    /// When this node's directory was restored, if the log lacks that.
    restored_ms: Option<u64>,
}

impl Logged {
    async fn read(shared: &Shared) -> Result<Logged, String> {
        let mut events = shared.shard_manager.shard_events(ShardId::FIRST, 0).await?;
        events.sort_by_key(|event| event.index);
        let marker = shared.identity.dir.join(RESTORED).metadata().and_then(|it| it.modified());
        let restored = marker.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let restored_ms = restored.map(|since| since.as_millis() as u64);
        let mut logged = Logged { members: BTreeMap::new(), layout: UNSHARDED.into(), restored_ms };
        events.into_iter().for_each(|event| logged.apply(event));
        Ok(logged)
    }

    fn apply(&mut self, event: Event) {
        match event.kind {
            Kind::Join => drop(self.members.insert(event.source, event)),
            Kind::Leave => drop(self.members.remove(&event.source)),
            Kind::Reshard => self.layout = event.detail,
            Kind::Restore => self.restored_ms = self.restored_ms.filter(|ms| *ms > event.time_ms),
            _ => {}
        }
    }

    /// Returns the events that bring the log up to date.
    fn changes(&self, shared: &Shared) -> Vec<Event> {
        let restore = self.restored_ms.map(|time_ms| {
            let detail = "all data, into a new directory".into();
            Event { kind: Kind::Restore, time_ms, detail, ..Event::default() }
        });
        let mut members = shared.first_replica().members();
        // A standalone node has no address.
        members.retain(|member| !member.address.is_empty());
        let left =
            self.members.values().filter(|it| members.iter().all(|now| now.node.0 != it.source));
        let joined = members.iter().filter(|it| !self.members.contains_key(&it.node.0));
        let detail = layout(shared).into_bytes();
        let reshard = (detail != self.layout).then(|| Event {
            kind: Kind::Reshard,
            detail,
            ..Event::default()
        });
        (restore.into_iter())
            .chain(left.map(|join| Event { kind: Kind::Leave, ..join.clone() }))
            .chain(joined.map(|member| of_member(Kind::Join, member)))
            .chain(reshard)
            .collect()
    }
}

fn of_member(kind: Kind, member: &GroupMember) -> Event {
    let (host, port) = member.client_host_port();
    Event {
        kind,
        source: member.node.0,
        subject: format!("{host}:{port}").into(),
        ..Event::default()
    }
}

/// Describes the shards. The text changes when resharding begins, and when it ends.
fn layout(shared: &Shared) -> String {
    if !shared.shards.is_sharded() {
        return UNSHARDED.to_owned();
    }
    let table = shared.shards.table();
    let map = &table.map;
    let sharded = Vec::from_iter(map.sharded().all().map(|db| db.to_string())).join(", ");
    let sharded = if sharded.is_empty() { "none" } else { &sharded };
    let state =
        if map.is_migrating() || !map.new_shards().is_empty() { "begun" } else { "complete" };
    format!("{state}; shards: {}; sharded databases: {sharded}", shard_count(map))
}
