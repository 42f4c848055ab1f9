//! A script's execution environment and host.

use std::time::Duration;

use cairn_lua::Host;
use cairn_protocol::command::Spec;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::{WireError, database, fuel};
use cairn_store::{Db, View};

use super::scripts::ReadHook;
use super::{CallDispatcher, ScriptPermissions, Speculation};
use crate::base::failure::Fatal;
use crate::base::seeded_rng::OpEnv;
use crate::capacity::speculation::Shortage;
use crate::entry::engine::Engine;
use crate::keyspace::database_names::name_of;

/// A script's environment: speculative state, or a read-only root.
pub trait ScriptEnv {
    /// Executes an engine command and records it if it changes anything.
    ///
    /// # Errors
    /// As [`Speculation::execute`]. The script must abort.
    fn execute(
        &mut self,
        speculation: &mut Speculation,
        command: (&'static Spec, Db, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal>;

    /// Speculatively executes a non-script operation that precedes others in the same entry.
    ///
    /// # Errors
    /// As [`Engine::speculate`].
    fn speculate(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Option<Shortage>, Fatal>;

    /// Whether a command names a key that another shard owns.
    fn is_misrouted(&mut self, command: (&'static Spec, Db, Argv<'_>)) -> bool;

    /// Calls `visit` with the current view.
    fn with_view(&mut self, visit: &mut dyn FnMut(View<'_>));

    /// Returns the engine, including the speculative writes so far.
    ///
    /// # Errors
    /// Speculative execution has ended. The script must abort.
    fn engine(&mut self) -> Result<&Engine, Fatal>;

    /// Reports that the shard's memory limit blocks a write.
    ///
    /// # Errors
    /// Keys will be evicted. The script must abort and is retried afterwards.
    fn request_eviction(&mut self) -> Result<(), Fatal>;

    /// Checks whether the script may continue.
    ///
    /// # Errors
    /// The error text that aborts it.
    fn check(&mut self) -> Result<(), String>;

    /// Returns the time spent so far; zero in environments that run nothing slow.
    fn elapsed(&self) -> Duration;

    /// Forwards a server command, as the restricted `user` if given. Returns false, without a
    /// reply, if the server does not handle it.
    ///
    /// # Errors
    /// As [`Speculation::execute`], if the script must be rerun in another environment.
    fn call_server(
        &mut self,
        command: (&'static Spec, Db, Argv<'_>),
        user: Option<&[u8]>,
        w: &mut Writer<'_>,
    ) -> Result<bool, Fatal>;

    /// Returns the number of subscribers to a channel or shard channel.
    fn receivers(&mut self, db: Db, is_sharded: bool, channel: &[u8]) -> usize;

    /// Checks a user's permission for a script's command and returns the user's home. `is_tried`
    /// marks an actual call, whose denial is logged.
    ///
    /// # Errors
    /// The permission error.
    fn permit(
        &mut self,
        user: &[u8],
        command: (&'static Spec, Db, Argv<'_>),
        is_tried: bool,
    ) -> Result<Option<u64>, WireError>;

    /// Reports a script's command to MONITOR.
    fn trace(&mut self, _command: (&'static Spec, Db, Argv<'_>)) {}

    /// Writes a script's message to the node's log at a Redis log level. `who` is its tenant or
    /// restricted user.
    fn log(&mut self, who: Option<&[u8]>, level: i64, text: &[u8]);
}

/// Checks a user's permission for a command, as [`ScriptEnv::permit`] does.
pub type PermissionCheck<'a> =
    &'a dyn Fn(&[u8], (&'static Spec, Db, Argv<'_>)) -> Result<Option<u64>, WireError>;

/// Runs a script directly on an engine in speculative execution. The script holds the engine
/// throughout and is never interrupted.
pub struct DirectEnv<'a> {
    /// The engine.
    pub engine: &'a mut Engine,
    /// Applies to the scripts of restricted users.
    pub permit: PermissionCheck<'a>,
}

impl<'a> DirectEnv<'a> {
    /// Creates an environment that permits every command.
    pub fn new(engine: &'a mut Engine) -> DirectEnv<'a> {
        DirectEnv { engine, permit: &|_, _| Ok(None) }
    }
}

impl ScriptEnv for DirectEnv<'_> {
    fn execute(
        &mut self,
        speculation: &mut Speculation,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        speculation.execute(self.engine, spec, db, argv, w)
    }

    fn speculate(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Option<Shortage>, Fatal> {
        self.engine.speculate(op, at)
    }

    fn is_misrouted(&mut self, (spec, db, argv): (&'static Spec, Db, Argv<'_>)) -> bool {
        self.engine.is_misrouted(spec, db, argv)
    }

    fn with_view(&mut self, visit: &mut dyn FnMut(View<'_>)) {
        visit(self.engine.store.view());
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.engine)
    }

    fn request_eviction(&mut self) -> Result<(), Fatal> {
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        Ok(())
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
        Ok(false)
    }

    fn receivers(&mut self, _db: Db, _is_sharded: bool, _channel: &[u8]) -> usize {
        0
    }

    fn permit(
        &mut self,
        user: &[u8],
        command: (&'static Spec, Db, Argv<'_>),
        _is_tried: bool,
    ) -> Result<Option<u64>, WireError> {
        (self.permit)(user, command)
    }

    fn log(&mut self, _who: Option<&[u8]>, _level: i64, _text: &[u8]) {}
}

/// The host that the Lua machine calls during one script.
pub(super) struct ScriptHost<'s> {
    stage: &'s mut dyn ScriptEnv,
    speculation: &'s mut Speculation,
    calls: CallDispatcher<'s>,
    /// Time limit for loading a library, on the environment's clock.
    loads_until: Option<Duration>,
    /// An error that aborts the script and invalidates its results.
    pub(super) fatal: Option<Fatal>,
}

impl<'s> ScriptHost<'s> {
    pub(super) fn new(
        stage: &'s mut dyn ScriptEnv,
        speculation: &'s mut Speculation,
        db: Db,
        rights: ScriptPermissions,
        user: Option<&[u8]>,
    ) -> ScriptHost<'s> {
        let calls = CallDispatcher::new(db, rights, user);
        ScriptHost { stage, speculation, calls, loads_until: None, fatal: None }
    }

    /// Sets the callback to run before each of the script's reads.
    pub(super) fn set_read_hook(&mut self, note: Option<ReadHook<'s>>) {
        self.calls.note_read = note;
    }

    /// Sets the timeout for loading a library.
    pub(super) fn with_load_timeout(self, longest: Duration) -> ScriptHost<'s> {
        ScriptHost { loads_until: Some(self.stage.elapsed().saturating_add(longest)), ..self }
    }
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, argv: Argv<'_>, proto: Proto, out: &mut Vec<u8>) {
        let start = out.len();
        let mut w = Writer::new(out, proto);
        let called = match self.fatal {
            Some(_) => return w.error_text("ERR the script has ended"),
            None => fuel::catch(|| self.calls.call(self.speculation, self.stage, argv, &mut w))
                .unwrap_or_else(|cut_off| Err(cut_off.into())),
        };
        if let Err(fatal) = called {
            out.truncate(start);
            Writer::new(out, proto).error_text(&format!("ERR {fatal}"));
            self.fatal = Some(fatal);
        }
    }

    fn check(&mut self) -> Result<(), String> {
        if let Err(cut_off) = fuel::check() {
            self.fatal.get_or_insert(cut_off.into());
        }
        match &self.fatal {
            Some(fatal) => Err(format!("ERR {fatal}")),
            None if self.loads_until.is_some_and(|until| self.stage.elapsed() > until) => {
                Err("ERR FUNCTION LOAD timeout".to_owned())
            }
            None => self.stage.check(),
        }
    }

    fn log(&mut self, level: i64, text: &[u8]) {
        let (db, mut who) = (self.calls.db, self.calls.user.clone());
        if database::tenant(db.0).is_some() {
            // Looking up the tenant's name may exceed the script's execution limit. Ignore that
            // here; the next check aborts the script.
            let _ = fuel::catch(|| {
                self.stage.with_view(&mut |view| who = name_of(&view, db).unwrap_or_default())
            });
        }
        self.stage.log(who.as_deref(), level, text);
    }

    fn permits(&mut self, argv: Argv<'_>) -> Option<bool> {
        fuel::catch(|| self.calls.permits(self.stage, argv)).unwrap_or_default()
    }
}
