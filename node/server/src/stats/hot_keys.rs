//! HOTKEYS: on-demand tracking of the top keys by CPU time and network bytes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_host::entropy::Seeds;
use cairn_host::{clock, host};
use cairn_protocol::slot::{SlotId, slot_of};
use parking_lot::{Mutex, MutexGuard};

use super::top_keys::TopKeys;

/// The options of HOTKEYS START.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotKeysOptions {
    /// Rank keys by execution time.
    pub by_time: bool,
    /// Rank keys by request and reply bytes.
    pub by_bytes: bool,
    /// Number of keys to report.
    pub count: usize,
    /// The session's duration; `None` to run until stopped.
    pub longest: Option<Duration>,
    /// Sample one in this many commands.
    pub sample: u64,
    /// The slots to track; empty means all.
    pub slots: BTreeSet<SlotId>,
}

/// The accumulated cost of a set of commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandCost {
    /// Execution time.
    pub nanos: u64,
    /// Bytes of requests and replies.
    pub bytes: u64,
}

impl CommandCost {
    fn add(&mut self, other: CommandCost) {
        self.nanos += other.nanos;
        self.bytes += other.bytes;
    }
}

/// A tracking session and its results.
#[derive(Debug)]
pub struct Session {
    /// The session's options.
    pub options: HotKeysOptions,
    /// The session's start time, in Unix milliseconds.
    pub started_ms: u64,
    /// The cost of all commands with keys.
    pub all: CommandCost,
    /// The cost of the commands on the selected slots.
    pub selected: CommandCost,
    /// The cost of the sampled commands on the selected slots.
    pub sampled: CommandCost,
    /// Network bytes attributed to keys.
    pub key_bytes: u64,
    by_time: TopKeys,
    by_bytes: TopKeys,
    started: Instant,
    /// The final duration, once the session has ended.
    took: Option<Duration>,
    /// The process's user and system CPU seconds at the start.
    cpu_at_start: (f64, f64),
    seeds: Seeds,
}

impl Session {
    fn new(options: HotKeysOptions) -> Session {
        Session {
            options,
            started_ms: clock::wall_ms(),
            all: CommandCost::default(),
            selected: CommandCost::default(),
            sampled: CommandCost::default(),
            key_bytes: 0,
            by_time: TopKeys::default(),
            by_bytes: TopKeys::default(),
            started: clock::now(),
            took: None,
            cpu_at_start: host::cpu_seconds(),
            seeds: Seeds::new(),
        }
    }

    /// Whether the session is running.
    pub fn is_active(&self) -> bool {
        self.took.is_none()
    }

    /// Returns the session's duration so far.
    pub fn duration(&self) -> Duration {
        self.took.unwrap_or_else(|| self.started.elapsed())
    }

    /// Returns the process's user and system CPU time since the session began.
    pub fn cpu_ms(&self) -> [u64; 2] {
        let (user, kernel) = host::cpu_seconds();
        [user - self.cpu_at_start.0, kernel - self.cpu_at_start.1]
            .map(|seconds| (seconds * 1000.0) as u64)
    }

    /// Returns the top keys by execution time, in nanoseconds.
    pub fn top_by_time(&self) -> Vec<(&[u8], u64)> {
        self.by_time.heaviest(self.options.count)
    }

    /// Returns the top keys by network bytes.
    pub fn top_by_bytes(&self) -> Vec<(&[u8], u64)> {
        self.by_bytes.heaviest(self.options.count)
    }

    fn note<'a>(&mut self, keys: impl ExactSizeIterator<Item = &'a [u8]>, taken: CommandCost) {
        let count = keys.len() as u64;
        let mut keys = keys.peekable();
        let Some(first) = keys.peek() else { return };
        self.all.add(taken);
        let slots = &self.options.slots;
        if !slots.is_empty() && !slots.contains(&slot_of(first)) {
            return;
        }
        self.selected.add(taken);
        if self.options.sample > 1 && !self.seeds.next_seed().is_multiple_of(self.options.sample) {
            return;
        }
        self.sampled.add(taken);
        for key in keys {
            if self.options.by_time {
                self.by_time.add(key, taken.nanos / count);
            }
            if self.options.by_bytes {
                self.by_bytes.add(key, taken.bytes / count);
                self.key_bytes += taken.bytes / count;
            }
        }
    }
}

/// The state of HOTKEYS.
#[derive(Debug, Default)]
pub struct HotKeys {
    /// Whether a session is running. A separate flag keeps the per-command check cheap.
    is_on: AtomicBool,
    session: Mutex<Option<Session>>,
}

