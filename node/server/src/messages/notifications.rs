//! Delivers key events to this node's clients: keyspace notifications (`__keyspace@0__:key`,
//! `__keyevent@0__:del`) and invalidations ([`tracking`](super::tracking)).
//!
//! Each node derives events from the entries that it applies. For shards without a local replica it
//! gets them from other nodes ([`feeds`](super::remote_event_feeds)). The applying thread only queues events.
//!
//! Redis Cluster clients subscribe on every node and expect each event once, from the key's owner.
//! Clients on the direct port are therefore notified only by the shard's leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use cairn_acl::tenant::CHANNEL_BYTES_MAX;
use cairn_cluster::routing::router::Router;
use cairn_config::Settings;
use cairn_engine::{EventBatch, EventClasses, EventPayload, EventRecord, Events};
use cairn_protocol::cluster::pubsub::Channel;
use cairn_protocol::database;
use cairn_replica::replica::Replica;
use cairn_store::Db;
use tokio::sync::Notify;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::remote_event_feeds::{EventDedup, Source};
use crate::Shared;
use crate::clients::registry::Client;
use crate::clients::wake_list::WakeList;

/// Events delivered before yielding to the thread's other tasks.
const EVENTS_PER_YIELD: usize = 256;
/// Interval between polls for the rest of a partly applied entry.
const PARTIAL_ENTRY_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the event classes enabled by this node's setting or by any tenant's.
pub fn events(shared: &Shared) -> EventClasses {
    shared.config.get().notify.enabled_classes().or(shared.accounts.events())
}

/// Returns the event classes that clients need from local shards.
fn needed_classes(shared: &Shared) -> EventClasses {
    let events = events(shared);
    if shared.tracking.is_on() { events.or(EventClasses::CHANGES) } else { events }
}

/// Makes the engines record exactly the events that clients need. Must be called whenever that set
/// may have changed.
pub fn update_interest(shared: &Shared) {
    // Serialize updates, so that the latest state wins.
    let _guard = shared.listening.lock();
    for router in shared.shards.running() {
        update_replica_interest(shared, router.replica());
    }
    shared.feeds.notify_interest_changed();
}

/// Updates the recorded events if tenants need additional ones.
pub fn update_tenant_interest(shared: &Shared) {
    let events = shared.accounts.events();
    if events != EventClasses::NONE && !shared.first_replica().feed().listened().contains(events) {
        update_interest(shared);
    }
}

/// Updates the recorded events of one replica.
pub fn update_replica_interest(shared: &Shared, replica: &Replica) {
    replica.feed().listen(needed_classes(shared));
}

