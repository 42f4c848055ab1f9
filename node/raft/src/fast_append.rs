//! Follower fast path: under a stable leader, small appends are logged and acknowledged without
//! openraft. openraft gets them as one append at the next tick, or before any other message. So no
//! client waits while a follower applies.
//!
//! openraft would have accepted each of them: it has that leader's vote, and the entries follow the
//! last one it logged. It must not vote before it knows them, so every election
//! [pauses](FastAppend::pause) this path. As a backstop, the log would [reject the
//! vote](FastAppend::on_vote).
//!
//! This path saves 12 % of the CPU time of one client's SET on three nodes (ARCHITECTURE.md).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_protocol::cluster::message::{AppendEntries, EntryKind, LogId, Vote};
use cairn_protocol::ids::ShardId;
use cairn_store::log::{self, Log};
use parking_lot::Mutex;

use super::{append_pacing, runtime};

/// Maximum delay before openraft learns of an entry.
pub(super) const TICK: Duration = Duration::from_millis(4);

/// Tracks a shard's entries that are logged but not yet appended by openraft.
pub struct FastAppend {
    log: Arc<Log>,
    shard: ShardId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last vote that openraft read or began to save.
    vote: Option<Vote>,
    /// The entry that the next fast-path append must follow. `None` after an election, until
    /// openraft logs an entry.
    last: Option<LogId>,
    /// Number of messages that openraft is processing. Each disables the fast path.
    holds: usize,
    /// The appends not yet passed to openraft, merged into one.
    pending_append: Option<AppendEntries>,
    /// Number of entries that the fast path has logged and openraft has not appended yet, including
    /// those already passed to openraft.
    ahead: usize,
    /// Whether a task is waiting for the next tick.
    has_timer: bool,
}

/// A guard that disables the fast path.
pub(super) struct Hold<'s> {
    steady: &'s FastAppend,
    is_pause: bool,
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut state = self.steady.state.lock();
        state.holds -= 1;
        // After a pause, keep the fast path off until openraft logs an entry: it may still act on
        // an election message after replying to it.
        state.last.take_if(|_| self.is_pause);
    }
}

impl FastAppend {
    pub(super) fn new(log: Arc<Log>, shard: ShardId) -> FastAppend {
        FastAppend { log, shard, state: Mutex::default() }
    }

    /// Logs an append durably and returns whether the caller must schedule the next tick. Returns
    /// `None` if the append must go through openraft instead.
    pub(super) fn accept(&self, append: &AppendEntries) -> Option<bool> {
        let (last, mut state) = (append.entries.last()?.id, self.state.lock());
        let is_steady = self.log.is_immediate()
            && state.holds == 0
            && (state.vote, Some(state.last?)) == (Some(append.vote), append.prev)
            && has_only_operations(append)
            && !state.pending_append.iter().chain([append]).any(append_pacing::is_full);
        if !is_steady {
            return None;
        }
        let parts: Vec<_> = append.entries.iter().map(|entry| [&entry.payload[..]]).collect();
        let entries = append.entries.iter().zip(&parts).map(|(entry, payload)| {
            let LogId { term, index } = entry.id;
            let (kind, crc) = (log::EntryKind::Normal, entry.payload.crc());
            log::Entry { shard: self.shard, term, index, kind, payload, crc }
        });
        // On failure openraft retries the append and reports the error.
        self.log.append_now(&entries.collect::<Vec<_>>()).ok()?;
        state.last = Some(last);
        state.ahead += append.entries.len();
        match &mut state.pending_append {
            Some(pending_append) => extend(pending_append, append),
            None => state.pending_append = Some(append.clone()),
        }
        Some(!std::mem::replace(&mut state.has_timer, true))
    }

