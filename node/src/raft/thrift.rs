//! A write waits only for the members that make a majority. A member whose answer came too late for that rests for a
//! moment, and then gets all new entries in one message. So a busy leader of three mostly talks to one follower.
//!
//! The members that are farthest ahead never rest. If one of them stalls, a resting member overtakes it with its next
//! message, and the two change roles. A write then takes [`REST`] longer, at most.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_protocol::cluster::message::AppendEntries;
use cairn_protocol::ids::NodeId;
use parking_lot::Mutex;

use super::consensus::Look;
use super::runtime::Instant;

/// How long a member gets nothing after an answer that no write has waited for.
const REST: Duration = Duration::from_millis(2);
/// A message with so many entries, or so many bytes, is for a member that catches up. More is waiting for it.
const FULL_ENTRIES: usize = 128;
const FULL_BYTES: usize = 256 << 10;

/// Which members of a group rest. It only delays messages: a wrong guess here costs time, and no safety.
#[derive(Debug, Default)]
pub struct Thrift(Mutex<Members>);

#[derive(Debug, Default)]
struct Members {
    /// The other voters, each with the last index that it has acknowledged.
    voters: BTreeMap<NodeId, u64>,
    /// How many of them make a majority with the leader. None while nobody may rest.
    needed: Option<usize>,
    rests_until: BTreeMap<NodeId, Instant>,
}

impl Thrift {
    /// Begins anew, for another leader or another membership. Nobody rests while the voters change.
    pub fn begin(&self, look: &Look<'_>) {
        let voters = look.voters();
        let may_rest = voters == look.lasting_voters() && voters.contains(&look.node());
        self.begin_with(voters.into_iter().filter(|voter| *voter != look.node()), may_rest);
    }

    fn begin_with(&self, others: impl Iterator<Item = NodeId>, may_rest: bool) {
        let voters: BTreeMap<_, _> = others.map(|voter| (voter, 0)).collect();
        let needed = may_rest.then_some(voters.len().div_ceil(2));
        *self.0.lock() = Members { voters, needed, rests_until: BTreeMap::new() };
    }

    /// Takes note that `member` has acknowledged a message.
    pub(super) fn note_answer(&self, member: NodeId, sent: Sent, now: Instant) {
        let Members { voters, needed, rests_until } = &mut *self.0.lock();
        let ahead = voters.iter().filter(|(voter, has)| **voter != member && **has >= sent.last);
        if !sent.is_full && needed.is_some_and(|needed| ahead.count() >= needed) {
            rests_until.insert(member, now + REST);
        }
        voters.entry(member).and_modify(|has| *has = sent.last);
    }

    /// Until when `member` rests before its next message, if it does.
    pub(super) fn take_rest(&self, member: NodeId) -> Option<Instant> {
        self.0.lock().rests_until.remove(&member)
    }
}

/// What matters here of a message with entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    last: u64,
    is_full: bool,
}

impl Sent {
    /// None for a message without entries. `len_bytes` are those of the entries.
    pub(super) fn of(append: &AppendEntries, len_bytes: usize) -> Option<Sent> {
        let is_full = append.entries.len() >= FULL_ENTRIES || len_bytes >= FULL_BYTES;
        append.entries.last().map(|last| Sent { last: last.id.index.0, is_full })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader with so many other voters, numbered from 1.
    fn leader_of(others: u64) -> Thrift {
        let thrift = Thrift::default();
        thrift.begin_with((1..=others).map(NodeId), true);
        thrift
    }

    fn rests_after(thrift: &Thrift, member: u64, last: u64, is_full: bool) -> bool {
        thrift.note_answer(NodeId(member), Sent { last, is_full }, Instant::from_nanos(0));
        thrift.take_rest(NodeId(member)).is_some()
    }

    #[test]
    fn only_members_beyond_a_majority_rest() {
        for (others, wanted) in [
            (1, &[false][..]),
            (2, &[false, true]),
            (3, &[false, false, true]),
            (4, &[false, false, true, true]),
        ] {
            let thrift = leader_of(others);
            let rests: Vec<_> = (1..=others).map(|at| rests_after(&thrift, at, 7, false)).collect();
            assert_eq!(rests, wanted, "{others} followers");
        }
    }

    #[test]
    fn a_member_that_overtakes_a_stalled_one_takes_its_role() {
        let thrift = leader_of(2);
        let answers = [(1, 7), (2, 7), (2, 8), (2, 9), (1, 8)];
        let rests = answers.map(|(member, last)| rests_after(&thrift, member, last, false));
        assert_eq!(rests, [false, true, false, false, true]);
    }

    #[test]
    fn learners_make_no_majority_and_members_that_catch_up_do_not_rest() {
        let thrift = leader_of(2);
        assert!(!rests_after(&thrift, 9, 7, false), "a learner that is ahead");
        assert!(!rests_after(&thrift, 1, 7, false));
        assert!(!rests_after(&thrift, 2, 3, true));
        thrift.begin_with((1..=2).map(NodeId), false);
        assert!(!rests_after(&thrift, 1, 8, false) && !rests_after(&thrift, 2, 8, false));
    }
}
