//! Long-running speculative execution on a worker thread. Readers use a read snapshot of the
//! preceding state. The engine lock is released between commands every millisecond, so heartbeats
//! and votes are not delayed.
//!
//! Nothing is proposed meanwhile: other writers wait, as in Redis. A tenant's run ends at its time
//! limit. Otherwise writers get a BUSY error after `busy-reply-threshold`, and the script runs
//! until it ends or is killed. Its writes stay on its own branch, so it can be aborted at any time,
//! including by another leader's entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_engine::{At, Engine, Fatal, Rehearsal, Running, Shortage, Stage};
use cairn_protocol::command::{AnsweredBy, Spec};
use cairn_protocol::ids::Term;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{WireError, fuel};
use cairn_store::{Db, StoreError, View};
use parking_lot::{Mutex, RwLockWriteGuard};

use super::{HOLD, Scripting, Taken, Trace, lacks_room, why_not};
use crate::ops::clock;
use crate::shard::batch::Submission;
use crate::shard::batch::rehearsed::{Ending, Rehearsing};
use crate::shard::replica::Replica;
use crate::shard::replica::long_work::with_user;
use crate::shard::replica::refuse;
use crate::shard::room::leaves;

/// Default delay before other writers get a BUSY error.
const BUSY_AFTER: Duration = Duration::from_secs(5);

/// A script still running after this long is logged.
const TOLD_AFTER: Duration = Duration::from_secs(1);

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";

/// State of the long-running script.
#[derive(Debug)]
pub(super) struct LongScript {
    /// A script is running.
    runs: AtomicBool,
    /// A script has finished and awaits the proposer.
    has_ended: AtomicBool,
    ended: Mutex<Option<Ended>>,
    busy_after_ms: AtomicU64,
}

impl Default for LongScript {
    fn default() -> LongScript {
        LongScript {
            runs: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            ended: Mutex::default(),
            busy_after_ms: AtomicU64::new(clock::millis(BUSY_AFTER)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) submission: Arc<Submission>,
    pub(crate) at: At,
    pub(crate) term: Term,
    pub(crate) how: How,
}

/// Outcome of a long run.
#[derive(Debug)]
pub(crate) enum How {
    /// Its writes can be proposed.
    Rehearsed(Taken),
    /// It hit the memory limit, and keys may be evicted for it.
    Full(Taken),
    /// It has filled the pool.
    NoRoom(Taken),
    /// It exceeded a limit and will be rejected on the next run.
    Again,
    /// It failed with an error that is not the script's own reply.
    Refused(String),
    /// Other entries have changed the data.
    Overtaken,
}

/// Engine access that takes the lock for commands and releases it periodically.
struct InSlices<'r> {
    replica: &'r Replica,
    running: &'r Running,
    engine: Option<RwLockWriteGuard<'r, Engine>>,
    /// When the lock was acquired.
    since: Instant,
    began: Instant,
    /// Time spent in writes.
    write_nanos: u64,
    /// The long run has been logged.
    is_told: bool,
    busy_after: Option<Duration>,
    /// The data has changed, so the run's results are invalid.
    is_overtaken: bool,
    /// Keys may be evicted for the script.
    evicts: bool,
    /// Keys must be evicted for the script.
    is_full: bool,
    trace: Trace,
}

impl<'r> InSlices<'r> {
    fn hold(&mut self) -> Result<&mut Engine, Fatal> {
        if self.engine.is_none() {
            let mut engine = self.replica.engine.write();
            self.since = clock::now();
            self.is_overtaken |= !engine.is_on_trial();
            if self.is_overtaken {
                let source = StoreError::Stopped("the script was overtaken".to_owned());
                return Err(Fatal { command: "script", source });
            }
            engine.resume_trial();
            self.engine = Some(engine);
        }
        Ok(self.engine.as_mut().expect("taken above"))
    }

    fn let_go(&mut self) {
        if let Some(mut engine) = self.engine.take() {
            engine.pause_trial();
        }
    }

    /// A write takes as long again when it is applied, so its time counts twice.
    fn note_write(&mut self, start: Instant) -> Result<(), Fatal> {
        let nanos = clock::nanos_since(start);
        self.write_nanos += nanos;
        fuel::shorten(nanos);
        Ok(fuel::check()?)
    }

    /// Releases the engine lock if it has been held too long.
    fn give_way(&mut self) {
        if self.engine.is_some() && self.since.elapsed() >= HOLD {
            self.let_go();
        }
    }
}

impl Stage for InSlices<'_> {
    fn execute(
        &mut self,
        rehearsal: &mut Rehearsal,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        let (engine, start) = (self.hold()?, spec.is_write().then(clock::now));
        rehearsal.execute(engine, spec, db, argv, w)?;
        start.map(|start| self.note_write(start)).transpose()?;
        self.give_way();
        Ok(())
    }

