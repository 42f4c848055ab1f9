//! Holds back batches whose keys a cross-shard transaction has locked, so that applying never waits.
//!
//! A batch waits as a whole, which keeps its commands in order. It is proposed right behind the
//! step that releases its last lock. No transaction acquires a lock that an earlier batch waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{Engine, LockName, Locks, UnitsChange};
use cairn_host::metrics::Counter;
use cairn_protocol::Cause;
use cairn_protocol::transaction::{Step, StepKind, TransactionId};

use super::Proposer;
use crate::batch::merge::LOCKED;
use crate::batch::{Batch, Submission};
use crate::replica::{Replica, refuse};

/// The answer to a pipeline's part whose commands must run one by one.
const HAS_WAITERS: &str = "ERR a blocked client must be served between these commands";

/// The locks as they will be once the proposed steps are applied, and those that batches wait for.
#[derive(Debug, Default)]
pub(super) struct LockWaits {
    /// The proposed steps that acquire or release locks.
    proposed: Vec<(Arc<Submission>, TransactionId, Vec<LockName>)>,
    acquired: BTreeMap<LockName, TransactionId>,
    released: BTreeSet<TransactionId>,
    wanted: BTreeSet<LockName>,
    /// A migration or a cluster-wide operation waits for all locks.
    wants_all: bool,
    /// The locks of the batch that was checked last.
    names: Vec<LockName>,
}

/// Why a batch cannot be proposed now.
pub(super) enum LockConflict {
    Waits,
    Fails(String),
}

impl LockConflict {
    /// Parks or rejects the submission, whose batch must not be locked.
    pub(super) fn settle(self, replica: &Replica, submission: &Arc<Submission>) {
        match self {
            LockConflict::Waits => replica.queue.park(Arc::clone(submission)),
            LockConflict::Fails(text) => refuse(submission, &text),
        }
    }
}

impl LockWaits {
    fn holder(&self, locks: &Locks, name: LockName) -> Option<TransactionId> {
        let proposed = [name, LockName::ALL].map(|name| self.acquired.get(&name).copied());
        let mut holders = proposed.into_iter().chain([locks.holder(name)]).flatten();
        holders.find(|id| !self.released.contains(id))
    }

    /// Returns the transactions that a batch must wait for, and whether it needs all locks.
    fn holders(&mut self, engine: &Engine, batch: &Batch) -> (Vec<TransactionId>, bool) {
        let (sharded, locks, mut needs_all) =
            (engine.units().sharded(), engine.units().locks(), false);
        self.names.clear();
        for op in batch.all_operations() {
            LockName::collect(sharded, &op, &mut self.names);
            needs_all |= UnitsChange::needs_all_locks(&op);
        }
        if let Some(guard) = batch.guard() {
            guard.watch.for_each_key(|db, key| self.names.push(LockName::of_key(sharded, db, key)));
        }
        let own = batch.transaction_step().map(|step| step.id);
        if batch.transaction_step().is_some_and(|step| step.is_exclusive) {
            self.names.push(LockName::ALL);
            needs_all = true;
        }
        if needs_all {
            let all = locks.parts().map(|part| part.step.id).chain(self.acquired.values().copied());
            let others = all.filter(|id| !self.released.contains(id) && Some(*id) != own);
            return (others.collect(), true);
        }
        let holders = self.names.iter().filter_map(|name| self.holder(locks, *name));
        (holders.filter(|id| Some(*id) != own).collect(), false)
    }

    fn is_wanted(&self, names: &[LockName]) -> bool {
        let covers_wanted = |name: &LockName| {
            self.wanted.contains(name) || *name == LockName::ALL && !self.wanted.is_empty()
        };
        self.wants_all || names.iter().any(covers_wanted)
    }
}

impl Proposer {
    /// Catches up with the steps that were applied, and retries the parked batches if so.
    #[inline]
    pub(super) fn refresh_locks(&mut self, replica: &Replica) {
        let LockWaits { proposed, acquired, released, .. } = &mut self.lock_waits;
        if !proposed.is_empty() {
            for (_, id, names) in proposed.extract_if(.., |(submission, ..)| submission.is_done()) {
                released.remove(&id);
                for name in names {
                    if acquired.get(&name) == Some(&id) {
                        acquired.remove(&name);
                    }
                }
            }
        }
        if replica.queue.is_unpark_due() {
            self.unpark(replica);
        }
    }

    fn unpark(&mut self, replica: &Replica) {
        replica.queue.unpark(&mut self.taken);
        self.lock_waits.wanted.clear();
        self.lock_waits.wants_all = false;
    }

