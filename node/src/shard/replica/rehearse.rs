//! Scripts, before they are proposed: the leader executes them on trial, and what they wrote is what the group agrees
//! on (`cairn_engine::Rehearsal`).
//!
//! A trial begins at what is applied, so scripts wait until nothing is in flight. All that wait then are rehearsed one
//! after the other in one trial, and become one entry. The trial is taken back, unless it is [kept](super::keep).

use std::iter;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_engine::{Applying, At, Engine, Fatal, PANICKED, Rehearsal, Scripts, Shortage, Stage};
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, Spec};
use cairn_protocol::ids::Term;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::{Db, Demand, Spare, StoreError, View};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLockWriteGuard};

use super::long_script::LongScript;
use super::propose::{Driver, ENTRY_BYTES, ENTRY_OPS, InFlight};
use crate::raft::runtime::Instant;
use crate::shard::batch::rehearsed::{Ending, Rehearsing};
use crate::shard::batch::{Done, Submission};
use crate::shard::eviction;
use crate::shard::eviction::Foreseen;
use crate::shard::replica::Replica;
use crate::shard::room::SLOW_BYTES;
use crate::shard::write_guard::WriteGuard;

/// How long scripts may hold up everybody else.
pub(super) const HOLD: Duration = Duration::from_millis(1);
/// What the machine that executes scripts may take, the scripts that it has compiled among it.
pub(super) const MACHINE_BYTES: usize = 256 << 20;

/// How many clients get what is published to a channel, or a shard channel.
pub type CountReceivers = Box<dyn Fn(bool, &[u8]) -> usize + Send + Sync>;
/// Whether a user may execute a command in a script, which sees this view; the last word says that it is about
/// to be.
pub type Permit = Box<
    dyn Fn(View<'_>, &[u8], (&'static Spec, Db, Argv<'_>), bool) -> Result<Option<u64>, WireError>
        + Send
        + Sync,
>;

/// What the server answers to a command of its own that any client is answered alike; None when it is none such.
pub type AskServer =
    Box<dyn Fn(&Replica, &'static Spec, Argv<'_>, Proto) -> Option<Vec<u8>> + Send + Sync>;

/// Why scripts could not be rehearsed to their end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopped {
    /// They take long.
    Late,
    /// Memory is full, and keys may be evicted for them.
    Full,
    /// One of them has overshot a limit, and is refused the next time.
    Again,
}

/// The bytes that a trial has taken, noted before it is taken back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Taken {
    /// Of the memory limit.
    pub(super) content_bytes: u64,
    /// Of the pool.
    pool_bytes: u64,
}

impl Taken {
    /// All that is taken now. To be called when a trial has begun.
    pub(super) fn of(engine: &Engine) -> Taken {
        let store = engine.store();
        Taken { content_bytes: store.content_bytes(), pool_bytes: store.taken_bytes() }
    }

    /// The bytes that have come on top of these.
    pub(super) fn since(self, engine: &Engine) -> Taken {
        let now = Taken::of(engine);
        Taken {
            content_bytes: now.content_bytes.saturating_sub(self.content_bytes),
            pool_bytes: now.pool_bytes.saturating_sub(self.pool_bytes),
        }
    }
}

/// Whether a trial has ended for want of room in the pool, or on its medium.
pub(super) fn lacks_room(fatal: &Fatal) -> bool {
    matches!(fatal.source, StoreError::Full) || fatal.source.is_no_room()
}

/// The engine, held from the first script to the last.
struct Held<'e> {
    replica: &'e Replica,
    engine: &'e mut Engine,
    until: Instant,
    evicts: bool,
    stopped: Option<Stopped>,
}

/// How often keys are evicted for the scripts at the head of the queue before they are told that memory
/// is full.
const EVICTIONS: u32 = 8;

/// What is evicted for them first, beyond what they have added on trial; each time it is twice as much.
const SCRIPT_BYTES: u64 = 64 << 10;

/// A trial that finds no room after so many bytes lacks more than a commit gives.
const LARGE_BYTES: u64 = 1 << 20;

const STOPPED: &str = "ERR the script is executed again";

impl Held<'_> {
    fn stop(&mut self, why: Stopped) -> Fatal {
        self.stopped = Some(why);
        Fatal { command: "script", source: StoreError::Stopped(STOPPED.to_owned()) }
    }
}

