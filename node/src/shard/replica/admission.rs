//! No entry is proposed that may find no room in the pool, and none of another node's is applied
//! before this one's pool has made what room it can.
//!
//! An estimate admits nearly every write. A write whose estimate does not fit has a trial, and goes by what that
//! takes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_engine::{Engine, Forecast, Outlook, can_be_tried};
use cairn_protocol::op::{EntryRef as Operations, operations};
use cairn_store::{Demand, Spare, StoreError};

use super::propose::{Driver, InFlight};
use crate::ops::config::MEMORY_MIN;
use crate::shard::batch::{Batch, Outcome, Submission};
use crate::shard::eviction;
use crate::shard::eviction::Foreseen;
use crate::shard::replica::Replica;
use crate::shard::room;

/// How often an entry of another node's waits for room, and how long each time at most.
const ROOM_ROUNDS: u32 = 2;
const ROOM_WAIT: Duration = Duration::from_millis(500);

/// What becomes of a submission that is about to be proposed.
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

impl Replica {
    /// Proposes nothing until the next entry on its way has been applied; if there is none, has the
    /// pool committed and evacuated, and proposes nothing until that is over. One that does not lead
    /// any more may wait in vain for what is on its way: whoever leads now is asked instead.
    pub(super) fn wait_for_room(&self, driver: &mut Driver) {
        if !self.is_alone() && !self.leads() {
            return driver
                .taken
                .drain(..)
                .for_each(|submission| submission.end(Outcome::NotLeader));
        }
        self.give_back(driver);
        {
            let in_flight = self.in_flight.lock();
            if !in_flight.is_empty() {
                return self.pool_room.set_promised(true);
            }
        }
        if !self.pace.has_begun() {
            return;
        }
        self.pace.pause();
        if self.stopped.load(Ordering::Acquire) {
            // Whoever stopped the replica may have looked through the queue before.
            self.pace.resume();
            let queued = std::mem::take(&mut *self.queue.lock());
            return queued.iter().for_each(|submission| self.refuse(submission));
        }
        self.pace.hurry();
    }

    /// Puts what was taken from the queue back, in front.
    pub(super) fn give_back(&self, driver: &mut Driver) {
        let mut queue = self.queue.lock();
        while let Some(submission) = driver.taken.pop_back() {
            queue.push_front(submission);
        }
    }

    /// Whether there was little room after the last entry or commit: a batch had better be small.
    pub fn is_room_scarce(&self) -> bool {
        self.pool_room.is_scarce()
    }

    /// What a batch may take, if there is so much room that it need not be weighed.
    pub(super) fn glance(
        &self,
        driver: &mut Driver,
        engine: &Engine,
        batch: &Batch,
        ahead: &Foreseen,
    ) -> Option<Admission> {
        let in_flight = self.in_flight_demand().and(ahead.demand);
        let demand = room::at_a_glance(engine, batch, in_flight).or_else(|| {
            let store = engine.store();
            let demand = room::estimate(engine, batch).demand(store).and(batch.demand_of_stage());
            let sum = in_flight.and(store.demand_of_snapshots()).and(demand);
            store.has_plenty(&sum, Spare::Deletes).then_some(demand)
        })?;
        driver.patience.renew();
        Some(Admission::Fits(demand))
    }

    /// What is agreed on here, or about to be, and not applied yet, may take of the pool.
    pub(super) fn in_flight_demand(&self) -> Demand {
        let in_flight = self.in_flight.lock();
        let demands = in_flight.iter().map(|entry| entry.foreseen.demand);
        demands.fold(*self.progress.demand.lock(), Demand::and)
    }

    /// Whether to wait for what is `wanted` of the pool: until what is on its way was applied, which
    /// mostly takes far less than it may, and then until the pool was committed and evacuated (once
    /// more).
    pub(super) fn is_worth_waiting(
        &self,
        driver: &mut Driver,
        engine: &Engine,
        wanted: Demand,
    ) -> bool {
        if !self.in_flight.lock().is_empty() {
            return true;
        }
        let waits = self.pace.has_begun() && driver.patience.waits(&engine.store().usage());
        if waits {
            self.pool_room.want(wanted);
        }
        waits
    }

