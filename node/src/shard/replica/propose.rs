//! From what is submitted to an entry that is proposed: queueing, driving, taking what an entry
//! holds, giving it time and seed.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_engine::{
    ENGINE_VERSION, ENGINE_VERSION_USUAL, Engine, Eviction, FOURTH_ENGINE, LONG_OPERATIONS, Staged,
    encode_clock, encode_fill_limit, encode_upgrade,
};
use cairn_protocol::cluster::envelope::{ENGINE_2, ENGINE_3, ENGINE_4};
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::{ENTRY_HEADER_BYTES, EntryHeader, encode_entry_header};
use cairn_store::Spare;

use super::admission::{Admission, Doubt};
use super::long_entry::{self, LongEntry};
use super::rehearse::refuse;
use crate::ops::entropy::Seeds;
use crate::raft::runtime::Instant;
use crate::shard::batch::{Guard, Outcome, Submission};
use crate::shard::eviction;
use crate::shard::eviction::{Foreseen, Reserve, Wanted};
use crate::shard::replica::Replica;
use crate::shard::room;
use crate::shard::room::Patience;

/// Bytes of operations after which an entry takes no further submission.
pub(super) const ENTRY_BYTES: usize = 1 << 20;
/// Operations after which it takes none, so that an epoch ends about when it should.
pub(super) const ENTRY_OPS: u32 = 1024;

/// By how much the shard's clock may be ahead of what the members' clocks say: by less it waits for
/// them. Two leaders' may differ by that ([`crate::raft::clock_sync`]).
const AHEAD_MS: u64 = 2000;
/// For so long a member that has not said yet what it knows is waited for before the clock is set back.
pub(crate) const UNHEARD: Duration = Duration::from_secs(60);

/// How often it is asked whether every member has the newest engine, until all do.
pub(crate) const ASKED: Duration = Duration::from_millis(100);
/// For so long a switch that was proposed is waited for before it is proposed again.
const SWITCHED_WITHIN: Duration = Duration::from_secs(1);

/// Whether a shard's clock is to be set back.
fn is_far_ahead(clock_ms: u64, wall_ms: u64) -> bool {
    clock_ms > wall_ms.saturating_add(AHEAD_MS)
}

/// What operations of so many encoded bytes may add to the content, by and large.
pub(super) fn content_bytes(bytes: usize, ops: u32) -> u64 {
    2 * (bytes as u64 + u64::from(ops) * room::SHORT_BYTES)
}

/// An entry that was proposed here and is not applied yet.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) now_ms: u64,
    /// The engine that it needs.
    pub(super) engine_version: u16,
    /// What its operations draw from; no other entry of this node's has it.
    pub(super) seed: u64,
    /// Those whose operations it holds, in order.
    pub(super) submissions: Vec<Arc<Submission>>,
    pub(super) foreseen: Foreseen,
    /// Some of its operations may, or they are many.
    pub(super) may_take_long: bool,
    /// Where the operations of its last submission lie staged, if they do.
    pub(super) staged: Option<Staged>,
    /// Keys are evicted for what it adds, so the shard's limit refuses nothing of it.
    pub(super) evicts_behind: bool,
}

impl InFlight {
    /// One of these submissions, of which nothing else is known.
    pub(super) fn new(now_ms: u64, seed: u64, submissions: Vec<Arc<Submission>>) -> InFlight {
        let needed = submissions.iter().map(|submission| submission.batch().engine_version());
        let engine_version = needed.fold(ENGINE_VERSION_USUAL, u16::max);
        let foreseen = Foreseen::default();
        let (may_take_long, staged, evicts_behind) = (false, None, false);
        InFlight {
            now_ms,
            engine_version,
            seed,
            submissions,
            foreseen,
            may_take_long,
            staged,
            evicts_behind,
        }
    }

    /// Its header, with `count` operations.
    pub(super) fn header(&self, count: u32) -> EntryHeader {
        let InFlight { now_ms, engine_version, seed, evicts_behind, .. } = *self;
        EntryHeader { engine_version, count, now_ms, seed, evicts_behind, room_kib: 0 }
    }
}