    fn try_out(&mut self, op: &OpRef<'_>, at: &At) -> Result<Option<Shortage>, Fatal> {
        let (engine, start) = (self.hold()?, clock::now());
        let shortage = engine.try_out(op, at)?;
        self.note_write(start)?;
        self.give_way();
        Ok(shortage)
    }

    fn lacks(&mut self, (spec, db, argv): (&'static Spec, Db, Argv<'_>)) -> bool {
        self.hold().is_ok_and(|engine| Engine::lacks(engine, spec, db, argv))
    }

    fn has_all(&mut self) -> bool {
        // An aborted script makes no further calls.
        self.hold().is_ok_and(|engine| engine.units().has_all())
    }

    fn look(&mut self, look: &mut dyn FnMut(View<'_>)) {
        // On error the script sees nothing, and is aborted at its next command.
        if let Ok(engine) = self.hold() {
            look(engine.store().view());
        }
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.hold()?)
    }

    fn make_room(&mut self) -> Result<(), Fatal> {
        if !self.evicts {
            return Ok(());
        }
        self.is_full = true;
        let source = StoreError::Stopped("keys are evicted for the script first".to_owned());
        Err(Fatal { command: "script", source })
    }

    fn check(&mut self) -> Result<(), String> {
        self.give_way();
        if self.running.is_killed() {
            return Err(KILLED.to_owned());
        }
        if self.is_overtaken || self.replica.stop_reason().is_some() {
            return Err("ERR the script was overtaken".to_owned());
        }
        let elapsed = self.began.elapsed();
        if elapsed >= TOLD_AFTER && !std::mem::replace(&mut self.is_told, true) {
            self.replica.log_long_work();
        }
        if self.busy_after.is_some_and(|after| elapsed >= after) && !fuel::has_deadline() {
            self.let_go();
            tell_busy(self.replica);
        }
        Ok(())
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn ask_server(
        &mut self,
        command: (&'static Spec, Db, Argv<'_>),
        user: Option<&[u8]>,
        w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        self.let_go();
        Ok(self.replica.scripting.ask_server(self.replica, command, user, w))
    }

    fn receivers(&mut self, db: Db, is_sharded: bool, channel: &[u8]) -> usize {
        self.replica.scripting.receivers(db, is_sharded, channel)
    }

    fn permit(
        &mut self,
        user: &[u8],
        command: (&'static Spec, Db, Argv<'_>),
        is_tried: bool,
    ) -> Result<Option<u64>, WireError> {
        let replica = self.replica;
        match self.hold() {
            Ok(engine) => replica.scripting.permit(engine.store().view(), user, command, is_tried),
            Err(fatal) => Err(WireError::Custom(format!("ERR {fatal}"))),
        }
    }

    fn trace(&mut self, command: (&'static Spec, Db, Argv<'_>)) {
        self.trace.add(command);
        if self.trace.is_full() {
            self.let_go();
            self.trace.show();
        }
    }

    fn log(&mut self, who: Option<&[u8]>, level: i64, text: &[u8]) {
        self.replica.scripting.log.write(who, level, text);
    }
}

impl Scripting {
    /// Sets the delay before writers blocked by a script get a BUSY error. 0 means never.
    pub fn set_busy_after_ms(&self, ms: u64) {
        self.long.busy_after_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns whether a long-running script is executing.
    pub(crate) fn is_running(&self) -> bool {
        self.long.runs.load(Ordering::SeqCst)
    }

    /// Whether a script has ended and is to be proposed.
    pub(crate) fn has_ended(&self) -> bool {
        self.long.has_ended.load(Ordering::SeqCst)
    }

    /// Takes the finished script.
    pub(crate) fn take_ended(&self) -> Option<Ended> {
        self.long.has_ended.swap(false, Ordering::SeqCst).then(|| self.long.ended.lock().take())?
    }

    /// Rolls back the running script, because other entries are about to change the data.
    pub(crate) fn overtake(&self, replica: &Replica) {
        if self.is_running() {
            end_trial(replica);
        }
    }

    /// Starts a submission's dry run on a worker thread.
    pub(crate) fn run_aside(
        &self,
        replica: &Replica,
        submission: Arc<Submission>,
        at: At,
        evicts: (bool, bool),
    ) {
        let executor = &replica.executor;
        let (replica, term) = (replica.itself(), replica.view.term());
        self.long.runs.store(true, Ordering::SeqCst);
        drop(executor.spawn(async move {
            let (executing, script) = (Arc::clone(&replica), Arc::clone(&submission));
            let run = move || executing.scripting.run_long(&executing, &script, at, evicts);
            let how = replica.executor.aside(run).await.unwrap_or_else(|| {
                replica.scripting.overtake(&replica);
                How::Refused("ERR the script failed with an internal error; see the node's log".to_owned())
            });
            *replica.scripting.long.ended.lock() = Some(Ended { submission, at, term, how });
            replica.scripting.long.has_ended.store(true, Ordering::SeqCst);
            replica.scripting.long.runs.store(false, Ordering::SeqCst);
        }));
    }

    fn run_long(
        &self,
        replica: &Replica,
        submission: &Submission,
        at: At,
        (evicts, evicts_behind): (bool, bool),
    ) -> How {
        let may_exceed = submission.batch().may_exceed();
        let (running, mut scripts, before) = {
            let mut engine = replica.engine.write();
            engine.set_evicts_behind(evicts_behind);
            replica.engine.put_up_stand_in(&mut engine);
            engine.begin_trial(true);
            engine.set_trial_may_exceed(may_exceed);
            let before = Taken::of(&engine);
            engine.pause_trial();
            (Arc::clone(engine.running()), self.scripts(replica, &engine), before)
        };
        let mut batch = submission.batch();
        replica.begin_long_work(&replica.read_data(), operations(batch.writes()));
        let is_script = |op: &OpRef<'_>| op.command.spec().answered_by == AnsweredBy::Script;
        if let Some((script, _)) = leaves(operations(batch.writes())).find(is_script).map(with_user)
        {
            running.begin((script.command.spec(), Db(script.db), script.argv()), at.now_ms);
        }
        let busy_after_ms = self.long.busy_after_ms.load(Ordering::Relaxed);
        let began = clock::now();
        let mut stage = InSlices {
            replica,
            running: &running,
            engine: None,
            since: began,
            began,
            write_nanos: 0,
            is_told: false,
            busy_after: (busy_after_ms > 0).then(|| Duration::from_millis(busy_after_ms)),
            is_overtaken: false,
            evicts,
            is_full: false,
            trace: self.begin_trace(),
        };
        let (databases, engine_version) = (Db::CLASSIC, replica.engine_version());
        let mut with = Rehearsing {
            scripts: &mut scripts,
            stage: &mut stage,
            databases,
            engine_version,
            hold: None,
        };
        let rehearsed = batch.rehearse(&mut with, &at);
        let taken = stage.hold().map_or(Taken::default(), |engine| before.since(engine));
        stage.let_go();
        let is_killed = running.is_killed();
        running.end();
        let undoing = clock::now();
        let (is_overtaken, is_full) = (!end_trial(replica) || stage.is_overtaken, stage.is_full);
        batch.note_long_trial(stage.write_nanos, clock::nanos_since(undoing));
        let how = match rehearsed {
            _ if is_overtaken => How::Overtaken,
            Err(_) if is_full => How::Full(taken),
            // All its writes are rolled back.
            Ok(_) if is_killed => How::Refused(batch.last_error().unwrap_or(KILLED.to_owned())),
            Ok(Ending::Whole) => How::Rehearsed(taken),
            Ok(Ending::Again | Ending::Late) => How::Again,
            Err(fatal) if lacks_room(&fatal) => How::NoRoom(taken),
            Err(fatal) => How::Refused(why_not(&fatal)),
        };
        if matches!(how, How::Rehearsed(_) | How::Refused(_)) {
            stage.trace.show();
        }
        match how {
            How::Rehearsed(_) => scripts.settle(),
            How::Overtaken => scripts.forget(),
            How::Refused(_) | How::Full(_) | How::NoRoom(_) | How::Again => scripts.give_up(),
        }
        how
    }
}

/// Rolls back the long run. Returns false if it was already rolled back.
fn end_trial(replica: &Replica) -> bool {
    let mut engine = replica.engine.write();
    let (was_on_trial, ended) = (engine.is_on_trial(), engine.end_trial());
    replica.engine.withdraw_stand_in();
    drop(engine);
    replica.end_long_work();
    if let Err(damage) = ended {
        replica.halt(format!("{damage}; this shard no longer accepts writes"));
    }
    was_on_trial
}

/// Rejects the queued writes with a BUSY error.
fn tell_busy(replica: &Replica) {
    let waiting = std::mem::take(&mut *replica.queue.lock());
    waiting.iter().for_each(|submission| refuse(submission, &WireError::Busy.text()));
}
