//! Tells clients of this node what happens to keys: those that subscribe to `__keyspace@0__:key` and
//! `__keyevent@0__:del`, and those that keep what they have read ([`tracking`](super::tracking)).
//!
//! Each node knows from the entries that it applies, and tells its own clients. Of shards that it has no replica
//! of it hears from other nodes ([`feeds`](super::feeds)). The thread that applies entries only takes notes.
//!
//! Clients of Redis Cluster subscribe to such events at every node, and expect each from the one that has the key. So
//! clients of the direct port are told by the shard's leader alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use cairn_engine::{EventClasses, Events, Happened, Happening, Noted};
use cairn_protocol::cluster::pubsub::Channel;
use cairn_protocol::database;
use cairn_store::Db;
use tokio::sync::Notify as Bell;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::feeds::{Source, Told};
use crate::ops::config::Settings;
use crate::routing::router::Router;
use crate::server::Shared;
use crate::server::acl::tenant::CHANNEL_BYTES_MAX;
use crate::server::clients::registry::Client;
use crate::server::clients::wake_list::WakeList;
use crate::shard::replica::Replica;

/// What is told before the thread's other tasks have a turn.
const TOLD_AT_ONCE: usize = 256;
/// After so long the rest of an entry that was half applied is looked for.
const HALF_APPLIED: Duration = Duration::from_millis(1);

/// The events that this node publishes, by its own setting or by that of a tenant.
pub fn events(shared: &Shared) -> EventClasses {
    shared.config.get().notify.wanted().or(shared.accounts.events())
}

/// What clients of this node want to be told of the shards that are here.
fn wanted(shared: &Shared) -> EventClasses {
    let events = events(shared);
    if shared.tracking.is_on() { events.or(EventClasses::CHANGES) } else { events }
}

/// Has the engine take note of what anybody wants to be told, and of nothing else. To be called whenever
/// that may have changed.
pub fn listen(shared: &Shared) {
    // Who comes later knows better.
    let _alone = shared.listening.lock();
    for router in shared.shards.here() {
        listen_to(shared, router.replica());
    }
    shared.feeds.note_wishes();
}

/// The same if tenants want events that are not noted yet.
pub fn follow_tenants(shared: &Shared) {
    let events = shared.accounts.events();
    if events != EventClasses::NONE && !shared.first_replica().listened().contains(events) {
        listen(shared);
    }
}

/// The same for one replica.
pub fn listen_to(shared: &Shared, replica: &Replica) {
    replica.listen(wanted(shared));
}