/// What the holder of the driver's lock works with.
#[derive(Debug)]
pub(super) struct Driver {
    /// The time of the entry that is made, or was last.
    pub(super) now_ms: u64,
    /// Since when the shard's clock is ahead, while some member may not know how to set it back.
    pub(super) ahead_since: Option<Instant>,
    /// From when on to ask (again) whether all members have the newest engine; None after the switch to it.
    pub(super) upgrade_due: Option<Instant>,
    pub(super) seeds: Seeds,
    /// What was taken from the queue and has no entry yet.
    pub(super) taken: VecDeque<Arc<Submission>>,
    /// With what finds no room in the pool.
    pub(super) patience: Patience,
    /// What is left free for the next snapshot under an evicting policy.
    pub(super) reserve: Reserve,
    /// Keys are evicted behind the entry that is made. Its trial goes by the same rule.
    pub(super) evicts_behind: bool,
    /// How often keys were evicted for the script that comes next.
    pub(super) script_evictions: u32,
    /// What is too long for one record, and goes ahead of all others.
    pub(super) long: Option<LongEntry>,
}

/// What is done for the room of an entry, before its writes.
#[derive(Debug, Default)]
struct MadeRoom {
    evicting: Option<Arc<Submission>>,
    foreseen: Foreseen,
    /// More must go before there is room for the writes.
    goes_alone: bool,
}

impl Replica {
    /// Queues a batch; [`Submission::wait`] has it agreed on, applied and answered.
    pub fn submit(&self, submission: &Arc<Submission>) {
        submission.start();
        self.submit_all(std::iter::once(Arc::clone(submission)));
    }

    /// Queues batches that have started.
    pub(crate) fn submit_all(&self, submissions: impl Iterator<Item = Arc<Submission>>) {
        match self.stopped.load(Ordering::Acquire) {
            true => submissions.for_each(|submission| self.refuse(&submission)),
            false => self.queue.lock().extend(submissions),
        }
    }

    /// Proposes and applies what there is, unless another thread is at it.
    pub fn drive(self: &Arc<Self>) {
        self.drive_until(|| false);
    }

    /// The same, but new batches are left to the connections that wait for them. Under load a thread would never be
    /// done otherwise, and its own clients would wait for as long as other threads have writes.
    pub(super) fn drive_briefly(self: &Arc<Self>) {
        self.drive_until(|| !self.executor.has_ready() && self.pass_on());
    }

    /// Has the owners of the queued batches drive next; false if none of them waits.
    fn pass_on(&self) -> bool {
        // All are woken: the thread of one may be busy, and the client of another gone.
        !self.holds_back() && self.queue.lock().iter().filter(|queued| queued.wake()).count() > 0
    }

    /// Drives until nothing is left, or until somebody else `goes_on` after a round.
    fn drive_until(self: &Arc<Self>, goes_on: impl Fn() -> bool) {
        while self.has_work() {
            let Some(mut driver) = self.driver.try_lock() else { return };
            self.executor.within(|| self.propose_queued(&mut driver));
            self.executor.run();
            self.look();
            self.end_change();
            drop(driver);
            if goes_on() {
                return;
            }
        }
    }

    /// The same for who waits for replies. A lone node leaves what openraft does once all are
    /// given (taking note of what was applied) to the next who drives: it then does it for both
    /// entries at once. The replica's own thread does it when nobody else comes.
    pub(crate) fn drive_for_replies(self: &Arc<Self>) {
        if !self.is_alone() {
            return self.drive_briefly();
        }
        let has_unanswered = || !self.in_flight.lock().is_empty() || self.is_running_script();
        while self.has_queued() || self.executor.has_ready() && has_unanswered() {
            let Some(mut driver) = self.driver.try_lock() else { return };
            self.executor.within(|| self.propose_queued(&mut driver));
            self.executor.run_while(has_unanswered);
            drop(driver);
            if self.pass_on() {
                return;
            }
        }
    }

    fn has_work(&self) -> bool {
        self.executor.has_ready() || self.has_queued()
    }

    /// Whether something waits to be proposed, and may be.
    fn has_queued(&self) -> bool {
        let is_long = self.has_long.load(Ordering::SeqCst);
        let has_more = self.waiters.has_news() || self.has_script() || is_long;
        !self.holds_back() && (has_more || !self.queue.lock().is_empty())
    }

