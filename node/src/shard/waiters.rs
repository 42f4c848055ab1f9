//! Clients that wait for keys, first come first served.
//!
//! What a client waits for is an operation that finds something; what has it tried is a change of a key.
//! The operation is tried at once, in its turn in the log. If it finds nothing the client stands in line
//! from that place in the log on; a leader that finds nothing on trial spares the entry. Behind a write
//! that may bring something the operations of those who stand first are put into the same entry
//! ([`Waiters::feed`]): the write and the hand-over are agreed on together, and nobody comes in between.
//! What no row of the command table foretells shows when the entry has been applied
//! ([`Waiters::note_changed`]); then the next entry begins with what is tried for it
//! ([`Waiters::follow_up`]).
//!
//! Only the shard's leader has clients in line, its own and those of all other nodes. In a cluster the log
//! names for whom an operation is tried, and every replica keeps what it finds until the client's node has it
//! ([`deliveries`]). So it is never in doubt who got what, whichever node dies, and a client's node needs no
//! replica of the shard.
//!
//! Who waits for entries of streams takes none away: an entry is for all who read, and for the first of
//! each group. What `$` means to a client is settled where the log has its operation tried for the first
//! time: its node is told, and a client that lines up anew misses nothing.
//!
//! Lock order: engine, a submission's batch, the line, a waiter.

pub mod gifts;
pub mod hand_over;
pub mod queues;
mod rations;
pub mod undelivered;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::{At, Engine, KeyId, Watches};
use cairn_protocol::cluster::deliveries::{Found, LineId, Received};
use cairn_protocol::command::CommandId;
use cairn_protocol::command::blocking::{awaited, least_len, reads_streams};
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::{KeyFlags, Spec, ValueType};
use cairn_protocol::database;
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_protocol::number::parse_u64;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::{Db, Type};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use self::gifts::{Gift, Written, add_gifts};
use self::hand_over::{Address, Addressee, HandOver, Keys, serves};
use self::queues::{Number, Queues};
use self::rations::{Rations, TENANT_AT_ONCE};
use super::batch::{Batch, Outcome, Submission};
use crate::raft::runtime::Instant;
use crate::shard::waiters::undelivered::Deliveries;

/// Above the number of a client's connection, and of a wait, stands which of its node's lives it belongs
/// to.
pub const LIFE_SHIFT: u32 = 32;

/// Clients for which something is tried at once though nobody knows how much there is.
const AT_ONCE: usize = 64;

/// All who wait for keys of one shard.
#[derive(Debug)]
pub struct Waiters {
    /// How many there are, those included for whom it is tried for the first time: everybody else looks
    /// here and no further.
    count: AtomicUsize,
    /// Keys have changed, and hold something for somebody.
    has_news: AtomicBool,
    /// This node.
    pub node: NodeId,
    /// Several nodes share the log, which therefore says for whom something is tried.
    is_shared: AtomicBool,
    /// The last entry that has been applied here: this node's clients know what it has found for them.
    told: AtomicU64,
    /// Told of changed keys.
    watches: Arc<Watches>,
    line: Mutex<Line>,
    deliveries: Mutex<Deliveries>,
    /// The entry that is being applied has found something for somebody, which cannot be told yet.
    has_found: AtomicBool,
    /// Rings for nodes that ask what was found: when there is more, and when another leads.
    news: Notify,
}

#[derive(Debug, Default)]
struct Line {
    /// The term of the last entry that has been applied.
    term: Term,
    /// The last number that was given.
    last: Number,
    queues: Queues,
    waiters: BTreeMap<Number, Arc<Waiter>>,
    /// The same by who they are, and those for whom it is tried for the first time.
    clients: BTreeMap<Addressee, Arc<Waiter>>,
    /// Those who read streams, by key.
    readers: BTreeSet<(KeyId, Number)>,
    /// Keys that hold something for somebody.
    news: Vec<KeyId>,
    /// Nodes whose clients stand in line here.
    nodes: BTreeMap<NodeId, Node>,
    /// The last list of such clients that was begun.
    lists: u64,
    /// Waits that ended here before they were heard of, in that order: a request may be late.
    ended: VecDeque<Addressee>,
    /// Tasks to wake when the engine's lock is not held any more.
    woken: Vec<Waker>,
    rations: Rations,
}

/// Another node, some of whose clients stand in line here.
#[derive(Debug)]
struct Node {
    life: u64,
    list: u64,
    heard: Instant,
}

/// So many waits that ended before they were heard of are remembered.
const ENDED_MAX: usize = 10_000;

