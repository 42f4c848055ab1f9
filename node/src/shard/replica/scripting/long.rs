//! A trial that takes long: executed on a thread of its own. Readers go on with a stand-in, which has the data as they
//! were before it. It lets go of the engine between its commands and every millisecond, so that heartbeats and votes
//! do not wait.
//!
//! Nothing is proposed meanwhile: other writers wait, as in Redis. A tenant's trial ends at its time limit. For any
//! other they are told after `busy-reply-threshold` that the shard is busy, and the script goes on until it ends or is
//! killed. Its writes are on its branch alone, so it can be ended at any moment, by another leader's entries too.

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

/// After so long others are told that the shard is busy, unless the operator says otherwise.
const BUSY_AFTER: Duration = Duration::from_secs(5);

/// After so long the log is told of a script that has not ended.
const TOLD_AFTER: Duration = Duration::from_secs(1);

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";

/// What is known of the script that takes long.
#[derive(Debug)]
pub(super) struct LongScript {
    /// One is being executed.
    runs: AtomicBool,
    /// One has ended, and waits for whoever proposes.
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

/// How it ended.
#[derive(Debug)]
pub(crate) enum How {
    /// What it wrote can be agreed on.
    Rehearsed(Taken),
    /// It found memory full, and keys may be evicted for it.
    Full(Taken),
    /// It has filled the pool.
    NoRoom(Taken),
    /// It has overshot a limit, and is refused the next time.
    Again,
    /// With an error that is no answer of its own.
    Refused(String),
    /// Others have changed the data.
    Overtaken,
}

/// The engine, taken for a command and let go of in between.
struct InSlices<'r> {
    replica: &'r Replica,
    running: &'r Running,
    engine: Option<RwLockWriteGuard<'r, Engine>>,
    /// Since when it is held.
    since: Instant,
    began: Instant,
    /// The time that its writes have taken.
    write_nanos: u64,
    /// The log has been told that it goes on.
    is_told: bool,
    busy_after: Option<Duration>,
    /// Nothing that it would do is of use any more.
    is_overtaken: bool,
    /// Keys may be evicted for it...
    evicts: bool,
    /// ... and have to be.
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

    /// Lets others have the engine if it was held for long.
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
        // Who is ended calls nothing more.
        self.hold().is_ok_and(|engine| engine.units().has_all())
    }

    fn look(&mut self, look: &mut dyn FnMut(View<'_>)) {
        // Who finds nothing goes on, and is ended at its next command.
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
    /// Sets after how long writers are told that a script keeps the shard busy; 0: never.
    pub fn set_busy_after_ms(&self, ms: u64) {
        self.long.busy_after_ms.store(ms, Ordering::Relaxed);
    }

    /// Whether a script is being executed that takes long.
    pub(crate) fn is_running(&self) -> bool {
        self.long.runs.load(Ordering::SeqCst)
    }

    /// Whether a script has ended and is to be proposed.
    pub(crate) fn has_ended(&self) -> bool {
        self.long.has_ended.load(Ordering::SeqCst)
    }

    /// Takes that script.
    pub(crate) fn take_ended(&self) -> Option<Ended> {
        self.long.has_ended.swap(false, Ordering::SeqCst).then(|| self.long.ended.lock().take())?
    }

    /// Forgets what a script did so far: its data are about to be changed by others.
    pub(crate) fn overtake(&self, replica: &Replica) {
        if self.is_running() {
            end_trial(replica);
        }
    }

    /// Has a submission rehearsed where it holds nobody up.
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
                How::Refused("ERR the script failed inside; see the node's log".to_owned())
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
            // Nothing that it wrote remains.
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

/// Takes the long trial back; false if that was done before.
fn end_trial(replica: &Replica) -> bool {
    let mut engine = replica.engine.write();
    let (was_on_trial, ended) = (engine.is_on_trial(), engine.end_trial());
    replica.engine.withdraw_stand_in();
    drop(engine);
    replica.end_long_work();
    if let Err(damage) = ended {
        replica.halt(format!("{damage}; this shard serves no more writes"));
    }
    was_on_trial
}

/// Answers those who wait to write while a script goes on and on.
fn tell_busy(replica: &Replica) {
    let waiting = std::mem::take(&mut *replica.queue.lock());
    waiting.iter().for_each(|submission| refuse(submission, &WireError::Busy.text()));
}