    /// Whether nothing may be proposed for now: the pool is to be committed first, or what is on its
    /// way to be applied, or an entry is applied aside, or what earlier leaders left is not all applied
    /// yet, and proposing takes a look at what that changes.
    pub(super) fn holds_back(&self) -> bool {
        let waits = self.pace.is_paused()
            || self.pool_room.is_promised() && (self.is_alone() || self.leads())
            || self.progress.is_aside.load(Ordering::SeqCst)
            || self.failures.is_held()
            || self.is_running_script()
            || self.has_inherited();
        // Once it has stopped nobody ends a wait: what still comes is refused.
        waits && !self.stopped.load(Ordering::Acquire)
    }

    /// Makes entries of all that is queued and gives them to openraft.
    fn propose_queued(self: &Arc<Self>, driver: &mut Driver) {
        if self.holds_back() {
            return;
        }
        if !self.go_on_with_long(driver) {
            return self.give_back(driver);
        }
        if self.has_script() {
            self.propose_script(driver);
            // If it has to wait, it comes first.
            self.give_back(driver);
            if !self.go_on_with_long(driver) {
                return;
            }
        }
        std::mem::swap(&mut driver.taken, &mut *self.queue.lock());
        if self.waiters.has_news() {
            // Before anybody else takes what came for those who wait.
            let now_ms = self.executor.wall_ms();
            let follow_up = self.waiters.follow_up(&self.engine.read(), now_ms);
            follow_up.into_iter().for_each(|first| driver.taken.push_front(first));
        }
        while !driver.taken.is_empty() {
            if self.is_running_script() {
                return self.give_back(driver);
            }
            if self.stopped.load(Ordering::Acquire) {
                driver.taken.drain(..).for_each(|submission| self.refuse(&submission));
                return;
            }
            if let Some(refusal) = self.log.refusal() {
                return self.await_segment(driver, &refusal);
            }
            driver.now_ms = self.next_ms(driver);
            self.upgrade(driver);
            let Some((entry, count)) = self.stamp(driver) else {
                return self.wait_for_room(driver);
            };
            if !entry.submissions.is_empty() {
                self.send(driver, entry, count);
            }
            if !self.go_on_with_long(driver) {
                return self.give_back(driver);
            }
            if self.log.is_short() {
                // How much is left of it shows once this entry is appended.
                return self.give_back(driver);
            }
        }
    }

    /// The time of the next entry: this machine's, but none before that of the entry ahead of it. One
    /// that is far ahead, for a clock was and has been set right, is set back first, by an entry of
    /// its own.
    fn next_ms(self: &Arc<Self>, driver: &mut Driver) -> u64 {
        let wall_ms = self.executor.wall_ms();
        let before_ms = self.in_flight.lock().back().map(|entry| entry.now_ms);
        let before_ms = before_ms.unwrap_or_else(|| self.engine.read().store().clock_ms());
        if !is_far_ahead(before_ms, wall_ms) {
            driver.ahead_since = None;
            return wall_ms.max(before_ms);
        }
        if !self.leads() || !self.may_set_clock(driver) {
            return before_ms;
        }
        tracing::warn!(
            "the clock was {} s ahead and is set back: keys that were given a time to live meanwhile \
             live longer by that",
            (before_ms - wall_ms) / 1000
        );
        driver.ahead_since = None;
        driver.now_ms = wall_ms;
        self.propose_newer(driver, CommandId::InternalClock, |out| encode_clock(out, wall_ms));
        wall_ms
    }

    /// Proposes an operation that builds of engine version 1 do not know, in an entry of its own.
    fn propose_newer(
        self: &Arc<Self>,
        driver: &mut Driver,
        command: CommandId,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let submission = Submission::new();
        submission.batch().push_encoded(command.spec(), encode);
        let entry = InFlight {
            engine_version: command.spec().engine_version.max(2),
            ..InFlight::new(driver.now_ms, driver.seeds.next_seed(), vec![submission])
        };
        self.propose(entry, 1);
    }

    /// The newest engine that every member is known to have.
    pub(crate) fn engine_version(&self) -> u16 {
        match self.is_alone() {
            true => ENGINE_VERSION,
            false => self.common_version.load(Ordering::Relaxed),
        }
    }

    /// Whether this node need not refuse what needs an engine of that version: a member that has an older one
    /// would stop at it. Whoever follows leaves that to the leader.
    pub fn takes_version(&self, engine_version: u16) -> bool {
        !self.leads() || self.have_all(engine_version)
    }