/// Somebody who waits.
#[derive(Debug)]
pub struct Waiter {
    who: Addressee,
    tenant: Option<u64>,
    /// What is tried, for all its keys.
    op: Vec<u8>,
    /// The same with ids in the place of each `$`, once the log has tried it.
    settled_op: OnceLock<Vec<u8>>,
    proto: Proto,
    /// Its node is of a build that reads from its own replica what was found.
    reads_log: bool,
    /// When it finds something that others were delivered, as far as that is known; 0 where it is to be asked.
    claim_ms: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Its place in line.
    number: Option<Number>,
    /// Of which term that line is.
    term: Term,
    /// It is on its way through the log that something is tried.
    is_tried: bool,
    /// It wants to wait no longer.
    leaves: bool,
    end: Option<WaitEnd>,
    waker: Option<Waker>,
}

/// How a wait ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitEnd {
    /// Something was found for it.
    Found(Found),
    /// It wanted to wait no longer, and nothing had come.
    Left,
    /// This node does not lead any more, and had nothing agreed on for it.
    Dismissed,
    /// The same, but something is on its way through the log that may have found something for it: who leads
    /// next knows.
    Doubted,
    /// The shard has stopped, for this reason.
    Failed(String),
}

impl Waiter {
    /// Who it is.
    pub fn who(&self) -> Addressee {
        self.who
    }

    /// What is tried for it, encoded.
    pub fn op(&self) -> &[u8] {
        self.settled_op.get().unwrap_or(&self.op)
    }

    /// Its operation has been tried and has found nothing: from here on `$` means what it does now.
    pub fn settle_ids(&self, engine: &Engine, now_ms: u64) {
        if let Some(op) = engine.with_last_ids(&self.tried(), now_ms) {
            // The first time counts.
            let _ = self.settled_op.set(op);
        }
    }

    /// What it speaks.
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// The same with ids in the place of each `$`, if it had any.
    pub fn settled_op(&self) -> Option<&Vec<u8>> {
        self.settled_op.get()
    }

    /// Of which term the line is in which it stands.
    pub fn term(&self) -> Term {
        self.state.lock().term
    }

    /// Whether its wait is over.
    pub fn has_ended(&self) -> bool {
        self.state.lock().end.is_some()
    }

    /// Waits for the end.
    pub async fn end(&self) -> WaitEnd {
        std::future::poll_fn(|cx| self.poll_end(cx)).await
    }

    /// The same, or until its client `leaves`: None then. Who changes that has this polled.
    pub async fn end_or_leave(&self, leaves: &AtomicBool) -> Option<WaitEnd> {
        std::future::poll_fn(|cx| match self.poll_end(cx) {
            Poll::Pending if leaves.load(Ordering::Relaxed) => Poll::Ready(None),
            polled => polled.map(Some),
        })
        .await
    }

    fn poll_end(&self, cx: &mut Context<'_>) -> Poll<WaitEnd> {
        let mut state = self.state.lock();
        if let Some(end) = state.end.take() {
            return Poll::Ready(end);
        }
        match &mut state.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// The end, if there is one.
    pub fn take_end(&self) -> Option<WaitEnd> {
        self.state.lock().end.take()
    }

    /// Whether it claims what others were delivered, and finds some.
    fn has_due_claim(&self, engine: &Engine, now_ms: u64) -> bool {
        let mut claim_ms = self.claim_ms.load(Ordering::Relaxed);
        if claim_ms == 0 {
            let tried = self.tried();
            let is_grouped = tried.command == CommandId::XReadGroup;
            let next = is_grouped.then(|| engine.next_claim_ms(&tried, now_ms)).flatten();
            claim_ms = next.unwrap_or(u64::MAX);
            self.claim_ms.store(claim_ms, Ordering::Relaxed);
        }
        claim_ms <= now_ms
    }

    /// The same operation as [`Waiter::op`], decoded.
    pub(crate) fn tried(&self) -> OpRef<'_> {
        OpRef::decode(self.op()).expect("whoever made the waiter encoded it")
    }

    /// The keys that it waits for, each with the argument that names it.
    fn places(&self, engine: &Engine) -> Vec<(KeyId, usize)> {
        let op = self.tried();
        let place = |at: usize| ((Db(op.db), engine.hash(&op.argv()[at]).hash), at);
        awaited(&op).map(place).collect()
    }
}

