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

use cairn_engine::{Engine, Fatal, OpEnv, RunningScript, ScriptEnv, Shortage, Speculation};
use cairn_host::clock;
use cairn_protocol::command::{AnsweredBy, Spec};
use cairn_protocol::ids::Term;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{WireError, fuel};
use cairn_store::{Db, StoreError, View};
use parking_lot::{Mutex, RwLockWriteGuard};

use super::{
    MAX_LOCK_HOLD, Scripting, SpeculationUsage, Trace, is_out_of_space, script_error_reply,
};
use crate::batch::Submission;
use crate::batch::speculation::{SpeculationContext, SpeculationEnd};
use crate::capacity::leaf_operations;
use crate::replica::Replica;
use crate::replica::refuse;
use crate::replica::slow_write_tracker::with_user;

/// Default delay before other writers get a BUSY error.
const BUSY_AFTER: Duration = Duration::from_secs(5);

/// A script still running after this long is logged.
const LOG_AFTER: Duration = Duration::from_secs(1);

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";

/// State of the long-running script.
#[derive(Debug)]
pub(super) struct LongScript {
    /// A script is running.
    runs: AtomicBool,
    /// A script has finished and awaits the proposer.
    has_ended: AtomicBool,
    ended: Mutex<Option<FinishedScript>>,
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
pub(crate) struct FinishedScript {
    pub(crate) submission: Arc<Submission>,
    pub(crate) at: OpEnv,
    pub(crate) term: Term,
    pub(crate) how: ScriptOutcome,
}

/// Outcome of running a script on a worker thread.
#[derive(Debug)]
pub(crate) enum ScriptOutcome {
    /// Its writes can be proposed.
    Completed(SpeculationUsage),
    /// It hit the memory limit, and keys may be evicted for it.
    Full(SpeculationUsage),
    /// It ran out of pool space.
    NoSpace(SpeculationUsage),
    /// It exceeded a limit and will be rejected on the next run.
    Retry,
    /// It failed with an error that is not the script's own reply.
    Refused(String),
    /// Other entries have changed the data.
    Invalidated,
}

/// Engine access that takes the lock for commands and releases it periodically.
struct TimeSlicedEngine<'r> {
    replica: &'r Replica,
    running: &'r RunningScript,
    engine: Option<RwLockWriteGuard<'r, Engine>>,
    /// When the lock was acquired.
    since: Instant,
    began: Instant,
    /// Time spent in writes.
    write_nanos: u64,
    /// Whether the script has been reported as slow in the server log.
    is_logged: bool,
    busy_after: Option<Duration>,
    /// The data has changed, so the run's results are invalid.
    is_invalidated: bool,
    /// Keys may be evicted for the script.
    evicts: bool,
    /// Keys must be evicted for the script.
    is_full: bool,
    trace: Trace,
}

impl<'r> TimeSlicedEngine<'r> {
    fn lock_engine(&mut self) -> Result<&mut Engine, Fatal> {
        if self.engine.is_none() {
            let mut engine = self.replica.pool.engine.write();
            self.since = clock::now();
            self.is_invalidated |= !engine.is_speculating();
            if self.is_invalidated {
                let source = StoreError::Stopped("the script was overtaken".to_owned());
                return Err(Fatal { command: "script", source });
            }
            engine.resume_speculation();
            self.engine = Some(engine);
        }
        Ok(self.engine.as_mut().expect("taken above"))
    }

    fn unlock_engine(&mut self) {
        if let Some(mut engine) = self.engine.take() {
            engine.pause_speculation();
        }
    }

    /// Charges a write's time a second time, since applying it will take as long again.
    fn charge_write(&mut self, start: Instant) -> Result<(), Fatal> {
        let nanos = clock::nanos_since(start);
        self.write_nanos += nanos;
        fuel::shorten_deadline(nanos);
        Ok(fuel::check()?)
    }

    /// Releases the engine lock if it has been held too long.
    fn yield_if_due(&mut self) {
        if self.engine.is_some() && self.since.elapsed() >= MAX_LOCK_HOLD {
            self.unlock_engine();
        }
    }
}

