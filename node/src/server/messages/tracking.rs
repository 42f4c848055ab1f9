//! Which clients keep what they have read (CLIENT TRACKING), and are told when it changes.
//!
//! A key is noted before it is read, wherever it is read: so no change in between is missed. The client
//! is told once, and the key forgotten: if it reads it again, it is noted again. What it is told comes
//! behind the replies to all commands that came before, so whatever it has kept of them it drops then. And it
//! comes before the reply to whatever the client sends once the change was answered: its connection waits until
//! all is told that has happened ([`Tracking::settle`]).
//! With BCAST nothing is noted: the client names the beginnings of keys, and is told of each that changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::Watches;
use cairn_protocol::command::Spec;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::database;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::tracked_keys::TrackedKeys;
use crate::ops::config::Settings;
use crate::server::Shared;
use crate::server::clients::outbox::Message;
use crate::server::clients::registry::{Class, Client};

/// The channel on which clients of RESP2 are told.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// For so long a client waits until another, which is told in its place, has taken that.
const REDIRECTED: Duration = Duration::from_millis(10);
/// Keys that are forgotten in a second because there may be fewer than before.
const FORGOTTEN_AT_ONCE: usize = 100_000;

/// A tenant's keys take this part of what its connections may hold.
const TENANT_PART: u64 = 16;

/// Clients by tenant and number.
type Trackers = BTreeMap<(Option<u64>, u64), Arc<Tracker>>;

fn of_tenant(trackers: &Trackers, tenant: Option<u64>) -> impl Iterator<Item = &Arc<Tracker>> {
    trackers.range((tenant, 0)..=(tenant, u64::MAX)).map(|(_, tracker)| tracker)
}

/// Beginnings of keys.
pub type Prefixes = BTreeSet<Box<[u8]>>;

/// Which of the keys that it reads a client keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// All.
    #[default]
    All,
    /// Those of commands behind CLIENT CACHING YES.
    OptIn,
    /// All but those of commands behind CLIENT CACHING NO.
    OptOut,
    /// Whatever begins with one of these, read or not.
    Broadcast(Prefixes),
}

/// What CLIENT TRACKING asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wishes {
    /// Which keys.
    pub mode: Mode,
    /// Another client is told, of this number; 0: this one.
    pub redirect: u64,
    /// It is not told of what it changes itself.
    pub no_loop: bool,
}

/// A client that is told.
#[derive(Debug)]
pub struct Tracker {
    client: Arc<Client>,
    tenant: Option<u64>,
    /// The memory that all keys of its tenant may take.
    bytes_max: u64,
    /// The number by which all nodes know its connection.
    session: u64,
    /// It reads only what is here.
    is_direct: bool,
    /// What it asked for.
    pub wishes: Wishes,
}

/// A client's part in it, until this is dropped.
#[derive(Debug)]
pub struct Tracked {
    tracking: Arc<Tracking>,
    /// What is known of the client.
    pub tracker: Arc<Tracker>,
}

impl Drop for Tracked {
    fn drop(&mut self) {
        let (client, tenant) = (&self.tracker.client, self.tracker.tenant);
        let mut trackers = self.tracking.trackers.write();
        // Another may have taken its place.
        if trackers
            .get(&(tenant, client.id))
            .is_some_and(|tracker| Arc::ptr_eq(tracker, &self.tracker))
        {
            trackers.remove(&(tenant, client.id));
            client.note_tracking(None, false);
        }
        if tenant.is_some() && of_tenant(&trackers, tenant).next().is_none() {
            self.tracking.keys.lock().remove(&tenant);
        }
    }
}

/// All clients that are told, and what they keep.
#[derive(Debug, Default)]
pub struct Tracking {
    trackers: RwLock<Trackers>,
    /// By the tenant of the clients that keep them.
    keys: Mutex<BTreeMap<Option<u64>, TrackedKeys>>,
    /// Of each replica here.
    sources: RwLock<Vec<Arc<Source>>>,
}

/// What happens to the keys of a replica, and how much of it is told.
#[derive(Debug)]
struct Source {
    watches: Arc<Watches>,
    /// The last [`Happened::round`](cairn_engine::Happened) of which clients were told all.
    told: watch::Sender<u64>,
}

