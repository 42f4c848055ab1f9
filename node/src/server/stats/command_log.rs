//! SLOWLOG and COMMANDLOG: the last commands that took longer than they should, were sent much or answered much.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_protocol::command::{CommandId, Flags, Spec, secrets};
use cairn_protocol::resp::Argv;
use parking_lot::Mutex;

/// Arguments kept of one entry, and bytes of each, as in Redis.
const MAX_ARGS: usize = 32;
const MAX_ARG_BYTES: usize = 128;
/// Entries in each log of a tenant.
const TENANT_ENTRIES_MAX: usize = 16;

/// What probes and monitoring ask every few seconds: on a busy machine it would push out all that clients do.
const ASKED_BY_PROBES: [CommandId; 2] = [CommandId::DbSize, CommandId::Info];

/// Whether a command is kept when it is slow or large.
pub fn is_kept(spec: &Spec) -> bool {
    !spec.flags.contains(Flags::SKIP_SLOWLOG) && !ASKED_BY_PROBES.contains(&spec.id)
}

/// A command that was kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Rising, never used twice while the process runs.
    pub id: u64,
    /// Unix time in seconds.
    pub at_seconds: u64,
    /// Microseconds it took, or bytes of it or its reply: what its log is about.
    pub amount: u64,
    /// Its arguments, cut.
    pub args: Vec<Vec<u8>>,
    /// The client's address.
    pub address: String,
    /// The client's name.
    pub name: String,
}

/// The newest commands of one kind.
#[derive(Debug, Default)]
pub struct CommandLog {
    entries: Mutex<VecDeque<Entry>>,
    next_id: AtomicU64,
}

/// The logs of the whole node, and those of each tenant.
#[derive(Debug, Default)]
pub struct AllCommandLogs(Mutex<BTreeMap<Option<u64>, Arc<CommandLogs>>>);

impl AllCommandLogs {
    /// Those of a tenant, or of the node.
    pub fn of(&self, tenant: Option<u64>) -> Arc<CommandLogs> {
        Arc::clone(self.0.lock().entry(tenant).or_default())
    }

    /// Keeps an entry in a log of the node, and in the same of its client's tenant.
    pub fn push(
        &self,
        log: fn(&CommandLogs) -> &CommandLog,
        tenant: Option<u64>,
        entry: Entry,
        max_len: usize,
    ) {
        if tenant.is_some() {
            log(&self.of(tenant)).push(entry.clone(), max_len.min(TENANT_ENTRIES_MAX));
        }
        log(&self.of(None)).push(entry, max_len);
    }

    /// Forgets those of a tenant that was deleted.
    pub fn remove(&self, tenant: u64) {
        self.0.lock().remove(&Some(tenant));
    }
}

/// One log of each kind.
#[derive(Debug, Default)]
pub struct CommandLogs {
    /// Commands that took long.
    pub slow: CommandLog,
    /// Commands with large requests.
    pub large_requests: CommandLog,
    /// Commands with large replies.
    pub large_replies: CommandLog,
}

impl CommandLogs {
    /// The log that COMMANDLOG calls `name`.
    pub fn named(&self, name: &[u8]) -> Option<&CommandLog> {
        match name.to_ascii_lowercase().as_slice() {
            b"slow" => Some(&self.slow),
            b"large-request" => Some(&self.large_requests),
            b"large-reply" => Some(&self.large_replies),
            _ => None,
        }
    }
}

impl CommandLog {
    /// Keeps an entry, and at most `max_len` in all. Its `id` is set here.
    pub fn push(&self, mut entry: Entry, max_len: usize) {
        entry.id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut entries = self.entries.lock();
        entries.push_front(entry);
        entries.truncate(max_len);
    }

    /// The newest `count`.
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Forgets all.
    pub fn reset(&self) {
        self.entries.lock().clear();
    }
}

/// Bytes that a request has as clients send it.
pub fn request_bytes(argv: Argv<'_>) -> u64 {
    // A line says how many there are, or how long one is: `*3`, `$5`.
    let line = |number: usize| 4 + u64::from(number.max(1).ilog10());
    line(argv.len()) + argv.iter().map(|arg| line(arg.len()) + arg.len() as u64 + 2).sum::<u64>()
}

/// Arguments as these logs keep them: some, cut, with a word on what is missing, and no secrets.
pub fn cut_args(spec: &'static Spec, argv: Argv<'_>) -> Vec<Vec<u8>> {
    let kept = if argv.len() > MAX_ARGS { MAX_ARGS - 1 } else { argv.len() };
    let mut args: Vec<Vec<u8>> = secrets::shown(spec, argv).take(kept).map(cut_arg).collect();
    if kept < argv.len() {
        args.push(format!("... ({} more arguments)", argv.len() - kept).into_bytes());
    }
    args
}

fn cut_arg(arg: &[u8]) -> Vec<u8> {
    let mut cut = arg[..arg.len().min(MAX_ARG_BYTES)].to_vec();
    if cut.len() < arg.len() {
        let rest = format!("... ({} more bytes)", arg.len() - cut.len());
        cut.extend_from_slice(rest.as_bytes());
    }
    cut
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(us: u64) -> Entry {
        Entry {
            id: 0,
            at_seconds: 1,
            amount: us,
            args: vec![],
            address: String::new(),
            name: String::new(),
        }
    }

    #[test]
    fn keeps_the_newest_and_numbers_go_on_after_a_reset() {
        let log = CommandLog::default();
        (0..5).for_each(|us| log.push(entry(us), 3));
        assert_eq!(log.newest(2).iter().map(|e| e.id).collect::<Vec<_>>(), [4, 3]);
        assert_eq!(log.len(), 3);
        log.reset();
        log.push(entry(9), 3);
        assert_eq!(log.newest(10)[0].id, 5);
        log.push(entry(9), 0);
        assert!(log.is_empty());
    }

    #[test]
    fn a_request_has_the_bytes_that_clients_send() {
        for (words, sent) in [
            (&["PING"][..], "*1\r\n$4\r\nPING\r\n"),
            (&["SET", "a", ""], "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$0\r\n\r\n"),
            (&["ECHO", "0123456789"], "*2\r\n$4\r\nECHO\r\n$10\r\n0123456789\r\n"),
        ] {
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            assert_eq!(request_bytes(Argv::from(&words[..])), sent.len() as u64, "{sent:?}");
        }
    }

    #[test]
    fn what_probes_ask_pushes_nothing_out() {
        let kept = [CommandId::Get, CommandId::Keys, CommandId::Info, CommandId::DbSize];
        assert_eq!(kept.map(|id| is_kept(id.spec())), [true, true, false, false]);
    }

    #[test]
    fn long_requests_are_cut_as_redis_cuts_them() {
        let long = [b'x'; 130];
        let args: Vec<&[u8]> = std::iter::repeat_n(&long[..], 40).collect();
        let cut = cut_args(CommandId::Del.spec(), Argv::from(&args[..]));
        assert_eq!(cut.len(), 32);
        assert_eq!(cut[31], b"... (9 more arguments)");
        assert!(cut[0].ends_with(b"x... (2 more bytes)"));
        let login: [&[u8]; 2] = [b"AUTH", &long];
        assert_eq!(cut_args(CommandId::Auth.spec(), Argv::from(&login))[1], b"(redacted)");
    }
}
