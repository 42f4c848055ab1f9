//! Runs scripts on the engine's trial, and answers what they ask of the server.

mod log;
pub(super) mod long;
pub(super) mod short;
mod trace;

use std::sync::OnceLock;
use std::time::Duration;

use cairn_engine::{Engine, Fatal, PANICKED, Scripts};
use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::fuel::{self, Bound};
use cairn_protocol::ids::Term;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::{Db, StoreError, View};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use self::log::ScriptLog;
use self::long::LongScript;
use self::trace::{Monitor, Trace};
use crate::shard::replica::Replica;

/// How long scripts may hold up everybody else.
pub(super) const HOLD: Duration = Duration::from_millis(1);
/// The memory that the interpreter may take, the scripts that it has compiled among it.
const MACHINE_BYTES: usize = 256 << 20;

/// How many clients get what is published to a channel, or a shard channel.
pub type CountReceivers = Box<dyn Fn(Db, bool, &[u8]) -> usize + Send + Sync>;
/// Whether a user may execute a command in a script, which sees this view; the last word says that it is about
/// to be.
pub type Permit = Box<
    dyn Fn(View<'_>, &[u8], (&'static Spec, Db, Argv<'_>), bool) -> Result<Option<u64>, WireError>
        + Send
        + Sync,
>;

/// The server's reply to a command of its own for that restricted user, or for any other; None when it is none such.
pub type AskServer = Box<
    dyn Fn(&Replica, (&'static Spec, Db, Argv<'_>), Option<&[u8]>, Proto) -> Option<Vec<u8>>
        + Send
        + Sync,
>;

/// The bytes that a trial has taken, noted before it is taken back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Taken {
    /// Of the memory limit.
    pub(super) content_bytes: u64,
    /// Of the pool.
    pub(super) pool_bytes: u64,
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

/// Does work of the server's for a script. Nothing cuts it off in its middle.
fn uncut<T: Default>(work: impl FnOnce() -> T) -> T {
    fuel::within(Bound::NONE, work).unwrap_or_default()
}

/// The interpreter of one replica, and the server as its scripts see it.
#[derive(Default)]
pub struct Scripting {
    /// The interpreter, and the term in which it looked which scripts there are.
    machine: Mutex<Option<(Term, Scripts)>>,
    /// The script that takes long.
    long: LongScript,
    log: ScriptLog,
    count_receivers: OnceLock<CountReceivers>,
    permit: OnceLock<Permit>,
    /// The server's replies to scripts.
    ask_server: OnceLock<AskServer>,
    monitor: OnceLock<Monitor>,
}

impl Scripting {
    /// Has `count` say how many clients get what is published to a channel, or a shard channel; the first
    /// one counts.
    pub fn count_receivers_by(&self, count: CountReceivers) {
        let _ = self.count_receivers.set(count);
    }

    /// Has `permit` say what users may do in scripts; the first one does.
    pub fn permit_by(&self, permit: Permit) {
        let _ = self.permit.set(permit);
    }

    /// Has `ask` answer scripts what is the server's to answer; the first one does.
    pub fn ask_server_by(&self, ask: AskServer) {
        let _ = self.ask_server.set(ask);
    }

    /// Has `monitor` show the commands of scripts; the first one does.
    pub fn monitor_by(&self, monitor: Monitor) {
        let _ = self.monitor.set(monitor);
    }

    pub(super) fn begin_trace(&self) -> Trace {
        Trace::new(self.monitor.get())
    }

    /// Has the server answer; false when it is nothing that it answers scripts.
    fn ask_server(
        &self,
        replica: &Replica,
        command: (&'static Spec, Db, Argv<'_>),
        user: Option<&[u8]>,
        w: &mut Writer<'_>,
    ) -> bool {
        let answer = uncut(|| self.ask_server.get()?(replica, command, user, w.proto()));
        answer.map(|answer| w.raw(&answer)).is_some()
    }

    fn permit(
        &self,
        view: View<'_>,
        user: &[u8],
        command: (&'static Spec, Db, Argv<'_>),
        is_tried: bool,
    ) -> Result<Option<u64>, WireError> {
        match self.permit.get() {
            Some(permit) => permit(view, user, command, is_tried),
            None => Err(WireError::NoPerm("nobody knows what this user may do".to_owned())),
        }
    }

    fn receivers(&self, db: Db, is_sharded: bool, channel: &[u8]) -> usize {
        self.count_receivers.get().map_or(0, |count| count(db, is_sharded, channel))
    }

    /// The interpreter, which knows which scripts there are.
    pub(super) fn scripts(
        &self,
        replica: &Replica,
        engine: &Engine,
    ) -> MappedMutexGuard<'_, Scripts> {
        replica.note_switch(engine);
        let mut scripts = self.machine.lock();
        let term = if replica.is_alone() { Term(0) } else { replica.view.term() };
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

    /// Has the interpreter look again which scripts there are.
    pub(super) fn forget(&self) {
        self.machine.lock().iter_mut().for_each(|(_, scripts)| scripts.forget());
    }

    /// The same, but it never waits.
    pub(super) fn forget_unless_running(&self) {
        if let Some(Some((_, scripts))) = self.machine.try_lock().as_deref_mut() {
            scripts.forget();
        }
    }
}

/// The error for a client whose script could not be executed to its end.
pub(super) fn why_not(fatal: &Fatal) -> String {
    match &fatal.source {
        StoreError::TooLong { .. } => format!("ERR {}; nothing of it was written", fatal.source),
        StoreError::Refused(reply) => reply.clone(),
        StoreError::Panicked(_) => PANICKED.to_owned(),
        _ => format!("CORRUPT {fatal}"),
    }
}
