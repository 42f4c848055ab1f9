//! State of a long-running script, for commands that inspect or kill it.

use std::sync::atomic::{AtomicBool, Ordering};

use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::database;
use cairn_protocol::resp::Argv;
use cairn_store::Db;
use parking_lot::{Mutex, MutexGuard};

/// The script running on a background thread, if any.
#[derive(Debug, Default)]
pub struct RunningScript {
    script: Mutex<Option<ScriptInfo>>,
    is_killed: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct ScriptInfo {
    /// The function name; empty for a plain script.
    pub(crate) name: Vec<u8>,
    pub(crate) command: Vec<Vec<u8>>,
    pub(crate) since_ms: u64,
    db: Db,
}

impl ScriptInfo {
    /// Whether a client in `db` may see the script. Clients in databases 0 to 15 see every script,
    /// since confined users never select those. Other clients see only their own family's.
    pub(crate) fn is_seen_from(&self, db: Db) -> bool {
        db.0 < database::CLASSIC || db.family() == self.db.family()
    }
}

impl RunningScript {
    /// Registers a script started by this command.
    pub fn begin(&self, (spec, db, argv): (&Spec, Db, Argv<'_>), now_ms: u64) {
        let is_function = matches!(spec.id, CommandId::FCall | CommandId::FCallRo);
        let name = argv.get(1).filter(|_| is_function).unwrap_or_default().to_vec();
        let command = argv.iter().map(<[u8]>::to_vec).collect();
        *self.script.lock() = Some(ScriptInfo { name, command, since_ms: now_ms, db });
    }

    pub(crate) fn script(&self) -> MutexGuard<'_, Option<ScriptInfo>> {
        self.script.lock()
    }

    /// Unregisters the script.
    pub fn end(&self) {
        *self.script.lock() = None;
        self.is_killed.store(false, Ordering::Release);
    }

    /// Whether a kill was requested.
    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Requests a kill if a script is running and visible from `db`.
    pub fn kill(&self, db: Db) -> bool {
        let script = self.script.lock();
        let is_seen = script.as_ref().is_some_and(|about| about.is_seen_from(db));
        self.is_killed.fetch_or(is_seen, Ordering::AcqRel);
        is_seen
    }
}