/// Delivers the events of all local replicas, forever. `started` is dropped once new events can no
/// longer be mistaken for replayed ones.
pub async fn dispatch_all(shared: &Arc<Shared>, started: Sender<()>) {
    let mut started = Some(started);
    let (mut changes, mut dispatchers) =
        (shared.shards.changes(), Vec::<(Arc<Replica>, JoinSet<()>)>::new());
    loop {
        changes.borrow_and_update();
        // A replica accepts only one waker, so it must keep its dispatcher while it is withdrawn.
        let routers = shared.shards.running();
        let is =
            |replica: &Arc<Replica>, other: &Arc<Router>| Arc::ptr_eq(replica, other.replica());
        dispatchers.retain(|(replica, _)| routers.iter().any(|router| is(replica, router)));
        for router in &routers {
            if !dispatchers.iter().any(|(replica, _)| is(replica, router)) {
                let (shared, replica) = (Arc::clone(shared), Arc::clone(router.replica()));
                discard_replayed_events(&shared, &replica);
                let (task_replica, mut task) = (Arc::clone(&replica), JoinSet::new());
                task.spawn(async move { dispatch_replica(&shared, &task_replica).await });
                dispatchers.push((replica, task));
            }
        }
        drop(started.take());
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Discards the events from log replay at startup. Invalidates client caches, in case a client read
/// an old value that early.
fn discard_replayed_events(shared: &Shared, replica: &Replica) {
    let watches = Arc::clone(replica.read().watches());
    if !replica.feed().take_events(&watches.events).key_events.is_empty() {
        shared.tracking.invalidate_if_cached(shared, &shared.config.get());
    }
}

/// Delivers the events of one replica.
async fn dispatch_replica(shared: &Shared, replica: &Replica) {
    let wakeup = Arc::new(Notify::new());
    let watches = Arc::clone(replica.read().watches());
    let waker = Arc::clone(&wakeup);
    watches.events.set_waker(Box::new(move || waker.notify_one()));
    let source = shared.tracking.register_source(&watches);
    loop {
        let round = dispatch_pending(shared, replica, &watches.events).await;
        source.mark_delivered(round);
        replica.feed().forget_silent_readers();
        match replica.feed().is_behind() {
            true => sleep(PARTIAL_ENTRY_INTERVAL).await,
            false => wakeup.notified().await,
        }
    }
}

/// Delivers the queued events and returns their [`EventBatch::round`].
async fn dispatch_pending(shared: &Shared, replica: &Replica, events: &Events) -> u64 {
    let EventBatch { key_events: records, lost, round, .. } = replica.feed().take_events(events);
    let source = (&*shared.feeds.dedup(replica.shard()), Source::Local);
    deliver(shared, records, source, replica.is_standalone() || replica.leads()).await;
    if lost > 0 {
        tracing::warn!(
            "{lost} keyspace events were dropped: keys change faster than clients can be notified"
        );
        shared.tracking.invalidate_all(shared, &shared.config.get(), None);
    }
    if replica.feed().listened() != needed_classes(shared) {
        update_interest(shared);
    }
    round
}

/// Delivers a shard's events to this node's clients, except those that the other source has.
pub async fn deliver(
    shared: &Shared,
    records: Vec<EventRecord>,
    (dedup, source): (&EventDedup, Source),
    leads: bool,
) {
    let (settings, wake_list) = (shared.config.get(), WakeList::default());
    let events = events(shared);
    let is_new = |class, index| {
        // Key misses belong to no log entry.
        class == EventClasses::MISSED || dedup.should_deliver(index, source)
    };
    // BCAST clients get each changed key once.
    let mut changed = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (number, EventRecord { index, class, what }) in records.into_iter().enumerate() {
        match what {
            EventPayload::Event { name, db, key } => {
                // Skip event classes that are not enabled here; they were recorded only for other
                // nodes' feeds.
                if events.contains(class) && is_new(class, index) {
                    // A key miss is reported by the node that served the read.
                    let is_for_all = leads || class == EventClasses::MISSED;
                    publish(shared, &settings, &wake_list, (class, &name, db, &key), is_for_all);
                }
            }
            // Invalidations are not deduplicated. A repeat is harmless, and a client may have read
            // the old value from a lagging local replica since the first.
            EventPayload::Changed { db, key, origin } => {
                shared.tracking.invalidate(shared, &settings, (db, &key), origin);
                // If several sessions changed the key, NOLOOP exempts none of them.
                changed
                    .entry(database::tenant(db.0))
                    .or_default()
                    .entry(key)
                    .and_modify(|by| *by = if *by == origin { origin } else { 0 })
                    .or_insert(origin);
            }
            EventPayload::Published { tenant, is_sharded, channel, payload } => {
                if is_new(class, index) {
                    let limits = &settings.output_limits;
                    let channel = Channel { tenant, is_sharded, name: &channel };
                    shared.pubsub.deliver(channel, &payload, limits, &wake_list);
                }
            }
            EventPayload::AllChanged(db) => {
                changed.remove(&db.and_then(|db| database::tenant(db.0)));
                shared.tracking.invalidate_all(shared, &settings, db);
            }
        }
        if number % EVENTS_PER_YIELD == EVENTS_PER_YIELD - 1 {
            wake_list.wake_all();
            yield_now().await;
        }
    }
    wake_list.wake_all();
    for (tenant, changed) in &changed {
        shared.tracking.broadcast(shared, &settings, *tenant, changed);
    }
}

/// Publishes a keyspace notification. Unless `is_for_all`, clients on the direct port are skipped.
fn publish(
    shared: &Shared,
    settings: &Settings,
    wake_list: &WakeList,
    (class, name, db, key): (EventClasses, &str, Db, &[u8]),
    is_for_all: bool,
) {
    let direct_port = shared.identity.direct_port;
    // A user with a home sees the database under a different number.
    let home = db.is_flat().then(|| db.family().0);
    for home in std::iter::once(None).chain(home.map(Some)) {
        let tenant = home.and_then(database::tenant);
        let notify = match tenant {
            Some(_) if key.len() > CHANNEL_BYTES_MAX => continue,
            Some(tenant) => {
                shared.accounts.get(tenant).map(|it| it.limits().notify).unwrap_or_default()
            }
            None => settings.notify,
        };
        if !notify.enabled_classes().contains(class) {
            continue;
        }
        let is_recipient = |client: &Client| {
            (is_for_all || client.local.port() != direct_port)
                && client.user().is_some_and(|user| user.home() == home && user.may_use(db.0))
        };
        let send = |channel: &[u8], payload: &[u8]| {
            let limits = &settings.output_limits;
            let channel = Channel { tenant, is_sharded: false, name: channel };
            shared.pubsub.deliver_to(&is_recipient, (channel, payload), limits, wake_list);
        };
        let number = database::visible_number(home, db.0);
        if notify.by_key {
            send(&[format!("__keyspace@{number}__:").as_bytes(), key].concat(), name.as_bytes());
        }
        if notify.by_event {
            send(format!("__keyevent@{number}__:{name}").as_bytes(), key);
        }
    }
}