impl Line {
    /// Has a client stand behind all others.
    fn place(&mut self, waiter: &Arc<Waiter>, state: &mut State, engine: &Engine) {
        self.last += 1;
        (state.number, state.term) = (Some(self.last), self.term);
        let places: Vec<KeyId> =
            waiter.places(engine).into_iter().map(|(place, _)| place).collect();
        if reads_streams(waiter.tried().command) {
            self.readers.extend(places.iter().map(|place| (*place, self.last)));
        }
        self.queues.add(self.last, places);
        for place in self.queues.places(self.last) {
            engine.watches().await_key(*place);
        }
        self.waiters.insert(self.last, Arc::clone(waiter));
    }

    fn take_out(&mut self, state: &mut State, watches: &Watches) {
        let Some(number) = state.number.take() else { return };
        self.waiters.remove(&number);
        for place in self.queues.remove(number) {
            self.readers.remove(&(place, number));
            watches.release_key(place);
        }
    }

    /// Calls the first who waits for a key and for what has come to it. `groups` are those for which
    /// somebody was called already, by key.
    fn call(&mut self, gift: &Gift, groups: &mut Groups) -> Option<Arc<Waiter>> {
        let Line { queues, waiters, .. } = self;
        let may_be = |waiter: &Arc<Waiter>| {
            let tried = waiter.tried();
            let group = group_of(&tried).map(|group| (gift.place, group.to_vec()));
            gift.may_serve(&tried) && group.is_none_or(|group| !groups.contains(&group))
        };
        let number = queues.call(gift.place, |number| waiters.get(&number).is_some_and(may_be))?;
        let waiter = Arc::clone(waiters.get(&number)?);
        groups.extend(group_of(&waiter.tried()).map(|group| (gift.place, group.to_vec())));
        waiter.state.lock().is_tried = true;
        Some(waiter)
    }

    /// What a key holds for those who wait for it; None if that is nothing.
    fn found(&self, engine: &Engine, place: KeyId, now_ms: u64) -> Option<Gift> {
        let waiting = self.queues.waiting(place).filter_map(|number| self.waiters.get(&number));
        let mut held = None;
        for waiter in waiting {
            let tried = waiter.tried();
            if engine.lacks(tried.command.spec(), place.0, tried.argv()) {
                // Another shard has its keys by now: it is told so, and waits there.
                return Some(Gift::new(place, AT_ONCE, ValueType::Any));
            }
            if reads_streams(tried.command) {
                // Of those who read for a group also one that is gone.
                if engine.finds_entries(&tried, now_ms) {
                    return Some(Gift::new(place, AT_ONCE, ValueType::Stream));
                }
                continue;
            }
            let (_, at) = waiter.places(engine).into_iter().find(|(other, _)| *other == place)?;
            let name = &tried.argv()[at];
            let (ty, len) = match held {
                Some(held) => held,
                None => {
                    let Some(ty) = engine.holds(place.0, name, now_ms) else {
                        return self.found_by_readers(engine, place, now_ms);
                    };
                    *held.insert((ty, length(engine, place.0, name, ty, now_ms)))
                }
            };
            if serves(ty, tried.command.spec()) && len >= least_len(&tried) {
                let count = len.min(AT_ONCE as u64) as usize;
                let from = tried.command.spec().value_type;
                return Some(Gift { place, count, from, len: Some(len) });
            }
        }
        None
    }

    /// What a key that is not there is to those who read it: whoever does so for a group is told. Many may wait
    /// for something else there, and are not asked.
    fn found_by_readers(&self, engine: &Engine, place: KeyId, now_ms: u64) -> Option<Gift> {
        let readers = self.readers.range((place, Number::MIN)..=(place, Number::MAX));
        let mut readers = readers.filter_map(|(_, number)| self.waiters.get(number));
        let is_news = readers.any(|waiter| engine.finds_entries(&waiter.tried(), now_ms));
        is_news.then_some(Gift::new(place, AT_ONCE, ValueType::Stream))
    }

