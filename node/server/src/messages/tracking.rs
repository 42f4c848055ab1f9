//! Client-side caching (CLIENT TRACKING).
//!
//! A key is tracked before it is read, on whichever node, so no change is missed. It is invalidated
//! once and then untracked until the next read. An invalidation follows the replies to all earlier
//! commands, so it covers what they returned. It precedes the reply to any request sent after the
//! change was acknowledged, because the connection waits for pending events ([`Tracking::wait_for_invalidations`]).
//!
//! The keys that a script reads on another node are known only afterwards. Those that have changed
//! meanwhile are invalidated at once ([`Tracking::track_key_since`]).
//!
//! With BCAST no keys are tracked: the client registers prefixes and gets every matching change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use cairn_config::Settings;
use cairn_engine::Watches;
use cairn_host::backoff::Backoff;
use cairn_protocol::command::Spec;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::database;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::tracked_keys::{RecentChanges, TrackedKeys};
use crate::Shared;
use crate::clients::outbox::Message;
use crate::clients::registry::{Class, Client};

/// The invalidation channel for RESP2 clients.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// How long a client waits for its redirect target to be sent the invalidations.
const REDIRECT_FLUSH_TIMEOUT: Duration = Duration::from_millis(10);
/// Maximum keys evicted per second after the table limit is lowered.
const MAX_EVICTIONS_PER_CALL: usize = 100_000;

/// A tenant's tracking table may use its buffer quota divided by this.
const TENANT_QUOTA_DIVISOR: u64 = 16;

/// Tracking clients, keyed by tenant and client id.
type Trackers = BTreeMap<(Option<u64>, u64), Arc<Tracker>>;

fn of_tenant(trackers: &Trackers, tenant: Option<u64>) -> impl Iterator<Item = &Arc<Tracker>> {
    trackers.range((tenant, 0)..=(tenant, u64::MAX)).map(|(_, tracker)| tracker)
}

/// BCAST key prefixes.
pub type Prefixes = BTreeSet<Box<[u8]>>;

/// Which keys are tracked for a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// All keys read.
    #[default]
    All,
    /// Only keys read after CLIENT CACHING YES.
    OptIn,
    /// All keys read, except after CLIENT CACHING NO.
    OptOut,
    /// All keys with one of these prefixes, read or not.
    Broadcast(Prefixes),
}

/// The options of CLIENT TRACKING.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// Selects the keys to track.
    pub mode: Mode,
    /// The id of the client that receives the invalidations; 0 for this client.
    pub redirect: u64,
    /// NOLOOP: skip the client's own changes.
    pub no_loop: bool,
}

/// A client with tracking enabled.
#[derive(Debug)]
pub struct Tracker {
    client: Arc<Client>,
    tenant: Option<u64>,
    /// Memory quota for its tenant's tracking table.
    bytes_max: u64,
    /// The cluster-wide session id.
    session: u64,
    /// The client uses the direct port, so it reads only local shards.
    is_direct: bool,
    /// The tracking options.
    pub tracking_options: TrackingOptions,
}

/// Keeps tracking enabled for a client until dropped.
#[derive(Debug)]
pub struct Tracked {
    tracking: Arc<Tracking>,
    /// The client's tracking state.
    pub tracker: Arc<Tracker>,
}