/// The part of whoever tells what happens in a replica, until this is dropped.
#[derive(Debug)]
pub struct Telling<'t> {
    tracking: &'t Tracking,
    source: Arc<Source>,
}

impl Telling<'_> {
    /// Takes note that clients were told all of this round.
    pub fn note_told(&self, round: u64) {
        self.source.told.send_if_modified(|told| std::mem::replace(told, round) != round);
    }
}

impl Drop for Telling<'_> {
    fn drop(&mut self) {
        self.tracking.sources.write().retain(|source| !Arc::ptr_eq(source, &self.source));
        // Nobody will tell who waits.
        self.note_told(u64::MAX);
    }
}

/// What INFO says of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingCounts {
    /// Clients that are told.
    pub clients: usize,
    /// Keys that are kept.
    pub keys: usize,
    /// Each with each client that keeps it.
    pub items: usize,
    /// Beginnings of keys.
    pub prefixes: usize,
}

impl Tracking {
    /// Whether any client is told.
    pub fn is_on(&self) -> bool {
        !self.trackers.read().is_empty()
    }

    /// Whether any is told of the keys of all shards: only clients of the direct port read nothing but what is
    /// here.
    pub fn concerns_all_shards(&self) -> bool {
        self.trackers.read().values().any(|tracker| !tracker.is_direct)
    }

    /// Has a client told from now on, whose connection has the number `session` among those of all nodes.
    pub fn begin(
        self: &Arc<Self>,
        (client, session): (&Arc<Client>, u64),
        is_direct: bool,
        wishes: Wishes,
    ) -> Tracked {
        client.note_tracking(Some(wishes.redirect), matches!(wishes.mode, Mode::Broadcast(_)));
        let tenant = client.tenant();
        let bytes_max =
            client.user().and_then(|user| Some(user.tenant()?.buffer_bytes_max() / TENANT_PART));
        let bytes_max = bytes_max.unwrap_or(u64::MAX);
        let tracker = Arc::new(Tracker {
            client: Arc::clone(client),
            tenant,
            bytes_max,
            session,
            is_direct,
            wishes,
        });
        self.trackers.write().insert((tenant, client.id), Arc::clone(&tracker));
        Tracked { tracking: Arc::clone(self), tracker }
    }

