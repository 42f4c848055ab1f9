//! A lease read sees every write that had been acknowledged anywhere when the state was read.
//!
//! This is stricter than linearizability, which lets a read take effect at any time between request
//! and reply, and would allow a read long after its lease check to see the state as of that check.
//! Read-index and follower reads must see the writes acknowledged before the request.

use std::collections::BTreeMap;

use cairn_protocol::ids::{LogIndex, NodeId};

use super::{Result, Violation};

const INVARIANT: &str = "what a leader answers was current when it was read";

/// One read of a replica's state for a client.
#[derive(Clone, Copy, Debug)]
pub struct ReadAttempt {
    /// The node that was read.
    pub node: NodeId,
    /// Its applied index.
    pub applied: LogIndex,
    /// Whether the read relies on a lease.
    pub by_lease: bool,
}

/// All reads, by operation number.
#[derive(Default)]
pub struct ReadFreshness {
    open: BTreeMap<u64, PendingRead>,
    answered: Vec<(u64, Vec<ReadRequirement>)>,
}

/// A read that is not answered yet.
struct PendingRead {
    /// Number of writes acknowledged before the client sent the read.
    acknowledged: usize,
    readings: Vec<ReadRequirement>,
}

/// A read attempt, and how many acknowledged writes it must see.
struct ReadRequirement {
    reading: ReadAttempt,
    acknowledged: usize,
}

impl ReadFreshness {
    /// Records a request, sent after `acknowledged` writes.
    pub fn record_request(&mut self, operation: u64, acknowledged: usize) {
        self.open.insert(operation, PendingRead { acknowledged, readings: Vec::new() });
    }

    /// Records a read attempt, made after `acknowledged` writes.
    pub fn record_read(&mut self, operation: u64, reading: ReadAttempt, acknowledged: usize) {
        if let Some(open) = self.open.get_mut(&operation) {
            let acknowledged = if reading.by_lease { acknowledged } else { open.acknowledged };
            open.readings.push(ReadRequirement { reading, acknowledged });
        }
    }

    /// Records that the client got its reply.
    pub fn record_reply(&mut self, operation: u64) {
        let open = self.open.remove(&operation);
        self.answered.extend(open.map(|open| (operation, open.readings)));
    }

    /// Returns the number of answered reads.
    pub fn count(&self) -> usize {
        self.answered.len()
    }

    /// Checks all answered reads. `places` holds the writes' log indexes in acknowledgement order.
    pub(super) fn check(&self, places: &[LogIndex]) -> Result {
        let mut newest = vec![LogIndex(0)];
        for place in places {
            newest.push(newest[newest.len() - 1].max(*place));
        }
        let is_fresh = |due: &ReadRequirement| due.reading.applied >= newest[due.acknowledged];
        for (operation, readings) in &self.answered {
            // A retried read has several attempts, any of which may have produced the reply.
            if readings.iter().any(is_fresh) {
                continue;
            }
            let Some(ReadRequirement { reading, acknowledged }) = readings.last() else {
                let what = format!("operation {operation} was answered and nobody has read");
                return Err(Violation { invariant: INVARIANT, what });
            };
            let ReadAttempt { node, applied, by_lease } = reading;
            let what = format!(
                "operation {operation} was answered from the state of {node} after entry {applied}, \
                 and entry {} was acknowledged before (by lease: {by_lease})",
                newest[*acknowledged],
            );
            return Err(Violation { invariant: INVARIANT, what });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a read at index `applied`, with entry 7 acknowledged before the request and entry 9
    /// before the read.
    fn check_read(applied: u64, by_lease: bool) -> Result {
        let mut reads = ReadFreshness::default();
        reads.record_request(1, 1);
        let reading = ReadAttempt { node: NodeId(1), applied: LogIndex(applied), by_lease };
        reads.record_read(1, reading, 2);
        reads.record_reply(1);
        reads.check(&[LogIndex(7), LogIndex(9)])
    }

    #[test]
    fn reads_must_see_acknowledged_writes() {
        assert_eq!(check_read(9, true), Ok(()));
        assert!(check_read(8, true).is_err());
        assert_eq!(check_read(7, false), Ok(()), "it was asked before that");
        assert!(check_read(6, false).is_err());
    }

    #[test]
    fn any_attempt_of_a_retried_read_may_be_the_reply() {
        let mut reads = ReadFreshness::default();
        reads.record_request(1, 1);
        for applied in [3, 7] {
            let applied = LogIndex(applied);
            reads.record_read(1, ReadAttempt { node: NodeId(1), applied, by_lease: true }, 1);
        }
        reads.record_reply(1);
        assert_eq!(reads.check(&[LogIndex(7)]), Ok(()));
        reads.record_request(2, 1);
        reads.record_reply(2);
        assert!(reads.check(&[LogIndex(7)]).is_err(), "nobody has read");
    }
}
