//! Internal entries that a leader proposes ahead of others: clock resets and engine version
//! switches.

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{
    ENGINE_VERSION, ENGINE_VERSION_OLDEST, encode_clock, encode_upgrade_5, encode_upgrade_6,
};
use cairn_protocol::command::CommandId;

use super::{Proposer, propose};
use crate::batch::Submission;
use crate::replica::Replica;
use crate::replica::in_flight::InFlight;

/// How far the shard's clock may be ahead of the wall clock before it is set back. With a smaller
/// lead, it stands still until the wall clock catches up. Two leaders' clocks may differ by this
/// much ([`cairn_raft::clock_sync`]).
const MAX_CLOCK_LEAD_MS: u64 = 2000;

/// Interval for checking whether all members support the newest engine version.
pub const UPGRADE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a shard's clock is so far ahead of the wall clock that it must be reset.
fn is_far_ahead(clock_ms: u64, wall_ms: u64) -> bool {
    clock_ms > wall_ms.saturating_add(MAX_CLOCK_LEAD_MS)
}

/// Returns the timestamp of the last entry that was proposed or applied.
fn latest_ms(replica: &Replica) -> u64 {
    let in_flight_ms = replica.in_flight.lock().back().map(|entry| entry.now_ms);
    in_flight_ms.unwrap_or_else(|| replica.pool.engine.read().store().clock_ms())
}

impl Proposer {
    /// Returns the next entry's timestamp: the wall clock, but not earlier than the previous entry.
    /// If the shard's clock is far ahead after a clock correction, first proposes an entry that
    /// sets it back.
    pub(super) fn next_timestamp_ms(&mut self, replica: &Arc<Replica>) -> u64 {
        let wall_ms = replica.executor.wall_ms();
        let before_ms = latest_ms(replica);
        if !is_far_ahead(before_ms, wall_ms) {
            return wall_ms.max(before_ms);
        }
        if !replica.leads() {
            return before_ms;
        }
        tracing::warn!(
            "the clock was {} s ahead and is set back: TTLs set in the meantime expire that much \
             later",
            (before_ms - wall_ms) / 1000
        );
        self.now_ms = wall_ms;
        self.propose_internal(replica, CommandId::InternalClock, |out| encode_clock(out, wall_ms));
        wall_ms
    }

    /// Proposes a switch to the newest engine version that all members support, if one is due.
    /// Returns false while no other entry may be built, because it would be planned by the rules
    /// of the old version.
    pub(super) fn switch_engine(&mut self, replica: &Arc<Replica>) -> bool {
        let Some(due) = self.switch_due else { return true };
        if self.is_switching && !replica.in_flight.is_empty() {
            return false;
        }
        // A switch that was lost with the leadership is proposed again at once.
        let was_switching = std::mem::take(&mut self.is_switching);
        let now = replica.executor.now();
        if now < due && !was_switching && replica.switched_version() >= replica.cluster_version() {
            return true;
        }
        let applied = replica.record_switch(&replica.read());
        self.switch_due = (applied < ENGINE_VERSION).then_some(now + UPGRADE_CHECK_INTERVAL);
        if applied == ENGINE_VERSION || !replica.leads() {
            return applied >= ENGINE_VERSION_OLDEST;
        }
        let (command, encode): (_, fn(&mut Vec<u8>)) = if replica.may_switch() {
            (CommandId::InternalUpgrade6, encode_upgrade_6)
        } else if applied < ENGINE_VERSION_OLDEST {
            (CommandId::InternalUpgrade5, encode_upgrade_5)
        } else {
            return true;
        };
        self.now_ms = replica.executor.wall_ms().max(latest_ms(replica));
        self.propose_internal(replica, command, encode);
        self.is_switching = true;
        false
    }

    /// Proposes an internal operation in its own entry.
    pub(super) fn propose_internal(
        &mut self,
        replica: &Arc<Replica>,
        command: CommandId,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let submission = Submission::new();
        submission.batch().push_encoded(command.spec(), encode);
        let entry = InFlight::new(self.now_ms, self.seeds.next_seed(), vec![submission]);
        propose(replica, entry, 1);
    }
}

impl Replica {
    /// Proposes the engine version switch on an idle leader. Waiting for a write could miss the
    /// chance: a restart forgets which versions the members support, and a member may then be down.
    /// A standalone node has no peers, so it waits for its first write.
    pub(crate) fn switch_engine_when_idle(self: &Arc<Self>) {
        if self.engine_version() >= ENGINE_VERSION || !self.leads() {
            return;
        }
        let Some(mut driver) = self.driver.try_lock() else { return };
        if !self.is_proposing_paused() && !self.has_queued() && self.log.disk_full_error().is_none()
        {
            self.executor.within(|| driver.switch_engine(self));
        }
    }

    /// Returns whether the next entry will set the shard's clock back.
    pub fn is_clock_ahead(&self) -> bool {
        is_far_ahead(self.read().store().clock_ms(), self.executor.wall_ms())
    }
}