/// Tells whatever happens to the keys of all replicas that this node has, for ever. `begun` is dropped once
/// nothing that happens from then on can be taken for old news.
pub async fn tell_all(shared: &Arc<Shared>, begun: Sender<()>) {
    let mut begun = Some(begun);
    let (mut changes, mut telling) =
        (shared.shards.changes(), Vec::<(Arc<Replica>, JoinSet<()>)>::new());
    loop {
        changes.borrow_and_update();
        let here = shared.shards.here();
        let is =
            |replica: &Arc<Replica>, other: &Arc<Router>| Arc::ptr_eq(replica, other.replica());
        telling.retain(|(replica, _)| here.iter().any(|router| is(replica, router)));
        for router in &here {
            if !telling.iter().any(|(replica, _)| is(replica, router)) {
                let (shared, replica) = (Arc::clone(shared), Arc::clone(router.replica()));
                drop_old_news(&shared, &replica);
                let (told, mut task) = (Arc::clone(&replica), JoinSet::new());
                task.spawn(async move { tell(&shared, &told).await });
                telling.push((replica, task));
            }
        }
        drop(begun.take());
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Drops the changes that the log had when this node started: they were told before, or to nobody. A client that read
/// so early may have cached old values, and is told to forget them.
fn drop_old_news(shared: &Shared, replica: &Replica) {
    let watches = Arc::clone(replica.read().watches());
    if !replica.take_happened(&watches.events).happenings.is_empty() {
        shared.tracking.forget_kept(shared, &shared.config.get());
    }
}

/// Tells whatever happens to the keys of one replica.
async fn tell(shared: &Shared, replica: &Replica) {
    let bell = Arc::new(Bell::new());
    let watches = Arc::clone(replica.read().watches());
    let ringing = Arc::clone(&bell);
    watches.events.ring_by(Box::new(move || ringing.notify_one()));
    let telling = shared.tracking.tell_of(&watches);
    loop {
        let round = tell_some(shared, replica, &watches.events).await;
        telling.note_told(round);
        replica.forget_silent_readers();
        match replica.feed_is_behind() {
            true => sleep(HALF_APPLIED).await,
            false => bell.notified().await,
        }
    }
}

/// Tells what there is; returns its [`Happened::round`].
async fn tell_some(shared: &Shared, replica: &Replica, events: &Events) -> u64 {
    let Happened { happenings, lost, round, .. } = replica.take_happened(events);
    let told = shared.feeds.told(replica.shard());
    let source = told.as_deref().map(|told| (told, Source::Here));
    deliver(shared, happenings, source, replica.is_alone() || replica.leads()).await;
    if lost > 0 {
        tracing::warn!(
            "{lost} events of keys were dropped: keys change faster than clients can be told of it"
        );
        shared.tracking.invalidate_all(shared, &shared.config.get(), None);
    }
    if replica.listened() != wanted(shared) {
        listen(shared);
    }
    round
}

/// Tells clients of this node what has happened in a shard, which it leads or not. Where two sources tell events
/// of a shard, each is told once.
pub async fn deliver(
    shared: &Shared,
    happenings: Vec<Noted>,
    source: Option<(&Told, Source)>,
    leads: bool,
) {
    let (settings, wake_list) = (shared.config.get(), WakeList::default());
    let events = events(shared);
    let is_news = |class, index| {
        // No entry makes a read miss.
        class == EventClasses::MISSED
            || source.is_none_or(|(told, source)| told.is_news(index, source))
    };
    // Those who keep whole families of keys are told once of each.
    let mut changed = BTreeMap::<_, BTreeMap<_, _>>::new();
    let tenant_of = |db: Option<Db>| database::tenant(db?.0);
    for (number, Noted { index, class, what }) in happenings.into_iter().enumerate() {
        match what {
            Happening::Event { name, db, key } => {
                // The rest other nodes want to be told.
                if events.contains(class) && is_news(class, index) {
                    // Who misses a key is told so by the node that was asked for it.
                    let is_for_all = leads || class == EventClasses::MISSED;
                    publish(shared, &settings, &wake_list, (class, &name, db, &key), is_for_all);
                }
            }
            // To be told of a change twice does no harm, and a replica here may be read behind the others.
            Happening::Changed { db, key, origin } => {
                shared.tracking.invalidate(shared, &settings, (db, &key), origin);
                // More than one has changed it: then nobody is spared the news.
                changed
                    .entry(tenant_of(db))
                    .or_default()
                    .entry(key)
                    .and_modify(|by| *by = if *by == origin { origin } else { 0 })
                    .or_insert(origin);
            }
            Happening::Published { tenant, is_sharded, channel, payload } => {
                if is_news(class, index) {
                    let limits = &settings.output_limits;
                    let channel = Channel { tenant, is_sharded, name: &channel };
                    shared.pubsub.deliver(channel, &payload, limits, &wake_list);
                }
            }
            Happening::AllChanged(db) => {
                changed.remove(&tenant_of(db));
                shared.tracking.invalidate_all(shared, &settings, db);
            }
        }
        if number % TOLD_AT_ONCE == TOLD_AT_ONCE - 1 {
            wake_list.wake_all();
            yield_now().await;
        }
    }
    wake_list.wake_all();
    for (tenant, changed) in &changed {
        shared.tracking.broadcast(shared, &settings, *tenant, changed);
    }
}

/// Tells an event to those who subscribe to it: all, or those who did not come by the direct port.
fn publish(
    shared: &Shared,
    settings: &Settings,
    wake_list: &WakeList,
    (class, name, db, key): (EventClasses, &str, Db, &[u8]),
    is_for_all: bool,
) {
    let direct_port = shared.identity.direct_port;
    // A user with a home knows the database by another number.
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
        if !notify.wanted().contains(class) {
            continue;
        }
        let is_told = |client: &Client| {
            (is_for_all || client.local.port() != direct_port)
                && client.user().is_some_and(|user| user.home() == home && user.may_use(db.0))
        };
        let send = |channel: &[u8], payload: &[u8]| {
            let limits = &settings.output_limits;
            let channel = Channel { tenant, is_sharded: false, name: channel };
            shared.pubsub.deliver_to(&is_told, (channel, payload), limits, wake_list);
        };
        let number = database::shown_at(home, db.0);
        if notify.by_key {
            send(&[format!("__keyspace@{number}__:").as_bytes(), key].concat(), name.as_bytes());
        }
        if notify.by_event {
            send(format!("__keyevent@{number}__:{name}").as_bytes(), key);
        }
    }
}
