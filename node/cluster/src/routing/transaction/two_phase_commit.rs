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

use std::time::Duration;

use cairn_host::backoff::Backoff;
use cairn_host::metrics::Counter;
use cairn_protocol::command::spec::DataFlow;
use cairn_protocol::once::{DedupId, SenderKind};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::frame::replies;
use cairn_protocol::transaction::{Decision, Step, StepKind};
use cairn_raft::runtime::PausePoint;
use futures_util::future::join_all;

use super::copies::{Copies, Inputs, push_exports};
use super::dependencies::Dependencies;
use super::exactly_once::{Manifest, part_id};
use super::memory::{COPIES_PER_REPLY, COPIES_PER_WRITE};
use super::migrating_keys::push_probe;
use super::plan::{Division, Placement, Plan, check_part_sizes};
use super::steps::{REPLY_LOST, StepFailure, StepReplies, is_dedup_error};
use super::{Failure, RETRY_TIMEOUT, data_flow};
use crate::routing::multi_shard::Fanout;

struct Attempt<'p, 'a> {
    fanout: &'p Fanout<'p>,
    plan: &'p mut Plan<'a>,
    /// The header fields that all its steps share.
    template: Step,
    /// The index of the deciding part.
    decider: usize,
    /// Whether each part holds its locks.
    is_locked: Vec<bool>,
}

impl Fanout<'_> {
    /// Makes one attempt. Shards abort it if they hold its locks for `timeout` before it commits.
    pub(super) async fn commit(
        &self,
        plan: &mut Plan<'_>,
        is_optimistic: bool,
        timeout: Duration,
    ) -> Result<Vec<u8>, Failure> {
        for part in plan.parts.iter().filter(|part| part.route.leader().is_none()) {
            // Hold no locks during an election.
            let at_leader = Fanout { allows_stale: false, ..*self };
            let probed =
                Box::pin(at_leader.ask(&part.route, |batch| push_probe(batch, part.unit))).await?;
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
            decider: plan.parts[decider].route.shard(),
            timeout_ms: timeout.as_millis() as u32,
            reply_id: self.once.unwrap_or(own_id),
            ..Step::new(StepKind::Prepare, id)
        };
        Attempt { fanout: self, is_locked: vec![false; plan.parts.len()], plan, template, decider }
            .run()
            .await
    }

    /// Like [`Self::rewrite`], for a command that reads what earlier ones have written to `copies`.
    async fn rewrite_predicted(
        &self,
        op: &OpRef<'_>,
        flow: DataFlow,
        copies: &mut Copies,
    ) -> Result<(Vec<u8>, Vec<u8>), Failure> {
        let mut ops = Vec::new();
        if flow == DataFlow::Compute {
            encode_op(&mut ops, op.command, op.db, op.argv());
            return Ok((Vec::new(), copies.run(self, ops).await.map_err(Failure::Rejected)?));
        }
        let keys = data_flow::copied_keys(op, flow);
        push_exports(&mut ops, &keys);
        ops.extend(data_flow::reads(op, flow));
        let predicted = copies.run(self, ops).await.map_err(Failure::Rejected)?;
        let _predicted = self.memory.account().reserve(predicted.len()).await?;
        let mut predicted = replies(&predicted);
        let mut values = Inputs::new(keys, &mut predicted);
        Ok(self.rewrite(op, flow, &mut values, &mut predicted).await)
    }
}

