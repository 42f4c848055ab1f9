//! Change feeds from shards that have no local replica, for keyspace notifications and client-side
//! caching.
//!
//! For each such shard a task polls the leader, but only while some client is interested. The feed
//! position is a log index, so it survives leader changes. If events may have been missed, all
//! client caches are invalidated; anything read afterwards is newer than the feed position, so no
//! change goes unnoticed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::routing::key_event_feed::FeedUpdate;
use cairn_cluster::routing::remote_shard::RemoteShard;
use cairn_engine::EventClasses;
use cairn_host::backoff::Backoff;
use cairn_protocol::ids::{LogIndex, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::notifications;
use crate::Shared;

/// How often to check whether a local replica supplies a shard's events.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a local replica that is being removed may take to apply the entries before the start of
/// the remote feed.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often followers are reminded which events to retain.
const RETENTION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client waits for the feeds of all shards. A shard without a feed by then has no
/// leader, so it cannot be read either.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// The source of a log entry's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This node's replica.
    Local,
    /// Another node.
    Remote,
}

/// Deduplicates a shard's events while both sources supply them, as when a replica is added or
/// removed.
#[derive(Debug)]
pub struct EventDedup {
    /// The last entry delivered, and its source.
    last: Mutex<(LogIndex, Source)>,
}

impl EventDedup {
    fn new() -> EventDedup {
        EventDedup { last: Mutex::new((LogIndex(0), Source::Local)) }
    }

    /// Records that a remote feed starts after `start`. `known` is the previous feed's last entry.
    fn begin_remote(&self, start: LogIndex, known: Option<LogIndex>) {
        if known.is_some_and(|known| start < known) {
            // The shard lost its last entries in a crash, and their indexes are being reused.
            *self.last.lock() = (start, Source::Remote);
        }
    }

    /// Records that the remote feed has covered the entries up to `upto`, which a new local replica
    /// may replay.
    fn advance_remote(&self, upto: LogIndex) {
        self.should_deliver(upto, Source::Remote);
    }

    /// Whether the source `by` should deliver an entry's events. The first source to see an entry
    /// delivers all of its events.
    pub fn should_deliver(&self, index: LogIndex, by: Source) -> bool {
        let mut last = self.last.lock();
        if index > last.0 {
            *last = (index, by);
        }
        *last == (index, by)
    }
}

/// The state of one shard's feed from other nodes.
#[derive(Debug, Default)]
struct ShardFeedState {
    classes: EventClasses,
    dedup: Option<Arc<EventDedup>>,
}

/// The remote feeds of all shards.
#[derive(Debug, Default)]
pub struct Feeds {
    states: Mutex<BTreeMap<ShardId, ShardFeedState>>,
    /// Signals that the set of needed events may have changed.
    demand_changes: watch::Sender<()>,
    /// Signals that a feed's state has changed.
    state_changes: watch::Sender<()>,
}

impl Feeds {
    /// Must be called when the set of events that clients need may have changed.
    pub fn notify_interest_changed(&self) {
        self.demand_changes.send_replace(());
    }

    /// Returns a shard's deduplication state. A local replica needs it before there is a remote feed,
    /// which can start before the entries that the replica has delivered.
    pub fn dedup(&self, shard: ShardId) -> Arc<EventDedup> {
        let mut states = self.states.lock();
        let dedup = &mut states.entry(shard).or_default().dedup;
        Arc::clone(dedup.get_or_insert_with(|| Arc::new(EventDedup::new())))
    }

    fn note(&self, shard: ShardId, classes: EventClasses) {
        let mut states = self.states.lock();
        let state = states.entry(shard).or_default();
        if state.classes != classes {
            state.classes = classes;
            drop(states);
            self.state_changes.send_replace(());
        }
    }

    /// Whether this node receives all `wanted` events of a shard.
    fn covers(&self, remote: &RemoteShard, wanted: EventClasses) -> bool {
        remote.has_local_feed()
            || self.states.lock().get(&remote.shard()).is_some_and(|it| it.classes.contains(wanted))
    }
}

