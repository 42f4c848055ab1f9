//! Inline runs: scripts that finish within a millisecond hold the engine lock throughout.

use std::time::Duration;

use cairn_engine::{Engine, Fatal, OpEnv, ScriptEnv, Shortage, Speculation};
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, Spec};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Writer};
use cairn_raft::runtime::Instant;
use cairn_store::{Db, StoreError, View};

use super::Trace;
use crate::capacity::SLOW_BYTES;
use crate::replica::Replica;

/// Why an inline run did not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// It exceeded the time budget.
    TooSlow,
    /// Memory is full, and keys may be evicted.
    Full,
    /// A script exceeded a limit and will be rejected on the next run.
    Retry,
}

/// Engine access that holds the lock from the first script to the last.
pub(crate) struct LockedEngine<'e> {
    pub(crate) replica: &'e Replica,
    pub(crate) engine: &'e mut Engine,
    pub(crate) until: Instant,
    pub(crate) evicts: bool,
    pub(crate) stopped: Option<Interruption>,
    pub(crate) trace: Trace,
}

const STOPPED: &str = "ERR the script is executed again";

impl LockedEngine<'_> {
    fn stop(&mut self, why: Interruption) -> Fatal {
        self.stopped = Some(why);
        Fatal { command: "script", source: StoreError::Stopped(STOPPED.to_owned()) }
    }
}

impl ScriptEnv for LockedEngine<'_> {
    fn execute(
        &mut self,
        speculation: &mut Speculation,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        if self.replica.executor.now() >= self.until {
            return Err(self.stop(Interruption::TooSlow));
        }
        if spec.answered_by == AnsweredBy::Read {
            return match speculation.read_or_defer(self.engine, spec, db, argv, w)? {
                true => Ok(()),
                false => Err(self.stop(Interruption::TooSlow)),
            };
        }
        if self.engine.effort(&OpRef::new(spec.id, db.0, argv)) >= SLOW_BYTES {
            return Err(self.stop(Interruption::TooSlow));
        }
        speculation.execute(self.engine, spec, db, argv, w)
    }

    fn speculate(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Option<Shortage>, Fatal> {
        if self.engine.effort(op) >= SLOW_BYTES {
            return Err(self.stop(Interruption::TooSlow));
        }
        self.engine.speculate(op, at)
    }

    fn is_misrouted(&mut self, (spec, db, argv): (&'static Spec, Db, Argv<'_>)) -> bool {
        Engine::is_misrouted(self.engine, spec, db, argv)
    }

    fn with_view(&mut self, look: &mut dyn FnMut(View<'_>)) {
        look(self.engine.store().view());
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.engine)
    }

    fn request_eviction(&mut self) -> Result<(), Fatal> {
        if self.evicts { Err(self.stop(Interruption::Full)) } else { Ok(()) }
    }

    fn check(&mut self) -> Result<(), String> {
        match self.replica.executor.now() < self.until {
            true => Ok(()),
            false => Err(self.stop(Interruption::TooSlow).to_string()),
        }
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn call_server(
        &mut self,
        _command: (&'static Spec, Db, Argv<'_>),
        _user: Option<&[u8]>,
        _w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        // Rerun the script on a worker thread: a server-level command would take the engine lock,
        // which is held here.
        Err(self.stop(Interruption::TooSlow))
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
        self.replica.scripting.permit(self.engine.store().view(), user, command, is_tried)
    }

    fn trace(&mut self, command: (&'static Spec, Db, Argv<'_>)) {
        self.trace.add(command);
    }

    fn log(&mut self, who: Option<&[u8]>, level: i64, text: &[u8]) {
        self.replica.scripting.log.write(who, level, text);
    }
}