impl Attempt<'_, '_> {
    async fn run(mut self) -> Result<Vec<u8>, Failure> {
        let (fanout, id) = (self.fanout, self.template.id);
        let prepared = self.prepare().await;
        self.plan.was_prepared = prepared.is_ok();
        let decided = match prepared {
            Ok(division) => self.decide(&division).await.map(|replies| (division, replies)),
            Err(failure) => Err(failure),
        };
        let (division, decided) = match decided {
            Ok(decided) => decided,
            Err(Failure::Unknown) => return Err(Failure::Unknown),
            Err(failure) => {
                let locked = self.plan.parts.iter().zip(&self.is_locked).filter(|it| *it.1);
                join_all(locked.map(|(part, _)| fanout.abort_part(&part.route, id))).await;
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
        let records_commit = self.plan.parts.len() > if at == self.decider { 1 } else { 2 };
        let waits = self.template.waits && !self.is_locked[at];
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
        at: usize,
        kind: StepKind,
        data: &[u8],
        ops: &[u8],
    ) -> Result<StepReplies, StepFailure> {
        let (part, step) = (&self.plan.parts[at], self.step(at, kind));
        let watch = part.watch.clone().filter(|_| !self.is_locked[at]);
        let once = self.fanout.once.filter(|_| kind == StepKind::Decide).and(Some(step.reply_id));
        self.fanout.any_replica().executor().may_pause(PausePoint::BeforeStep).await;
        let vote =
            self.fanout.send(&part.route, &step.encode(&part.guards, data, ops), watch, once).await;
        if vote.as_ref().is_err_and(|failure| failure.why == Failure::Conflict) {
            self.fanout.shards.transactions().set_contended(part.route.shard());
        }
        vote
    }

    /// Records the result of a step that takes locks, and returns the replies to its reads.
    fn note_vote(
        &mut self,
        at: usize,
        vote: Result<StepReplies, StepFailure>,
    ) -> Result<Vec<u8>, Failure> {
        self.is_locked[at] |= vote.is_ok();
        vote.map(|replies| replies.part).map_err(|failure| match failure.why {
            // The step may have taken locks, but nothing is committed.
            Failure::Unknown => Failure::Conflict,
            Failure::Rejected(error) if is_dedup_error(&error) => Failure::Conflict,
            why => why,
        })
    }

    /// Locks all keys of a part and executes `reads`.
    async fn lock(&mut self, at: usize, keys: &[u8], reads: &[u8]) -> Result<Vec<u8>, Failure> {
        self.plan.parts[at].guards.extend_from_slice(keys);
        let vote = self.vote(at, StepKind::Lock, &[], reads).await;
        self.note_vote(at, vote)
    }

    /// Locks all parts, and returns the replies to `reads`.
    async fn lock_all(&mut self, reads: &[u8]) -> Result<Vec<u8>, Failure> {
        let (mut division, keys) = (self.plan.new_division(), self.plan.keys());
        self.plan.divide_all(&mut division, reads);
        let mut replies = vec![Vec::new(); keys.len()];
        for at in self.in_lock_order() {
            replies[at] = self.lock(at, &keys[at], &division.ops[at]).await?;
        }
        division.recipe.merge(&replies).ok_or(Failure::Conflict)
    }

    /// Locks all parts, and divides the commands. Those that pass data are rewritten.
    async fn divide_with_inputs(&mut self, division: &mut Division) -> Result<(), Failure> {
        let commands = self.plan.commands.clone();
        let passing_data = commands.iter().map(|(op, placement)| (*op, placement.passes_data()));
        let Dependencies { readers, writers, keys } =
            Dependencies::find(&passing_data.collect::<Vec<_>>())?;
        let (fanout, mut copied, mut reads) = (self.fanout, keys.clone(), Vec::new());
        for (at, (op, placement)) in commands.iter().enumerate() {
            if let (Placement::Across(flow), false) = (placement, readers.contains(&at)) {
                copied.extend(data_flow::copied_keys(op, *flow));
                reads.extend(data_flow::reads(op, *flow));
            }
        }
        let mut exports = Vec::new();
        push_exports(&mut exports, &copied);
        let stored = self.lock_all(&[exports, reads].concat()).await?;
        let _stored = fanout.memory.account().reserve(stored.len()).await?;
        let mut stored = replies(&stored);
        let mut values = Inputs::new(copied, &mut stored);
        let mut copies = Copies::at(fanout.any_replica().wall_ms());
        for key in keys {
            let value = values.value(key).map_err(Failure::Rejected)?;
            copies.import(fanout, key, value).await.map_err(Failure::Rejected)?;
        }
        for (at, (op, placement)) in commands.iter().enumerate() {
            let Placement::Across(flow) = *placement else {
                self.plan.divide(division, op, *placement);
                if writers.contains(&at) {
                    encode_op(&mut copies.writes, op.command, op.db, op.argv());
                }
                continue;
            };
            let (writes, reply) = match readers.contains(&at) {
                true => fanout.rewrite_predicted(op, flow, &mut copies).await?,
                false => fanout.rewrite(op, flow, &mut values, &mut stored).await,
            };
            fanout.check_memory()?;
            let bytes = COPIES_PER_WRITE * writes.len() + COPIES_PER_REPLY * reply.len();
            fanout.memory.grow(bytes).await?;
            self.plan.divide_writes(division, &writes, &reply);
            check_part_sizes(division.ops.iter().map(Vec::len))?;
            if writers.contains(&at) {
                copies.writes.extend(writes);
            }
        }
        Ok(())
    }

    /// Divides the commands, and prepares all parts but the deciding one.
    async fn prepare(&mut self) -> Result<Division, Failure> {
        let mut division = self.plan.new_division();
        let passes_data = self.plan.passes_data();
        if passes_data {
            Box::pin(self.divide_with_inputs(&mut division)).await?;
        } else {
            for at in 0..self.plan.commands.len() {
                let (op, placement) = self.plan.commands[at];
                self.plan.divide(&mut division, &op, placement);
            }
        }
        match self.template.waits && !passes_data {
            true => Box::pin(self.prepare_in_order(&division.ops)).await?,
            false => self.prepare_at_once(&division.ops).await?,
        }
        Ok(division)
    }

    async fn prepare_at_once(&mut self, ops: &[Vec<u8>]) -> Result<(), Failure> {
        let parts: Vec<usize> =
            self.others().filter(|at| !self.is_locked[*at] || !ops[*at].is_empty()).collect();
        let votes =
            join_all(parts.iter().map(|at| self.vote(*at, StepKind::Prepare, &[], &ops[*at])))
                .await;
        let failures =
            parts.into_iter().zip(votes).filter_map(|(at, vote)| self.note_vote(at, vote).err());
        failures.min_by_key(|failure| *failure == Failure::Conflict).map_or(Ok(()), Err)
    }

    async fn prepare_in_order(&mut self, ops: &[Vec<u8>]) -> Result<(), Failure> {
        let mut order = self.in_lock_order();
        order.pop_if(|last| *last == self.decider);
        for at in order {
            if at == self.decider {
                let keys = self.plan.keys();
                self.lock(at, &keys[at], &[]).await?;
            } else {
                let vote = self.vote(at, StepKind::Prepare, &[], &ops[at]).await;
                self.note_vote(at, vote)?;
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
        let failure = match self.vote(self.decider, StepKind::Decide, data, ops).await {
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