/// Returns the event classes that clients need from remote shards.
fn needed_classes(shared: &Shared) -> EventClasses {
    let kinds = [
        // A key miss is reported by the node that serves the read.
        (true, notifications::events(shared).without(EventClasses::MISSED)),
        (shared.tracking.concerns_all_shards(), EventClasses::CHANGES),
        (shared.pubsub.has_subscriptions(), EventClasses::PUBLISHED),
    ];
    let wanted = kinds.into_iter().filter(|(is_wanted, _)| *is_wanted);
    wanted.fold(EventClasses::NONE, |all, (_, classes)| all.or(classes))
}

/// Waits until this node receives the events that its clients need from all shards.
pub async fn wait_until_ready(shared: &Shared) {
    let until = Instant::now() + READY_TIMEOUT;
    let mut state_changes = shared.feeds.state_changes.subscribe();
    let mut is_noted = false;
    while shared.shards.is_sharded() {
        state_changes.borrow_and_update();
        let (table, wanted) = (shared.shards.table(), needed_classes(shared));
        let has_all_feeds = wanted == EventClasses::NONE
            || table.remotes().all(|remote| shared.feeds.covers(remote, wanted));
        if has_all_feeds || Instant::now() >= until {
            break;
        }
        if !std::mem::replace(&mut is_noted, true) {
            shared.feeds.notify_interest_changed();
        }
        // Also poll, since a local replica catches up without a signal.
        let _ =
            timeout_at(until.min(Instant::now() + POLL_INTERVAL), state_changes.changed()).await;
    }
}

