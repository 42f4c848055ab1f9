//! The single-member group of a standalone node. An entry is committed once it is durable, so
//! openraft is bypassed. Votes and entries keep the usual format, so that the data can later seed a
//! cluster.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use cairn_protocol::checksum::ChecksummedBytes;
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_store::log::{EntryKind, LogId};
use futures_util::task::AtomicWaker;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;

use super::log_store::LogStore;
use super::runtime;
use super::state_machine::{Applier, CommittedEntry, wait_for_engine};
use super::types::RaftVote;

/// The leader of a single-member group: appends proposals and applies them once durable.
pub struct StandaloneLeader {
    log: LogStore,
    group: Weak<dyn Applier>,
    node: NodeId,
    term: Term,
    /// The entries appended but not yet applied, in order.
    appended: Mutex<VecDeque<(LogId, CommittedEntry)>>,
    last: AtomicU64,
    /// The index of the last durable entry.
    durable: AtomicU64,
    applied: AtomicU64,
    /// Whether applying has stopped permanently.
    has_ended: AtomicBool,
    applier: AtomicWaker,
    /// Wakes the task that waits for the term's first entry.
    starter: AtomicWaker,
}

impl StandaloneLeader {
    /// Starts a new term after the last entry of the log, which must be fully applied. Call within
    /// the group's executor.
    ///
    /// # Errors
    /// The log cannot be written.
    pub async fn lead(
        mut log: LogStore,
        node: NodeId,
        group: Weak<dyn Applier>,
    ) -> Result<Arc<StandaloneLeader>, String> {
        let failed =
            |what: &dyn std::fmt::Display| format!("the Raft group cannot begin a term: {what}");
        let applied = group.upgrade().map(|group| group.store().applied());
        let (term, index) = applied.ok_or_else(|| failed(&"it is gone"))?;
        if log.last().is_none_or(|last| last.index < index) {
            // The pool is ahead of the log, so restart the log after the pool's last applied entry.
            log.purge_upto(LogId::new(term, index));
        }
        let last = log.last().ok_or_else(|| failed(&"it has no log"))?;
        let vote = log.read_vote().await.map_err(|error| failed(&error))?;
        let term = Term(vote.map_or(0, |vote| vote.leader_id.term).max(last.term.0) + 1);
        let vote = RaftVote::new_committed(term.0, node);
        log.save_vote(&vote).await.map_err(|error| failed(&error))?;
        log.queue_appends();
        let alone = Arc::new(StandaloneLeader {
            log,
            group,
            node,
            term,
            appended: Mutex::default(),
            last: AtomicU64::new(last.index.0),
            durable: AtomicU64::new(last.index.0),
            applied: AtomicU64::new(last.index.0),
            has_ended: AtomicBool::new(false),
            applier: AtomicWaker::new(),
            starter: AtomicWaker::new(),
        });
        // A weak reference avoids a cycle between the task and its waker.
        drop(runtime::current().spawn(apply_all(Arc::downgrade(&alone))));
        // Each term starts with a blank entry that records it.
        alone.append(CommittedEntry::Blank);
        poll_fn(|cx| {
            alone.starter.register(cx.waker());
            match alone.has_ended.load(Ordering::Acquire) {
                true => Poll::Ready(Err(failed(&"its first entry was not applied"))),
                false if alone.applied() > last.index => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        })
        .await?;
        Ok(alone)
    }

    /// Proposes operations, which are applied once durable. Calls must not overlap. Never waits for
    /// the disk, because the caller serves clients and any disk can stall.
    pub fn propose(self: &Arc<Self>, operations: ChecksummedBytes) {
        self.append(CommittedEntry::Operations(operations));
    }

    /// Whether a new entry would be committed on append and be the next to apply.
    pub fn commits_immediately(&self) -> bool {
        self.log.is_in_memory() && self.applied() == self.last()
    }

    /// Appends an entry, given in parts, that the caller applies itself. Requires
    /// [`Self::commits_immediately`]. Returns `None` if the append fails; [`StandaloneLeader::propose`] then
    /// reports the error.
    pub fn commit_now(&self, operations: &[&[u8]], crc: Option<u32>) -> Option<LogId> {
        let id = LogId::new(self.term, LogIndex(self.last().0 + 1));
        self.log.append_now((id, EntryKind::Normal, operations, crc)).ok()?;
        for reached in [&self.last, &self.durable, &self.applied] {
            reached.store(id.index.0, Ordering::Release);
        }
        Some(id)
    }

    fn append(self: &Arc<Self>, entry: CommittedEntry) {
        let id = LogId::new(self.term, LogIndex(self.last().0 + 1));
        self.last.store(id.index.0, Ordering::Relaxed);
        let this = Arc::downgrade(self);
        let done = move |is_durable| {
            if let Some(this) = this.upgrade() {
                this.on_appended(id, is_durable);
            }
        };
        let (kind, payload, crc) = match &entry {
            CommittedEntry::Operations(bytes) => (EntryKind::Normal, &bytes[..], bytes.crc()),
            _ => (EntryKind::Blank, &[][..], None),
        };
        self.log.append_one((id, kind, &[payload], crc), done);
        self.appended.lock().push_back((id, entry));
        if self.is_durable(id) {
            // The entry became durable before it was queued for the applier.
            self.applier.wake();
        }
    }

    fn on_appended(&self, id: LogId, is_durable: bool) {
        if !is_durable {
            return self.end();
        }
        self.durable.fetch_max(id.index.0, Ordering::Release);
        self.applier.wake();
    }

    fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.starter.wake();
    }

    /// Purges the log up to `upto`, which the pool no longer needs.
    pub fn purge(&self, upto: LogId) {
        self.log.purge_upto(upto);
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The index of the last log entry.
    pub fn last(&self) -> LogIndex {
        LogIndex(self.last.load(Ordering::Relaxed))
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Relaxed))
    }

    /// The index of the last purged entry.
    pub fn purged(&self) -> Option<LogIndex> {
        self.log.purged()
    }

    fn is_durable(&self, id: LogId) -> bool {
        id.index.0 <= self.durable.load(Ordering::Acquire)
    }

    fn poll_next(&self, cx: &Context<'_>) -> Poll<(LogId, CommittedEntry)> {
        self.applier.register(cx.waker());
        let mut appended = self.appended.lock();
        match appended.front() {
            Some((id, _)) if self.is_durable(*id) => {
                appended.pop_front().map_or(Poll::Pending, Poll::Ready)
            }
            _ => Poll::Pending,
        }
    }
}

/// Applies durable entries in order, until one fails or the group stops.
async fn apply_all(alone: Weak<StandaloneLeader>) {
    let next = || {
        poll_fn(|cx| match alone.upgrade() {
            Some(alone) => alone.poll_next(cx).map(Some),
            None => Poll::Ready(None),
        })
    };
    while let Some((id, entry)) = next().await {
        let Some(group) = alone.upgrade().and_then(|alone| alone.group.upgrade()) else { return };
        wait_for_engine(&*group).await;
        let applied = match group.apply(id, entry) {
            Ok(Some(aside)) => aside.await,
            applied => applied.map(drop),
        };
        let Some(alone) = alone.upgrade() else { return };
        if applied.is_err() {
            // The replica has reported the error and accepts no more entries.
            return alone.end();
        }
        alone.applied.store(id.index.0, Ordering::Relaxed);
        alone.starter.wake();
    }
}