    /// Takes note that somebody tells what happens in a replica from now on.
    pub fn tell_of(&self, watches: &Arc<Watches>) -> Telling<'_> {
        let (watches, told) = (Arc::clone(watches), watch::Sender::new(0));
        let source = Arc::new(Source { watches, told });
        self.sources.write().push(Arc::clone(&source));
        Telling { tracking: self, source }
    }

    /// Waits until `tracker`, or whom it has named, is told all that has happened to keys here until now.
    pub async fn settle(&self, shared: &Shared, tracker: &Tracker) {
        let sources: Vec<Arc<Source>> = self.sources.read().clone();
        for source in sources {
            let round = source.watches.events.told_by();
            if *source.told.borrow() < round {
                // The sender is here.
                let _ = source.told.subscribe().wait_for(|told| *told >= round).await;
            }
        }
        let Some(other) = shared.clients.get(tracker.wishes.redirect) else { return };
        let since = Instant::now();
        // Its connection is awake already, and mostly done in less than a timer takes.
        while other.outbox.has_some() && since.elapsed() < REDIRECTED {
            match since.elapsed() < REDIRECTED / 10 {
                true => yield_now().await,
                false => sleep(REDIRECTED / 10).await,
            }
        }
    }

    /// What INFO says of it.
    pub fn counts(&self) -> TrackingCounts {
        let trackers = self.trackers.read();
        let prefixes = trackers.values().filter_map(|tracker| match &tracker.wishes.mode {
            Mode::Broadcast(prefixes) => Some(prefixes),
            _ => None,
        });
        let prefixes: BTreeSet<&Box<[u8]>> = prefixes.flatten().collect();
        let keys = self.keys.lock();
        TrackingCounts {
            clients: trackers.len(),
            keys: keys.values().map(TrackedKeys::len).sum(),
            items: keys.values().map(|keys| keys.items).sum(),
            prefixes: prefixes.len(),
        }
    }

    /// Takes note that a client is about to read the keys that a command names.
    pub fn remember(
        &self,
        shared: &Shared,
        settings: &Settings,
        tracker: &Tracker,
        (spec, argv): (&'static Spec, Argv<'_>),
    ) {
        for position in keys_of(spec, argv) {
            let (name, mut all) = (&argv[position], self.keys.lock());
            let keys = all.entry(tracker.tenant).or_default();
            keys.add(name, tracker.client.id);
            let mut is_over = has_too_many(keys, settings) || keys.bytes() > tracker.bytes_max;
            drop(all);
            while is_over {
                self.forget_one(shared, settings, tracker.tenant, name);
                is_over = self
                    .keys
                    .lock()
                    .get(&tracker.tenant)
                    .is_some_and(|it| it.bytes() > tracker.bytes_max);
            }
        }
    }

    /// Has clients forget a key to make room for `name`.
    fn forget_one(&self, shared: &Shared, settings: &Settings, tenant: Option<u64>, name: &[u8]) {
        let victim = self.keys.lock().get(&tenant).and_then(|keys| keys.victim(name));
        if let Some(victim) = victim {
            self.invalidate_for(shared, settings, tenant, (None, &victim), 0);
        }
    }

    /// Has clients forget keys until there are as few as `tracking-table-max-keys` says by now, or until enough was done
    /// for one time.
    pub fn keep_limit(&self, shared: &Shared, settings: &Settings) {
        for _ in 0..FORGOTTEN_AT_ONCE {
            if !self.keys.lock().get(&None).is_some_and(|keys| has_too_many(keys, settings)) {
                return;
            }
            self.forget_one(shared, settings, None, b"");
        }
    }

    /// Has the clients that keep a key of a database forget it; the one whose session has changed it, `origin`,
    /// may be spared.
    pub fn invalidate(
        &self,
        shared: &Shared,
        settings: &Settings,
        (db, key): (Option<Db>, &[u8]),
        origin: u64,
    ) {
        // An operator may have read a tenant's key.
        self.invalidate_for(shared, settings, None, (db, key), origin);
        if let tenant @ Some(_) = db.and_then(|db| database::tenant(db.0)) {
            self.invalidate_for(shared, settings, tenant, (None, key), origin);
        }
    }

    fn invalidate_for(
        &self,
        shared: &Shared,
        settings: &Settings,
        tenant: Option<u64>,
        (db, key): (Option<Db>, &[u8]),
        origin: u64,
    ) {
        let trackers = self.trackers.read();
        let mut told = Vec::new();
        if let Some(keys) = self.keys.lock().get_mut(&tenant) {
            // A spared client is told of the next change: it may have asked for the key behind this one, in
            // the same pipeline.
            keys.retain(key, |id| {
                let Some(tracker) = trackers.get(&(tenant, *id)) else { return false };
                let is_spared =
                    tracker.is_spared(origin) || db.is_some_and(|db| !tracker.may_use(db));
                if !is_spared && !matches!(tracker.wishes.mode, Mode::Broadcast(_)) {
                    told.push(tracker);
                }
                is_spared
            });
        }
        if !told.is_empty() {
            tell(shared, settings, Some(&[key]), told.into_iter());
        }
    }

    /// Has clients forget all that they keep: all clients, or those that may use a family. Database 0 stands for the
    /// first sixteen.
    pub fn invalidate_all(&self, shared: &Shared, settings: &Settings, family: Option<Db>) {
        let trackers = self.trackers.read();
        let is_told = |tracker: &&Arc<Tracker>| match family {
            None => true,
            Some(Db(0)) => Db::classic().any(|db| tracker.may_use(db)),
            Some(family) => tracker.may_use(family),
        };
        self.keys.lock().retain(|tenant, _| !of_tenant(&trackers, *tenant).all(|it| is_told(&it)));
        tell(shared, settings, None, trackers.values().filter(is_told));
    }

    /// The same, unless nobody keeps anything: changes may have been missed.
    pub fn forget_kept(&self, shared: &Shared, settings: &Settings) {
        let keeps_unread =
            |tracker: &Arc<Tracker>| matches!(tracker.wishes.mode, Mode::Broadcast(_));
        let keeps_some = self.keys.lock().values().any(|keys| keys.items > 0);
        if keeps_some || self.trackers.read().values().any(keeps_unread) {
            self.invalidate_all(shared, settings, None);
        }
    }

    /// Closes the connections of all clients that are told of the keys of all shards: this node does not hear of
    /// all changes any more.
    pub fn break_off(&self) {
        let trackers = self.trackers.read();
        let told = trackers.values().filter(|tracker| !tracker.is_direct);
        told.for_each(|tracker| tracker.client.kill());
    }

    /// Tells those who have named beginnings of keys which of them have changed, and by whom.
    pub fn broadcast(
        &self,
        shared: &Shared,
        settings: &Settings,
        tenant: Option<u64>,
        changed: &BTreeMap<Box<[u8]>, u64>,
    ) {
        let trackers = self.trackers.read();
        let mut by_prefix: BTreeMap<&[u8], Vec<&Arc<Tracker>>> = BTreeMap::new();
        for tracker in of_tenant(&trackers, tenant) {
            if let Mode::Broadcast(prefixes) = &tracker.wishes.mode {
                prefixes
                    .iter()
                    .for_each(|prefix| by_prefix.entry(prefix).or_default().push(tracker));
            }
        }
        for (prefix, trackers) in by_prefix {
            let from = (Bound::Included(prefix), Bound::Unbounded);
            let family = changed.range::<[u8], _>(from);
            let family: Vec<_> = family.take_while(|(key, _)| key.starts_with(prefix)).collect();
            let keys: Vec<&[u8]> = family.iter().map(|(key, _)| &***key).collect();
            let has_changed_some = |tracker: &&Arc<Tracker>| {
                family.iter().any(|(_, origin)| tracker.is_spared(**origin))
            };
            let (some, all): (Vec<_>, Vec<_>) = trackers.into_iter().partition(has_changed_some);
            if !keys.is_empty() {
                tell(shared, settings, Some(&keys), all.into_iter());
            }
            for tracker in some {
                let others = family.iter().filter(|(_, origin)| !tracker.is_spared(**origin));
                let keys: Vec<&[u8]> = others.map(|(key, _)| &***key).collect();
                if !keys.is_empty() {
                    tell(shared, settings, Some(&keys), std::iter::once(tracker));
                }
            }
        }
    }
}