impl Stage for Held<'_> {
    fn execute(
        &mut self,
        rehearsal: &mut Rehearsal,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        if self.replica.executor.now() >= self.until {
            return Err(self.stop(Stopped::Late));
        }
        if spec.answered_by == AnsweredBy::Read {
            return match rehearsal.read_or_defer(self.engine, spec, db, argv, w)? {
                true => Ok(()),
                false => Err(self.stop(Stopped::Late)),
            };
        }
        if self.engine.effort(&OpRef::new(spec.id, db.0, argv)) >= SLOW_BYTES {
            return Err(self.stop(Stopped::Late));
        }
        rehearsal.execute(self.engine, spec, db, argv, w)
    }

    fn try_out(&mut self, op: &OpRef<'_>, at: &At) -> Result<Option<Shortage>, Fatal> {
        if self.engine.effort(op) >= SLOW_BYTES {
            return Err(self.stop(Stopped::Late));
        }
        self.engine.try_out(op, at)
    }

    fn lacks(&mut self, (spec, db, argv): (&'static Spec, Db, Argv<'_>)) -> bool {
        Engine::lacks(self.engine, spec, db, argv)
    }

    fn has_all(&mut self) -> bool {
        self.engine.units().has_all()
    }

    fn look(&mut self, look: &mut dyn FnMut(View<'_>)) {
        look(self.engine.store().view());
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.engine)
    }

    fn make_room(&mut self) -> Result<(), Fatal> {
        if self.evicts { Err(self.stop(Stopped::Full)) } else { Ok(()) }
    }

    fn check(&mut self) -> Result<(), String> {
        match self.replica.executor.now() < self.until {
            true => Ok(()),
            false => Err(self.stop(Stopped::Late).to_string()),
        }
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn ask_server(
        &mut self,
        _command: (&'static Spec, Argv<'_>),
        _w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        // The server looks at the engine, which is held here.
        Err(self.stop(Stopped::Late))
    }

    fn receivers(&mut self, is_sharded: bool, channel: &[u8]) -> usize {
        self.replica.receivers(is_sharded, channel)
    }

    fn permit(
        &mut self,
        user: &[u8],
        command: (&'static Spec, Db, Argv<'_>),
        is_tried: bool,
    ) -> Result<Option<u64>, WireError> {
        self.replica.permit(self.engine.store().view(), user, command, is_tried)
    }

    fn log(&mut self, level: i64, text: &[u8]) {
        log(level, text);
    }
}

/// What a script says to the node's log.
pub(super) fn log(level: i64, text: &[u8]) {
    let text = String::from_utf8_lossy(text);
    match level {
        0 => tracing::debug!("a script says: {text}"),
        1 | 2 => tracing::info!("a script says: {text}"),
        _ => tracing::warn!("a script says: {text}"),
    }
}

/// Who executes scripts, and what they ask others.
#[derive(Default)]
pub(super) struct Scripting {
    /// The interpreter, and the term in which it looked which scripts there are.
    pub(super) machine: Mutex<Option<(Term, Scripts)>>,
    /// The script that takes long.
    pub(super) long: LongScript,
    count_receivers: OnceLock<CountReceivers>,
    permit: OnceLock<Permit>,
    /// What the server answers scripts.
    ask_server: OnceLock<AskServer>,
}

/// What came of the scripts that were rehearsed together.
struct TriedOut {
    /// Those that came to their end.
    submissions: Vec<Arc<Submission>>,
    /// Why the next one did not.
    stopped: Option<Stopped>,
    /// What kept it from it, if that is no reason to try again.
    fatal: Option<Fatal>,
}

impl Replica {
    /// Has `count` say how many clients get what is published to a channel, or a shard channel; the first
    /// one counts.
    pub fn count_receivers_by(&self, count: CountReceivers) {
        let _ = self.scripting.count_receivers.set(count);
    }

    /// Has `permit` say what users may do in scripts; the first one does.
    pub fn permit_by(&self, permit: Permit) {
        let _ = self.scripting.permit.set(permit);
    }

    /// Has `ask` answer scripts what is the server's to answer; the first one does.
    pub fn ask_server_by(&self, ask: AskServer) {
        let _ = self.scripting.ask_server.set(ask);
    }

    /// Has the server answer; false when it is nothing that it answers scripts.
    pub(super) fn ask_server(
        &self,
        (spec, argv): (&'static Spec, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> bool {
        let answer =
            self.scripting.ask_server.get().and_then(|ask| ask(self, spec, argv, w.proto()));
        answer.map(|answer| w.raw(&answer)).is_some()
    }

    pub(super) fn permit(
        &self,
        view: View<'_>,
        user: &[u8],
        command: (&'static Spec, Db, Argv<'_>),
        is_tried: bool,
    ) -> Result<Option<u64>, WireError> {
        match self.scripting.permit.get() {
            Some(permit) => permit(view, user, command, is_tried),
            None => Err(WireError::NoPerm("nobody knows what this user may do".to_owned())),
        }
    }

    pub(super) fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        self.scripting.count_receivers.get().map_or(0, |count| count(is_sharded, channel))
    }