    /// Whether every member is known to have that engine.
    fn have_all(&self, engine_version: u16) -> bool {
        engine_version <= self.engine_version() || engine_version <= self.note_upgraded()
    }

    /// Takes note of the newest engine that every member has. The pool shows what each of them had once, so that one
    /// which is down now need not say it again.
    fn note_upgraded(&self) -> u16 {
        // The caller may be in a run of reads.
        let engine = self.engine.read_recursive();
        let store = engine.store();
        let (has_fourth, had_third, is_filled) =
            (store.has_fourth_engine(), store.needs_third_engine(), store.fills_limit());
        drop(engine);
        // The fourth counts only from its switch on.
        let found = if has_fourth {
            FOURTH_ENGINE
        } else if had_third || self.is_cluster_upgraded() || self.others_know(ENGINE_3, || false) {
            3
        } else if is_filled || self.others_know(ENGINE_2, || false) {
            2
        } else {
            ENGINE_VERSION_USUAL
        };
        self.common_version.fetch_max(found, Ordering::Relaxed).max(found)
    }

    /// Whether the switch to the fourth engine is applied here. It never waits for the engine.
    pub(crate) fn is_upgraded(&self) -> bool {
        let has_switched = |engine: &Engine| engine.store().has_fourth_engine();
        self.common_version.load(Ordering::Relaxed) >= FOURTH_ENGINE
            || self.engine.try_read_recursive().is_some_and(|engine| has_switched(&engine))
    }

    /// Takes note that the first shard has switched: every node of the cluster has the fourth engine, also one that
    /// is down, and no other is let in.
    pub(crate) fn note_cluster_upgraded(&self) {
        self.membership.is_cluster_upgraded.store(true, Ordering::Relaxed);
    }

    fn is_cluster_upgraded(&self) -> bool {
        self.membership.is_cluster_upgraded.load(Ordering::Relaxed)
    }

    /// Logs the switch to the newest rules that every member knows: a member that does not would stop there.
    fn upgrade(self: &Arc<Self>, driver: &mut Driver) {
        let Some(due) = driver.upgrade_due else { return };
        let now = self.executor.now();
        if now < due {
            return;
        }
        let common = self.note_upgraded();
        driver.upgrade_due = (common < FOURTH_ENGINE).then_some(now + ASKED);
        if common == FOURTH_ENGINE || !self.leads() {
            return;
        }
        let all_have_it = match self.shard == ShardId::FIRST || self.is_alone() {
            // A member that was never heard of is waited for: it may be of an older build.
            true => self.others_know(ENGINE_4, || false),
            // The group's own members prove nothing: any node of the cluster may join it.
            false => self.is_cluster_upgraded(),
        };
        let (command, encode): (_, fn(&mut Vec<u8>)) = if all_have_it {
            (CommandId::InternalUpgrade, encode_upgrade)
        } else if common >= 2 && !self.engine.read().store().fills_limit() {
            (CommandId::InternalFillLimit, encode_fill_limit)
        } else {
            return;
        };
        driver.upgrade_due = Some(now + SWITCHED_WITHIN);
        driver.now_ms = self.next_ms(driver);
        self.propose_newer(driver, command, encode);
    }

    /// The same for a leader that nobody writes to. What the members have said is forgotten at the next start, and
    /// one of them may be down then. A lone node has nobody to hear, and waits for its first write.
    pub(super) fn upgrade_unasked(self: &Arc<Self>) {
        if self.engine_version() >= FOURTH_ENGINE || !self.leads() {
            return;
        }
        let Some(mut driver) = self.driver.try_lock() else { return };
        if !self.holds_back() && !self.has_queued() && self.log.refusal().is_none() {
            self.executor.within(|| self.upgrade(&mut driver));
        }
    }

    /// Whether the next entry sets the shard's clock back, if every member can.
    pub(crate) fn is_clock_ahead(&self) -> bool {
        is_far_ahead(self.read().store().clock_ms(), self.executor.wall_ms())
    }

    /// Whether somebody who waits is to be given what others have not acknowledged for long: the next entry does it.
    pub(crate) fn has_due_claims(&self) -> bool {
        !self.waiters.is_idle() && self.waiters.note_due(&self.read(), self.executor.wall_ms())
    }

