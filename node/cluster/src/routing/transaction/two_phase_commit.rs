//! One attempt to commit a transaction.
//!
//! All parts but one are prepared. The deciding shard then executes its part, which commits the
//! transaction, and the others follow. That is 2n - 1 log entries on n shards.
//!
//! An optimistic attempt prepares all parts at once and waits for no lock. Otherwise locks are
//! taken in the order of the shards' ids, which rules out deadlocks.
//!
//! The deciding part holds no lock in an optimistic attempt. So the shard of the last conflict
//! decides, and a single hot key is soon not locked at all.
//!
//! With an [execution](super::execution), all parts are locked first. Keys that a script names later
//! are locked without waiting. If that fails, the next attempt knows them from the start.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_host::metrics::Counter;
use cairn_protocol::command::AnsweredBy;
use cairn_protocol::once::{DedupId, SenderKind};
use cairn_protocol::op::operations;
use cairn_protocol::resp::Proto;
use cairn_protocol::transaction::{Decision, Step, StepKind};
use cairn_raft::runtime::PausePoint;
use futures_util::future::join_all;

use super::exactly_once::{Manifest, part_id};
use super::execution::Execution;
use super::migrating_keys::push_probe;
use super::plan::{Division, Placement, Plan, check_part_sizes};
use super::steps::{REPLY_LOST, StepFailure, StepReplies, is_dedup_error};
use super::{Failure, NOT_UPGRADED, RETRY_TIMEOUT};
use crate::routing::ShardRoute;
use crate::routing::multi_shard::{Fanout, integer_in};

struct Attempt<'p, 'a> {
    fanout: &'p Fanout<'p>,
    plan: &'p mut Plan<'a>,
    /// The header fields that all its steps share.
    template: Step,
    /// The index of the deciding part.
    decider: usize,
    /// The parts that hold their locks.
    locked: BTreeSet<usize>,
    /// Whether it writes what it has computed under locks.
    has_execution: bool,
}

impl Fanout<'_> {
    /// Returns the indexes of the parts whose shards may have no leader. A route without a replica
    /// always presumes one.
    fn leaderless_parts(&self, plan: &Plan<'_>) -> Vec<usize> {
        let transport = self.any_replica().transport();
        let peers = LazyCell::new(|| transport.map(|it| it.peers()).unwrap_or_default());
        let is_leaderless = |at: &usize| {
            let route = &plan.parts[*at].route;
            match (route, route.leader()) {
                (_, None) => true,
                (ShardRoute::Local(_), _) => false,
                (ShardRoute::Remote(remote), Some(leader)) => {
                    remote.needs_probe() || peers.iter().any(|it| it.node == leader && it.is_down())
                }
            }
        };
        (0..plan.parts.len()).filter(is_leaderless).collect()
    }

    /// Makes one attempt. Shards abort it if they hold its locks for `timeout` before it commits.
    pub(super) async fn commit(
        &self,
        plan: &mut Plan<'_>,
        execution: Option<&mut Execution>,
        is_optimistic: bool,
        timeout: Duration,
    ) -> Result<Vec<u8>, Failure> {
        if plan.parts.is_empty() {
            plan.part_of(plan.first_unit);
        }
        for at in self.leaderless_parts(plan) {
            let part = &plan.parts[at];
            // Hold no locks during an election or outage.
            let at_leader = Fanout { allows_stale: false, ..*self };
            let probed = Box::pin(
                at_leader.ask(&part.route, |batch| push_probe(batch, part.unit, plan.is_upgraded)),
            )
            .await?;
            if !probed.is_wrong_shard && probed.reply.starts_with(b"-") {
                return Err(Failure::Rejected(probed.reply));
            }
        }
        let (node, waits) = (self.shards.transactions(), !is_optimistic);
        let contended = (!waits).then(|| node.contended());
        // A retry must find the decision by its first key. Otherwise prefer a part with scripts,
        // which can then still fail as a whole.
        let rank = |at: &usize| {
            let shard = plan.parts[*at].route.shard();
            (plan.parts[*at].has_scripts, Some(shard) == contended, shard)
        };
        let decider =
            (0..plan.parts.len()).max_by_key(rank).filter(|_| self.once.is_none()).unwrap_or(0);
        let queued_at = self.any_replica().executor().now();
        let _permits = if waits { Box::pin(self.queue_for_locks(plan)).await? } else { Vec::new() };
        self.await_evictions(plan).await;
        plan.queued_for = self.any_replica().executor().now() - queued_at;
        let id = node.issue(self.any_replica());
        let own_id = DedupId {
            kind: SenderKind::Client,
            sender: id.sender,
            time_us: id.time_us,
            proto: self.proto,
            always_records_reply: true,
            ..DedupId::default()
        };
        let template = Step {
            waits,
            is_pipeline: plan.is_pipeline,
            is_seeded: execution.is_some() && plan.is_upgraded,
            decider: plan.parts[decider].route.shard(),
            timeout_ms: timeout.as_millis() as u32,
            reply_id: self.once.unwrap_or(own_id),
            ..Step::new(StepKind::Prepare, id)
        };
        let (locked, has_execution) = (BTreeSet::new(), execution.is_some());
        Attempt { fanout: self, plan, template, decider, locked, has_execution }
            .run(execution)
            .await
    }
}