    /// Whether a batch stays within the margins of its memory limits, behind what is on its way and what its entry has
    /// `ahead` of it. `ahead_bytes` is what those operations may add.
    pub(super) fn doubt(
        &self,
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
        let mut outlook = Outlook {
            known: batch.estimate(),
            coming_bytes: ahead_bytes,
            going_bytes,
            evicts_behind,
        };
        for InFlight { foreseen, may_take_long, .. } in self.in_flight.lock().iter() {
            let wide_bytes = if *may_take_long { foreseen.demand.bytes } else { 0 };
            outlook.coming_bytes =
                outlook.coming_bytes.saturating_add(foreseen.need.max(wide_bytes));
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

    /// Whether a batch's operations will find room in the pool, behind what is in flight and what the
    /// same entry does before them; where it `is_full` of content, those of no transaction that adds any.
    pub(super) fn weigh(
        &self,
        driver: &mut Driver,
        engine: &Engine,
        batch: &Batch,
        has_ahead: bool,
        is_full: bool,
    ) -> Admission {
        if has_ahead {
            return Admission::Later;
        }
        if !self.in_flight.lock().is_empty() {
            // Entries on their way mostly take far less than they may, and may free more than they add.
            return Admission::Waits;
        }
        let (store, stage) = (engine.store(), batch.demand_of_stage());
        let before = self.in_flight_demand().and(store.demand_of_snapshots()).and(stage);
        let (writes, room, estimate) =
            (batch.logged(), store.room_left(), room::estimate(engine, batch));
        let demand = estimate.demand(store);
        if !is_full && room.takes(&before.and(demand), Spare::Deletes) {
            driver.patience.renew();
            return Admission::Fits(demand.and(stage));
        }
        let is_loose = demand != room::required(&estimate, store) && !is_full;
        let is_tried = is_loose && !batch.has_hand_overs() && can_be_tried(operations(&writes));
        if is_tried && room.takes(&before, Spare::Deletes) {
            return Admission::NeedsTrial;
        }
        let mut weighed = room::weigh(engine, &writes, &room, before, is_full);
        if weighed.denied.is_empty() {
            driver.patience.renew();
            return Admission::Fits(weighed.demand.and(stage));
        }
        if is_tried {
            // Room is made for a trial, and not for the estimate.
            weighed.wanted = Some(before);
        }
        let Some(wanted) = weighed.wanted else {
            return Admission::Denied(weighed.denied, weighed.demand);
        };
        if self.is_worth_waiting(driver, engine, wanted) {
            return Admission::Waits;
        }
        match self.evict_for_space(driver, engine, room.short_bytes(&wanted, Spare::Deletes)) {
            Some((evicting, foreseen)) => Admission::Evicts(evicting, foreseen),
            None => Admission::Denied(weighed.denied, weighed.demand),
        }
    }

    /// The batch that evicts keys for `short_bytes` that the pool lacks; None if no key would give room. Nothing may be
    /// in flight.
    pub(super) fn evict_for_space(
        &self,
        driver: &mut Driver,
        engine: &Engine,
        short_bytes: u64,
    ) -> Option<(Arc<Submission>, Foreseen)> {
        let draw = (driver.now_ms, driver.seeds.next_seed());
        let victims = eviction::choose_for_space(engine, self.eviction(), draw, short_bytes);
        if victims.is_empty() {
            return None;
        }
        let evicted = eviction::evict(engine, victims, self.in_flight_demand(), Spare::Snapshots);
        evicted.inspect(|_| driver.patience.renew()).ok()
    }

    /// Has the pool committed and evacuated before an entry that another node proposed is applied and
    /// finds no room: what the leader's pool had room for may not fit in this one as it is. Where the
    /// medium has none, waits until it has. To be called aside: it blocks its thread.
    pub(super) fn await_room(&self, operations: &Operations<'_>) {
        let mut round = 0;
        while round < ROOM_ROUNDS || self.is_medium_full() && self.stop_reason().is_none() {
            round += 1;
            let lacks_room = || {
                let Err(wanted) = room::fit(&self.engine.read(), operations) else { return false };
                self.pool_room.want(wanted);
                // What finds none in the end makes the pool larger than it should be.
                self.pace.hurry();
                self.pace.has_begun()
            };
            if !self.pool_room.await_commit(ROOM_WAIT, lacks_room) {
                return;
            }
        }
    }

    /// What writers wait for the pool to have room for, if they do. Until they do not, commits free
    /// what has died as soon as they can.
    pub(crate) fn room_wanted(&self) -> Option<Demand> {
        let wanted = self.pool_room.take_wanted();
        let mut engine = self.engine.write();
        engine.store_mut().want_room(wanted.is_some());
        if wanted.is_some() {
            // A node that has just started has applied no entry yet.
            Replica::follow_limit(&mut engine);
        }
        wanted
    }

    /// Whether the pool has that room now.
    pub(crate) fn look_for_room(&self, wanted: &Demand) -> Result<bool, StoreError> {
        self.engine.write().store_mut().look_for_room(wanted, Spare::Deletes)
    }

    /// Has what the pool may take follow the limit, up and down. Not while replaying: what was
    /// acknowledged found room under whatever was the limit then.
    pub(super) fn follow_limit(engine: &mut Engine) {
        let (limit_bytes, usage) = (engine.store().limit_bytes(), engine.store().usage());
        // A lower limit admits less content, but a pool needs room to work in.
        let capacity_bytes = engine.store().capacity_under(limit_bytes.max(MEMORY_MIN))
            + eviction::borrowed_bytes(engine);
        if limit_bytes != 0 && capacity_bytes != usage.capacity_bytes {
            let most_bytes = engine.store().capacity_bytes_max();
            if limit_bytes > most_bytes {
                tracing::warn!(
                    "the shard's memory limit is {limit_bytes} bytes now, and this process can map \
                     {most_bytes} of its pool: restart it with a larger --memory, or its pool is full \
                     while others have room"
                );
            }
            engine.store_mut().set_capacity_bytes(capacity_bytes);
        }
    }
}
