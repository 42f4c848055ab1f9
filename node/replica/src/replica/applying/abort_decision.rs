//! Decides how to resolve an operation that a member cannot apply. A pure function of the members'
//! reports.

use cairn_protocol::ids::{LogIndex, NodeId};

/// A member's status for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpStatus {
    /// The member has not reached the operation, is stuck on another one, or does not reply.
    NoReport,
    /// The operation fails on the member, possibly for a local reason.
    Stuck,
    /// The operation fails on the member, and the cause is the operation itself.
    Fails,
    /// The operation fails on the member, and the operator has chosen to abort it.
    LossAccepted,
    /// The member has applied everything up to this later entry.
    Applied(LogIndex),
}

impl OpStatus {
    /// Returns the wire code. The index of [`OpStatus::Applied`] is sent separately.
    pub(crate) fn code(self) -> u32 {
        match self {
            OpStatus::NoReport => 0,
            OpStatus::Stuck => 1,
            OpStatus::Fails => 2,
            OpStatus::LossAccepted => 3,
            OpStatus::Applied(_) => 4,
        }
    }

    pub(super) fn from_code(number: u32, applied: LogIndex) -> OpStatus {
        let statuses =
            [OpStatus::Stuck, OpStatus::Fails, OpStatus::LossAccepted, OpStatus::Applied(applied)];
        statuses.into_iter().find(|status| status.code() == number).unwrap_or(OpStatus::NoReport)
    }
}

/// A member and its reported status.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberReport {
    pub(super) node: NodeId,
    pub(super) is_voter: bool,
    pub(super) status: OpStatus,
}

/// The nodes that may have acknowledged the operation or exposed its writes to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Leaders {
    /// The nodes that have led since the operation was proposed.
    Known(Vec<NodeId>),
    /// Any of the voters may have been the leader.
    AmongVoters,
    /// The voters have since changed, so any node may have been a leader.
    Unknown,
}

/// The action to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Take no action yet.
    Wait,
    /// The leader aborts the operation: no node can have acknowledged it.
    Abort,
    /// The leader aborts the operation because an operator accepts the loss.
    AcceptLoss,
    /// The operation stands. The stuck member pulls the pool of this node, which has applied up to
    /// this index.
    PullPool(NodeId, LogIndex),
}

pub(super) fn decide_verdict(members: &[MemberReport], leaders: &Leaders) -> Verdict {
    let past = members.iter().find_map(|member| match member.status {
        OpStatus::Applied(applied) => Some(Verdict::PullPool(member.node, applied)),
        _ => None,
    });
    let voters = || members.iter().filter(|member| member.is_voter);
    let is_majority = |says: fn(OpStatus) -> bool| {
        2 * voters().filter(|voter| says(voter.status)).count() > voters().count()
    };
    let fails = |status| matches!(status, OpStatus::Fails | OpStatus::LossAccepted);
    let fails_at = |node| members.iter().any(|member| member.node == node && fails(member.status));
    let is_unacknowledged = match leaders {
        Leaders::Known(leaders) => leaders.iter().copied().all(fails_at),
        Leaders::AmongVoters => voters().all(|voter| fails(voter.status)),
        Leaders::Unknown => false,
    };
    let is_loss_accepted = members.iter().any(|member| member.status == OpStatus::LossAccepted);
    match past {
        Some(take) => take,
        None if is_loss_accepted && is_majority(|status| status != OpStatus::NoReport) => {
            Verdict::AcceptLoss
        }
        None if is_unacknowledged && is_majority(fails) => Verdict::Abort,
        None => Verdict::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::OpStatus::{Applied, Fails, LossAccepted, NoReport, Stuck};
    use super::*;

    // Promise: reference/failure-modes.md#aborted-operations
    #[test]
    fn a_possibly_acknowledged_operation_is_never_aborted() {
        let known = |nodes: &[u64]| Leaders::Known(nodes.iter().copied().map(NodeId).collect());
        let take = Verdict::PullPool(NodeId(3), LogIndex(9));
        let rows = [
            ([Fails, Fails, NoReport], known(&[1]), Verdict::Abort),
            ([Fails, NoReport, NoReport], known(&[1]), Verdict::Wait),
            ([Fails, Stuck, NoReport], known(&[1]), Verdict::Wait),
            ([Fails, Fails, NoReport], known(&[3, 1]), Verdict::Wait),
            ([Fails, Fails, Stuck], known(&[3, 1]), Verdict::Wait),
            ([Fails, Fails, Fails], known(&[4, 1]), Verdict::Wait),
            ([Fails, NoReport, Fails], known(&[3, 1]), Verdict::Abort),
            ([Fails, Fails, NoReport], Leaders::AmongVoters, Verdict::Wait),
            ([Fails, Fails, Fails], Leaders::AmongVoters, Verdict::Abort),
            ([Fails, Fails, Fails], Leaders::Unknown, Verdict::Wait),
            ([Stuck, LossAccepted, NoReport], Leaders::Unknown, Verdict::AcceptLoss),
            ([LossAccepted, NoReport, NoReport], Leaders::Unknown, Verdict::Wait),
            ([Fails, Fails, Applied(LogIndex(9))], known(&[1]), take),
            ([LossAccepted, Fails, Applied(LogIndex(9))], known(&[1]), take),
        ];
        for (statuses, leaders, wanted) in rows {
            let report =
                |(node, status)| MemberReport { node: NodeId(node), is_voter: true, status };
            let members: Vec<MemberReport> = (1..).zip(statuses).map(report).collect();
            assert_eq!(decide_verdict(&members, &leaders), wanted, "{statuses:?} {leaders:?}");
            statuses.iter().for_each(|status| {
                assert_eq!(OpStatus::from_code(status.code(), LogIndex(9)), *status)
            });
        }
    }
}