impl Drop for Tracked {
    fn drop(&mut self) {
        let (client, tenant) = (&self.tracker.client, self.tracker.tenant);
        let mut trackers = self.tracking.trackers.write();
        // A later CLIENT TRACKING may have replaced this tracker.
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

/// All tracking clients and their cached keys.
#[derive(Debug, Default)]
pub struct Tracking {
    trackers: RwLock<Trackers>,
    /// The tracking tables, by tenant.
    keys: Mutex<BTreeMap<Option<u64>, TrackedKeys>>,
    recent: Mutex<RecentChanges>,
    /// One event source per local replica.
    sources: RwLock<Vec<Arc<Source>>>,
}

/// A replica's events and their delivery progress.
#[derive(Debug)]
struct Source {
    watches: Arc<Watches>,
    /// The last [`EventBatch::round`](cairn_engine::EventBatch) that was fully delivered.
    delivered_round: watch::Sender<u64>,
}

/// Keeps a replica registered as an event source until dropped.
#[derive(Debug)]
pub struct EventSourceGuard<'t> {
    tracking: &'t Tracking,
    source: Arc<Source>,
}

impl EventSourceGuard<'_> {
    /// Records that `round` was fully delivered.
    pub fn mark_delivered(&self, round: u64) {
        self.source
            .delivered_round
            .send_if_modified(|delivered_round| std::mem::replace(delivered_round, round) != round);
    }
}

impl Drop for EventSourceGuard<'_> {
    fn drop(&mut self) {
        self.tracking.sources.write().retain(|source| !Arc::ptr_eq(source, &self.source));
        // Release all waiters.
        self.mark_delivered(u64::MAX);
    }
}

/// Tracking statistics for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingCounts {
    /// Tracking clients.
    pub clients: usize,
    /// Tracked keys.
    pub keys: usize,
    /// (Key, client) pairs.
    pub items: usize,
    /// Distinct BCAST prefixes.
    pub prefixes: usize,
}

impl Tracking {
    /// Whether any client has tracking enabled.
    pub fn is_on(&self) -> bool {
        !self.trackers.read().is_empty()
    }

    /// Whether any tracking client can read remote shards, which all can except those on the direct
    /// port.
    pub fn concerns_all_shards(&self) -> bool {
        self.trackers.read().values().any(|tracker| !tracker.is_direct)
    }

    /// Enables tracking for a client. `session` is its cluster-wide session id.
    pub fn begin(
        self: &Arc<Self>,
        (client, session): (&Arc<Client>, u64),
        is_direct: bool,
        options: TrackingOptions,
    ) -> Tracked {
        client.note_tracking(Some(options.redirect), matches!(options.mode, Mode::Broadcast(_)));
        let tenant = client.tenant();
        let bytes_max = client
            .user()
            .and_then(|user| Some(user.tenant()?.buffer_bytes_max() / TENANT_QUOTA_DIVISOR));
        let bytes_max = bytes_max.unwrap_or(u64::MAX);
        let tracker = Arc::new(Tracker {
            client: Arc::clone(client),
            tenant,
            bytes_max,
            session,
            is_direct,
            tracking_options: options,
        });
        self.trackers.write().insert((tenant, client.id), Arc::clone(&tracker));
        Tracked { tracking: Arc::clone(self), tracker }
    }

