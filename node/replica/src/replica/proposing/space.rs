//! Makes space for the next entry: by evicting keys, or by waiting for checkpoints and compaction.

use std::sync::Arc;

use cairn_engine::{Engine, Eviction};
use cairn_store::log::LogError;
use cairn_store::{Demand, SpaceReserve};

use super::{MAX_ENTRY_BYTES, MAX_ENTRY_OPS, Proposer};
use crate::batch::{Submission, SubmissionOutcome};
use crate::eviction::{self, EvictionPlan, ProjectedUsage};
use crate::replica::in_flight::InFlight;
use crate::replica::{Replica, refuse};

/// The evictions that precede an entry's writes.
#[derive(Debug, Default)]
pub(super) struct EntryEvictions {
    pub evicting: Option<Arc<Submission>>,
    pub projected: ProjectedUsage,
    /// More evictions are needed before the writes fit.
    pub is_eviction_only: bool,
}

impl Proposer {
    /// Pauses proposing until the next in-flight entry is applied or, if there is none, until a
    /// checkpoint and compaction finish. A former leader's in-flight entries may never commit, so
    /// it redirects the submissions instead.
    pub(super) fn wait_for_space(&mut self, replica: &Replica) {
        if !replica.is_standalone() && !replica.leads() {
            return self
                .taken
                .drain(..)
                .for_each(|submission| submission.end(SubmissionOutcome::NotLeader));
        }
        self.requeue(replica);
        {
            let in_flight = replica.in_flight.lock();
            if !in_flight.is_empty() {
                return replica.in_flight.mark_saturated();
            }
        }
        if !replica.pool.pace.has_begun() {
            return;
        }
        replica.pool.pace.pause();
        if replica.raft.is_stopped() {
            // The thread that stopped the replica may have drained the queue already.
            replica.pool.pace.resume();
            return replica.queue.reject(|submission| replica.refuse(submission));
        }
        replica.pool.pace.request_checkpoint();
    }

    /// Handles waiting batches when the log has no free segment. Waits for a checkpoint to free
    /// one, or else transfers leadership or rejects them.
    pub(super) fn await_segment(&mut self, replica: &Replica, refusal: &LogError) {
        let usage = replica.read().store().usage();
        if replica.pool.pace.has_begun() && self.space_wait.should_wait(&usage) {
            // Request a checkpoint, which allows purging the log entries covered by the previous
            // checkpoint.
            replica.pool.space.want(Demand::default());
            return self.wait_for_space(replica);
        }
        let is_elsewhere = replica.raft.step_down_for_full_disk(replica.applied());
        for submission in self.taken.drain(..) {
            if is_elsewhere {
                submission.end(SubmissionOutcome::NotLeader);
                continue;
            }
            refuse(&submission, &format!("MISCONF {refusal}"));
        }
    }

    /// Returns whether to wait for the `wanted` pool space: first for in-flight entries, which
    /// usually use far less than their estimate, then for another checkpoint and compaction.
    pub(super) fn is_worth_waiting(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        wanted: Demand,
    ) -> bool {
        if !replica.in_flight.is_empty() {
            return true;
        }
        let waits =
            replica.pool.pace.has_begun() && self.space_wait.should_wait(&engine.store().usage());
        if waits {
            replica.pool.space.want(wanted);
        }
        waits
    }

    /// Plans evictions for the next entry, if eviction is allowed. Returns `None` if the deletes
    /// themselves must wait.
    pub(super) fn plan_evictions(&mut self, replica: &Replica) -> Option<EntryEvictions> {
        let rules = replica.eviction();
        let engine = replica.pool.engine.read();
        self.evicts_afterwards = engine.has_victims(rules.policy);
        if !rules.is_on() && !engine.has_family_over_quota() {
            return Some(EntryEvictions::default());
        }
        // Choosing victims may read the disk, so let Raft run between the steps of a large eviction.
        let only_evicts = |it: &InFlight| it.projected.freed > 0 && it.projected.need == 0;
        if replica.paging.is_on() && replica.in_flight.lock().iter().any(only_evicts) {
            return None;
        }
        let EvictionPlan { need, short, victims, for_reserve_bytes } =
            self.choose_victims(replica, &engine, rules);
        let projected = ProjectedUsage { need, ..ProjectedUsage::default() };
        let nothing = EntryEvictions { projected, ..EntryEvictions::default() };
        if victims.is_empty() {
            // Nothing can be evicted: the remaining keys are unreadable or already being evicted.
            // If memory is short, the entry cannot rely on later eviction either.
            self.evicts_afterwards &= short == 0;
            return Some(nothing);
        }
        replica.paging.note_eviction();
        let in_flight = replica.in_flight.demand();
        // Leave the last free space for compaction. Without it much space would stay dead, and
        // writers would wait for a few evictions at a time.
        let evicted = match eviction::evict(&engine, victims, in_flight, SpaceReserve::OneChange) {
            Err(wanted) if self.is_worth_waiting(replica, &engine, wanted) => return None,
            Err(_) => {
                let victims = self.choose_victims(replica, &engine, rules).victims;
                if victims.is_empty() {
                    return Some(nothing);
                }
                eviction::evict(&engine, victims, in_flight, SpaceReserve::Snapshots)
            }
            evicted => evicted,
        };
        // If nothing can be evicted, the writes go through normal admission.
        let Ok((evicting, mut projected)) = evicted else { return Some(nothing) };
        self.space_wait.reset();
        self.reserve.record_evicted(for_reserve_bytes.min(projected.freed));
        // The writes wait for the remaining evictions.
        let is_eviction_only = projected.freed < short;
        projected.need = if is_eviction_only { 0 } else { need };
        Some(EntryEvictions { evicting: Some(evicting), projected, is_eviction_only })
    }

    /// Chooses the keys to evict for the entry that `build_entry` will build.
    fn choose_victims(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        rules: Eviction,
    ) -> EvictionPlan {
        let draw = (self.now_ms, self.seeds.next_seed());
        let (mut bytes, mut work) = (0, 0);
        let entry = self.taken.iter().map_while(|submission| {
            let batch = submission.batch();
            let is_full = bytes >= MAX_ENTRY_BYTES || work >= MAX_ENTRY_OPS;
            (bytes, work) = (bytes + batch.write_bytes(), work + batch.work());
            (!is_full).then(|| eviction::need(engine, &batch, self.evicts_afterwards))
        });
        let in_flight = replica.in_flight.lock();
        let in_flight = in_flight.iter().map(|entry| &entry.projected);
        let mut wanted = match rules.is_on() {
            true => eviction::choose(
                engine,
                rules,
                self.budget,
                &mut self.reserve,
                draw,
                entry,
                in_flight.clone(),
            ),
            false => EvictionPlan::default(),
        };
        if engine.has_family_over_quota() {
            let going = in_flight.flat_map(|entry| entry.victims.iter().copied()).collect();
            wanted.victims.join(engine.victims_over_quota(rules.samples, draw, &going));
        }
        wanted
    }

    /// Returns a batch that evicts keys to free `short_bytes`, or `None` if eviction would not
    /// help. Nothing may be in flight.
    pub(super) fn evict_for_space(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        short_bytes: u64,
    ) -> Option<(Arc<Submission>, ProjectedUsage)> {
        let draw = (self.now_ms, self.seeds.next_seed());
        let victims = eviction::choose_for_space(engine, replica.eviction(), draw, short_bytes);
        if victims.is_empty() {
            return None;
        }
        let evicted =
            eviction::evict(engine, victims, replica.in_flight.demand(), SpaceReserve::Snapshots);
        evicted.inspect(|_| self.space_wait.reset()).ok()
    }
}