impl ScriptEnv for TimeSlicedEngine<'_> {
    fn execute(
        &mut self,
        speculation: &mut Speculation,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        let (engine, start) = (self.lock_engine()?, spec.is_write().then(clock::now));
        speculation.execute(engine, spec, db, argv, w)?;
        start.map(|start| self.charge_write(start)).transpose()?;
        self.yield_if_due();
        Ok(())
    }

    fn speculate(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Option<Shortage>, Fatal> {
        let (engine, start) = (self.lock_engine()?, clock::now());
        let shortage = engine.speculate(op, at)?;
        self.charge_write(start)?;
        self.yield_if_due();
        Ok(shortage)
    }

    fn is_misrouted(&mut self, (spec, db, argv): (&'static Spec, Db, Argv<'_>)) -> bool {
        self.lock_engine().is_ok_and(|engine| Engine::is_misrouted(engine, spec, db, argv))
    }

    fn with_view(&mut self, look: &mut dyn FnMut(View<'_>)) {
        // On error the script sees nothing, and is aborted at its next command.
        if let Ok(engine) = self.lock_engine() {
            look(engine.store().view());
        }
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.lock_engine()?)
    }

    fn request_eviction(&mut self) -> Result<(), Fatal> {
        if !self.evicts {
            return Ok(());
        }
        self.is_full = true;
        let source = StoreError::Stopped("keys are evicted for the script first".to_owned());
        Err(Fatal { command: "script", source })
    }

    fn check(&mut self) -> Result<(), String> {
        self.yield_if_due();
        if self.running.is_killed() {
            return Err(KILLED.to_owned());
        }
        if self.is_invalidated || self.replica.stop_reason().is_some() {
            return Err("ERR the script was overtaken".to_owned());
        }
        let elapsed = self.began.elapsed();
        if elapsed >= LOG_AFTER && !std::mem::replace(&mut self.is_logged, true) {
            self.replica.long_work.log();
        }
        if self.busy_after.is_some_and(|after| elapsed >= after) && !fuel::has_deadline() {
            self.unlock_engine();
            reject_as_busy(self.replica);
        }
        Ok(())
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn call_server(
        &mut self,
        command: (&'static Spec, Db, Argv<'_>),
        user: Option<&[u8]>,
        w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        self.unlock_engine();
        Ok(self.replica.scripting.call_server(self.replica, command, user, w))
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
        match self.lock_engine() {
            Ok(engine) => replica.scripting.permit(engine.store().view(), user, command, is_tried),
            Err(fatal) => Err(WireError::Custom(format!("ERR {fatal}"))),
        }
    }

    fn trace(&mut self, command: (&'static Spec, Db, Argv<'_>)) {
        self.trace.add(command);
        if self.trace.is_full() {
            self.unlock_engine();
            self.trace.flush();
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
    pub fn is_running(&self) -> bool {
        self.long.runs.load(Ordering::SeqCst)
    }

    /// Whether a script has finished and is ready to be proposed.
    pub(crate) fn has_ended(&self) -> bool {
        self.long.has_ended.load(Ordering::SeqCst)
    }

    /// Takes the finished script.
    pub(crate) fn take_ended(&self) -> Option<FinishedScript> {
        self.long.has_ended.swap(false, Ordering::SeqCst).then(|| self.long.ended.lock().take())?
    }

    /// Rolls back the running script, because other entries are about to change the data.
    pub(crate) fn preempt(&self, replica: &Replica) {
        if self.is_running() {
            end_speculation(replica);
        }
    }

    /// Starts a submission's speculation on a worker thread.
    pub(crate) fn run_offloaded(
        &self,
        replica: &Replica,
        submission: Arc<Submission>,
        at: OpEnv,
        evicts: (bool, bool),
    ) {
        let executor = &replica.executor;
        let (replica, term) = (replica.itself(), replica.view().term());
        self.long.runs.store(true, Ordering::SeqCst);
        drop(executor.spawn(async move {
            let (executing, script) = (Arc::clone(&replica), Arc::clone(&submission));
            let run = move || executing.scripting.run_long(&executing, &script, at, evicts);
            let how = replica.executor.offload(run).await.unwrap_or_else(|| {
                replica.scripting.preempt(&replica);
                ScriptOutcome::Refused(
                    "ERR the script failed with an internal error; see the node's log".to_owned(),
                )
            });
            *replica.scripting.long.ended.lock() =
                Some(FinishedScript { submission, at, term, how });
            replica.scripting.long.has_ended.store(true, Ordering::SeqCst);
            replica.scripting.long.runs.store(false, Ordering::SeqCst);
        }));
    }

    fn run_long(
        &self,
        replica: &Replica,
        submission: &Submission,
        at: OpEnv,
        (evicts, evicts_afterwards): (bool, bool),
    ) -> ScriptOutcome {
        let may_exceed = submission.batch().may_exceed();
        let (running, mut scripts, before) = {
            let mut engine = replica.pool.engine.write();
            engine.set_evicts_after(evicts_afterwards);
            replica.pool.engine.publish_read_snapshot(&mut engine);
            engine.begin_speculation(true);
            engine.set_speculation_may_exceed(may_exceed);
            let before = SpeculationUsage::of(&engine);
            engine.pause_speculation();
            (Arc::clone(engine.running()), self.scripts(replica, &engine), before)
        };
        let mut batch = submission.batch();
        replica.long_work.begin(&replica.read_data(), operations(batch.writes()));
        let is_script = |op: &OpRef<'_>| op.command.spec().answered_by == AnsweredBy::Script;
        if let Some((script, _)) =
            leaf_operations(operations(batch.writes())).find(is_script).map(with_user)
        {
            running.begin((script.command.spec(), Db(script.db), script.argv()), at.now_ms);
        }
        let busy_after_ms = self.long.busy_after_ms.load(Ordering::Relaxed);
        let began = clock::now();
        let mut stage = TimeSlicedEngine {
            replica,
            running: &running,
            engine: None,
            since: began,
            began,
            write_nanos: 0,
            is_logged: false,
            busy_after: (busy_after_ms > 0).then(|| Duration::from_millis(busy_after_ms)),
            is_invalidated: false,
            evicts,
            is_full: false,
            trace: self.begin_trace(),
        };
        let (databases, engine_version) = (Db::CLASSIC, replica.engine_version());
        let mut with = SpeculationContext {
            scripts: &mut scripts,
            stage: &mut stage,
            databases,
            engine_version,
            hold: None,
        };
        let outcome = batch.speculate(&mut with, &at);
        let taken =
            stage.lock_engine().map_or(SpeculationUsage::default(), |engine| before.since(engine));
        stage.unlock_engine();
        let is_killed = running.is_killed();
        running.end();
        let undoing = clock::now();
        let (is_invalidated, is_full) =
            (!end_speculation(replica) || stage.is_invalidated, stage.is_full);
        batch.record_long_speculation(stage.write_nanos, clock::nanos_since(undoing));
        let how = match outcome {
            _ if is_invalidated => ScriptOutcome::Invalidated,
            Err(_) if is_full => ScriptOutcome::Full(taken),
            // All its writes are rolled back.
            Ok(_) if is_killed => {
                ScriptOutcome::Refused(batch.last_error().unwrap_or(KILLED.to_owned()))
            }
            Ok(SpeculationEnd::Complete) => ScriptOutcome::Completed(taken),
            Ok(SpeculationEnd::Retry | SpeculationEnd::TooSlow) => ScriptOutcome::Retry,
            Err(fatal) if is_out_of_space(&fatal) => ScriptOutcome::NoSpace(taken),
            Err(fatal) => ScriptOutcome::Refused(script_error_reply(&fatal)),
        };
        if matches!(how, ScriptOutcome::Completed(_) | ScriptOutcome::Refused(_)) {
            stage.trace.flush();
        }
        match how {
            ScriptOutcome::Completed(_) => scripts.confirm_pending(),
            ScriptOutcome::Invalidated => scripts.invalidate(),
            ScriptOutcome::Refused(_)
            | ScriptOutcome::Full(_)
            | ScriptOutcome::NoSpace(_)
            | ScriptOutcome::Retry => scripts.discard_pending(),
        }
        how
    }
}

/// Rolls back the long-running script. Returns false if it was already rolled back.
fn end_speculation(replica: &Replica) -> bool {
    let mut engine = replica.pool.engine.write();
    let (was_speculating, ended) = (engine.is_speculating(), engine.end_speculation());
    replica.pool.engine.withdraw_read_snapshot();
    drop(engine);
    replica.long_work.end();
    if let Err(damage) = ended {
        replica.halt(format!("{damage}; this shard no longer accepts writes"));
    }
    was_speculating
}

/// Rejects the queued writes with a BUSY error.
fn reject_as_busy(replica: &Replica) {
    replica.queue.reject(|submission| refuse(submission, &WireError::Busy.text()));
}