impl Attempt<'_, '_> {
    async fn run(mut self, execution: Option<&mut Execution>) -> Result<Vec<u8>, Failure> {
        let (fanout, id) = (self.fanout, self.template.id);
        let prepared = self.prepare(execution).await;
        self.plan.was_prepared = prepared.is_ok();
        let decided = match prepared {
            Ok(division) => self.decide(&division).await.map(|replies| (division, replies)),
            Err(failure) => Err(failure),
        };
        let (division, decided) = match decided {
            Ok(decided) => decided,
            Err(Failure::Unknown) => return Err(Failure::Unknown),
            Err(failure) => {
                let locked = self.locked.iter().map(|at| &self.plan.parts[*at].route);
                join_all(locked.map(|route| fanout.abort_part(route, id))).await;
                fanout.shards.transactions().release(id);
                return Err(failure);
            }
        };
        fanout.stats.count(Counter::cross_shard_transactions, 1);
        let commits = self.others().map(|at| {
            let (part, step, ops) =
                (&self.plan.parts[at], self.step(at, StepKind::Commit), &division.ops[at]);
            async move {
                fanout.any_replica().executor().may_pause(PausePoint::BeforeStep).await;
                fanout.commit_part(&part.route, &step, ops, part.has_scripts).await
            }
        });
        let mut replies = join_all(commits).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        fanout.shards.transactions().release(id);
        replies.insert(self.decider, decided.ok_or(REPLY_LOST)?);
        Ok(division.recipe.merge(&replies).ok_or(REPLY_LOST)?)
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.plan.parts.len()).filter(|at| *at != self.decider)
    }

    fn in_lock_order(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.plan.parts.len()).collect();
        order.sort_by_key(|at| self.plan.parts[*at].route.shard());
        order
    }

    fn step(&self, at: usize, kind: StepKind) -> Step {
        // If the deciding shard is discarded, the others ask each other.
        let records_commit = match at == self.decider {
            // It must also notice if it has lost the locks under which it has read.
            true => self.plan.parts.len() > 1 || self.has_execution,
            false => self.plan.parts.len() > 2,
        };
        let waits = self.template.waits && !self.locked.contains(&at);
        Step {
            kind,
            records_commit,
            waits,
            reply_id: part_id(self.template.reply_id, at),
            ..self.template
        }
    }

    async fn vote(
        &self,
        (at, kind): (usize, StepKind),
        data: &[u8],
        ops: &[u8],
        proto: Proto,
    ) -> Result<StepReplies, StepFailure> {
        let (part, mut step) = (&self.plan.parts[at], self.step(at, kind));
        let mut specs = operations(ops).flatten().map(|op| op.command.spec());
        step.is_speculative =
            kind == StepKind::Lock && specs.any(|spec| spec.answered_by != AnsweredBy::Read);
        if step.is_speculative && !self.plan.is_upgraded {
            return Err(StepFailure { why: NOT_UPGRADED.into(), is_unlogged: true });
        }
        let watch = part.watch.clone().filter(|_| !self.locked.contains(&at));
        let once = self.fanout.once.filter(|_| kind == StepKind::Decide).and(Some(step.reply_id));
        self.fanout.any_replica().executor().may_pause(PausePoint::BeforeStep).await;
        let (fanout, body) =
            (Fanout { proto, ..*self.fanout }, step.encode(&part.guards, data, ops));
        let vote = fanout.send(&part.route, &body, watch, once).await;
        if vote.as_ref().is_err_and(|failure| failure.why == Failure::Conflict) {
            self.fanout.shards.transactions().set_contended(part.route.shard());
        }
        vote
    }

    /// Sends a step that takes locks to `parts` at once, and returns their replies.
    async fn vote_at_once(
        &mut self,
        (parts, kind): (&[usize], StepKind),
        ops: &[Vec<u8>],
        proto: Proto,
    ) -> Result<Vec<StepReplies>, Failure> {
        let ops_of = |at: usize| ops.get(at).map_or(&[][..], Vec::as_slice);
        let votes =
            join_all(parts.iter().map(|at| self.vote((*at, kind), &[], ops_of(*at), proto))).await;
        let (mut replies, mut failures) = (Vec::new(), Vec::new());
        for (at, vote) in parts.iter().zip(votes) {
            self.locked.extend(vote.is_ok().then_some(*at));
            match vote.map_err(|failure| failure.why) {
                Ok(reply) => replies.push(reply),
                // The step may have taken locks, but nothing is committed.
                Err(Failure::Unknown) => failures.push(Failure::Conflict),
                Err(Failure::Rejected(error)) if is_dedup_error(&error) => {
                    failures.push(Failure::Conflict)
                }
                Err(why) => failures.push(why),
            }
        }
        failures.into_iter().min_by_key(|it| *it == Failure::Conflict).map_or(Ok(replies), Err)
    }

    /// Locks the guards of the parts that have `ops` or no locks yet, or else of all, and returns
    /// each part's replies. Only an attempt that holds no lock may wait.
    async fn lock(
        &mut self,
        ops: Option<&[Vec<u8>]>,
        proto: Proto,
    ) -> Result<Vec<StepReplies>, Failure> {
        let mut order = self.in_lock_order();
        order.retain(|at| !self.locked.contains(at) || ops.is_none_or(|ops| !ops[*at].is_empty()));
        let mut all: Vec<_> = self.plan.parts.iter().map(|_| StepReplies::default()).collect();
        for parts in order.chunks(if self.template.waits { 1 } else { usize::MAX }) {
            let step = (parts, StepKind::Lock);
            let replies = self.vote_at_once(step, ops.unwrap_or_default(), proto).await?;
            parts.iter().zip(replies).for_each(|(at, replies)| all[*at] = replies);
        }
        self.template.waits = false;
        Ok(all)
    }

    /// Locks all shards if the plan has come to need it.
    async fn lock_shards(&mut self) -> Result<(), Failure> {
        if std::mem::replace(&mut self.template.is_exclusive, self.plan.is_exclusive)
            || !self.plan.is_exclusive
        {
            return Ok(());
        }
        let owned = self.lock(None, Proto::Resp2).await?;
        let owned: i64 = owned.iter().filter_map(|replies| integer_in(&replies.own).ok()).sum();
        let all: i64 = self.plan.table.map.owned().iter().map(|it| i64::from(it.run.count())).sum();
        // Otherwise units are in transit, or on a shard that this node does not know yet.
        if owned == all { Ok(()) } else { Err(Failure::Misrouted) }
    }

    /// Answers the execution's calls under locks until a run is final, and divides the commands.
    async fn execute(&mut self, execution: &mut Execution) -> Result<Division, Failure> {
        let (fanout, executor) = (self.fanout, self.fanout.any_replica().executor());
        let keys = self.plan.keys();
        self.plan.parts.iter_mut().zip(keys).for_each(|(part, keys)| part.guards.extend(keys));
        let (timeout, mut locked_at) =
            (Duration::from_millis(self.template.timeout_ms.into()), None);
        while locked_at.is_none() || !execution.is_final() {
            if locked_at.is_some_and(|since| executor.now() - since > timeout) {
                // The shards are about to give up. The next attempt gets more time.
                return Err(Failure::Misrouted);
            }
            let (question, mut division) = (execution.question(), Division::default());
            self.plan.add_keys(&execution.run.keys);
            self.plan.divide_all(&mut division, &question.ops);
            self.lock_shards().await?;
            let replies = self.lock(Some(&division.ops), question.proto).await?;
            let replies: Vec<_> = replies.into_iter().map(|replies| replies.part).collect();
            let answer = division.recipe.merge(&replies).ok_or(Failure::Conflict)?;
            drop((replies, division));
            execution.learn(fanout, question, answer).await?;
            if locked_at.is_none() {
                locked_at = Some(executor.now());
                execution.advance_clock(fanout);
            }
            if !execution.is_final() {
                execution.rerun(fanout).await?;
            }
        }
        self.template.is_admitted = self.plan.is_upgraded
            && !execution.run.needs_room
            && self.plan.commands.iter().all(|it| matches!(it.1, Placement::Script));
        let mut division = execution.divide(self.plan);
        self.plan.add_messages(&mut division, &execution.run.output.published, self.decider);
        check_part_sizes(division.ops.iter().map(Vec::len))?;
        Ok(division)
    }

    /// Divides the commands, and prepares all parts but the deciding one.
    async fn prepare(&mut self, execution: Option<&mut Execution>) -> Result<Division, Failure> {
        let division = match execution {
            Some(execution) => Box::pin(self.execute(execution)).await?,
            None => self.plan.divide_commands(),
        };
        let (ops, proto) = (&division.ops, self.fanout.proto);
        if self.template.waits {
            Box::pin(self.prepare_in_order(ops)).await?;
        } else {
            let is_due = |at: &usize| !self.locked.contains(at) || !ops[*at].is_empty();
            let parts: Vec<usize> = self.others().filter(is_due).collect();
            self.vote_at_once((&parts, StepKind::Prepare), ops, proto).await?;
        }
        Ok(division)
    }

    async fn prepare_in_order(&mut self, ops: &[Vec<u8>]) -> Result<(), Failure> {
        let (mut order, proto) = (self.in_lock_order(), self.fanout.proto);
        order.pop_if(|last| *last == self.decider);
        for at in order {
            if at == self.decider {
                let keys = self.plan.keys();
                self.plan.parts[at].guards.extend_from_slice(&keys[at]);
                self.vote_at_once((&[at], StepKind::Lock), &[], proto).await?;
            } else {
                self.vote_at_once((&[at], StepKind::Prepare), ops, proto).await?;
            }
        }
        Ok(())
    }

    /// Commits the transaction, and returns the deciding part's replies unless they are lost. After
    /// any failure but [`Failure::Unknown`], this attempt can never commit.
    async fn decide(&self, division: &Division) -> Result<Option<Vec<u8>>, Failure> {
        let (fanout, id) = (self.fanout, self.template.id);
        let manifest = fanout.once.map(|_| Manifest::encode(id, self.plan, &division.recipe));
        let (data, ops) = (manifest.as_deref().unwrap_or_default(), &division.ops[self.decider]);
        let failure = match self
            .vote((self.decider, StepKind::Decide), data, ops, fanout.proto)
            .await
        {
            Ok(replies) if manifest.is_none() || Manifest::is_of(&replies.own, id) => {
                return Ok(Some(replies.part));
            }
            // An earlier attempt with the client's id has committed.
            Ok(_) => return Err(REPLY_LOST.into()),
            Err(StepFailure { why, is_unlogged }) if is_unlogged || self.plan.parts.len() == 1 => {
                return Err(why);
            }
            Err(StepFailure { why: Failure::Unknown, .. }) => Failure::Conflict,
            Err(StepFailure { why, .. }) => why,
        };
        // A delayed copy of the step could still commit.
        let (executor, mut backoff) = (fanout.any_replica().executor(), Backoff::request());
        let start = executor.now();
        loop {
            match Box::pin(fanout.resolve(&self.template)).await {
                Some(Decision::Committed) => return Ok(None),
                Some(Decision::Aborted) => return Err(failure),
                None if executor.now() - start < RETRY_TIMEOUT => {
                    executor.sleep(backoff.next_delay()).await
                }
                None | Some(Decision::Forgotten) => return Err(Failure::Unknown),
            }
        }
    }
}
