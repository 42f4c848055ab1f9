//! Delays placement actions. Under writes, reports taken at different times can briefly show a false
//! imbalance.
//!
//! Only the first move of a rebalance waits for [`DEBOUNCE`]. Each later one starts once a second
//! round of reports has confirmed it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_protocol::ids::NodeId;
use cairn_raft::runtime::Instant;

use crate::membership::placement::Action;

/// How long placement must keep proposing an action before it is started.
pub(super) const DEBOUNCE: Duration = Duration::from_secs(1);

/// A summary of the status reports behind a planning pass.
pub(super) struct Reports {
    /// When the oldest report of a reachable node was requested.
    pub oldest_at: Instant,
    /// A working shard is changing its members.
    pub is_changing: bool,
    /// The nodes that still hold a replica whose space placement counts as free.
    pub with_surplus: BTreeSet<NodeId>,
}

/// The actions that placement has proposed lately.
#[derive(Default)]
pub(super) struct Debouncer {
    /// The target node of each pending action, and when it first became due.
    due: BTreeMap<Option<NodeId>, Instant>,
    is_rebalancing: bool,
}

impl Debouncer {
    /// Returns those of the proposed `actions` that may start.
    pub fn filter(
        &mut self,
        mut actions: Vec<Action>,
        now: Instant,
        reports: &Reports,
    ) -> Vec<Action> {
        self.due.retain(|to, _| actions.iter().any(|action| target(action) == *to));
        self.is_rebalancing &= reports.is_changing || actions.iter().any(is_move);
        actions.retain(|action| {
            let to = target(action);
            let since = *self.due.entry(to).or_insert(now);
            let is_next_move = self.is_rebalancing
                && is_move(action)
                && reports.oldest_at > since
                && to.is_none_or(|to| !reports.with_surplus.contains(&to));
            is_next_move || now - since >= DEBOUNCE
        });
        for action in actions.iter().filter(|action| is_move(action)) {
            self.due.remove(&target(action));
            self.is_rebalancing = true;
        }
        actions
    }

    /// Makes the next move wait in full.
    pub fn end_rebalance(&mut self) {
        self.is_rebalancing = false;
    }
}

fn target(action: &Action) -> Option<NodeId> {
    match action {
        Action::Move { to, .. } => *to,
        Action::Lead { to, .. } => Some(*to),
    }
}

fn is_move(action: &Action) -> bool {
    matches!(action, Action::Move { .. })
}

#[cfg(test)]
mod tests {
    use cairn_protocol::ids::ShardId;

    use super::*;

    #[test]
    fn only_the_first_move_of_a_rebalance_waits_in_full() {
        let at = |ms: u64| Instant::from_nanos(0) + Duration::from_millis(ms);
        let (shard, to) = (ShardId(1), NodeId(4));
        let moves = Some(Action::Move { shard, from: Some(NodeId(1)), to: Some(to) });
        let leads = Some(Action::Lead { shard, to });
        let mut debouncer = Debouncer::default();
        for (now_ms, reported_ms, action, is_changing, surplus, started, why) in [
            (0, 0, moves, false, None, 0, "it is new"),
            (900, 890, moves, false, None, 0, "the imbalance may be brief"),
            (1000, 990, moves, false, None, 1, "the imbalance has lasted"),
            (1030, 1020, None, true, None, 0, "the move is running"),
            (1100, 1090, moves, false, None, 0, "the next is new"),
            (1130, 1090, moves, false, None, 0, "the reports are the same"),
            (1160, 1150, moves, false, Some(to), 0, "the target has yet to free space"),
            (1190, 1180, moves, false, None, 1, "new reports confirm it"),
            (1220, 1210, leads, true, None, 0, "it is new"),
            (1250, 1240, leads, true, None, 0, "leader balancing is not urgent"),
            (1300, 1290, None, false, None, 0, "the rebalance is complete"),
            (1400, 1390, moves, false, None, 0, "it is new"),
            (1500, 1490, moves, false, None, 0, "it begins another rebalance"),
        ] {
            let with_surplus = BTreeSet::from_iter(surplus);
            let reports = Reports { oldest_at: at(reported_ms), is_changing, with_surplus };
            let actions = debouncer.filter(Vec::from_iter(action), at(now_ms), &reports);
            assert_eq!(actions.len(), started, "at {now_ms} ms: {why}");
        }
    }
}