    /// Checks the next batch against the shard's ownership and its locks.
    #[inline]
    pub(super) fn lock_conflict(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &mut Batch,
    ) -> Option<LockConflict> {
        if let Some(step) = batch.overtaken_step(engine) {
            if batch.is_separable() {
                return Some(LockConflict::Fails(LOCKED.to_owned()));
            }
            batch.misroute_from(step);
        }
        if batch.bypasses_waiters(engine, &replica.waiters) {
            return Some(LockConflict::Fails(HAS_WAITERS.to_owned()));
        }
        let is_idle = engine.units().locks().is_empty() && self.lock_waits.proposed.is_empty();
        if is_idle && batch.transaction_step().is_none() && batch.parked_at.is_none() {
            return None;
        }
        let conflict = self.find_conflict(replica, engine, batch);
        match (&conflict, batch.parked_at) {
            (Some(LockConflict::Waits), None) => {
                batch.parked_at = Some(replica.executor.now());
                replica.stats.count(Counter::lock_waits, 1);
            }
            (None | Some(LockConflict::Fails(_)), Some(since)) => {
                batch.parked_at = None;
                replica.stats.count(
                    Counter::lock_wait_usec,
                    (replica.executor.now() - since).as_micros() as u64,
                );
            }
            _ => {}
        }
        conflict
    }

    #[inline(never)]
    fn find_conflict(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &Batch,
    ) -> Option<LockConflict> {
        let (waits, step) = (&mut self.lock_waits, batch.transaction_step());
        if step.is_some_and(|step| !step.kind.is_vote()) {
            return None;
        }
        let (holders, needs_all) = waits.holders(engine, batch);
        if !replica.is_standalone() && !replica.leads() {
            // Raft redirects it.
            return None;
        }
        let acquires = |step: &Step| {
            step.kind.acquires_locks() && engine.units().locks().part(step.id).is_none()
        };
        // Its node may have died while it waited, and it would then hold the locks until it times out.
        let is_overdue = |step: &Step| {
            let longest = Duration::from_millis(step.timeout_ms.into()) * 3 / 4;
            batch.parked_at.is_some_and(|since| replica.executor.now() - since > longest)
        };
        if step.is_some_and(|step| acquires(step) && is_overdue(step)) {
            return Some(LockConflict::Fails(LOCKED.to_owned()));
        }
        if holders.is_empty() && !(step.is_some_and(acquires) && waits.is_wanted(&waits.names)) {
            return None;
        }
        if batch.is_separable() {
            return Some(LockConflict::Fails(LOCKED.to_owned()));
        }
        if let Some(shard) =
            replica.transactions.blocker_of(&holders).filter(|_| !batch.has_deliveries())
        {
            let why = format!("keys are locked by a transaction that waits for shard {shard}");
            return Some(LockConflict::Fails(Cause::BlockedLock.error(why).text().into_owned()));
        }
        if step.is_some_and(|step| !step.waits) {
            return Some(LockConflict::Fails(LOCKED.to_owned()));
        }
        if batch.has_deliveries() && replica.transactions.blocker_of(&holders).is_some() {
            // The attempt fails as misrouted, so that the client can time out or block again.
            return None;
        }
        waits.wanted.extend(&waits.names);
        waits.wants_all |= needs_all;
        Some(LockConflict::Waits)
    }

    /// Records a step that has just passed [`Self::lock_conflict`] and joins the next entry.
    #[inline(never)]
    pub(super) fn note_step(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        submission: &Arc<Submission>,
        step: &Step,
    ) {
        let waits = &mut self.lock_waits;
        match step.kind {
            StepKind::Lock | StepKind::Prepare => {
                waits.acquired.extend(waits.names.iter().map(|name| (*name, step.id)));
                waits.proposed.push((Arc::clone(submission), step.id, waits.names.clone()));
            }
            StepKind::Commit | StepKind::Abort => {
                waits.released.insert(step.id);
                waits.proposed.push((Arc::clone(submission), step.id, Vec::new()));
                if engine
                    .units()
                    .locks()
                    .part(step.id)
                    .is_some_and(|part| waits.is_wanted(&part.names))
                {
                    self.unpark(replica);
                }
            }
            StepKind::DelayMigration => {
                let delay = Duration::from_millis(step.timeout_ms.into());
                replica.transactions.delay_migration(replica.executor.now() + delay);
            }
            _ => {}
        }
    }
}

impl Replica {
    /// Checks the parked batches again, since time has passed.
    pub fn retry_parked(self: &Arc<Self>) {
        if self.queue.request_unpark() {
            self.drive_briefly();
        }
    }
}