    /// Registers a replica as an event source.
    pub fn register_source(&self, watches: &Arc<Watches>) -> EventSourceGuard<'_> {
        let (watches, delivered_round) = (Arc::clone(watches), watch::Sender::new(0));
        let source = Arc::new(Source { watches, delivered_round });
        self.sources.write().push(Arc::clone(&source));
        EventSourceGuard { tracking: self, source }
    }

    /// Waits until the events that local replicas have emitted so far are dispatched.
    pub async fn wait_for_dispatch(&self) {
        let sources: Vec<Arc<Source>> = self.sources.read().clone();
        for source in sources {
            let round = source.watches.events.covering_round();
            if *source.delivered_round.borrow() < round {
                // Cannot fail: `source` owns the sender.
                let _ = source
                    .delivered_round
                    .subscribe()
                    .wait_for(|delivered_round| *delivered_round >= round)
                    .await;
            }
        }
    }

    /// Waits until all local changes so far have been delivered to `tracker` or its redirect
    /// target.
    pub async fn wait_for_invalidations(&self, shared: &Shared, tracker: &Tracker) {
        self.wait_for_dispatch().await;
        let Some(other) = shared.clients.get(tracker.tracking_options.redirect) else { return };
        let since = Instant::now();
        let mut backoff = Backoff::fast();
        // The target is already awake and usually finishes within a timer tick, so yield first.
        while other.outbox.has_pending() && since.elapsed() < REDIRECT_FLUSH_TIMEOUT {
            match since.elapsed() < REDIRECT_FLUSH_TIMEOUT / 10 {
                true => yield_now().await,
                false => backoff.wait().await,
            }
        }
    }

    /// Returns the statistics for INFO.
    pub fn counts(&self) -> TrackingCounts {
        let trackers = self.trackers.read();
        let prefixes =
            trackers.values().filter_map(|tracker| match &tracker.tracking_options.mode {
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

    /// Tracks the keys that a client's command is about to read.
    pub fn track_keys(
        &self,
        shared: &Shared,
        settings: &Settings,
        tracker: &Tracker,
        (spec, argv): (&'static Spec, Argv<'_>),
    ) {
        for position in keys_of(spec, argv) {
            self.track_key(shared, settings, tracker, &argv[position]);
        }
    }

    /// Returns the number of changes so far, for [`Self::track_key_since`].
    pub fn change_count(&self) -> u64 {
        self.recent.lock().count
    }

    /// Tracks a key that was read after the first `since` changes.
    pub fn track_key_since(
        &self,
        shared: &Shared,
        settings: &Settings,
        tracker: &Arc<Tracker>,
        name: &[u8],
        since: u64,
    ) {
        // A change is recorded before it looks for clients, so one side sees the other.
        self.track_key(shared, settings, tracker, name);
        if self.recent.lock().may_include(name, since) {
            send_invalidation(shared, settings, Some(&[name]), std::iter::once(tracker));
        }
    }

    fn track_key(&self, shared: &Shared, settings: &Settings, tracker: &Tracker, name: &[u8]) {
        let mut all = self.keys.lock();
        let keys = all.entry(tracker.tenant).or_default();
        keys.add(name, tracker.client.id);
        let mut is_over = has_too_many(keys, settings) || keys.bytes() > tracker.bytes_max;
        drop(all);
        while is_over {
            self.evict_one(shared, settings, tracker.tenant, name);
            is_over = self
                .keys
                .lock()
                .get(&tracker.tenant)
                .is_some_and(|it| it.bytes() > tracker.bytes_max);
        }
    }

    /// Evicts and invalidates one key to make space for `name`.
    fn evict_one(&self, shared: &Shared, settings: &Settings, tenant: Option<u64>, name: &[u8]) {
        let victim = self.keys.lock().get(&tenant).and_then(|keys| keys.victim(name));
        if let Some(victim) = victim {
            self.invalidate_for(shared, settings, tenant, (None, &victim), 0);
        }
    }

    /// Evicts keys down to `tracking-table-max-keys`, with bounded work per call.
    pub fn enforce_key_limit(&self, shared: &Shared, settings: &Settings) {
        for _ in 0..MAX_EVICTIONS_PER_CALL {
            if !self.keys.lock().get(&None).is_some_and(|keys| has_too_many(keys, settings)) {
                return;
            }
            self.evict_one(shared, settings, None, b"");
        }
    }

    /// Invalidates a key. With NOLOOP, the session `origin` that changed it is skipped.
    pub fn invalidate(
        &self,
        shared: &Shared,
        settings: &Settings,
        (db, key): (Db, &[u8]),
        origin: u64,
    ) {
        self.recent.lock().add(key);
        // Always check the table of non-tenant users, since an operator may have read a tenant's
        // key.
        self.invalidate_for(shared, settings, None, (Some(db), key), origin);
        if let tenant @ Some(_) = database::tenant(db.0) {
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
        let mut recipients = Vec::new();
        if let Some(keys) = self.keys.lock().get_mut(&tenant) {
            // A skipped client stays tracked: it may have read the key later in the same pipeline.
            keys.retain(key, |id| {
                let Some(tracker) = trackers.get(&(tenant, *id)) else { return false };
                let is_exempt =
                    tracker.skips_own_change(origin) || db.is_some_and(|db| !tracker.may_use(db));
                if !is_exempt && !matches!(tracker.tracking_options.mode, Mode::Broadcast(_)) {
                    recipients.push(tracker);
                }
                is_exempt
            });
        }
        if !recipients.is_empty() {
            send_invalidation(shared, settings, Some(&[key]), recipients.into_iter());
        }
    }

    /// Invalidates the entire caches of all clients, or of those that may use `family`. Family 0
    /// means databases 0 to 15.
    pub fn invalidate_all(&self, shared: &Shared, settings: &Settings, family: Option<Db>) {
        self.recent.lock().add_all();
        let trackers = self.trackers.read();
        let is_recipient = |tracker: &&Arc<Tracker>| match family {
            None => true,
            Some(Db(0)) => Db::classic().any(|db| tracker.may_use(db)),
            Some(family) => tracker.may_use(family),
        };
        self.keys
            .lock()
            .retain(|tenant, _| !of_tenant(&trackers, *tenant).all(|it| is_recipient(&it)));
        send_invalidation(shared, settings, None, trackers.values().filter(is_recipient));
    }

    /// Invalidates all caches after changes may have been missed, unless nothing is cached.
    pub fn invalidate_if_cached(&self, shared: &Shared, settings: &Settings) {
        self.recent.lock().add_all();
        let keeps_unread =
            |tracker: &Arc<Tracker>| matches!(tracker.tracking_options.mode, Mode::Broadcast(_));
        let keeps_some = self.keys.lock().values().any(|keys| keys.items > 0);
        if keeps_some || self.trackers.read().values().any(keeps_unread) {
            self.invalidate_all(shared, settings, None);
        }
    }

    /// Sends invalidations to BCAST clients. `changed` maps each key to the session that changed
    /// it.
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
            if let Mode::Broadcast(prefixes) = &tracker.tracking_options.mode {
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
                family.iter().any(|(_, origin)| tracker.skips_own_change(**origin))
            };
            let (some, all): (Vec<_>, Vec<_>) = trackers.into_iter().partition(has_changed_some);
            if !keys.is_empty() {
                send_invalidation(shared, settings, Some(&keys), all.into_iter());
            }
            for tracker in some {
                let others =
                    family.iter().filter(|(_, origin)| !tracker.skips_own_change(**origin));
                let keys: Vec<&[u8]> = others.map(|(key, _)| &***key).collect();
                if !keys.is_empty() {
                    send_invalidation(shared, settings, Some(&keys), std::iter::once(tracker));
                }
            }
        }
    }
}

fn has_too_many(keys: &TrackedKeys, settings: &Settings) -> bool {
    settings.tracking_keys_max > 0 && keys.len() as u64 > settings.tracking_keys_max
}

impl Tracker {
    /// Invalidates this client's entire cache.
    pub fn invalidate_all(self: &Arc<Self>, shared: &Shared, settings: &Settings) {
        send_invalidation(shared, settings, None, std::iter::once(self));
    }

    fn may_use(&self, db: Db) -> bool {
        self.client.user().is_none_or(|user| user.may_use(db.0))
    }

    fn skips_own_change(&self, origin: u64) -> bool {
        self.tracking_options.no_loop && origin == self.session
    }
}

/// Sends an invalidation of `keys`, or of everything, to each tracker or its redirect target.
fn send_invalidation<'t>(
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
    // RESP2 has no pushes, so only subscribers can be notified.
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
        let (client, other) = (&tracker.client, tracker.tracking_options.redirect);
        if other == 0 {
            client.push_message(&mut any, limits);
            continue;
        }
        if let Some(other) = shared.clients.get(other).filter(|other| client.may_reach(other)) {
            let is_subscriber = other.class() == Class::PubSub;
            other.push_message(if is_subscriber { &mut subscriber } else { &mut any }, limits);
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
        client.push_message(&mut Message::new(&broken), limits);
    }
}
