//! Who is connected: what CLIENT LIST prints, what CLIENT KILL looks for.
//!
//! A connection's task alone writes its [`Client`]; others read it, or mark it as killed and wake
//! the task. What changes with each batch is a relaxed atomic on a line of the connection's own.

mod memory;
mod messages;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering,
};
use std::task::Waker;
use std::time::{Duration, Instant};

use cairn_protocol::command::CommandId;
use cairn_protocol::database;
use cairn_protocol::resp::Proto;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

pub use self::memory::close_largest;
use super::outbox::Outbox;
use crate::ops::clock;
use crate::server::acl::user::{DEFAULT, User};

/// What a client says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The user that it has logged in as.
    pub user: Vec<u8>,
    /// CLIENT SETNAME.
    pub name: String,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: String,
    /// CLIENT SETINFO LIB-VER.
    pub lib_version: String,
}

/// One connection as others see it.
#[derive(Debug)]
pub struct Client {
    /// Rising over the node's life, never used twice.
    pub id: u64,
    /// The peer.
    pub address: SocketAddr,
    /// This end.
    pub local: SocketAddr,
    /// The path, if it came by the Unix socket.
    pub unixsocket: Option<String>,
    /// It has come by that socket, and runs as the node's user or as root: it can reach the node's files anyway.
    pub is_own_user: bool,
    /// The socket's number in this process.
    pub fd: i32,
    /// Which io thread serves it.
    pub io_thread: AtomicUsize,
    /// When it was accepted.
    pub since: Instant,
    /// What it is sent without having asked for it just now.
    pub outbox: Outbox,
    /// How many channels, patterns and shard channels it subscribes to, by `Subject`.
    subscriptions: [AtomicU32; 3],
    /// Since when more messages wait for it than its class may have for long, in milliseconds after
    /// `since`; 0: fewer do.
    crowded_since_ms: AtomicU64,
    /// Whom it has told of changed keys, 0 for itself; -1: it keeps none.
    redirect: AtomicI64,
    /// Whoever that was is gone.
    is_redirect_broken: AtomicBool,
    /// It is told of keys by how they begin.
    is_broadcast_to: AtomicBool,
    monitors: AtomicBool,
    /// None unless it has asked for notices of maintenance.
    moving_endpoint: Mutex<Option<EndpointType>>,
    names: Mutex<Names>,
    /// Its user, with the rules by which it was last judged.
    user: Mutex<Option<Arc<User>>>,
    /// The databases in which it has waited or watched last by CAIRN.IN with a name.
    awaited: Mutex<BTreeSet<u64>>,
    waker: Mutex<Option<Waker>>,
    task: Mutex<Option<AbortHandle>>,
    killed: AtomicBool,
    /// It is killed, and gets no more replies.
    is_hung_up: AtomicBool,
    /// Whether it waits for a key, and how that is to end: see [`Client::block`].
    blocked: AtomicU8,
    /// What its user may do has changed, and with that perhaps what it may wait for.
    is_to_judge: AtomicBool,
    /// CLIENT PAUSE has it wait.
    paused: AtomicBool,
    no_evict: AtomicBool,
    no_touch: AtomicBool,
    /// It says that it follows redirections.
    follows: AtomicBool,
    resp3: AtomicBool,
    db: AtomicU64,
    last_command: AtomicU16,
    /// Commands queued since MULTI, -1 without one; their bytes; keys watched.
    queued: AtomicI64,
    queued_bytes: AtomicU64,
    watched: AtomicU64,
    /// Milliseconds after `since` of the last bytes from the client.
    active_ms: AtomicU64,
    /// What it sent is being answered, and when that was last seen, in the same milliseconds.
    is_answered: AtomicBool,
    answered_ms: AtomicU64,
    /// Since when its batch waits for a shard, in the same milliseconds plus one; 0: none does.
    shard_wait_since_ms: AtomicU64,
    /// Bytes of an incomplete request.
    query_bytes: AtomicU64,
    /// Bytes of replies that wait to be taken, and since when in milliseconds after `since`.
    output_bytes: AtomicU64,
    output_since_ms: AtomicU64,
    kept_bytes: AtomicU64,
    names_bytes: AtomicU64,
    /// [`Client::memory_bytes`] and [`Client::kept_bytes`] as its tenant's account knows them.
    pub(super) counted_bytes: AtomicU64,
    pub(super) counted_kept_bytes: AtomicU64,
    /// It has to log in, and has not.
    pub lacks_login: AtomicBool,
}