    /// Has what `gifts` may bring tried for those who stand first, behind `behind` steps of a batch; what
    /// that brings to other keys comes next.
    fn give(
        &mut self,
        line: &Arc<Waiters>,
        engine: &Engine,
        mut gifts: Vec<Gift>,
        written: &mut Written,
        behind: usize,
    ) -> Vec<HandOver> {
        let (mut given, mut at, mut groups) = (Vec::new(), 0, Groups::new());
        let tries_all = engine.store().has_fourth_engine();
        let mut of_tenants = BTreeMap::<u64, usize>::new();
        while let Some(gift) = gifts.get(at).copied() {
            let tenant = database::tenant(gift.place.0.0);
            if let Some(tenant) = tenant
                && (self.rations.puts_off(tenant, gift.place)
                    || of_tenants.get(&tenant) == Some(&TENANT_AT_ONCE))
            {
                line.watches.look_again(gift.place);
                at += 1;
                continue;
            }
            let called = if gift.count > 0 { self.call(&gift, &mut groups) } else { None };
            let Some(waiter) = called else {
                at += 1;
                continue;
            };
            if let Some(tenant) = tenant {
                *of_tenants.entry(tenant).or_default() += 1;
            }
            let places = waiter.places(engine);
            let called_for = places.iter().position(|(place, _)| *place == gift.place);
            let (keys, taken) = match called_for {
                Some(key) if !tries_all => (Keys::One(places[key].1), None),
                key => (Keys::All, taken_instead(&waiter, &places[..key.unwrap_or(0)], &gifts)),
            };
            gifts[taken.unwrap_or(at)].count -= 1;
            let next = HandOver::new(line, waiter, behind, keys);
            let mut more = Vec::new();
            let mut add = |op| add_gifts(engine, &self.queues, &op, written, &mut more);
            next.operations().for_each(&mut add);
            gifts.append(&mut more);
            given.push(next);
        }
        given
    }
}

/// Which of `gifts` a client takes from, if it is for one of the keys that the client names before the key that it
/// was called for. That key keeps its element for the next in line then. A reader of streams gets the entries of all.
fn taken_instead(waiter: &Waiter, before: &[(KeyId, usize)], gifts: &[Gift]) -> Option<usize> {
    let tried = waiter.tried();
    let serves = |gift: &Gift| gift.count > 0 && gift.may_serve(&tried);
    let mut before = before.iter().filter(|_| !reads_streams(tried.command));
    before.find_map(|(place, _)| gifts.iter().position(|gift| gift.place == *place && serves(gift)))
}

/// Groups of streams, by the stream's key and the group's name.
type Groups = BTreeSet<(KeyId, Vec<u8>)>;

/// The group that an operation reads for.
fn group_of<'a>(op: &OpRef<'a>) -> Option<&'a [u8]> {
    // XREADGROUP GROUP group consumer: options may stand before that.
    let argv = op.argv();
    let is_group = |at: &usize| argv[*at].eq_ignore_ascii_case(b"GROUP");
    let at = (1..argv.len()).find(is_group).filter(|_| op.command == CommandId::XReadGroup)?;
    argv.get(at + 1)
}

/// How many elements or members a key has. A key that cannot be counted has enough for any client.
fn length(engine: &Engine, db: Db, name: &[u8], ty: Type, now_ms: u64) -> u64 {
    let spec = match ty {
        Type::List => CommandId::LLen.spec(),
        Type::ZSet => CommandId::ZCard.spec(),
        _ => return u64::MAX,
    };
    let (argv, mut reply) = ([spec.name.as_bytes(), name], Vec::new());
    let (at, mut w) = (At { now_ms, seed: 0 }, Writer::new(&mut reply, Proto::Resp2));
    let read = engine.read(spec, db, Argv::from(&argv), &at, &mut w);
    let text = reply.strip_prefix(b":").and_then(|text| text.strip_suffix(b"\r\n"));
    text.filter(|_| read.is_ok()).and_then(parse_u64).unwrap_or(u64::MAX)
}

impl Waiters {
    /// Nobody yet. `watches` are those of the shard's engine, which has applied this entry of this `term`.
    pub fn new(node: NodeId, watches: Arc<Watches>, (term, applied): (Term, LogIndex)) -> Waiters {
        Waiters {
            count: AtomicUsize::new(0),
            has_news: AtomicBool::new(false),
            node,
            is_shared: AtomicBool::new(false),
            told: AtomicU64::new(applied.0),
            watches,
            line: Mutex::new(Line { term, ..Line::default() }),
            deliveries: Mutex::new(Deliveries::behind(applied)),
            has_found: AtomicBool::new(false),
            news: Notify::new(),
        }
    }

    /// Several nodes share the log.
    pub fn share(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
    }

