//! No entry is proposed that may find no room in the pool.
//!
//! An estimate admits nearly every write. A write whose estimate does not fit has a trial, and goes by what that
//! takes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_engine::{Engine, Forecast, Outlook, can_be_tried};
use cairn_protocol::op::operations;
use cairn_store::log::LogError;
use cairn_store::{Demand, Spare};

use super::Proposer;
use crate::shard::batch::{Batch, Outcome, Submission};
use crate::shard::eviction;
use crate::shard::eviction::Foreseen;
use crate::shard::replica::in_flight::InFlight;
use crate::shard::replica::{Replica, refuse};
use crate::shard::room;

/// The verdict on a submission that is about to be proposed.
pub(super) enum Admission {
    /// Its operations find room; that is what they may take.
    Fits(Demand),
    /// Its estimate does not fit, and may be far too high.
    NeedsTrial,
    /// There may be room when what comes before it is applied.
    Later,
    /// There may be room when what is on its way was applied, or the pool committed and evacuated.
    Waits,
    /// There may be room when this was applied.
    Evicts(Arc<Submission>, Foreseen),
    /// There is none for these of its operations.
    Denied(Vec<u32>, Demand),
}

/// Why a batch may overshoot a memory limit by more than the margin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// A trial will tell.
    NeedsTrial,
    /// Its transactions may ask for too much, and can have no trial.
    IsFull,
}

impl Proposer {
    /// Proposes nothing until the next entry on its way has been applied; if there is none, has the
    /// pool committed and evacuated, and proposes nothing until that is over. One that does not lead
    /// any more may wait in vain for what is on its way: whoever leads now is asked instead.
    pub(super) fn wait_for_room(&mut self, replica: &Replica) {
        if !replica.is_alone() && !replica.leads() {
            return self.taken.drain(..).for_each(|submission| submission.end(Outcome::NotLeader));
        }
        self.give_back(replica);
        {
            let in_flight = replica.in_flight.lock();
            if !in_flight.is_empty() {
                return replica.pool_room.set_promised(true);
            }
        }
        if !replica.pace.has_begun() {
            return;
        }
        replica.pace.pause();
        if replica.stopped.load(Ordering::Acquire) {
            // The thread that stopped the replica may have looked through the queue before.
            replica.pace.resume();
            let queued = std::mem::take(&mut *replica.queue.lock());
            return queued.iter().for_each(|submission| replica.refuse(submission));
        }
        replica.pace.hurry();
    }

    /// Deals with the batches that wait while the log has no segment to go on in: a commit
    /// may free one; else another member takes it, or nobody.
    pub(super) fn await_segment(&mut self, replica: &Replica, refusal: &LogError) {
        let usage = replica.read().store().usage();
        if replica.pace.has_begun() && self.room_wait.waits(&usage) {
            // One commit lets go of the entries that the one before it has.
            replica.pool_room.want(Demand::default());
            return self.wait_for_room(replica);
        }
        let is_elsewhere = replica.make_way();
        for submission in self.taken.drain(..) {
            if is_elsewhere {
                submission.end(Outcome::NotLeader);
                continue;
            }
            refuse(&submission, &format!("MISCONF {refusal}"));
        }
    }

    /// A batch's demand, if there is so much room that it need not be weighed.
    pub(super) fn glance(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &Batch,
        ahead: &Foreseen,
    ) -> Option<Admission> {
        let in_flight = replica.in_flight_demand().and(ahead.demand);
        let demand = room::at_a_glance(engine, batch, in_flight).or_else(|| {
            let store = engine.store();
            let demand = room::estimate(engine, batch).demand(store).and(batch.demand_of_stage());
            let sum = in_flight.and(store.demand_of_snapshots()).and(demand);
            store.has_plenty(&sum, Spare::Deletes).then_some(demand)
        })?;
        self.room_wait.renew();
        Some(Admission::Fits(demand))
    }

    /// Whether to wait for what is `wanted` of the pool: until what is on its way was applied, which
    /// mostly takes far less than it may, and then until the pool was committed and evacuated (once
    /// more).
    pub(super) fn is_worth_waiting(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        wanted: Demand,
    ) -> bool {
        if !replica.in_flight.lock().is_empty() {
            return true;
        }
        let waits = replica.pace.has_begun() && self.room_wait.waits(&engine.store().usage());
        if waits {
            replica.pool_room.want(wanted);
        }
        waits
    }