impl HotKeys {
    /// Whether commands must be recorded.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Locks the current or most recent session.
    pub fn session(&self) -> MutexGuard<'_, Option<Session>> {
        let mut session = self.session.lock();
        if let Some(session) = session.as_mut()
            && let Some(longest) = session.options.longest
            && session.is_active()
            && session.started.elapsed() >= longest
        {
            session.took = Some(longest);
            self.is_on.store(false, Ordering::Relaxed);
        }
        session
    }

    /// Starts a session. Returns false if one is running.
    pub fn start(&self, options: HotKeysOptions) -> bool {
        let mut session = self.session();
        if session.as_ref().is_some_and(Session::is_active) {
            return false;
        }
        *session = Some(Session::new(options));
        self.is_on.store(true, Ordering::Relaxed);
        true
    }

    /// Stops the session and keeps its results. Returns false if none is running.
    pub fn stop(&self) -> bool {
        let mut session = self.session();
        let Some(session) = session.as_mut().filter(|session| session.is_active()) else {
            return false;
        };
        session.took = Some(session.started.elapsed());
        self.is_on.store(false, Ordering::Relaxed);
        true
    }

    /// Discards the results. Returns false while a session is running.
    pub fn reset(&self) -> bool {
        let mut session = self.session();
        if session.as_ref().is_some_and(Session::is_active) {
            return false;
        }
        *session = None;
        true
    }

    /// Records commands, each with its keys and cost.
    pub fn note<'a, K>(&self, commands: impl Iterator<Item = (K, CommandCost)>)
    where
        K: ExactSizeIterator<Item = &'a [u8]>,
    {
        let mut session = self.session();
        if let Some(session) = session.as_mut().filter(|session| session.is_active()) {
            commands.for_each(|(keys, taken)| session.note(keys, taken));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(hot: &HotKeys, keys: &[&str], nanos: u64, bytes: u64) {
        let keys = keys.iter().map(|key| key.as_bytes());
        hot.note(std::iter::once((keys, CommandCost { nanos, bytes })));
    }

    fn options() -> HotKeysOptions {
        HotKeysOptions {
            by_time: true,
            by_bytes: true,
            count: 2,
            sample: 1,
            ..HotKeysOptions::default()
        }
    }

    #[test]
    fn keys_of_one_command_share_its_cost() {
        let hot = HotKeys::default();
        note(&hot, &["early"], 1, 1);
        assert!(!hot.is_on() && !hot.stop() && hot.reset());
        assert!(hot.start(options()) && hot.is_on());
        assert!(!hot.start(options()) && !hot.reset());
        note(&hot, &["a", "b", "c"], 300, 31);
        note(&hot, &["b"], 50, 5);
        note(&hot, &[], 1000, 1000);
        assert!(hot.stop() && !hot.stop() && !hot.is_on());
        note(&hot, &["late"], 9000, 9000);
        let session = hot.session();
        let session = session.as_ref().expect("it is kept");
        assert_eq!(session.top_by_time(), [(&b"b"[..], 150), (b"a", 100)]);
        assert_eq!(session.top_by_bytes(), [(&b"b"[..], 15), (b"a", 10)]);
        assert_eq!((session.all, session.key_bytes), (CommandCost { nanos: 350, bytes: 36 }, 35));
    }

    #[test]
    fn slots_are_filtered_and_commands_sampled() {
        let hot = HotKeys::default();
        let slots = BTreeSet::from([slot_of(b"foo")]);
        assert!(hot.start(HotKeysOptions { slots, sample: 4, ..options() }));
        (0..4000).for_each(|_| note(&hot, &["foo"], 1, 1));
        (0..4000).for_each(|_| note(&hot, &["bar"], 1, 1));
        let session = hot.session();
        let session = session.as_ref().expect("it goes on");
        assert_eq!((session.all.nanos, session.selected.nanos), (8000, 4000));
        assert!((600..1400).contains(&session.sampled.nanos), "{:?}", session.sampled);
        assert_eq!(session.top_by_time(), [(&b"foo"[..], session.sampled.nanos)]);
    }

    #[test]
    fn a_session_ends_after_its_duration() {
        let hot = HotKeys::default();
        assert!(hot.start(HotKeysOptions { longest: Some(Duration::ZERO), ..options() }));
        note(&hot, &["a"], 1, 1);
        assert!(!hot.is_on() && !hot.stop());
        assert_eq!(hot.session().as_ref().map(|session| session.all.nanos), Some(0));
        assert!(hot.start(options()));
    }
}