    /// Whether every member could apply an entry that sets the clock back: an older build would stop.
    /// One of which nothing was heard for long does not keep time standing still for all.
    fn may_set_clock(&self, driver: &mut Driver) -> bool {
        let now = self.executor.now();
        let since = *driver.ahead_since.get_or_insert(now);
        self.others_know(ENGINE_2, || now - since >= UNHEARD)
    }

    /// Whether all other members know `feature`; `unheard` answers for one that has not said what it knows.
    fn others_know(&self, feature: u64, unheard: impl Fn() -> bool) -> bool {
        let Some(transport) = self.transport.get().filter(|_| !self.is_alone()) else {
            return true;
        };
        let (peers, own) = (transport.peers(), transport.node());
        self.members().into_iter().filter(|member| member.node != own).all(|member| {
            let peer = peers.iter().find(|peer| peer.node == member.node);
            let hello = peer.and_then(|peer| peer.hello.as_ref());
            hello.map_or_else(&unheard, |hello| hello.features & feature != 0)
        })
    }

    /// Takes submissions for one entry and gives it time and seed; returns it with the number of its
    /// operations. One without submissions is none: all that there were have been answered here.
    /// None when nothing can be proposed until the pool has room.
    fn stamp(&self, driver: &mut Driver) -> Option<(InFlight, u32)> {
        let mut submissions = Vec::new();
        let (mut bytes, mut count, mut work, mut wide) = (0, 0u32, 0u32, false);
        let mut engine_version = ENGINE_VERSION_USUAL;
        let evicts = self.eviction().is_on();
        let MadeRoom { evicting, mut foreseen, goes_alone } = self.make_room(driver)?;
        if let Some(evicting) = evicting {
            count += evicting.batch().write_count();
            submissions.push(evicting);
        }
        // Held for all of them: whoever applies meanwhile would have it waited for once each. But not
        // beyond one that must be weighed, which takes long.
        let mut held = None;
        while !goes_alone
            && bytes < ENTRY_BYTES
            && work < ENTRY_OPS
            && let Some(submission) = driver.taken.pop_front()
        {
            let mut batch = submission.batch();
            if batch.needs_trial() {
                drop(batch);
                drop(held.take());
                driver.taken.push_front(submission);
                if submissions.is_empty() {
                    return self.rehearse(driver);
                }
                // What stands before them goes first.
                break;
            }
            if let Some(guard) = batch.guard() {
                // What is applied now may have a batch locked and want the engine.
                drop(held.take());
                if self.is_broken(guard, driver, &submissions) {
                    batch.abort();
                    drop(batch);
                    submission.finish();
                    continue;
                }
            }
            let engine = held.get_or_insert_with(|| self.engine.read());
            let wide_bytes = if wide { foreseen.demand.bytes } else { 0 };
            let ahead_bytes = content_bytes(bytes, work).max(wide_bytes);
            let doubt = self.doubt(engine, &batch, &foreseen, (ahead_bytes, driver.evicts_behind));
            if doubt == Some(Doubt::NeedsTrial) {
                batch.ask_for_trial();
                drop(batch);
                driver.taken.push_front(submission);
                continue;
            }
            if !self.waiters.is_idle() {
                let is_up_to_date = submissions.is_empty() && self.in_flight.lock().is_empty();
                let may_settle = is_up_to_date && self.is_alone() && batch.has_hand_overs();
                if may_settle && batch.settle_unfound(engine, driver.now_ms) {
                    drop(held.take());
                    drop(batch);
                    submission.finish();
                    continue;
                }
                // Behind staged operations nothing has a place: who waits is called when they were applied.
                if batch.staged().is_none() {
                    self.waiters.feed(engine, &mut batch, is_up_to_date);
                }
            }
            let is_full = doubt == Some(Doubt::IsFull);
            let glance =
                if is_full { None } else { self.glance(driver, engine, &batch, &foreseen) };
            let admission = glance.unwrap_or_else(|| {
                let engine = held.take().unwrap_or_else(|| self.engine.read());
                self.weigh(driver, &engine, &batch, !submissions.is_empty(), is_full)
            });
            match admission {
                Admission::Fits(demand) => foreseen.demand = foreseen.demand.and(demand),
                Admission::NeedsTrial => {
                    batch.ask_for_trial();
                    drop(batch);
                    driver.taken.push_front(submission);
                    continue;
                }
                Admission::Denied(..) if self.is_medium_full() && self.make_way() => {
                    drop(batch);
                    submission.end(Outcome::NotLeader);
                    continue;
                }
                Admission::Denied(..) if batch.staged().is_some() => {
                    let text = self.read().no_room().text().into_owned();
                    drop(batch);
                    refuse(&submission, &text);
                    continue;
                }
                Admission::Denied(denied, demand) => {
                    foreseen.demand = foreseen.demand.and(demand);
                    let denying = room::denying(&denied);
                    count += denying.batch().write_count();
                    submissions.push(denying);
                }
                later => {
                    batch.take_back_hand_overs();
                    drop(batch);
                    driver.taken.push_front(submission);
                    match later {
                        Admission::Waits => return None,
                        Admission::Evicts(evicting, evicted) => {
                            foreseen = evicted;
                            count += evicting.batch().write_count();
                            submissions.push(evicting);
                        }
                        _ => {}
                    }
                    break;
                }
            }
            bytes += batch.write_bytes();
            count += batch.write_count();
            work += batch.work();
            wide |= batch.is_wide();
            engine_version = engine_version.max(batch.engine_version());
            drop(batch);
            submissions.push(submission);
        }
        let (now_ms, seed) = (driver.now_ms, driver.seeds.next_seed());
        let sum_bytes = bytes as u64 + u64::from(work) * room::SHORT_BYTES;
        let may_take_long = wide || sum_bytes >= room::SLOW_BYTES;
        if !evicts || bytes == 0 {
            // Under an evicting policy it is known better, unless none of the writes came along.
            foreseen.need = content_bytes(bytes, work);
        }
        let (staged, evicts_behind) = (None, driver.evicts_behind);
        let entry = InFlight {
            now_ms,
            engine_version,
            seed,
            submissions,
            foreseen,
            may_take_long,
            staged,
            evicts_behind,
        };
        Some((entry, count))
    }