    /// Whether a batch's operations will find room in the pool, behind what is in flight and what the
    /// same entry does before them; where it `is_full` of content, those of no transaction that adds any.
    pub(super) fn weigh(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        batch: &Batch,
        has_ahead: bool,
        is_full: bool,
    ) -> Admission {
        if has_ahead {
            return Admission::Later;
        }
        if !replica.in_flight.lock().is_empty() {
            // Entries on their way mostly take far less than they may, and may free more than they add.
            return Admission::Waits;
        }
        let (store, stage) = (engine.store(), batch.demand_of_stage());
        let before = replica.in_flight_demand().and(store.demand_of_snapshots()).and(stage);
        let (writes, room, estimate) =
            (batch.logged(), store.room_left(), room::estimate(engine, batch));
        let demand = estimate.demand(store);
        if !is_full && room.takes(&before.and(demand), Spare::Deletes) {
            self.room_wait.renew();
            return Admission::Fits(demand.and(stage));
        }
        let is_loose = demand != room::required(&estimate, store) && !is_full;
        let is_tried = is_loose && !batch.has_hand_overs() && can_be_tried(operations(&writes));
        if is_tried && room.takes(&before, Spare::Deletes) {
            return Admission::NeedsTrial;
        }
        let mut weighed = room::weigh(engine, &writes, &room, before, is_full);
        if weighed.denied.is_empty() {
            self.room_wait.renew();
            return Admission::Fits(weighed.demand.and(stage));
        }
        if is_tried {
            // Room is made for a trial, and not for the estimate.
            weighed.wanted = Some(before);
        }
        let Some(wanted) = weighed.wanted else {
            return Admission::Denied(weighed.denied, weighed.demand);
        };
        if self.is_worth_waiting(replica, engine, wanted) {
            return Admission::Waits;
        }
        match self.evict_for_space(replica, engine, room.short_bytes(&wanted, Spare::Deletes)) {
            Some((evicting, foreseen)) => Admission::Evicts(evicting, foreseen),
            None => Admission::Denied(weighed.denied, weighed.demand),
        }
    }

    /// The batch that evicts keys for `short_bytes` that the pool lacks; None if no key would give room. Nothing may be
    /// in flight.
    pub(super) fn evict_for_space(
        &mut self,
        replica: &Replica,
        engine: &Engine,
        short_bytes: u64,
    ) -> Option<(Arc<Submission>, Foreseen)> {
        let draw = (self.now_ms, self.seeds.next_seed());
        let victims = eviction::choose_for_space(engine, replica.eviction(), draw, short_bytes);
        if victims.is_empty() {
            return None;
        }
        let evicted =
            eviction::evict(engine, victims, replica.in_flight_demand(), Spare::Snapshots);
        evicted.inspect(|_| self.room_wait.renew()).ok()
    }
}

/// Whether a batch stays within the margins of its memory limits, behind what is on its way and what its entry has
/// `ahead` of it. `ahead_bytes` is what those operations may add.
pub(super) fn doubt(
    replica: &Replica,
    engine: &Engine,
    batch: &Batch,
    ahead: &Foreseen,
    (ahead_bytes, evicts_behind): (u64, bool),
) -> Option<Doubt> {
    if !batch.has_transaction() && !engine.forecasts_commands() {
        return None;
    }
    // The stage of a long transaction is dropped ahead of it.
    let going_bytes = ahead.freed + batch.staged().map_or(0, |staged| staged.len_bytes);
    let (known, coming_bytes, demand_bytes) = (batch.estimate(), ahead_bytes, ahead.demand.bytes);
    let mut outlook = Outlook { known, coming_bytes, demand_bytes, going_bytes, evicts_behind };
    for InFlight { foreseen, may_take_long, .. } in replica.in_flight.lock().iter() {
        let wide_bytes = if *may_take_long { foreseen.demand.bytes } else { 0 };
        outlook.coming_bytes = outlook.coming_bytes.saturating_add(foreseen.need.max(wide_bytes));
        outlook.demand_bytes = outlook.demand_bytes.saturating_add(foreseen.demand.bytes);
        outlook.going_bytes += foreseen.freed;
    }
    let ops = operations(batch.writes());
    match engine.forecast(ops.clone(), &outlook) {
        Forecast::Fits => None,
        _ if can_be_tried(ops) => Some(Doubt::NeedsTrial),
        Forecast::Unknown if !batch.has_forks() => None,
        Forecast::Unknown | Forecast::Overshoots => Some(Doubt::IsFull),
    }
}