/// The kind of address that a client wants to be sent to when its node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointType {
    /// One in the nodes' network.
    Internal,
    /// A public one.
    External,
    /// None: it uses its own again.
    None,
}

/// How CLIENT UNBLOCK ends a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblock {
    /// As if the client had waited for as long as it wanted to.
    Timeout,
    /// With an error.
    Error,
}

/// States of [`Client::block`].
const FREE: u8 = 0;
const BLOCKED: u8 = 1;
const TO_TIME_OUT: u8 = 2;
const TO_FAIL: u8 = 3;

/// What changes with each batch.
#[derive(Clone, Copy, Debug)]
pub struct Activity {
    /// The database in use.
    pub db: u64,
    /// The protocol spoken.
    pub proto: Proto,
    /// The last command.
    pub last: CommandId,
    /// Commands queued since MULTI and their bytes.
    pub queued: Option<(usize, usize)>,
    /// Keys watched.
    pub watched: usize,
}

impl Client {
    /// A client that has just connected.
    pub fn new(id: u64, address: SocketAddr, local: SocketAddr, fd: i32) -> Client {
        Client {
            id,
            address,
            local,
            unixsocket: None,
            is_own_user: false,
            fd,
            io_thread: AtomicUsize::new(0),
            since: clock::now(),
            outbox: Outbox::default(),
            subscriptions: Default::default(),
            crowded_since_ms: AtomicU64::new(0),
            shard_wait_since_ms: AtomicU64::new(0),
            redirect: AtomicI64::new(-1),
            is_redirect_broken: AtomicBool::new(false),
            is_broadcast_to: AtomicBool::new(false),
            monitors: AtomicBool::new(false),
            moving_endpoint: Mutex::default(),
            names: Mutex::new(Names { user: DEFAULT.to_vec(), ..Names::default() }),
            user: Mutex::default(),
            awaited: Mutex::default(),
            waker: Mutex::default(),
            task: Mutex::default(),
            killed: AtomicBool::new(false),
            is_hung_up: AtomicBool::new(false),
            blocked: AtomicU8::new(FREE),
            is_to_judge: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            no_evict: AtomicBool::new(false),
            no_touch: AtomicBool::new(false),
            follows: AtomicBool::new(false),
            resp3: AtomicBool::new(false),
            db: AtomicU64::new(0),
            last_command: AtomicU16::new(u16::MAX),
            queued: AtomicI64::new(-1),
            queued_bytes: AtomicU64::new(0),
            watched: AtomicU64::new(0),
            active_ms: AtomicU64::new(0),
            is_answered: AtomicBool::new(false),
            answered_ms: AtomicU64::new(0),
            query_bytes: AtomicU64::new(0),
            output_bytes: AtomicU64::new(0),
            output_since_ms: AtomicU64::new(0),
            kept_bytes: AtomicU64::new(0),
            names_bytes: AtomicU64::new(0),
            counted_bytes: AtomicU64::new(0),
            counted_kept_bytes: AtomicU64::new(0),
            lacks_login: AtomicBool::new(false),
        }
    }

    /// Its user; None until its connection has begun.
    pub fn user(&self) -> Option<Arc<User>> {
        self.user.lock().clone()
    }

    /// The tenant that it has logged in as.
    pub fn tenant(&self) -> Option<u64> {
        Some(self.user.lock().as_ref()?.tenant()?.db)
    }

    /// Whether it may have messages sent to another connection.
    pub fn may_reach(&self, other: &Client) -> bool {
        self.user()
            .is_none_or(|own| other.user().map_or(!own.is_bound(), |other| own.may_reach(&other)))
    }

    /// Its database, by the number that its tenant knows.
    fn shown_db(&self) -> u64 {
        database::shown_at(self.tenant(), self.db.load(Ordering::Relaxed))
    }

    /// Takes note of who it is, or of what has become of that user.
    pub fn set_user(&self, user: &Arc<User>) {
        *self.user.lock() = Some(Arc::clone(user));
    }

    /// Takes note of the number of a name in that user's rules.
    pub fn learn_number(&self, name: &[u8], db: u64) {
        if let Some(user) = &mut *self.user.lock() {
            *user = user.with_numbers(|known| (known == name).then_some(db));
        }
    }

