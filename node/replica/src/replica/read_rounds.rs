//! Confirms a leader's reads with a majority, without relying on clocks.
//!
//! A leader applies every write before it is acknowledged. So its state is current unless a later
//! leader exists, and none does while a majority's votes are still in its term. A *round* asks just
//! enough voters, each with an empty append, and is valid for the reads that arrived before it was
//! sent. Neither side runs openraft for it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_protocol::cluster::message::{AppendEntries, AppendReply, Vote};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{NodeId, ShardId, Term};
use cairn_raft::consensus::Consensus;
use cairn_raft::runtime;
use cairn_transport::{BoxFuture, Call, Class, SharedTransport};
use futures_util::future::{Shared, WeakShared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;

use super::Replica;
use crate::batch::{Submission, SubmissionOutcome};
use crate::group_commit::yield_to_ready_tasks;

/// After this long without a majority, a round asks the remaining voters too.
const ASK_ALL_AFTER: Duration = Duration::from_millis(5);

/// A round. Yields the term in which a majority confirmed this leader, or `None`. A read is valid
/// if [this node's vote](super::RaftGroup::is_voting_in) is still in that term afterwards.
pub type Round = Shared<BoxFuture<Option<Term>>>;

/// A thread's latest round for one replica. Threads share no rounds, so none waits for another.
struct LatestRound {
    replica: Weak<Replica>,
    round: WeakShared<BoxFuture<Option<Term>>>,
    is_sent: Arc<AtomicBool>,
}

thread_local! {
    static LATEST: RefCell<Vec<LatestRound>> = RefCell::default();
}

/// The state of a leader's rounds.
#[derive(Default)]
pub(super) struct ReadRounds {
    /// The voters that completed the last round. The next one asks them first.
    quickest: Arc<Mutex<Vec<NodeId>>>,
    unconfirmed: Mutex<Unconfirmed>,
}

/// Submissions that turned out to be reads, and wait for a round.
#[derive(Default)]
struct Unconfirmed {
    /// Each with the term in which it was executed.
    submissions: VecDeque<(Term, Arc<Submission>)>,
    has_task: bool,
}

/// Returns the request that asks a member whether it still has this vote.
fn question(vote: Vote) -> AppendEntries {
    AppendEntries { vote, prev: None, commit: None, entries: Vec::new() }
}

/// The sending side of one round.
struct Asker {
    shard: ShardId,
    term: Term,
    consensus: Consensus,
    transport: SharedTransport,
    deadline: Duration,
    quickest: Arc<Mutex<Vec<NodeId>>>,
}

impl Asker {
    /// Asks the quickest voters, and all others once `is_late` completes or one of them fails.
    async fn run(self, is_late: impl Future<Output = ()>) -> Option<Term> {
        let Asker { shard, term, consensus, transport, deadline, quickest } = self;
        let own = transport.node();
        let ask = |to: NodeId| {
            let request =
                Request::Append(question(Vote { term, node: Some(own), committed: true }));
            let reply =
                transport.call(Call { to, class: Class::Replication, shard, request, deadline });
            reply.map(move |it| matches!(it, Ok(Reply::Append(AppendReply::Success))).then_some(to))
        };
        let mut asked = quickest.lock().clone();
        let mut answers: FuturesUnordered<_> = asked.iter().copied().map(ask).collect();
        let (mut agreed, mut is_late, mut has_asked_all) = (vec![own], pin!(is_late), false);
        while !consensus.status().is_quorum(&agreed) {
            let answer = tokio::select! {
                biased;
                answer = answers.next() => answer,
                () = &mut is_late, if !has_asked_all => None,
            };
            match answer {
                Some(Some(voter)) => agreed.push(voter),
                None if has_asked_all => return None,
                Some(None) if has_asked_all => {}
                _ => {
                    asked.push(own);
                    let voters = consensus.status().voters().into_iter();
                    answers.extend(voters.filter(|voter| !asked.contains(voter)).map(ask));
                    has_asked_all = true;
                }
            }
        }
        if has_asked_all {
            *quickest.lock() = agreed.split_off(1);
        }
        consensus.vote().map(|vote| vote.term).filter(|voted_in| *voted_in == term)
    }
}

impl Replica {
    /// Returns this thread's next round, which covers the reads that have arrived so far. It is
    /// sent when it is first polled and the previous one has ended.
    pub fn next_round(self: &Arc<Self>) -> Round {
        LATEST.with_borrow_mut(|all| {
            let at = all.iter().position(|it| it.replica.as_ptr() == Arc::as_ptr(self));
            let previous = at.and_then(|at| all[at].round.upgrade());
            if let Some((at, round)) = at.zip(previous.as_ref())
                && !all[at].is_sent.load(Ordering::SeqCst)
            {
                return round.clone();
            }
            let is_sent = Arc::new(AtomicBool::new(false));
            let (replica, sending) = (Arc::clone(self), Arc::clone(&is_sent));
            let round = async move {
                if let Some(previous) = previous {
                    previous.await;
                }
                sending.store(true, Ordering::SeqCst);
                replica.asker()?.run(replica.executor.sleep(ASK_ALL_AFTER)).await
            };
            let (round, replica) = (round.boxed().shared(), Arc::downgrade(self));
            all.retain(|it| it.replica.strong_count() > 0 && !it.replica.ptr_eq(&replica));
            all.extend(round.downgrade().map(|round| LatestRound { replica, round, is_sent }));
            round
        })
    }

    /// Awaits the [next round](Self::next_round), after letting this thread's ready tasks join it.
    pub async fn confirm_reads(self: &Arc<Self>) -> Option<Term> {
        let round = self.next_round();
        yield_to_ready_tasks().await;
        round.await
    }

    /// Returns the term in which this node leads, once it has applied all earlier terms' entries.
    pub(super) fn established_term(&self) -> Option<Term> {
        let term = self.term();
        let is_established = self.leads() && self.view().term() == term;
        (is_established && self.raft.is_voting_in(term)).then_some(term)
    }

    /// Returns the means for a round, which do not keep this replica alive.
    fn asker(&self) -> Option<Asker> {
        // A leader without a quorum must stay silent, so that another can be elected.
        let term = self.established_term().filter(|_| !self.raft.has_lost_quorum())?;
        Some(Asker {
            shard: self.shard,
            term,
            consensus: self.raft.consensus()?.clone(),
            transport: Arc::clone(self.transport()?),
            deadline: 2 * self.timeouts().election(),
            quickest: Arc::clone(&self.read_rounds.quickest),
        })
    }

    /// Whether `request` is a round's question, and this member still follows its sender.
    pub(super) fn confirms_leader(&self, request: &Request) -> bool {
        let Request::Append(append) = request else { return false };
        *append == question(append.vote)
            && self.raft.consensus().is_some_and(|it| it.vote() == Some(append.vote))
    }

    /// Holds a submission that was executed in `term` without a log entry, until a round confirms
    /// that term. Call within the executor.
    pub(super) fn await_round(&self, term: Term, submission: Arc<Submission>) {
        let mut unconfirmed = self.read_rounds.unconfirmed.lock();
        unconfirmed.submissions.push_back((term, submission));
        if !std::mem::replace(&mut unconfirmed.has_task, true) {
            drop(self.executor.spawn(confirm_submissions(Weak::clone(&self.itself))));
        }
        drop(unconfirmed);
        if self.raft.is_stopped() {
            self.settle_unconfirmed(usize::MAX, None);
        }
    }

    /// Ends the wait of the first `count` held submissions, after a round `confirmed` a term.
    pub(super) fn settle_unconfirmed(&self, count: usize, confirmed: Option<Term>) {
        let settled: Vec<_> = {
            let submissions = &mut self.read_rounds.unconfirmed.lock().submissions;
            submissions.drain(..count.min(submissions.len())).collect()
        };
        for (term, submission) in settled {
            if confirmed != Some(term) {
                submission.batch().undo_polls();
                submission.end(SubmissionOutcome::NotLeader);
            } else if submission.batch().confirm_first_attempt(term) {
                // The client can join the wait queue only under the driver lock.
                self.submit_all(std::iter::once(submission));
            } else {
                submission.finish();
            }
        }
    }
}

/// Runs rounds while submissions wait for one.
async fn confirm_submissions(weak: Weak<Replica>) {
    let next = |replica: Arc<Replica>| {
        let count = {
            let mut unconfirmed = replica.read_rounds.unconfirmed.lock();
            unconfirmed.has_task = !unconfirmed.submissions.is_empty();
            unconfirmed.submissions.len()
        };
        (count > 0).then(|| (count, replica.asker()))
    };
    while let Some((count, asker)) = weak.upgrade().and_then(next) {
        let confirmed = match asker {
            Some(asker) => asker.run(runtime::sleep(ASK_ALL_AFTER)).await,
            None => None,
        };
        let Some(replica) = weak.upgrade() else { return };
        replica.settle_unconfirmed(count, confirmed.filter(|_| !replica.raft.is_stopped()));
    }
}