    /// Executes the scripts that wait, and makes an entry of what they wrote. One without submissions is
    /// none. None when they have to wait for what is on its way, or for room.
    pub(super) fn rehearse(&self, driver: &mut Driver) -> Option<(InFlight, u32)> {
        if !self.in_flight.lock().is_empty() || !self.is_alone() && !self.leads() {
            return None;
        }
        let at = At { now_ms: driver.now_ms, seed: driver.seeds.next_seed() };
        let entry = |submissions| InFlight::new(at.now_ms, at.seed, submissions);
        let mut engine = self.engine.write();
        let dead_bytes = engine.store().epoch_dead_bytes();
        engine.set_evicts_behind(driver.evicts_behind);
        engine.begin_trial(false);
        let (before, is_in_place) = (Taken::of(&engine), engine.store().is_on_trial_in_place());
        let TriedOut { submissions, stopped, fatal } = self.try_out(driver, &mut engine, at);
        let mut tried = InFlight { evicts_behind: driver.evicts_behind, ..entry(submissions) };
        // A script that was cut off has left some of its writes in the trial.
        let is_whole = stopped.is_none() && fatal.is_none();
        if is_whole && let Some(applying) = self.log_to_keep(&engine, &mut tried) {
            driver.script_evictions = 0;
            driver.patience.renew();
            self.keep(engine, applying, tried, dead_bytes);
            return Some((entry(Vec::new()), 0));
        }
        let taken = before.since(&engine);
        if let Err(damage) = engine.end_trial() {
            self.halt(format!("{damage}; this shard serves no more writes"));
        }
        let submissions = tried.submissions;
        if submissions.is_empty() {
            let is_short = stopped.is_none() && fatal.as_ref().is_some_and(lacks_room);
            // A branch uses again what it frees, so it may find room after all.
            let stopped = if is_short && is_in_place { Some(Stopped::Late) } else { stopped };
            return match (stopped, fatal) {
                (Some(Stopped::Late), _) => {
                    drop(engine);
                    self.run_aside(driver, at);
                    Some((entry(submissions), 0))
                }
                (Some(Stopped::Full), _) => {
                    self.evict_for_script(driver, &engine, taken.content_bytes)
                }
                _ if is_short => self.find_room_for_trial(driver, &engine, taken),
                (None, Some(fatal)) => {
                    if let Some(failed) = driver.taken.pop_front() {
                        refuse(&failed, &why_not(&fatal));
                    }
                    Some((entry(submissions), 0))
                }
                (Some(Stopped::Again), _) | (None, None) => Some((entry(submissions), 0)),
            };
        }
        driver.script_evictions = 0;
        Some(self.conclude(driver, engine, submissions, at, taken))
    }

    /// Makes an entry of what was rehearsed, while nothing has changed since. What wrote nothing needs
    /// none, if this node still leads.
    pub(super) fn conclude(
        &self,
        driver: &mut Driver,
        engine: RwLockWriteGuard<'_, Engine>,
        submissions: Vec<Arc<Submission>>,
        at: At,
        taken: Taken,
    ) -> (InFlight, u32) {
        let entry = |submissions| InFlight::new(at.now_ms, at.seed, submissions);
        let count = submissions.iter().map(|submission| submission.batch().write_count()).sum();
        if count > 0 {
            driver.patience.renew();
            let stages = submissions.iter().map(|submission| submission.batch().demand_of_stage());
            let demand = stages.fold(Demand::of_nodes(taken.pool_bytes), Demand::and);
            let foreseen = Foreseen { need: taken.content_bytes, demand, ..Foreseen::default() };
            return (InFlight { foreseen, ..entry(submissions) }, count);
        }
        drop(engine);
        let lease = self.lease();
        self.answer_at_once(&submissions, at);
        if lease.is_some_and(|lease| self.still_holds(lease)) {
            submissions.iter().for_each(|submission| submission.finish());
            return (entry(Vec::new()), 0);
        }
        // An entry with nothing in it proves as well that nobody else leads.
        submissions.iter().for_each(|submission| submission.batch().unanswer());
        (entry(submissions), 0)
    }