    /// Takes note that it waits or watches in a named database, `beside` those that it did so in before or not.
    pub fn note_awaited(&self, db: u64, beside: bool) {
        let mut awaited = self.awaited.lock();
        if !beside {
            awaited.clear();
        }
        awaited.insert(db);
    }

    /// The families of named databases whose numbers its connection holds.
    pub fn named_families(&self) -> BTreeSet<u64> {
        let mut held = vec![self.db.load(Ordering::Relaxed)];
        held.extend(self.awaited.lock().iter());
        held.extend(self.user().iter().flat_map(|user| user.named_databases()).map(|(_, db)| db));
        held.retain(|db| {
            database::is_allocated(*db)
                && !database::is_placeholder(*db)
                && database::tenant(*db).is_none()
        });
        held.into_iter().map(database::family).collect()
    }

    /// What it calls itself.
    pub fn names(&self) -> Names {
        self.names.lock().clone()
    }

    /// Changes what it calls itself.
    pub fn set_names(&self, change: impl FnOnce(&mut Names)) {
        let mut names = self.names.lock();
        change(&mut names);
        let bytes = names.name.len() + names.lib_name.len() + names.lib_version.len();
        self.names_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Sets CLIENT NO-EVICT.
    pub fn set_no_evict(&self, on: bool) {
        self.no_evict.store(on, Ordering::Relaxed);
    }

    /// Sets CLIENT NO-TOUCH.
    pub fn set_no_touch(&self, on: bool) {
        self.no_touch.store(on, Ordering::Relaxed);
    }

    /// Notes a batch that was read at `now`.
    pub fn note(&self, now: Instant, activity: Activity) {
        self.active_ms.store(self.age_ms(now), Ordering::Relaxed);
        self.db.store(activity.db, Ordering::Relaxed);
        self.resp3.store(activity.proto == Proto::Resp3, Ordering::Relaxed);
        self.last_command.store(activity.last as u16, Ordering::Relaxed);
        let (queued, bytes) = activity.queued.unwrap_or_default();
        let queued = if activity.queued.is_some() { queued as i64 } else { -1 };
        self.queued.store(queued, Ordering::Relaxed);
        self.queued_bytes.store(bytes as u64, Ordering::Relaxed);
        self.watched.store(activity.watched as u64, Ordering::Relaxed);
    }

    /// Keys that it watches.
    pub fn watched(&self) -> u64 {
        self.watched.load(Ordering::Relaxed)
    }

    /// Notes how many bytes of an incomplete request are held.
    pub fn note_query(&self, bytes: usize) {
        self.query_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Notes how many bytes of replies the client has yet to take; called when that changes.
    pub fn note_output(&self, now: Instant, bytes: usize) {
        self.output_since_ms.store(self.age_ms(now), Ordering::Relaxed);
        self.output_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Notes that the client has taken some of what was sent, though there is no room for more yet.
    pub fn note_taking(&self, now: Instant) {
        self.output_since_ms.store(self.age_ms(now), Ordering::Relaxed);
    }

    /// Notes whether what it sent is being answered.
    pub fn set_answered(&self, is_answered: bool) {
        self.is_answered.store(is_answered, Ordering::Relaxed);
    }

    /// Whether what it sent is being answered.
    pub fn is_being_answered(&self) -> bool {
        self.is_answered.load(Ordering::Relaxed)
    }

    /// Begins its idle time anew if it is being answered at `now`: it waits for the node, not the node
    /// for it. To be called every now and then.
    pub fn look(&self, now: Instant) {
        if self.is_answered.load(Ordering::Relaxed) {
            self.answered_ms.store(self.age_ms(now), Ordering::Relaxed);
        }
    }

    /// Milliseconds since the last bytes from the client, or since it was last seen being answered.
    pub fn idle_ms(&self, now: Instant) -> u64 {
        let [active_ms, answered_ms] =
            [&self.active_ms, &self.answered_ms].map(|ms| ms.load(Ordering::Relaxed));
        self.age_ms(now).saturating_sub(active_ms.max(answered_ms))
    }

    /// Notes since when its batch waits for a shard; None once that is over.
    pub fn note_shard_wait(&self, since: Option<Instant>) {
        let since_ms = since.map_or(0, |since| self.age_ms(since) + 1);
        self.shard_wait_since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// Milliseconds for which its batch has been waiting for a shard.
    pub fn shard_wait_ms(&self, now: Instant) -> u64 {
        let since_ms = self.shard_wait_since_ms.load(Ordering::Relaxed).checked_sub(1);
        since_ms.map_or(0, |since_ms| self.age_ms(now).saturating_sub(since_ms))
    }

    /// Bytes of replies that wait to be taken.
    pub fn waiting_bytes(&self) -> u64 {
        self.output_bytes.load(Ordering::Relaxed)
    }

    /// For how many milliseconds replies have waited without any being taken; 0 if none wait.
    pub fn stalled_ms(&self, now: Instant) -> u64 {
        if self.output_bytes.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        self.age_ms(now).saturating_sub(self.output_since_ms.load(Ordering::Relaxed))
    }

    /// For how long the node has waited at `now` for the client to take replies, or the client for the node to
    /// answer what came last; true where it is the former.
    pub fn held_up(&self, now: Instant) -> (Duration, bool) {
        let takes = self.waiting_bytes() > 0;
        let since_ms = if takes { &self.output_since_ms } else { &self.active_ms };
        let ms = self.age_ms(now).saturating_sub(since_ms.load(Ordering::Relaxed));
        (Duration::from_millis(ms), takes)
    }

    /// Lets others wake the connection's task.
    pub fn set_waker(&self, waker: Waker) {
        *self.waker.lock() = Some(waker);
    }

    /// Tells the connection to close, and wakes it up for that.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.wake();
    }

    /// The same, without the replies to commands that are under way.
    pub fn hang_up(&self) {
        self.is_hung_up.store(true, Ordering::Relaxed);
        self.kill();
    }

    /// Whether it is to get no more replies.
    pub fn is_hung_up(&self) -> bool {
        self.is_hung_up.load(Ordering::Relaxed)
    }

    /// Lets others end the connection's task.
    pub fn set_task(&self, task: AbortHandle) {
        *self.task.lock() = Some(task);
    }

    /// Ends the connection's task wherever it is: nobody will know what became of its commands. For a node that
    /// stops.
    pub fn abort(&self) {
        if let Some(task) = &*self.task.lock() {
            task.abort();
        }
    }

    /// Has the connection's task look around: it may be killed, or the node may be stopping.
    pub fn wake(&self) {
        let waker = self.waker.lock().clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Whether it was told to close.
    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// It waits for a key from now on, until [`Client::end_block`].
    pub fn block(&self) {
        self.blocked.store(BLOCKED, Ordering::Relaxed);
    }

    /// It does not any more.
    pub fn end_block(&self) {
        self.blocked.store(FREE, Ordering::Relaxed);
    }

    /// CLIENT PAUSE has it wait, or does not any more.
    pub fn set_paused(&self, is_paused: bool) {
        self.paused.store(is_paused, Ordering::Relaxed);
    }

    /// Whether it waits for a key, or for the end of a pause.
    pub fn is_held_up(&self) -> bool {
        self.is_blocked() || self.paused.load(Ordering::Relaxed)
    }

    /// Whether it waits for a key.
    pub fn is_blocked(&self) -> bool {
        self.blocked.load(Ordering::Relaxed) != FREE
    }

    /// Has the connection look whether its client may still wait for what it waits for.
    pub fn judge(&self) {
        self.is_to_judge.store(true, Ordering::Release);
        self.wake();
    }

    /// Whether it has yet to do so.
    pub fn is_to_judge(&self) -> bool {
        self.is_to_judge.load(Ordering::Acquire)
    }

    /// It has done so.
    pub fn end_judging(&self) {
        self.is_to_judge.store(false, Ordering::Release);
    }

    /// Ends its wait, and wakes it up for that; false when it does not wait, or that is told already.
    pub fn unblock(&self, how: Unblock) -> bool {
        let to = if how == Unblock::Error { TO_FAIL } else { TO_TIME_OUT };
        let told = self.blocked.compare_exchange(BLOCKED, to, Ordering::Relaxed, Ordering::Relaxed);
        if told.is_ok() {
            self.wake();
        }
        told.is_ok()
    }

    /// How its wait is to end, if somebody has said so.
    pub fn unblocked(&self) -> Option<Unblock> {
        match self.blocked.load(Ordering::Relaxed) {
            TO_TIME_OUT => Some(Unblock::Timeout),
            TO_FAIL => Some(Unblock::Error),
            _ => None,
        }
    }

    /// Drops the ways to the task, without which its memory would outlive the connection in this.
    pub fn clear_task(&self) {
        *self.waker.lock() = None;
        *self.task.lock() = None;
    }

    fn age_ms(&self, now: Instant) -> u64 {
        clock::millis(now.saturating_duration_since(self.since))
    }

    /// The last command that it sent.
    pub fn last_command(&self) -> Option<CommandId> {
        CommandId::from_u16(self.last_command.load(Ordering::Relaxed))
    }

    /// One line of CLIENT LIST, without its end. Source: the CLIENT LIST page.
    pub fn line(&self, now: Instant) -> String {
        let names = self.names();
        let load = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
        let messages = self.outbox.waiting_bytes();
        let (query, output) = (load(&self.query_bytes), load(&self.output_bytes).max(messages));
        let [sub, psub, ssub] = self.subscriptions.each_ref().map(|n| n.load(Ordering::Relaxed));
        let queued = load(&self.queued_bytes);
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={}{} db={} sub={sub} psub={psub} \
             ssub={ssub} multi={} watch={} qbuf={query} qbuf-free=0 argv-mem=0 multi-mem={queued} rbs=0 \
             rbp=0 obl=0 oll={} omem={output} tot-mem={} events=r cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={} io-thread={}",
            self.id,
            self.shown(self.address),
            self.shown(self.local),
            self.fd,
            names.name,
            self.age_ms(now) / 1000,
            self.idle_ms(now) / 1000,
            self.flags(),
            if self.follows.load(Ordering::Relaxed) { " capa=r" } else { "" },
            self.shown_db(),
            self.queued.load(Ordering::Relaxed),
            self.watched(),
            u8::from(output > 0),
            self.memory_bytes() + size_of::<Client>() as u64,
            self.last_command().map_or("NULL", |id| id.spec().name),
            String::from_utf8_lossy(&names.user),
            self.redirect.load(Ordering::Relaxed),
            if self.resp3.load(Ordering::Relaxed) { 3 } else { 2 },
            names.lib_name,
            names.lib_version,
            self.io_thread.load(Ordering::Relaxed),
        )
    }

    /// Whether that is so of it.
    fn is(&self, what: &Trait) -> bool {
        match what {
            Trait::Ids(ids) => ids.contains(&self.id),
            Trait::Class(class) => *class == self.class(),
            Trait::Address(address) => *address == self.shown(self.address),
            Trait::Ip(ip) => *ip == self.address.ip().to_string(),
            Trait::Local(local) => *local == self.shown(self.local),
            Trait::User(user) => *user == self.names().user,
            Trait::Flags(letters) => {
                let flags = self.flags();
                letters.chars().all(|letter| flags.contains(letter))
            }
            Trait::Name(name) => *name == self.names().name,
            Trait::LibName(name) => *name == self.names().lib_name,
            Trait::LibVersion(version) => *version == self.names().lib_version,
            Trait::Db(db) => *db == self.shown_db(),
            Trait::Redirected => self.follows.load(Ordering::Relaxed),
        }
    }

    /// Takes note that it says it follows redirections.
    pub fn set_follows(&self) {
        self.follows.store(true, Ordering::Relaxed);
    }

    /// Letters, in Redis's order.
    /// One of its ends, as Redis shows it.
    fn shown(&self, end: SocketAddr) -> String {
        self.unixsocket.as_ref().map_or_else(|| end.to_string(), |path| format!("{path}:0"))
    }

    fn flags(&self) -> String {
        let is = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        let flags = [
            (is(&self.monitors), 'O'),
            (self.class() == Class::PubSub, 'P'),
            (self.queued.load(Ordering::Relaxed) >= 0, 'x'),
            (self.is_blocked(), 'b'),
            (self.redirect.load(Ordering::Relaxed) >= 0, 't'),
            (is(&self.is_redirect_broken), 'R'),
            (is(&self.is_broadcast_to), 'B'),
            (self.unixsocket.is_some(), 'U'),
            (is(&self.no_evict), 'e'),
            (is(&self.no_touch), 'T'),
        ];
        let set: String = flags.iter().filter(|(set, _)| *set).map(|(_, letter)| letter).collect();
        if set.is_empty() { "N".into() } else { set }
    }
}

/// What kind of client it is, as `client-output-buffer-limit` and CLIENT KILL tell them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Any other.
    Normal,
    /// None is one: nodes do not follow each other as clients.
    Master,
    /// Neither.
    Replica,
    /// It subscribes to something.
    PubSub,
}

/// Something that may be so of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trait {
    /// It has one of these numbers.
    Ids(Vec<u64>),
    /// Its class.
    Class(Class),
    /// The peer, as CLIENT LIST prints it.
    Address(String),
    /// The same without its port.
    Ip(String),
    /// This end.
    Local(String),
    /// The user that it has logged in as.
    User(Vec<u8>),
    /// All of these letters are among its flags.
    Flags(String),
    /// CLIENT SETNAME.
    Name(String),
    /// CLIENT SETINFO LIB-NAME.
    LibName(String),
    /// CLIENT SETINFO LIB-VER.
    LibVersion(String),
    /// The database in use.
    Db(u64),
    /// It says that it follows redirections.
    Redirected,
}

/// What CLIENT KILL and CLIENT LIST look for; every part that is given must fit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// What is so, ...
    pub wanted: Vec<Trait>,
    /// ... and what is not.
    pub unwanted: Vec<Trait>,
    /// It has been connected for so long.
    pub age_seconds: Option<u64>,
    /// It has sent nothing for so long.
    pub idle_seconds: Option<u64>,
}