    /// Room for the next entry, where keys may be given up for it. None when that has to wait until
    /// the pool has room for deleting them.
    fn make_room(&self, driver: &mut Driver) -> Option<MadeRoom> {
        let rules = self.eviction();
        let engine = self.engine.read();
        driver.evicts_behind =
            engine.store().has_fourth_engine() && engine.has_victims(rules.policy);
        if !rules.is_on() && !engine.is_crowded() {
            return Some(MadeRoom::default());
        }
        let Wanted { need, short, victims } = self.choose_victims(driver, &engine, rules);
        let foreseen = Foreseen { need, ..Foreseen::default() };
        let nothing = MadeRoom { foreseen, ..MadeRoom::default() };
        if victims.is_empty() {
            // The keys that are left cannot be read, or are on their way out.
            driver.evicts_behind &= short == 0;
            return Some(nothing);
        }
        let in_flight = self.in_flight_demand();
        // The last room is what evacuation begins with: without it much would stay dead, and writers
        // would wait for some keys to go at a time.
        let evicted = match eviction::evict(&engine, victims, in_flight, Spare::AChange) {
            Err(wanted) if self.is_worth_waiting(driver, &engine, wanted) => return None,
            Err(_) => {
                let victims = self.choose_victims(driver, &engine, rules).victims;
                if victims.is_empty() {
                    return Some(nothing);
                }
                eviction::evict(&engine, victims, in_flight, Spare::Snapshots)
            }
            evicted => evicted,
        };
        // The writes are weighed like all others where none can go.
        let Ok((evicting, mut foreseen)) = evicted else { return Some(nothing) };
        driver.patience.renew();
        // The writes come when the rest is gone too.
        let goes_alone = foreseen.freed < short;
        foreseen.need = if goes_alone { 0 } else { need };
        Some(MadeRoom { evicting: Some(evicting), foreseen, goes_alone })
    }

    /// What must go for the next entry, as `stamp` will take it.
    fn choose_victims(&self, driver: &mut Driver, engine: &Engine, rules: Eviction) -> Wanted {
        let draw = (driver.now_ms, driver.seeds.next_seed());
        let (mut bytes, mut work) = (0, 0);
        let entry = driver.taken.iter().map_while(|submission| {
            let batch = submission.batch();
            let is_full = bytes >= ENTRY_BYTES || work >= ENTRY_OPS;
            (bytes, work) = (bytes + batch.write_bytes(), work + batch.work());
            (!is_full).then(|| eviction::need(engine, &batch, driver.evicts_behind))
        });
        let in_flight = self.in_flight.lock();
        let in_flight = in_flight.iter().map(|entry| &entry.foreseen);
        let mut wanted = match rules.is_on() {
            true => {
                eviction::choose(engine, rules, &mut driver.reserve, draw, entry, in_flight.clone())
            }
            false => Wanted::default(),
        };
        if engine.is_crowded() {
            let going = in_flight.flat_map(|entry| entry.victims.iter().copied()).collect();
            wanted.victims.join(engine.victims_of_crowded(rules.samples, draw, &going));
        }
        wanted
    }

