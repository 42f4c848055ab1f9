//! Internal entries that a leader proposes ahead of others: clock resets and engine version
//! switches.

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{
    ENGINE_V4, ENGINE_V5, ENGINE_V6, ENGINE_VERSION, encode_clock, encode_fill_limit,
    encode_upgrade, encode_upgrade_5, encode_upgrade_6,
};
use cairn_protocol::cluster::envelope::{ENGINE_2, ENGINE_4, ENGINE_5, ENGINE_6};
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::ShardId;

use super::{Proposer, propose};
use crate::batch::Submission;
use crate::replica::Replica;
use crate::replica::in_flight::InFlight;

/// How far the shard's clock may be ahead of the wall clock before it is set back. With a smaller
/// lead, it stands still until the wall clock catches up. Two leaders' clocks may differ by this
/// much ([`cairn_raft::clock_sync`]).
const MAX_CLOCK_LEAD_MS: u64 = 2000;
/// How long to wait for a member to announce its features before setting the clock back.
pub const SILENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval for checking whether all members support the newest engine version.
pub const UPGRADE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before a version switch is proposed again.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a shard's clock is so far ahead of the wall clock that it must be reset.
fn is_far_ahead(clock_ms: u64, wall_ms: u64) -> bool {
    clock_ms > wall_ms.saturating_add(MAX_CLOCK_LEAD_MS)
}

impl Proposer {
    /// Returns the next entry's timestamp: the wall clock, but not earlier than the previous entry.
    /// If the shard's clock is far ahead after a clock correction, first proposes an entry that
    /// sets it back.
    pub(super) fn next_timestamp_ms(&mut self, replica: &Arc<Replica>) -> u64 {
        let wall_ms = replica.executor.wall_ms();
        let before_ms = replica.in_flight.lock().back().map(|entry| entry.now_ms);
        let before_ms = before_ms.unwrap_or_else(|| replica.pool.engine.read().store().clock_ms());
        if !is_far_ahead(before_ms, wall_ms) {
            self.ahead_since = None;
            return wall_ms.max(before_ms);
        }
        if !replica.leads() || !self.may_set_clock(replica) {
            return before_ms;
        }
        tracing::warn!(
            "the clock was {} s ahead and is set back: TTLs set in the meantime expire that much \
             later",
            (before_ms - wall_ms) / 1000
        );
        self.ahead_since = None;
        self.now_ms = wall_ms;
        self.propose_internal(replica, CommandId::InternalClock, |out| encode_clock(out, wall_ms));
        wall_ms
    }

    /// Returns whether all members can apply a clock reset, on which an older build would halt. A
    /// long-silent member is ignored so that it cannot freeze the shard's clock.
    fn may_set_clock(&mut self, replica: &Replica) -> bool {
        let now = replica.executor.now();
        let since = *self.ahead_since.get_or_insert(now);
        replica.peers_support(ENGINE_2, || now - since >= SILENT_MEMBER_TIMEOUT)
    }

    /// Proposes a switch to the newest engine version that all members support. An older member
    /// would halt on it.
    pub(super) fn upgrade(&mut self, replica: &Arc<Replica>) {
        let Some(due) = self.upgrade_due else { return };
        let now = replica.executor.now();
        // Switch without delay if the cluster already has a newer version. A new shard accepts that
        // version's commands at once, and the switch must precede them in the log.
        let is_overdue = || {
            replica.cluster_version() > replica.engine_version()
                && replica.leads()
                && replica.in_flight.is_empty()
        };
        if now < due && !is_overdue() {
            return;
        }
        let common = replica.refresh_common_version();
        self.upgrade_due = (common < ENGINE_VERSION).then_some(now + UPGRADE_CHECK_INTERVAL);
        if common == ENGINE_VERSION || !replica.leads() {
            return;
        }
        let all_have =
            |version, feature| match replica.shard == ShardId::FIRST || replica.is_standalone() {
                // Wait for members that have never been heard from: they may run an older build.
                true => replica.peers_support(feature, || false),
                // Checking the group's members is not enough: any cluster node may join it.
                false => replica.cluster_version() >= version,
            };
        let (command, encode): (_, fn(&mut Vec<u8>)) = if all_have(ENGINE_V6, ENGINE_6) {
            (CommandId::InternalUpgrade6, encode_upgrade_6)
        } else if common < ENGINE_V5 && all_have(ENGINE_V5, ENGINE_5) {
            (CommandId::InternalUpgrade5, encode_upgrade_5)
        } else if common < ENGINE_V4 && all_have(ENGINE_V4, ENGINE_4) {
            (CommandId::InternalUpgrade, encode_upgrade)
        } else if common >= 2 && !replica.pool.engine.read().store().supports(Rule::FullLimit) {
            (CommandId::InternalFillLimit, encode_fill_limit)
        } else {
            return;
        };
        self.upgrade_due = Some(now + SWITCH_TIMEOUT);
        self.now_ms = self.next_timestamp_ms(replica);
        self.propose_internal(replica, command, encode);
    }

    /// Proposes an operation unknown to engine version 1, in its own entry.
    pub(super) fn propose_internal(
        &mut self,
        replica: &Arc<Replica>,
        command: CommandId,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let submission = Submission::new();
        submission.batch().push_encoded(command.spec(), encode);
        let entry = InFlight {
            engine_version: command.spec().engine_version.max(2),
            ..InFlight::new(self.now_ms, self.seeds.next_seed(), vec![submission])
        };
        propose(replica, entry, 1);
    }
}

impl Replica {
    /// Proposes the engine version switch on an idle leader. Waiting for a write could miss the
    /// chance: a restart forgets which versions the members support, and a member may then be down.
    /// A standalone node has no peers, so it waits for its first write.
    pub(crate) fn upgrade_when_idle(self: &Arc<Self>) {
        if self.engine_version() >= ENGINE_VERSION || !self.leads() {
            return;
        }
        let Some(mut driver) = self.driver.try_lock() else { return };
        if !self.is_proposing_paused() && !self.has_queued() && self.log.disk_full_error().is_none()
        {
            self.executor.within(|| driver.upgrade(self));
        }
    }

    /// Returns whether the next entry will set the shard's clock back, provided all members support
    /// that.
    pub fn is_clock_ahead(&self) -> bool {
        is_far_ahead(self.read().store().clock_ms(), self.executor.wall_ms())
    }
}
