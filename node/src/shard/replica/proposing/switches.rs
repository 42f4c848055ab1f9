//! Entries that a leader proposes ahead of others: one that sets the clock back, and the switch to a newer engine.

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{
    ENGINE_VERSION, FIFTH_ENGINE, FOURTH_ENGINE, encode_clock, encode_fill_limit, encode_upgrade,
    encode_upgrade_5,
};
use cairn_protocol::cluster::envelope::{ENGINE_2, ENGINE_4, ENGINE_5};
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;

use super::{Proposer, propose};
use crate::shard::batch::Submission;
use crate::shard::replica::Replica;
use crate::shard::replica::in_flight::InFlight;

/// By how much the shard's clock may be ahead of what the members' clocks say: by less it waits for
/// them. Two leaders' may differ by that ([`crate::raft::clock_sync`]).
const AHEAD_MS: u64 = 2000;
/// For so long a member that has not said yet what it knows is waited for before the clock is set back.
pub(crate) const UNHEARD: Duration = Duration::from_secs(60);

/// How often it is asked whether every member has the newest engine, until all do.
pub(crate) const ASKED: Duration = Duration::from_millis(100);
/// For so long a switch that was proposed is waited for before it is proposed again.
const SWITCHED_WITHIN: Duration = Duration::from_secs(1);

/// Whether a shard's clock is to be set back.
fn is_far_ahead(clock_ms: u64, wall_ms: u64) -> bool {
    clock_ms > wall_ms.saturating_add(AHEAD_MS)
}

impl Proposer {
    /// The time of the next entry: this machine's, but none before that of the entry ahead of it. One
    /// that is far ahead, for a clock was and has been set right, is set back first, by an entry of
    /// its own.
    pub(super) fn next_ms(&mut self, replica: &Arc<Replica>) -> u64 {
        let wall_ms = replica.executor.wall_ms();
        let before_ms = replica.in_flight.lock().back().map(|entry| entry.now_ms);
        let before_ms = before_ms.unwrap_or_else(|| replica.engine.read().store().clock_ms());
        if !is_far_ahead(before_ms, wall_ms) {
            self.ahead_since = None;
            return wall_ms.max(before_ms);
        }
        if !replica.leads() || !self.may_set_clock(replica) {
            return before_ms;
        }
        tracing::warn!(
            "the clock was {} s ahead and is set back: keys that were given a time to live meanwhile \
             live longer by that",
            (before_ms - wall_ms) / 1000
        );
        self.ahead_since = None;
        self.now_ms = wall_ms;
        self.propose_newer(replica, CommandId::InternalClock, |out| encode_clock(out, wall_ms));
        wall_ms
    }

    /// Whether every member could apply an entry that sets the clock back: an older build would stop.
    /// One of which nothing was heard for long does not keep time standing still for all.
    fn may_set_clock(&mut self, replica: &Replica) -> bool {
        let now = replica.executor.now();
        let since = *self.ahead_since.get_or_insert(now);
        replica.others_know(ENGINE_2, || now - since >= UNHEARD)
    }

    /// Logs the switch to the newest rules that every member knows: a member that does not would stop there.
    pub(super) fn upgrade(&mut self, replica: &Arc<Replica>) {
        let Some(due) = self.upgrade_due else { return };
        let now = replica.executor.now();
        // A new shard takes the commands of an upgraded cluster at once, so its switch must come first.
        let is_overdue = || {
            replica.cluster_version() > replica.engine_version()
                && replica.leads()
                && replica.in_flight.lock().is_empty()
        };
        if now < due && !is_overdue() {
            return;
        }
        let common = replica.note_upgraded();
        self.upgrade_due = (common < ENGINE_VERSION).then_some(now + ASKED);
        if common == ENGINE_VERSION || !replica.leads() {
            return;
        }
        let all_have =
            |version, feature| match replica.shard == ShardId::FIRST || replica.is_alone() {
                // A member that was never heard of is waited for: it may be of an older build.
                true => replica.others_know(feature, || false),
                // The group's own members prove nothing: any node of the cluster may join it.
                false => replica.cluster_version() >= version,
            };
        let (command, encode): (_, fn(&mut Vec<u8>)) = if all_have(FIFTH_ENGINE, ENGINE_5) {
            (CommandId::InternalUpgrade5, encode_upgrade_5)
        } else if common < FOURTH_ENGINE && all_have(FOURTH_ENGINE, ENGINE_4) {
            (CommandId::InternalUpgrade, encode_upgrade)
        } else if common >= 2 && !replica.engine.read().store().fills_limit() {
            (CommandId::InternalFillLimit, encode_fill_limit)
        } else {
            return;
        };
        self.upgrade_due = Some(now + SWITCHED_WITHIN);
        self.now_ms = self.next_ms(replica);
        self.propose_newer(replica, command, encode);
    }

    /// Proposes an operation that builds of engine version 1 do not know, in an entry of its own.
    fn propose_newer(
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
    /// The same for a leader that nobody writes to. What the members have said is forgotten at the next start, and
    /// one of them may be down then. A lone node has nobody to hear, and waits for its first write.
    pub(crate) fn upgrade_unasked(self: &Arc<Self>) {
        if self.engine_version() >= ENGINE_VERSION || !self.leads() {
            return;
        }
        let Some(mut driver) = self.driver.try_lock() else { return };
        if !self.holds_back() && !self.has_queued() && self.log.refusal().is_none() {
            self.executor.within(|| driver.upgrade(self));
        }
    }

    /// Whether the next entry sets the shard's clock back, if every member can.
    pub(crate) fn is_clock_ahead(&self) -> bool {
        is_far_ahead(self.read().store().clock_ms(), self.executor.wall_ms())
    }
}