    /// Has an entry agreed on.
    pub(super) fn propose(self: &Arc<Self>, mut entry: InFlight, mut count: u32) {
        entry.staged = entry.submissions.last().and_then(|last| last.batch().staged());
        if let Some(staged) = entry.staged {
            // One operation stands for those of the last submission, and one before it drops their stage.
            let last = entry.submissions.len() - 1;
            count = count + 2 - entry.submissions[last].batch().write_count();
            entry.submissions.insert(last, long_entry::dropping(staged));
            entry.engine_version = entry.engine_version.max(LONG_OPERATIONS);
        }
        let (payload, seed) = (self.payload_of(&mut entry, count), entry.seed);
        self.in_flight.lock().push_back(entry);
        if let Some(alone) = self.alone.get() {
            alone.propose(Bytes::from(payload));
        } else if let Some(consensus) = self.consensus.get() {
            // The checks that the entry has passed hold only in this term.
            let replica: Weak<Replica> = Arc::downgrade(self);
            consensus.propose(Bytes::from(payload), self.view.term(), replica, seed);
        }
    }

    /// The bytes of an entry of `count` operations. They ask for the best engine that all members have.
    pub(super) fn payload_of(&self, entry: &mut InFlight, count: u32) -> Vec<u8> {
        let (mut bytes, mut better_with) = (0, 0);
        for submission in &entry.submissions {
            let batch = submission.batch();
            bytes += if batch.staged().is_none() { batch.write_bytes() } else { 0 };
            better_with = better_with.max(batch.better_with());
        }
        if better_with > entry.engine_version && self.have_all(better_with) {
            entry.engine_version = better_with;
        }
        let mut payload = Vec::with_capacity(ENTRY_HEADER_BYTES + bytes);
        let mut header = entry.header(count);
        if self.common_version.load(Ordering::Relaxed) >= FOURTH_ENGINE {
            header.room_kib =
                entry.foreseen.demand.bytes.div_ceil(1 << 10).try_into().unwrap_or(u32::MAX);
        }
        encode_entry_header(&mut payload, &header);
        for submission in &entry.submissions {
            payload.extend_from_slice(&submission.batch().proposed());
        }
        payload
    }

    /// Takes an entry that will not be applied here.
    pub(super) fn take_in_flight(&self, seed: u64) -> Option<InFlight> {
        self.take_from(&mut self.in_flight.lock(), seed)
    }

    /// The same for an entry that is about to be applied: what it may take of the pool stays promised
    /// until it was.
    pub(super) fn begin_applying(&self, seed: u64) -> Option<InFlight> {
        let mut in_flight = self.in_flight.lock();
        let own = self.take_from(&mut in_flight, seed)?;
        *self.progress.demand.lock() = own.foreseen.demand;
        Some(own)
    }

    fn take_from(&self, in_flight: &mut VecDeque<InFlight>, seed: u64) -> Option<InFlight> {
        let at = in_flight.iter().position(|entry| entry.seed == seed)?;
        self.pool_room.set_promised(false);
        in_flight.remove(at)
    }

    /// Whether what a transaction watched was changed, or may be by what is on its way before it. Of
    /// what other leaders did, or left to be applied, nothing is known here.
    pub(super) fn is_broken(
        &self,
        guard: &Guard,
        driver: &Driver,
        ahead: &[Arc<Submission>],
    ) -> bool {
        let in_flight = self.in_flight.lock();
        let in_flight = in_flight.iter().flat_map(|entry| &entry.submissions);
        let mut before = in_flight.chain(ahead);
        guard.term != self.term()
            || !self.is_alone() && guard.term != self.view.term()
            || guard.watch.is_broken(driver.now_ms)
            || before.any(|submission| submission.batch().may_touch(&guard.watch))
    }
}