    /// Returns the last vote that openraft read or began to save.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.state.lock().vote
    }

    /// Handles a tick: takes the pending append to pass to openraft.
    pub(super) fn tick(&self) -> Option<AppendEntries> {
        let mut state = self.state.lock();
        state.has_timer = false;
        state.pending_append.take()
    }

    /// Disables the fast path while openraft processes a message from the leader. Also returns the
    /// pending append, which must be passed to openraft before that message.
    pub(super) fn hold(&self) -> (Hold<'_>, Option<AppendEntries>) {
        let mut state = self.state.lock();
        state.holds += 1;
        (Hold { steady: self, is_pause: false }, state.pending_append.take())
    }

    /// Disables the fast path for an election or a snapshot, and waits until openraft knows the
    /// whole log.
    pub(super) async fn pause(&self) -> Hold<'_> {
        self.state.lock().holds += 1;
        let hold = Hold { steady: self, is_pause: true };
        let mut backoff = Backoff::fast();
        while self.state.lock().ahead > 0 {
            runtime::sleep(backoff.next_delay()).await;
        }
        hold
    }

    /// Releases all waiters after openraft has stopped.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        (state.last, state.ahead) = (None, 0);
    }

    /// Records that openraft is appending `count` entries ending at `last`. Returns how many are
    /// already in the log.
    pub(super) fn on_append(&self, count: usize, last: Option<LogId>) -> usize {
        let mut state = self.state.lock();
        let logged = state.ahead.min(count);
        state.ahead -= logged;
        if logged < count {
            state.last = last;
        }
        logged
    }

    /// Records openraft's new vote.
    ///
    /// # Errors
    /// openraft voted without knowing all acknowledged entries.
    pub(super) fn on_vote(&self, vote: Vote) -> io::Result<()> {
        self.reset()?;
        self.state.lock().vote = Some(vote);
        Ok(())
    }

    /// Resets the fast path before a vote or a log truncation.
    ///
    /// # Errors
    /// As [`FastAppend::on_vote`].
    pub(super) fn reset(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.last = None;
        match state.ahead {
            0 => Ok(()),
            ahead => Err(io::Error::other(format!("raft has overlooked {ahead} log entries"))),
        }
    }
}

fn has_only_operations(append: &AppendEntries) -> bool {
    append.entries.iter().all(|entry| entry.kind == EntryKind::Operations)
}

/// Whether `next` directly follows `append`, comes from the same leader and contains only
/// operations.
pub(super) fn continues(append: &AppendEntries, next: &AppendEntries) -> bool {
    (append.vote, append.entries.last().map(|entry| entry.id)) == (next.vote, next.prev)
        && has_only_operations(next)
}

/// Merges `next` into `append`. Requires [`continues`].
pub(super) fn extend(append: &mut AppendEntries, next: &AppendEntries) {
    append.entries.extend_from_slice(&next.entries);
    append.commit = append.commit.into_iter().chain(next.commit).max_by_key(|id| id.index);
}

#[cfg(test)]
mod tests {
    use cairn_protocol::checksum::ChecksummedBytes;
    use cairn_protocol::cluster::message::Entry;
    use cairn_protocol::ids::{LogIndex, NodeId, Term};
    use cairn_store::log::{LogKind, LogOptions};
    use futures_util::FutureExt;

    use super::*;

    fn id(index: u64) -> LogId {
        LogId { term: Term(1), index: LogIndex(index) }
    }

    fn vote(term: u64) -> Vote {
        Vote { term: Term(term), node: Some(NodeId(term)), committed: true }
    }

    fn append(index: u64) -> AppendEntries {
        let entry = Entry {
            id: id(index),
            kind: EntryKind::Operations,
            payload: ChecksummedBytes::new("ops"),
        };
        let prev = Some(id(index - 1));
        AppendEntries { vote: vote(1), prev, commit: prev, entries: vec![entry] }
    }

    /// A follower of term 1 that has entry 1.
    fn follower() -> (tempfile::TempDir, FastAppend) {
        let dir = tempfile::tempdir().expect("a directory");
        let (log, _) = Log::open(&LogOptions::new(dir.path(), LogKind::Memory)).expect("opens");
        log.purge(ShardId(0), log::LogId::new(Term(1), LogIndex(1))).expect("purged");
        let steady = FastAppend::new(Arc::new(log), ShardId(0));
        steady.on_vote(vote(1)).expect("nothing is ahead");
        assert_eq!(steady.on_append(1, Some(id(1))), 0);
        (dir, steady)
    }

    #[test]
    fn appends_are_logged_once_and_passed_on_merged() {
        let (_dir, steady) = follower();
        let accepted = [2, 3, 3, 5].map(|index| steady.accept(&append(index)));
        assert_eq!(accepted, [Some(true), Some(false), None, None]);
        assert_eq!(steady.log.last(ShardId(0)).map(|id| id.index.0), Some(3));
        let told = steady.tick().expect("two wait");
        assert_eq!((told.prev, told.commit, told.entries.len()), (Some(id(1)), Some(id(2)), 2));
        assert_eq!(steady.on_append(3, Some(id(4))), 2);
    }

    #[test]
    fn no_entry_is_accepted_around_a_vote() {
        let (_dir, steady) = follower();
        let held = steady.hold();
        assert_eq!(steady.accept(&append(2)), None);
        drop(held);
        drop(steady.pause().now_or_never());
        assert_eq!(steady.accept(&append(2)), None);
        steady.on_vote(vote(2)).expect("nothing is ahead");
        steady.on_append(1, Some(id(1)));
        assert_eq!(steady.accept(&append(2)), None, "its leader is deposed");
    }

    #[test]
    fn no_vote_is_saved_that_overlooks_an_entry() {
        let (_dir, steady) = follower();
        steady.accept(&append(2)).expect("accepted");
        assert!(steady.on_vote(vote(2)).is_err());
    }
}