    /// Executes scripts one after the other, in a trial that the caller ends.
    fn try_out(&self, driver: &mut Driver, engine: &mut Engine, at: At) -> TriedOut {
        let mut scripts = self.scripts(engine);
        let (mut submissions, mut plain) = (Vec::new(), Vec::new());
        let (mut bytes, mut work, mut written, mut fatal) = (0, 0, 0u64, None);
        let evicts = self.may_evict_for_script(driver);
        let until = self.executor.now() + HOLD;
        let mut held = Held { replica: self, engine: &mut *engine, until, evicts, stopped: None };
        while bytes < ENTRY_BYTES
            && work < ENTRY_OPS
            && held.until < until + HOLD
            && let Some(submission) = driver.taken.pop_front()
        {
            let mut batch = submission.batch();
            if !batch.needs_trial() {
                drop(batch);
                plain.push(submission);
                continue;
            }
            if batch.guard().is_some_and(|guard| self.is_broken(guard, driver, &submissions)) {
                batch.abort();
                drop(batch);
                submission.finish();
                continue;
            }
            if batch.may_exceed() {
                held.stopped = Some(Stopped::Late);
                drop(batch);
                driver.taken.push_front(submission);
                break;
            }
            let is_last = !batch.has_scripts() && batch.has_forks();
            batch.fetch_keys(held.engine);
            let at = At { seed: at.seed.wrapping_add(written), ..at };
            let (databases, engine_version) = (Db::CLASSIC, self.engine_version());
            let mut with =
                Rehearsing { scripts: &mut scripts, stage: &mut held, databases, engine_version };
            let rehearsed = batch.rehearse(&mut with, &at);
            if matches!(rehearsed, Ok(Ending::Again)) {
                held.stopped.get_or_insert(Stopped::Again);
            }
            if rehearsed.is_err() || held.stopped.is_some() {
                batch.unrehearse();
                drop(batch);
                scripts.give_up();
                driver.taken.push_front(submission);
                fatal = rehearsed.err();
                break;
            }
            scripts.settle();
            bytes += batch.write_bytes();
            work += batch.work();
            written += u64::from(batch.write_count());
            drop(batch);
            submissions.push(submission);
            if is_last {
                // Later scripts would not see what the trial has left out.
                break;
            }
            // A batch that is cut off is executed again, so each one that begins has all of the time.
            held.until = self.executor.now() + HOLD;
        }
        let stopped = held.stopped;
        // They come next, in the order in which they came.
        plain.into_iter().rev().for_each(|submission| driver.taken.push_front(submission));
        TriedOut { submissions, stopped, fatal }
    }

