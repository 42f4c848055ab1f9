//! ACL LOG: recent denials on this node.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_acl::selector::Denied;
use cairn_protocol::command::Spec;
use cairn_protocol::resp::Argv;
use parking_lot::Mutex;

/// Identical denials within this window are merged, as in Redis.
const MERGE_WINDOW_MS: u64 = 60_000;
/// Names are truncated to this length, since any client can send a multi-megabyte name.
const NAME_BYTES_MAX: usize = 1024;

/// The kind of an ACL denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The command is not permitted.
    Command,
    /// A key is not permitted.
    Key,
    /// A channel is not permitted.
    Channel,
    /// A database is not permitted.
    Database,
    /// Authentication failed.
    Auth,
}

impl Reason {
    /// Returns the name shown in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Database => "database",
            Reason::Auth => "auth",
        }
    }
}

/// Returns the reason and object to log for a denial.
pub fn reason(denied: Denied, spec: &'static Spec, argv: Argv<'_>) -> (Reason, Vec<u8>) {
    match denied {
        Denied::Command => (Reason::Command, spec.name.into()),
        Denied::Database(Some(db)) => (Reason::Database, db.to_string().into()),
        Denied::Database(None) => (Reason::Database, spec.name.into()),
        Denied::DatabaseName(at) => (Reason::Database, argv.get(at).unwrap_or_default().into()),
        Denied::Key(at) => (Reason::Key, argv.get(at).unwrap_or_default().into()),
        Denied::Channel(at) => (Reason::Channel, argv.get(at).unwrap_or_default().into()),
    }
}

/// An ACL LOG entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Number of occurrences.
    pub count: u64,
    /// The kind of denial.
    pub reason: Reason,
    /// The command's context: `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The denied command, key or channel. For an authentication failure, the command that
    /// attempted it.
    pub object: Vec<u8>,
    /// The user name.
    pub user: Vec<u8>,
    /// The client's CLIENT LIST line.
    pub client: String,
    /// Increasing, and unique within the process.
    pub id: u64,
    /// First occurrence, in Unix milliseconds.
    pub created_ms: u64,
    /// Last occurrence, in Unix milliseconds.
    pub updated_ms: u64,
}

impl Entry {
    /// Creates an entry; `client` is the CLIENT LIST line. The log fills in the id and times.
    pub fn new(
        reason: Reason,
        context: &'static str,
        object: &[u8],
        user: &[u8],
        client: String,
    ) -> Entry {
        Entry {
            count: 1,
            reason,
            context,
            object: object[..object.len().min(NAME_BYTES_MAX)].to_vec(),
            user: user[..user.len().min(NAME_BYTES_MAX)].to_vec(),
            client,
            id: 0,
            created_ms: 0,
            updated_ms: 0,
        }
    }
}

/// A bounded log of recent denials.
#[derive(Debug, Default)]
pub struct Log {
    entries: Mutex<VecDeque<Entry>>,
    next_id: AtomicU64,
}

impl Log {
    /// Records a denial and trims the log to `max_len`. Sets the entry's id and times.
    pub fn push(&self, mut entry: Entry, now_ms: u64, max_len: usize) {
        let mut entries = self.entries.lock();
        let is_similar = |known: &Entry| {
            (known.reason, known.context) == (entry.reason, entry.context)
                && known.object == entry.object
                && known.user == entry.user
                && now_ms.saturating_sub(known.updated_ms) <= MERGE_WINDOW_MS
        };
        match entries.iter().position(is_similar).and_then(|at| entries.remove(at)) {
            Some(known) => {
                entry = Entry { count: known.count + 1, client: entry.client, ..known };
            }
            None => {
                entry.id = self.next_id.fetch_add(1, Ordering::Relaxed);
                entry.created_ms = now_ms;
            }
        }
        entry.updated_ms = now_ms;
        entries.push_front(entry);
        entries.truncate(max_len);
    }

    /// Returns up to `count` entries, newest first.
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// Clears the log.
    pub fn reset(&self) {
        self.entries.lock().clear();
    }
}