impl Filter {
    /// All of whom that is so.
    pub fn of(wanted: Trait) -> Filter {
        Filter { wanted: vec![wanted], ..Filter::default() }
    }

    /// Whether `client` is looked for.
    pub fn fits(&self, client: &Client) -> bool {
        let now = clock::now();
        self.wanted.iter().all(|wanted| client.is(wanted))
            && !self.unwanted.iter().any(|unwanted| client.is(unwanted))
            && self.age_seconds.is_none_or(|seconds| client.age_ms(now) / 1000 >= seconds)
            && self.idle_seconds.is_none_or(|seconds| client.idle_ms(now) / 1000 >= seconds)
    }
}

/// All connections.
#[derive(Debug, Default)]
pub struct Registry {
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    last_id: AtomicU64,
    /// Tells this life of the node from others, in which clients had the same numbers.
    life: u32,
}

impl Registry {
    /// That of a node which begins a life of this number, drawn at random.
    pub fn new(life: u32) -> Registry {
        Registry { life, ..Registry::default() }
    }

    /// This life's number.
    pub fn life(&self) -> u32 {
        self.life
    }

    /// A number for a new client.
    pub fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// One of them.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.clients.lock().get(&id).cloned()
    }

    /// Adds a client.
    pub fn insert(&self, client: Arc<Client>) {
        self.clients.lock().insert(client.id, client);
    }

    /// Removes one that has gone.
    pub fn remove(&self, id: u64) {
        self.clients.lock().remove(&id);
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.clients.lock().len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many of them watch keys.
    pub fn watching(&self) -> u64 {
        self.clients.lock().values().filter(|client| client.watched() > 0).count() as u64
    }

    /// How many of them wait for a key, or for the end of a pause.
    pub fn blocked(&self) -> u64 {
        self.clients.lock().values().filter(|client| client.is_held_up()).count() as u64
    }

    /// Closes the oldest connection that has not logged in, to make room for a new one; false if there is none.
    pub fn close_one_without_login(&self) -> bool {
        let clients = self.clients.lock();
        let oldest =
            clients.values().find(|it| it.lacks_login.load(Ordering::Relaxed) && !it.is_killed());
        oldest.inspect(|client| client.kill()).is_some()
    }

    /// All of them, by rising number.
    pub fn all(&self) -> Vec<Arc<Client>> {
        self.clients.lock().values().cloned().collect()
    }

    /// Those that fit, by rising number.
    pub fn matching(&self, filter: &Filter) -> Vec<Arc<Client>> {
        self.clients.lock().values().filter(|client| filter.fits(client)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::cluster::pubsub::Subject;

    use super::*;

    fn registry() -> Registry {
        let registry = Registry::default();
        for port in [1001, 1002, 1003] {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            let local = SocketAddr::from(([127, 0, 0, 1], 6379));
            registry.insert(Arc::new(Client::new(registry.next_id(), address, local, 9)));
        }
        registry
    }

    fn ids(filter: &Filter) -> Vec<u64> {
        registry().matching(filter).iter().map(|client| client.id).collect()
    }

    #[test]
    fn filters_must_all_fit() {
        let all = |wanted: &[Trait]| Filter { wanted: wanted.to_vec(), ..Filter::default() };
        let none = |unwanted: &[Trait]| Filter { unwanted: unwanted.to_vec(), ..Filter::default() };
        let local = Trait::Local("127.0.0.1:6379".to_owned());
        let address = Trait::Address("127.0.0.1:1002".to_owned());
        assert_eq!(ids(&Filter::default()), [1, 2, 3]);
        assert_eq!(ids(&all(&[Trait::Ids(vec![3, 1, 7])])), [1, 3]);
        assert_eq!(ids(&none(&[Trait::Ids(vec![3, 1, 7])])), [2]);
        assert_eq!(ids(&all(std::slice::from_ref(&address))), [2]);
        assert_eq!(ids(&none(std::slice::from_ref(&address))), [1, 3]);
        assert_eq!(ids(&all(&[address, Trait::Ids(vec![1])])), [0; 0]);
        assert_eq!(ids(&all(&[local.clone(), Trait::Ids(vec![1])])), [1]);
        assert_eq!(ids(&all(&[Trait::Class(Class::Replica), local])), [0; 0]);
        assert_eq!(ids(&all(&[Trait::Ip("127.0.0.1".to_owned()), Trait::Db(0)])), [1, 2, 3]);
        assert_eq!(ids(&none(&[Trait::Db(0)])), [0; 0]);
        assert_eq!(ids(&Filter { idle_seconds: Some(5), ..Filter::default() }), [0; 0]);
        let address = SocketAddr::from(([127, 0, 0, 1], 1001));
        let mut client = Client::new(1, address, address, 9);
        client.since -= Duration::from_millis(1500);
        for (seconds, fits) in [(1, true), (2, false)] {
            let aged = Filter { age_seconds: Some(seconds), ..Filter::default() };
            assert_eq!(aged.fits(&client), fits, "{seconds}");
        }
        let clients = registry();
        let every_one = clients.all();
        every_one[1].note_subscriptions(Subject::Pattern, 1);
        every_one[2].set_follows();
        every_one[2].set_names(|names| names.name = "worker".into());
        for (wanted, id) in [
            (Trait::Class(Class::PubSub), 2),
            (Trait::Flags("P".to_owned()), 2),
            (Trait::Redirected, 3),
            (Trait::Name("worker".to_owned()), 3),
        ] {
            let found = clients.matching(&Filter::of(wanted.clone()));
            assert_eq!(
                found.iter().map(|client| client.id).collect::<Vec<_>>(),
                [id],
                "{wanted:?}"
            );
        }
        assert!(every_one[2].line(clock::now()).contains(" flags=N capa=r db=0 "));
    }

    #[test]
    fn a_line_has_the_fields_of_redis_in_their_order() {
        let clients = registry().matching(&Filter::default());
        let client = &clients[0];
        client.set_names(|names| names.name = "worker".into());
        client.set_no_evict(true);
        let now = clock::now();
        let (proto, last) = (Proto::Resp3, CommandId::ClientList);
        let mut activity = Activity { db: 3, proto, last, queued: Some((4, 99)), watched: 2 };
        client.note(now, activity);
        client.note_output(now, 77);
        client.note_subscriptions(Subject::Channel, 5);
        let line = client.line(now);
        assert!(
            line.starts_with("id=1 addr=127.0.0.1:1001 laddr=127.0.0.1:6379 fd=9 name=worker ")
        );
        for part in [
            " db=3 ",
            " flags=Pxe ",
            " sub=5 psub=0 ssub=0 ",
            " omem=77 ",
            " cmd=client|list ",
            " resp=3 ",
            " multi=4 watch=2 ",
            " multi-mem=99 ",
        ] {
            assert!(line.contains(part), "{part} in {line}");
        }
        let fields: Vec<&str> =
            line.split(' ').filter_map(|field| field.split('=').next()).collect();
        assert_eq!(
            fields.join(" "),
            "id addr laddr fd name age idle flags db sub psub ssub multi watch \
            qbuf qbuf-free argv-mem multi-mem rbs rbp obl oll omem tot-mem events cmd user redir \
            resp lib-name lib-ver io-thread"
        );
        activity.queued = None;
        client.note(now, activity);
        assert!(client.line(now).contains(" flags=Pe ") && client.line(now).contains(" multi=-1 "));
    }

    #[test]
    fn a_killed_client_knows() {
        let clients = registry().matching(&Filter::default());
        assert!(!clients[0].is_killed());
        clients[0].kill();
        assert!(clients[0].is_killed());
    }
}