/// Runs each shard's feeds, for notifications and for blocked clients, until the node stops.
pub async fn follow_all(shared: &Arc<Shared>) {
    let (mut changes, mut followed) = (shared.shards.changes(), BTreeMap::new());
    let mut waits = BTreeMap::new();
    loop {
        changes.borrow_and_update();
        for remote in shared.shards.remotes() {
            let spawn_poll = || tokio::spawn(Arc::clone(&remote).poll_deliveries());
            waits.entry(remote.shard()).or_insert_with(spawn_poll);
        }
        for remote in shared.shards.table().remotes() {
            if let Entry::Vacant(new) = followed.entry(remote.shard()) {
                new.insert(tokio::spawn(follow(Arc::clone(shared), Arc::clone(remote))));
            }
        }
        let exists = |shard: &ShardId| shared.shards.remote(*shard).is_some();
        waits.extract_if(.., |shard, _| !exists(shard)).for_each(|(_, task)| task.abort());
        for (_, task) in followed.extract_if(.., |shard, _| !exists(shard)) {
            task.abort();
            // The shard's last events may be missing, or its keys were discarded.
            shared.tracking.invalidate_if_cached(shared, &shared.config.get());
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// A feed's position.
#[derive(Clone, Copy, Default)]
struct FeedPosition {
    /// The last entry delivered, if any.
    upto: Option<LogIndex>,
    /// Client caches have been invalidated up to this entry.
    invalidated: LogIndex,
}

async fn follow(shared: Arc<Shared>, remote: Arc<RemoteShard>) {
    let (shard, mut demand_changes) = (remote.shard(), shared.feeds.demand_changes.subscribe());
    let (mut position, mut retention_sent_at) = (FeedPosition::default(), None::<Instant>);
    let (mut map_changes, mut was_local) = (shared.shards.changes(), false);
    let mut backoff = Backoff::fast();
    loop {
        demand_changes.borrow_and_update();
        map_changes.borrow_and_update();
        let classes = needed_classes(&shared);
        if classes == EventClasses::NONE || remote.has_local_feed() {
            (position, retention_sent_at) = Default::default();
            shared.feeds.note(shard, EventClasses::NONE);
            let is_idle = classes == EventClasses::NONE;
            let wait = if is_idle { Duration::MAX } else { POLL_INTERVAL };
            was_local = !is_idle;
            // The remote feed must start before a departing replica stops getting entries.
            tokio::select! {
                _ = timeout(wait, demand_changes.changed()) => {}
                Ok(()) = map_changes.changed() => {}
            }
            continue;
        }
        let dedup = shared.feeds.dedup(shard);
        let classes_changed = async {
            while needed_classes(&shared) == classes && demand_changes.changed().await.is_ok() {}
        };
        let update = tokio::select! {
            biased;
            update = remote.poll_feed(classes, position.upto) => update,
            () = classes_changed => continue,
        };
        let Some(update) = update else {
            backoff.wait().await;
            continue;
        };
        backoff.reset();
        let upto = update.upto;
        if retention_sent_at.is_none_or(|last| last.elapsed() >= RETENTION_INTERVAL) {
            retention_sent_at = Some(Instant::now());
            tokio::spawn(timeout(
                RETENTION_INTERVAL,
                Arc::clone(&remote).request_feed_retention(classes, upto),
            ));
        }
        if was_local && update.is_new {
            // A failover can restart the feed while the replica is still departing.
            let drained = timeout(HANDOVER_TIMEOUT, drain_local(&shared, &remote, upto));
            was_local = drained.await.is_ok();
        }
        was_local = was_local && remote.local_applied().is_some();
        deliver_batch(&shared, &dedup, &mut position, update, (shard, classes)).await;
    }
}

/// Waits until the local replica has delivered the events up to `upto`, which the remote feed lacks.
async fn drain_local(shared: &Shared, remote: &RemoteShard, upto: LogIndex) {
    let mut backoff = Backoff::fast();
    while remote.local_applied().is_some_and(|applied| applied < upto) {
        backoff.wait().await;
    }
    shared.tracking.wait_for_dispatch().await;
}

/// Delivers a batch of feed events to clients.
async fn deliver_batch(
    shared: &Shared,
    dedup: &EventDedup,
    position: &mut FeedPosition,
    update: FeedUpdate,
    (shard, classes): (ShardId, EventClasses),
) {
    let FeedUpdate { is_new, since, upto, key_events: records } = update;
    if is_new {
        dedup.begin_remote(upto, position.upto);
        position.upto = None;
    }
    if position.upto.is_none_or(|known| since > known.max(position.invalidated)) {
        // Earlier events may have been missed.
        shared.tracking.invalidate_if_cached(shared, &shared.config.get());
        position.invalidated = since.max(upto);
    }
    position.upto = Some(upto);
    shared.feeds.note(shard, classes);
    notifications::deliver(shared, records, (dedup, Source::Remote), false).await;
    dedup.advance_remote(upto);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_remote_feed_may_start_behind_the_local_replica() {
        let (feeds, shard) = (Feeds::default(), ShardId(1));
        assert!(feeds.dedup(shard).should_deliver(LogIndex(9), Source::Local));
        let remote = feeds.dedup(shard);
        remote.begin_remote(LogIndex(8), None);
        remote.advance_remote(LogIndex(8));
        let delivers = |index| remote.should_deliver(LogIndex(index), Source::Remote);
        assert_eq!([9, 10].map(delivers), [false, true]);
    }

    #[test]
    fn each_entry_is_delivered_once_by_the_first_source() {
        let dedup = EventDedup::new();
        let check = |rows: &[(u64, Source, bool)]| {
            for (index, by, wanted) in rows {
                assert_eq!(
                    dedup.should_deliver(LogIndex(*index), *by),
                    *wanted,
                    "{index} by {by:?}"
                );
            }
        };
        use Source::{Local, Remote};
        check(&[(3, Local, true), (3, Local, true)]);
        dedup.begin_remote(LogIndex(5), None);
        dedup.advance_remote(LogIndex(5));
        check(&[(3, Local, false), (5, Local, false)]);
        check(&[(6, Remote, true), (6, Remote, true), (6, Local, false)]);
        // A new local replica may replay from the first entry.
        check(&[(3, Local, false), (6, Local, false)]);
        check(&[(7, Local, true), (7, Remote, false), (7, Local, true), (8, Remote, true)]);
        dedup.begin_remote(LogIndex(7), Some(LogIndex(8)));
        check(&[(8, Remote, true)]);
    }
}