    /// Whether several nodes share the log.
    pub fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
    }

    /// Whether nobody waits.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// How many keys are waited for in this line, and how many of them by clients that read for groups.
    pub fn keys(&self) -> [usize; 2] {
        let line = self.line.lock();
        let reads_for_group = |place: KeyId| {
            let mut waiting =
                line.queues.waiting(place).filter_map(|number| line.waiters.get(&number));
            waiting.any(|waiter| waiter.tried().command == CommandId::XReadGroup)
        };
        let grouped = line.queues.keys().filter(|place| reads_for_group(*place));
        [line.queues.keys().count(), grouped.count()]
    }

    /// Whether an operation that may wait finds something at once: it is there, and nobody stands in line for it.
    /// Another may take it before.
    pub fn finds_at_once(&self, engine: &Engine, op: &OpRef<'_>, now_ms: u64) -> bool {
        let (db, argv) = (Db(op.db), op.argv());
        let is_there = match reads_streams(op.command) {
            true => engine.finds_entries(op, now_ms),
            false => awaited(op).any(|at| engine.holds(db, &argv[at], now_ms).is_some()),
        };
        if !is_there || self.is_idle() {
            return is_there;
        }
        let line = self.line.lock();
        !awaited(op).any(|at| line.queues.is_awaited((db, engine.hash(&argv[at]).hash)))
    }

    /// Whether something is to be tried that nobody has submitted.
    #[inline]
    pub fn has_news(&self) -> bool {
        self.has_news.load(Ordering::Relaxed)
    }

    /// Somebody comes, for whom the encoded operation `op` is to be tried; until [`Waiters::forget`].
    pub fn add(&self, who: Addressee, op: Vec<u8>, proto: Proto) -> Arc<Waiter> {
        self.add_as(who, op, proto, false)
    }

    /// The same, where its node may be of a build that `reads_log`.
    pub fn add_as(
        &self,
        who: Addressee,
        op: Vec<u8>,
        proto: Proto,
        reads_log: bool,
    ) -> Arc<Waiter> {
        let (settled_op, state) = (OnceLock::new(), Mutex::default());
        let claim_ms = AtomicU64::new(0);
        let tenant = OpRef::decode(&op).ok().and_then(|op| database::tenant(op.db));
        let waiter =
            Arc::new(Waiter { who, tenant, op, settled_op, proto, reads_log, claim_ms, state });
        self.line.lock().clients.insert(who, Arc::clone(&waiter));
        self.count.fetch_add(1, Ordering::Relaxed);
        waiter
    }

    /// Somebody is gone. Should something be tried for it still, it does not stand in line afterwards.
    pub fn forget(&self, waiter: &Arc<Waiter>) {
        let mut line = self.line.lock();
        let mut state = waiter.state.lock();
        state.leaves = true;
        line.take_out(&mut state, &self.watches);
        drop(state);
        self.cross_out(&mut line, waiter);
    }

    fn cross_out(&self, line: &mut Line, waiter: &Arc<Waiter>) {
        if line.clients.get(&waiter.who).is_some_and(|known| Arc::ptr_eq(known, waiter)) {
            line.clients.remove(&waiter.who);
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// A submission that has a client's operation tried for the first time. Should it find nothing, the
    /// client stands in line when it has been applied.
    pub fn first(self: &Arc<Self>, waiter: &Arc<Waiter>) -> Arc<Submission> {
        {
            let mut state = waiter.state.lock();
            (state.is_tried, state.end) = (true, None);
        }
        let submission = Submission::new();
        let first = HandOver::new(self, Arc::clone(waiter), 0, Keys::AllAtFirst);
        submission.batch().set_hand_overs(vec![first]);
        submission
    }

    /// Puts what is to be tried for those who wait behind the writes of a batch that may bring them
    /// something. `is_up_to_date`: nothing else is executed between what `engine` holds and the batch.
    pub fn feed(self: &Arc<Self>, engine: &Engine, batch: &mut Batch, is_up_to_date: bool) {
        let (mut line, mut given) = (self.line.lock(), Vec::new());
        if line.waiters.is_empty() || batch.has_hand_overs() {
            return;
        }
        let mut written = if is_up_to_date { Written::nothing() } else { Written::anything() };
        for (behind, op) in batch.steps_that_write() {
            let mut gifts = Vec::new();
            add_gifts(engine, &line.queues, &op, &mut written, &mut gifts);
            given.append(&mut line.give(self, engine, gifts, &mut written, behind));
        }
        batch.set_hand_overs(given);
    }

    /// Whether a write may bring something to somebody who waits. What its client sends next comes behind all
    /// that follows from that, and so not in the same batch.
    pub fn may_be_served_by(
        &self,
        engine: &Engine,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> bool {
        let names_databases =
            matches!(spec.id, CommandId::SwapDb | CommandId::Move | CommandId::Copy);
        let line = self.line.lock();
        let is_awaited = |(at, flags): (usize, KeyFlags)| {
            !flags.contains(KeyFlags::RO)
                && line.queues.waiting((Db(db), engine.hash(&argv[at]).hash)).next().is_some()
        };
        !line.waiters.is_empty() && (names_databases || keys_and_flags(spec, argv).any(is_awaited))
    }

    /// Takes note of the keys that an entry has changed, now that it has been applied.
    pub fn note_changed(&self, engine: &Engine, now_ms: u64) {
        let changed = self.watches.take_changed();
        if changed.is_empty() {
            return;
        }
        let mut line = self.line.lock();
        for place in changed {
            self.note_one(&mut line, engine, place, now_ms);
        }
    }

    /// Takes note of a key that may hold something for those who wait for it.
    fn note_one(&self, line: &mut Line, engine: &Engine, place: KeyId, now_ms: u64) {
        for waiter in line.queues.waiting(place).filter_map(|number| line.waiters.get(&number)) {
            waiter.claim_ms.store(0, Ordering::Relaxed);
        }
        if !line.news.contains(&place) && line.found(engine, place, now_ms).is_some() {
            line.news.push(place);
            self.has_news.store(true, Ordering::Relaxed);
        }
    }

    /// Looks for those who may have by now what others were delivered and have not acknowledged: time alone brings it
    /// to them. True when something is to be tried.
    pub fn note_due(&self, engine: &Engine, now_ms: u64) -> bool {
        if self.is_idle() {
            return false;
        }
        let mut line = self.line.lock();
        let due = line.waiters.values().filter(|waiter| waiter.has_due_claim(engine, now_ms));
        let places: Vec<KeyId> =
            due.flat_map(|waiter| waiter.places(engine)).map(|(place, _)| place).collect();
        for place in places.into_iter().chain(line.rations.refill(now_ms)) {
            self.note_one(&mut line, engine, place, now_ms);
        }
        !line.news.is_empty()
    }

    /// What is to be tried because of keys that have changed otherwise than was foreseen.
    pub fn follow_up(self: &Arc<Self>, engine: &Engine, now_ms: u64) -> Option<Arc<Submission>> {
        let mut line = self.line.lock();
        self.has_news.store(false, Ordering::Relaxed);
        let news = std::mem::take(&mut line.news);
        let gifts = news.iter().filter_map(|place| line.found(engine, *place, now_ms)).collect();
        let given = line.give(self, engine, gifts, &mut Written::anything(), 0);
        (!given.is_empty()).then(|| {
            let submission = Submission::new();
            submission.batch().set_hand_overs(given);
            submission
        })
    }

    /// Takes note of what was found for a client. Within the apply of an entry, whose end wakes it
    /// ([`Waiters::wake`]).
    pub fn settle(&self, engine: &Engine, tried: &HandOver, found: Option<Found>) {
        let waiter = &tried.waiter;
        let mut line = self.line.lock();
        let mut state = waiter.state.lock();
        state.is_tried = false;
        let end = match found {
            Some(found) => {
                if let (Some(tenant), Found::Reply(reply)) = (waiter.tenant, &found) {
                    line.rations.count(tenant, reply.len());
                }
                self.keep(waiter, &found);
                WaitEnd::Found(found)
            }
            None if state.leaves => WaitEnd::Left,
            None => {
                let Some(number) = state.number else {
                    waiter.settle_ids(engine, 0);
                    if let Some(op) = waiter.settled_op() {
                        self.keep(waiter, &Found::Ids(Bytes::copy_from_slice(op)));
                    }
                    return line.place(waiter, &mut state, engine);
                };
                line.queues.recall(number);
                // While it was called for one key something may have come to another.
                for place in line.queues.places(number).to_vec() {
                    self.note_one(&mut line, engine, place, 0);
                }
                return;
            }
        };
        let is_error = match &end {
            WaitEnd::Found(Found::Reply(reply)) => reply.starts_with(b"-"),
            end => matches!(end, WaitEnd::Found(Found::Elsewhere)),
        };
        let number = state.number.filter(|_| is_error);
        let places = number.map_or(Vec::new(), |number| line.queues.places(number).to_vec());
        // The client may have taken from another key than the one that it was called for, which then has not changed.
        if let Some(place) = state.number.and_then(|number| line.queues.called_for(number)) {
            self.watches.look_again(place);
        }
        self.finish(&mut line, waiter, &mut state, end);
        drop(state);
        // A client that is answered an error has taken nothing: the next one has its turn.
        for place in places {
            self.note_one(&mut line, engine, place, 0);
        }
    }

    /// Queues a client whose first attempt has found nothing on trial in `term`, with nothing in flight. False if the
    /// attempt has to be logged.
    ///
    /// No replica keeps what `$` meant. A node that misses the answer has been told no id, and begins its wait anew.
    fn enqueue_unlogged(&self, engine: &Engine, waiter: &Arc<Waiter>, term: Term) -> bool {
        let mut line = self.line.lock();
        let mut state = waiter.state.lock();
        if line.term != term || waiter.reads_log || state.leaves {
            return false;
        }
        state.is_tried = false;
        waiter.settle_ids(engine, 0);
        line.place(waiter, &mut state, engine);
        true
    }

    /// What was to be tried for a client is not applied here.
    pub fn release(&self, tried: &HandOver, outcome: Outcome) {
        let waiter = &tried.waiter;
        let mut line = self.line.lock();
        let mut state = waiter.state.lock();
        if !std::mem::take(&mut state.is_tried) {
            // It was applied before something else of its entry could not be.
            return;
        }
        let end = match (outcome, state.number) {
            (Outcome::Unknown, _) => WaitEnd::Doubted,
            (Outcome::NotLeader, Some(number)) if !state.leaves => {
                return line.queues.recall(number);
            }
            (Outcome::NotLeader, Some(_)) => WaitEnd::Left,
            _ => WaitEnd::Dismissed,
        };
        self.finish(&mut line, waiter, &mut state, end);
        drop((state, line));
        self.wake();
    }

    /// The shard has stopped, and what was to be tried for a client may have been or not.
    pub fn fail(&self, tried: &HandOver, why: &str) {
        let mut line = self.line.lock();
        let mut state = tried.waiter.state.lock();
        if !std::mem::take(&mut state.is_tried) {
            return;
        }
        self.finish(&mut line, &tried.waiter, &mut state, WaitEnd::Failed(why.to_owned()));
        drop((state, line));
        self.wake();
    }

    /// Ends somebody's wait. Another node's client hears of it there.
    fn finish(&self, line: &mut Line, waiter: &Arc<Waiter>, state: &mut State, end: WaitEnd) {
        line.take_out(state, &self.watches);
        state.end = Some(end);
        line.woken.extend(state.waker.take());
        if waiter.who.node != self.node {
            self.cross_out(line, waiter);
        }
    }

    /// Wakes those whose waits have ended.
    pub fn wake(&self) {
        let woken = std::mem::take(&mut self.line.lock().woken);
        woken.into_iter().for_each(Waker::wake);
    }

    /// Somebody wants to wait no longer. Its wait ends at once, unless something is being tried for it.
    pub fn leave(&self, waiter: &Arc<Waiter>) {
        let mut line = self.line.lock();
        let mut state = waiter.state.lock();
        state.leaves = true;
        if state.end.is_none() && !state.is_tried && state.number.is_some() {
            self.finish(&mut line, waiter, &mut state, WaitEnd::Left);
        }
        let waker = state.waker.take();
        drop((state, line));
        self.wake();
        waker.into_iter().for_each(Waker::wake);
    }

    /// The first entry of a new term has been applied, and with it all that was agreed on before: another leads,
    /// or the same anew, and those who stand in line are not served any more.
    pub fn begin_term(&self, term: Term) {
        let mut line = self.line.lock();
        line.term = term;
        self.dismiss_all(line, &WaitEnd::Dismissed);
        self.news.notify_waiters();
    }

    /// The shard has stopped here.
    pub fn dismiss(&self, why: &WaitEnd) {
        self.dismiss_all(self.line.lock(), why);
    }

    fn dismiss_all(&self, mut line: MutexGuard<'_, Line>, why: &WaitEnd) {
        for waiter in line.clients.values().cloned().collect::<Vec<_>>() {
            let mut state = waiter.state.lock();
            if state.number.is_some() && !state.is_tried && state.end.is_none() {
                self.finish(&mut line, &waiter, &mut state, why.clone());
            }
        }
        drop(line);
        self.wake();
    }

    /// The client of that name.
    pub fn client(&self, who: Addressee) -> Option<Arc<Waiter>> {
        self.line.lock().clients.get(&who).cloned()
    }

    /// Takes note that a wait ends, which has yet to be heard of here if at all.
    pub fn end_unheard(&self, who: Addressee) {
        let ended = &mut self.line.lock().ended;
        if ended.len() == ENDED_MAX {
            ended.pop_front();
        }
        ended.push_back(who);
    }

    /// Whether a wait has ended before it was heard of.
    pub fn has_ended_unheard(&self, who: Addressee) -> bool {
        self.line.lock().ended.contains(&who)
    }

    /// Has what was found for a client kept for its node, and by this node for nobody of its own.
    fn keep(&self, waiter: &Waiter, found: &Found) {
        if self.is_shared() && !waiter.reads_log && waiter.who.node != self.node {
            self.deliveries.lock().add(waiter.who, found.clone());
            self.has_found.store(true, Ordering::Relaxed);
        }
    }

    /// The same of what an operation has found that another leader had tried for a client.
    pub fn keep_foreign(
        &self,
        engine: &Engine,
        op: &OpRef<'_>,
        address: &Address,
        found: Option<Found>,
    ) {
        let Address { to, is_first, kept: Some(kept) } = address else { return };
        let mut deliveries = self.deliveries.lock();
        deliveries.note_received(to.node, to.wait, kept.received);
        let ids = || engine.with_last_ids(op, 0).filter(|_| *is_first);
        if let Some(found) = found.or_else(|| ids().map(|op| Found::Ids(op.into()))) {
            deliveries.add(*to, found);
            self.has_found.store(true, Ordering::Relaxed);
        }
    }

    /// Entry `index` has been applied, with all that it has found; whether that is anything for other nodes.
    #[inline]
    pub fn note_applied(&self, index: LogIndex) -> bool {
        self.told.store(index.0, Ordering::Relaxed);
        let has_found = self.has_found.load(Ordering::Relaxed);
        if has_found {
            self.deliveries.lock().file(index);
        }
        has_found
    }

    /// Has nodes that ask be told what was found, now that its entry counts as applied.
    pub fn tell(&self) {
        self.has_found.store(false, Ordering::Release);
        self.news.notify_waiters();
    }

    /// What entries up to this one have found is not known here: another node's pool has taken their place.
    pub fn skip_to(&self, index: LogIndex) {
        *self.deliveries.lock() = Deliveries::behind(index);
    }

    /// What is kept for nodes until they have it.
    pub fn deliveries(&self) -> MutexGuard<'_, Deliveries> {
        self.deliveries.lock()
    }

    /// Ends once there is more to be told than when this was called, or another leads.
    pub fn news(&self) -> Notified<'_> {
        self.news.notified()
    }

    /// What a client's node has received so far, for the other replicas; None where it needs none of them to keep
    /// anything.
    fn received(&self, waiter: &Waiter) -> Option<Received> {
        let received = || match waiter.who.node == self.node {
            true => Received { upto: LogIndex(self.told.load(Ordering::Relaxed)), below: u64::MAX },
            false => self.deliveries.lock().received(waiter.who.node),
        };
        (!waiter.reads_log).then(received)
    }

    /// Another node says at `now` that its clients wait here, one of which is this: the number of the
    /// list in which they stand. Those of an earlier life of that node are gone, and so are those of a node that
    /// was forgotten: None until all can be told that was tried for any of these, and before the first entry of
    /// `term` has been applied.
    pub fn hear_from(&self, node: NodeId, wait: u64, term: Term, now: Instant) -> Option<LineId> {
        let (mut line, life) = (self.line.lock(), wait >> LIFE_SHIFT);
        if line.term != term {
            return None;
        }
        let known = line.nodes.get(&node).filter(|known| known.life == life);
        let list = match known.map(|known| known.list) {
            Some(list) => list,
            None => {
                self.forget_node(&mut line, node);
                let is_tried = line.clients.range(clients_of(node)).next().is_some();
                if is_tried || self.has_found.load(Ordering::Acquire) {
                    return None;
                }
                line.lists += 1;
                line.lists
            }
        };
        line.nodes.insert(node, Node { life, list, heard: now });
        Some(LineId { term, number: list })
    }

    /// What stands for the line of a replica that does not lead: all earlier ones are no more.
    pub fn no_line(&self) -> LineId {
        LineId { term: self.line.lock().term, number: 0 }
    }

    /// Forgets the clients of nodes that have said nothing for so long: they may be gone, and with them
    /// whatever they would be given.
    pub fn forget_silent(&self, now: Instant, silence: Duration) {
        if self.is_idle() {
            return;
        }
        let mut line = self.line.lock();
        let silent = line.nodes.iter().filter(|(_, node)| now - node.heard >= silence);
        for node in silent.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.forget_node(&mut line, node);
        }
    }

    fn forget_node(&self, line: &mut Line, node: NodeId) {
        line.nodes.remove(&node);
        let clients = line.clients.range(clients_of(node));
        for waiter in clients.map(|(_, waiter)| Arc::clone(waiter)).collect::<Vec<_>>() {
            let mut state = waiter.state.lock();
            // Who is being tried for is forgotten when that is known.
            state.leaves = true;
            if !state.is_tried {
                self.finish(line, &waiter, &mut state, WaitEnd::Left);
            }
        }
    }
}

/// The names of all clients of a node.
fn clients_of(node: NodeId) -> RangeInclusive<Addressee> {
    Addressee { node, wait: 0 }..=Addressee { node, wait: u64::MAX }
}