    /// Who executes scripts here, knowing which there are.
    pub(super) fn scripts(&self, engine: &Engine) -> MappedMutexGuard<'_, Scripts> {
        let mut scripts = self.scripting.machine.lock();
        let term = if self.is_alone() { Term(0) } else { self.view.term() };
        if scripts.as_ref().is_none_or(|(known_in, _)| *known_in != term) {
            let mut machine = scripts.take().map(|(_, scripts)| scripts);
            // Others may have led in between.
            machine.iter_mut().for_each(Scripts::forget);
            *scripts = Some((term, machine.unwrap_or_else(|| Scripts::new(MACHINE_BYTES))));
        }
        let mut scripts =
            MutexGuard::map(scripts, |scripts| &mut scripts.as_mut().expect("made above").1);
        // Members that know this entry know, too, that a rollback keeps scripts.
        scripts.set_shared(engine.store().fills_limit());
        scripts
    }

    /// Answers what wrote nothing.
    fn answer_at_once(&self, submissions: &[Arc<Submission>], at: At) {
        let mut turn =
            WriteGuard::begin(self.engine.write(), &self.progress.is_halfway, &self.stats);
        for submission in submissions {
            let mut batch = submission.batch();
            if let Err(fatal) =
                batch.apply(&mut turn, &mut Applying::without_entry(at), &mut Done::default())
            {
                batch.fail(&format!("CORRUPT {fatal}"));
            }
            batch.set_apply_nanos(turn.lap());
        }
        turn.lap();
        turn.end();
    }

    /// Puts back what was rehearsed behind something that is not proposed.
    pub(super) fn rehearse_again(
        &self,
        driver: &mut Driver,
        submissions: impl DoubleEndedIterator<Item = Arc<Submission>>,
    ) {
        for submission in submissions.rev() {
            submission.batch().unrehearse();
            driver.taken.push_front(submission);
        }
        if let Some((_, scripts)) = &mut *self.scripting.machine.lock() {
            scripts.forget();
        }
    }

    /// Whether keys may be evicted (once more) for the script that comes next.
    pub(super) fn may_evict_for_script(&self, driver: &Driver) -> bool {
        self.eviction().is_on() && driver.script_evictions < EVICTIONS
    }

    /// Has keys evicted for a script that found memory full, more each time; once that has not helped for
    /// long, or none are left, the script is told. Its batch has added `grown_bytes` on trial.
    pub(super) fn evict_for_script(
        &self,
        driver: &mut Driver,
        engine: &Engine,
        grown_bytes: u64,
    ) -> Option<(InFlight, u32)> {
        let draw = (driver.now_ms, driver.seeds.next_seed());
        let rules = self.eviction();
        let wanted = loop {
            let need = grown_bytes + (SCRIPT_BYTES << driver.script_evictions);
            driver.script_evictions += 1;
            let reserve = &mut driver.reserve;
            let wanted =
                eviction::choose(engine, rules, reserve, draw, iter::once(need), iter::empty());
            // There may be room for so much, and the script wanted more.
            if !wanted.victims.is_empty() || driver.script_evictions >= EVICTIONS {
                break wanted;
            }
        };
        let evicted = match wanted.victims.is_empty() {
            true => None,
            false => {
                match eviction::evict(engine, wanted.victims, Demand::default(), Spare::Snapshots) {
                    // What was evicted before is free again after a commit.
                    Err(short) if self.is_worth_waiting(driver, engine, short) => {
                        driver.script_evictions -= 1;
                        return None;
                    }
                    evicted => evicted.ok(),
                }
            }
        };
        let (now_ms, seed) = draw;
        let Some((evicting, foreseen)) = evicted else {
            driver.script_evictions = EVICTIONS;
            return Some((InFlight::new(now_ms, seed, Vec::new()), 0));
        };
        let count = evicting.batch().write_count();
        Some((InFlight { foreseen, ..InFlight::new(now_ms, seed, vec![evicting]) }, count))
    }

    /// The first batch that waits has filled the pool on trial. If it has taken much, the pool may grow for its next
    /// trial: no key must go for a write that is refused in the end. Else it waits for a commit (None), and then has
    /// keys evicted. At last the step is refused that found no room.
    pub(super) fn find_room_for_trial(
        &self,
        driver: &mut Driver,
        engine: &Engine,
        taken: Taken,
    ) -> Option<(InFlight, u32)> {
        let (first, store) = (Arc::clone(driver.taken.front()?), engine.store());
        let is_admitted = driver.evicts_behind
            || store.room_for(taken.content_bytes) && store.usage().kept_bytes == 0;
        let may_exceed = first.batch().may_exceed();
        let is_large = taken.pool_bytes > LARGE_BYTES && store.free_bytes() > 4 * LARGE_BYTES;
        if !may_exceed && is_admitted && is_large && self.pace.has_begun() {
            first.batch().allow_excess();
            // The blocks that have died come back first.
            self.pool_room.want(Demand::default());
            return None;
        }
        if !may_exceed || taken.pool_bytes < store.usage().capacity_bytes / 2 {
            // Nobody knows how much more it takes. Each further trial gets half as much again.
            let more_bytes = taken.pool_bytes / 2 + SCRIPT_BYTES;
            if self.is_worth_waiting(
                driver,
                engine,
                Demand::of_nodes(taken.pool_bytes + more_bytes),
            ) {
                return None;
            }
            if let Some((evicting, foreseen)) = self.evict_for_space(driver, engine, more_bytes) {
                let count = evicting.batch().write_count();
                let entry = InFlight::new(driver.now_ms, driver.seeds.next_seed(), vec![evicting]);
                return Some((InFlight { foreseen, ..entry }, count));
            }
        }
        let is_new = first.batch().refuse_last_step(engine.no_room());
        if !is_new {
            // Not even its refusal finds room.
            driver.taken.pop_front();
            refuse(&first, &engine.no_room().text());
        }
        Some((InFlight::new(driver.now_ms, 0, Vec::new()), 0))
    }
}

/// What a client is told whose script could not be executed to its end.
pub(super) fn why_not(fatal: &Fatal) -> String {
    match &fatal.source {
        StoreError::TooLong { .. } => format!("ERR {}; nothing of it was written", fatal.source),
        StoreError::Panicked(_) => PANICKED.to_owned(),
        _ => format!("CORRUPT {fatal}"),
    }
}

pub(super) fn refuse(submission: &Arc<Submission>, text: &str) {
    submission.batch().fail(text);
    submission.finish();
}