fn has_too_many(keys: &TrackedKeys, settings: &Settings) -> bool {
    settings.tracking_keys_max > 0 && keys.len() as u64 > settings.tracking_keys_max
}

impl Tracker {
    fn may_use(&self, db: Db) -> bool {
        self.client.user().is_none_or(|user| user.may_use(db.0))
    }

    fn is_spared(&self, origin: u64) -> bool {
        self.wishes.no_loop && origin == self.session
    }
}

/// Tells clients, or whom they have named, to forget these keys, or all.
fn tell<'t>(
    shared: &Shared,
    settings: &Settings,
    keys: Option<&[&[u8]]>,
    trackers: impl Iterator<Item = &'t Arc<Tracker>>,
) {
    let list = |w: &mut Writer<'_>| match keys {
        None => w.null(),
        Some(keys) => {
            w.array(keys.len());
            keys.iter().for_each(|key| w.bulk(key));
        }
    };
    // RESP2 has no messages but those of channels, and the replies to whoever subscribes to one.
    let to_any = |w: &mut Writer<'_>| {
        if w.proto() == Proto::Resp3 {
            w.push(2);
            w.bulk(b"invalidate");
            list(w);
        }
    };
    let to_subscriber = |w: &mut Writer<'_>| match w.proto() {
        Proto::Resp3 => to_any(w),
        Proto::Resp2 => {
            w.push(3);
            w.bulk(b"message");
            w.bulk(CHANNEL);
            list(w);
        }
    };
    let (mut any, mut subscriber) = (Message::new(&to_any), Message::new(&to_subscriber));
    let limits = &settings.output_limits;
    for tracker in trackers {
        let (client, other) = (&tracker.client, tracker.wishes.redirect);
        if other == 0 {
            client.tell(&mut any, limits);
            continue;
        }
        if let Some(other) = shared.clients.get(other).filter(|other| client.may_reach(other)) {
            let is_subscriber = other.class() == Class::PubSub;
            other.tell(if is_subscriber { &mut subscriber } else { &mut any }, limits);
            continue;
        }
        client.note_broken_redirect();
        let broken = |w: &mut Writer<'_>| {
            if w.proto() == Proto::Resp3 {
                w.push(2);
                w.bulk(b"tracking-redir-broken");
                w.int(other as i64);
            }
        };
        client.tell(&mut Message::new(&broken), limits);
    }
}
